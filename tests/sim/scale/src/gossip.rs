//! Measures the cost of gossip as a cluster grows: the bytes per node per second when idle, and the time until every
//! node knows of a new layout epoch, a node's failure, and its return. All nodes run in this process on simulated time,
//! with the server's own membership code and packets ([`Swim`]), including encryption. They start as an established
//! cluster, in which every node knows all others.

use std::{
    cmp::{Ordering, Reverse},
    collections::BinaryHeap,
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};

use dynamo::{ident::NodeId, random::Random};
use server::gossip::{GossipEvent, Identity, MemberAddresses, NodeReport, ProbeConfig, Seal, Swim, SwimConfig};

use crate::zone;

pub const HEAD: &str = "| nodes | idle B/s | peak B/s | epoch s | failure s | recovery s | false positives |";

/// Size of a packet's IPv4 and UDP headers.
const HEADERS_BYTES: u64 = 28;

/// Base packet delay within a zone and between zones, in microseconds. Actual delays are up to twice as long.
const NEAR_US: u64 = 200;
const FAR_US: u64 = 1_000;

/// One in this many packets is lost.
const LOST: u64 = 100;

/// How long a node takes to fetch a newer epoch that it has learned of; from then on it announces that epoch itself.
const FETCH: Duration = Duration::from_millis(5);

/// The probe period. The first probes are spread over it, as if the nodes had been started one by one.
const PERIOD: Duration = Duration::from_secs(1);
const SETTLE: Duration = Duration::from_secs(5);
const WATCH: Duration = Duration::from_secs(20);

/// Maximum time to wait for an update to reach all nodes.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of nodes, since a node's number is used as its port.
pub const NODES_MAX: usize = 60_000;

#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub nodes: usize,
    /// Bytes that a node sends per second without any change, including UDP and IP headers.
    pub bytes_per_second: f64,
    /// Time until every node has fetched a newly committed layout epoch; NaN if [`measure`] times out first.
    pub epoch_seconds: f64,
    /// Time until every node considers a killed node dead.
    pub death_seconds: f64,
    /// Time until every node considers the killed node alive again after its restart.
    pub return_seconds: f64,
    /// Peak of the average bytes sent per node and second, while the failure was detected and gossiped.
    pub busy_bytes_per_second: f64,
    /// How often a running node was considered dead.
    pub alarms: u64,
}

#[derive(Debug)]
enum Event {
    /// A node that knows all others starts.
    Begin,
    Packet(Vec<u8>),
    Wake,
    /// A restarted node contacts its peers to rejoin.
    Look,
    Fetched,
}

/// An event in the queue; the earliest is the greatest.
#[derive(Debug)]
struct Due {
    at: Duration,
    serial: u64,
    node: usize,
    event: Event,
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> Ordering {
        Reverse((self.at, self.serial)).cmp(&Reverse((other.at, other.serial)))
    }
}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Due {}

#[derive(Debug, Default)]
struct Knowing(Vec<bool>);

impl Knowing {
    fn learn(&mut self, node: usize) {
        self.0[node] = true;
    }

    /// Whether all nodes but one know.
    fn is_complete(&self, but: usize) -> bool {
        self.0.iter().enumerate().all(|(node, knows)| *knows || node == but)
    }
}

struct Cluster {
    nodes: Vec<Swim>,
    roster: Rc<MemberAddresses>,
    now: Duration,
    line: BinaryHeap<Due>,
    serial: u64,
    /// When each node is woken next: other wakes in the queue are out of date.
    wakes: Vec<Option<Duration>>,
    dice: Random,
    dead: Option<usize>,
    has_epoch: Knowing,
    knows_death: Knowing,
    knows_return: Knowing,
    alarms: u64,
}

impl Cluster {
    fn new(count: usize) -> Self {
        let roster: Rc<MemberAddresses> = Rc::new((0..count).map(|node| (id(node), Some(address(node)))).collect());
        let nobody = || Knowing(vec![false; count]);
        let mut cluster = Self {
            nodes: (0..count).map(|node| swim(life(node, 1), &roster, 0)).collect(),
            roster,
            now: Duration::ZERO,
            line: BinaryHeap::new(),
            serial: 0,
            wakes: vec![None; count],
            dice: Random::new(count as u64),
            dead: None,
            has_epoch: nobody(),
            knows_death: nobody(),
            knows_return: nobody(),
            alarms: 0,
        };
        for node in 0..count {
            let begin = PERIOD.mul_f64(cluster.dice.unit());
            cluster.put(begin, node, Event::Begin);
        }
        cluster
    }

    fn put(&mut self, at: Duration, node: usize, event: Event) {
        self.serial += 1;
        self.line.push(Due { at, serial: self.serial, node, event });
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.line.peek().is_some_and(|due| due.at <= end) {
            self.step();
        }
        self.now = end;
    }

    fn step(&mut self) {
        let Some(Due { at: now, node, event, .. }) = self.line.pop() else { return };
        self.now = now;
        if self.dead == Some(node) {
            return;
        }
        let swim = &mut self.nodes[node];
        match event {
            Event::Begin => {
                let count = self.roster.len();
                swim.recall(now, (0..count).map(|other| life(other, 1)));
                drop(swim.events());
            }
            Event::Packet(packet) => swim.receive(now, &packet),
            Event::Wake if self.wakes[node] != Some(now) => return,
            Event::Wake => {
                self.wakes[node] = None;
                swim.wake(now);
            }
            Event::Look => {
                swim.join(now, self.serial);
                self.put(now + PERIOD, node, Event::Look);
            }
            Event::Fetched => {
                swim.set_report(news(1));
                self.has_epoch.learn(node);
            }
        }
        self.take_out(node);
    }

