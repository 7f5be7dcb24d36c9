//! Tests for read-your-writes sessions on real nodes: a replica that was down returns stale values, but a session never
//! exposes them.

use std::time::{Duration, Instant};

use quorate::{Bucket, Client, Level, Session};
use quorate_tests::{TEST_TIMEOUT, cluster::Cluster, run};

const KEYS: usize = 200;

async fn client(cluster: &Cluster) -> Client {
    let builder = Client::builder().endpoints(&cluster.endpoints()).timeout(Duration::from_secs(60)).attempts(10_000);
    builder.connect().await.expect("the client connects")
}

/// Keys whose first owner is this node, so that reads with `n = 1` query only it.
async fn keys_of(bucket: &Bucket, node: &str) -> Vec<String> {
    let mut keys = Vec::new();
    for number in 0.. {
        let key = format!("key-{number}");
        if bucket
            .explain(key.clone())
            .await
            .expect("the ring is known")
            .owners
            .first()
            .is_some_and(|first| first.name == node)
        {
            keys.push(key);
        }
        if keys.len() == KEYS {
            break;
        }
    }
    keys
}

/// Counts the keys that have this value when they are read from a single owner.
async fn count(bucket: &Bucket, keys: &[String], value: &str) -> usize {
    let found = bucket.get_many(keys.to_vec()).level(Level::One).n(1).return_errors().await;
    let has_value = |found: &&Result<Option<quorate::Found>, quorate::Error>| {
        let found = found.as_ref().expect("the owners answer").as_ref().expect("the key was written");
        found.value().expect("nobody else writes") == value
    };
    found.iter().filter(has_value).count()
}

#[test]
fn an_owner_that_was_away_does_not_take_anything_back() {
    run(async {
        let cluster = Cluster::start(3);
        let (writer, reader) = (client(&cluster).await, client(&cluster).await);
        let plain = reader.bucket("b");
        let keys = keys_of(&plain, "n1").await;
        let (began, mut round, mut old) = (Instant::now(), 0, 0);
        // The test can't control how soon the hints are delivered.
        while old == 0 {
            assert!(began.elapsed() < TEST_TIMEOUT, "the owner is never behind");
            round += 1;
            let session = Session::new();
            let write = |value: String, level| {
                let entries: Vec<_> = keys.iter().map(|key| (key.clone(), value.clone())).collect();
                writer.bucket("b").session(&session).put_many(entries).level(level).return_errors()
            };
            let stored = write(format!("before {round}"), Level::All).await;
            assert!(stored.iter().all(Result::is_ok));
            cluster.pause(0);
            let stored = write(format!("after {round}"), Level::Quorum).await;
            assert!(stored.iter().all(Result::is_ok));
            cluster.resume(0);

            let elsewhere = Session::from_token(&session.token()).expect("it is a token");
            let new = format!("after {round}");
            let (shown, of_anybody) = futures_util::future::join(
                count(&plain.clone().session(&elsewhere), &keys, &new),
                count(&plain, &keys, &new),
            )
            .await;
            assert_eq!(shown, KEYS, "the session shows what is old");
            old = KEYS - of_anybody;
        }
        println!("in round {round}, {old} of {KEYS} reads without a session were old");
    });
}
