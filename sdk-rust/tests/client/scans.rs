//! Tests for scans: read-ahead, scans of one segment (hash range), and owners whose key lists are incomplete or
//! misleading.

use std::time::{Duration, Instant};

use dynamo::{
    layout::ConflictRule,
    operation::{Outcome, Reply, Sibling, value_hash},
};
use futures_util::{StreamExt, TryStreamExt};
use quorate::{Client, Id, Level, Scan, Segment};
use schema::convert::{ScanKey, ScanPage};

use crate::support::{Cluster, TEST_TIMEOUT, run};

/// The fake cluster has 64 partitions.
const BITS: u8 = 6;

fn scan_calls(cluster: &Cluster) -> usize {
    cluster.nodes.iter().map(|node| *node.control.scan_calls.lock().unwrap()).sum()
}

fn keys_in(partition: u32) -> impl Iterator<Item = String> {
    let keys = (0..u32::MAX).map(|number| number.to_string());
    keys.filter(move |key| Id::of(b"default", key.as_bytes()).prefix(BITS) == partition)
}

async fn client_with(cluster: &Cluster, keys: impl Iterator<Item = String>) -> Client {
    let db = cluster.client().await;
    db.put_many(keys.map(|key| (key, "v"))).await.unwrap();
    db
}

async fn cursors(scan: Scan) -> Vec<String> {
    scan.map_ok(|key| key.cursor()).try_collect().await.unwrap()
}

#[test]
fn later_partitions_are_requested_before_they_are_needed_and_only_once() {
    let cluster = Cluster::start(3);
    run(async {
        let db = client_with(&cluster, keys_in(20).take(1)).await;
        let mut scan = db.scan().level(Level::Quorum);
        scan.next().await.unwrap().unwrap();
        let began = Instant::now();
        while scan_calls(&cluster) < 2 << BITS {
            assert!(began.elapsed() < TEST_TIMEOUT, "the scan does not read ahead");
            std::thread::sleep(Duration::from_millis(1));
        }
        assert!(scan.next().await.is_none());
        assert_eq!(scan_calls(&cluster), 2 << BITS);
    });
}

#[test]
fn a_small_first_page_reads_only_the_partitions_that_it_needs() {
    let cluster = Cluster::start(3);
    run(async {
        let db = client_with(&cluster, (0..20).flat_map(|partition| keys_in(partition).take(2))).await;
        assert_eq!(cursors(db.scan().level(Level::Quorum).limit(10)).await.len(), 10);
        assert_eq!(scan_calls(&cluster), 2 * 5);
    });
}

#[test]
fn keys_before_an_unreachable_partition_are_returned_before_its_error() {
    let cluster = Cluster::start(8);
    run(async {
        let db = client_with(&cluster, (0..8).flat_map(|partition| keys_in(partition).take(1))).await;
        // Node 7 owns no partition before number 5.
        *cluster.node(7).control.scan_fails.lock().unwrap() = true;
        let results: Vec<bool> = db.scan().level(Level::All).map(|key| key.is_ok()).collect().await;
        assert_eq!(results, [true, true, true, true, true, false]);
    });
}

#[test]
fn segments_read_only_their_partitions_and_add_up_to_the_whole_scan() {
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.client().await;
        let scan = |index, total| db.scan().level(Level::One).segment(Segment::new(index, total).unwrap());
        assert!(cursors(scan(1, 4)).await.is_empty());
        assert_eq!(scan_calls(&cluster), 16);
        client_with(&cluster, (0..300).map(|key| key.to_string())).await;
        let whole = cursors(db.scan()).await;
        assert!(whole.len() == 300 && whole.is_sorted());
        for total in [3, 100] {
            let mut joined = Vec::new();
            for index in 0..total {
                joined.extend(cursors(scan(index, total)).await);
            }
            assert_eq!(joined, whole);
        }
        assert_eq!(cursors(scan(2, 3).after(&whole[290])).await, whole[291..]);
        assert_eq!(scan(0, 3).after(&whole[290]).next().await.unwrap().unwrap_err().code(), "invalid_request");
    });
}

