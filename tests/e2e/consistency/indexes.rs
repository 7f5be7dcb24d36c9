//! Tests for secondary indexes through the Rust client: queries, the life of an index, bad input, and agreement with a
//! scan while edits race and nodes fail and join.

use std::{
    collections::BTreeSet,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, SystemTime},
};

use futures_util::{TryStreamExt, future::join_all};
use quorate::{Bucket, Client, Compression, ConflictRule, Error, IndexQuery, IndexSpec, Level, Page, Scanned};
use quorate_tests::{cluster::Cluster, command::commit, run, think};
use serde_json::{Value, json};

const HOUR: Duration = Duration::from_secs(3_600);
const STATUSES: [&str; 3] = ["unpaid", "paid", "sent"];

fn key(number: usize) -> String {
    format!("{number:04}")
}

fn keys(numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    numbers.into_iter().map(key).collect()
}

fn key_of(item: &Scanned) -> String {
    String::from_utf8_lossy(item.name().key).into_owned()
}

fn values_of(item: &Scanned) -> Vec<Value> {
    let siblings = item.found.as_ref().expect("a result has its values").siblings();
    siblings.iter().map(|sibling| serde_json::from_slice(&sibling.value).unwrap()).collect()
}

fn spec(name: &str, fields: &[&str]) -> IndexSpec {
    IndexSpec { name: name.to_owned(), fields: fields.iter().map(ToString::to_string).collect(), is_grouped: false }
}

fn due() -> Vec<IndexSpec> {
    vec![spec("due", &["status", "at"])]
}

fn order(number: usize) -> Value {
    json!({"user": (["ann", "bob"][number % 2]), "status": STATUSES[number % 3], "at": number})
}

async fn fill(bucket: &Bucket, numbers: Range<usize>) {
    bucket.put_many(numbers.map(|number| (key(number), order(number).to_string()))).await.unwrap();
}

async fn put(bucket: &Bucket, key: &str, value: Value) {
    bucket.put(key.to_owned(), value.to_string()).await.unwrap();
}

fn with_status(bucket: &Bucket, status: &str) -> IndexQuery {
    bucket.index("due").query().equal(status)
}

/// Reads all pages, and checks that the count agrees with them.
async fn all(query: IndexQuery) -> Vec<String> {
    let (mut keys, mut next) = (Vec::new(), Some(String::new()));
    while let Some(after) = next {
        let page = query.clone().after(&after).await.unwrap();
        keys.extend(page.items.iter().map(key_of));
        next = page.next;
    }
    assert_eq!(query.count().await.unwrap(), keys.len() as u64, "{keys:?}");
    keys
}

async fn names(bucket: &Bucket) -> Vec<String> {
    bucket.indexes().await.unwrap().into_iter().map(|index| index.name).collect()
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Error>, code: &str) {
    let error = result.err().expect("the call fails");
    assert_eq!(error.code(), code, "{error}");
}

