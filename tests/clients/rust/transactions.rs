//! Tests what is particular to Rust in transactions: the handles that they accept, and the order of the builder's
//! methods. The rest is a scenario.

use std::time::Duration;

use quorate::{Client, Error, Session, Transaction, testing::LocalCluster};
use quorate_tests::{TEST_TIMEOUT, run};

fn cluster() -> LocalCluster {
    let buckets = r#"{strong={conflict_rule="strong"}}"#;
    LocalCluster::builder().nodes(3).set("buckets", buckets).start().expect("a cluster")
}

fn client(endpoints: &str) -> Client {
    let builder = Client::builder().endpoints(endpoints).timeout(TEST_TIMEOUT).connect_timeout(TEST_TIMEOUT);
    builder.lazy().expect("the settings are valid")
}

#[test]
fn a_transaction_uses_the_codecs_and_ttls_of_its_handles() {
    let cluster = cluster();
    let db = client(&cluster.endpoints());
    let strong = db.bucket("strong").session(&Session::new());
    let (lists, brief) = (strong.json::<Vec<u8>>(), strong.group("g").ttl(Duration::from_secs(600)));
    run(async {
        let puts = db.transaction().put(&lists, "list", &vec![1, 2]).put(&brief, "item", "v");
        puts.increment(&brief, "count", 1).commit().await.unwrap();
        assert_eq!(lists.get_value("list").await.unwrap(), Some(vec![1, 2]));
        for key in ["item", "count"] {
            assert!(brief.get(key).await.unwrap().unwrap().expires_at().is_some(), "{key}");
        }
        let again = db.transaction().delete(&lists, "list").put(&brief, "item", "w").if_absent();
        let error = again.commit().await.unwrap_err();
        assert_eq!(error.failed_action(), Some(1));
        assert!(error.message().starts_with(r#"key "item" in group "g" of bucket strong: "#), "{error}");
    });
}

#[test]
fn the_largest_transaction_commits() {
    let cluster = cluster();
    let db = client(&cluster.endpoints());
    let (strong, keys) = (db.bucket("strong"), Vec::from_iter((0..100).map(|at| format!("{at:02}"))));
    let with_values_of = |bytes: usize| {
        keys.iter().fold(db.transaction(), |transaction, key| transaction.put(&strong, key.clone(), vec![7; bytes]))
    };
    let largest = (4 << 20) / 100 - "strong00".len();
    run(async {
        assert!(matches!(with_values_of(largest + 1).commit().await, Err(Error::TooLarge(_))));
        assert!(matches!(with_values_of(1).delete(&strong, "more").commit().await, Err(Error::TooLarge(_))));
        with_values_of(largest).commit().await.unwrap();
        for found in strong.get_many(keys.clone()).await.unwrap() {
            assert_eq!(found.unwrap().value().unwrap().len(), largest);
        }
    });
}

#[test]
fn a_mistake_in_building_names_its_action_and_needs_no_node() {
    let (db, other) = (client("127.0.0.1:1"), client("127.0.0.1:1"));
    let strong = db.bucket("strong");
    let first = || db.transaction().delete(&strong, "first");
    let mistakes: [(Transaction, &str); 5] = [
        (first().put(&other.bucket("strong"), "k", "v"), "action 1: the bucket belongs to another client"),
        (first().put(&strong.clone().ttl(Duration::ZERO), "k", "v"), "action 1: ttl: must be above zero"),
        (first().minimum(0), "action 0: a minimum must follow an increment"),
        (first().ttl(Duration::from_secs(1)), "action 0: a TTL must follow a put or an increment"),
        (db.transaction().if_absent(), "a condition must follow an action"),
    ];
    run(async {
        for (transaction, message) in mistakes {
            let error = transaction.commit().await.unwrap_err();
            assert!(matches!(error, Error::InvalidRequest(_)) && error.message().starts_with(message), "{error}");
        }
    });
}
