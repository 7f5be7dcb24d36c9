//! Tests for CRDT counters, sets and maps on real nodes: their errors, their interaction with sessions, watches and
//! tombstone purging, and exact counts despite faults.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    thread,
    time::Duration,
};

use futures_util::{StreamExt, future::join_all};
use quorate::{
    Bucket, Client, Error, Held, Level, NodeIndex, Session,
    testing::LocalCluster,
    types::{Edit, Kind, Value},
};
use quorate_tests::{TEST_TIMEOUT, cluster::Cluster, run, scaled, wait_until};
use serde_json::json;

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, code: &str, text: &str) {
    let error = result.unwrap_err();
    assert!(error.code() == code && error.message().contains(text) && !error.maybe_applied(), "{error}");
}

async fn wrong_types_and_sizes_change_nothing(bucket: &Bucket) {
    bucket.put("plain", "7").await.unwrap();
    assert_refused(bucket.counter("plain").add(1).await, "invalid_request", "holds a plain value, not a counter");
    assert_refused(bucket.counter("plain").get().await, "invalid_request", "holds a plain value");
    assert_refused(bucket.set("plain").delete().await, "invalid_request", "holds a plain value");
    assert_eq!(bucket.get("plain").await.unwrap().unwrap().value().unwrap(), "7");

    let map = bucket.map("full");
    map.put("half", &"x".repeat(600_000)).await.unwrap();
    assert_refused(bucket.set("full").get().await, "invalid_request", "holds a map, not a set");
    // The four increments are batched into one update, and only the third is invalid.
    let results =
        join_all([map.increment("n", 1), map.increment("n", 1), map.increment("half", 1), map.increment("n", 1)]).await;
    assert_eq!(results.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, true, false, true]);
    assert_refused(map.put("other", &"x".repeat(500_000)).await, "too_large", "would grow");
    for text in ["{", r#""\ud800""#, "1e400", &format!("{}{}", "[".repeat(129), "]".repeat(129))] {
        let edits = [Edit::Put("f".into(), text.into())];
        assert_refused(bucket.edit("full", Kind::Map, edits).await, "invalid_request", "not JSON");
    }
    assert_refused(bucket.edit("full", Kind::Map, [Edit::Add("f".into())]).await, "invalid_request", "does not apply");
    map.remove(["half"]).await.unwrap();
    assert_eq!(map.get().await.unwrap(), [("n".to_owned(), json!(3))].into());
}

