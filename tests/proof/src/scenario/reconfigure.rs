//! The "reconfigure" scenario: a ring of three nodes gains two, loses one of its original nodes, replaces a node whose
//! disk is lost, and raises another's weight. It holds real data, and clients write at `quorum` with at most one retry.
//! No operation may fail, no read may be stale, and no acknowledged write may be lost. The load must match the weights,
//! and no more data may move than necessary, according to both the plans and the nodes' byte counters.

use std::{
    collections::BTreeMap,
    fmt, fs,
    time::{Duration, Instant},
};

use dynamo::layout::{Layout, MemberState, NodeIndex};
use quorate::{Client, Level};
use quorate_history::{Report, Rules, check};
use quorate_tests::cluster::Options;
use tokio::task::block_in_place;

use super::{Settings, debian, keep, progress, wait_until_stable};
use crate::{
    changing::{Change, Received, ResizableCluster},
    figures::Finding,
    load::OPERATION_TIMEOUT,
    recorder::Recorder,
    replicas::{self, Replica},
    workload::{BUCKET, Habits, Workload},
};

/// Number of keys used by the clients whose history is checked.
pub(super) const KEYS: u64 = 200;

/// Maximum attempts per operation: the first and one retry.
const ATTEMPTS: u32 = 2;

/// The allowed deviation of a node from its share by weight.
const BALANCE_MAX: f64 = 1.02;

/// The data that may move, as a multiple of the minimum.
const MOVED_MAX: f64 = 1.2;

/// The final weight of one node, where all others have 100. With four nodes and N = 3 none can have more than a third.
const WEIGHT: &str = "130";

/// The node that leaves, which is one of the initial members.
const LEAVER: usize = 0;

struct Done {
    name: &'static str,
    change: Change,
    /// Bytes of records that nodes received during the change.
    received: u64,
    took: Duration,
}

/// The result of reading the disks at the end.
pub(super) struct Concluded {
    pub(super) report: Report,
    /// Records on nodes that do not own them any more.
    pub(super) leftovers: usize,
    /// The average size of one copy of a partition, in bytes of records.
    pub(super) copy_bytes: f64,
}

/// Makes all kinds of changes to a ring with up to `records` records.
pub fn reconfigure(settings: &Settings, records: u64) -> Finding {
    let (index, source) = debian::index(records as usize);
    settings.run(async {
        let mut ring = ResizableCluster::start(&Options::default());
        let loader = ring.client(3).await;
        debian::load(&loader, &index).await;
        progress("reconfigure", &format!("{} records put", index.len()));
        let clients = [ring.client(ATTEMPTS).await, ring.client(ATTEMPTS).await];
        let workload = work(&clients, settings.seed);
        let changes = block_in_place(|| change_all(&mut ring));

        let (recorder, tally) = workload.finish().await;
        let read = debian::read_all(&clients[0], &index).await;
        let rest = wait_until_stable(&clients[0], KEYS).await;
        let layout = clients[0].ring();
        let epochs: Vec<u64> = clients.iter().map(|client| client.ring().epoch).collect();
        for client in clients.iter().chain([&loader]) {
            client.close().await;
        }
        let Concluded { report, leftovers, copy_bytes } =
            conclude("reconfigure", settings, &mut ring, &layout, &recorder);
        let leftovers = leftovers + left_by(&ring, &layout, LEAVER);
        let balance = balance(&layout);
        let sum = |count: fn(&Done) -> u64| changes.iter().map(count).sum::<u64>() as f64;
        let bound = sum(|done| done.change.moved_bound).max(1.0);
        let ratio = sum(|done| done.change.moved) / bound;
        let received = sum(|done| done.received);
        let bytes_ratio = received / (bound * copy_bytes);
        let failed = tally.failed_count();
        let is_good = failed == 0
            && report.is_clean()
            && read.right == index.len()
            && balance <= BALANCE_MAX
            && ratio <= MOVED_MAX
            && bytes_ratio <= MOVED_MAX
            && leftovers == 0
            && epochs.iter().all(|epoch| *epoch == layout.epoch);
        let told: Vec<String> = changes.iter().map(Done::to_string).collect();
        let seen = format!(
            "{} records of {source}; {}; {report}; failed: {}; {read}; fullest node {balance:.3} of its share by weight; moved {ratio:.3} of \
             the bound, by bytes received {bytes_ratio:.3} ({:.1} MB); {leftovers} records left at former owners; {rest}",
            index.len(),
            told.join(", "),
            if failed == 0 { "none".to_owned() } else { tally.failures() },
            received / 1e6,
        );
        Finding::new(is_good, seen)
    })
}

