//! Tests that one client's read-modify-write updates of a key run sequentially, however many there are, and that a
//! stuck update does not block the others forever.

use std::{sync::Arc, thread, time::Duration};

use dynamo::operation::TTL_IS_CLOCK_FROM;
use dynamo::operation::{Action, ErrorCode, Failure};
use futures_util::future::join_all;
use quorate::{
    Bytes, Client, Error, Merged,
    bridge::{Answer, CallOptions, Outbox, Request, Waiter},
};

use crate::{
    bridge::ask_by_outbox,
    support::{Act, Cluster, run},
};

/// Returns the words of all `values` plus `word`, sorted.
fn with(values: &[Bytes], word: &str) -> String {
    let texts: Vec<String> = values.iter().map(|value| String::from_utf8_lossy(value).into_owned()).collect();
    let mut words: Vec<&str> = texts.iter().flat_map(|text| text.split(' ')).chain([word]).collect();
    words.sort_unstable();
    words.dedup();
    words.join(" ").trim().to_owned()
}

#[test]
fn hundreds_of_updates_at_once_all_succeed_with_a_few_reads_and_writes() {
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.client().await;
        let words: Vec<String> = (0..300).map(|at| format!("word-{at}")).collect();
        let updated = join_all(words.iter().map(|word| db.update("set", |seen| with(seen, word)))).await;
        assert!(updated.iter().all(|stored| stored.as_ref().is_ok_and(|stored| stored.siblings == 1)));
        let found = db.get("set").await.unwrap().unwrap();
        assert_eq!(found.value().unwrap().split(|byte| *byte == b' ').count(), 300);
        let reads = cluster.seen().iter().filter(|seen| matches!(seen.operation.action, Action::Get { .. })).count();
        let writes = cluster.map.writes();
        assert!(
            reads < 30 && writes < 60,
            "{reads} reads, {writes} writes: those that wait go on from what was merged"
        );
    });
}

#[test]
fn queued_updates_that_delete_or_keep_the_value_see_each_others_results() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let steps = ["a", "keep", "b", "delete", "keep", "c", "keep"].repeat(5);
        let update = |step: &'static str| {
            db.update_with("set", move |seen| match step {
                "keep" => Merged::Unchanged,
                "delete" => Merged::Delete,
                word => Merged::Value(with(seen, word).into()),
            })
        };
        let results = join_all(steps.into_iter().map(update)).await;
        let values: Vec<_> = results.into_iter().map(|updated| updated.unwrap().values.concat()).collect();
        assert_eq!(values[..7], ["a", "a", "a b", "", "", "c", "c"].map(str::as_bytes));
        assert_eq!(values[28..], ["a c", "a c", "a b c", "", "", "c", "c"].map(str::as_bytes));
        assert_eq!(db.get("set").await.unwrap().unwrap().value().unwrap(), "c");
    });
}

/// Updates a key whose first write meets `first`, and whose second finds a conflict. Returns how often the function ran.
fn update_after(first: Act, conflict: Failure) -> (Result<quorate::Stored, Error>, u32, Cluster) {
    let cluster = Cluster::start(1);
    let mut acts = [first, Act::Fail(conflict)].into_iter();
    cluster
        .node(0)
        .script(move |call| if call[0].action.is_write() { acts.next() } else { None }.unwrap_or(Act::Serve));
    let mut calls = 0;
    let result = run(async {
        let db = cluster.builder().attempt_timeout(Duration::from_millis(500)).connect().await.unwrap();
        let count = |_: &[Bytes]| {
            calls += 1;
            "value"
        };
        db.update("key", count).await
    });
    (result, calls, cluster)
}

#[test]
fn the_function_runs_again_only_if_its_result_is_certainly_not_stored() {
    let conflict = || Failure::new(ErrorCode::Conflict, "the key has changed");
    let (result, calls, _) = update_after(Act::Hang, conflict());
    assert_eq!((result.is_ok(), calls), (true, 2), "the same coordinator has ruled out the first attempt");

    let (result, calls, _) = update_after(Act::Hang, conflict().after_another());
    assert_eq!((result.unwrap_err().maybe_applied(), calls), (true, 1), "it has forgotten too much to tell");

    let (result, calls, cluster) = update_after(Act::HangUp, conflict());
    assert_eq!((result.is_ok(), calls), (true, 1), "after a possible restart, the result becomes a sibling");
    let writes: Vec<_> = cluster.seen().into_iter().map(|it| it.operation).filter(|it| it.action.is_write()).collect();
    assert_eq!(writes.iter().map(|write| write.expects_no_change()).collect::<Vec<_>>(), [true, true, false]);
    assert!(writes.iter().all(|write| write.action.op_id() == writes[0].action.op_id()));
}

#[test]
fn where_merging_is_slow_nobody_waits_for_the_last_of_many() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let words: Vec<String> = (0..20).map(|at| format!("word-{at}")).collect();
        let slowly = |seen: &[Bytes], word: &str| {
            thread::sleep(Duration::from_millis(30));
            with(seen, word)
        };
        let updated = join_all(words.iter().map(|word| db.update("set", |seen| slowly(seen, word)))).await;
        assert!(updated.iter().all(Result::is_ok));
        assert!(cluster.map.writes() > 2, "a quarter of a second is what they wait for each other");
    });
}

