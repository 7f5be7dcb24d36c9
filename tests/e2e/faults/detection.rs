//! Tests for failure detection: real nodes notice that a peer hangs and that it has recovered, and the tests report how
//! long that took (Dynamo paper, section 4.8.3: "a purely local notion of failure"). A paused process is the hard case,
//! because its host still accepts connections and acknowledges packets.

use std::time::{Duration, Instant};

use quorate::{Client, Level, NodeIndex, PeerStatus};
use quorate_tests::{TEST_TIMEOUT, cluster::Cluster, run, scaled};

/// The interval of the checks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the status of node 2, as node `from` sees it.
async fn seen(db: &Client, from: u16) -> PeerStatus {
    let status = db.status(NodeIndex(from)).await.expect("the node says how it is");
    status.peers.into_iter().find(|peer| peer.node == NodeIndex(2)).expect("it knows the other one")
}

/// Waits until gossip reports the `expected` state of node 2 on both other nodes. Returns the elapsed time.
async fn wait_until_said(db: &Client, expected: &str) -> Duration {
    let began = Instant::now();
    for from in [0, 1] {
        loop {
            let gossip = seen(db, from).await.gossip;
            if gossip == expected {
                break;
            }
            assert!(began.elapsed() < TEST_TIMEOUT, "node {from} heard {gossip:?}, not {expected:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    began.elapsed()
}

async fn counted(db: &Client, node: u16, name: &str) -> u64 {
    let status = db.status(NodeIndex(node)).await.expect("the node says how it is");
    status.counters.iter().find(|counter| counter.name == name).expect("it is counted").value
}

#[test]
fn the_members_tell_each_other_of_a_death_and_of_the_return() {
    run(async {
        let mut cluster = Cluster::start(3);
        let db = cluster.client().await;
        let met = wait_until_said(&db, "alive").await;
        let (began, before) = (Instant::now(), counted(&db, 0, "gossip_bytes_out").await);
        tokio::time::sleep(Duration::from_secs(scaled(10).max(3))).await;
        let rate = (counted(&db, 0, "gossip_bytes_out").await - before) / began.elapsed().as_secs();
        assert!((1..2_000).contains(&rate), "{rate} bytes a second when idle");
        cluster.kill(2);
        let dead = wait_until_said(&db, "down").await;
        cluster.restart(2);
        let back = wait_until_said(&db, "alive").await;
        println!("met after {met:?}, {rate} bytes/s when idle, dead after {dead:?}, back after {back:?}");
        db.close().await;
    });
}

/// Waits until node `from`, based on its own RPCs, sees node 2 in one of `states`. Returns the elapsed time.
async fn wait_until_seen(db: &Client, from: u16, states: &[&str]) -> Duration {
    let began = Instant::now();
    loop {
        let state = seen(db, from).await.state;
        if states.contains(&state.as_str()) {
            return began.elapsed();
        }
        assert!(began.elapsed() < TEST_TIMEOUT, "node 2 stays {state} for node {from}, and is not one of {states:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The slowest of a few writes that need two of three owners, one of which may hang. The coordinator depends on the
/// key, so each running node coordinates some.
async fn slowest_write(db: &Client, count: usize) -> Duration {
    let mut slowest = Duration::ZERO;
    for at in 0..count {
        let began = Instant::now();
        db.put(format!("key-{at}"), "z").level(Level::Quorum).await.expect("two of three owners answer");
        slowest = slowest.max(began.elapsed());
    }
    slowest
}

#[test]
fn a_frozen_node_is_noticed_and_welcomed_back() {
    run(async {
        let cluster = Cluster::start(3);
        let db = cluster.client().await;
        for at in 0..100 {
            db.put(format!("key-{at}"), "x").level(Level::All).await.expect("all three nodes live");
        }
        cluster.pause(2);
        // A node detects this only by its own calls, not by gossip.
        let slowest = slowest_write(&db, 60).await;
        let noticed = wait_until_seen(&db, 0, &["down"]).await;
        wait_until_seen(&db, 1, &["down"]).await;
        let sent = async || counted(&db, 0, "peer_operations_out").await + counted(&db, 1, "peer_operations_out").await;
        let before = sent().await;
        let after = slowest_write(&db, 100).await;
        // Each put reads from the other running node and writes to it. Asking the frozen node would double that.
        let sent = sent().await - before;
        assert!(sent < 300, "100 puts made {sent} requests: the frozen node is still asked");
        println!(
            "frozen: slowest of the first writes {slowest:?}, then noticed after {noticed:?}, slowest write after that {after:?}"
        );

        cluster.resume(2);
        let welcomed = wait_until_seen(&db, 0, &["up"]).await;
        wait_until_seen(&db, 1, &["up"]).await;
        println!("resumed: up again after {welcomed:?}");
        db.put("key-0", "y").level(Level::All).await.expect("all three nodes live again");
        db.close().await;
    });
}

#[test]
fn a_node_that_hangs_for_a_moment_keeps_its_connections() {
    run(async {
        let cluster = Cluster::start(3);
        let db = cluster.client().await;
        db.put("key-0", "x").level(Level::All).await.expect("all three nodes live");
        let lost_before = cluster.log(0).matches("disconnected").count();
        for _ in 0..3 {
            cluster.pause(2);
            let pending = tokio::spawn(db.put("key-1", "y").level(Level::All).into_future());
            tokio::time::sleep(Duration::from_millis(600)).await;
            cluster.resume(2);
            // The acknowledgement of the paused node is late but counts.
            pending.await.expect("no panic").expect("all three nodes live");
        }
        assert_eq!(cluster.log(0).matches("disconnected").count(), lost_before, "{}", cluster.log(0));
        db.close().await;
    });
}
