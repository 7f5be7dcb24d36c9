//! The simulated cluster. Its nodes run the real protocol code and its clients the real client engine, while the
//! network, disks and clocks are simulated according to the run's plan. Everything runs on one thread, from one event
//! queue and one seed.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use dynamo::{
    coordinator::Input,
    custody::Custody,
    layout::{BucketProperties, ConflictRule, Layout, Member, NodeIndex, SLOT_EMPTY},
    operation::Address,
    planner::{self, Desired},
    token::TokenKey,
};

use crate::{
    figures::Figures,
    invariant::{Invariant, Violation},
    oracle::Oracle,
    plan::{Fault, Plan, Workload},
    random::Random,
    trace::Trace,
};

mod application;
mod autopilot;
mod background;
mod clients;
mod clocks;
#[path = "../../../dynamo/tests/support/disk.rs"]
pub mod disk;
mod ending;
mod evicting;
mod executor;
mod extended;
mod faults;
mod feeds;
#[path = "../../../dynamo/tests/support/hint_store.rs"]
pub mod hint_store;
mod hints;
mod host;
mod indexes;
mod listing;
mod local_gets;
mod losing;
mod mirrors;
mod moving;
mod network;
mod node;
mod numbers;
mod operators;
mod peers;
mod pipelines;
mod queue;
mod reaping;
pub mod regions;
mod registers;
mod retried_updates;
mod ring;
mod script;
mod serving;
mod simulation;
mod store;
mod transactions;
mod watching;

use autopilot::Piloting;
use clients::Client;
use executor::Executor;
use faults::FaultEnd;
use feeds::Feeds;
use indexes::Indexing;
use network::Network;
use node::Node;
pub use operators::Outcome;
use queue::{Event, Queue};
use regions::RegionState;
pub use simulation::Simulation;
use transactions::Transactions;
use watching::Watches;

/// The longest simulated time of a run's first phase: clients whose requests are always rejected must not make it
/// endless.
const SAFETY_MS_MAX: u64 = 600_000;

/// The maximum number of events per `EVENTS_MAX_IN_S` seconds of a run, counted from its start; more means an endless
/// loop. Nodes whose commits always fail start to move their partitions again and again, so the limit depends on the
/// duration.
const EVENTS_MAX: u64 = 3_000_000;
const EVENTS_MAX_IN_S: u64 = 100;

/// The maximum number of events at one instant; more means that some component asks to be woken again and again without
/// need.
const EVENTS_AT_ONCE_MAX: u64 = 20_000;

/// The wall time at which runs start, in milliseconds since 1970.
pub(crate) const WALL_MS: u64 = 1_700_000_000_000;

/// The bucket that resolves siblings by last writer wins.
const BUCKET_LWW: &str = "lww";

/// Holds the world while tasks are polled.
type Lent = Rc<RefCell<Option<Box<World>>>>;

#[derive(Debug)]
pub struct World {
    plan: Plan,
    random: Random,
    now_us: u64,
    queue: Queue,
    /// The tasks of the control planes, by node. Their timers are events.
    tasks: Rc<Executor<usize>>,
    lent: Lent,
    /// Each running task of a reaper holds a clone.
    reaper_tasks: Rc<()>,
    /// Each ring change in progress holds a clone.
    operators: Rc<()>,
    /// Each running backup holds a clone.
    backups: Rc<()>,
    locked_out: BTreeSet<usize>,
    decided: BTreeMap<u64, Arc<Layout>>,
    nodes: Vec<Node>,
    /// Nodes in proposed force-removals, which may be decided at any time.
    doomed: BTreeSet<usize>,
    clients: Vec<Client>,
    network: Network,
    oracle: Oracle,
    watches: Watches,
    feeds: Feeds,
    indexing: Indexing,
    transactions: Transactions,
    piloting: Piloting,
    region: RegionState,
    trace: Trace,
    figures: Figures,
    incarnations: u64,
    /// Layouts that nodes are about to fetch, by node and process.
    scheduled_fetches: BTreeSet<(usize, u64, u64)>,
    /// The grace period of each audit, by the clock of its removals. Only the oracle uses it.
    graces_ms: BTreeMap<u64, u64>,
    /// By the same clock: the latest clock of a delete outside a cache that the audit may remove.
    deletes_due: BTreeMap<u64, u64>,
    /// The number of events at this instant so far.
    instant: u64,
    /// The number of client operations that have started.
    begun: u32,
    /// The earliest time for the next [`Fault::Outage`].
    next_outage_us: u64,
    /// The largest error of a clock so far that the oracles allow for.
    excused_error_ms: u64,
    /// Whether faults still happen.
    has_active_faults: bool,
}

