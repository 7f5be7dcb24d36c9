//! Estimates the connection counts, ping rates and command latencies of large rings. This extends `bench/rings`, with
//! the same three zones, to sizes that one machine can't run. Layouts, partners (nodes that share a partition),
//! intervals and concurrency come from the production code. The network is a model, and idle maintenance connections
//! are ignored.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, BinaryHeap},
    sync::Arc,
    time::Instant,
};

use dynamo::{
    layout::{Layout, Member, NodeIndex},
    planner::{Desired, plan, plan_change},
    rebalance_progress::{RebalanceProgress, RebalanceReport, ReportedProgress},
    ring::{Ring, topology},
    staging::{Change, StagedChanges},
};

pub const HEAD: &str =
    "| nodes | full mesh | idle | busy | pings/s | survey s | distant s | zone lost s | plan s | hops |";

const WORKERS: usize = 4;
const ZONES: usize = 3;

/// Partners are computed for about this many nodes.
const SAMPLES: usize = 30;

/// Round trips of a call on a new connection: TCP, TLS, `hello`, and the call itself.
const ROUND_TRIPS: u32 = 4;

/// How long a node waits for a connection to an unresponsive peer.
const CONNECT_TIMEOUT_MS: u32 = 1_000;

#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub nodes: usize,
    /// Idle connections per node, incoming and outgoing.
    pub idle_connections: f64,
    /// Pings sent per second by all workers of one node.
    pub pings_per_second: f64,
    /// Network time to query all members: with zones 1 ms apart, 80 ms apart, and with a third of them unresponsive.
    pub survey_seconds: [f64; 3],
    /// The CPU time to evaluate all reports and plan a join.
    pub plan_seconds: f64,
    /// Gossip hops until a change to the user table has reached all nodes.
    pub news_hops: u32,
    busy_connections: usize,
}

pub fn measure(nodes: usize) -> Row {
    let first = plan(None, &Desired::of((0..nodes).map(member).collect())).expect("the nodes keep every rule");
    let ring = Ring::new(Arc::new(first.layout));
    let is_large = topology::is_large(ring.newest());
    let sampled = (0..nodes as u16).step_by(nodes.div_ceil(SAMPLES));
    let partners = sampled.clone().map(|me| topology::partners(&ring, NodeIndex(me)).len()).sum::<usize>();
    let links = if is_large { partners as f64 / sampled.len() as f64 } else { (WORKERS * (nodes - 1)) as f64 };
    Row {
        nodes,
        idle_connections: if is_large { 2.0 * links } else { full_mesh(nodes) as f64 },
        busy_connections: if is_large { 2 * (nodes - 1) } else { full_mesh(nodes) },
        pings_per_second: links / topology::ping_interval(nodes).as_secs_f64(),
        survey_seconds: [
            [ROUND_TRIPS; ZONES],
            [ROUND_TRIPS, 80 * ROUND_TRIPS, 80 * ROUND_TRIPS],
            [ROUND_TRIPS, ROUND_TRIPS, CONNECT_TIMEOUT_MS],
        ]
        .map(|call_ms| survey_seconds(nodes, call_ms)),
        plan_seconds: plan_seconds(ring.newest()),
        news_hops: if is_large { news_hops(nodes) } else { 1 },
    }
}

impl Row {
    pub fn line(&self) -> String {
        let Self { nodes, idle_connections, busy_connections, pings_per_second, plan_seconds, news_hops, .. } = *self;
        let (mesh, [close, distant, lost]) = (full_mesh(nodes), self.survey_seconds);
        format!(
            "| {nodes} | {mesh} | {idle_connections:.0} | {busy_connections} | {pings_per_second:.1} | {close:.3} | \
             {distant:.2} | {lost:.2} | {plan_seconds:.3} | {news_hops} |"
        )
    }
}

fn full_mesh(nodes: usize) -> usize {
    2 * (WORKERS + 1) * (nodes - 1)
}

/// The first node calls the others in order, with limited concurrency. `call_ms` is by zone.
fn survey_seconds(nodes: usize, call_ms: [u32; ZONES]) -> f64 {
    let mut free_at = BinaryHeap::from(vec![Reverse(0); topology::fan_out(nodes)]);
    for node in 1..nodes {
        free_at.peek_mut().expect("there are calls").0 += call_ms[node % ZONES];
    }
    f64::from(free_at.iter().map(|at| at.0).max().unwrap_or(0)) / 1e3
}

fn plan_seconds(layout: &Layout) -> f64 {
    let (newcomer, mut staged) = (member(layout.members.len()), StagedChanges::default());
    let timestamp = staged.next_timestamp(1, newcomer.id);
    staged.stage(Change::Join(newcomer), timestamp).expect("the node is valid");
    let report = RebalanceReport { epoch: layout.epoch, below: layout.partitions(), ..RebalanceReport::default() };
    let (began, mut progress) = (Instant::now(), ReportedProgress::new(layout));
    (0..layout.members.len() as u16).for_each(|node| progress.add_report(layout, NodeIndex(node), &report));
    plan_change(layout, &staged, &RebalanceProgress::Reported(progress)).expect("a join can be planned");
    began.elapsed().as_secs_f64()
}

fn news_hops(nodes: usize) -> u32 {
    let (mut informed, mut latest, mut hops) = (BTreeSet::from([NodeIndex(0)]), vec![NodeIndex(0)], 0);
    while informed.len() < nodes {
        assert!(!latest.is_empty(), "the news reached only {} of {nodes} nodes", informed.len());
        for me in std::mem::take(&mut latest) {
            let others: Vec<_> = (0..nodes as u16).map(NodeIndex).filter(|other| *other != me).collect();
            latest.extend(topology::successors(me, &others).filter(|other| informed.insert(*other)));
        }
        hops += 1;
    }
    hops
}

fn member(number: usize) -> Member {
    Member { zone: format!("zone-{}", number % ZONES), ..Member::numbered(number as u16) }
}
