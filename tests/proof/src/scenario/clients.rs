//! The "forwards", "one-retry" and "client-memory" scenarios, which test the client library of every language. The
//! first counts the operations that nodes have to forward, the second kills a node under load, and the third measures
//! memory over a million calls. The load generators don't know what is being measured.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dynamo::operation::{Action, Address, Consistency, Operation};
use quorate::{Client, NodeIndex};
use quorate_fuzz::seeds::{call, introduction};
use quorate_tests::cluster::{Cluster, Options};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::sleep};

use super::{Settings, progress, stability::meet};
use crate::{
    figures::Finding,
    load::{self, strict, unhurried},
    programs::programs,
};

/// Number of control gets, which are sent to one node regardless of who owns their keys. That node must forward about
/// two thirds of them, or its forwarding counter is wrong.
const CARELESS_GETS: usize = 90;

/// The maximum number of runs. The kills are repeated if no operation needed a retry.
const RUNS_MAX: usize = 5;

/// How long a killed node stays down, and how long all nodes then run before the next kill.
const AWAY: Duration = Duration::from_millis(1200);
const BACK: Duration = Duration::from_millis(1500);

/// Allowed memory growth after the warm-up (the first fifth of the calls), regardless of the number of calls.
/// Allocators and interpreters grow by a few megabytes at unpredictable times (Node by up to four), so a lower limit
/// would be flaky.
const RISE_BYTES: u64 = 5 << 20;

/// Additional allowed memory growth per call. At a million calls, the two limits total under 11 bytes per measured
/// call. The smallest allocation is 16 bytes, so any per-call leak is detected. At 100,000 calls they total 70 bytes,
/// which still detects a leaked result.
const RISE_BYTES_PER_CALL: u64 = 4;

/// Runs every kind of operation with every client, in a cluster where each key is replicated on a minority of nodes.
pub fn forwards(settings: &Settings, operations: u64) -> Finding {
    settings.run(async {
        let mut findings = Vec::new();
        for replicas in [1, 2] {
            let cluster = Cluster::start_with(&Options { nodes: 3, replicas, ..Options::default() });
            let watcher = unhurried(Client::builder()).endpoints(&cluster.endpoints()).connect().await;
            let watcher = watcher.expect("the nodes serve");
            for program in programs() {
                let before = count(&watcher).await;
                let client = program.start(&cluster.endpoints(), None);
                load::kinds::run(&client, operations).await;
                client.finish().await;
                let after = count(&watcher).await;
                let [forwards, received, taken, slow_disk] = [0, 1, 2, 3].map(|at| after[at] - before[at]);
                // An owner with a slow disk forwards writes even if the client routed them correctly, so those are not
                // counted.
                let [forwards, received] = [forwards, received].map(|count| count.saturating_sub(slow_disk));
                let is_right = forwards + received == 0 && taken >= operations;
                let name = program.name;
                let what = format!("{name}: {forwards} forwards of {taken} operations");
                progress("forwards", &format!("{replicas} of 3 nodes own each key: {what}"));
                findings.push((is_right, format!("{what} (N = {replicas})")));
                wipe(&watcher).await;
            }
            let before = count(&watcher).await[0];
            careless(&cluster).await;
            let forwards = count(&watcher).await[0] - before;
            findings.push((
                forwards > 0,
                format!("a client without a map: {forwards} of {CARELESS_GETS} (N = {replicas})"),
            ));
        }
        together(&findings)
    })
}

/// Kills nodes under load by clients that may send each operation twice; repeated if no operation was affected, which
/// proves nothing.
pub fn one_retry(settings: &Settings, kills: u64) -> Finding {
    settings.run(async {
        let mut cluster = Cluster::start(3);
        let watcher = unhurried(Client::builder()).endpoints(&cluster.endpoints()).connect().await;
        let watcher = watcher.expect("the nodes serve");
        let (mut findings, mut retries) = (Vec::new(), 0);
        for _ in 0..RUNS_MAX {
            (findings, retries) = kill_under_load(&mut cluster, &watcher, kills).await;
            if retries > 0 || findings.iter().any(|(is_right, _)| !is_right) {
                break;
            }
        }
        findings.push((retries > 0, format!("{retries} retries in all")));
        watcher.close().await;
        together(&findings)
    })
}