impl World {
    fn new(plan: Plan, is_shown: bool) -> Self {
        let mut random = Random::new(plan.seed ^ 0x5151);
        let layout = Arc::new(layout(&plan, &mut random));
        let keys: Vec<_> = (0..plan.keys).map(|key| key_of(&plan, &layout, key)).collect();
        let transactions = Transactions::new(keys.iter().map(|(address, _)| address.clone()).collect());
        let mut oracle = Oracle::new(TokenKey([1; 32]), BucketProperties::default().level, keys, &plan);
        oracle.is_region = plan.regions.is_some();
        oracle.decided(&layout);
        let nodes = (0..plan.nodes).map(|at| Node::new(at, &plan, &layout, &mut random)).collect();
        let clients = (0..plan.clients).map(|at| Client::new(at, &plan, &layout, &mut random)).collect();
        let network = Network::new(plan.nodes + plan.clients);
        let mut world = Self {
            random,
            now_us: 0,
            queue: Queue::default(),
            tasks: Rc::default(),
            lent: Lent::default(),
            reaper_tasks: Rc::default(),
            operators: Rc::default(),
            backups: Rc::default(),
            locked_out: BTreeSet::new(),
            watches: Watches::new(plan.seed, &layout),
            feeds: Feeds::new(&plan, &layout),
            indexing: Indexing::default(),
            transactions,
            piloting: Piloting::default(),
            region: RegionState::new(plan.nodes),
            decided: BTreeMap::from([(1, layout)]),
            nodes,
            doomed: BTreeSet::new(),
            clients,
            network,
            oracle,
            trace: Trace::new(is_shown),
            figures: Figures::default(),
            // They identify proposers, which must differ between regions too.
            incarnations: ring_number(&plan) << 32,
            scheduled_fetches: BTreeSet::new(),
            graces_ms: BTreeMap::new(),
            deletes_due: BTreeMap::new(),
            instant: 0,
            begun: 0,
            next_outage_us: 0,
            excused_error_ms: 0,
            has_active_faults: true,
            plan,
        };
        world.declare_kinds();
        world.check_short_ids();
        (0..world.plan.nodes).for_each(|node| world.note_rows(node));
        world.set_reap_after(world.plan.reaping.after_ms.filter(|_| world.plan.reaps()));
        (0..world.plan.nodes).for_each(|node| world.edit_settings(node, |it| world.plan.custody.found(it)));
        world.start_autopilot();
        world.start_indexing();
        if let Some(node) = world.plan.faulty_clock().filter(|_| world.plan.faults.rate(Fault::WrongClock) > 0) {
            world.step_clock(node);
        }
        (0..world.plan.nodes).for_each(|node| world.start(node));
        for client in 0..world.plan.clients {
            let at_us = world.random.below(if world.plan.workload == Workload::Hot {
                1_000 * world.plan.think_ms
            } else {
                200_000
            });
            world.queue.push(at_us, Event::Turn(client));
        }
        for fault in Fault::ALL.into_iter().filter(|fault| fault.is_episode()) {
            world.schedule_strike(fault);
        }
        world.queue.push(1_000_000, Event::RequestAudit);
        world.start_application();
        world.start_pipelines();
        world
    }

    pub fn violation(&self) -> Option<&Violation> {
        self.oracle.violation()
    }

    pub fn hash(&self) -> u64 {
        self.trace.hash()
    }

    pub fn figures(&self) -> &Figures {
        &self.figures
    }

    fn is_safety_over(&self) -> bool {
        let is_done = self.begun >= self.plan.operations && self.clients.iter().all(Client::is_idle);
        is_done || self.now_us > SAFETY_MS_MAX * 1_000
    }

