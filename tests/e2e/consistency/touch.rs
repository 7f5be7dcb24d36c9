//! Tests for `touch` (extending a TTL without rewriting the value) and sliding expiry on real nodes: they never shorten
//! a TTL, change nothing else, and need a majority.

use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use quorate::{Bucket, Level};
use quorate_tests::{cluster::Cluster, run};

const HOUR: Duration = Duration::from_secs(3_600);

/// Returns a key's remaining TTL, in whole hours.
async fn hours_left(bucket: &Bucket, key: &'static str) -> Option<u64> {
    let end = bucket.get(key).await.unwrap()?.expires_at()?;
    Some((end.duration_since(SystemTime::now()).unwrap() + HOUR / 2).as_secs() / HOUR.as_secs())
}

async fn only_extends(bucket: &Bucket) {
    let mut watch = bucket.watch().prefix("k");
    watch.start().await.unwrap();
    bucket.put("k", "v").ttl(2 * HOUR).await.unwrap();
    let seen = bucket.get("k").await.unwrap().unwrap();
    for (ttl, left) in [(1, 2), (5, 5)] {
        assert!(bucket.touch("k", ttl * HOUR).await.unwrap());
        assert_eq!(hours_left(bucket, "k").await, Some(left));
    }
    bucket.get("k").renew(8 * HOUR).await.unwrap();
    assert_eq!(hours_left(bucket, "k").await, Some(5), "more than half is left");
    assert_eq!(bucket.get("k").renew(12 * HOUR).await.unwrap().unwrap().value().unwrap(), "v");
    while hours_left(bucket, "k").await != Some(12) {}
    bucket.delete("k").context(seen.context()).await.unwrap();
    assert!(!bucket.touch("k", HOUR).await.unwrap(), "the context from before the touches still deletes the value");
    let changes: Vec<_> = watch.take(2).map(|change| change.unwrap().value.is_some()).collect().await;
    assert_eq!(changes, [true, false]);

    bucket.put("lasting", "v").await.unwrap();
    assert!(bucket.touch("lasting", HOUR).await.unwrap() && hours_left(bucket, "lasting").await.is_none());
    bucket.put("expired", "v").expires_at(SystemTime::UNIX_EPOCH).await.unwrap();
    assert!(!bucket.touch("expired", HOUR).await.unwrap() && !bucket.touch("absent", HOUR).await.unwrap());
    bucket.put("until", "v").expires_at(SystemTime::now() + 3 * HOUR).await.unwrap();
    assert_eq!(hours_left(bucket, "until").await, Some(3));
}

#[test]
fn a_touch_extends_a_value_under_every_conflict_rule_and_needs_a_majority() {
    run(async {
        let mut cluster = Cluster::start(3);
        for rule in ["strong", "last-writer-wins"] {
            cluster.run(&["bucket", "create", rule, "--conflict-rule", rule]);
        }
        let client = cluster.client().await;
        for rule in ["siblings", "last-writer-wins", "strong"] {
            only_extends(&client.bucket(rule).level(Level::Quorum)).await;
        }

        let one = client.bucket("siblings").level(Level::One);
        one.put("session", "v").ttl(HOUR).level(Level::All).await.unwrap();
        cluster.kill(1);
        cluster.kill(2);
        let error = one.touch("session", 9 * HOUR).timeout(Duration::from_millis(300)).await.unwrap_err();
        assert!(error.retryable(), "{error}");
        // The renewal is retried for as long as the client's timeout, which the read must not wait for.
        assert!(one.get("session").renew(9 * HOUR).await.unwrap().is_some());
        assert_eq!(hours_left(&one, "session").await, Some(1));
        cluster.restart(1);
        while hours_left(&one, "session").await != Some(9) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}
