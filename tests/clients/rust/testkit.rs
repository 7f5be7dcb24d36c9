//! Tests for `quorate::testing`, used as an application's tests would use it: the nodes of a real cluster are killed,
//! restarted, paused and partitioned, and the client sees what it would see in production.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use quorate::{
    Client, ConflictRule, Error, Level,
    testing::{LocalCluster, LocalClusterError, NodeState, binary},
};
use quorate_tests::TEST_TIMEOUT;

/// The timeout of an operation on the wrong side of a network partition: long enough for a first attempt to fail.
const TIMEOUT: Duration = Duration::from_millis(800);

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}

/// A put that is expected to succeed.
async fn put(db: &Client, level: Level) -> Result<(), Error> {
    db.put("key", "value").level(level).timeout(TEST_TIMEOUT).await.map(drop)
}

/// A put that may fail.
async fn put_briefly(db: &Client, level: Level) -> Result<(), Error> {
    db.put("key", "value").level(level).timeout(TIMEOUT).await.map(drop)
}

/// Puts until it succeeds: the client needs a while to notice that a node is back.
async fn put_until_it_succeeds(db: &Client, level: Level) {
    let began = Instant::now();
    while let Err(error) = put_briefly(db, level).await {
        assert!(began.elapsed() < TEST_TIMEOUT, "still not whole: {error}");
    }
}

#[test]
fn a_killed_node_is_missed_at_all_and_not_at_quorum_and_comes_back_with_its_data() {
    let cluster = LocalCluster::start(3).expect("a cluster");
    block_on(async {
        let db = cluster.client().await.expect("a client");
        put(&db, Level::All).await.expect("everybody is there");
        cluster.kill(&[1]).expect("it is killed");
        assert!(matches!(&cluster.status().unwrap().nodes[1].state, NodeState::Ended(how) if how.contains("SIGKILL")));
        put(&db, Level::Quorum).await.expect("a majority is there");
        let missed = put_briefly(&db, Level::All).await.expect_err("one owner is missing");
        assert!(matches!(missed, Error::Unavailable(_) | Error::QuorumTimeout(_) | Error::Timeout(_)), "{missed:?}");
        cluster.restart(&[1]).expect("it starts again");
        put_until_it_succeeds(&db, Level::All).await;
        assert!(cluster.log(1).unwrap().matches("serving").count() >= 2);
    });
}