#[test]
fn an_owner_that_takes_over_another_list_does_not_count_twice() {
    let cluster = Cluster::start(3);
    run(async {
        let key = keys_in(0).next().unwrap();
        let owners = cluster.owners(&key);
        let db = client_with(&cluster, [key].into_iter()).await;
        let script = |owner: usize, from: &[u8], to: &[u8], unreadable| {
            let page = ScanPage { keys: Vec::new(), cursor: to.to_vec().into(), unreadable };
            cluster.node(owners[owner]).control.scan_pages.lock().unwrap().insert(from.to_vec(), page);
        };
        let (before, mut after) = ([0; 32], [0xff; 32]);
        after[0] = 0xff >> BITS;
        // The first owner missed the write, and has a damaged record after it.
        script(0, &[], &after, 0);
        script(0, &before, &after, 0);
        script(0, &after, &[], 1);
        // The second owner's copy is damaged, so only the third can list the key.
        script(1, &[], &before, 0);
        script(1, &before, &[], 1);
        let scan = db.scan().level(Level::Quorum).segment(Segment::new(0, 1 << BITS).unwrap());
        assert_eq!(cursors(scan).await.len(), 1);
    });
}

#[test]
fn an_export_takes_a_listed_value_only_if_a_quorum_has_the_same_record() {
    let cluster = Cluster::start(3);
    run(async {
        let key = keys_in(0).next().unwrap();
        let owners = cluster.owners(&key);
        let db = client_with(&cluster, [key.clone()].into_iter()).await;
        let stored = db.get(key.clone()).await.unwrap().unwrap().into_value().unwrap();
        let hash = value_hash(b"listed");
        for (digests, hash, expected) in [
            ([Some(7), Some(7)], hash, &b"listed"[..]),
            ([Some(7), Some(8)], hash, &stored),
            ([Some(7), None], hash, &stored),
            ([Some(0), Some(0)], hash, &stored),
            ([Some(7), Some(7)], hash + 1, &stored),
        ] {
            let siblings = vec![Sibling { value: "listed".into(), value_bytes: 6, clock: 1, hash, expires: 0 }];
            let outcome = Outcome::Found { siblings, context: Default::default() };
            let result = Some(Box::new(Reply { outcome, receipt: Default::default() }));
            let first = ScanKey {
                bucket: "default".into(),
                key: key.clone().into(),
                siblings: 1,
                result,
                ..ScanKey::default()
            };
            for (owner, digest) in owners.iter().zip(digests) {
                let keys = digest.map(|digest| ScanKey { digest, ..first.clone() }).into_iter().collect();
                let page = ScanPage { keys, ..ScanPage::default() };
                cluster.node(*owner).control.scan_pages.lock().unwrap().insert(Vec::new(), page);
            }
            let mut scan = db.scan().export().level(Level::Quorum).segment(Segment::new(0, 1 << BITS).unwrap());
            let found = scan.next().await.unwrap().unwrap().found.unwrap();
            assert_eq!(found.value().unwrap(), expected, "{digests:?}");
        }
    });
}

#[test]
fn a_scan_at_level_one_reads_the_keys_of_lww_buckets_only() {
    let cluster = Cluster::start(1);
    let control = &cluster.node(0).control;
    control.layout.lock().unwrap().buckets.entry("lww".to_owned()).or_default().conflict_rule =
        ConflictRule::LastWriterWins;
    // The owner lists keys that a read does not find.
    let key =
        |bucket: &'static str| ScanKey { bucket: bucket.into(), key: "k".into(), siblings: 1, ..ScanKey::default() };
    let page = ScanPage { keys: vec![key("lww"), key("plain")], ..ScanPage::default() };
    control.scan_pages.lock().unwrap().insert(Vec::new(), page);
    run(async {
        let first = cluster.client().await.scan_all().level(Level::One).next().await;
        assert_eq!(first.unwrap().unwrap().bucket, "plain");
    });
}
