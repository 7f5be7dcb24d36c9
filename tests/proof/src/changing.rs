//! A test cluster whose ring is changed through the command line, as an administrator would do it: stage, plan, commit,
//! and wait for the rebalance to finish.

use std::{
    collections::BTreeMap,
    process::{Child, Command, Output, Stdio},
    time::{Duration, Instant},
};

use quorate::Client;
use quorate_tests::{
    TEST_TIMEOUT,
    cluster::{Cluster, Options},
    command::binary,
};
use serde_json::Value;
use tokio::task::block_in_place;

use crate::load::{connect, unhurried};

/// A cluster of processes that can grow and shrink.
pub struct ResizableCluster {
    pub cluster: Cluster,
}

/// A ring change, with the planner's estimates and the measured results.
#[derive(Clone, Debug, Default)]
pub struct Change {
    pub epoch: u64,
    /// Number of partition replicas that moved, and the minimum that any plan could achieve.
    pub moved: u64,
    pub moved_bound: u64,
    pub moved_bytes: u64,
    hash: String,
}

impl ResizableCluster {
    /// Starts the first nodes.
    pub fn start(options: &Options) -> Self {
        Self { cluster: Cluster::start_with(&crate::proxied::as_in_production(options.clone())) }
    }

    /// Returns a client that sends each operation at most `attempts` times. Its timeouts are long, because the tests
    /// count retries and do not measure speed.
    pub async fn client(&self, attempts: u32) -> Client {
        let builder = unhurried(Client::builder()).endpoints(&self.cluster.running()).attempts(attempts);
        connect(builder).await
    }

    /// Runs `quorate ring ...` and returns what it prints, and whether its exit code was 0.
    pub fn ring(&self, arguments: &[&str]) -> (Value, bool) {
        let ran = quorate(&self.cluster.running(), &[&["ring"], arguments].concat());
        (ran.json(), ran.code == 0)
    }

    /// Waits until `staged` changes are staged, gets their plan and commits it.
    pub fn commit(&self, staged: usize) -> Change {
        let plan = self.plan(staged);
        let ran = self.begin(&plan, &self.cluster.running()).end();
        let decision = ran.json();
        assert!(ran.code == 0 && decision["epoch"].as_u64() == Some(plan.epoch), "not decided: {ran:?}");
        plan
    }

    /// Starts committing a plan through the first of these endpoints that responds.
    pub fn begin(&self, plan: &Change, endpoints: &str) -> Running {
        start(endpoints, &["ring", "commit", "--epoch", &plan.epoch.to_string(), "--plan", &plan.hash])
    }

    /// Returns the numbers of the nodes that are Paxos acceptors for the next ring change.
    pub fn acceptors(&self, client: &Client) -> Vec<usize> {
        let layout = client.ring();
        let members = layout.electors.iter().filter_map(|acceptor| layout.member(*acceptor));
        members.filter_map(|member| number(&member.name)).collect()
    }

    /// The same, and waits until the ring is stable.
    pub fn commit_and_wait(&self, staged: usize) -> Change {
        let change = self.commit(staged);
        self.wait_until_stable(change.epoch);
        change
    }

    /// Waits until the ring is stable.
    pub fn wait_until_stable(&self, epoch: u64) {
        let (started, mut quiet) = (Instant::now(), 0);
        while quiet < 3 {
            let progress = self.progress();
            let is_quiet = progress.is_complete && progress.open() == 0 && progress.epoch >= epoch;
            quiet = if is_quiet { quiet + 1 } else { 0 };
            assert!(started.elapsed() < TEST_TIMEOUT, "the change is not over after {TEST_TIMEOUT:?}: {progress:?}");
            std::thread::sleep(Duration::from_millis(150));
        }
    }

    pub fn progress(&self) -> RebalanceProgress {
        let (answers, _) = self.ring(&["transfers"]);
        let mut progress = RebalanceProgress { is_complete: true, epoch: u64::MAX, ..RebalanceProgress::default() };
        for answer in answers.as_array().into_iter().flatten() {
            let number = |name: &str| answer[name].as_u64().unwrap_or(0);
            let name = answer["node"].as_str().unwrap_or_default().to_owned();
            if answer.get("error").is_some() {
                // A node that has left, or was just killed, does not report.
                progress.is_complete &= !self.is_running(&name);
                continue;
            }
            progress.epoch = progress.epoch.min(number("epoch"));
            progress.coming += number("coming");
            progress.going += number("going");
            progress.unsettled += number("unsettled");
            progress.bytes_in += number("bytes_in");
            progress.by_node.push((name, number("coming"), number("bytes_in")));
        }
        progress
    }