#[test]
#[ignore = "long"]
fn the_ring_grows_shrinks_and_replaces_a_lost_node_while_a_client_sees_nothing_of_it() {
    let mut cluster = LocalCluster::start(3).expect("a cluster");
    block_on(async {
        let db = cluster.client().await.expect("a client");
        for at in 0..50 {
            db.put(format!("key {at}"), "value").level(Level::Quorum).await.expect("a majority is there");
        }
        assert_eq!(cluster.add_node(), Ok(3));
        assert_eq!(cluster.name(3), "n4");
        cluster.remove_node(0).expect("it leaves");
        assert!(matches!(cluster.status().unwrap().nodes[0].state, NodeState::Ended(_)));
        assert_eq!(cluster.replace_node(1), Ok(4));
        for at in 0..50 {
            let found = db.get(format!("key {at}")).level(Level::Quorum).await.expect("a majority is there");
            assert_eq!(found.expect("it is there").value().unwrap(), "value");
        }
        put_until_it_succeeds(&db, Level::All).await;
        let began = Instant::now();
        // A client fetches the new layout a moment after a reply has shown its epoch.
        while owners(&db) != ["n3", "n4", "n5"] {
            assert!(began.elapsed() < TEST_TIMEOUT, "those that are gone own nothing, but {:?} do", owners(&db));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}

fn owners(db: &Client) -> Vec<String> {
    let ring = db.ring();
    let all = (0..ring.partitions()).flat_map(|partition| ring.owners(partition)).collect::<BTreeSet<_>>();
    all.into_iter().filter_map(|node| ring.member(node)).map(|member| member.name.clone()).collect()
}

#[test]
fn two_frozen_nodes_of_three_take_the_quorum_away_until_they_go_on() {
    let cluster = LocalCluster::start(3).expect("a cluster");
    block_on(async {
        let db = cluster.client().await.expect("a client");
        put(&db, Level::Quorum).await.expect("everybody is there");
        cluster.pause(&[0, 2]).expect("they stand still");
        let began = Instant::now();
        let missed = put_briefly(&db, Level::Quorum).await.expect_err("one of three is no majority");
        assert!(missed.retryable(), "{missed:?}");
        println!("refused after {:?} of {TIMEOUT:?}", began.elapsed());
        cluster.resume(&[0, 2]).expect("they go on");
        put_until_it_succeeds(&db, Level::Quorum).await;
    });
}

#[test]
fn the_smaller_side_of_a_partition_refuses_at_quorum_and_the_larger_goes_on() {
    let cluster = LocalCluster::start(3).expect("a cluster");
    block_on(async {
        let db = cluster.client().await.expect("a client");
        put(&db, Level::Quorum).await.expect("everybody is there");
        cluster.partition(&[&[0], &[1, 2]], 0).expect("they are separated");
        assert_eq!(cluster.status().unwrap().groups, Some((vec![vec![0], vec![1, 2]], 0)));
        let missed = put_briefly(&db, Level::Quorum).await.expect_err("one of three is no majority");
        assert!(matches!(missed, Error::Unavailable(_) | Error::QuorumTimeout(_) | Error::Timeout(_)), "{missed:?}");
        cluster.partition(&[&[0], &[1, 2]], 1).expect("the clients change sides");
        put_until_it_succeeds(&db, Level::Quorum).await;
        cluster.heal().expect("it heals");
        assert_eq!(cluster.status().unwrap().groups, None);
        put_until_it_succeeds(&db, Level::All).await;
    });
}

#[test]
fn what_is_asked_in_vain_is_an_error_that_says_why() {
    let cluster =
        LocalCluster::builder().nodes(2).replicas(2).set("deadlines.default_ms", 500).start().expect("two nodes");
    let why = |result: Result<(), LocalClusterError>| result.expect_err("it can't be").to_string();
    assert!(why(cluster.kill(&[2])).contains("nodes are 0 to 1"));
    assert!(why(cluster.partition(&[&[0], &[0]], 0)).contains("more than once"));
    cluster.kill(&[0]).expect("it runs");
    assert!(why(cluster.pause(&[0])).contains("is not running"));
    let none = LocalCluster::builder().binary("/nowhere/quorate").start().expect_err("there is none");
    assert!(none.to_string().contains("/nowhere/quorate"), "{none}");
    let wrong = LocalCluster::builder().set("no.such.setting", 1).start().expect_err("there is none");
    assert!(wrong.to_string().contains("no.such.setting"), "{wrong}");
}

#[test]
fn nodes_have_the_newest_cluster_version_before_they_serve() {
    let cluster = LocalCluster::start(2).expect("a cluster");
    for node in 0..2 {
        // The log can lag behind the node.
        quorate_tests::wait_until("the log has caught up", || cluster.log(node).expect("a log").contains("serving"));
        let log = cluster.log(node).expect("a log");
        let (risen, serving) = (log.find("the cluster version has risen"), log.find("serving"));
        assert!(risen.is_some() && serving.is_none_or(|serving| risen < Some(serving)), "{log}");
    }
    block_on(async {
        for node in 0..2 {
            let status =
                cluster.client().await.expect("a client").status(quorate::NodeIndex(node)).await.expect("a status");
            let version = status.counters.iter().find(|counter| counter.name == "cluster_version").expect("a counter");
            assert_eq!(version.value, u64::from(quorate::operators::ClusterVersion::NEWEST.0));
        }
    });
}

#[test]
fn a_kept_directory_gets_missing_buckets_and_refuses_other_rules() {
    let folder = tempfile::tempdir().expect("a folder");
    let start = |name, rule| LocalCluster::builder().nodes(1).directory(folder.path()).bucket(name, rule).start();
    drop(start("first.one", ConflictRule::Strong).expect("a cluster"));
    let again = start("second", ConflictRule::Strong).expect("the same cluster");
    let ring = block_on(Client::connect(again.url())).expect("a client").ring();
    assert!(ring.is_strong("first.one") && ring.is_strong("second"));
    drop(again);
    let why = |started: Result<LocalCluster, LocalClusterError>| started.expect_err("it is refused").to_string();
    assert!(why(start("second", ConflictRule::Siblings)).contains("has the conflict rule strong"));
    assert!(why(start("a b", ConflictRule::Strong)).contains("bucket name"));
}

#[test]
fn nothing_is_left_of_a_cluster_that_is_dropped() {
    let cluster = LocalCluster::start(2).expect("a cluster");
    let (data, status) = (cluster.data(0).to_owned(), cluster.status().expect("a status"));
    assert!(data.is_dir());
    drop(cluster);
    assert!(!data.parent().expect("a folder").exists());
    for node in status.nodes {
        let process = node.process.expect("it ran");
        assert!(!std::path::Path::new(&format!("/proc/{process}")).exists(), "process {process} is still there");
    }
    assert!(binary().expect("it was just used").is_file());
}

#[test]
#[ignore = "long"]
fn a_region_that_is_cut_off_serves_its_clients_except_for_strong_keys() {
    let builder = LocalCluster::builder().nodes(1).regions(["eu", "us"]).bucket("names", ConflictRule::Strong);
    let cluster = builder.start().expect("it starts");
    assert_eq!((cluster.endpoints().as_str(), cluster.region_nodes("us")), (cluster.address(0), Ok(&[1][..])));
    block_on(async {
        let us = Client::connect(&cluster.region_endpoints("us").expect("it exists")).await.expect("it connects");
        cluster.cut_off("us").expect("it is cut off");
        put(&us, Level::Quorum).await.expect("a quorum is local");
        us.bucket("names").get("ada").timeout(TIMEOUT).await.expect_err("the primary is unreachable");
        cluster.heal().expect("it heals");
        us.bucket("names").get("ada").timeout(TEST_TIMEOUT).await.expect("the primary is reachable");
    });
}