#[test]
fn an_index_of_a_full_bucket_is_paged_in_both_directions() {
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.client().await;
        fill(&db.bucket("orders").level(Level::Quorum), 0..300).await;
        let ensure = db.ensure_bucket("orders").index("mine", ["user", "at"]).index("due", ["status", "at"]);
        let orders = ensure.await.unwrap().level(Level::Quorum);
        assert_eq!(names(&orders).await, ["due", "mine"]);
        assert!(orders.indexes().await.unwrap().iter().all(|index| index.is_ready));

        let mine = || orders.index("mine").query();
        let first = mine().equal("ann").await.unwrap();
        assert_eq!((first.items.len(), values_of(&first.items[1])), (100, vec![order(2)]));
        let anns = || (0..150).map(|half| 2 * half);
        assert_eq!(all(mine().equal("ann").limit(40)).await, keys(anns()));
        assert_eq!(all(mine().equal("ann").limit(40).reverse()).await, keys(anns().rev()));
        assert_eq!(all(mine().equal("ann").start(8).end(14).limit(2)).await, keys([8, 10, 12]));
        assert_eq!(all(mine().equal("ann").start(8).end(14).limit(2).reverse()).await, keys([12, 10, 8]));
        assert_eq!(all(mine().equal("bob").equal(7)).await, keys([7]));
        assert_eq!(all(mine().end("b").level(Level::One)).await, keys(anns()));
        assert_eq!(mine().equal("an").await.unwrap(), Page::default());
        let streamed: Vec<_> = mine().limit(70).stream().map_ok(|item| key_of(&item)).try_collect().await.unwrap();
        assert_eq!(streamed, keys(anns().chain(anns().map(|number| number + 1))));

        put(&orders, &key(3), json!({"status": "paid", "at": 3})).await;
        orders.delete(key(6)).await.unwrap();
        assert_eq!(all(with_status(&orders, "unpaid").end(13)).await, keys([0, 9, 12]));
        assert_eq!(all(with_status(&orders, "paid").end(5)).await, keys([1, 3, 4]));
    });
}

#[test]
fn values_of_every_shape_are_indexed() {
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.client().await;
        types_have_an_order(&db).await;
        arrays_and_nested_fields_have_entries(&db).await;
        long_strings_keep_their_order(&db).await;
        a_group_index_stays_within_its_group(&db).await;
    });
}