    fn handle_next_event(&mut self) {
        let Some((at_us, event)) = self.queue.pop() else {
            return self
                .oracle
                .broken(Invariant::I12, || "nothing is left to happen, and clients still wait".to_owned());
        };
        // Unlike a real node, a simulated one repeats these for each held request, so a frozen peer gets thousands.
        let is_fetch =
            matches!(&event, Event::Arrive(message) if matches!(message.body, queue::Body::AskLayout { .. }));
        self.instant = if at_us > self.now_us { 0 } else { self.instant + u64::from(!is_fetch) };
        if self.instant > EVENTS_AT_ONCE_MAX {
            self.oracle
                .broken(Invariant::I12, || format!("time stands still: {event:?} and its like go round in circles"));
        }
        self.now_us = self.now_us.max(at_us);
        self.oracle.at(self.now_us);
        self.step_watchers();
        self.step_feeds();
        let (code, whom) = event.code();
        self.trace.mix(&[self.now_us, code, whom]);
        let events_max = EVENTS_MAX * (self.now_us / 1_000_000).max(EVENTS_MAX_IN_S) / EVENTS_MAX_IN_S;
        if self.trace.events() > events_max {
            self.oracle.broken(Invariant::I12, || format!("more than {events_max} events: something never ends"));
        }
        let paused_until = event.node(self.plan.nodes).map_or(0, |node| self.nodes[node].paused_until_us);
        if paused_until > self.now_us {
            return self.queue.push(paused_until, event);
        }
        self.happen(event);
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrive(message) => self.arrive(message),
            Event::Turn(client) => self.turn(client),
            Event::WakeClient(client) => self.wake_client(client),
            Event::Dialled { client, node } => self.dialled(client, node),
            Event::Broken { client, node } => self.client_hears(client, node, queue::Body::Closed),
            Event::WakeNode { node, incarnation } if self.is_process(node, incarnation) => self.wake_node(node),
            Event::Write { node, incarnation } if self.is_process(node, incarnation) => self.write(node),
            Event::Commit { node, incarnation } if self.is_process(node, incarnation) => self.commit(node),
            Event::ColdRead { node, incarnation, call, operation } if self.is_process(node, incarnation) => {
                let result = self.read(node, &operation);
                self.drive(node, Input::LocalRead { call, result });
            }
            Event::WriteHints { node, incarnation } if self.is_process(node, incarnation) => self.write_hints(node),
            Event::CommitHints { node, incarnation } if self.is_process(node, incarnation) => self.commit_hints(node),
            Event::Report { node, incarnation } if self.is_process(node, incarnation) => self.report(node),
            Event::Heartbeat { node, incarnation } if self.is_process(node, incarnation) => self.heartbeat(node),
            Event::ClockTimer { node, incarnation } if self.is_process(node, incarnation) => {
                self.clock_timer(node, incarnation)
            }
            Event::ClockDoubt { node, incarnation } if self.is_process(node, incarnation) => self.sample_clocks(node),
            Event::Scrub { node, incarnation } if self.is_process(node, incarnation) => self.scrub(node),
            Event::Overdue { node, incarnation, call } if self.is_process(node, incarnation) => {
                self.overdue(node, call);
            }
            Event::Unconfirmed { node, incarnation, request } if self.is_process(node, incarnation) => {
                self.confirm(node, request, None);
            }
            Event::Probe { node, incarnation, peer } if self.is_process(node, incarnation) => self.probe(node, peer),
            Event::WantLayout { node, incarnation, epoch } if self.is_process(node, incarnation) => {
                self.scheduled_fetches.remove(&(node, incarnation, epoch));
                self.want_layout(node, epoch);
            }
            Event::Gossip { node, incarnation } if self.is_process(node, incarnation) => self.gossip(node),
            Event::ServeAgain { node, incarnation, message } if self.is_process(node, incarnation) => {
                self.arrive(*message)
            }
            Event::Timer { expired, .. } => expired.set(()),
            Event::Stop(node) => self.stop(node),
            Event::RequestAudit => self.request_audit(),
            Event::AutopilotRound => self.autopilot_round(),
            Event::Start(node) => self.start(node),
            Event::Strike(fault) => self.strike(fault),
            Event::Mend(mend) => self.mend(mend),
            // It was for a process that has ended, or is only to pass time.
            _ => {}
        }
    }

    fn now(&self) -> Duration {
        Duration::from_micros(self.now_us)
    }

    fn finish(&mut self) {
        (0..self.plan.nodes).for_each(|node| self.count_process(node));
        let retries: u64 = self.clients.iter().map(|client| client.machine.retries()).sum();
        self.figures.end(self.now_us, self.trace.events(), retries, &self.oracle);
        self.figures.sometimes.client_hedges = self.clients.iter().map(|client| client.machine.hedges()).sum();
    }
}

