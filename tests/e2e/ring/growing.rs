//! Tests for growing a ring from one node as users do, with `quorate serve`, `quorate serve --join` and
//! `quorate ring commit`. Clients write throughout, and processes are killed in the middle of every step. No
//! acknowledged write may be lost, and no operation may fail after retries.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use futures_util::TryStreamExt;
use quorate::{Client, Level};
use quorate_tests::{
    TEST_TIMEOUT,
    cluster::Cluster,
    command::{Ran, run},
    wait_until,
};
use serde_json::Value;

/// Every node has two workers and two shards.
const TWO: [&str; 4] = ["--set", "workers=2", "--set", "shards=2"];

/// A cluster that starts with one node, with helpers that run ring commands.
struct Ring(Cluster);

impl Ring {
    fn run(&self, arguments: &[&str]) -> Ran {
        self.0.run(arguments)
    }

    /// Starts a node that joins through the first one.
    fn join(&mut self, name: &str) {
        let first = self.0.node(0).address.clone();
        self.0.serve(name, &[&TWO[..], &["--join", &first]].concat());
    }

    /// Waits until the plan for the staged changes includes this many nodes, and returns it.
    fn plan_of(&self, nodes: usize) -> Value {
        let mut plan = Value::Null;
        wait_until("what the newcomer staged can be planned", || {
            let ran = self.run(&["ring", "plan", "--output", "json"]);
            plan = serde_json::from_slice::<Value>(&ran.out).unwrap_or_default()["plan"].clone();
            plan["nodes"].as_array().is_some_and(|planned| planned.len() == nodes)
        });
        plan
    }

    /// Commits a plan without waiting for the rebalance.
    fn commit(&self, plan: &Value) {
        let line = plan["commit"].as_str().unwrap().replace(" --wait", "");
        let arguments: Vec<&str> = line.split_whitespace().skip(1).collect();
        self.run(&arguments).expect(0);
    }

    /// Waits until the rebalance has finished.
    fn settle(&self) {
        self.run(&["ring", "transfers", "--watch", "--wait-timeout", "10m"]).expect(0);
    }
}

/// A client on its own thread, which runs until it is stopped.
struct Busy {
    is_over: Arc<AtomicBool>,
    thread: thread::JoinHandle<u64>,
}

