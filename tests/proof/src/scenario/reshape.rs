//! The "reshape" scenario: reconfigures a ring while it serves. The partition count doubles, the replication factor
//! goes from three to two and back, two administrators commit concurrently, and a node is down for more layout changes
//! than the other nodes retain. Meanwhile clients write at `quorum`; no operation may fail, and no write may be lost.

use std::{
    fmt,
    time::{Duration, Instant},
};

use dynamo::random::Random;
use quorate::Client;
use quorate_tests::{TEST_TIMEOUT, cluster::Options};
use tokio::{task::block_in_place, time::sleep};

use super::{
    Settings, debian, progress,
    reconfigure::{Concluded, KEYS, conclude, work},
    wait_until_stable,
};
use crate::{
    changing::{Ran, ResizableCluster},
    figures::Finding,
};

/// Number of preloaded records, in addition to the clients' writes.
const RECORDS: usize = 10_000;

/// Three attempts, as by default: nodes are stopped cleanly here, never killed.
const ATTEMPTS: u32 = 3;

/// Number of nodes: enough to keep three replicas of every key while one node is down.
const NODES: usize = 4;

const ABSENT: usize = 3;

/// Number of layout changes that the down node misses: more than its peers normally retain.
const CHANGES_MISSED: u64 = 36;

/// Messages expected from a node that was replaced while down, once no peer has the intermediate layouts.
const TAKEN_OUT: [&str; 2] = ["has left the ring", "no peer still has the intermediate layouts"];

/// The exit code of a commit that lost the race.
const EXIT_REFUSED: i32 = 8;

/// The outcomes of concurrent commits by two administrators.
#[derive(Clone, Debug, Default)]
struct Contests {
    rounds: u64,
    /// Rounds in which both commands reported success, which must not happen.
    both: u64,
    /// Rounds in which both had to plan again, because the staged changes had changed.
    neither: u64,
    /// Number of failed commands that reported a conflicting commit, and number that reported an outdated plan.
    conflicts: u64,
    outdated: u64,
    /// Number of commands that failed without suggesting a next step.
    at_a_loss: u64,
}

/// Changes the shape of a ring, and has two administrators commit concurrently `contests` times.
pub fn reshape(settings: &Settings, contests: u64) -> Finding {
    let (index, source) = debian::index(RECORDS.min(settings.scaled(RECORDS as u64) as usize));
    settings.run(async {
        let mut ring = ResizableCluster::start(&Options { nodes: NODES, ..Options::default() });
        let clients = [ring.client(ATTEMPTS).await, ring.client(ATTEMPTS).await];
        let loader = ring.client(ATTEMPTS).await;
        debian::load(&loader, &index).await;
        loader.close().await;
        let workload = work(&clients, settings.seed);
        let (mut random, mut steps) = (Random::new(settings.seed), Vec::new());
        let bits = clients[0].ring().partition_bits;
        let doubled = (1_u32 << (bits + 1)).to_string();
        for (name, change) in [
            ("twice as many partitions", ["stage", "partitions", &doubled]),
            ("two owners", ["stage", "replicas", "2"]),
            ("three owners", ["stage", "replicas", "3"]),
        ] {
            steps.push(block_in_place(|| step(&ring, name, &change)));
        }
        let contests = contest_all(&ring, contests, &mut random).await;
        progress("reshape", &contests.to_string());
        let mut told = vec![contests.to_string()];
        // These steps take dozens of ring changes at any scale. tests/e2e/ring/pulling.rs also tests such a long
        // outage.
        if settings.times >= 1.0 {
            told.extend([be_away(&mut ring).await, be_replaced(&mut ring).await]);
        }
        let (recorder, tally) = workload.finish().await;
        let read = debian::read_all(&clients[0], &index).await;
        let rest = wait_until_stable(&clients[0], KEYS).await;
        let layout = newest(&clients[0]).await;
        for client in &clients {
            client.close().await;
        }
        let Concluded { report, leftovers, .. } = conclude("reshape", settings, &mut ring, &layout, &recorder);
        let failed = tally.failed_count();
        let is_good = failed == 0
            && report.is_clean()
            && read.right == index.len()
            && leftovers == 0
            && (layout.partition_bits, layout.replicas) == (bits + 1, 3)
            && contests.is_good();
        let seen = format!(
            "{} records of {source}; {}; {}; {report}; failed: {}; {read}; {leftovers} records left at former owners; {rest}",
            index.len(),
            steps.join(", "),
            told.join("; "),
            if failed == 0 { "none".to_owned() } else { tally.failures() },
        );
        Finding::new(is_good, seen)
    })
}

/// Makes one change, until the ring is stable.
fn step(ring: &ResizableCluster, name: &str, change: &[&str]) -> String {
    let started = Instant::now();
    let (answer, is_staged) = ring.ring(change);
    assert!(is_staged, "{name}: {answer}");
    let change = ring.commit_and_wait(1);
    let told =
        format!("{name} (epoch {}, {} copies of partitions, {:.1?})", change.epoch, change.moved, started.elapsed());
    progress("reshape", &told);
    told
}

async fn contest_all(ring: &ResizableCluster, rounds: u64, random: &mut Random) -> Contests {
    let mut contests = Contests { rounds, ..Contests::default() };
    for round in 0..rounds {
        let epoch = contests.add(ring, round, random).await;
        block_in_place(|| ring.wait_until_stable(epoch));
    }
    contests
}

