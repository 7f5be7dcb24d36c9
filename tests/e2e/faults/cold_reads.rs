//! Tests that worker threads do not block on the disk when they read data that is not in memory; other threads must do
//! the waiting. The tests use the kernel's per-thread counts of major page faults and bytes read.

use std::{
    fs::{self, File},
    ops::Range,
    path::{Path, PathBuf},
};

use futures_util::TryStreamExt;
use quorate::Bucket;
use quorate_tests::{
    TEST_TIMEOUT,
    cluster::{Cluster, Options, data_files},
    run, skip,
};
use rustix::fs::{Advice, fadvise};

const KEYS: usize = 4_000;

/// The value size: large enough that few records share a page, so most keys need their own disk read.
const VALUE_BYTES: usize = 1_500;

/// Number of keys in each step of a test.
const STEP_KEYS: usize = 300;

/// Nodes with their data on the build's disk, because the temporary folder may be in memory.
fn start(nodes: usize, folder: &Path) -> Cluster {
    let options = Options { nodes, directory: Some(folder.to_owned()), ..Options::default() };
    // Scrubs and the background scans for tombstone purging would warm the store.
    let cluster = Cluster::start_with(&options.set(&["shards=1", "background.scrub_every_hours=0"]));
    cluster.run(&["settings", "set", "reap.after", "off"]).expect(0);
    cluster
}

fn key(number: usize) -> String {
    format!("{number:06}")
}

fn step(number: usize) -> Range<usize> {
    number * STEP_KEYS..(number + 1) * STEP_KEYS
}

async fn fill(bucket: &Bucket, keys: usize) {
    for first in (0..keys).step_by(100) {
        let entries = (first..first + 100).map(|number| (key(number), "x".repeat(VALUE_BYTES)));
        bucket.put_many(entries).await.unwrap();
    }
}

/// Restarts the nodes with empty record caches, and evicts their files from the page cache.
fn make_cold(cluster: &mut Cluster) {
    (0..cluster.nodes()).for_each(|node| assert!(cluster.stop(node).success()));
    (0..cluster.nodes()).for_each(|node| cluster.restart(node));
    cluster.wait_until_connected();
    for file in (0..cluster.nodes()).flat_map(|node| data_files(cluster.data(node)).unwrap()) {
        fadvise(File::open(file).unwrap(), 0, None, Advice::DontNeed).unwrap();
    }
}

fn processes(cluster: &Cluster) -> impl Iterator<Item = PathBuf> {
    (0..cluster.nodes()).map(|node| format!("/proc/{}", cluster.process_id(node).unwrap()).into())
}

fn threads(cluster: &Cluster, name: &str) -> Vec<PathBuf> {
    let tasks = processes(cluster).flat_map(|process| fs::read_dir(process.join("task")).into_iter().flatten());
    let has_name = |task: &PathBuf| fs::read_to_string(task.join("comm")).is_ok_and(|own| own.starts_with(name));
    tasks.flatten().map(|task| task.path()).filter(has_name).collect()
}

fn major_faults(task: &Path) -> Option<usize> {
    fs::read_to_string(task.join("stat")).ok()?.rsplit(") ").next()?.split(' ').nth(9)?.parse().ok()
}

/// Unlike major faults, this includes the pages that a thread has asked for without waiting.
fn pages_read(task: &Path) -> Option<usize> {
    let counts = fs::read_to_string(task.join("io")).ok()?;
    let bytes: usize = counts.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()?;
    Some(bytes / 4_096)
}

/// Asserts that the workers count at most one part in `parts` of the pages that the nodes read during `work`.
async fn assert_workers_share(
    cluster: &Cluster,
    what: &str,
    (count, parts): (fn(&Path) -> Option<usize>, usize),
    work: impl Future<Output = ()>,
) {
    let workers = threads(cluster, "worker");
    assert!(!workers.is_empty());
    let counts = || -> [usize; 2] {
        [workers.iter().filter_map(|task| count(task)).sum(), processes(cluster).filter_map(|it| pages_read(&it)).sum()]
    };
    let before = counts();
    work.await;
    let after = counts();
    let [workers, all] = [0, 1].map(|at| after[at] - before[at]);
    if all < STEP_KEYS / 4 {
        return skip(&format!("{what}: the data is not on a disk whose reads the kernel counts"));
    }
    println!("{what}: {workers} of {all}");
    assert!(workers * parts <= all, "{what}: the workers counted {workers} of {all}");
}

async fn assert_few_faults(cluster: &Cluster, what: &str, work: impl Future<Output = ()>) {
    assert_workers_share(cluster, what, (major_faults, 10), work).await;
}

#[test]
fn workers_do_not_wait_for_cold_gets_deletes_lists_or_scans() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut cluster = start(1, folder.path());
    run(async {
        let db = cluster.patient_client(TEST_TIMEOUT).await;
        fill(&db.bucket("plain"), 2 * KEYS).await;
        fill(&db.bucket("grouped").group("group"), 500).await;
        make_cold(&mut cluster);
        let db = cluster.patient_client(TEST_TIMEOUT).await;
        let plain = db.bucket("plain");
        assert_few_faults(&cluster, "a batch that finds the store cold", async {
            assert!(
                plain.get_many(step(0).map(key)).return_errors().await.iter().all(|found| matches!(found, Ok(Some(_))))
            );
        })
        .await;
        assert_few_faults(&cluster, "single gets", async {
            for number in step(1) {
                assert_eq!(plain.get(key(number)).await.unwrap().unwrap().value().unwrap().len(), VALUE_BYTES);
            }
        })
        .await;
        assert_few_faults(&cluster, "deletes", async {
            plain.delete_many(step(2).map(key)).await.unwrap();
        })
        .await;
        // A worker reads the first chunk of a range, which shows that ranges are cold.
        assert_workers_share(&cluster, "a scan", (pages_read, 2), async {
            let scanned: Vec<_> = plain.scan().try_collect().await.unwrap();
            assert_eq!(scanned.len(), 2 * KEYS - STEP_KEYS);
        })
        .await;
        make_cold(&mut cluster);
        let db = cluster.patient_client(TEST_TIMEOUT).await;
        // Its first chunk shows that ranges are cold.
        let _: Vec<_> = db.bucket("plain").scan().limit(1).try_collect().await.unwrap();
        assert_few_faults(&cluster, "a list", async {
            let page = db.bucket("grouped").group("group").list().limit(500).await.unwrap();
            assert_eq!(page.items.len(), 500);
        })
        .await;
    });
}

#[test]
fn workers_do_not_wait_for_the_cold_reads_of_peers_and_strong_buckets() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut cluster = start(3, folder.path());
    cluster.run(&["bucket", "create", "strong", "--conflict-rule", "strong"]).expect(0);
    run(async {
        let db = cluster.patient_client(TEST_TIMEOUT).await;
        fill(&db.bucket("plain"), KEYS / 2).await;
        fill(&db.bucket("strong"), 500).await;
        make_cold(&mut cluster);
        let db = cluster.patient_client(TEST_TIMEOUT).await;
        for name in ["plain", "strong"] {
            assert_few_faults(&cluster, name, async {
                for number in step(0) {
                    assert!(db.bucket(name).get(key(number)).await.unwrap().is_some());
                }
            })
            .await;
        }
    });
}