/// Kills `kills` nodes, one after the other, while all clients work. Returns the result of each, and how often they
/// retried.
async fn kill_under_load(cluster: &mut Cluster, watcher: &Client, kills: u64) -> (Vec<(bool, String)>, u64) {
    meet(watcher).await;
    let load = strict::Load::start(&cluster.endpoints());
    sleep(BACK).await;
    for round in 0..kills {
        let node = (round % 3) as usize;
        cluster.kill(node);
        sleep(AWAY).await;
        cluster.restart(node);
        sleep(BACK).await;
        // Wait for the node to return: this scenario never has two nodes down at once.
        meet(watcher).await;
    }
    let (mut findings, mut all_retries) = (Vec::new(), 0);
    for summary in load.finish().await {
        all_retries += summary.retries;
        progress("one-retry", &summary.to_string());
        findings.push((summary.is_clean(), summary.to_string()));
    }
    (findings, all_retries)
}

/// Makes many calls and measures the memory that they leave behind.
pub fn memory(settings: &Settings, calls: u64) -> Finding {
    settings.run(async {
        let cluster = Cluster::start(1);
        let mut findings = Vec::new();
        for program in programs() {
            let started = Instant::now();
            let client = program.start(&cluster.endpoints(), None);
            let (before, after) = load::memory::run(&client, calls).await;
            client.finish().await;
            let rise = after.saturating_sub(before);
            let what = format!(
                "{}: {:+.1} MiB on {:.0} MiB after {calls} calls in {:.0} s",
                program.name,
                (after as f64 - before as f64) / f64::from(1 << 20),
                before as f64 / f64::from(1 << 20),
                started.elapsed().as_secs_f64()
            );
            progress("client-memory", &what);
            let may_rise = RISE_BYTES + RISE_BYTES_PER_CALL * calls;
            findings.push((rise <= may_rise && before > 0, what));
        }
        together(&findings)
    })
}

/// One finding from several; without one of the languages it does not pass.
fn together(findings: &[(bool, String)]) -> Finding {
    let seen: Vec<&str> = findings.iter().map(|(_, what)| what.as_str()).collect();
    Finding::new(findings.iter().all(|(is_right, _)| *is_right), seen.join("; "))
}

/// The operations that all nodes have forwarded, those that were forwarded to them, those that clients sent them, and
/// those that were forwarded because of a slow disk.
async fn count(client: &Client) -> [u64; 4] {
    let mut counts = [0; 4];
    for node in (0..).take(client.ring().members.len()) {
        for counter in client.status(NodeIndex(node)).await.expect("a node tells its status").counters {
            let names = ["forwards", "forwarded_here", "batch_operations", "slow_disk_avoided"];
            if let Some(at) = names.iter().position(|name| *name == counter.name) {
                counts[at] += counter.value;
            }
        }
    }
    counts
}

/// Deletes all keys before the next program.
async fn wipe(client: &Client) {
    use futures_util::StreamExt;
    let keys: Vec<Bytes> = client.scan().map(|key| key.expect("the scan goes through").key).collect().await;
    for deleted in client.delete_many(&keys).return_errors().await {
        deleted.expect("a delete is acknowledged");
    }
}

/// Sends gets to the first node, as a client does that ignores the layout.
async fn careless(cluster: &Cluster) {
    let mut stream = TcpStream::connect(cluster.address(0)).await.expect("the node listens");
    let gets: Vec<Operation> = (0..CARELESS_GETS)
        .map(|at| Operation {
            address: Address::new(Bytes::from_static(b"default"), Bytes::from(format!("careless {at}"))),
            consistency: Consistency::default(),
            action: Action::Get { without_values: false },
        })
        .collect();
    let frames = [introduction(), call(2, &gets)].concat();
    stream.write_all(&frames).await.expect("the node reads");
    // Its answers are ignored, but it needs a moment.
    sleep(Duration::from_secs(1)).await;
}
