//! Tests for a node with a slow disk: writes avoid it, `status` reports it, and gets do not wait for it. A preloaded
//! library delays every flush of one node.

use std::{
    fs,
    pin::pin,
    time::{Duration, Instant},
};

use futures_util::future::poll_immediate;
use quorate::{Client, Level};
use quorate_tests::{cluster::Cluster, preload, run, skip, wait_until};
use serde_json::Value;

/// The duration of a flush on the slow disk: ten times that of the slowest healthy disk.
const FLUSH: Duration = Duration::from_millis(400);

const SHIM: &str = include_str!("../../support/slow_disk.c");

fn names_its_disk(node: &Value) -> bool {
    node["warnings"]
        .as_array()
        .expect("a list")
        .iter()
        .any(|one| one.as_str().is_some_and(|text| text.contains("disk is slow")))
}

#[test]
fn writes_go_round_a_slow_disk_and_status_names_it() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(library) = preload(folder.path(), SHIM) else { return skip("a slow disk: no C compiler") };
    let mut cluster = Cluster::start(3);
    cluster.stop(0);
    cluster.restart_with(0, &[("LD_PRELOAD", &library)]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = Client::builder().endpoints(&cluster.endpoints()).timeout(Duration::from_secs(20));
        let db = client.connect().await.expect("the client connects");
        for level in [Level::Quorum, Level::Available] {
            // Warm up: nodes don't know the speed of their disks until some flushes have finished.
            for at in 0..30 {
                db.put(format!("first-{at}"), "v").level(level).await.expect("a put succeeds");
            }
            let mut slow = 0;
            for at in 0..300 {
                let started = Instant::now();
                let stored = db.put(format!("key-{at}"), "v").level(level).await.expect("a put succeeds");
                slow += usize::from(started.elapsed() >= FLUSH * 9 / 10);
                assert_eq!(stored.siblings, 1);
            }
            // Without avoidance, the slow node would coordinate a third of the puts. The limit allows for a busy
            // machine.
            assert!(slow <= 50, "{slow} of 300 puts at {level:?} took as long as a flush of the slow disk");
        }
        let nodes = || cluster.ask(&["status"]).as_array().expect("a list of nodes").clone();
        // A stall during a commit makes a healthy disk look slow until further commits have lowered its average.
        wait_until("status names only the slow disk", || {
            cluster.run(&["kv", "put", "key-0", "v"]).expect(0);
            nodes().iter().filter(|node| names_its_disk(node)).map(|node| &node["name"]).eq(["n1"])
        });
        let avoided: u64 = nodes().iter().filter_map(|node| node["counters"]["slow_disk_avoided"].as_u64()).sum();
        assert!(avoided > 0, "no write was handed on");
    });
}

#[test]
fn gets_are_answered_while_the_same_clients_puts_wait_for_a_flush() {
    let folder = tempfile::tempdir().expect("a folder");
    let shim = format!("#define FLUSH_MS 0\n{SHIM}");
    let Some(library) = preload(folder.path(), &shim) else { return skip("a slow disk: no C compiler") };
    let hold = folder.path().join("hold");
    let mut cluster = Cluster::start(1);
    cluster.stop(0);
    cluster.restart_with(0, &[("LD_PRELOAD", &library), ("HOLD_FLUSHES", &hold.display().to_string())]);
    run(async {
        let db = cluster.client_without_retries().await;
        let keys: Vec<String> = (0..200).map(|at| format!("read-{at}")).collect();
        db.put_many(keys.iter().map(|key| (key, "old"))).await.unwrap();
        fs::write(&hold, "").expect("a file can be written");
        // More than the client keeps in flight.
        let mut puts = pin!(db.put_many((0..2_000).map(|at| (format!("written-{at}"), "new"))).return_errors());
        let mut ordered_get = pin!(db.get("written-0"));
        assert!(poll_immediate(&mut puts).await.is_none() && poll_immediate(&mut ordered_get).await.is_none());
        assert!(db.get_many(&keys).return_errors().await.iter().all(|found| matches!(found, Ok(Some(_)))));
        assert!(poll_immediate(&mut puts).await.is_none() && poll_immediate(&mut ordered_get).await.is_none());
        fs::remove_file(&hold).expect("the file can be removed");
        assert!(puts.await.iter().all(Result::is_ok));
        assert!(ordered_get.await.expect("the get succeeds").is_some());
    });
}