impl Busy {
    fn start(work: impl AsyncFnOnce(Arc<AtomicBool>) -> u64 + Send + 'static) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&is_over);
        let thread = thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work(told))
        });
        Self { is_over, thread }
    }

    /// Ends it; how much it has done.
    fn end(self) -> u64 {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// Writes all the time at level `quorum`, and counts the keys.
fn write(endpoints: String) -> Busy {
    Busy::start(async move |is_over| {
        let client = Client::connect(&endpoints).await.unwrap();
        let mut written = 0;
        while !is_over.load(Ordering::Relaxed) {
            // The client has tried several times already; a process that was killed needs about a second to come back.
            for attempt in 0.. {
                match client.put(&*key(written), value(written)).level(Level::Quorum).await {
                    Ok(_) => break,
                    Err(error) => assert!(attempt < 10, "{} failed for good: {error}", key(written)),
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            written += 1;
            quorate_tests::think().await;
        }
        client.close().await;
        written
    })
}

fn key(number: u64) -> String {
    format!("key-{number}")
}

fn value(number: u64) -> String {
    format!("value of {number}")
}

/// Reads every key that was written.
fn check(endpoints: &str, written: u64) {
    let body = async {
        let client = Client::builder().endpoints(endpoints).timeout(TEST_TIMEOUT).connect().await.unwrap();
        for number in 0..written {
            let found = client.get(&*key(number)).level(Level::Quorum).await.unwrap();
            let found = found.unwrap_or_else(|| panic!("{} of {written} is missing", key(number)));
            // A write that was retried after an unknown outcome may appear twice, as siblings.
            assert!(found.siblings().iter().all(|sibling| sibling.value == value(number).as_bytes()), "{found:?}");
        }
        client.close().await;
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(body);
}

/// The number of keys in the bucket that [`survey`] checks.
const SURVEYED: usize = 300;

/// Lists, reads and writes a bucket of its own in whole, over and over, and never tries anything again itself; counts the
/// rounds.
fn survey(endpoints: String) -> Busy {
    Busy::start(async move |is_over| {
        let client = Client::connect(&endpoints).await.unwrap();
        let bucket = client.bucket("surveyed").level(Level::Quorum).timeout(Duration::from_secs(120));
        let keys: BTreeSet<String> = (0..SURVEYED).map(|at| format!("surveyed-{at}")).collect();
        let mut rounds = 0;
        while !is_over.load(Ordering::Relaxed) || rounds == 0 {
            let entries = keys.iter().map(|key| (key.clone(), rounds.to_string()));
            for stored in bucket.put_many(entries).return_errors().await {
                stored.unwrap_or_else(|error| panic!("put_many: {error}"));
            }
            for found in bucket.get_many(&keys).return_errors().await {
                let found = found.unwrap_or_else(|error| panic!("get_many: {error}")).expect("a key is missing");
                // A put without a context replaces what its coordinator has; versions that it has not received become
                // siblings.
                let is_there = found.siblings().iter().any(|sibling| *sibling.value == *rounds.to_string().as_bytes());
                assert!(is_there, "a write of round {rounds} is not read");
            }
            for level in [Level::Quorum, Level::One] {
                let scanned: Result<Vec<_>, _> = bucket.scan().level(level).try_collect().await;
                let scanned = scanned.unwrap_or_else(|error| panic!("scan at {level:?}: {error}"));
                let names = scanned.iter().map(|scanned| String::from_utf8(scanned.key.to_vec()).unwrap());
                assert_eq!(scanned.len(), SURVEYED, "at {level:?}");
                assert_eq!(names.collect::<BTreeSet<_>>(), keys);
            }
            rounds += 1;
            if quorate_tests::times() < 1.0 {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        }
        client.close().await;
        rounds
    })
}

#[test]
#[ignore = "long"]
fn a_ring_grows_from_one_node_to_five_while_clients_write_and_scan() {
    let mut ring = Ring(Cluster::found(&TWO));
    let first = ring.0.endpoints();
    let (writer, surveyor) = (write(first.clone()), survey(first.clone()));
    for (name, nodes) in [("n2", 2), ("n3", 3), ("n4", 4), ("n5", 5)] {
        ring.join(name);
        let plan = ring.plan_of(nodes);
        ring.commit(&plan);
        ring.settle();
    }
    let (written, rounds) = (writer.end(), surveyor.end());
    assert!(written > 10 && rounds > 1, "{written} {rounds}");
    // Of three owners any two are a quorum.
    let kept = ring.0.endpoints();
    ring.0.node_mut(0).kill();
    check(&kept, written);
}

#[test]
fn processes_that_are_killed_in_the_middle_of_a_join_go_on_where_they_were() {
    let mut ring = Ring(Cluster::found(&TWO));
    let first = ring.0.endpoints();
    let writer = write(first.clone());
    ring.join("n2");
    ring.0.node_mut(1).restart();
    let plan = ring.plan_of(2);
    ring.0.node_mut(0).restart();
    ring.commit(&plan);
    ring.0.node_mut(1).restart();
    ring.0.node_mut(0).restart();
    ring.settle();
    ring.join("n3");
    let plan = ring.plan_of(3);
    ring.commit(&plan);
    for at in [2, 0, 1] {
        ring.0.node_mut(at).restart();
    }
    ring.settle();
    check(&ring.0.endpoints(), writer.end());
}

#[test]
fn who_can_not_enter_is_told_why() {
    let ring = Ring(Cluster::found(&TWO));
    let first = ring.0.endpoints();
    let refusal = |name: &str, more: &[&str]| {
        let data = ring.0.folder().join("refused");
        let mut arguments = vec!["serve", "--name", name, "--listen", "127.0.0.1:0", "--join", &first];
        arguments.extend(["--data", data.to_str().unwrap()]);
        arguments.extend(more);
        run(&arguments).expect_any(&[1, 2]).err
    };
    assert!(refusal("n1", &[]).contains("already has a node named \"n1\""));
    assert!(refusal("n2", &["--replace", "n7"]).contains("no node named \"n7\""));
    assert!(refusal("n2", &["--set", "cluster.name=other"]).contains("cluster"));
    assert!(refusal("n2", &["--set", "cluster.secret=another-secret-of-24-chars"]).contains("secret"));
}