async fn types_have_an_order(db: &Client) {
    let bucket = db.ensure_bucket("types").index("due", ["status", "at"]).await.unwrap().level(Level::Quorum);
    // The two long integers are the same as floats.
    let ascending = [
        "null",
        "false",
        "true",
        "-1e3",
        "-0.5",
        "2",
        "1e1",
        "9007199254740992",
        "9007199254740993",
        r#""10""#,
        r#""é""#,
    ];
    // The keys descend, so that their order can't stand in for that of the fields.
    for (number, at) in ascending.into_iter().rev().enumerate() {
        bucket.put(key(number), format!(r#"{{"status": "paid", "at": {at}}}"#)).await.unwrap();
    }
    put(&bucket, &key(11), json!({"status": "paid"})).await;
    bucket.put_many([("text", "paid"), ("list", r#"["paid"]"#), ("no status", r#"{"at": 2}"#)]).await.unwrap();
    assert_eq!(all(bucket.index("due").query().limit(5)).await, keys((0..12).rev()));
    assert_eq!(all(with_status(&bucket, "paid").start(0)).await, keys([5, 4, 3, 2]));
    assert_eq!(all(with_status(&bucket, "paid").end(0)).await, keys([7, 6]));
    assert_eq!(all(with_status(&bucket, "paid").equal(10.0)).await, keys([4]));
    assert_eq!(all(with_status(&bucket, "paid").equal(Value::Null)).await, keys([10]));
}

async fn arrays_and_nested_fields_have_entries(db: &Client) {
    let ensure = db.ensure_bucket("products").index("tag", ["tags"]).index("offer", ["maker.city", "parts.id"]);
    let products = ensure.await.unwrap().level(Level::Quorum);
    let maker = json!({"city": "Oslo"});
    put(&products, "mug", json!({"tags": ["red", "new", "red"], "maker": maker, "parts": [{"id": 1}, {"id": 3}]}))
        .await;
    put(&products, "pot", json!({"tags": "red", "maker": maker, "parts": {"id": 2}})).await;
    put(&products, "tea", json!({"tags": [], "maker": "Oslo"})).await;
    let tag = || products.index("tag").query();
    assert_eq!(all(tag().equal("red")).await, ["mug", "pot"]);
    assert_eq!(all(tag().limit(1)).await, ["mug", "mug", "pot"]);
    assert_eq!(all(products.index("offer").query().equal("Oslo")).await, ["mug", "pot", "mug"]);
    put(&products, "mug", json!({"tags": ["new", "blue"]})).await;
    assert_eq!(all(tag().equal("red")).await, ["pot"]);
    assert_eq!(all(tag().end("red")).await, ["mug", "mug"]);
}

async fn long_strings_keep_their_order(db: &Client) {
    let bucket = db.ensure_bucket("long").index("title", ["title"]).await.unwrap().level(Level::Quorum);
    // They differ only beyond the length of a key in the storage engine.
    let title = |number: usize| format!("{}{number}", "t".repeat(1_000));
    for number in 0..8 {
        put(&bucket, &key(7 - number), json!({"title": title(number)})).await;
    }
    let query = || bucket.index("title").query().limit(3);
    assert_eq!(all(query()).await, keys((0..8).rev()));
    assert_eq!(all(query().reverse()).await, keys(0..8));
    assert_eq!(all(query().start(title(2)).end(title(6))).await, keys([5, 4, 3, 2]));
    put(&bucket, &key(0), json!({"title": title(3)})).await;
    assert_eq!(all(query().equal(title(3))).await, keys([0, 4]));
    assert_eq!(all(query().equal(title(7))).await, keys([]));
}

async fn a_group_index_stays_within_its_group(db: &Client) {
    let shops = db.bucket("shops").level(Level::Quorum);
    fill(&shops.group("a"), 0..6).await;
    db.ensure_bucket("shops").group_index("time", ["at"]).index("due", ["status", "at"]).await.unwrap();
    fill(&shops.group("ab"), 6..12).await;
    fill(&shops, 12..15).await;
    let time = |group: &'static str| shops.group(group).index("time").query().limit(2);
    assert_eq!(all(time("a")).await, keys(0..6));
    assert_eq!(all(time("ab").end(9).reverse()).await, keys([8, 7, 6]));
    assert_eq!(time("ab").await.unwrap().items[0].key, key(6));
    assert_eq!(all(time("empty")).await, keys([]));

    let page = with_status(&shops, "unpaid").start(3).await.unwrap();
    let groups: Vec<_> = page.items.iter().map(|item| item.name().group).collect();
    assert_eq!(groups, [Some(&b"a"[..]), Some(&b"ab"[..]), Some(&b"ab"[..]), None]);
}

#[test]
fn queries_follow_every_conflict_rule_with_ttls_and_compression() {
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.client().await;
        let rules = [
            ("siblings", ConflictRule::Siblings),
            ("lww", ConflictRule::LastWriterWins),
            ("strong", ConflictRule::Strong),
        ];
        let mut buckets = Vec::new();
        for (name, rule) in rules {
            let bucket = db.ensure_bucket(name).conflict_rule(rule).compression(Compression::Zstd).await.unwrap();
            buckets.push(bucket.level(Level::Quorum));
        }
        join_all(buckets.iter().map(entries_follow_their_values)).await;

        for (bucket, keeps_both) in buckets.iter().zip([true, false]) {
            put(bucket, "raced", json!({"status": "first"})).await;
            bucket.put("raced", json!({"status": "second"}).to_string()).as_sibling().await.unwrap();
            assert_eq!(all(with_status(bucket, "first")).await.len(), usize::from(keeps_both));
            let page = with_status(bucket, "second").await.unwrap();
            assert_eq!(values_of(&page.items[0]).len(), 1 + usize::from(keeps_both));
            bucket.update("raced", |_| json!({"status": "first"}).to_string()).await.unwrap();
            assert_eq!(all(with_status(bucket, "first")).await, ["raced"]);
            assert_eq!(all(with_status(bucket, "second")).await, keys([]));
        }
    });
}

async fn entries_follow_their_values(bucket: &Bucket) {
    let compressible = |at: usize| json!({"note": "again ".repeat(500), "status": "unpaid", "at": at});
    put(bucket, "before", compressible(1)).await;
    bucket.ensure_indexes(due()).await.unwrap();
    for key in ["after", "moved", "deleted"] {
        put(bucket, key, compressible(2)).await;
    }
    put(bucket, "moved", json!({"status": "paid"})).await;
    bucket.delete("deleted").await.unwrap();

    let ttl = Duration::from_secs(2);
    let end = SystemTime::now() + ttl;
    bucket.put("touched", compressible(3).to_string()).expires_at(end).await.unwrap();
    assert!(bucket.touch("touched", HOUR).await.unwrap());
    bucket.put("expired", compressible(4).to_string()).expires_at(end).await.unwrap();
    tokio::time::sleep(ttl).await;
    assert_eq!(all(with_status(bucket, "unpaid")).await, ["before", "after", "touched"], "{}", bucket.name());
    assert_eq!(all(with_status(bucket, "paid")).await, ["moved"], "{}", bucket.name());
    assert_eq!(values_of(&with_status(bucket, "unpaid").await.unwrap().items[0]), [compressible(1)]);
}

#[test]
fn an_index_is_dropped_added_again_and_survives_a_crash() {
    let mut cluster = Cluster::start(3);
    run(async {
        let orders = cluster.client().await.bucket("orders").level(Level::All);
        orders.ensure_indexes(due()).await.unwrap();
        fill(&orders, 0..9).await;
        orders.drop_index("due").await.unwrap();
        assert_eq!(names(&orders).await, keys([]));
        assert_fails(with_status(&orders, "unpaid").await, "invalid_request");

        fill(&orders, 9..12).await;
        put(&orders, &key(0), order(1)).await;
        orders.delete(key(3)).await.unwrap();
        orders.ensure_indexes(due()).await.unwrap();
        assert_eq!(all(with_status(&orders, "unpaid")).await, keys([6, 9]));
        fill(&orders, 12..15).await;

        (0..3).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.restart(node));
        let db = cluster.client().await;
        let orders = db.bucket("orders").level(Level::All);
        assert_eq!(all(with_status(&orders, "unpaid")).await, keys([6, 9, 12]));

        orders.drop_index("due").await.unwrap();
        orders.ensure_indexes(vec![spec("due", &["user", "at"])]).await.unwrap();
        assert_eq!(all(orders.index("due").query().equal("ann").end(7)).await, keys([2, 4, 6]));
        db.drop_bucket("orders").await.unwrap();
        assert_eq!(names(&orders).await, keys([]));
    });
}

#[test]
fn bad_input_is_refused_and_stores_nothing() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let ensure = db.ensure_bucket("orders").index("due", ["status", "at"]).index("mine", ["user", "at"]);
        let orders = ensure.group_index("time", ["at"]).await.unwrap();
        fill(&orders, 0..9).await;
        bad_definitions_are_refused(&orders).await;
        bad_queries_are_refused(&orders).await;
        bad_values_are_refused(&orders).await;
    });
}

