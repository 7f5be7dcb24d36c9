//! Tests for groups (keys stored together in order, like Cassandra partitions) through the Rust client and its
//! interface for language bindings: pagination, replicas that lack items or are down, and ring changes.

use std::{
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use quorate::{
    Bucket, Client, Error, Group, Held, Level, List, Marker, NodeIndex, Page, Scanned, Session,
    bridge::{Answer, CallOptions, ListOptions, Request, ScanOptions, Waiter, WatchOptions},
};
use quorate_tests::{TEST_TIMEOUT, cluster::Cluster, run};

fn key(number: usize) -> String {
    format!("{number:06}")
}

fn keys(numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    numbers.into_iter().map(key).collect()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

async fn fill(bucket: &Bucket, numbers: Range<usize>) {
    bucket.put_many(numbers.map(|number| (key(number), format!("value {number}")))).await.unwrap();
}

/// Lists all pages, and returns their sort keys.
async fn all(list: List) -> Vec<String> {
    let (mut keys, mut next) = (Vec::new(), Some(String::new()));
    while let Some(after) = next {
        let page = list.clone().after(&after).await.unwrap();
        keys.extend(page.items.iter().map(|item| text(&item.key)));
        next = page.next;
    }
    keys
}

async fn owners(cluster: &Cluster, group: &Group) -> Vec<usize> {
    let owners = group.explain("any").await.unwrap().owners;
    let position = |name: &str| (0..cluster.nodes()).find(|node| cluster.node(*node).name == name).unwrap();
    owners.iter().map(|owner| position(&owner.name)).collect()
}

#[test]
fn a_group_is_listed_in_order_and_its_items_are_ordinary_keys() {
    let mut cluster = Cluster::start(3);
    cluster.run(&["bucket", "create", "names", "--conflict-rule", "strong"]).expect(0);
    run(async {
        let db = cluster.client().await;
        pages_skip_deleted_and_expired_items(&db).await;
        keys_with_the_same_32_bits_stay_apart(&db).await;
        bad_requests_are_refused(&db).await;
        the_methods_for_keys_work(&db).await;
        watches_show_sort_keys(&db).await;
        the_bridge_has_pages_and_cursors(&db).await;
        a_quorum_makes_up_for_an_owner_that_is_behind(&mut cluster, &db).await;
    });
}

async fn pages_skip_deleted_and_expired_items(db: &Client) {
    let views = db.bucket("views").group("ann").level(Level::All);
    assert_eq!(views.list().await.unwrap(), Page::default());
    fill(&views, 0..130).await;
    fill(&db.bucket("views"), 0..3).await;
    let first = views.list().await.unwrap();
    assert_eq!((first.items.len(), first.next.is_some()), (100, true));
    let Scanned { bucket, key: sort_key, siblings: 1, value_bytes: 7, found: None } = &first.items[0] else {
        panic!("{first:?}")
    };
    assert_eq!((&**bucket, text(sort_key)), ("views", key(0)));

    views.delete_many(keys(10..50)).await.unwrap();
    fill(&views.clone().ttl(Duration::from_millis(1)), 90..120).await;
    tokio::time::sleep(Duration::from_millis(5)).await;
    let live = || (0..10).chain(50..90).chain(120..130);
    assert_eq!(all(views.list().limit(7)).await, keys(live()));
    assert_eq!(all(views.list().limit(7).reverse().level(Level::One)).await, keys(live().rev()));
    assert_eq!(all(views.list().limit(2).start(key(8)).end(key(52))).await, keys([8, 9, 50, 51]));
    assert_eq!(all(views.list().limit(2).start(key(8)).end(key(52)).reverse()).await, keys([51, 50, 9, 8]));
    assert_eq!(all(views.list().limit(4).prefix("00005")).await, keys(50..60));
    let last = views.list().start(key(129)).limit(1).values().await.unwrap();
    assert_eq!(
        (&last.items[0].found.as_ref().unwrap().siblings()[0].value[..], &last.next),
        (&b"value 129"[..], &None)
    );

    let count = async |scan: quorate::Scan| scan.try_collect::<Vec<_>>().await.unwrap().len();
    assert_eq!(count(db.bucket("views").scan().level(Level::One)).await, 3);
}

async fn keys_with_the_same_32_bits_stay_apart(db: &Client) {
    let pairs: [(Group, Bucket, &str); 3] = [
        (db.group("g83006"), db.group("g301821").into(), "other"),
        (db.group("g262003"), db.bucket("default"), "k354157"),
        (db.bucket("b158966").group("g"), db.bucket("b315857").group("g").into(), "other"),
    ];
    for (group, other, key) in pairs {
        let (own_id, other_id) = (group.explain("own").await.unwrap().id, other.explain(key).await.unwrap().id);
        assert_eq!(own_id.prefix(32), other_id.prefix(32));
        group.put("own", "v").level(Level::All).await.unwrap();
        other.put(key, "v").level(Level::All).await.unwrap();
        assert_eq!(all(group.list().level(Level::One)).await, ["own"]);
    }
}

async fn bad_requests_are_refused(db: &Client) {
    let code = |error: Error| error.code();
    for group in [db.group(""), db.group("a\0b"), db.bucket(&"b".repeat(64)).group("g"), db.bucket("b+").group("g")] {
        assert_eq!(code(group.put("k", "v").await.unwrap_err()), "invalid_request", "{group:?}");
        assert_eq!(code(group.list().await.unwrap_err()), "invalid_request", "{group:?}");
        assert_eq!(code(group.watch().start().await.unwrap_err()), "invalid_request", "{group:?}");
    }
    let group = db.bucket(&"b".repeat(63)).group("g");
    let longest = ["a", "b"].map(|letter| letter.repeat(1_022));
    group.put_many(longest.clone().map(|key| (key, "v"))).await.unwrap();
    assert_eq!(all(group.list().limit(1)).await, longest);
    assert_eq!(code(group.put("k".repeat(1_023), "v").await.unwrap_err()), "too_large");
    assert_eq!(code(group.list().start("k".repeat(1_025)).await.unwrap_err()), "too_large");
    for list in [group.list().limit(0), group.list().after("a sort key"), db.bucket("names").group("g").list().r(1)] {
        assert_eq!(code(list.await.unwrap_err()), "invalid_request");
    }
    assert_eq!(code(group.scan().try_next().await.unwrap_err()), "invalid_request");
}

async fn the_methods_for_keys_work(db: &Client) {
    let names = db.bucket("names").group("eu");
    names.put("ann", "1").if_absent().await.unwrap();
    assert!(matches!(names.put("ann", "2").if_absent().await, Err(Error::Conflict(_))));
    db.bucket("names").put("ann", "plain").if_absent().await.unwrap();
    names.compare_and_set("ann", "1", "2").await.unwrap();
    assert_eq!(names.increment("ann", 5).await.unwrap(), 7);
    let lock = names.lock("door", TEST_TIMEOUT).await.unwrap();
    assert_eq!(all(names.list()).await, ["ann", "door"]);
    lock.release().await.unwrap();

    let sold = db.group("sold").level(Level::Quorum).ttl(TEST_TIMEOUT);
    sold.counter("tea").add(2).await.unwrap();
    assert!(sold.touch("tea", 2 * TEST_TIMEOUT).await.unwrap());
    assert_eq!((sold.counter("tea").get().await.unwrap(), all(sold.list()).await), (2, vec!["tea".to_owned()]));

    let session = Session::new();
    let carts = db.group("carts").session(&session).level(Level::One).max_staleness(TEST_TIMEOUT);
    // These share the first 48 bits of their ids, by which a session remembers plain keys.
    let colliding = ["item 136", "item 317"];
    let ids = [carts.explain(colliding[0]).await.unwrap().id, carts.explain(colliding[1]).await.unwrap().id];
    assert_eq!(ids[0].0[..6], ids[1].0[..6]);
    for _ in 0..3 {
        carts.update(colliding[0], |values| [values.concat(), b"x".to_vec()].concat()).await.unwrap();
    }
    assert!(!carts.exists(colliding[1]).await.unwrap());
    assert_eq!(carts.get(colliding[0]).await.unwrap().unwrap().value().unwrap(), "xxx");
}

async fn watches_show_sort_keys(db: &Client) {
    let (chat, room) = (db.bucket("chat"), db.bucket("chat").group("room"));
    let mut watches = [room.watch().prefix("m"), chat.watch(), db.watch_all().prefix("m1")];
    for watch in &mut watches {
        watch.start().await.unwrap();
    }
    chat.group("room2").put("m0", "v").level(Level::All).await.unwrap();
    for key in ["other", "m1"] {
        room.put(key, "v").level(Level::All).await.unwrap();
    }
    chat.put("plain", "v").await.unwrap();
    for (mut watch, (group, key)) in
        watches.into_iter().zip([(Some("room"), "m1"), (None, "plain"), (Some("room"), "m1")])
    {
        let change = watch.next().await.unwrap().unwrap();
        assert_eq!((&*change.bucket, change.group, change.key), ("chat", group.map(Bytes::from), Bytes::from(key)));
    }
}

async fn the_bridge_has_pages_and_cursors(db: &Client) {
    let call = |bucket: &Bucket, request: Request| {
        let waiter = Waiter::new();
        bucket.call(request, &CallOptions::default(), 0, &waiter).unwrap();
        let mut page = Page::default();
        match waiter.wait(Instant::now() + TEST_TIMEOUT).unwrap().unwrap() {
            Answer::List(listed) => page = listed,
            Answer::Page(items) => page.items = items,
            other => panic!("{other:?}"),
        }
        page
    };
    let names = |page: &Page| -> Vec<String> {
        let names = page.items.iter().map(Scanned::name);
        names.map(|name| format!("{} {} {}", name.bucket, text(name.group.unwrap_or(b"-")), text(name.key))).collect()
    };
    let room = Bucket::from(db.bucket("chat").group("room"));
    let mut options = ListOptions::default();
    options.limit = Some(1);
    let first = call(&room, Request::List(options.clone()));
    options.after = first.next.clone().unwrap();
    let second = call(&room, Request::List(options));
    assert_eq!([names(&first), names(&second)].concat(), ["chat room m1", "chat room other"]);
    assert_eq!(second.next, None);

    let mut everything =
        ScanOptions { all_buckets: true, prefix: "m".into(), limit: Some(1), ..ScanOptions::default() };
    everything.call.consistency.set_level(Level::One);
    let mut scanned = Vec::new();
    while let page = call(&room, Request::ScanPage(db.default_bucket().scan_pages(everything.clone())))
        && let [only] = &page.items[..]
    {
        everything.after = only.cursor();
        scanned.extend(names(&page));
    }
    scanned.sort();
    assert_eq!(scanned, ["chat room m1", "chat room2 m0"]);

    let watch = room.watch_pages(WatchOptions::default());
    assert!(call(&room, Request::ScanPage(watch.clone())).items.is_empty());
    room.delete("other").await.unwrap();
    while !names(&call(&room, Request::ScanPage(watch.clone()))).contains(&"chat room other".to_owned()) {
        watch.taken();
    }
}

async fn a_quorum_makes_up_for_an_owner_that_is_behind(cluster: &mut Cluster, db: &Client) {
    let group = db.group("behind").level(Level::All);
    fill(&group, 0..10).await;
    // The third owner misses these writes.
    let (puts, deletes) = (keys(10..20).into_iter().map(|key| (key, "v")), keys(0..6));
    for written in
        [group.put_many(puts).n(2).return_errors().await, group.delete_many(deletes).n(2).return_errors().await]
            .concat()
    {
        written.unwrap();
    }
    let [first, second, _] = owners(cluster, &group).await[..] else { panic!("there are three owners") };
    cluster.pause(first);
    // A client that has no connection to the frozen owner sends no reads there.
    let without_first = Client::builder().endpoints(&cluster.node(second).address).timeout(TEST_TIMEOUT);
    let without_first = without_first.connect().await.unwrap().group("behind");
    assert_eq!(without_first.list().prefix("none").level(Level::Quorum).await.unwrap(), Page::default());
    cluster.kill(first);
    assert_eq!(all(group.list().limit(3).level(Level::Quorum)).await, keys(6..20));

    let impatient = cluster.client_without_retries().await.group("behind");
    assert!(impatient.list().level(Level::All).await.is_err());
    cluster.kill(second);
    assert!(impatient.list().level(Level::Quorum).await.unwrap_err().retryable());
    assert_eq!(
        all(group.list().level(Level::One)).await,
        keys(6..20),
        "the list at quorum has repaired the last owner"
    );
}

#[test]
#[ignore = "long"]
fn a_large_group_is_counted_dumped_and_listed() {
    // Release 0.2.0 refused to list this many.
    const ITEMS: usize = 100_001;
    let cluster = Cluster::start(1);
    run(async {
        let group = cluster.client().await.group("large");
        fill(&group, 0..ITEMS).await;
        assert_eq!(group.count().await.unwrap(), ITEMS as u64);
        let dump = cluster.run(&["kv", "dump", "--bucket", "default"]).expect(0);
        assert_eq!(dump.text().lines().count(), ITEMS);
        group.delete(key(0)).await.unwrap();
        let page = group.list().limit(1_001).await.unwrap();
        assert_eq!((page.items.len(), text(&page.items[0].key), page.next.is_some()), (1_000, key(1), true));
    });
}

#[test]
#[ignore = "long"]
fn anti_entropy_repairs_a_group_with_more_items_than_a_tree_lists_at_once() {
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.client().await;
        let group = db.group("large").level(Level::All);
        fill(&group, 0..3_000).await;
        let missed = group.put_many(keys(3_000..4_500).into_iter().map(|key| (key, "v"))).n(2).return_errors().await;
        missed.into_iter().for_each(|stored| drop(stored.unwrap()));
        cluster.run(&["repair", "run", "--wait"]).expect(0);
        let third: NodeIndex = group.explain("any").await.unwrap().owners[2].node;
        for sort_key in keys(3_000..4_500) {
            let held = db.node(third).inspect("default+", format!("large\0{sort_key}")).await.unwrap().held;
            assert!(matches!(held, Held::Object { .. }), "{sort_key}");
        }
    });
}