    fn is_running(&self, name: &str) -> bool {
        number(name).is_some_and(|number| self.cluster.process_id(number).is_some())
    }

    /// Waits until `staged` changes are staged, and returns their plan.
    pub fn plan(&self, staged: usize) -> Change {
        let started = Instant::now();
        loop {
            let (answer, _) = self.ring(&["plan"]);
            let plan = &answer["plan"];
            if answer["staged"].as_array().map_or(0, Vec::len) >= staged && plan.is_object() {
                let number = |name: &str| plan[name].as_u64().unwrap_or(0);
                return Change {
                    epoch: number("epoch"),
                    moved: number("moved"),
                    moved_bound: number("moved_lower_bound"),
                    moved_bytes: number("moved_bytes"),
                    hash: plan["hash"].as_str().unwrap_or_default().to_owned(),
                };
            }
            assert!(started.elapsed() < TEST_TIMEOUT, "no plan of {staged} changes: {answer}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct RebalanceProgress {
    pub is_complete: bool,
    /// The oldest epoch that a node has.
    pub epoch: u64,
    /// Partitions that nodes still have to receive.
    pub coming: u64,
    /// Partitions that nodes still have to hand off and delete.
    pub going: u64,
    /// Copies of partitions of which more than one configuration may be active.
    pub unsettled: u64,
    /// Bytes that nodes have received for moves since they started.
    pub bytes_in: u64,
    /// For each node its name, the partitions it still has to receive, and the bytes it has received.
    pub by_node: Vec<(String, u64, u64)>,
}

/// The number of the test's node of this name.
fn number(name: &str) -> Option<usize> {
    name.strip_prefix('n')?.parse::<usize>().ok()?.checked_sub(1)
}

impl RebalanceProgress {
    pub fn open(&self) -> u64 {
        self.coming + self.going + self.unsettled
    }

    /// The partitions that a node still has to receive, and the bytes it has received.
    pub fn of(&self, node: usize) -> Option<(u64, u64)> {
        let name = format!("n{}", node + 1);
        self.by_node.iter().find(|(other, ..)| *other == name).map(|(_, coming, bytes)| (*coming, *bytes))
    }
}

#[derive(Clone, Debug)]
pub struct Ran {
    /// Its exit code; -1 if a signal ended it.
    pub code: i32,
    pub out: String,
    pub err: String,
}

#[derive(Debug)]
pub struct Running(Child);

/// Runs a command to its end. Its output is JSON where it has any.
pub fn quorate(endpoints: &str, arguments: &[&str]) -> Ran {
    start(endpoints, arguments).end()
}

/// Starts a command as administrators do, so that two can run at the same time.
pub fn start(endpoints: &str, arguments: &[&str]) -> Running {
    let mut command = Command::new(binary());
    command.args(arguments).args(["--endpoints", endpoints, "--output", "json"]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Running(command.spawn().expect("the quorate binary runs"))
}

impl Ran {
    /// Its output as JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(self.out.trim()).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

impl Running {
    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }

    /// Waits for its end. Its output must fit into a pipe, because it is not read before.
    pub fn end(self) -> Ran {
        let Output { status, stdout, stderr } =
            block_in_place(|| self.0.wait_with_output()).expect("a command can be waited for");
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        Ran { code: status.code().unwrap_or(-1), out: text(stdout), err: text(stderr) }
    }
}

/// Bytes that nodes have received for moves, summed over their processes: each process counts from its own start.
#[derive(Clone, Debug, Default)]
pub struct Received {
    /// For each node the total of its earlier processes, and the counter of the current one.
    nodes: BTreeMap<String, (u64, u64)>,
}

impl Received {
    /// Reads the counters of the current processes.
    pub fn look(&mut self, progress: &RebalanceProgress) {
        for (name, _, bytes) in &progress.by_node {
            let (_, present) = self.nodes.entry(name.clone()).or_default();
            *present = (*present).max(*bytes);
        }
    }

    /// A node's process has ended; the next one counts from zero.
    pub fn ended(&mut self, node: usize) {
        let (earlier, present) = self.nodes.entry(format!("n{}", node + 1)).or_default();
        *earlier += std::mem::take(present);
    }

    pub fn total(&self) -> u64 {
        self.nodes.values().map(|(earlier, present)| earlier + present).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::{RebalanceProgress, Received};

    #[test]
    fn what_a_process_had_counted_is_kept_when_the_next_one_begins_from_nothing() {
        let seen = |bytes| RebalanceProgress { by_node: vec![("n2".into(), 0, bytes)], ..RebalanceProgress::default() };
        let mut received = Received::default();
        received.look(&seen(10));
        received.look(&seen(30));
        received.ended(1);
        received.look(&seen(5));
        assert_eq!(received.total(), 35);
    }
}
