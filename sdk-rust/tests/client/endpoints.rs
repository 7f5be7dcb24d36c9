//! Tests for cluster discovery from seed addresses. A client must stay with the cluster that it first connected to,
//! even if addresses are reassigned to another cluster, or nodes respond at addresses other than those in the layout.

use std::{
    net::TcpListener,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use dynamo::{
    layout::{Layout, NodeIndex},
    upgrade::ClusterVersion,
};
use quorate::{Client, Error};

use crate::support::{Cluster, NEVER, free_address, layout, run};

/// Starts a one-node cluster whose ID differs from that of [`Cluster::start`].
fn other_cluster() -> Cluster {
    let other = Cluster::start(1);
    other.publish(&Layout { cluster: 78, ..layout(&[other.endpoints()], 9) });
    other
}

#[test]
fn endpoints_of_two_clusters_are_refused_whoever_answers_first() {
    let (one, other) = (Cluster::start(1), other_cluster());
    run(async {
        for _ in 0..8 {
            let error = one.builder().endpoints(&other.endpoints()).connect().await.unwrap_err();
            assert!(matches!(error, Error::Connection(_)) && error.code() == "wrong_cluster", "{error}");
            assert!(
                error.message().contains(&one.endpoints()) && error.message().contains(&other.endpoints()),
                "{error}"
            );
        }
    });
    assert!(one.seen().is_empty() && other.seen().is_empty());
}

#[test]
fn clusters_that_were_founded_when_rings_had_no_identity_of_their_own_are_told_apart_by_their_layouts() {
    let (one, other) = (Cluster::start(1), Cluster::start(1));
    run(async {
        for _ in 0..8 {
            let error = one.builder().endpoints(&other.endpoints()).connect().await.unwrap_err();
            assert_eq!(error.code(), "wrong_cluster", "{error}");
        }
    });
}

#[test]
fn a_node_that_is_too_old_is_refused_with_the_remedy() {
    let cluster = Cluster::start(1);
    for (version, system_ms, remedy) in [(4, 0, "Upgrade the cluster"), (3, 1, "quorate upgrade finalize")] {
        *cluster.node(0).control.release.lock().unwrap() = (ClusterVersion(version), system_ms);
        let error = run(cluster.builder().connect()).unwrap_err();
        assert_eq!((error.code(), error.retryable()), ("unsupported", false), "{error}");
        assert!(error.message().contains(remedy), "{error}");
    }
    *cluster.node(0).control.release.lock().unwrap() = (ClusterVersion(4), 1);
    run(cluster.builder().connect()).unwrap();
}

#[test]
fn nodes_that_have_changed_places_are_found() {
    let cluster = Cluster::start(3);
    let endpoints = cluster.endpoints();
    let mut moved: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
    moved.rotate_left(1);
    cluster.publish(&layout(&moved, 1));
    run(async {
        let db = cluster.client().await;
        for key in 0..30 {
            db.put(format!("k{key}"), "v").await.unwrap();
        }
        assert!(cluster.nodes.iter().all(|node| !node.seen().is_empty()), "each has its part");
    });
}

#[test]
fn of_two_clusters_the_one_that_has_all_endpoints_is_meant() {
    let (one, other) = (Cluster::start(1), other_cluster());
    // This cluster once had a node at the address that the other cluster has.
    one.publish(&layout(&[one.endpoints(), other.endpoints()], 1));
    run(async {
        for _ in 0..8 {
            let db = one.builder().endpoints(&other.endpoints()).connect().await.unwrap();
            db.put("k", "v").await.unwrap();
            assert_eq!(db.ring().cluster, 77);
        }
    });
    assert!(other.seen().is_empty());
}

#[test]
fn a_client_that_lost_all_nodes_does_not_follow_the_cluster_that_has_their_address_now() {
    let (one, other) = (Cluster::start(1), other_cluster());
    run(async {
        let db = one.builder().refresh_interval(Duration::from_millis(20)).connect().await.unwrap();
        db.put("k", "v").await.unwrap();
        let theirs = other.node(0).control.layout.lock().unwrap().clone();
        one.node(0).kill();
        let listener = TcpListener::bind(one.endpoints()).unwrap();
        let taken = stage::Node::start(NodeIndex(0), listener, Arc::clone(&other.map), theirs);
        let began = Instant::now();
        while began.elapsed() < Duration::from_millis(500) {
            assert!(db.put("k", "w").timeout(Duration::from_millis(100)).await.is_err());
        }
        assert_eq!(db.ring().cluster, 77);
        assert!(taken.seen().is_empty());
    });
}

#[test]
fn a_node_is_reached_where_it_answered_and_an_error_names_the_address_that_fails() {
    let cluster = Cluster::start(1);
    let nowhere = free_address();
    cluster.publish(&layout(std::slice::from_ref(&nowhere), 1));
    run(async {
        let db = cluster.client().await;
        db.put("k", "v").await.unwrap();
        cluster.node(0).kill();
        let get = || db.get("k").timeout(Duration::from_secs(1));
        let (mut error, began) = (get().await.unwrap_err(), Instant::now());
        // The first operation only learns that the connection was lost.
        while !error.to_string().contains(&nowhere) {
            assert!(began.elapsed() < Duration::from_secs(120), "{error}");
            error = get().await.unwrap_err();
        }
        let error = Client::connect(&nowhere).await.unwrap_err();
        assert!(error.message().contains(&nowhere), "{error}");
    });
}

#[test]
fn an_endpoint_that_is_late_is_asked_again_unless_the_client_fails_fast() {
    const LATE: Duration = Duration::from_millis(700);
    // It accepts connections at once, as the kernel does for a busy process, and answers none until later.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let builder = || Client::builder().endpoints(&address).connect_timeout(Duration::from_millis(100)).timeout(NEVER);
    run(async {
        let error = builder().fail_fast(true).connect().await.unwrap_err();
        assert!(matches!(error, Error::Connection(_)) && error.message().contains("no answer within"), "{error}");
        let layout = layout(std::slice::from_ref(&address), 1);
        let late = thread::spawn(move || {
            thread::sleep(LATE);
            stage::Node::start(NodeIndex(0), listener, Arc::default(), layout)
        });
        let db = builder().connect().await.unwrap();
        db.put("k", "v").await.unwrap();
        assert!(!late.join().unwrap().seen().is_empty());
    });
}

#[test]
fn the_error_comes_in_time_when_no_endpoint_ever_answers() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let time = Duration::from_millis(200);
    let builder = Client::builder().endpoints(&address).connect_timeout(time).timeout(time);
    let lookups = Duration::from_secs(42);
    assert_eq!(builder.connect_within(), 4 * time + lookups);
    let began = Instant::now();
    let error = run(builder.connect()).unwrap_err();
    assert!(error.message().contains("no answer within 200ms"), "{error}");
    assert!(began.elapsed() > 2 * time, "it was asked once only: {:?}", began.elapsed());
}