#[test]
fn data_types_work_with_sessions_watches_expiry_and_reaping() {
    run(async {
        let cluster = Cluster::start(3);
        let client = cluster.client().await;
        let bucket = client.bucket("b").level(Level::All);
        wrong_types_and_sizes_change_nothing(&bucket).await;
        cluster.run(&["bucket", "create", "strong", "--conflict-rule", "strong"]);
        assert_refused(client.bucket("strong").counter("k").add(1).await, "invalid_request", "conflict rule siblings");

        let mut watch = bucket.watch().prefix("tags");
        watch.start().await.unwrap();
        let session = Session::new();
        let tags = client.bucket("b").level(Level::One).session(&session).set("tags");
        tags.add(["a", "b"]).await.unwrap();
        assert_eq!(tags.get().await.unwrap().len(), 2);
        let added = watch.next().await.unwrap().unwrap().value.unwrap();
        assert_eq!(Value::decode(&added).unwrap().to_json(), json!(["a", "b"]));
        tags.remove(["a", "b"]).level(Level::All).await.unwrap();
        assert_eq!(watch.next().await.unwrap().unwrap().value, None);
        assert!(!bucket.exists("tags").await.unwrap());
        cluster.run(&["reap", "--bucket", "b", "tags", "--yes"]);
        assert!(matches!(client.node(NodeIndex(0)).inspect("b", "tags").await.unwrap().held, Held::Absent));
        assert!(tags.get().await.unwrap().is_empty());
        tags.add(["c"]).await.unwrap();
        assert_eq!(tags.get().await.unwrap(), ["c".to_owned()].into());

        let window = bucket.counter("window");
        window.add(5).ttl(Duration::from_secs(3_600)).await.unwrap();
        let expires_at = async || bucket.get("window").await.unwrap().and_then(|found| found.expires_at());
        let before = expires_at().await;
        window.add(1).await.unwrap();
        assert!(before.is_some() && expires_at().await == before);
        window.add(1).ttl(Duration::from_millis(1)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
        window.add(1).await.unwrap();
        assert_eq!((window.get().await.unwrap(), expires_at().await), (1, None));
    });
}

#[test]
fn a_restarted_owner_brings_back_nothing_that_was_removed_while_it_was_down() {
    run(async {
        let mut cluster = Cluster::start(3);
        let client = cluster.client().await;
        let bucket = client.bucket("b");
        let carts: Vec<_> = (0..30).map(|user| bucket.map(format!("cart {user}"))).collect();
        join_all(carts.iter().map(|cart| cart.increment("tea", 3).level(Level::All)))
            .await
            .into_iter()
            .for_each(|stored| drop(stored.unwrap()));
        cluster.kill(0);
        join_all(carts.iter().map(|cart| cart.remove(["tea"])))
            .await
            .into_iter()
            .for_each(|stored| drop(stored.unwrap()));
        cluster.kill(1);
        cluster.kill(2);
        cluster.restart(0);
        let client = cluster.client().await;
        let cart = |user| client.bucket("b").map(format!("cart {user}"));
        for user in 0..30 {
            cart(user).increment("tea", 1).level(Level::One).await.unwrap();
        }
        cluster.restart(1);
        for user in 0..30 {
            assert_eq!(cart(user).top(9).level(Level::Quorum).await.unwrap(), [("tea".to_owned(), 1)]);
        }
    });
}

/// Eight clients add 1 to one counter so often, each with four calls in flight, while its owners are killed, paused and cut off.
fn count_through_faults(total: i64, faults: i64) {
    let cluster =
        LocalCluster::builder().nodes(5).set("workers", 1).binary(quorate_tests::command::binary()).start().unwrap();
    let (endpoints, done) = (cluster.endpoints(), Arc::new(AtomicI64::new(0)));
    let connect = async || {
        let builder = Client::builder().endpoints(&endpoints).attempt_timeout(Duration::from_millis(300));
        builder.timeout(TEST_TIMEOUT).connect().await.unwrap()
    };
    let owners = run(async { connect().await.explain("hits").await.unwrap().owners });
    let owners: Vec<usize> =
        owners.iter().filter_map(|owner| (0..5).find(|node| cluster.name(*node) == owner.name)).collect();
    // Clients may run ahead of the faults only so far, so that each fault meets increments in flight.
    let (allowed, step) = (Arc::new(AtomicI64::new(0)), total / (2 * faults + 1));
    let retries = thread::scope(|scope| {
        let clients = scope.spawn(|| {
            let count = async |client: &Client| {
                for _ in 0..total / 32 {
                    while done.load(Ordering::Relaxed) >= allowed.load(Ordering::Relaxed) {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    client.counter("hits").add(1).await.unwrap();
                    done.fetch_add(1, Ordering::Relaxed);
                }
            };
            let retries = async |_| {
                let client = connect().await;
                join_all((0..4).map(|_| count(&client))).await;
                client.stats().await.unwrap().retries
            };
            run(join_all((0..8).map(retries))).into_iter().sum::<u64>()
        });
        let reach = |steps: i64| {
            allowed.store((steps + 1) * step, Ordering::Relaxed);
            wait_until("the clients go on", || done.load(Ordering::Relaxed) >= steps * step || clients.is_finished());
        };
        for fault in 0..faults {
            // The first owner coordinates whenever it can.
            let victim = [owners[0], owners[0], owners[0], owners[1]][fault as usize % 4];
            let others: Vec<usize> = (0..5).filter(|node| *node != victim).collect();
            reach(2 * fault + 1);
            match fault % 3 {
                0 => cluster.kill(&[victim]),
                1 => cluster.partition(&[&[victim], &others], 1),
                _ => cluster.pause(&[victim]),
            }
            .unwrap();
            reach(2 * fault + 2);
            match fault % 3 {
                0 => cluster.restart(&[victim]),
                1 => cluster.heal(),
                _ => cluster.resume(&[victim]),
            }
            .unwrap();
        }
        allowed.store(i64::MAX, Ordering::Relaxed);
        clients.join().unwrap()
    });
    run(async {
        let client = connect().await;
        // Hints may still be on their way, but no read may ever show too much.
        while let Some(missing @ 1..) = total.checked_sub(client.counter("hits").get().level(Level::All).await.unwrap())
        {
            println!("{missing} increments are still in hints");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert_eq!(client.counter("hits").get().level(Level::All).await.unwrap(), total);
        let bytes = client.get("hits").await.unwrap().unwrap().value().unwrap().len();
        println!("{total} increments, {retries} retries, a state of {bytes} bytes");
        assert!(bytes < 8_192 && retries > 0);
    });
}

#[test]
fn increments_count_exactly_through_a_kill_a_partition_and_a_pause() {
    count_through_faults(32 * scaled(400) as i64, 3);
}

#[test]
#[ignore = "long"]
fn a_hundred_thousand_increments_count_exactly_through_faults() {
    count_through_faults(100_000, 12);
}
