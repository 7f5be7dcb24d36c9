//! Tests for transactions through the Rust client: conditions, repeats, bounds and contention. `test_bank.py` has faults.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::{Bucket, Client, ConflictRule, Context, Error};
use quorate_tests::{cluster::Cluster, run};

const PATIENT: Duration = Duration::from_secs(60);

async fn strong(db: &Client, name: &str) -> Bucket {
    db.ensure_bucket(name).conflict_rule(ConflictRule::Strong).await.unwrap()
}

async fn text(bucket: &Bucket, key: &str) -> Option<String> {
    bucket.get(key).await.unwrap().map(|found| found.text().unwrap().to_owned())
}

async fn context(bucket: &Bucket, key: &str) -> Context {
    bucket.get(key).await.unwrap().unwrap().context().clone()
}

#[track_caller]
fn assert_false(result: Result<(), Error>, index: usize) {
    let error = result.expect_err("a condition is false");
    assert_eq!(
        (error.code(), error.failed_action(), error.maybe_applied()),
        ("conflict", Some(index), false),
        "{error}"
    );
}

#[track_caller]
fn assert_refused(result: Result<(), Error>, code: &str) {
    let error = result.expect_err("it is refused");
    assert_eq!((error.code(), error.maybe_applied()), (code, false), "{error}");
}

#[test]
fn all_actions_take_effect_or_none() {
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.patient_client(PATIENT).await;
        let (a, b) = (strong(&db, "a").await, strong(&db, "b").await);
        db.transaction().put(&a, "old", "1").put(&b, "read", "1").increment(&b, "n", 5).commit().await.unwrap();
        let read = context(&b, "read").await;
        let change = |by| {
            let checked = db.transaction().delete(&a, "old").put(&a, "new", "2").if_absent().check(&b, "read", &read);
            checked.increment(&b, "n", by).minimum(0).maximum(9).commit()
        };
        assert_false(change(-6).await, 3);
        assert_false(change(5).await, 3);
        assert_eq!((text(&a, "old").await.as_deref(), text(&a, "new").await), (Some("1"), None));
        change(-5).await.unwrap();
        assert_eq!((text(&a, "old").await, text(&a, "new").await.as_deref()), (None, Some("2")));
        assert_eq!((text(&b, "n").await.as_deref(), &context(&b, "read").await), (Some("0"), &read));
        assert_false(change(1).await, 1);

        let stored = a.put("brief", "7").ttl(Duration::from_millis(300)).await.unwrap();
        let brief = stored.context.unwrap();
        tokio::time::sleep(Duration::from_millis(400)).await;
        assert_false(db.transaction().put(&a, "brief", "8").context(&brief).commit().await, 0);
        db.transaction().increment(&a, "brief", 1).commit().await.unwrap();
        assert_eq!(text(&a, "brief").await.as_deref(), Some("1"));

        let one = || db.transaction().put(&a, "never", "1");
        assert_refused(one().put(&db.bucket("plain"), "k", "1").commit().await, "invalid_request");
        assert_refused(one().delete(&a, "never").commit().await, "invalid_request");
        assert_refused((0..100).fold(one(), |all, key| all.delete(&a, key.to_string())).commit().await, "too_large");
        let large = |count: usize| (0..count).fold(one(), |all, key| all.put(&a, key.to_string(), vec![7; 1_000_000]));
        assert_refused(large(5).commit().await, "too_large");
        a.put("word", "ten").await.unwrap();
        assert_refused(one().increment(&a, "word", 1).commit().await, "invalid_request");
        assert_eq!(text(&a, "never").await, None);
        (4..99).fold(large(4), |all, key| all.increment(&b, key.to_string(), 1)).commit().await.unwrap();
        assert_eq!((text(&a, "never").await.as_deref(), text(&b, "98").await.as_deref()), (Some("1"), Some("1")));
    });
}

#[test]
fn a_repeat_with_an_idempotency_key_reports_the_first_outcome() {
    let cluster = Cluster::start(3);
    run(async {
        let (db, other) = (cluster.patient_client(PATIENT).await, cluster.patient_client(PATIENT).await);
        let stock = strong(&db, "stock").await;
        stock.put("tea", "3").await.unwrap();
        let buy = |db: &Client, order: &str, count: i64| {
            db.transaction().idempotency_key(order).increment(&db.bucket("stock"), "tea", -count).minimum(0).commit()
        };
        join_all([&db, &other, &db].map(|db| buy(db, "first", 2))).await.into_iter().for_each(Result::unwrap);
        assert_false(buy(&db, "second", 2).await, 0);
        assert_eq!(text(&stock, "tea").await.as_deref(), Some("1"));
        stock.put("tea", "10").await.unwrap();
        assert_false(buy(&other, "second", 2).await, 0);
        assert_refused(buy(&other, "first", 1).await, "invalid_request");
        assert_eq!(text(&stock, "tea").await.as_deref(), Some("10"));
    });
}

#[test]
fn buyers_readers_and_plain_writers_of_popular_keys_all_get_through() {
    const BUYERS: usize = 24;
    const STOCK: usize = 100;
    // With five nodes, many steps are forwarded.
    let cluster = Cluster::start(5);
    run(async {
        let db = cluster.patient_client(PATIENT).await;
        let shop = strong(&db, "shop").await;
        shop.put("tea", STOCK.to_string()).await.unwrap();
        let buy = async |buyer: usize| {
            let mut bought = 0;
            loop {
                let order = db.transaction().put(&shop, format!("order/{buyer}/{bought}"), "tea").if_absent();
                let sale = order.increment(&shop, "tea", -1).minimum(0).increment(&shop, "till", 2);
                // Exclusive intents, which transactions take in all orders.
                match sale.put(&shop, format!("shelf/{}", (buyer + bought) % 8), "used").commit().await {
                    Ok(()) => bought += 1,
                    sold_out => break assert_false(sold_out, 1),
                }
            }
            bought
        };
        let tip = async {
            let mut tips = 0;
            while text(&shop, "tea").await.as_deref() != Some("0") {
                shop.increment("till", 1).await.unwrap();
                tips += 1;
            }
            tips
        };
        let (bought, tips) = tokio::join!(join_all((0..BUYERS).map(buy)), tip);
        assert_eq!(bought.iter().sum::<usize>(), STOCK);
        assert_eq!(text(&shop, "till").await, Some((2 * STOCK + tips).to_string()));
    });
}
