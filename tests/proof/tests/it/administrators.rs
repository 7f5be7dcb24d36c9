//! Tests two administrators who commit different ring changes concurrently, on real processes. One's Paxos proposal is
//! paused halfway while the other's reaches the same acceptors. Exactly one layout must be decided, and the losing
//! administrator must learn which.

use std::time::{Duration, Instant};

use cli::local::links::LinkEnd;
use dynamo::{
    layout::{BucketProperties, Level, NodeIndex},
    staging::Change,
};
use quorate::{Client, operators::HistoryEntry};
use quorate_proof::{
    changing::{Ran, Running, start},
    proxied::Proxied,
};
use quorate_tests::{TEST_TIMEOUT, cluster::Options};
use serde_json::Value;
use tokio::time::sleep;

/// The nodes that the first and the second administrator connect to.
const FIRST: usize = 0;
const SECOND: usize = 1;

/// The delay of all messages between the first node and the others. A vote takes two round trips, which gives time to
/// pause it in the middle.
const DELAY: Duration = Duration::from_millis(100);

/// Maximum number of tries. The second administrator twice waits for the paused node while collecting the staged
/// changes, and a proposal times out after five seconds. If a busy machine exceeds that, the first administrator's
/// commit is not decided, and the test is repeated.
const MEETINGS_MAX: usize = 4;

/// The exit code of a command that the cluster refused.
const EXIT_REFUSED: i32 = 8;

/// A node logs this before it asks the acceptors.
const ASKING: &str = "proposing a layout to the acceptors";

/// A ring in which the first administrator's node has high latency to the others.
struct Ring {
    nodes: Proxied,
    client: Client,
    epoch: u64,
}

/// The results of two proposals for one epoch.
struct Met {
    /// The output of the first and of the second administrator's command.
    ran: [Ran; 2],
    decided: HistoryEntry,
}

impl Ring {
    async fn start() -> Self {
        let nodes = Proxied::start(Options::default());
        let client = nodes.client(TEST_TIMEOUT, 1).await;
        for other in [SECOND, 2] {
            for (from, to) in [(FIRST, other), (other, FIRST)] {
                nodes.links().change(LinkEnd::Node(from), LinkEnd::Node(to), |weather| weather.delay = DELAY);
            }
        }
        Self { nodes, client, epoch: 1 }
    }

    fn node(&self, node: usize) -> quorate::Node {
        self.client.node(NodeIndex(node as u16)).timeout(TEST_TIMEOUT)
    }

    /// Stages a bucket at a node, and starts to commit it through that node, unless the ring has changed meanwhile.
    async fn begin(&self, node: usize, bucket: &str) -> Option<Running> {
        let properties = BucketProperties { level: Level::One, ..BucketProperties::default() };
        let staging = self.node(node).stage(vec![Change::Bucket { name: bucket.to_owned(), properties }]).await;
        let plan = staging.expect("what is staged is known").plan.expect("it makes a plan");
        let hash = format!("{:032x}", u128::from_be_bytes(plan.hash));
        let commit = ["ring", "commit", "--epoch", &plan.epoch.to_string(), "--plan", &hash];
        let address = self.nodes.links().advertised()[node].to_string();
        (plan.epoch == self.epoch + 1).then(|| start(&address, &commit))
    }

    async fn decided(&self, node: usize) -> Option<HistoryEntry> {
        let history = self.node(node).history().await.expect("a node tells what was decided");
        history.into_iter().find(|entry| entry.epoch == self.epoch + 1)
    }

    /// Pauses the first administrator's proposal so long after its start, until a layout is decided. `None` if one was
    /// decided before the second one started.
    async fn meet(&mut self, pause_after: Duration) -> Option<Met> {
        let proposals = |ring: &Self| ring.nodes.log(FIRST).matches(ASKING).count();
        let before = proposals(self);
        let one = self.begin(FIRST, &format!("first-{}", self.epoch)).await.expect("there is no other change");
        let started = Instant::now();
        while proposals(self) == before {
            assert!(
                started.elapsed() < TEST_TIMEOUT,
                "the first administrator's node does not ask the acceptors:\n{}\n{:?}",
                self.nodes.log(FIRST),
                one.end()
            );
            sleep(Duration::from_millis(1)).await;
        }
        sleep(pause_after).await;
        self.nodes.pause(FIRST);
        let other = self.begin(SECOND, &format!("second-{}", self.epoch)).await;
        if other.is_some() {
            self.wait_for_decision(&[SECOND]).await;
        }
        self.nodes.resume(FIRST);
        let one = one.end();
        let decided = self.wait_for_decision(&[FIRST, SECOND, 2]).await;
        self.epoch += 1;
        let met = other.map(|other| Met { ran: [one, other.end()], decided });
        self.node(SECOND).clear().await.expect("what is staged is forgotten");
        met
    }

    /// Waits until these nodes know what was decided, and agree.
    async fn wait_for_decision(&self, nodes: &[usize]) -> HistoryEntry {
        let started = Instant::now();
        loop {
            let mut known = Vec::new();
            for node in nodes {
                known.extend(self.decided(*node).await);
            }
            if known.len() == nodes.len() {
                assert!(known.iter().all(|entry| entry.hash == known[0].hash), "two layouts of one epoch: {known:?}");
                return known.remove(0);
            }
            assert!(started.elapsed() < TEST_TIMEOUT, "nothing is decided, or not all learn of it: {known:?}");
            sleep(Duration::from_millis(2)).await;
        }
    }
}

impl Met {
    /// The administrator whose plan was decided, 0 or 1, if the other one's command reported that; `None` if the
    /// machine was too slow and a command timed out.
    fn winner(&self) -> Option<usize> {
        let Self { ran, decided } = self;
        let hash = format!("{:032x}", u128::from_be_bytes(decided.hash));
        let is_of = |at: usize| decided.changes.iter().any(|change| change.contains(["first-", "second-"][at]));
        assert!(ran.iter().any(|ran| ran.code != 0), "two plans, and both commands report success: {ran:?}");
        let winner = ran.iter().position(|ran| ran.code == 0)?;
        assert!(is_of(winner) && ran[winner].json()["hash"] == *hash, "{ran:?}, and decided is {decided:?}");
        let loser = &ran[1 - winner];
        if loser.code != EXIT_REFUSED {
            return None;
        }
        let told = loser.json();
        assert_eq!((&told["conflict"], &told["hash"]), (&Value::from(true), &Value::from(hash)), "{ran:?}");
        assert!(loser.err.contains("quorate ring plan"), "{ran:?}");
        Some(winner)
    }
}

/// The winner, if the first one's proposal is paused so long after its start.
async fn winner_when_paused_after(pause_after: Duration) -> usize {
    let mut ring = Ring::start().await;
    for _ in 0..MEETINGS_MAX {
        if let Some(winner) = ring.meet(pause_after).await.and_then(|met| met.winner()) {
            ring.client.close().await;
            return winner;
        }
    }
    panic!("the two never had a proposal at the same time in {MEETINGS_MAX} meetings");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_that_stood_still_before_anybody_accepted_it_learns_what_was_decided_instead() {
    assert_eq!(winner_when_paused_after(Duration::ZERO).await, SECOND);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_that_acceptors_accepted_is_finished_by_the_second_administrator_who_is_told() {
    // The promises arrive after two delays, or later on a busy machine, and the votes after four.
    assert_eq!(winner_when_paused_after(DELAY * 7 / 2).await, FIRST);
}