fn ring_number(plan: &Plan) -> u64 {
    plan.regions.as_ref().map_or(0, |regions| regions.ring as u64)
}

/// The first layout. If the ring is to change, the planner makes it; otherwise every partition has N random owners.
fn layout(plan: &Plan, random: &mut Random) -> Layout {
    let member = |at: usize| Member {
        id: ring::identity(at),
        zone: format!("z{}", at % plan.zones),
        addresses: vec![format!("n{at}:1")],
        ..Member::numbered(at as u16)
    };
    let members: Vec<Member> = (0..plan.founders).map(member).collect();
    let lww = BucketProperties { conflict_rule: ConflictRule::LastWriterWins, ..BucketProperties::default() };
    let mut buckets = BTreeMap::from([(BUCKET_LWW.to_owned(), lww)]);
    if plan.is_strong || plan.regions.is_some() {
        let strong = BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
        buckets.insert(registers::BUCKET_STRONG.to_owned(), strong);
    }
    if plan.changes_ring() {
        let (replicas, partition_bits) = (plan.replicas, Some(plan.partition_bits));
        let cluster = u128::from(ring_number(plan)) + 1;
        let desired = Desired { cluster, replicas, partition_bits, buckets, ..Desired::of(members) };
        let mut layout = planner::plan(None, &desired).expect("a first ring can be planned").layout;
        // The others are reordered while they run.
        if plan.has_fitting_order() == (plan.limits.distance_ms == 0) {
            layout.share_first_owners();
        }
        return layout;
    }
    let mut slots = Vec::new();
    for _ in 0..1_u32 << plan.partition_bits {
        let mut nodes: Vec<u16> = (0..plan.founders as u16).collect();
        for _ in 0..plan.replicas {
            let at = random.index(nodes.len().max(1));
            slots.push(if nodes.is_empty() { SLOT_EMPTY } else { nodes.swap_remove(at) });
        }
    }
    // An audit goes on without a node only if most acceptors take part.
    let acceptors = if plan.custody == Custody::OFF { 0 } else { 3 };
    Layout {
        electors: (0..acceptors).map(NodeIndex).collect(),
        members,
        slots,
        buckets,
        ..Layout::round_robin(1, plan.partition_bits, plan.replicas)
    }
}

/// A key with its conflict rule. One in five is in the bucket with last writer wins.
fn key_of(plan: &Plan, layout: &Layout, key: usize) -> (Address, ConflictRule) {
    if let Some(address) = plan.regions.as_ref().map(|regions| regions.address(key)) {
        let rule = layout.bucket(&String::from_utf8_lossy(&address.bucket)).conflict_rule;
        return (address, rule);
    }
    if let Some((bucket, group, sort_key)) = listing::item_of(plan, key) {
        return (Address::named(bucket, Some(group.as_bytes()), sort_key), layout.bucket(bucket).conflict_rule);
    }
    let is_typed = plan.extended.is_some_and(|extended| key < extended.typed_keys);
    let is_lww = (plan.seed as usize + key).is_multiple_of(5) && !is_typed;
    let bucket = match is_lww {
        _ if plan.is_strong => registers::BUCKET_STRONG,
        true => BUCKET_LWW,
        false => "default",
    };
    let address = Address::new(bucket.into(), format!("key {key}").into());
    (address, layout.bucket(bucket).conflict_rule)
}
