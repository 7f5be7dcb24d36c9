//! Tests for what `status`, metrics and health checks report while a node runs out of disk space, and after it
//! recovers.

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    os::unix::fs::symlink,
    path::Path,
    process::Command,
};

use quorate_tests::{
    cluster::{Cluster, Options},
    disk::{Disk, Hog, fill_file},
    ports::free_port,
    run, skip, wait_until,
};
use serde_json::Value;

fn first_node(cluster: &Cluster) -> Value {
    cluster.ask(&["status", "--node", "n1"])[0].clone()
}

#[track_caller]
fn assert_status(cluster: &Cluster, code: i32, verdict: &str, warning: &str) {
    let status = cluster.run(&["status"]).expect(code);
    assert!(status.text().starts_with(verdict) && status.text().contains(warning), "{}", status.text());
}

/// Returns whether the value was stored.
fn put(cluster: &Cluster, key: usize, bytes: usize) -> bool {
    let stored = run(async { cluster.client_without_retries().await.put(key.to_string(), "v".repeat(bytes)).await });
    stored.inspect_err(|error| assert_eq!(error.code(), "storage_full")).is_ok()
}

fn get(address: &str, path: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Starts a single node whose data and log file are on `disk`.
fn node_on(disk: &Disk, folder: &Path) -> Cluster {
    fs::create_dir(disk.path().join("data")).unwrap();
    symlink(disk.path().join("data"), folder.join("n1")).unwrap();
    symlink(disk.path().join("log"), folder.join("n1.log")).unwrap();
    Cluster::start_with(&Options { nodes: 1, directory: Some(folder.to_owned()), ..Options::default() })
}

fn ext4(folder: &Path, mebibytes: u64) -> Option<Disk> {
    Disk::mount_made(folder, mebibytes, Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]))
}

#[test]
fn a_node_on_a_full_disk_restarts_serves_reads_and_logs_the_outage_once_it_can() {
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = ext4(folder.path(), 64) else {
        return skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
    };
    let mut cluster = node_on(&disk, folder.path());
    assert!(put(&cluster, 0, 50_000));
    // The node may have released its ballast file (reserved disk space) when the disk was last full.
    cluster.kill(0);
    fs::remove_file(cluster.data(0).join("ballast")).unwrap();
    let hog = Hog::fill(&disk);
    // The last block of the log still has space for some lines.
    let mut log = File::options().append(true).open(disk.path().join("log")).unwrap();
    while log.write_all(b"\n").is_ok() {}

    cluster.restart(0);
    let stored = (1..1_000).find(|key| !put(&cluster, *key, 50_000)).unwrap();
    for is_crash in [true, false] {
        if !is_crash {
            assert!(cluster.stop(0).success());
        }
        cluster.restart(0);
        let found = run(async {
            cluster.client().await.get_many((0..stored).map(|key| key.to_string())).return_errors().await
        });
        assert!(found.into_iter().all(|found| found.unwrap().is_some()));
    }
    assert!((stored..1_000).any(|key| !put(&cluster, key, 50_000)));
    assert!(first_node(&cluster)["coded_warnings"].to_string().contains("writes_refused\""));

    drop(hog);
    wait_until("it accepts writes", || put(&cluster, 0, 50_000));
    cluster.node(0).wait_for_log("accepting writes again");
    assert_eq!(cluster.node(0).said().matches("refusing writes").count(), 1, "{}", cluster.node(0).said());
    assert_status(&cluster, 0, "OK", "CAPACITY");
}

#[test]
fn an_emptied_store_is_ok_although_its_file_keeps_the_whole_disk() {
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = ext4(folder.path(), 64) else {
        return skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
    };
    let cluster = node_on(&disk, folder.path());
    assert!((0..1_000).any(|key| !put(&cluster, key, 400_000)));
    cluster.node(0).wait_for_log("refusing writes");
    let hog = Hog::fill(&disk);
    cluster.run(&["bucket", "empty", "default", "--yes"]).expect(0);
    // Deletes may have released the ballast.
    fill_file(&disk.path().join("rest"));
    wait_until("status is OK", || cluster.run(&["status"]).text().starts_with("OK"));
    wait_until("the store is no longer low", || first_node(&cluster)["storage"]["low"] == false);
    assert_status(&cluster, 0, "OK", "`quorate node compact`");
    assert!(put(&cluster, 0, 400_000));

    drop(hog);
    fs::remove_file(disk.path().join("rest")).unwrap();
    assert!(!cluster.run(&["status"]).text().contains("`quorate node compact`"));
}

