//! Tests for distributed locks with cancelled calls, competing waiters and outages. Ordinary use is covered by the
//! scenarios that all clients share.

use std::{cell::Cell, time::Duration};

use futures_util::{FutureExt, future::join};
use quorate::{Bucket, Client, Error, testing::LocalCluster};
use quorate_tests::{TEST_TIMEOUT, run};
use tokio::time::{sleep, timeout};

/// A lock TTL that is long enough for no lock to expire during a test.
const TTL: Duration = Duration::from_secs(3600);

/// The timeout of clients that are expected to time out.
const SHORT: Duration = Duration::from_millis(200);

fn cluster(nodes: usize) -> LocalCluster {
    let builder = LocalCluster::builder().nodes(nodes).set("buckets", r#"{strong={conflict_rule="strong"}}"#);
    builder.start().expect("a cluster")
}

async fn connect(cluster: &LocalCluster) -> (Client, Bucket) {
    let builder = Client::builder().endpoints(&cluster.endpoints()).timeout(TEST_TIMEOUT).connect_timeout(TEST_TIMEOUT);
    let client = builder.connect().await.expect("a client");
    let strong = client.bucket("strong");
    (client, strong)
}

async fn until_exists(bucket: &Bucket, key: &'static str, exists: bool) {
    let reached = async {
        while bucket.exists(key).await.expect("it is read") != exists {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, reached).await.expect("the key gets there");
}

#[test]
fn cancelled_calls_leave_no_lock_behind_even_if_the_client_is_closed_at_once() {
    let cluster = cluster(1);
    run(async {
        let ((client, strong), (_other, observer)) = (connect(&cluster).await, connect(&cluster).await);
        let lock = strong.lock("renewed", TTL).await.expect("it is free");
        _ = lock.renew().now_or_never();
        lock.release().await.expect("the release has the context of the renewal");
        assert!(!lock.is_held());

        let lock = strong.lock("released", TTL).await.expect("it is free");
        let mut request = strong.lock("granted", TTL).into_future();
        if let Some(granted) = (&mut request).now_or_never() {
            granted.expect("it is free").release().await.expect("it is held");
        } else {
            until_exists(&observer, "granted", true).await;
        }
        drop(request);
        _ = lock.release().now_or_never();
        client.close().await;
        for key in ["renewed", "released", "granted"] {
            assert!(!observer.exists(key).await.expect("it is read"), "{key}");
        }
    });
}

#[test]
fn a_waiter_gets_its_turn_beside_a_holder_that_locks_again_at_once() {
    let cluster = cluster(1);
    run(async {
        let ((_a, eager), (_b, waiting)) = (connect(&cluster).await, connect(&cluster).await);
        let is_served = Cell::new(false);
        let mut lock = eager.lock("job", TTL).await.expect("it is free");
        let again_and_again = async {
            let mut turns = 0;
            while !is_served.get() {
                turns += 1;
                // Without a queue the waiter would have to hit the moment between the next two calls.
                assert!(turns <= 10, "the waiter starves");
                sleep(Duration::from_millis(300)).await;
                lock.release().await.expect("it is held");
                lock = eager.lock("job", TTL).wait(TEST_TIMEOUT).await.expect("the waiter releases it");
            }
        };
        let once = async {
            let lock = waiting.lock("job", TTL).wait(TEST_TIMEOUT).await.expect("it gets its turn");
            is_served.set(true);
            lock.release().await.expect("it is held");
        };
        join(again_and_again, once).await;
    });
}

#[test]
fn an_outage_ends_no_wait_and_leaves_no_lock_without_a_holder() {
    let cluster = cluster(3);
    run(async {
        let (_client, strong) = connect(&cluster).await;
        let hasty = strong.clone().timeout(SHORT);
        let held = strong.lock("held", TTL).await.expect("it is free");
        let expiring = strong.lock("expiring", SHORT * 3).auto_renew(true).await.expect("it is free");
        cluster.pause(&[0, 1, 2]).expect("they are paused");
        let outage = async {
            let error = hasty.lock("given up", TTL).await.expect_err("no node answers");
            assert!(matches!(error, Error::Unavailable(_)) && error.maybe_applied(), "{error:?}");
            assert!(expiring.wait_lost().await.expect("the client is open"));
            sleep(SHORT).await;
            cluster.resume(&[0, 1, 2]).expect("they are resumed");
        };
        let ((), waited) = join(outage, hasty.lock("awaited", TTL).wait(TEST_TIMEOUT).into_future()).await;
        assert!(waited.expect("the wait outlasts the outage").is_held());
        strong.lock("given up", TTL).wait(TEST_TIMEOUT).await.expect("the late grant is released");
        assert!(held.is_held() && !expiring.is_held());
    });
}

#[test]
fn a_lock_whose_release_is_in_doubt_is_not_held() {
    let cluster = cluster(1);
    run(async {
        let (_client, strong) = connect(&cluster).await;
        let hasty = strong.clone().timeout(SHORT * 5);
        let lock = hasty.lock("job", TTL).wait(TEST_TIMEOUT).await.expect("it is free");
        cluster.pause(&[0]).expect("it is paused");
        assert!(lock.release().await.expect_err("no node answers").maybe_applied());
        assert!(!lock.is_held() && lock.wait_lost().await.expect("the client is open"));
        cluster.resume(&[0]).expect("it is resumed");
        strong.exists("job").await.expect("the node answers again");
        lock.release().await.expect("whether or not the first release was applied");
        strong.lock("job", TTL).await.expect("it is free");
    });
}

#[test]
#[ignore = "long"]
fn closing_a_client_waits_for_its_locks_no_longer_than_its_timeout() {
    let cluster = cluster(1);
    run(async {
        let builder = Client::builder().endpoints(&cluster.endpoints()).timeout(SHORT).connect_timeout(TEST_TIMEOUT);
        let client = builder.connect().await.expect("a client");
        let lock = client.bucket("strong").timeout(TEST_TIMEOUT).lock("held", TTL).await.expect("it is free");
        cluster.pause(&[0]).expect("it is paused");
        // The renewal alone would be retried for the whole time to live.
        let (renewed, ()) = timeout(TEST_TIMEOUT, join(lock.renew(), client.close())).await.expect("closing ends");
        assert!(matches!(renewed, Err(Error::ClientClosed(_))), "{renewed:?}");
        cluster.resume(&[0]).expect("it is resumed");
    });
}
