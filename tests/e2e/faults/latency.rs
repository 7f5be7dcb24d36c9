//! Tests for stalled nodes, slow handshakes, large batches and bulk loads. They assert on counts of events; timing is
//! measured in `bench/`.

use std::{
    io,
    net::{Shutdown, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use quorate::{Builder, Client, Level};
use quorate_tests::{TEST_TIMEOUT, cluster::Cluster, node::Node, run};

fn builder(endpoints: &str) -> Builder {
    Client::builder().endpoints(endpoints).timeout(TEST_TIMEOUT)
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|at| format!("key-{at}"))
}

#[test]
fn no_get_waits_out_its_attempt_at_a_frozen_node() {
    let cluster = Cluster::start(3);
    run(async {
        let db = builder(&cluster.endpoints()).attempt_timeout(Duration::from_secs(20)).connect().await.unwrap();
        db.put_many(keys(1_000).map(|key| (key, "v"))).level(Level::All).await.unwrap();
        let retries = db.stats().await.unwrap().retries;
        cluster.pause(2);
        for _ in 0..5 {
            assert!(db.get_many(keys(500)).return_errors().await.into_iter().all(|found| found.unwrap().is_some()));
        }
        assert_eq!(db.stats().await.unwrap().retries, retries);
    });
    cluster.resume(2);
}

#[test]
fn writes_that_avoid_a_short_stall_leave_no_siblings_for_other_clients() {
    let cluster = Cluster::start(3);
    run(async {
        let (one, other) = (cluster.client().await, cluster.client().await);
        for db in [&one, &other] {
            db.put_many(keys(60).map(|key| (key, "0"))).level(Level::All).await.unwrap();
        }
        for node in 0..3 {
            cluster.pause(node);
            let write = async |(at, key): (usize, String)| {
                tokio::time::sleep(Duration::from_millis(3 * at as u64)).await;
                one.put(key.clone(), "1").await.unwrap();
                other.put(key, "2").await.unwrap();
            };
            tokio::join!(join_all(keys(60).enumerate().map(write)), async {
                tokio::time::sleep(Duration::from_millis(200)).await;
                cluster.resume(node);
            });
            for found in one.get_many(keys(60)).level(Level::All).return_errors().await {
                assert_eq!(found.unwrap().unwrap().value().unwrap().as_ref(), b"2");
            }
        }
    });
}

/// Relays connections to `address`, delaying each for longer than the timeout of a first handshake.
fn slow_relay(address: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = listener.local_addr().unwrap().to_string();
    let copy =
        |mut from: &TcpStream, mut to: &TcpStream| drop((io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
    thread::spawn(move || {
        for (near, address) in listener.incoming().flatten().zip(std::iter::repeat(address)) {
            thread::spawn(move || {
                thread::sleep(Duration::from_millis(1_300));
                let Ok(far) = TcpStream::connect(address) else { return };
                thread::scope(|scope| {
                    scope.spawn(|| copy(&near, &far));
                    copy(&far, &near);
                });
            });
        }
    });
    own
}

#[test]
fn nodes_and_clients_connect_although_every_handshake_is_slow() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = ["n1", "n2"].map(|name| Node::new(folder.path(), name));
    let relays = nodes.each_ref().map(|node| slow_relay(node.address.clone()));
    let members =
        format!(r#"cluster.members=[{{name="n1",address="{}"}},{{name="n2",address="{}"}}]"#, relays[0], relays[1]);
    let secret = format!("cluster.secret={}", "ab".repeat(16));
    for (node, relay) in nodes.iter_mut().zip(&relays) {
        node.start(&["--address", relay, "--set", &members, "--set", &secret, "--set", "cluster.replicas=2"]);
    }
    nodes.iter().for_each(|node| node.wait_for_log(" connected"));
    run(async {
        let began = Instant::now();
        // A new node refuses clients until it has compared its users with the other.
        let db = loop {
            match builder(&relays[0]).connect().await {
                Ok(db) => break db,
                Err(error) => assert!(began.elapsed() < TEST_TIMEOUT, "{error}"),
            }
        };
        assert_eq!(db.put("k", "v").level(Level::All).await.unwrap().receipt.durable, 2);
    });
}

#[test]
fn operations_on_large_values_succeed_in_batches() {
    const KEYS: usize = 60;
    let cluster = Cluster::start(3);
    cluster.run(&["bucket", "set", "strong", "--conflict-rule", "strong", "--yes"]).expect(0);
    run(async {
        let (db, ttl) = (cluster.client().await, Duration::from_secs(3_600));
        for name in ["plain", "strong"] {
            let bucket = db.bucket(name).ttl(ttl);
            let fill = async || {
                bucket.put_many(keys(KEYS).map(|key| (key, vec![7; 600_000]))).await.unwrap();
            };
            fill().await;
            let touched = join_all(keys(KEYS).map(|key| bucket.touch(key, 2 * ttl).into_future())).await;
            assert!(touched.into_iter().all(Result::unwrap));
            bucket.delete_many(keys(KEYS)).await.unwrap();
            fill().await;
            cluster.run(&["bucket", "empty", name, "--yes"]).expect(0);
            assert!(
                bucket.get_many(keys(KEYS)).return_errors().await.into_iter().all(|found| found.unwrap().is_none())
            );
        }
    });
}

#[test]
fn only_background_writes_are_throttled() {
    let cluster = Cluster::start(1);
    let paced =
        || cluster.ask(&["status", "--node", &cluster.node(0).name])[0]["counters"]["writes_paced"].as_u64().unwrap();
    run(async {
        let quiet = cluster.client().await;
        let load = async |background| {
            let busy = builder(&cluster.endpoints()).background(background).connect().await.unwrap();
            for _ in 0..5 {
                let (one, many) =
                    tokio::join!(quiet.put("k", "v"), busy.put_many(keys(2_000).map(|key| (key, "v"))).return_errors());
                assert!(one.is_ok() && many.iter().all(Result::is_ok));
            }
            paced()
        };
        assert_eq!(load(false).await, 0);
        let began = Instant::now();
        while load(true).await == 0 {
            assert!(began.elapsed() < TEST_TIMEOUT, "no background write was delayed");
        }
    });
}
