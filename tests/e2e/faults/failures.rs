//! Tests with real nodes that are killed, paused, wiped or full: acknowledged writes stay readable, impossible
//! operations fail with the right error, and a node that returns catches up (Dynamo paper, sections 4.5 to 4.8).

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use quorate::{Client, Error, Level};
use quorate_tests::{
    TEST_TIMEOUT,
    cluster::{Cluster, Options, data_files},
    run, wait_until,
};

fn key(at: usize) -> String {
    format!("key-{at}")
}

/// A value that depends on its key and its round, so that it differs from all others.
fn value(at: usize, round: usize) -> Vec<u8> {
    format!("{at}/{round}/").repeat(1 + at % 40).into_bytes()
}

async fn put_all(db: &Client, keys: impl Iterator<Item = usize>, round: usize) {
    for result in db.put_many(keys.map(|at| (key(at), value(at, round)))).level(Level::Quorum).return_errors().await {
        let stored = result.expect("a put at quorum is acknowledged while two of three nodes live");
        assert!(stored.receipt.durable >= 2, "acknowledged with {} durable copies", stored.receipt.durable);
    }
}

async fn assert_all(db: &Client, expected: impl Iterator<Item = (usize, usize)>, level: Level) {
    let expected: Vec<(usize, usize)> = expected.collect();
    let results = db.get_many(expected.iter().map(|(at, _)| key(*at))).level(level).return_errors().await;
    assert_eq!(results.len(), expected.len());
    for ((at, round), result) in expected.into_iter().zip(results) {
        let found = result.expect("a get succeeds").unwrap_or_else(|| panic!("{} is lost", key(at)));
        assert_eq!(found.value().expect("one value").as_ref(), value(at, round), "{}", key(at));
    }
}

/// Counts the keys for which a read at level `all` finds a stale replica.
async fn count_divergent(db: &Client, keys: usize) -> usize {
    let results = db.get_many((0..keys).map(key)).level(Level::All).return_errors().await;
    results
        .into_iter()
        .filter(|result| {
            result.as_ref().is_ok_and(|found| found.as_ref().is_some_and(|found| found.receipt().repaired))
        })
        .count()
}

#[test]
fn quorum_goes_on_without_a_killed_node_and_read_repair_brings_it_level() {
    const KEYS: usize = 2000;
    run(async {
        let mut cluster = Cluster::start(3);
        let db = cluster.client().await;
        put_all(&db, 0..KEYS, 1).await;
        wait_until_level(&db, KEYS).await;
        cluster.kill(0);
        assert_all(&db, (0..KEYS).map(|at| (at, 1)), Level::Quorum).await;
        put_all(&db, 0..KEYS / 2, 2).await;
        put_all(&db, KEYS..KEYS + 500, 1).await;

        let once = cluster.client_without_retries().await;
        let refused = once.put("needs-all", "x").level(Level::All).await.expect_err("one of three nodes is down");
        assert!(matches!(refused, Error::Unavailable(_)), "{refused:?}");
        assert!(refused.retryable() && refused.need_and_got() == Some((3, 2)), "{refused:?}");
        let unread = once.get(key(1)).level(Level::All).await.expect_err("one of three nodes is down");
        assert!(matches!(unread, Error::Unavailable(_)) && !unread.maybe_applied(), "{unread:?}");

        cluster.restart(0);
        wait_until_all_serve(&db).await;
        let round = |at: usize| if at < KEYS / 2 { 2 } else { 1 };
        assert_all(&db, (0..KEYS + 500).map(|at| (at, round(at))), Level::Quorum).await;
        wait_until_level(&db, KEYS + 500).await;
        // The node has caught up if its own copy is right even with only one other node.
        cluster.kill(1);
        assert_all(&db, (0..KEYS + 500).map(|at| (at, round(at))), Level::Quorum).await;
        db.close().await;
    });
}

