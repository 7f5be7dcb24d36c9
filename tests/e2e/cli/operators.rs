//! Tests for operator commands on single keys, against real nodes: inspection, expiry, and reaping (purging tombstones)
//! with its safety checks.

use std::{
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use quorate::{Level, NodeIndex};
use quorate_tests::{cluster::Cluster, run, wait_until};
use serde_json::{Value, json};

/// The output of `kv inspect` for a key.
fn inspect(cluster: &Cluster, key: &str) -> Value {
    cluster.run(&["kv", "inspect", key, "--output", "json"]).json()
}

/// Waits until all owners store the same state for a key.
fn settle(cluster: &Cluster, key: &str) {
    wait_until("the owners agree", || inspect(cluster, key)["agree"] == true);
}

#[test]
fn a_key_is_shown_as_every_node_holds_it() {
    let cluster = Cluster::start(4);
    cluster.run(&["kv", "inspect", "cart"]).expect(3);
    cluster.run(&["kv", "put", "cart", "one", "--level", "all"]).expect(0);
    cluster.run(&["kv", "put", "cart", "two", "--as-sibling", "--level", "all"]).expect(0);
    let shown = cluster.run(&["kv", "inspect", "cart", "--output", "json"]).expect(0).json();
    let owners = shown["owners"].as_array().unwrap();
    assert_eq!(owners.len(), 3, "{shown}");
    let nodes = shown["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 4);
    for node in nodes.iter().filter(|node| node["owner"] == true) {
        let versions = node["held"]["versions"].as_array().unwrap();
        let mut values: Vec<_> = versions.iter().map(|version| version["value"].as_str().unwrap()).collect();
        values.sort_unstable();
        assert_eq!(values, ["one", "two"], "{node}");
        assert!(versions.iter().all(|version| version["kind"] == "value" && version["expires"].is_null()));
        assert!(!node["held"]["context"].as_array().unwrap().is_empty());
    }
    assert!(nodes.iter().filter(|node| node["owner"] == false).all(|node| node["held"].is_null()));
    let table = cluster.run(&["kv", "inspect", "cart"]).expect(0);
    assert!(table.text().contains("the owners agree") && table.text().contains("2 live version"), "{table:?}");
}

#[test]
fn values_expire_at_reads_and_stay_until_they_are_reaped() {
    let cluster = Cluster::start(3);
    cluster.run(&["kv", "put", "session", "open", "--ttl", "300ms", "--level", "all"]).expect(0);
    cluster.run(&["kv", "put", "other", "stays", "--ttl", "1h", "--level", "all"]).expect(0);
    wait_until("the value has expired", || cluster.run(&["kv", "get", "session"]).code == 3);
    cluster.run(&["kv", "get", "other"]).expect(0);
    settle(&cluster, "session");
    let shown = inspect(&cluster, "session");
    assert_eq!(shown["nodes"][0]["held"]["versions"][0]["kind"], "expired", "{shown}");
    for level in ["one", "quorum"] {
        let listed =
            cluster.run(&["kv", "scan", "--bucket", "default", "--level", level, "--output", "json"]).expect(0);
        assert_eq!(listed.text().lines().count(), 1, "{listed:?}");
    }
    cluster.run(&["reap", "session", "--yes", "--timeout", "1m"]).expect(0);
    cluster.run(&["kv", "inspect", "session"]).expect(3);
    cluster.run(&["reap", "session", "--yes"]).expect(3);
}

#[test]
fn nothing_is_reaped_unless_every_guard_is_satisfied() {
    let cluster = Cluster::start(4);
    for key in ["a", "b", "c"] {
        cluster.run(&["kv", "put", key, "value", "--level", "all"]).expect(0);
    }
    let live = cluster.run(&["reap", "a", "--yes"]).expect(5);
    assert!(live.text().contains("live version"), "{live:?}");
    for key in ["a", "b"] {
        cluster.run(&["kv", "delete", key, "--level", "all"]).expect(0);
    }
    let shown = cluster.run(&["reap", "--bucket", "default"]).expect(0);
    assert_eq!(shown.text(), "2 key(s) could be removed, 0 kept\n", "{shown:?}");
    assert!(shown.err.contains("next: quorate reap --bucket default --yes"), "{shown:?}");
    cluster.run(&["kv", "inspect", "a"]).expect(0);

    // A node that is silent might keep a hint, owner or not.
    cluster.pause(0);
    let silent = cluster.run(&["reap", "a", "--yes", "--timeout", "1s"]);
    cluster.resume(0);
    let silent = silent.expect(5);
    assert!(silent.text().contains("not responding"), "{silent:?}");
    assert!(inspect(&cluster, "a")["nodes"].as_array().unwrap().iter().any(|node| !node["held"].is_null()));

    wait_until("the tombstones are removed", || cluster.run(&["reap", "--bucket", "default", "--yes"]).code == 0);
    cluster.run(&["kv", "inspect", "a"]).expect(3);
    cluster.run(&["kv", "inspect", "b"]).expect(3);
    assert_eq!(cluster.run(&["kv", "get", "c"]).expect(0).out, b"value");
}

/// Keys whose tombstones are removed together: several requests to each node.
const TOMBSTONES: usize = 5_000;

/// The sum of a counter over all nodes, wherever it stands in what a command has printed.
fn total(value: &Value, name: &str) -> u64 {
    match value {
        Value::Object(fields) => {
            let inside =
                fields.iter().filter(|(key, _)| *key != name).map(|(_, value)| total(value, name)).sum::<u64>();
            inside + fields.get(name).and_then(Value::as_u64).unwrap_or(0)
        }
        Value::Array(values) => values.iter().map(|value| total(value, name)).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

#[test]
fn many_tombstones_are_removed_together_and_what_lives_stays() {
    let cluster = Cluster::start(3);
    let key = |number: usize| format!("session {number:05}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = cluster.client_without_retries().await;
        let sessions = client.bucket("sessions");
        for first in (0..TOMBSTONES + 100).step_by(1_000) {
            // On a busy machine some take several attempts; a put and a delete may be repeated.
            let some = || (first..(first + 1_000).min(TOMBSTONES + 100)).map(key);
            let put =
                async || sessions.put_many(some().map(|key| (key, "open"))).level(Level::All).return_errors().await;
            while !put().await.iter().all(Result::is_ok) {}
            let gone = || some().take(TOMBSTONES.saturating_sub(first));
            while sessions.delete_many(gone()).level(Level::All).await.is_err() {}
        }
    });
    let commits = || total(&cluster.run(&["status", "--output", "json"]).json(), "store_commits");
    let (before, began) = (commits(), Instant::now());
    let reaped = cluster.run(&["reap", "--bucket", "sessions", "--yes", "--output", "json"]);
    println!("{TOMBSTONES} tombstones were removed in {:?}", began.elapsed());
    let removed = reaped.text().lines().filter(|line| line.contains("\"removed\"")).count();
    assert_eq!((removed, reaped.code), (TOMBSTONES, 0), "{}", reaped.err);
    // What each costs is a flush of the disk, so they share commits; singly there were three for each.
    let commits = commits() - before;
    assert!(commits < TOMBSTONES as u64 / 5, "{commits} commits for {TOMBSTONES} tombstones");
    for number in [0, TOMBSTONES / 2, TOMBSTONES - 1] {
        cluster.run(&["kv", "inspect", &key(number), "--bucket", "sessions"]).expect(3);
    }
    let left = cluster.run(&["kv", "scan", "--bucket", "sessions", "--output", "json"]).expect(0);
    assert_eq!(left.text().lines().count(), 100);
}

#[test]
fn what_deletes_leave_fills_a_store_and_reaping_makes_room() {
    let nodes = Cluster::found(&["--set", "max_bytes=2097152"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = nodes.client_without_retries().await;
        // The values are short, so a tombstone is as large as the value it replaces. Batched puts hit the limit earlier
        // than single ones.
        let mut together = 256;
        for round in 0..10_000 {
            let keys: Vec<String> = (0..together).map(|number| format!("key {round} {number}")).collect();
            let stored = client.put_many(keys.iter().map(|key| (key.clone(), "v"))).return_errors().await;
            let is_full =
                stored.iter().all(|stored| stored.as_ref().is_err_and(|error| error.code() == "storage_full"));
            match together {
                1 if is_full => return,
                _ if is_full => together /= 2,
                _ => {}
            }
            let stored = keys.into_iter().zip(stored).filter_map(|(key, stored)| stored.ok().map(|_| key));
            for error in client.delete_many(stored).return_errors().await.into_iter().filter_map(Result::err) {
                // On a busy machine one may end late, and leaves a value more.
                assert_ne!(error.code(), "storage_full", "deletes are refused in round {round}");
            }
        }
        panic!("it never got full");
    });
    let full = nodes.run(&["kv", "put", "new", "value", "--timeout", "5s"]);
    assert!(full.code != 0 && full.err.contains("quorate reap"), "{full:?}");
    nodes.run(&["reap", "--bucket", "default", "--yes", "--timeout", "1m"]).expect(0);
    wait_until("there is room again", || nodes.run(&["kv", "put", "new", "value"]).code == 0);
}

#[test]
fn a_write_is_taken_while_owners_are_gone_and_kept_for_them_and_not_reaped() {
    let cluster = Cluster::start(5);
    cluster.run(&["kv", "put", "cart", "one", "--level", "all"]).expect(0);
    let owners: Vec<String> = inspect(&cluster, "cart")["owners"].as_array().unwrap().iter().map(name).collect();
    let gone: Vec<usize> = owners[..2].iter().map(|owner| index(&cluster, owner)).collect();
    gone.iter().for_each(|node| cluster.pause(*node));
    // Two of three owners are silent: a majority of owners is not to be had, two nodes are.
    cluster.run(&["kv", "put", "cart", "two", "--level", "quorum", "--timeout", "1s"]).expect_any(&[6, 7]);
    let stored = cluster.run(&["kv", "put", "cart", "three", "--output", "json", "--timeout", "20s"]).expect(0).json();
    assert!(stored["receipt"]["durable"].as_u64().unwrap() >= 2, "{stored}");
    assert!(stored["receipt"]["stand_ins"].as_u64().unwrap() >= 1, "{stored}");
    let shown = cluster.run(&["kv", "inspect", "cart", "--output", "json"]).expect(6).json();
    let hints: Vec<&Value> =
        shown["nodes"].as_array().unwrap().iter().filter_map(|node| node["hints"].as_array()).flatten().collect();
    assert!(hints.iter().any(|hint| owners[..2].contains(&name(&hint["for"]))), "{shown}");
    let status = cluster.run(&["status", "--output", "json"]).expect(6).json();
    let kept: u64 = status
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|node| node["peers"].as_array())
        .flatten()
        .filter_map(|peer| peer["hints"].as_u64())
        .sum();
    assert!(kept >= 1, "{status}");
    let refused = cluster.run(&["reap", "cart", "--yes"]).expect(5);
    assert!(refused.text().contains("hint") && refused.text().contains("not responding"), "{refused:?}");
    gone.iter().for_each(|node| cluster.resume(*node));
}

fn name(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// The index of a node by its name.
fn index(cluster: &Cluster, name: &str) -> usize {
    (0..cluster.nodes()).find(|node| cluster.node(*node).name == name).unwrap()
}

#[test]
fn the_keys_with_most_operations_and_the_largest_are_shown() {
    let cluster = Cluster::start(3);
    cluster.run(&["kv", "put", "large", &"v".repeat(5000)]).expect(0);
    let client = run(cluster.client_without_retries());
    let counted_ms = |node, begins| run(client.node(NodeIndex(node)).hot_keys(begins)).unwrap().milliseconds;
    // The command restarts the count of each node, which shows as a count that is younger than this one.
    (0..3).for_each(|node| _ = counted_ms(node, true));
    let (began, head_start) = (Instant::now(), Duration::from_millis(500));
    thread::sleep(head_start);
    let top = cluster.command(&["top", "--for", "6s", "--output", "json"]).stdout(Stdio::piped()).spawn().unwrap();
    for node in 0..3 {
        wait_until("the node counts for the command", || {
            began.elapsed() > Duration::from_millis(counted_ms(node, false)) + head_start / 2
        });
    }
    let gets = 20;
    run(async {
        for _ in 0..gets {
            assert!(client.bucket("carts").get("hot").await.unwrap().is_none());
        }
    });
    let found: Value = serde_json::from_slice(&top.wait_with_output().unwrap().stdout).unwrap();
    let hot = &found["keys"][0];
    assert_eq!((&hot["bucket"], &hot["key"], &hot["writes"]), (&json!("carts"), &json!("hot"), &json!(0)), "{found}");
    assert_eq!(hot["reads"], gets, "{found}");
    assert_eq!(found["buckets"][0]["reads"], hot["reads"]);

    let found = cluster.run(&["top", "--largest", "--count", "1", "--output", "json"]).expect(0).json();
    assert_eq!(found["keys"], json!([{"bucket": "default", "key": "large", "value_bytes": 5000}]));
    assert!(cluster.run(&["top", "--largest"]).expect(0).text().contains("large"));
}

#[test]
fn buckets_are_created_described_emptied_and_dropped() {
    let cluster = Cluster::start(1);
    let describe = |name: &str| cluster.run(&["bucket", "describe", name, "--output", "json"]).expect(0).json();
    cluster.run(&["bucket", "create", "carts", "--level", "quorum", "--operations", "5000"]).expect(0);
    let carts = describe("carts");
    assert_eq!(
        (&carts["level"], &carts["limits"]["operations_per_second"]),
        (&json!("quorum"), &json!(5000)),
        "{carts}"
    );
    let again = cluster.run(&["bucket", "create", "carts"]).expect(8);
    assert!(again.err.contains("already"), "{again:?}");

    for key in ["one", "two", "three"] {
        cluster.run(&["kv", "put", "--bucket", "carts", key, "12345"]).expect(0);
    }
    assert_eq!((&describe("carts")["keys"], &describe("carts")["value_bytes"]), (&json!(3), &json!(15)));
    let listed = cluster.run(&["bucket", "list", "--output", "json"]).expect(0).json();
    assert!(listed.as_array().unwrap().contains(&describe("carts")), "{listed}");

    let asked = cluster.run(&["bucket", "drop", "carts"]).expect(2);
    assert!(asked.text().contains("3 keys; nothing was deleted"), "{asked:?}");
    cluster.run(&["bucket", "empty", "carts", "--yes"]).expect(0);
    let emptied = describe("carts");
    assert_eq!((&emptied["keys"], &emptied["level"]), (&json!(0), &json!("quorum")));
    cluster.run(&["bucket", "drop", "carts", "--yes"]).expect(0);
    let dropped = describe("carts");
    assert_eq!(
        (&dropped["level"], &dropped["limits"]["operations_per_second"]),
        (&json!("available"), &json!(0)),
        "{dropped}"
    );
}
