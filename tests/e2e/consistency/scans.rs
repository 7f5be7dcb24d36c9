//! Tests for client scans while replicas are down or hold corrupt records: either every key is listed, or an error
//! explains why not.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::TryStreamExt;
use quorate::{Client, Error, Level};
use schema::convert::{self, Scan};

use crate::in_process::{Cluster, local};

/// Number of test keys: about eight per partition.
const KEYS: usize = 2_000;

async fn client(cluster: &Cluster) -> Client {
    let endpoints: Vec<_> = cluster.addresses.iter().map(ToString::to_string).collect();
    Client::builder().endpoints(&endpoints.join(",")).timeout(Duration::from_secs(60)).connect().await.unwrap()
}

fn key(at: usize) -> String {
    format!("key-{at:04}")
}

async fn fill(db: &Client) {
    let entries = (0..KEYS).map(|at| (key(at), format!("the value of number {at:04}")));
    db.put_many(entries).level(Level::All).await.unwrap();
}

async fn keys(db: &Client, level: Level) -> Result<BTreeSet<String>, Error> {
    let scanned: Vec<_> = db.scan().level(level).try_collect().await?;
    let count = scanned.len();
    let keys: BTreeSet<String> =
        scanned.into_iter().map(|scanned| String::from_utf8(scanned.key.to_vec()).unwrap()).collect();
    assert_eq!(keys.len(), count, "a key was listed twice");
    Ok(keys)
}

fn all_keys() -> BTreeSet<String> {
    (0..KEYS).map(key).collect()
}

/// Damages the values of these keys in a node's files; the node must not be running.
fn damage(cluster: &Cluster, node: usize, damaged: impl Iterator<Item = usize>) {
    const NEEDLE: &[u8] = b"the value of number ";
    let mut missing: BTreeSet<usize> = damaged.collect();
    let wanted = missing.clone();
    for path in data_files(&cluster.directory.path().join(format!("n{node}"))) {
        let mut bytes = fs::read(&path).unwrap();
        let places: Vec<usize> =
            bytes.windows(NEEDLE.len()).enumerate().filter(|(_, it)| *it == NEEDLE).map(|(at, _)| at).collect();
        for at in places {
            let digits = &bytes[at + NEEDLE.len()..at + NEEDLE.len() + 4];
            let number: Option<usize> = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
            if let Some(number) = number.filter(|number| wanted.contains(number)) {
                missing.remove(&number);
                bytes[at + 4] ^= 0x10;
            }
        }
        fs::write(path, bytes).unwrap();
    }
    assert!(missing.is_empty(), "{} values were not found in the node's files", missing.len());
}

fn data_files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let (directories, files): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    let data = files.into_iter().filter(|path| path.file_name().is_some_and(|name| name == "data.mdb"));
    data.chain(directories.iter().flat_map(|directory| data_files(directory))).collect()
}

/// A cluster with all keys, where the second node has damaged some of them.
async fn damaged() -> (Cluster, Client) {
    let mut cluster = Cluster::start(3);
    let db = client(&cluster).await;
    fill(&db).await;
    cluster.end_node(1);
    damage(&cluster, 1, (0..KEYS).step_by(10));
    cluster.start_node(1);
    (cluster, db)
}

#[test]
fn what_one_owner_cannot_verify_is_told_by_another() {
    local(async {
        let (cluster, db) = damaged().await;
        cluster.settle(0).await;
        // First: what is read is rebuilt, and then there is nothing to complain about.
        let Err(error) = keys(&db, Level::All).await else { panic!("damage went unnoticed") };
        assert!(matches!(error, Error::Corrupt(_)), "{error}");
        assert!(error.message().contains("n1") && error.message().contains("repair"), "{error}");
        for level in [Level::One, Level::Available, Level::Quorum] {
            assert!(keys(&db, level).await.unwrap() == all_keys(), "keys are missing at {level:?}");
        }
    });
}

#[test]
fn where_too_few_owners_can_verify_their_records_a_scan_ends_with_an_error() {
    local(async {
        let (mut cluster, db) = damaged().await;
        cluster.end_node(2);
        cluster.end_node(0);
        cluster.start_node(0);
        // One owner is whole: enough at `one`, too few for the keys that the other can't verify where two must answer.
        assert!(keys(&db, Level::One).await.unwrap() == all_keys());
        for level in [Level::Available, Level::Quorum] {
            let error = keys(&db, level).await.unwrap_err();
            assert!(matches!(error, Error::Corrupt(_)), "{error}");
        }
    });
}

#[test]
fn owners_whose_damage_lies_elsewhere_make_a_whole_together() {
    local(async {
        let mut cluster = Cluster::start(3);
        let db = client(&cluster).await;
        fill(&db).await;
        for node in 0..3 {
            cluster.end_node(node);
            damage(&cluster, node, (node..KEYS).step_by(9));
            cluster.start_node(node);
            cluster.settle(node).await;
        }
        assert!(keys(&db, Level::One).await.unwrap() == all_keys());
    });
}

