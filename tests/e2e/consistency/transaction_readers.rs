//! Tests that scans, lists, counts, index queries, feeds and watches show every acknowledged transaction and no other,
//! and that clients can't see the records of transactions.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use dynamo::{ident::RECORDS_BUCKET, layout::NodeIndex};
use futures_util::{
    StreamExt, TryStreamExt,
    future::{join, join_all},
    stream,
};
use quorate::{Bucket, Client, ConflictRule, Context, Feed, FeedEvent, Group, Level, Scanned, Transaction, buckets};
use quorate_tests::{
    cluster::{Cluster, Options},
    preload, run, skip,
};

use crate::{faults::clocks::LATER, in_process::until};

const PATIENT: Duration = Duration::from_secs(60);
const ORDER: &str = r#"{"status": "open"}"#;
const OLD_KEYS: usize = 100;

/// A plain key or an item, by whether it is an item and by its name.
type Names = BTreeSet<(bool, String)>;

/// A strong bucket with an index and a feed. Each name is used for a plain key and for an item of one group.
struct Shop {
    db: Client,
    orders: Bucket,
    group: Group,
}

impl Shop {
    async fn open(db: Client) -> Self {
        let ensure = db.ensure_bucket("orders").conflict_rule(ConflictRule::Strong);
        let orders = ensure.feed(Duration::from_secs(3_600)).index("status", ["status"]).await.unwrap();
        Self { group: orders.group("g"), orders, db }
    }

    async fn fill(&self) -> Names {
        let names = || (0..OLD_KEYS).map(old);
        for bucket in [&self.orders, &*self.group] {
            bucket.put_many(names().map(|name| (name, ORDER))).await.unwrap();
        }
        names().flat_map(both).collect()
    }

    fn rename(&self, from: &str, to: &str) -> Transaction {
        let rename = |transaction: Transaction, bucket: &Bucket| {
            transaction.delete(bucket, from.to_owned()).put(bucket, to.to_owned(), ORDER)
        };
        rename(rename(self.db.transaction(), &self.orders), &self.group)
    }

    /// What each reader shows, and what the counts are. They all begin at once, so that each meets the intents.
    async fn read(&self, feed: &mut Follower) -> (Vec<(&'static str, Names)>, [u64; 2]) {
        let (scan, query) = (|| self.orders.scan().with_groups(), || self.orders.index("status").query().equal("open"));
        let streams = [
            ("scan", scan().boxed()),
            ("scan with values", scan().values().boxed()),
            ("export", scan().export().boxed()),
            ("scan of all buckets", self.db.scan_all().level(Level::Quorum).boxed()),
            ("query", query().stream().boxed()),
        ];
        let scans =
            join_all(streams.map(async |(reader, stream)| {
                (reader, stream.map_ok(|key| name_of(&key)).try_collect().await.unwrap())
            }));
        let list = self.group.list().stream().map_ok(|item| name_of(&item).1).try_collect::<Vec<_>>();
        let counts = async { join(self.group.count(), query().count()).await };
        let (mut shown, list, (items, matches), ()) = tokio::join!(scans, list, counts, feed.catch_up());
        shown.extend([("list", list.unwrap().into_iter().flat_map(both).collect()), ("feed", feed.names.clone())]);
        (shown, [2 * items.unwrap(), matches.unwrap()])
    }
}

/// A copy of the bucket's names that follows its feed.
struct Follower {
    feed: Feed,
    names: Names,
}

impl Follower {
    async fn start(shop: &Shop) -> Self {
        let mut follower = Self { feed: shop.orders.changes().existing(true), names: Names::new() };
        follower.catch_up().await;
        follower
    }