fn change_all(ring: &mut ResizableCluster) -> Vec<Done> {
    let mut changes = Vec::new();
    let mut settle = |ring: &ResizableCluster, name: &'static str, staged: usize, started: Instant| {
        let mut received = Received::default();
        received.look(&ring.progress());
        let before = received.total();
        let change = ring.commit_and_wait(staged);
        received.look(&ring.progress());
        let done = Done { name, change, received: received.total() - before, took: started.elapsed() };
        progress("reconfigure", &done.to_string());
        changes.push(done);
    };

    let started = Instant::now();
    for zone in ["zone = \"z3\"", "zone = \"z4\""] {
        ring.cluster.join(0, zone);
    }
    settle(ring, "two join", 2, started);

    let started = Instant::now();
    ring.ring(&["stage", "leave", &format!("n{}", LEAVER + 1)]);
    settle(ring, "one leaves", 1, started);
    let ended = ring.cluster.stop(LEAVER);
    assert!(ended.success(), "n1 has left and ends well: {ended}");

    // Its disk is lost: a new node with an empty directory and another id replaces the dead one.
    let started = Instant::now();
    ring.cluster.kill(1);
    fs::remove_dir_all(ring.cluster.data(1)).expect("the directory of a node that is dead can be removed");
    let newcomer = format!("n{}", ring.cluster.join(2, "zone = \"z1\"") + 1);
    ring.plan(1);
    let (answer, is_staged) = ring.ring(&["stage", "replace", "n2", &newcomer]);
    assert!(is_staged, "{newcomer} can't replace n2: {answer}");
    settle(ring, "one is replaced", 1, started);

    let started = Instant::now();
    ring.ring(&["stage", "reweight", "n3", WEIGHT]);
    settle(ring, "one gets more", 1, started);
    changes
}

/// Clients that read and write at `quorum`.
pub(super) fn work(clients: &[Client], seed: u64) -> Workload {
    let (level, pause) = (Level::Quorum, Duration::from_millis(1));
    let habits = Habits { level, keys: KEYS, reads_percent: 40, value_bytes_max: 600, pause };
    Workload::start(clients, 0..12, OPERATION_TIMEOUT, habits, seed)
}

/// Stops all nodes, reads the disks of the owners, and checks the history; also counts records on nodes that do not own
/// them any more. The files of a failed check are kept.
pub(super) fn conclude(
    name: &str,
    settings: &Settings,
    ring: &mut ResizableCluster,
    layout: &Layout,
    recorder: &Recorder,
) -> Concluded {
    let count = ring.cluster.nodes();
    for node in (0..count).filter(|node| index_in(layout, *node).is_some()) {
        let status = block_in_place(|| ring.cluster.stop(node));
        assert!(status.success(), "n{} ended with {status}:\n{}", node + 1, ring.cluster.log(node));
    }
    let held: Vec<Replica> = (0..count)
        .map(|node| match index_in(layout, node).and_then(|index| layout.member(index)) {
            Some(member) => replicas::read_of(ring.cluster.data(node), member.id).expect("a stopped node can be read"),
            None => Replica::default(),
        })
        .collect();
    let leftovers = held.iter().enumerate().map(|(node, replica)| leftovers(layout, node, replica)).sum();
    let names: Vec<String> = (0..KEYS).map(|key| format!("k{key}")).collect();
    recorder.add(replicas::finals(&held, layout, names.iter().map(String::as_str), BUCKET, recorder.now()));
    let history = recorder.history();
    let report = check(&history, &Rules { replicas: usize::from(layout.replicas), bytes_equal: true });
    if !report.is_clean() || leftovers > 0 {
        keep(name, settings, (0..count).map(|node| ring.cluster.log(node)), &history);
    }
    let bytes: usize = held.iter().flat_map(|replica| replica.records.values()).map(bytes::Bytes::len).sum();
    let copies = f64::from(layout.partitions()) * f64::from(layout.replicas);
    Concluded { report, leftovers, copy_bytes: bytes as f64 / copies }
}

impl fmt::Display for Done {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, change, received, took } = self;
        let (epoch, moved, megabytes) = (change.epoch, change.moved, *received as f64 / 1e6);
        write!(formatter, "{name} (epoch {epoch}, {moved} copies of partitions, {megabytes:.1} MB, {took:.1?})")
    }
}

/// The node index of the test's node with this number, if it is an active member.
fn index_in(layout: &Layout, node: usize) -> Option<NodeIndex> {
    let name = format!("n{}", node + 1);
    let found = (0..).zip(&layout.members).find(|(_, member)| member.name == name)?;
    (found.1.state == MemberState::Active).then_some(NodeIndex(found.0))
}

/// Records of a node in partitions that it does not own.
fn leftovers(layout: &Layout, node: usize, replica: &Replica) -> usize {
    let Some(index) = index_in(layout, node) else { return 0 };
    let is_owned = |partition: u32| layout.owners(partition).any(|owner| owner == index);
    replica.records.keys().filter(|key| !is_owned(layout.partition(&key.id()))).count()
}

/// Records on the disk of a node that has left the ring and has ended.
fn left_by(ring: &ResizableCluster, layout: &Layout, node: usize) -> usize {
    let name = format!("n{}", node + 1);
    let member = layout.members.iter().find(|member| member.name == name).expect("its place is not given away yet");
    assert!(member.state != MemberState::Active, "{name} has left");
    replicas::read_of(ring.cluster.data(node), member.id).expect("a stopped node can be read").records.len()
}

/// The largest deviation of a node from its share by weight, as a ratio of at least 1.
fn balance(layout: &Layout) -> f64 {
    let mut owned: BTreeMap<NodeIndex, u32> = BTreeMap::new();
    for owner in (0..layout.partitions()).flat_map(|partition| layout.owners(partition)) {
        *owned.entry(owner).or_default() += 1;
    }
    let active = layout.members.iter().filter(|member| member.state == MemberState::Active);
    let weights: u32 = active.map(|member| member.weight).sum();
    let slots: u32 = owned.values().sum();
    let ratios = owned.iter().filter_map(|(node, count)| {
        let share = f64::from(slots) * f64::from(layout.member(*node)?.weight) / f64::from(weights);
        Some((f64::from(*count) / share).max(share / f64::from(*count)))
    });
    ratios.fold(1.0, f64::max)
}