    /// Handles what a node sends and has learned, and schedules its next wake.
    fn take_out(&mut self, node: usize) {
        let packets: Vec<_> = self.nodes[node].outgoing().collect();
        for (to, packet) in packets {
            let to = usize::from(to.port()) - 1;
            let way_us = if zone(node) == zone(to) { NEAR_US } else { FAR_US };
            let delay = Duration::from_micros(way_us + self.dice.next_u64() % way_us);
            if !self.dice.next_u64().is_multiple_of(LOST) {
                self.put(self.now + delay, to, Event::Packet(packet));
            }
        }
        let happenings: Vec<_> = self.nodes[node].events().collect();
        for happening in happenings {
            self.notice(node, happening);
        }
        if let Some(due) = self.nodes[node].next_deadline()
            && self.wakes[node].is_none_or(|wake| due < wake)
        {
            let due = due.max(self.now);
            self.wakes[node] = Some(due);
            self.put(due, node, Event::Wake);
        }
    }

    fn notice(&mut self, node: usize, happening: GossipEvent) {
        match happening {
            GossipEvent::Report(_, news) if news.epoch > 0 && !self.has_epoch.0[node] => {
                self.put(self.now + FETCH, node, Event::Fetched);
            }
            GossipEvent::Down(other) if self.dead.is_some_and(|dead| id(dead) == other) => self.knows_death.learn(node),
            GossipEvent::Down(_) => self.alarms += 1,
            GossipEvent::Up(_) => self.knows_return.learn(node),
            GossipEvent::Report(..) | GossipEvent::Refuted | GossipEvent::DuplicateNode(_) => {}
        }
    }

    /// How long it takes until all nodes but one know, and the most bytes that a node sent in a second meanwhile.
    fn until_known(&mut self, knowing: fn(&Self) -> &Knowing, but: usize) -> (f64, f64) {
        let (began, mut busiest) = (self.now, 0.0_f64);
        while self.now < began + TEST_TIMEOUT {
            let sent = self.sent_bytes();
            for _ in 0..10 {
                self.pass(PERIOD / 10);
                if knowing(self).is_complete(but) {
                    return ((self.now - began).as_secs_f64(), busiest);
                }
            }
            busiest = busiest.max((self.sent_bytes() - sent) as f64 / self.nodes.len() as f64);
        }
        (f64::NAN, busiest)
    }

    fn sent_bytes(&self) -> u64 {
        let tallies = self.nodes.iter().map(Swim::tally);
        tallies.map(|tally| tally.bytes_out + HEADERS_BYTES * tally.packets_out).sum()
    }
}

fn id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

fn address(node: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], node as u16 + 1))
}

fn life(node: usize, bump: u64) -> Identity {
    Identity::new(id(node), address(node), bump)
}

fn news(epoch: u64) -> NodeReport {
    NodeReport { epoch, positions: vec![1, 1], ..NodeReport::default() }
}

/// A member with the intervals of the default configuration.
fn swim(me: Identity, roster: &Rc<MemberAddresses>, epoch: u64) -> Swim {
    let rhythm = ProbeConfig {
        probe_every: Duration::from_millis(1_000),
        probe_timeout: Duration::from_millis(400),
        suspicion: None,
    };
    let seal = Seal::new(b"a simulated cluster's secret", 1);
    let seed = me.node.0 as u64;
    let mut swim = Swim::new(SwimConfig { me, others: Rc::clone(roster), seal, rhythm }, seed);
    swim.set_report(news(epoch));
    swim
}

/// Runs the gossip of `nodes` nodes, at least two.
pub fn measure(nodes: usize) -> Row {
    let nodes = nodes.clamp(2, NODES_MAX);
    let mut cluster = Cluster::new(nodes);
    cluster.pass(PERIOD + SETTLE);
    let before = cluster.sent_bytes();
    cluster.pass(WATCH);
    let bytes_per_second = (cluster.sent_bytes() - before) as f64 / WATCH.as_secs_f64() / nodes as f64;

    cluster.nodes[0].set_report(news(1));
    cluster.has_epoch.learn(0);
    let (epoch_seconds, _) = cluster.until_known(|cluster| &cluster.has_epoch, 0);

    let killed = nodes - 1;
    cluster.dead = Some(killed);
    let (death_seconds, busy_bytes_per_second) = cluster.until_known(|cluster| &cluster.knows_death, killed);

    cluster.dead = None;
    cluster.wakes[killed] = None;
    cluster.nodes[killed] = swim(life(killed, 2), &cluster.roster, 1);
    cluster.knows_return = Knowing(vec![false; nodes]);
    let now = cluster.now;
    cluster.put(now, killed, Event::Look);
    let (return_seconds, _) = cluster.until_known(|cluster| &cluster.knows_return, killed);
    let alarms = cluster.alarms;
    Row { nodes, bytes_per_second, epoch_seconds, death_seconds, return_seconds, busy_bytes_per_second, alarms }
}

impl Row {
    pub fn line(&self) -> String {
        format!(
            "| {} | {:.0} | {:.0} | {:.1} | {:.1} | {:.1} | {} |",
            self.nodes,
            self.bytes_per_second,
            self.busy_bytes_per_second,
            self.epoch_seconds,
            self.death_seconds,
            self.return_seconds,
            self.alarms,
        )
    }
}
