//! Tests for `quorate bucket list`, `empty` and `drop`, which count and delete a bucket's keys on the nodes.

use std::{ops::Range, process::Stdio, thread};

use futures_util::StreamExt;
use quorate::{Client, Level};
use quorate_tests::{
    cluster::{Cluster, Options},
    command::run_with,
    run, wait_until,
};
use serde_json::{Value, json};

/// Writes values of five bytes.
async fn put(client: &Client, bucket: &str, keys: impl IntoIterator<Item = String>, level: Level) {
    let bucket = client.bucket(bucket).level(level);
    for stored in bucket.put_many(keys.into_iter().map(|key| (key, "12345"))).return_errors().await {
        stored.expect("it is stored");
    }
}

fn fill(cluster: &Cluster, bucket: &str, keys: Range<usize>, level: Level) {
    run(async { put(&cluster.client().await, bucket, keys.map(|key| key.to_string()), level).await });
}

/// Returns a bucket's numbers of live keys and of dead records (tombstones and expired values).
fn counts(cluster: &Cluster, bucket: &str) -> (u64, u64) {
    let described = cluster.ask(&["bucket", "describe", bucket]);
    let number = |field: &str| described[field].as_u64().unwrap_or_else(|| panic!("{field}: {described}"));
    (number("keys"), number("dead_records"))
}

fn drop_bucket(cluster: &Cluster, bucket: &str) -> Value {
    cluster.ask(&["bucket", "drop", bucket, "--yes"])["keys"].clone()
}

/// Asserts that a bucket is empty with a scan, which shares no code with the counting under test.
fn assert_empty(cluster: &Cluster, bucket: &str) {
    let first = run(async { cluster.client().await.bucket(bucket).scan().level(Level::Quorum).next().await });
    assert!(first.is_none(), "{first:?}");
}

#[test]
fn dead_records_are_listed_once_and_watches_see_a_drop() {
    let cluster = Cluster::start(3);
    fill(&cluster, "carts", 0..20, Level::All);
    cluster.run(&["kv", "put", "--bucket", "sessions", "k", "v", "--ttl", "1ms", "--level", "all"]).expect(0);
    run(async {
        let mut watch = cluster.client().await.bucket("carts").watch();
        watch.start().await.expect("it begins");
        assert_eq!(drop_bucket(&cluster, "carts"), 20);
        let mut deletes = 0;
        while deletes < 20 {
            deletes += usize::from(watch.next().await.expect("it goes on").expect("a change").value.is_none());
        }
    });
    let listed = cluster.ask(&["bucket", "list"]);
    let row = |bucket: &Value| json!([bucket["bucket"], bucket["keys"], bucket["dead_records"]]);
    let rows: Value = listed.as_array().expect("a list").iter().map(row).collect();
    assert_eq!(rows, json!([["carts", 0, 20], ["sessions", 0, 1]]));
    assert!(listed[0]["dead_bytes"].as_u64() > Some(0), "{listed}");
}

#[test]
#[ignore = "long"]
fn users_count_and_delete_only_what_they_may_and_are_audited() {
    let cluster = Cluster::found(&["--set", "cluster.secret=0123456789abcdef"]);
    for bucket in ["shop-carts", "payroll"] {
        fill(&cluster, bucket, 0..3, Level::All);
    }
    cluster.run(&["bucket", "create", "secrets", "--level", "all"]).expect(0);
    let root = cluster.run(&["auth", "add", "root", "--operator"]).expect(0);
    let run_as = |token: &str, arguments: &[&str]| {
        let mut command = cluster.command(arguments);
        command.env("QUORATE_TOKEN", token.trim());
        run_with(command, b"")
    };
    let reader = run_as(root.text(), &["auth", "add", "reader", "--read", "shop-*"]).expect(0);
    let writer = run_as(root.text(), &["auth", "add", "writer", "--write", "shop-*"]).expect(0);
    let listed = run_as(reader.text(), &["bucket", "list", "--output", "json"]).expect(0).json();
    assert_eq!((listed.as_array().map(Vec::len), &listed[0]["bucket"]), (Some(1), &json!("shop-carts")), "{listed}");
    run_as(reader.text(), &["bucket", "describe", "payroll"]).expect(8);
    let empty = ["bucket", "empty", "shop-carts", "--yes"];
    run_as(reader.text(), &empty).expect(8);
    run_as(writer.text(), &empty).expect(8);
    assert!(run_as(root.text(), &empty).expect(0).text().contains("3 keys"));
    wait_until("it is audited", || cluster.log(0).contains("audit: dropBucket: delete all keys of shop-carts"));
}