/// Waits until every owner has the same records: repairs after replies are small and quick. A put without a context
/// replaces the versions of its coordinator, so a test that changes coordinators between two puts must wait for this,
/// or both values may remain.
async fn wait_until_level(db: &Client, keys: usize) {
    let started = Instant::now();
    while count_divergent(db, keys).await > 0 {
        assert!(started.elapsed() < TEST_TIMEOUT, "read repair does not bring the owners level");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn wait_until_all_serve(db: &Client) {
    let started = Instant::now();
    while let Err(error) = db.put("probe", "x").level(Level::All).await {
        assert!(started.elapsed() < TEST_TIMEOUT, "level all does not come back: {error:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn what_was_acknowledged_survives_kills_under_load() {
    let rounds = (4.0 * quorate_tests::times().max(1.0)) as usize;
    run(async {
        let mut cluster = Cluster::start(3);
        let db = cluster.client().await;
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(Mutex::new(BTreeMap::<usize, usize>::new()));
        let writers: Vec<_> = (0..16)
            .map(|writer| {
                let (db, stop, acknowledged) = (db.clone(), Arc::clone(&stop), Arc::clone(&acknowledged));
                tokio::spawn(async move {
                    let mut refused = 0usize;
                    for at in (0..).map(|count| writer + 16 * count) {
                        if stop.load(Ordering::Relaxed) {
                            break;
                        }
                        match db.put(key(at), value(at, 7)).level(Level::Quorum).await {
                            Ok(_) => drop(acknowledged.lock().expect("no writer panics").insert(at, 7)),
                            Err(_) => refused += 1,
                        }
                    }
                    refused
                })
            })
            .collect();
        for round in 0..rounds {
            tokio::time::sleep(Duration::from_millis(400)).await;
            cluster.kill(round % 3);
            tokio::time::sleep(Duration::from_millis(400)).await;
            cluster.restart(round % 3);
        }
        wait_until("enough is acknowledged to show something", || {
            acknowledged.lock().expect("no writer panics").len() > 100
        });
        stop.store(true, Ordering::Relaxed);
        let mut refused = 0;
        for writer in writers {
            refused += writer.await.expect("a writer does not panic");
        }
        let acknowledged = acknowledged.lock().expect("no writer panics").clone();
        println!("{} puts acknowledged, {refused} refused, {rounds} kills", acknowledged.len());
        wait_until_all_serve(&db).await;
        assert_all(&db, acknowledged.into_iter(), Level::Quorum).await;
        db.close().await;
    });
}

#[test]
fn a_frozen_node_costs_time_but_no_operation() {
    run(async {
        let cluster = Cluster::start(3);
        let db = cluster.client().await;
        put_all(&db, 0..300, 1).await;
        wait_until_level(&db, 300).await;
        cluster.pause(2);
        put_all(&db, 0..300, 2).await;
        assert_all(&db, (0..300).map(|at| (at, 2)), Level::Quorum).await;
        cluster.resume(2);
        wait_until_all_serve(&db).await;
        assert_all(&db, (0..300).map(|at| (at, 2)), Level::Quorum).await;
        db.close().await;
    });
}

#[test]
fn without_a_majority_everything_fails_with_unavailable_and_in_time() {
    run(async {
        let mut cluster = Cluster::start(3);
        let db = cluster.client().await;
        put_all(&db, 0..10, 1).await;
        // Until all three have everything, a single one may not.
        wait_until_all_serve(&db).await;
        assert_all(&db, (0..10).map(|at| (at, 1)), Level::All).await;
        wait_until_level(&db, 10).await;
        cluster.kill(0);
        cluster.kill(1);
        let started = Instant::now();
        let error = db
            .put(key(0), "x")
            .level(Level::Quorum)
            .timeout(Duration::from_secs(3))
            .await
            .expect_err("one of three lives");
        println!("refused after {:?} of three seconds", started.elapsed());
        assert!(error.retryable(), "{error:?}");
        // The rejected put may still have been stored, so this reads another key.
        let found =
            db.get(key(1)).level(Level::One).await.expect("one replica is enough for `one`").expect("it was put");
        assert_eq!(found.value().expect("one value").as_ref(), value(1, 1));
        db.close().await;
    });
}

#[test]
fn a_told_stop_drains_and_a_restart_has_everything() {
    run(async {
        let mut cluster = Cluster::start(1);
        let db = cluster.client().await;
        for result in db.put_many((0..500).map(|at| (key(at), value(at, 1)))).return_errors().await {
            result.expect("a put is acknowledged");
        }
        let status = cluster.stop(0);
        assert!(status.success(), "a drained node ends with {status}:\n{}", cluster.log(0));
        cluster.restart(0);
        assert_all(&db, (0..500).map(|at| (at, 1)), Level::Quorum).await;
        db.close().await;
    });
}

#[test]
fn an_emptied_directory_does_not_come_back_as_the_old_owner() {
    run(async {
        let mut cluster = Cluster::start(3);
        let db = cluster.client().await;
        put_all(&db, 0..200, 1).await;
        wait_until_all_serve(&db).await;
        wait_until_level(&db, 200).await;
        cluster.kill(0);
        fs::remove_dir_all(cluster.data(0)).expect("the directory can be removed");
        cluster.spawn(0);
        let logs = || (0..3).map(|node| cluster.log(node)).collect::<String>();
        wait_until("a log names the reason", || logs().contains("it ran on data directory"));
        assert_all(&db, (0..200).map(|at| (at, 1)), Level::Quorum).await;
        let needs_all = db.put("needs-all", "x").level(Level::All).timeout(Duration::from_secs(3));
        let error = needs_all.await.expect_err("the emptied node counts for nothing");
        assert!(matches!(error, Error::Unavailable(_) | Error::Timeout(_) | Error::QuorumTimeout(_)), "{error:?}");
        // It does not even answer reads from a single node: they would find the keys absent.
        for at in 0..200 {
            let found = db.get(key(at)).level(Level::One).await.expect("two nodes serve");
            assert!(found.is_some(), "key {at} is missing at one node");
        }
        db.close().await;
    });
}

#[test]
fn a_full_store_refuses_writes_and_goes_on_reading() {
    run(async {
        let cluster = Cluster::start_with(&Options { nodes: 1, ..Options::default() }.set(&["max_bytes=16777216"]));
        let db = cluster.client_without_retries().await;
        let block = vec![7u8; 100 << 10];
        let mut stored = 0;
        let error = loop {
            match db.put(key(stored), block.clone()).await {
                Ok(_) => stored += 1,
                Err(error) => break error,
            }
            assert!(stored < 1000, "100 MB went into 16 MiB");
        };
        assert_eq!(error.code(), "storage_full", "{error:?}");
        assert!(stored > 50, "only {stored} blocks of 100 KiB fitted into 16 MiB");
        for at in 0..stored {
            let found = db.get(key(at)).await.expect("reads go on").expect("it was acknowledged");
            assert_eq!(found.value().expect("one value").as_ref(), block);
        }
        db.delete(key(0)).await.expect("deletes go on");
        assert!(db.get(key(0)).await.expect("reads go on").is_none());
        db.close().await;
    });
}

#[test]
fn a_damaged_header_is_refused_at_start_with_a_reason_and_nothing_is_deleted() {
    let mut cluster = Cluster::start(1);
    assert!(cluster.stop(0).success());
    let file =
        data_files(cluster.data(0)).expect("the folder lists").into_iter().next().expect("a store has a data file");
    let mut bytes = fs::read(&file).expect("the file reads");
    bytes[..64].fill(0xa5);
    // Both meta pages, or LMDB would use the other one.
    bytes[4096..4160].fill(0xa5);
    fs::write(&file, &bytes).expect("the file can be written");
    cluster.spawn(0);
    let status = cluster.wait_for_exit(0);
    assert!(!status.success(), "a node must not serve a damaged store");
    assert!(
        cluster.log(0).contains(&*file.parent().expect("a folder").to_string_lossy()),
        "the log does not name the store:\n{}",
        cluster.log(0)
    );
    assert_eq!(fs::read(&file).expect("the file reads"), bytes, "a refused file stays as it is");
}

#[test]
fn a_second_process_on_the_same_directory_is_refused() {
    let cluster = Cluster::start(1);
    let configuration = cluster.data(0).with_extension("toml");
    let output = std::process::Command::new(quorate_tests::command::binary())
        .args(["serve", "--config"])
        .arg(&configuration)
        .output()
        .expect("the command runs");
    assert!(!output.status.success());
    let text = String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("lock") || text.contains("in use"), "{text}");
}