    async fn catch_up(&mut self) {
        loop {
            match self.feed.next().await.unwrap().unwrap() {
                FeedEvent::Change(change) => {
                    let name = (change.group.is_some(), text(&change.key));
                    assert!(name.1 != "ghost" || change.found.is_none(), "a failed transaction's value");
                    if change.found.is_some() {
                        self.names.insert(name)
                    } else {
                        self.names.remove(&name)
                    };
                }
                FeedEvent::Reset => self.names.clear(),
                FeedEvent::CaughtUp => return,
                _ => {}
            }
        }
    }
}

fn old(number: usize) -> String {
    format!("old{number:03}")
}

fn new(number: usize) -> String {
    format!("new{number:03}")
}

fn both(name: String) -> [(bool, String); 2] {
    [(false, name.clone()), (true, name)]
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn name_of(key: &Scanned) -> (bool, String) {
    (key.name().group.is_some(), text(key.name().key))
}

fn apply_rename(names: &mut Names, number: usize) {
    names.retain(|(_, name)| *name != old(number));
    names.extend(both(new(number)));
}

#[track_caller]
fn assert_shown((shown, counts): (Vec<(&str, Names)>, [u64; 2]), expected: &Names) {
    for (reader, names) in shown {
        let wrong: Vec<_> = names.symmetric_difference(expected).collect();
        assert!(wrong.is_empty(), "{reader}: {wrong:?}");
    }
    assert_eq!(counts, [expected.len() as u64; 2]);
}

#[test]
fn readers_show_each_commit_at_once_while_other_transactions_fail() {
    const COMMITS: usize = 2;
    let cluster = Cluster::start(3);
    run(async {
        let shop = Shop::open(cluster.patient_client(PATIENT).await).await;
        let (mut expected, mut feed) = (shop.fill().await, Follower::start(&shop).await);
        let mut watch = shop.db.watch_all();
        watch.start().await.unwrap();
        let is_done = AtomicBool::new(false);
        let fail = async {
            while !is_done.load(Ordering::Relaxed) {
                let doomed = shop.rename(&old(50), "ghost").check(&shop.orders, old(51), &Context::ABSENT);
                assert_eq!(doomed.commit().await.unwrap_err().code(), "conflict");
            }
        };
        let succeed = async {
            for number in 0..COMMITS {
                shop.rename(&old(number), &new(number)).commit().await.unwrap();
                apply_rename(&mut expected, number);
                assert_shown(shop.read(&mut feed).await, &expected);
            }
            is_done.store(true, Ordering::Relaxed);
        };
        join(fail, succeed).await;

        let mut awaited: Names = (0..COMMITS).flat_map(|number| [old(number), new(number)]).flat_map(both).collect();
        while !awaited.is_empty() {
            let change = watch.next().await.unwrap().unwrap();
            let name = (change.group.is_some(), text(&change.key));
            assert_eq!(change.bucket, "orders");
            if change.value.is_some() == expected.contains(&name) {
                awaited.remove(&name);
            } else {
                // An owner that lags makes a round propose the old version again.
                assert!(awaited.contains(&name), "{change:?}");
            }
        }

        shop.rename(&old(COMMITS), "zzz").commit().await.unwrap();
        assert_eq!(shop.group.trim(1).await.unwrap(), OLD_KEYS as u64 - 1);
        assert!(shop.group.get("zzz").await.unwrap().is_some());
        shop.db.transaction().put(&shop.orders, "last", ORDER).commit().await.unwrap();
        shop.db.empty_bucket("orders").await.unwrap();
        assert_shown(shop.read(&mut feed).await, &Names::new());
    });
}

#[test]
fn readers_agree_on_the_transactions_that_a_crash_of_all_nodes_has_interrupted() {
    let mut cluster = Cluster::start(3);
    run(async {
        let shop = Shop::open(cluster.patient_client(PATIENT).await).await;
        let (mut expected, mut feed) = (shop.fill().await, Follower::start(&shop).await);
        let writer = Shop::open(cluster.patient_client(PATIENT).await).await;
        let rename = async |number| writer.rename(&old(number), &new(number)).commit().await.map(|()| number);
        let mut commits = stream::iter(0..OLD_KEYS).map(rename).buffer_unordered(16);
        let acknowledged: Vec<usize> = commits.by_ref().take(20).try_collect().await.unwrap();
        (0..3).for_each(|node| cluster.pause(node));
        (0..3).for_each(|node| cluster.kill(node));
        drop(commits);
        writer.db.close().await;
        (0..3).for_each(|node| cluster.spawn(node));
        (0..3).for_each(|node| cluster.node_mut(node).wait_until_listening());

        let shown = shop.read(&mut feed).await;
        for number in 0..OLD_KEYS {
            match shop.orders.get(new(number)).await.unwrap() {
                Some(_) => apply_rename(&mut expected, number),
                None => assert!(!acknowledged.contains(&number), "{number} is lost"),
            }
        }
        assert_shown(shown, &expected);
    });
}

#[test]
fn a_watch_has_an_event_for_each_committed_write_and_for_nothing_else() {
    let cluster = Cluster::start(1);
    run(async {
        let Shop { db, orders, .. } = Shop::open(cluster.patient_client(PATIENT).await).await;
        orders.put_many(["checked", "kept", "replaced", "deleted"].map(|key| (key, "1"))).await.unwrap();
        let checked = orders.get("checked").await.unwrap().unwrap();
        let mut watch = db.watch_all();
        watch.start().await.unwrap();

        let failing = db.transaction().put(&orders, "ghost", "2").delete(&orders, "kept");
        failing.check(&orders, "checked", &Context::ABSENT).commit().await.unwrap_err();
        let writes = db.transaction().put(&orders, "replaced", "2").delete(&orders, "deleted");
        writes.increment(&orders, "added", 3).check(&orders, "checked", checked.context()).commit().await.unwrap();
        assert_eq!(buckets::count(&db, None, |_, _| ()).await.unwrap().keys(), 4);
        // It waits for every intent.
        orders.scan().try_for_each(async |_| Ok(())).await.unwrap();
        orders.put("end", "4").await.unwrap();

        let mut events = Vec::new();
        while !events.iter().any(|event: &String| event.starts_with("end")) {
            let change = watch.next().await.unwrap().unwrap();
            events.push(format!("{}={}", text(&change.key), text(&change.value.unwrap_or_default())));
        }
        events.sort();
        assert_eq!(events, ["added=3", "deleted=", "end=4", "replaced=2"]);
    });
}

#[test]
fn the_records_of_transactions_are_hidden_and_are_reaped_when_they_have_expired() {
    const COMMITS: u64 = 20;
    let mut cluster = Cluster::start_with(&Options::default().set(&["log.slow_ms=1"]));
    let records = async |db: &Client| {
        let statuses = join_all((0..3).map(|node| db.status(NodeIndex(node)))).await;
        statuses.into_iter().map(|status| status.unwrap().keys).max().unwrap()
    };
    let stored = run(async {
        let Shop { db, orders, .. } = Shop::open(cluster.patient_client(PATIENT).await).await;
        let hot_keys = async |begins| {
            let reports = join_all((0..3).map(async |node| db.node(NodeIndex(node)).hot_keys(begins).await)).await;
            let keys = reports.into_iter().flat_map(|report| report.unwrap().keys);
            keys.map(|hot| (hot.bucket, text(&hot.key), hot.writes > 0)).collect::<BTreeSet<_>>()
        };
        hot_keys(true).await;
        for _ in 0..COMMITS {
            let count = db.transaction().increment(&orders, "sold", 1).check(&orders, "closed", &Context::ABSENT);
            count.commit().await.unwrap();
        }
        let expected =
            [("closed", false), ("sold", true)].map(|(key, is_write)| ("orders".into(), key.into(), is_write));
        assert_eq!(hot_keys(false).await, expected.into());

        let hidden = db.bucket(RECORDS_BUCKET);
        assert_eq!(hidden.get([0_u8; 16].to_vec()).await.unwrap_err().code(), "forbidden");
        assert_eq!(hidden.put([0_u8; 16].to_vec(), "x").await.unwrap_err().code(), "forbidden");
        db.transaction().put(&hidden, [0_u8; 16].to_vec(), "x").commit().await.unwrap_err();
        let all: Vec<_> = db.scan_all().level(Level::Quorum).map_ok(|key| key.key).try_collect().await.unwrap();
        assert_eq!(all, ["sold"]);
        records(&db).await
    });
    assert!(stored > COMMITS);
    for report in
        [&["slow", "--count", "999"][..], &["bucket", "list"], &["disk"], &["top", "--largest"], &["kv", "dump"]]
    {
        let ran = cluster.run(report).expect(0);
        assert!(ran.text().contains("orders") && !ran.text().contains(RECORDS_BUCKET), "{report:?}: {}", ran.text());
    }

    (0..3).for_each(|node| assert!(cluster.stop(node).success()));
    let dump = cluster.run_on(&["kv", "dump", "--data"], &[cluster.data(0)]).expect(0);
    assert_eq!(dump.text().lines().filter(|line| line.contains("\"key")).count(), 1, "{}", dump.text());
    let Some(library) = preload(cluster.folder(), LATER) else {
        return skip("the expiry of records: no C compiler on this machine");
    };
    for node in 0..3 {
        cluster.node_mut(node).variables = vec![("LD_PRELOAD".to_owned(), library.clone())];
        cluster.spawn(node);
    }
    (0..3).for_each(|node| cluster.node_mut(node).wait_until_listening());
    run(async {
        let db = cluster.patient_client(PATIENT).await;
        until(async || {
            cluster.command(&["reap", "--yes"]).output().unwrap();
            records(&db).await <= stored - COMMITS
        })
        .await;
    });
}
