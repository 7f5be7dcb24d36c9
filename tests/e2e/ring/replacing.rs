//! Tests that a put without a causal context at `quorum` overwrites every version that a majority had before it began,
//! whichever replica coordinates it. That includes a replica that was just down, or has just become an owner of the
//! key.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate::{Client, Level};
use quorate_tests::{
    cluster::{Cluster, Options},
    run,
};

async fn client(cluster: &Cluster) -> Client {
    let client = Client::builder().endpoints(&cluster.endpoints()).timeout(Duration::from_secs(20));
    client.connect().await.expect("the client connects")
}

/// Counts the keys that have siblings (concurrent values).
async fn conflicts(db: &Client, keys: impl Iterator<Item = String>) -> usize {
    let found = db.get_many(keys).level(Level::Quorum).return_errors().await;
    found.into_iter().filter(|found| found.as_ref().expect("a read").as_ref().expect("a value").is_conflict()).count()
}

#[test]
fn a_node_that_was_away_replaces_what_was_written_meanwhile() {
    run(async {
        const KEYS: usize = 1_500;
        let mut cluster = Cluster::start(3);
        let db = client(&cluster).await;
        cluster.kill(0);
        let entries = |round: usize| (0..KEYS).map(move |at| (format!("key-{at}"), format!("{round}")));
        for stored in db.put_many(entries(1)).level(Level::Quorum).return_errors().await {
            stored.expect("two of three are a majority");
        }
        cluster.restart(0);
        // A new client connects to the restarted node at once, which then coordinates a third of the keys.
        let other = client(&cluster).await;
        for stored in other.put_many(entries(2)).level(Level::Quorum).return_errors().await {
            assert_eq!(stored.expect("a put").siblings, 1, "it stands beside what it should have replaced");
        }
        assert_eq!(conflicts(&other, (0..KEYS).map(|at| format!("key-{at}"))).await, 0);
    });
}

#[test]
#[ignore = "long"]
fn more_owners_under_load_leave_no_siblings() {
    run(async {
        let cluster = Cluster::start_with(&Options { replicas: 2, ..Options::default() });
        let (ended, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (mut writers, keys) = (Vec::new(), quorate_tests::scaled(400) as usize);
        for writer in 0..8 {
            let (db, ended, written) = (client(&cluster).await, Arc::clone(&ended), Arc::clone(&written));
            // Each writer has keys of its own, so that two puts of one key never overlap.
            writers.push(tokio::spawn(async move {
                let mut round = 0_usize;
                while !ended.load(Ordering::Relaxed) {
                    let key = format!("{writer}-{}", round % keys);
                    db.put(&key, format!("{round}")).level(Level::Quorum).await.expect("no put fails for a change");
                    written.fetch_add(1, Ordering::Relaxed);
                    round += 1;
                    quorate_tests::think().await;
                }
                round.min(keys)
            }));
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        tokio::task::block_in_place(|| {
            for [what, count] in [["replicas", "3"], ["replicas", "2"], ["partitions", "512"], ["replicas", "3"]] {
                cluster.ask(&["ring", "stage", what, count]);
                cluster.change_ring();
            }
        });
        ended.store(true, Ordering::Relaxed);
        let mut stored = 0;
        for writer in writers {
            stored += writer.await.expect("a writer ends well");
        }
        let db = client(&cluster).await;
        let rounds = written.load(Ordering::Relaxed);
        let keys = (0..8).flat_map(|writer| (0..keys).map(move |at| format!("{writer}-{at}")));
        let found = db.get_many(keys).level(Level::Quorum).return_errors().await;
        let found: Vec<_> = found.into_iter().filter_map(|found| found.expect("a read")).collect();
        assert_eq!(found.len(), stored, "keys are lost");
        let conflicts = found.iter().filter(|found| found.is_conflict()).count();
        assert_eq!(conflicts, 0, "of {} keys, after {rounds} puts", found.len());
    });
}