#[test]
#[ignore = "long"]
fn pages_continue_within_a_partition_and_wait_for_a_rate_limit() {
    let cluster = Cluster::start(1);
    run(async {
        let client = cluster.client().await;
        let layout = client.ring();
        let keys_of_one_partition = |bucket: String| {
            let layout = layout.clone();
            (0_u32..)
                .map(|key| key.to_string())
                .filter(move |key| layout.partition(&dynamo::ident::Id::of(bucket.as_bytes(), key.as_bytes())) == 0)
        };
        put(&client, "big", keys_of_one_partition("big".to_owned()).take(1_100), Level::All).await;
        for bucket in (0..1_001).map(|number| format!("small-{number}")) {
            put(&client, &bucket, keys_of_one_partition(bucket.clone()).take(1), Level::All).await;
        }
    });
    assert_eq!(cluster.ask(&["bucket", "list"]).as_array().map(Vec::len), Some(1_002));
    assert_eq!(counts(&cluster, "big"), (1_100, 0));
    cluster.run(&["bucket", "limit", "big", "--operations", "400"]).expect(0);
    assert_eq!(cluster.ask(&["bucket", "empty", "big", "--yes"])["keys"], 1_100);
    assert_eq!((counts(&cluster, "big"), counts(&cluster, "small-7")), ((0, 1_100), (1, 0)));
}

#[test]
#[ignore = "long"]
fn keys_that_one_owner_lacks_are_counted_and_deleted() {
    let mut cluster = Cluster::start(3);
    cluster.run(&["bucket", "create", "names", "--conflict-rule", "strong"]).expect(0);
    cluster.kill(0);
    // A strong bucket has no hints, so n1 comes back without the keys.
    fill(&cluster, "names", 0..600, Level::Quorum);
    assert_eq!(counts(&cluster, "names").0, 600);
    cluster.kill(1);
    cluster.restart(0);
    assert_eq!(counts(&cluster, "names").0, 600);
    wait_until("n1 and n3 are a majority", || cluster.run(&["kv", "get", "--bucket", "names", "0"]).code == 0);
    assert_eq!(drop_bucket(&cluster, "names"), 600);
    assert_empty(&cluster, "names");
}

#[test]
#[ignore = "long"]
fn a_drop_that_is_interrupted_or_lacks_a_majority_is_repeated() {
    let mut cluster = Cluster::start(3);
    cluster.run(&["bucket", "set", "carts", "--conflict-rule", "last-writer-wins"]).expect(0);
    fill(&cluster, "carts", 0..3_000, Level::All);
    cluster.run(&["bucket", "limit", "carts", "--operations", "20"]).expect(0);
    let mut drop = cluster.command(&["bucket", "drop", "carts", "--yes"]);
    let mut running = drop.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
    wait_until("it has begun", || counts(&cluster, "carts").1 > 0);
    running.kill().expect("it is killed");
    running.wait().expect("it ends");
    assert_eq!(cluster.ask(&["bucket", "describe", "carts"])["conflict_rule"], "lww", "the remaining keys need it");
    cluster.kill(1);
    cluster.kill(2);
    let failed = cluster.run(&["bucket", "empty", "carts", "--yes", "--fail-fast"]).expect_any(&[6, 7]);
    assert!(failed.err.contains("may still have keys") || failed.err.contains("could be missed"), "{failed:?}");
    cluster.restart(1);
    cluster.run(&["bucket", "limit", "carts", "--operations", "0"]).expect(0);
    wait_until("it is dropped", || cluster.run(&["bucket", "drop", "carts", "--yes"]).code == 0);
    assert_empty(&cluster, "carts");
}

#[test]
#[ignore = "long"]
fn keys_are_counted_and_deleted_while_partitions_move() {
    let mut cluster = Cluster::start(3);
    for bucket in ["kept", "carts"] {
        fill(&cluster, bucket, 0..2_000, Level::All);
    }
    cluster.join(0, "");
    let endpoints = cluster.running();
    thread::scope(|scope| {
        let change = scope.spawn(|| quorate_tests::command::commit(&endpoints, &[]));
        wait_until("it is decided", || cluster.ask(&["ring", "show"])["epoch"].as_u64() > Some(1));
        assert_eq!(cluster.ask(&["bucket", "empty", "carts", "--yes"])["keys"], 2_000);
        while !change.is_finished() {
            assert_eq!(counts(&cluster, "kept"), (2_000, 0));
        }
    });
    assert_eq!(counts(&cluster, "kept"), (2_000, 0));
    assert_empty(&cluster, "carts");
}

#[test]
#[ignore = "long"]
fn a_full_node_and_a_full_bucket_are_emptied() {
    let cluster = Cluster::start_with(&Options { nodes: 1, ..Options::default() }.set(&["max_bytes=16777216"]));
    fill(&cluster, "limited", 0..100, Level::All);
    cluster.run(&["bucket", "limit", "limited", "--stored", "1KB"]).expect(0);
    let put = ["kv", "put", "--bucket", "limited", "0", "v", "--fail-fast"];
    wait_until("the bucket is full", || cluster.run(&put).code != 0);
    let stored = run(async {
        let (bucket, mut stored) = (cluster.client_without_retries().await.bucket("large"), 0_u64);
        while bucket.put(stored.to_string(), vec![7_u8; 100 << 10]).await.is_ok() {
            stored += 1;
        }
        stored
    });
    for (bucket, keys) in [("large", stored), ("limited", 100)] {
        assert_eq!(cluster.ask(&["bucket", "empty", bucket, "--yes"])["keys"], keys);
        assert_empty(&cluster, bucket);
    }
}