async fn bad_definitions_are_refused(orders: &Bucket) {
    let long = "f".repeat(129);
    for bad in [
        spec("", &["a"]),
        spec("a/b", &["a"]),
        spec("none", &[]),
        spec("empty", &[""]),
        spec("five", &["a", "b", "c", "d", "e"]),
        spec("long", &[&long]),
        spec("twice", &["a", "a"]),
    ] {
        assert_fails(orders.add_indexes(vec![spec("good", &["a"]), bad]).await, "invalid_request");
    }
    let ninth = (0..6).map(|number| spec(&key(number), &["a"])).collect();
    assert_fails(orders.add_indexes(ninth).await, "too_large");
    assert_fails(orders.add_indexes(vec![spec("due", &["at"])]).await, "conflict");
    assert_fails(orders.drop_index("unknown").await, "invalid_request");
    orders.add_indexes(due()).await.unwrap();
    assert_eq!(names(orders).await, ["due", "mine", "time"]);
}

async fn bad_queries_are_refused(orders: &Bucket) {
    let foreign = orders.index("mine").query().limit(1).await.unwrap().next.unwrap();
    let unpaid = || with_status(orders, "unpaid");
    for query in [
        orders.index("unknown").query(),
        orders.index("time").query(),
        orders.group("shop").index("due").query(),
        unpaid().equal(0).equal(0),
        unpaid().equal(0).start(0),
        unpaid().start(0).end("9"),
        unpaid().equal(json!([0])),
        unpaid().start(json!({"at": 0})),
        unpaid().after(&foreign),
        unpaid().after("no cursor"),
    ] {
        assert_fails(query.clone().await, "invalid_request");
        assert_fails(query.count().await, "invalid_request");
    }
    assert_fails(unpaid().limit(0).await, "invalid_request");
}