#[test]
#[ignore = "long"]
fn a_disk_that_another_program_fills_is_never_reported_ok() {
    let folder = tempfile::tempdir().unwrap();
    let arguments = ["-q", "-F", "-m", "0", "-N", "256"];
    let Some(disk) = Disk::mount_made(folder.path(), 128, Command::new("mkfs.ext4").args(arguments)) else {
        return skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
    };
    let [data, other] = ["data", "other"].map(|name| disk.path().join(name));
    fs::create_dir(&data).unwrap();
    symlink(data, folder.path().join("n1")).unwrap();
    let http = format!("127.0.0.1:{}", free_port());
    let options = Options { nodes: 1, directory: Some(folder.path().to_owned()), ..Options::default() };
    let cluster = Cluster::start_with(&options.set(&[&format!("http.listen={http}")]));
    let alarms = || {
        let metrics = get(&http, "/metrics");
        ["low_on_space", "refuses_writes"].map(|name| metrics.contains(&format!("\nquorate_store_{name} 1")))
    };
    assert!(put(&cluster, 0, 100));
    assert_eq!(alarms(), [false, false]);

    let free = first_node(&cluster)["storage"]["disk_free_bytes"].as_u64().unwrap();
    fs::create_dir(&other).unwrap();
    fs::write(other.join("most"), vec![1; free as usize - (11 << 20)]).unwrap();
    assert_status(&cluster, 0, "OK", "the disk is nearly full");
    assert_eq!(alarms(), [true, false]);

    fill_file(&other.join("rest"));
    assert_status(&cluster, 0, "AT RISK: storage is full on n1", "the disk is full");

    let mut keys = 1..1_000;
    assert!([50_000, 4_000].into_iter().all(|bytes| keys.any(|key| !put(&cluster, key, bytes))));
    assert_status(&cluster, 12, "OUTAGE", "writes are refused");
    assert_eq!(alarms(), [true, true]);
    assert!(get(&http, "/health/cluster").starts_with("HTTP/1.1 200"), "it still serves reads and deletes");

    fs::remove_dir_all(&other).unwrap();
    wait_until("it recovers without a write", || alarms() == [false, false]);
    assert_status(&cluster, 0, "OK", "CAPACITY");

    assert!((0..10_000).any(|name| File::create(disk.path().join(name.to_string())).is_err()));
    assert_status(&cluster, 0, "AT RISK", "free inodes");
    assert_eq!(alarms(), [true, false]);
    assert!((100..120).all(|key| put(&cluster, key, 500_000)), "writes bypass a journal that can't grow");
}

#[test]
#[ignore = "long"]
fn status_warns_before_the_first_shard_reaches_max_bytes() {
    let cluster = Cluster::found(&["--set", "max_bytes=4194304", "--set", "shards=2"]);
    let mut keys = 0..1_000;
    while first_node(&cluster)["storage"]["low"] == false {
        assert!(put(&cluster, keys.next().unwrap(), 12_000), "a write was refused without a warning");
    }
    assert_status(&cluster, 0, "OK", "storage is nearly full on n1");
    assert_eq!(first_node(&cluster)["storage"]["capacity_bytes"], 4 << 20);
    assert!(keys.any(|key| !put(&cluster, key, 12_000)));
    assert_status(&cluster, 12, "OUTAGE", "raise max_bytes");
}

#[test]
#[ignore = "long"]
fn status_warns_of_full_hint_storage_until_the_hints_are_delivered() {
    let mut cluster = Cluster::start_with(&Options { nodes: 4, ..Options::default() }.set(&["max_bytes=33554432"]));
    let warns = |cluster: &Cluster| first_node(cluster)["warnings"].to_string().contains("hint storage");
    cluster.kill(3);
    assert!(!warns(&cluster));
    let value = "v".repeat(50_000);
    assert!((0..400).any(|key| {
        // Another fallback may fill up first.
        cluster.run(&["kv", "put", &key.to_string(), &value]);
        warns(&cluster)
    }));
    cluster.restart(3);
    wait_until("the warning ends", || !warns(&cluster));
}