#[test]
fn a_scan_needs_as_many_owners_as_its_level_says_on_empty_buckets_too() {
    local(async {
        let mut cluster = Cluster::start(3);
        let db = client(&cluster).await;
        let empty = BTreeSet::new();
        assert!(keys(&db, Level::All).await.unwrap() == empty);
        cluster.end_node(2);
        assert!(keys(&db, Level::Quorum).await.unwrap() == empty);
        assert!(keys(&db, Level::All).await.is_err());
        cluster.end_node(1);
        assert!(keys(&db, Level::Available).await.is_err());
        assert!(keys(&db, Level::One).await.unwrap() == empty);
        assert!(keys(&db, Level::Quorum).await.is_err());
    });
}

#[test]
fn an_export_has_the_values_of_a_scan_and_gets_only_those_that_no_page_holds() {
    local(async {
        let cluster = Cluster::start(3);
        let db = client(&cluster).await;
        let bucket = db.bucket("default").level(Level::All);
        bucket.put_many((0..100).map(|at| (key(at), key(at + 1)))).await.unwrap();
        bucket.group("g").put("item", "v").await.unwrap();
        bucket.put(key(1), "sibling").as_sibling().await.unwrap();
        bucket.delete(key(2)).await.unwrap();
        bucket.put(key(3), vec![7; 1 << 20]).await.unwrap();
        let values = async |scan: quorate::Scan| -> Vec<_> {
            let keys = scan.level(Level::Quorum).map_ok(|key| (key.key, key.found.unwrap()));
            keys.try_collect().await.unwrap()
        };
        let (read, exported) = (values(db.scan_all().values()).await, values(db.scan_all().export()).await);
        assert_eq!((read.len(), exported.len()), (100, 100));
        for ((key, read), (exported_key, exported)) in read.iter().zip(&exported) {
            assert_eq!((key, read.siblings()), (exported_key, exported.siblings()));
        }
        let got = exported.iter().filter(|(_, found)| !found.receipt().answered.is_empty());
        assert_eq!(got.map(|(key, _)| &key[..]).collect::<Vec<_>>(), [key(3).as_bytes()]);
    });
}

#[test]
fn a_node_sends_only_keys_with_the_prefix_and_bounds_its_walk() {
    local(async {
        let cluster = Cluster::start(1);
        let db = client(&cluster).await;
        // More records in one partition than a page walks.
        let group = db.group("g");
        group.put_many((0..1_100).map(|at| (key(at), "v"))).await.unwrap();
        let (raw, partition) = (cluster.client(0).await, group.explain("any").await.unwrap().partition);
        let ask = async |scan: &Scan| {
            let mut request = raw.kv.scan_request();
            convert::encode_scan(request.get().init_request(), scan);
            convert::decode_scan_page(request.send().promise.await.unwrap().get().unwrap().get_reply().unwrap())
        };
        let mut scan = Scan { partition, limit: 1_000, prefix: key(7).into(), with_groups: true, ..Scan::default() };
        let mut sizes = Vec::new();
        while sizes.is_empty() || !scan.cursor.is_empty() {
            let page = ask(&scan).await.unwrap();
            sizes.push(page.keys.len());
            scan.cursor = page.cursor;
        }
        assert!(sizes.len() > 1 && sizes.iter().sum::<usize>() == 1, "{sizes:?}");
        let found: Vec<_> = db.scan_all().prefix(key(7)).try_collect().await.unwrap();
        assert_eq!(found.iter().map(|found| found.name().key).collect::<Vec<_>>(), [key(7).as_bytes()]);

        // A released client sets neither field.
        let released = Scan { partition, limit: 1_000, ..Scan::default() };
        assert_eq!(ask(&released).await.unwrap_err().code, dynamo::operation::ErrorCode::Unsupported);
        assert_eq!(ask(&Scan { bucket: Some("default".into()), ..released }).await.unwrap().keys, []);
    });
}

#[test]
#[ignore = "long"]
fn an_owner_with_a_damaged_item_does_not_count_for_a_list() {
    local(async {
        let mut cluster = Cluster::start(3);
        let group = client(&cluster).await.group("g");
        let entries = (0..50).map(|at| (key(at), format!("the value of number {at:04}")));
        group.put_many(entries).level(Level::All).await.unwrap();
        let first = usize::from(group.explain("any").await.unwrap().owners[0].node.0);
        (0..3).for_each(|node| cluster.end_node(node));
        damage(&cluster, first, [7].into_iter());
        cluster.start_node(first);
        let list = group.list().level(Level::One);
        let error = list.clone().timeout(Duration::from_secs(3)).await.unwrap_err();
        assert!(matches!(error, Error::Corrupt(_)), "{error}");
        cluster.start_node((first + 1) % 3);
        assert_eq!(list.await.unwrap().items.len(), 50);
    });
}