async fn bad_values_are_refused(orders: &Bucket) {
    let times = |count: usize| json!({"status": "many", "at": Vec::from_iter(0..count)});
    let combinations = json!({"status": Vec::from_iter(0..17), "at": Vec::from_iter(0..16)});
    let repeated = json!({"status": "s".repeat(1_000), "at": Vec::from_iter(0..33)});
    for value in [times(257), combinations, repeated, json!({"status": "s".repeat(1_025)})] {
        assert_fails(orders.put("bad", value.to_string()).await, "too_large");
    }
    assert_fails(orders.map("bad").put("status", "unpaid").await, "invalid_request");
    assert!(!orders.exists("bad").await.unwrap());
    put(orders, "most", times(256)).await;
    assert_eq!(with_status(orders, "many").count().await.unwrap(), 256);

    // A value that predates its index can't be refused, and must not be left out silently.
    put(orders, "old", json!({"tags": Vec::from_iter(0..257)})).await;
    orders.ensure_indexes(vec![spec("tag", &["tags"])]).await.unwrap();
    let error = orders.index("tag").query().equal(7).await.unwrap_err();
    assert!(error.code() == "invalid_request" && error.to_string().contains("old"), "{error}");
    put(orders, "old", json!({"tags": [7]})).await;
    assert_eq!(all(orders.index("tag").query().equal(7)).await, ["old"]);
}

/// The orders that the editors race for. The others, up to [`ORDERS`], never change.
const EDITED: usize = 6;
const ORDERS: usize = 60;

/// Moves orders between statuses, and deletes some, until `is_over`.
async fn edit(bucket: &Bucket, editor: usize, is_over: &AtomicBool) {
    for step in (0..usize::MAX).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let value = json!({"status": STATUSES[(step / EDITED + editor) % 3], "at": (7 * step + editor) % ORDERS});
        match (step + editor) % 5 {
            0 => drop(bucket.delete(key(step % EDITED)).await.unwrap()),
            _ => put(bucket, &key(step % EDITED), value).await,
        }
        think().await;
    }
}

async fn scan(bucket: &Bucket) -> Vec<Scanned> {
    let scanned: Vec<Scanned> = bucket.scan().values().try_collect().await.unwrap();
    assert!(scanned.len() >= ORDERS - EDITED);
    scanned
}

/// Checks that the results of each status have it, and that those from `first` on are the ones that were scanned.
async fn compare(bucket: &Bucket, scanned: &[Scanned], first: usize) -> Result<(), Error> {
    for status in STATUSES {
        let matches = |item: &&Scanned| values_of(item).iter().any(|value| value["status"] == status);
        let compared = |items: &[Scanned]| -> BTreeSet<String> {
            items.iter().filter(matches).map(key_of).filter(|name| *name >= key(first)).collect()
        };
        let results: Vec<Scanned> = with_status(bucket, status).limit(8).stream().try_collect().await?;
        assert!(results.iter().all(|item| matches(&item)), "{status}: {results:?}");
        assert_eq!(compared(&results), compared(scanned), "{status}");
    }
    Ok(())
}

