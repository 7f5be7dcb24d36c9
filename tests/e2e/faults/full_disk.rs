//! What `status`, metrics and health checks report while a node runs out of space, and after it recovers.

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    os::unix::fs::symlink,
    process::Command,
};

use quorate_tests::{
    cluster::{Cluster, Options},
    disk::{Disk, fill_file},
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
