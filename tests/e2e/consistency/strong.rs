//! Tests for strong buckets while real nodes are killed, paused, partitioned, replaced, added and removed: operations
//! are linearizable, exactly one of many writers of a new key wins, and no increment is lost or applied twice.

use std::{
    collections::VecDeque,
    io::Write,
    panic::{self, AssertUnwindSafe},
    process::{Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use quorate::{
    Bucket, Client, Error,
    testing::{LocalCluster, LocalClusterError},
};
use quorate_tests::{
    cluster::{Cluster, Options},
    command::binary,
    languages, repository, run, scaled, think, times,
};
use serde_json::{Value, json};

const NODES: usize = 5;
const CLIENTS: usize = 8;

/// Maximum rounds of ring changes. A test cluster can add six nodes, and each round adds two.
const CHANGES_MAX: usize = 3;

/// The operation timeout. It exceeds any outage in these tests, so that few operations have an unknown outcome.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

fn cluster() -> Cluster {
    Cluster::start_with(
        &Options { nodes: NODES, ..Options::default() }.set(&["buckets={strong={conflict_rule=\"strong\"}}"]),
    )
}

async fn clients(endpoints: &str) -> Vec<Client> {
    let connect = || async {
        let builder = Client::builder().endpoints(endpoints).timeout(OPERATION_TIMEOUT).attempts(1_000);
        builder.connect().await.expect("the client connects")
    };
    join_all((0..CLIENTS).map(|_| connect())).await
}

/// Briefly kills or pauses one node after another.
#[derive(Default)]
struct FaultInjector {
    struck: AtomicU64,
    is_over: AtomicBool,
}

impl FaultInjector {
    /// True once at least two kills and one pause have been injected.
    fn has_struck_enough(&self) -> bool {
        self.struck() >= 3
    }

    /// Counts from 0 up to `least`, and continues until enough faults have been injected.
    fn steps(&self, least: u64) -> impl Iterator<Item = u64> {
        (0..).take_while(move |step| *step < least || !self.has_struck_enough())
    }

    fn struck(&self) -> u64 {
        self.struck.load(Ordering::Relaxed)
    }

    fn during<T>(&self, mut cluster: Cluster, work: impl Future<Output = T>) -> T {
        thread::scope(|scope| {
            scope.spawn(|| {
                while !self.is_over.load(Ordering::Relaxed) {
                    let node = self.struck() as usize % NODES;
                    if self.struck() % 3 == 2 {
                        cluster.pause(node);
                        thread::sleep(Duration::from_millis(700));
                        cluster.resume(node);
                    } else {
                        cluster.kill(node);
                        thread::sleep(Duration::from_millis(300));
                        cluster.restart(node);
                    }
                    self.struck.fetch_add(1, Ordering::Relaxed);
                    thread::sleep(Duration::from_millis(500));
                }
            });
            // The scope waits for the storm, so it has to end when the work fails, too.
            let result = panic::catch_unwind(AssertUnwindSafe(|| run(work)));
            self.is_over.store(true, Ordering::Relaxed);
            result.unwrap_or_else(|failure| panic::resume_unwind(failure))
        })
    }
}

/// Does `work` while nodes are cut off, killed, frozen and replaced, and others join and leave, each at least once. Sets
/// `is_over` at the end; returns how many faults and changes there were.
fn while_everything_changes(mut cluster: LocalCluster, is_over: &AtomicBool, work: impl Future<Output = ()>) -> usize {
    let mut change_all = move || -> Result<usize, LocalClusterError> {
        let (mut members, mut changes) = ((0..NODES).collect::<VecDeque<usize>>(), 0);
        for _ in 0..(times().ceil() as usize).min(CHANGES_MAX) {
            let joined = cluster.add_node()?;
            // Each round strikes other nodes.
            members.rotate_left(1);
            let (others, [cut_off, killed, frozen, lost]) =
                (members.clone(), [members[0], members[1], members[2], members[3]]);
            let others: Vec<usize> = others.into_iter().filter(|node| *node != cut_off).chain([joined]).collect();
            cluster.partition(&[&[cut_off], &others], 1)?;
            thread::sleep(Duration::from_secs(1));
            cluster.heal()?;
            cluster.kill(&[killed])?;
            thread::sleep(Duration::from_millis(300));
            cluster.restart(&[killed])?;
            cluster.pause(&[frozen])?;
            thread::sleep(Duration::from_millis(700));
            cluster.resume(&[frozen])?;
            members[3] = cluster.replace_node(lost)?;
            cluster.remove_node(joined)?;
            changes += 6;
        }
        Ok(changes)
    };
    thread::scope(|scope| {
        let storm = scope.spawn(|| {
            let changes = change_all();
            is_over.store(true, Ordering::Relaxed);
            changes
        });
        run(work);
        storm.join().expect("it does not panic").expect("the cluster follows")
    })
}

/// Pseudo-random numbers of a client, so that a run can be thought through again.
struct Draws(u64);

impl Draws {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

/// What all clients have done, in the form that the checker reads.
#[derive(Clone, Default)]
struct History(Arc<Mutex<Vec<Value>>>);

struct Recorder {
    client: usize,
    began: Instant,
    history: History,
}

impl Recorder {
    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    fn note(&self, call: u64, key: &str, kind: &str, (expect, value): (&str, &str), outcome: &str) {
        let line = json!({
            "client": self.client, "call": call, "return": self.now(), "key": key, "kind": kind,
            "expect": expect, "value": value, "outcome": outcome,
        });
        self.history.0.lock().expect("no client panics").push(line);
    }
}

impl History {
    /// Whether it has enough operations and conflicts to prove something.
    fn is_long_enough(&self) -> bool {
        let lines = self.0.lock().expect("no client panics");
        lines.len() > 1_000 && lines.iter().filter(|line| line["outcome"] == "conflict").nth(10).is_some()
    }
}

/// How a write ended; `None` if it certainly changed nothing for a reason that has nothing to do with the key.
fn outcome<T>(written: &Result<T, Error>) -> Option<&'static str> {
    match written {
        Ok(_) => Some("done"),
        Err(error) if error.maybe_applied() => Some("unknown"),
        Err(Error::Conflict(_)) => Some("conflict"),
        Err(_) => None,
    }
}

/// One client: reads, conditional and unconditional writes and deletes of a few keys.
async fn work(strong: &Bucket, recorder: &Recorder, is_over: impl Fn() -> bool) {
    let mut draws = Draws(recorder.client as u64 + 77);
    // A light load needs fewer keys to produce conflicts.
    let keys = scaled(30).clamp(5, 30);
    for number in 0_u64.. {
        if is_over() {
            return;
        }
        think().await;
        let (key, new) = (format!("k{}", draws.below(keys)), format!("{}-{number}", recorder.client));
        let call = recorder.now();
        let Ok(found) = strong.get(key.as_str()).lookup().await else { continue };
        let value = found.siblings().first().map(|sibling| String::from_utf8_lossy(&sibling.value).into_owned());
        assert!(found.siblings().len() < 2, "{key} has siblings");
        let seen = value.unwrap_or_default();
        recorder.note(call, &key, "get", ("", &seen), "done");
        let call = recorder.now();
        let draw = draws.below(10);
        let is_exact = draw == 7;
        let (kind, (expect, value), written) = match draw {
            0..3 => continue,
            3..7 => (
                "cas",
                (seen.as_str(), new.as_str()),
                strong.put(key.as_str(), new.as_str()).context(found.context()).await,
            ),
            7 => ("cas", ("", new.as_str()), strong.put(key.as_str(), new.as_str()).if_absent().await),
            8 => ("put", ("", new.as_str()), strong.put(key.as_str(), new.as_str()).await),
            _ => ("delete", ("", ""), strong.delete(key.as_str()).await),
        };
        // The key may have been written and deleted since: again it has no value, but not the state that was read.
        let is_clear = kind != "cas" || !expect.is_empty() || is_exact;
        if let Some(outcome) = outcome(&written).filter(|outcome| is_clear || *outcome != "conflict") {
            recorder.note(call, &key, kind, (expect, value), outcome);
        }
    }
}

/// All clients together.
async fn work_together(clients: &[Client], history: &History, is_over: impl Fn() -> bool) {
    let (began, is_over) = (Instant::now(), &is_over);
    let one = |(client, connected): (usize, &Client)| {
        let (strong, recorder) = (connected.bucket("strong"), Recorder { client, began, history: history.clone() });
        async move { work(&strong, &recorder, is_over).await }
    };
    join_all(clients.iter().enumerate().map(one)).await;
}

#[test]
fn all_operations_have_one_order_while_nodes_are_killed_and_frozen() {
    let Some(checker) = Checker::build() else { return };
    let cluster = cluster();
    let clients = run(clients(&cluster.endpoints()));
    let history = History::default();
    let (storm, until) = (FaultInjector::default(), Instant::now() + Duration::from_secs(15).mul_f64(times()));
    let is_over = || Instant::now() > until && storm.has_struck_enough() && history.is_long_enough();
    storm.during(cluster, work_together(&clients, &history, is_over));
    judge(&checker, &history, storm.struck());
}

#[test]
#[ignore = "long"]
fn all_operations_have_one_order_while_nodes_join_leave_are_replaced_and_cut_off() {
    let Some(checker) = Checker::build() else { return };
    let builder = LocalCluster::builder().nodes(NODES).binary(binary());
    let cluster = builder.set("buckets", "{strong={conflict_rule=\"strong\"}}").start().expect("it starts");
    let clients = run(clients(&cluster.endpoints()));
    let (history, is_over) = (History::default(), AtomicBool::new(false));
    let work = work_together(&clients, &history, || is_over.load(Ordering::Relaxed) && history.is_long_enough());
    let changes = while_everything_changes(cluster, &is_over, work);
    judge(&checker, &history, changes as u64);
}

/// Has the checker judge a history, and then the same with a mistake.
fn judge(checker: &Checker, history: &History, struck: u64) {
    let mut lines = std::mem::take(&mut *history.0.lock().expect("no client panics"));
    let count = |outcome: &str| lines.iter().filter(|line| line["outcome"] == outcome).count();
    println!(
        "{} operations, {} conflicts, {} unknown, {struck} faults",
        lines.len(),
        count("conflict"),
        count("unknown")
    );
    checker.check(&lines).expect("the operations have one order");
    // The checker must notice a single read that returns what was replaced long before.
    let is_get = |line: &&Value| line["kind"] == "get" && line["value"] != "";
    let old = lines.iter().find(is_get).expect("there are reads").clone();
    let last = lines.iter_mut().rev().find(|line| line["kind"] == "get" && line["key"] == old["key"]);
    last.expect("there is one")["value"] = old["value"].clone();
    checker.check(&lines).expect_err("the mistake is noticed");
}

/// The program in `tests/support/linearizable`, which is not ours where it decides.
struct Checker(tempfile::TempDir);

impl Checker {
    /// Builds it; reports it if this machine can't.
    fn build() -> Option<Self> {
        let source = repository::root().join("tests/support/linearizable");
        let go = languages::go("linearizability of strong buckets", &source)?;
        let folder = tempfile::tempdir().expect("a temporary folder");
        let built = go().args(["build", "-o"]).arg(folder.path().join("check")).output().expect("go runs");
        assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
        Some(Self(folder))
    }

    fn check(&self, history: &[Value]) -> Result<(), String> {
        let mut command = Command::new(self.0.path().join("check"));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it was built");
        let mut input = process.stdin.take().expect("it has an input");
        history.iter().for_each(|line| writeln!(input, "{line}").expect("it reads"));
        drop(input);
        let output = process.wait_with_output().expect("it ends");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        print!("{text}");
        match output.status.code() {
            Some(0) => Ok(()),
            Some(1) => Err(text),
            _ => panic!("the checker gave no answer: {text}"),
        }
    }
}

#[test]
fn of_many_writers_of_a_new_key_exactly_one_wins_while_nodes_die() {
    let cluster = cluster();
    let clients = run(clients(&cluster.endpoints()));
    let storm = FaultInjector::default();
    let winners = storm.during(cluster, async {
        let mut winners = Vec::new();
        for name in storm.steps(scaled(400)) {
            let race = clients.iter().enumerate().map(|(at, client)| async move {
                let key = format!("name {name}");
                client.bucket("strong").put(key, at.to_string()).if_absent().await
            });
            let ended = join_all(race).await;
            let won: Vec<usize> = (0..CLIENTS).filter(|at| ended[*at].is_ok()).collect();
            let is_unclear = |at: &usize| ended[*at].as_ref().is_err_and(Error::maybe_applied);
            let unclear: Vec<usize> = (0..CLIENTS).filter(is_unclear).collect();
            let holder = clients[0].bucket("strong").get(format!("name {name}")).await.expect("it can be read");
            let holder = holder.expect("somebody won").value().expect("one value").clone();
            winners.push((won, unclear, String::from_utf8_lossy(&holder).into_owned()));
        }
        winners
    });
    let unclear = winners.iter().filter(|(won, ..)| won.is_empty()).count();
    println!("{} names, {} faults, {unclear} winners who were not told", winners.len(), storm.struck());
    for (name, (won, unclear, holder)) in winners.iter().enumerate() {
        // A writer with an unknown outcome may have won; one that was rejected has certainly lost.
        let may_have_won = if won.is_empty() { unclear } else { won };
        assert!(won.len() <= 1, "name {name}: {won:?} won");
        assert!(
            may_have_won.iter().any(|one| one.to_string() == *holder),
            "name {name}: {may_have_won:?}, {holder} has it"
        );
    }
}

#[test]
fn a_lock_has_one_holder_at_a_time_and_higher_tokens_each_time_while_nodes_die() {
    let cluster = cluster();
    let clients = run(clients(&cluster.endpoints()));
    let storm = FaultInjector::default();
    let (holders, last_token) = (AtomicU64::new(0), AtomicU64::new(0));
    storm.during(cluster, async {
        let take_turns = |client: &Client| {
            let (strong, holders, last_token) = (client.bucket("strong"), &holders, &last_token);
            let turns = storm.steps(scaled(10));
            async move {
                for _ in turns {
                    let lock = strong.lock("report", Duration::from_secs(600)).wait(Duration::from_secs(300));
                    let lock = lock.await.expect("everybody gets it in time");
                    assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two have the lock");
                    let before = last_token.swap(lock.token(), Ordering::SeqCst);
                    assert!(before < lock.token(), "{before} was followed by {}", lock.token());
                    tokio::task::yield_now().await;
                    holders.fetch_sub(1, Ordering::SeqCst);
                    lock.release().await.expect("nobody else has taken it");
                }
            }
        };
        join_all(clients.iter().map(take_turns)).await;
    });
}

#[test]
fn no_increment_is_lost_or_made_twice_while_nodes_die() {
    let cluster = cluster();
    let clients = run(clients(&cluster.endpoints()));
    let (storm, made) = (FaultInjector::default(), AtomicU64::new(0));
    let found = storm.during(cluster, async {
        let count = |client: &Client| {
            let (strong, steps, made) = (client.bucket("strong"), storm.steps(scaled(250)), &made);
            async move {
                for _ in steps {
                    strong.increment("counter", 1).await.expect("an increment ends well within half a minute");
                    made.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        join_all(clients.iter().map(count)).await;
        let found = clients[0].bucket("strong").get("counter").await.expect("it can be read").expect("it is there");
        String::from_utf8_lossy(found.value().expect("one value")).into_owned()
    });
    assert_eq!(found, made.into_inner().to_string(), "after {} faults", storm.struck());
}
