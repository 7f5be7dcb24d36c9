//! Tests for a compressed bucket on real nodes: it takes less space, clients and offline dumps see uncompressed values,
//! and a lost compression dictionary is repaired.

use std::{fs, path::PathBuf};

use futures_util::future::join_all;
use quorate::Level;
use quorate_tests::{
    cluster::{Cluster, Options, data_files},
    command, run, wait_until,
};
use serde_json::{Value, json};

const KEYS: usize = 2_000;

fn value(number: usize) -> String {
    format!("order {number} has been shipped; ").repeat(100)
}

/// Fills the bucket, and returns the input file.
fn load(cluster: &Cluster) -> PathBuf {
    let input = cluster.folder().join("orders.jsonl");
    let lines = (0..KEYS).map(|number| json!({"key": number.to_string(), "value": value(number)}).to_string());
    fs::write(&input, lines.collect::<Vec<_>>().join("\n")).unwrap();
    cluster.run_on(&["kv", "load", "--bucket", "orders"], &[&input]).expect(0);
    input
}

#[track_caller]
fn assert_complete(dump: &str) {
    assert_eq!(dump.lines().count(), KEYS);
    for line in dump.lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        assert_eq!(record["value"], value(record["key"].as_str().unwrap().parse().unwrap()));
    }
}

#[test]
fn a_compressed_bucket_takes_less_space_and_is_read_after_a_kill_and_offline() {
    let mut cluster = Cluster::start(1);
    cluster.run(&["bucket", "create", "orders", "--compression", "zstd"]).expect(0);
    let input = load(&cluster);
    cluster.ask(&["node", "compact"]);
    let files = data_files(cluster.data(0)).unwrap();
    let file_bytes: u64 = files.iter().map(|file| fs::metadata(file).unwrap().len()).sum();
    assert!(file_bytes < fs::metadata(&input).unwrap().len() / 2, "{file_bytes} bytes");

    cluster.kill(0);
    assert_complete(command::run(&["kv", "dump", "--data", cluster.data(0).to_str().unwrap()]).expect(0).text());
    cluster.restart(0);
    assert_complete(cluster.run(&["kv", "dump", "--bucket", "orders"]).expect(0).text());
}

#[test]
#[ignore = "long"]
fn a_lost_dictionary_is_never_taken_for_absence_and_is_reported_and_repaired() {
    let mut cluster = Cluster::start_with(&Options::default().set(&["shards=1"]));
    cluster.run(&["bucket", "create", "orders", "--compression", "zstd"]).expect(0);
    assert!(cluster.stop(2).success());
    load(&cluster);
    assert!(cluster.stop(0).success() && cluster.stop(1).success());

    let file = data_files(cluster.data(0)).unwrap().remove(0);
    let (mut bytes, magic) = (fs::read(&file).unwrap(), 0xec30_a437_u32.to_le_bytes());
    let copies: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(&magic)).collect();
    assert!(copies.len() >= 2, "dictionaries at {copies:?}");
    copies.into_iter().for_each(|at| bytes[at..at + 8].fill(0));
    fs::write(&file, bytes).unwrap();

    // The damaged node and the one that missed the writes are a majority.
    cluster.restart(0);
    cluster.restart(2);
    cluster.run(&["repair", "run", "--scrub", "--node", "n1"]).expect(0);
    wait_until("the scrub reports the dictionary", || cluster.log(0).contains("dictionary is damaged"));
    cluster.run(&["repair", "status", "--node", "n1"]).expect(5);
    run(async {
        let db = cluster.client_without_retries().await;
        let orders = db.bucket("orders");
        for first in (0..KEYS).step_by(100) {
            let read = async |number: usize| {
                if let Ok(found) = orders.get(number.to_string()).level(Level::Quorum).await {
                    let found = found.expect("it was acknowledged");
                    assert_eq!(found.value().expect("it has one value"), value(number).as_bytes());
                }
            };
            join_all((first..first + 100).map(read)).await;
        }
    });

    cluster.restart(1);
    cluster.wait_until_connected();
    cluster.run(&["repair", "run", "--wait"]).expect(0);
    assert_complete(cluster.run(&["kv", "dump", "--bucket", "orders"]).expect(0).text());
    assert!(cluster.stop(0).success());
    assert_complete(command::run(&["kv", "dump", "--data", cluster.data(0).to_str().unwrap()]).expect(0).text());
}