#[test]
fn an_update_that_began_later_sees_what_others_wrote_meanwhile() {
    let cluster = Cluster::start(1);
    run(async {
        let (db, other) = (cluster.client().await, cluster.client().await);
        db.update("set", |seen| with(seen, "first")).await.unwrap();
        other.update("set", |seen| with(seen, "other")).await.unwrap();
        let stored = db.update("set", |seen| with(seen, "second")).await.unwrap();
        assert_eq!(stored.siblings, 1);
        assert_eq!(db.get("set").await.unwrap().unwrap().value().unwrap(), "first other second");
    });
}

#[test]
fn an_update_inside_an_update_of_the_same_key_ends() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let mut is_first = true;
        db.update("set", |seen| {
            if std::mem::take(&mut is_first) {
                let inner = db.clone();
                let inner = move || run(async move { inner.update("set", |seen| with(seen, "inner")).await });
                thread::spawn(inner).join().unwrap().unwrap();
            }
            with(seen, "outer")
        })
        .await
        .unwrap();
        assert_eq!(db.get("set").await.unwrap().unwrap().value().unwrap(), "inner outer");
    });
}

#[test]
fn updates_that_were_given_up_keep_nobody_waiting() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        db.put("set", "a").await.unwrap();
        let gate = cluster.block_node(0);
        let mut waiting = Box::pin(join_all((0..100).map(|_| db.update("set", |_| "never"))));
        assert!(futures_util::future::poll_immediate(&mut waiting).await.is_none());
        drop(waiting);
        drop(gate);
        db.update("set", |seen| with(seen, "b")).await.unwrap();
        assert_eq!(db.get("set").await.unwrap().unwrap().value().unwrap(), "a b");
    });
}

#[test]
fn one_that_never_came_to_its_turn_says_so() {
    let cluster = Cluster::start(1);
    let client = run(cluster.client());
    cluster.node(0).script(|_| Act::Hang);
    let outbox = Outbox::new(|| {});
    // An update that takes long is overtaken by the next one; the last is too far back for that.
    for token in 0..50 {
        let ahead = Request::UpdateRead(begin(&client, 60_000));
        client.default_bucket().call(ahead, &CallOptions::default(), token, &outbox).unwrap();
    }
    let error = ask_by_outbox(&client, Request::UpdateRead(begin(&client, 50)), &CallOptions::default()).unwrap_err();
    assert!(matches!(error, Error::Timeout(_)) && !error.maybe_applied(), "{error}");
    assert!(error.message().contains("other updates of the key"), "{error}");
}

fn begin(client: &Client, timeout_ms: u64) -> Arc<quorate::bridge::Update> {
    let options = CallOptions { timeout: Some(Duration::from_millis(timeout_ms)), ..CallOptions::default() };
    client.default_bucket().begin_update("k".into(), &options)
}

fn quorate_far() -> std::time::Instant {
    std::time::Instant::now() + Duration::from_secs(60)
}

#[test]
fn a_merge_that_failed_elsewhere_lets_the_next_one_on() {
    let cluster = Cluster::start(1);
    let client = run(cluster.client());
    let ask = |ask| {
        let waiter = Waiter::new();
        client.default_bucket().call(ask, &CallOptions::default(), 1, &waiter).unwrap();
        waiter.wait(quorate_far()).unwrap().unwrap()
    };
    let failed = begin(&client, 60_000);
    assert!(matches!(ask(Request::UpdateRead(Arc::clone(&failed))), Answer::Values(_)));
    // The application keeps the update object, perhaps through an exception.
    failed.end();
    let next = begin(&client, 60_000);
    assert!(matches!(ask(Request::UpdateRead(Arc::clone(&next))), Answer::Values(_)));
    assert!(matches!(ask(Request::UpdateWrite(next, Merged::Value("v".into()))), Answer::Updated(Some(_))));
}

#[test]
fn an_update_writes_with_the_clock_at_which_its_value_expires_or_with_a_new_time() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let times = || -> Vec<u64> {
            let written = cluster.seen().into_iter().filter_map(|seen| match seen.operation.action {
                Action::Put { ttl_ms, .. } => Some(ttl_ms),
                _ => None,
            });
            written.collect()
        };
        let brief = db.bucket("default").ttl(Duration::from_secs(60));
        db.update("k", |_| "for ever").await.unwrap();
        brief.update("k", |_| "a minute").await.unwrap();
        brief.put("k", "a minute").await.unwrap();
        brief.put("k", "a second").ttl(Duration::from_secs(1)).await.unwrap();
        assert_eq!(times(), [0, 60_000, 60_000, 1_000]);
        // Even the longest time to live must not be taken for an absolute clock.
        db.put("k", "v").ttl(Duration::MAX).await.unwrap();
        assert_eq!(times().last(), Some(&(TTL_IS_CLOCK_FROM - 1)));
    });
}