#[test]
#[ignore = "long"]
fn lists_are_complete_while_the_ring_changes_and_a_scan_resumes_afterwards() {
    let mut cluster = Cluster::start(3);
    let db = run(cluster.client());
    let groups: Vec<Group> = (0..24).map(|number| db.group(key(number)).level(Level::Quorum)).collect();
    let scan = |after: &str, limit| run(db.scan().after(after).limit(limit).try_collect::<Vec<_>>()).unwrap();
    run(async {
        fill(&db.bucket("default").level(Level::All), 0..500).await;
        for group in &groups {
            // One owner lacks them.
            let stored = group.put_many(keys(0..40).into_iter().map(|key| (key, "v"))).n(2).return_errors().await;
            stored.into_iter().for_each(|stored| drop(stored.unwrap()));
        }
    });
    let mut scanned = scan("", 200);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let lister = scope.spawn(|| {
            run(async {
                for group in groups.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    assert_eq!(all(group.list().limit(25)).await, keys(0..40));
                    quorate_tests::think().await;
                }
            });
        });
        let changes = scope.spawn(|| {
            (0..2).for_each(|_| _ = cluster.join(0, ""));
            quorate_tests::command::commit(&cluster.running(), &["n4", "n5"]);
            for change in [&["leave", "n1"][..], &["replicas", "4"], &["partitions", "512"]] {
                cluster.run(&[&["ring", "stage"], change].concat()).expect(0);
                cluster.change_ring();
            }
        });
        let changed = changes.join();
        is_over.store(true, Ordering::Relaxed);
        assert!(changed.is_ok() && lister.join().is_ok());
    });
    scanned.extend(scan(&scanned[199].cursor(), usize::MAX));
    assert_eq!(db.ring().partitions(), 512);
    let mut scanned: Vec<String> = scanned.iter().map(|scanned| text(&scanned.key)).collect();
    scanned.sort();
    assert_eq!(scanned, keys(0..500));
}

#[test]
#[ignore = "long"]
fn a_watch_of_a_group_resyncs_from_its_list() {
    let mut cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let (group, mut watch) = (db.group("room"), db.group("room").watch());
        watch.start().await.unwrap();
        watch.close();
        fill(&group, 0..300).await;
        fill(&db.group("other"), 0..3).await;
        cluster.kill(0);
        cluster.restart(0);
        let changes = group.watch().since(&watch.token()).resync(true).map(Result::unwrap);
        let changes: Vec<_> =
            changes.take_while(|change| std::future::ready(change.marker != Some(Marker::Synced))).collect().await;
        assert_eq!(changes[0].marker, Some(Marker::Reset));
        assert!(changes[1..].iter().all(|change| change.group.as_deref() == Some(b"room")));
        assert_eq!(changes[1..].iter().map(|change| text(&change.key)).collect::<Vec<_>>(), keys(0..300));
    });
}
