//! Tests for creating, listing, emptying and dropping buckets through the Rust client, against real nodes.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, future::join_all};
use quorate::{
    Client, ConflictRule, Error, Level, NodeIndex,
    bridge::{Answer, BucketCall, CallOptions, Request, Waiter},
    operators::Change,
    testing::LocalCluster,
};
use quorate_tests::{TEST_TIMEOUT, cluster::Cluster, run, wait_until};

const WORKERS: usize = 20;

fn worker(cluster: &LocalCluster) -> Client {
    Client::builder().url(&cluster.url()).timeout(TEST_TIMEOUT).lazy().expect("a URL")
}

/// Starts concurrent workers that each create a strong bucket if it is missing, then claim a key in it. Returns the
/// number of successful claims.
async fn start_workers(cluster: &LocalCluster, name: fn(usize) -> String) -> usize {
    let start = async |number| {
        let bucket = worker(cluster).ensure_bucket(&name(number)).conflict_rule(ConflictRule::Strong).await;
        match bucket.expect("it is ensured").put("leader", number.to_string()).if_absent().await {
            Ok(_) => 1,
            Err(Error::Conflict(_)) => 0,
            Err(error) => panic!("{error}"),
        }
    };
    join_all((0..WORKERS).map(start)).await.into_iter().sum()
}

async fn epoch(cluster: &LocalCluster) -> u64 {
    worker(cluster).stats().await.expect("statistics").epoch
}

#[test]
fn many_workers_ensure_buckets_at_once_beside_staged_changes_and_a_dead_node() {
    let cluster = LocalCluster::start(3).expect("a cluster");
    run(async {
        assert_eq!(start_workers(&cluster, |_| "names".into()).await, 1);
        assert_eq!(start_workers(&cluster, |_| "names".into()).await, 0);
        assert_eq!(epoch(&cluster).await, 2, "one change for all of them");

        let operator = worker(&cluster);
        let all = quorate::operators::BucketProperties { level: Level::All, ..Default::default() };
        let staged = vec![Change::Replicas(2), Change::Bucket { name: "planned".into(), properties: all }];
        operator.node(NodeIndex(1)).stage(staged.clone()).await.expect("they are staged");
        assert_eq!(start_workers(&cluster, |number| format!("own-{number}")).await, WORKERS);
        let refused =
            operator.ensure_bucket("planned").level(Level::One).await.expect_err("the operator's would be lost");
        assert!(refused.message().contains("are staged"), "{refused}");
        assert_eq!(operator.node(NodeIndex(2)).plan().await.expect("a plan").staged, staged);
        assert_eq!(operator.ring().replicas, 3);

        cluster.kill(&[0]).expect("it is killed");
        assert_eq!(start_workers(&cluster, |_| "names".into()).await, 0);
        let late = worker(&cluster).ensure_bucket("late").level(Level::All).await;
        late.expect("a majority is enough");
    });
}

#[test]
#[ignore = "long"]
fn workers_ensure_buckets_while_a_node_hangs() {
    let cluster = LocalCluster::start(3).expect("a cluster");
    run(async { assert_eq!(start_workers(&cluster, |number| format!("own-{number}")).await, WORKERS) });
    cluster.pause(&[0]).expect("it hangs");
    run(async { assert_eq!(start_workers(&cluster, |number| format!("own-{number}")).await, 0) });
}

#[test]
#[ignore = "long"]
fn a_node_that_missed_a_new_strong_bucket_refuses_its_writes() {
    let cluster = LocalCluster::start(3).expect("a cluster");
    run(async {
        let db = worker(&cluster);
        cluster.partition(&[&[0, 1], &[2]], 0).expect("n3 is cut off");
        let refused = db.ensure_bucket("names").conflict_rule(ConflictRule::Strong).await.expect_err("n3 is away");
        assert!(refused.maybe_applied());
        let names = db.bucket("names");
        cluster.partition(&[&[0, 1], &[2]], 1).expect("the client changes sides");
        // Under the default rule, n3 would accept this by itself.
        let put = names.put("ann", "value").level(Level::One).timeout(Duration::from_secs(5)).await;
        assert!(put.as_ref().is_err_and(Error::retryable), "{put:?}");
        cluster.heal().expect("it heals");
        names.put("ann", "value").if_absent().await.expect("the key is free");
    });
}

