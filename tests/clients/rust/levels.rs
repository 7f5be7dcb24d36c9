//! Tests that a bucket's own consistency level takes precedence over the client's default level.

use quorate::{Builder, Client, Level, testing::LocalCluster};
use quorate_tests::{TEST_TIMEOUT, run};

#[test]
fn the_level_of_a_client_yields_to_that_of_a_bucket() {
    let buckets = r#"{safe={level="quorum"},fast={level="one"},wide={w=3},plain={conflict_rule="lww"}}"#;
    let cluster = LocalCluster::builder().nodes(3).set("buckets", buckets).start().expect("a cluster");
    let builder =
        || Client::builder().endpoints(&cluster.endpoints()).timeout(TEST_TIMEOUT).connect_timeout(TEST_TIMEOUT);
    let needs = async |builder: Builder| {
        let db = builder.connect().await.expect("a client");
        let mut needs = Vec::new();
        for name in ["other", "safe", "fast", "wide", "plain"] {
            needs.push(db.bucket(name).put("key", "value").await.expect("it is stored").receipt.need);
        }
        needs.push(db.bucket("safe").level(Level::All).put("key", "value").await.expect("it is stored").receipt.need);
        needs
    };
    run(async {
        assert_eq!(needs(builder().level(Level::One)).await, [1, 2, 1, 3, 2, 3]);
        assert_eq!(needs(builder().level(Level::All)).await, [3, 2, 1, 3, 3, 3]);
        assert_eq!(needs(builder().atomic()).await, [2, 2, 1, 3, 2, 3]);
        assert_eq!(needs(builder().each_quorum()).await, [2, 2, 2, 3, 2, 3]);
        let atomic = builder().atomic().connect().await.expect("a client");
        for get in [atomic.bucket("fast").get("key"), atomic.get("key").r(1)] {
            assert_eq!(get.lookup().await.expect("it is read").receipt().need, 2);
        }
    });
}
