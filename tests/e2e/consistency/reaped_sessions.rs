//! Tests that reaping (purging tombstones) has no side effects on real nodes: read-your-writes sessions that saw a
//! reaped key keep working, and the causal contexts of other keys do not grow.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::{Bucket, Client, Held, Level, NodeIndex, Session};
use quorate_tests::{cluster::Cluster, run};

async fn has_record(client: &Client, node: u16, key: &str) -> bool {
    let inspection = client.node(NodeIndex(node)).inspect("b", key).await.unwrap();
    !matches!(inspection.held, Held::Absent)
}

/// Reaps until no owner has a record of the key.
async fn reap(cluster: &Cluster, client: &Client, key: &str) {
    while join_all((0..3).map(|node| has_record(client, node, key))).await.contains(&true) {
        cluster.run(&["reap", "--bucket", "b", key, "--yes"]);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Reads a key in a session that is resumed from this token.
async fn read(bucket: &Bucket, token: &str, key: &str) -> Option<quorate::Bytes> {
    let session = Session::from_token(token).unwrap();
    let found = bucket.clone().session(&session).get(key.to_owned()).await.unwrap();
    found.map(|found| found.into_value().unwrap())
}

#[test]
fn sessions_and_live_keys_do_not_notice_reaping() {
    run(async {
        let mut cluster = Cluster::start(3);
        let client = cluster.client().await;
        let (plain, all) = (client.bucket("b"), client.bucket("b").level(Level::All));
        let partition = plain.explain("live").await.unwrap().partition;
        let mut key = String::new();
        for number in 0.. {
            key = format!("neighbor-{number}");
            if plain.explain(key.clone()).await.unwrap().partition == partition {
                break;
            }
        }

        let [writer, reader, deleter, misser, hasty] = std::array::from_fn(|_| Session::new());
        let within = |session: &Session| plain.clone().session(session);
        for _ in 0..4 {
            // From the second round on, every session has seen a key that was reaped, and that is then written again.
            within(&writer).put(key.clone(), "v").level(Level::All).await.unwrap();
            assert!(within(&writer).get(key.clone()).await.unwrap().is_some());
            assert!(within(&reader).get(key.clone()).await.unwrap().is_some());
            assert!(within(&hasty).get(key.clone()).level(Level::One).await.unwrap().is_some());
            within(&deleter).delete(key.clone()).level(Level::All).await.unwrap();
            assert!(within(&misser).get(key.clone()).await.unwrap().is_none());
            reap(&cluster, &client, &key).await;
            for session in [&writer, &reader, &deleter, &misser, &hasty] {
                assert_eq!(read(&plain, &session.token(), &key).await, None);
            }
            all.put("live", "v").await.unwrap();
        }
        let live = all.get("live").await.unwrap().unwrap();
        // A put that is retried at another owner adds that owner's actor (writer ID). A new actor per reap would make
        // four.
        assert!(dynamo::token::covered(live.context().as_bytes()).unwrap().len() <= 3);

        cluster.kill(0);
        for session in [&writer, &reader, &deleter, &misser] {
            assert_eq!(read(&plain, &session.token(), &key).await, None);
        }
    });
}