#[test]
fn buckets_are_compared_listed_emptied_and_dropped() {
    let cluster = LocalCluster::builder().bucket("names", ConflictRule::Strong).start().expect("a cluster");
    run(async {
        let (db, outdated) = (worker(&cluster), worker(&cluster));
        outdated.ready().await.expect("a connection");
        assert!(outdated.ring().is_strong("names") && outdated.ring().epoch == 1, "the ring was founded with it");
        let lww = ConflictRule::LastWriterWins;
        let carts = db.ensure_bucket("carts").conflict_rule(lww).level(Level::All).await.expect("it is created");
        let refused = outdated.ensure_bucket("carts").conflict_rule(ConflictRule::Siblings).await.unwrap_err();
        assert!(matches!(refused, Error::Conflict(_)) && refused.message().contains("last-writer-wins"), "{refused}");
        assert!(matches!(db.ensure_bucket("carts").level(Level::One).await, Err(Error::Conflict(_))));
        for same in [db.ensure_bucket("carts"), db.ensure_bucket("carts").level(Level::All), db.ensure_bucket("plain")]
        {
            same.await.expect("what is left out is not compared");
        }
        db.ensure_bucket("names").level(Level::Quorum).await.expect("that is how it works");
        for wrong in
            [db.ensure_bucket("a b"), db.ensure_bucket("new").conflict_rule(ConflictRule::Strong).level(Level::One)]
        {
            assert!(matches!(wrong.await, Err(Error::InvalidRequest(_))));
        }
        let listed = db.buckets().await.expect("a list");
        let listed: Vec<_> = listed.iter().map(|info| (&*info.name, info.conflict_rule, info.level)).collect();
        assert_eq!(listed, [("carts", lww, Level::All), ("names", ConflictRule::Strong, Level::Quorum)]);

        for bucket in [&carts, &db.bucket("names"), &db.bucket("plain").level(Level::All)] {
            bucket.put_many((0..100).map(|key| (key.to_string(), "value"))).await.unwrap();
        }
        let refused = db.ensure_bucket("plain").conflict_rule(ConflictRule::Strong).await.unwrap_err();
        assert!(matches!(refused, Error::Conflict(_)) && refused.message().contains("has keys"), "{refused}");
        let cached = db.bucket("plain").max_staleness(TEST_TIMEOUT);
        assert!(cached.get("1").await.expect("a get").is_some());
        assert_eq!(db.empty_bucket("plain").await.expect("it is emptied"), 100);
        assert!(cached.get("1").await.expect("a get").is_none(), "the client's cache is emptied too");
        assert_eq!(db.empty_bucket("plain").await.expect("it is emptied"), 0);
        assert_eq!(db.empty_bucket("names").await.expect("it is emptied"), 100);
        assert!(carts.exists("1").await.expect("a get"));
        outdated.drop_bucket("carts").await.expect("it is dropped");
        assert!(db.scan_all().level(Level::Quorum).next().await.is_none());
        db.ensure_bucket("carts").level(Level::Quorum).await.expect("its earlier properties are gone");
    });

    let call = |name: &str, call: BucketCall| {
        let (waiter, bucket) = (Waiter::new(), worker(&cluster).bucket(name));
        bucket.call(Request::Bucket(call), &CallOptions::default(), 0, &waiter).expect("it is accepted");
        match waiter.wait(Instant::now() + TEST_TIMEOUT) {
            Some(Ok(Answer::Values(values))) => String::from_utf8(values.concat()).expect("text"),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(call("carts", BucketCall::Drop), "");
    assert_eq!(call("all", BucketCall::Ensure(None, Some(Level::All), Default::default(), Vec::new())), "");
    assert_eq!(call("all", BucketCall::Empty), "0");
    let listed: serde_json::Value = serde_json::from_str(&call("any", BucketCall::List)).expect("JSON");
    assert_eq!(
        listed[0],
        serde_json::json!({"name": "all", "conflict_rule": "siblings", "level": "all", "r": 0, "w": 0})
    );

    cluster.kill(&[1, 2]).expect("they are killed");
    let hasty = Client::builder().url(&cluster.url()).timeout(TEST_TIMEOUT).fail_fast(true).lazy().expect("a URL");
    let error = run(hasty.drop_bucket("names")).expect_err("one of three is no majority");
    assert!(matches!(error, Error::Unavailable(_)) && !error.maybe_applied(), "{error}");
    assert!(error.message().contains("nothing was deleted") && error.message().contains("n2, n3"), "{error}");
}

#[test]
fn only_creating_and_dropping_need_the_owner_permission() {
    let cluster = Cluster::found(&["--set", "cluster.secret=0123456789abcdef"]);
    let url = |token: &str| format!("quorate://{}@{}", token.trim(), cluster.endpoints());
    let root = url(cluster.run(&["auth", "add", "root", "--operator"]).expect(0).text());
    let user = |arguments: &[&str]| {
        let token = cluster.run(&[&["auth", "add"], arguments, &["--endpoints", &root]].concat()).expect(0);
        Client::builder().url(&url(token.text())).timeout(TEST_TIMEOUT).lazy().expect("a URL")
    };
    let (owner, reader) = (user(&["owner", "--owner", "shop-*"]), user(&["reader", "--read", "shop-*"]));
    let writer = user(&["writer", "--read", "shop-*", "--write", "shop-*"]);
    run(async {
        let ensure = async |db: &Client| db.ensure_bucket("shop-a").conflict_rule(ConflictRule::Strong).await;
        assert!(matches!(ensure(&writer).await, Err(Error::Forbidden(_))));
        ensure(&owner).await.expect("it is created").put("key", "value").await.expect("a put");
        ensure(&reader).await.expect("it exists");
        assert_eq!(reader.buckets().await.expect("a list").len(), 1);
        assert!(matches!(reader.empty_bucket("shop-a").await, Err(Error::Forbidden(_))));
        assert!(matches!(writer.drop_bucket("shop-a").await, Err(Error::Forbidden(_))));
        assert_eq!(writer.empty_bucket("shop-a").await.expect("it is emptied"), 1);
        owner.drop_bucket("shop-a").await.expect("it is dropped");
        let stranger = Client::connect(url("owner.wrong-secret")).await.expect_err("the token is wrong");
        assert!(
            stranger.code() == "unauthenticated" && !format!("{stranger:?}").contains("wrong-secret"),
            "{stranger}"
        );
    });
}

#[test]
fn emptying_stops_when_the_call_is_dropped_or_times_out() {
    let cluster = Cluster::start(1);
    let db = Client::builder().endpoints(&cluster.endpoints()).name("emptier").timeout(TEST_TIMEOUT).lazy().unwrap();
    run(db.bucket("slow").put_many((0..400).map(|key| (key.to_string(), "value"))).return_errors());
    cluster.run(&["bucket", "limit", "slow", "--operations", "1"]).expect(0);
    let (waiter, briefly) = (Waiter::new(), Duration::from_millis(100));
    let options = CallOptions { timeout: Some(briefly), ..CallOptions::default() };
    db.bucket("slow").call(Request::Bucket(BucketCall::Empty), &options, 0, &waiter).expect("it is accepted");
    let late = waiter.wait(Instant::now() + TEST_TIMEOUT).expect("an answer").expect_err("the limit slows it down");
    assert_eq!(late.code(), "timeout");
    run(async { tokio::time::timeout(briefly, db.empty_bucket("slow")).await.expect_err("the limit slows it down") });
    // Work that went on would keep the client open.
    let is_connected = || cluster.ask(&["clients"])[0]["clients"].to_string().contains("emptier");
    assert!(is_connected());
    drop(db);
    wait_until("the client has closed", || !is_connected());
    assert!(cluster.ask(&["bucket", "describe", "slow"])["keys"].as_u64() > Some(0));
}
