//! The "reap" scenario: many keys are written and deleted, and `quorate reap` purges their tombstones. The cost of
//! purging a tombstone is its share of a disk flush, so the scenario checks the number of commits. It also prints how
//! long a million tombstones take.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use quorate::{Bucket, Client, Level};
use quorate_tests::{TEST_TIMEOUT, cluster::Cluster, command::binary};
use tokio::task::block_in_place;

use super::{Settings, progress};
use crate::{
    figures::Finding,
    load::{connect, unhurried},
};

const BUCKET: &str = "sessions";

/// Number of keys in the same bucket that are not deleted.
const LIVE: u64 = 1_000;

/// Number of keys per write batch: enough to share commits, and few enough to retry if a node times out.
const TOGETHER: u64 = 4_096;

/// The minimum average number of tombstones that a node purges per commit. Without batching, each would take a commit
/// on every node.
const SHARED_MIN: u64 = 5;

pub fn reap(settings: &Settings, tombstones: u64) -> Finding {
    settings.run(async {
        let cluster = Cluster::start(3);
        let client = connect(unhurried(Client::builder()).endpoints(&cluster.endpoints())).await;
        let sessions = client.bucket(BUCKET);
        write(&sessions, 0..LIVE, "live").await;
        write(&sessions, 0..tombstones, "gone").await;
        delete(&sessions, tombstones).await;
        client.close().await;
        progress("reap", &format!("{tombstones} keys were written and deleted"));

        let (before, started) = (commits(&cluster), Instant::now());
        let mut removed = 0;
        // On a busy machine, a slow node or an operation in flight can make `reap` skip some keys, so repeat it.
        while removed < tombstones && started.elapsed() < TEST_TIMEOUT {
            removed += block_in_place(|| lines(&cluster, &["reap", "--bucket", BUCKET, "--yes"], "\"removed\""));
        }
        let (took, commits) = (started.elapsed(), commits(&cluster) - before);
        let live = block_in_place(|| lines(&cluster, &["kv", "scan", "--bucket", BUCKET], "\"key\""));
        let million = Duration::from_secs_f64(took.as_secs_f64() * 1e6 / tombstones as f64);
        Finding::new(
            (removed, live) == (tombstones, LIVE) && commits < tombstones * 3 / SHARED_MIN,
            format!(
                "{removed} removed in {:.0} s with {commits} commits of three nodes, a million in {:.0} min; {live} live keys stay",
                took.as_secs_f64(),
                million.as_secs_f64() / 60.0
            ),
        )
    })
}

async fn write(bucket: &Bucket, numbers: std::ops::Range<u64>, kind: &str) {
    for first in numbers.clone().step_by(TOGETHER as usize) {
        let some = || (first..(first + TOGETHER).min(numbers.end)).map(|number| (format!("{kind} {number}"), "open"));
        while bucket.put_many(some()).level(Level::All).await.is_err() {}
    }
}

async fn delete(bucket: &Bucket, count: u64) {
    for first in (0..count).step_by(TOGETHER as usize) {
        let some = || (first..(first + TOGETHER).min(count)).map(|number| format!("gone {number}"));
        while bucket.delete_many(some()).level(Level::All).await.is_err() {}
    }
}

/// Runs a command that prints a line of JSON for each key, and counts the lines that contain `what`.
fn lines(cluster: &Cluster, arguments: &[&str], what: &str) -> u64 {
    let mut command = Command::new(binary());
    command.args(arguments).args(["--output", "json", "--timeout", "1m", "--endpoints", &cluster.endpoints()]);
    let mut process = command.stdout(Stdio::piped()).spawn().expect("the command runs");
    let output = BufReader::new(process.stdout.take().expect("its output was asked for"));
    let count = output.lines().map_while(Result::ok).filter(|line| line.contains(what)).count() as u64;
    process.wait().expect("the command ends");
    count
}

fn commits(cluster: &Cluster) -> u64 {
    let status = block_in_place(|| cluster.ask(&["status"]));
    let nodes = status.as_array().into_iter().flatten();
    nodes.filter_map(|node| node["counters"]["store_commits"].as_u64()).sum()
}