impl Contests {
    /// One administrator has a plan; another stages more and has a plan, too. Both commit, each through another node;
    /// whether the second one's change is unstaged meanwhile is random. Returns the decided epoch.
    async fn add(&mut self, ring: &ResizableCluster, round: u64, random: &mut Random) -> u64 {
        let endpoints = [0, 1].map(|node| ring.cluster.address(node).to_string());
        let (weight, bucket) = (["110", "100"][(round % 2) as usize], format!("of-round-{round}"));
        ring.ring(&["stage", "reweight", "n1", weight]);
        let first = ring.plan(1);
        ring.ring(&["stage", "bucket", &bucket, "--level", "one"]);
        let second = ring.plan(2);
        let one = ring.begin(&first, &endpoints[0]);
        sleep(Duration::from_millis(random.below(40))).await;
        let other = ring.begin(&second, &endpoints[1]);
        if random.below(2) == 0 {
            ring.ring(&["stage", "undo", "--bucket", &bucket]);
        }
        let ran = [one.end(), other.end()];
        assert!(ran.iter().all(|ran| [0, EXIT_REFUSED].contains(&ran.code)), "{ran:?}");
        let won = ran.iter().filter(|ran| ran.code == 0).count();
        self.both += u64::from(won == 2);
        self.neither += u64::from(won == 0);
        for Ran { err, .. } in ran.iter().filter(|ran| ran.code != 0) {
            self.conflicts += u64::from(err.contains("conflict"));
            self.outdated += u64::from(err.contains("different plan"));
            self.at_a_loss += u64::from(!err.contains("next: quorate ring plan"));
        }
        let epoch = if won == 0 { ring.commit(1).epoch } else { first.epoch };
        ring.ring(&["clear"]);
        epoch
    }

    fn is_good(&self) -> bool {
        let told = self.conflicts + self.outdated;
        (self.both, self.at_a_loss) == (0, 0) && told == self.rounds + self.neither && self.neither < self.rounds
    }
}

impl fmt::Display for Contests {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rounds, both, neither, conflicts, outdated, at_a_loss } = self;
        write!(
            formatter,
            "{rounds} times two administrators at once: {both} times both were decided for, {neither} times neither; {conflicts} were told \
             what was decided instead, {outdated} that their plan is out of date, {at_a_loss} not what to do"
        )
    }
}

/// A node is stopped while the ring changes many times, and must catch up when it is back.
async fn be_away(ring: &mut ResizableCluster) -> String {
    let status = block_in_place(|| ring.cluster.stop(ABSENT));
    assert!(status.success(), "n{} ends cleanly: {status}", ABSENT + 1);
    let epoch = change_often(ring);
    let started = Instant::now();
    block_in_place(|| ring.cluster.restart(ABSENT));
    block_in_place(|| ring.wait_until_stable(epoch));
    let followed = started.elapsed();
    format!("a node that was away for {CHANGES_MISSED} changes had followed after {followed:.1?}")
}

/// A node is stopped and replaced, and comes back when no node has the layouts in between any more. It must be
/// rejected, and do no damage.
async fn be_replaced(ring: &mut ResizableCluster) -> String {
    let status = block_in_place(|| ring.cluster.stop(ABSENT));
    assert!(status.success(), "n{} ends cleanly: {status}", ABSENT + 1);
    let (old, zone) = (format!("n{}", ABSENT + 1), format!("zone = \"z{ABSENT}\""));
    let new = format!("n{}", block_in_place(|| ring.cluster.join(0, &zone)) + 1);
    ring.plan(1);
    let (answer, is_staged) = ring.ring(&["stage", "replace", &old, &new]);
    assert!(is_staged, "{new} can't replace {old}: {answer}");
    ring.commit_and_wait(1);
    // All other partitions must have had another owner, too, or nodes keep the layouts for them.
    for count in ["2", "3"] {
        ring.ring(&["stage", "replicas", count]);
        ring.commit_and_wait(1);
    }
    let epoch = change_often(ring);
    let started = Instant::now();
    block_in_place(|| ring.cluster.restart(ABSENT));
    let has_said = |ring: &ResizableCluster| TAKEN_OUT.iter().all(|said| ring.cluster.log(ABSENT).contains(said));
    while !has_said(ring) {
        assert!(
            started.elapsed() < TEST_TIMEOUT,
            "{old} does not learn that {new} has replaced it: {}",
            ring.cluster.log(ABSENT)
        );
        sleep(Duration::from_millis(100)).await;
    }
    let told = started.elapsed();
    let status = block_in_place(|| ring.cluster.stop(ABSENT));
    assert!(status.success(), "{old} ends cleanly: {status}");
    block_in_place(|| ring.wait_until_stable(epoch));
    format!("a node that was replaced meanwhile learned of it after {told:.1?}")
}

/// Changes the ring more often than layouts are kept, without moving a partition.
fn change_often(ring: &ResizableCluster) -> u64 {
    let mut epoch = 0;
    for round in 0..CHANGES_MISSED {
        let level = ["one", "quorum"][(round % 2) as usize];
        ring.ring(&["stage", "bucket", "changing", "--level", level]);
        epoch = ring.commit(1).epoch;
    }
    epoch
}

/// The newest layout that a client can learn of by making requests.
async fn newest(client: &Client) -> std::sync::Arc<quorate::Layout> {
    for at in 0..100 {
        // Any reply shows the epoch.
        let _ = client.get(format!("whatever {at}")).await;
    }
    client.ring()
}
