//! A compressed bucket on a real node: it takes less space, and clients and offline dumps see plain values.

use std::fs;

use quorate_tests::{
    cluster::{Cluster, data_files},
    command,
};
use serde_json::{Value, json};

const KEYS: usize = 2_000;

fn value(number: usize) -> String {
    format!("order {number} has been shipped; ").repeat(100)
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
    let input = cluster.folder().join("orders.jsonl");
    let lines = (0..KEYS).map(|number| json!({"key": number.to_string(), "value": value(number)}).to_string());
    fs::write(&input, lines.collect::<Vec<_>>().join("\n")).unwrap();
    cluster.run_on(&["kv", "load", "--bucket", "orders"], &[&input]).expect(0);
    cluster.ask(&["node", "compact"]);
    let files = data_files(cluster.data(0)).unwrap();
    let file_bytes: u64 = files.iter().map(|file| fs::metadata(file).unwrap().len()).sum();
    assert!(file_bytes < fs::metadata(&input).unwrap().len() / 2, "{file_bytes} bytes");

    cluster.kill(0);
    assert_complete(command::run(&["kv", "dump", "--data", cluster.data(0).to_str().unwrap()]).expect(0).text());
    cluster.restart(0);
    assert_complete(cluster.run(&["kv", "dump", "--bucket", "orders"]).expect(0).text());
}
