//! Tests for basic client behavior without faults, beyond the shared scenarios in `tests/clients/scenarios`: value size
//! limits, `explain`, and extremely long durations.

use std::time::Duration;

use futures_util::StreamExt;
use quorate::{Error, NodeIndex};

use crate::support::{Cluster, run};

#[test]
fn the_first_value_of_a_new_client_is_refused_with_the_limit_if_it_is_too_long() {
    let cluster = Cluster::start(1);
    run(async {
        for bytes in [(1 << 20) + 1, 17 << 20, 40 << 20] {
            let error = cluster.client().await.put("k", vec![0; bytes]).await.unwrap_err();
            assert!(matches!(error, Error::TooLarge(_)) && !error.maybe_applied(), "{error}");
            assert!(error.to_string().contains("1048576") && error.to_string().contains("nothing was sent"), "{error}");
        }
        assert!(cluster.seen().is_empty());
    });
}

#[test]
fn the_client_explains_where_a_key_lives_and_asks_single_nodes() {
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.client().await;
        db.put("k", "v").await.unwrap();
        let explanation = db.explain("k").await.unwrap();
        let owners: Vec<_> = explanation.owners.iter().map(|owner| usize::from(owner.node.0)).collect();
        assert_eq!(owners, cluster.owners("k"));
        assert_eq!(explanation.write_coordinator.map(|node| usize::from(node.0)), Some(owners[0]));
        assert!(explanation.owners[0].connected && explanation.owners[0].usable);
        assert_eq!(db.status(NodeIndex(2)).await.unwrap().name, "n2");
        assert!(db.status(NodeIndex(3)).await.is_err());
    });
}

#[test]
fn the_longest_times_are_valid_everywhere() {
    let cluster = Cluster::start(3);
    run(async {
        let longest = Duration::MAX;
        let builder = cluster.builder().timeout(longest).attempt_timeout(longest).connect_timeout(longest);
        let db = builder.refresh_interval(longest).connect().await.unwrap();
        db.put("k", "v").timeout(longest).await.unwrap();
        db.put_many([("a", "1"), ("b", "2")]).timeout(longest).await.unwrap();
        db.get_many(["a", "b"]).timeout(longest).await.unwrap();
        db.update("k", |_| "w").await.unwrap();
        let bucket = db.bucket("default").timeout(longest);
        assert!(bucket.scan().next().await.unwrap().is_ok());
        // A scan may wait for owners until its timeout, but waiting does not help with this failure.
        cluster.nodes.iter().for_each(|node| *node.control.scan_fails.lock().unwrap() = true);
        assert!(bucket.scan().next().await.unwrap().is_err());
    });
}