/// Builds an index and runs `faults` while edits race, and then compares all keys. `faults` adds the later half of the orders.
fn while_editing(rule: ConflictRule, faults: impl FnOnce(&mut Cluster, &Bucket) + Send) {
    let mut cluster = Cluster::start(3);
    let db = run(cluster.client());
    let orders = run(db.ensure_bucket("orders").conflict_rule(rule).into_future()).unwrap().level(Level::Quorum);
    run(fill(&orders, 0..ORDERS / 2));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| run(join_all((0..3).map(|editor| edit(&orders, editor, &is_over)))));
        let faults = scope.spawn(|| {
            run(orders.ensure_indexes(due())).unwrap();
            faults(&mut cluster, &orders);
        });
        let outcome = faults.join();
        is_over.store(true, Ordering::Relaxed);
        assert!(outcome.is_ok());
    });
    run(compare(&orders, &run(scan(&orders)), 0)).unwrap();
}

fn queries_agree_while_nodes_are_killed(rule: ConflictRule) {
    while_editing(rule, |cluster, orders| {
        cluster.kill(1);
        run(fill(orders, ORDERS / 2..ORDERS));
        let scanned = run(scan(orders));
        run(compare(orders, &scanned, EDITED)).unwrap();
        // This node has missed half of the orders, and now has to be part of every majority.
        cluster.restart(1);
        cluster.kill(2);
        run(compare(orders, &scanned, EDITED)).unwrap();
    });
}

#[test]
fn queries_agree_with_a_scan_while_edits_race_and_nodes_are_killed() {
    queries_agree_while_nodes_are_killed(ConflictRule::Siblings);
}

#[test]
fn strong_queries_agree_with_a_scan_while_edits_race_and_nodes_are_killed() {
    queries_agree_while_nodes_are_killed(ConflictRule::Strong);
}

fn queries_agree_during_a_join(rule: ConflictRule) {
    while_editing(rule, |cluster, orders| {
        run(fill(orders, ORDERS / 2..ORDERS));
        let scanned = run(scan(orders));
        cluster.join(0, "");
        let endpoints = cluster.running();
        let change = thread::spawn(move || commit(&endpoints, &["n4"]));
        while !change.is_finished() {
            run(compare(orders, &scanned, EDITED)).unwrap();
            thread::sleep(Duration::from_millis(300));
        }
        change.join().unwrap();
        // The new node has to be part of some majorities.
        cluster.kill(0);
        run(compare(orders, &scanned, EDITED)).unwrap();
    });
}

#[test]
fn queries_agree_with_a_scan_while_edits_race_and_a_node_joins() {
    queries_agree_during_a_join(ConflictRule::Siblings);
}

#[test]
#[ignore = "long"]
fn strong_queries_agree_with_a_scan_while_a_node_joins() {
    queries_agree_during_a_join(ConflictRule::Strong);
}

#[test]
fn a_restore_defines_the_indexes_of_its_backup() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let backup = [source.folder().join("backup")];
    run(async {
        let db = source.client().await;
        let ensure = db.ensure_bucket("orders").index("due", ["status", "at"]).index("dropped", ["user"]);
        let orders = ensure.group_index("time", ["at"]).await.unwrap();
        orders.drop_index("dropped").await.unwrap();
        let strong = db.ensure_bucket("strong").conflict_rule(ConflictRule::Strong).index("due", ["status", "at"]);
        fill(&strong.await.unwrap(), 0..9).await;
        fill(&orders, 0..6).await;
        fill(&orders.group("shop"), 6..9).await;
        source.run_on(&["backup", "create"], &backup).expect(0);
        target.run_on(&["backup", "restore"], &backup).expect(0);

        let db = target.client().await;
        let orders = db.bucket("orders");
        assert_eq!(names(&orders).await, ["due", "time"]);
        for bucket in [&orders, &db.bucket("strong")] {
            while !bucket.indexes().await.unwrap().iter().all(|index| index.is_ready) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            assert_eq!(all(with_status(bucket, "unpaid")).await, keys([0, 3, 6]));
        }
        assert_eq!(all(orders.group("shop").index("time").query().reverse()).await, keys([8, 7, 6]));
    });
}
