//! Tests for automatic batching. Operations submitted while an RPC is in flight are batched, and one submitted while
//! none is in flight is sent immediately.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::future::{join_all, poll_immediate};
use quorate::{Action, Basis, Bytes, Client, Completer, Error, OpId, Operation, Reply};

use crate::support::{Act, Cluster, block_io_thread, get_operation as get, run, wait_until_idle};

/// Starts operations while the I/O thread is blocked, so that it finds them all at once, and waits for their results.
async fn at_once<T>(db: &Client, operations: impl IntoFuture<Output = T>) -> T {
    let gate = block_io_thread(db);
    let mut operations = std::pin::pin!(operations.into_future());
    assert!(poll_immediate(operations.as_mut()).await.is_none());
    drop(gate);
    operations.await
}

#[test]
fn a_single_operation_leaves_at_once() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        db.put("k", "v").await.unwrap();
        let mut shortest = Duration::MAX;
        for _ in 0..100 {
            let began = Instant::now();
            db.get("k").await.unwrap();
            shortest = shortest.min(began.elapsed());
        }
        // If single operations waited for a batch, all of them would; on a busy machine only some take long.
        assert!(shortest < Duration::from_millis(20), "{shortest:?} for a single get");
        assert_eq!(db.stats().await.unwrap().calls, 101);
    });
}

#[test]
fn a_batch_has_at_most_256_operations_and_4_mib() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.builder().in_flight(20_000).connect().await.unwrap();
        let keys: Vec<String> = (0..5000).map(|at| format!("key-{at}")).collect();
        assert!(at_once(&db, db.get_many(&keys).return_errors()).await.iter().all(Result::is_ok));
        // Large operations share a call too, up to the limit of bytes in flight.
        let value = Bytes::from(vec![7; 600_000]);
        let entries = (0..40).map(|at| (format!("large-{at}"), value.clone()));
        assert!(at_once(&db, db.put_many(entries).return_errors()).await.iter().all(Result::is_ok));
        let mut calls: BTreeMap<usize, (usize, usize)> = BTreeMap::new();
        for seen in cluster.seen() {
            let call = calls.entry(seen.call).or_default();
            call.0 += 1;
            if let Action::Put { value, .. } = &seen.operation.action {
                call.1 += value.len();
            }
        }
        assert!(calls.values().all(|(operations, bytes)| *operations <= 256 && *bytes <= 4 << 20), "{calls:?}");
        assert!(calls.values().any(|(operations, _)| *operations > 200), "{calls:?}");
        assert!(calls.values().any(|(_, bytes)| *bytes > 1 << 20), "{calls:?}");
    });
}

#[test]
fn values_that_do_not_fit_into_one_reply_are_asked_for_again() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let value = Bytes::from(vec![7; 1 << 20]);
        let keys: Vec<String> = (0..12).map(|at| format!("key-{at}")).collect();
        db.put_many(keys.iter().map(|key| (key, value.clone()))).await.unwrap();
        let found = at_once(&db, db.get_many(&keys).return_errors()).await;
        for found in found {
            assert_eq!(found.unwrap().unwrap().into_value().unwrap(), value);
        }
    });
}

#[test]
fn no_more_than_the_limit_are_under_way() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.builder().in_flight(100).connect().await.unwrap();
        let most = Arc::new(AtomicUsize::new(0));
        let seen = Arc::clone(&most);
        cluster.node(0).script(move |operations| {
            seen.fetch_max(operations.len(), Ordering::SeqCst);
            Act::ServeAfter(Duration::from_millis(3))
        });
        let keys: Vec<String> = (0..2000).map(|at| format!("key-{at}")).collect();
        assert!(at_once(&db, db.get_many(&keys).return_errors()).await.iter().all(Result::is_ok));
        assert!(most.load(Ordering::SeqCst) <= 100);
        assert!(most.load(Ordering::SeqCst) > 10);
    });
}

#[test]
fn what_waits_is_bounded_too() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.builder_without_timeouts().in_flight(10).waiting(50).connect().await.unwrap();
        // The node answers nothing until every call has been made.
        let gate = cluster.block_node(0);
        let mut calls = std::pin::pin!(join_all((0..200).map(|at| db.get(format!("key-{at}")))));
        assert!(poll_immediate(calls.as_mut()).await.is_none());
        drop(gate);
        let results = calls.await;
        let refused = results.iter().filter(|result| matches!(result, Err(Error::Overloaded(_)))).count();
        assert_eq!(refused, 150);
        assert!(results.iter().filter(|result| result.is_ok()).count() == 50);
        assert!(db.get("later").await.is_ok(), "places are free again");
    });
}

#[test]
fn many_threads_share_a_client() {
    let cluster = Cluster::start(3);
    let db = run(cluster.builder().io_threads(3).connect()).unwrap();
    let threads: Vec<_> = (0..8)
        .map(|thread| {
            let db = db.clone();
            std::thread::spawn(move || {
                run(async move {
                    for at in 0..50 {
                        let (key, value) = (format!("{thread}-{at}"), format!("value {at} of {thread}"));
                        db.put(&key, &value).await.unwrap();
                        let found = db.get(&key).await.unwrap().unwrap();
                        assert_eq!(found.value().unwrap(), value.as_bytes());
                    }
                });
            })
        })
        .collect();
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    let stats = run(db.stats()).unwrap();
    assert_eq!((stats.succeeded, stats.failed, stats.in_flight, stats.waiting), (800, 0, 0, 0));
}

#[test]
fn what_was_dropped_before_it_was_sent_is_not_sent() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let gate = block_io_thread(&db);
        let mut first = db.put("first", "v");
        assert!(poll_immediate(&mut first).await.is_none());
        for _ in 0..20 {
            assert!(poll_immediate(db.put("second", "v")).await.is_none());
        }
        drop(gate);
        first.await.unwrap();
        db.put("third", "v").await.unwrap();
        let keys: Vec<_> = cluster.seen().into_iter().map(|seen| seen.operation.address.key).collect();
        assert_eq!(keys, ["gate", "first", "third"]);
        assert_eq!(db.stats().await.unwrap().cancelled, 20);
    });
}

/// Counts its results.
#[derive(Default)]
struct Told(AtomicUsize);

impl Completer for Told {
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        assert!(result.is_ok());
        self.0.fetch_add(token as usize, Ordering::SeqCst);
    }
}

#[test]
fn the_core_tells_completers_and_a_cancelled_operation_tells_nobody() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let gate = cluster.block_node(0);
        let told = Arc::new(Told::default());
        let deadline = Instant::now() + Duration::from_secs(60);
        let submit = |token| db.submit(get("k"), deadline, token, told.clone()).unwrap();
        submit(1);
        let cancelled: OpId = submit(10);
        submit(100);
        db.cancel(cancelled);
        // The I/O thread has handled the cancellation when it reports its statistics.
        assert_eq!(db.stats().await.unwrap().cancelled, 1);
        drop(gate);
        db.get("later").await.unwrap();
        wait_until_idle(&db).await;
        assert_eq!(told.0.load(Ordering::SeqCst), 101);
    });
}

#[test]
fn the_core_gives_every_write_an_id_of_its_own() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let told = Arc::new(Told::default());
        let put = Operation {
            action: Action::Put {
                value: Bytes::from_static(b"v"),
                hash: None,
                basis: Basis::Local,
                op_id: OpId::NONE,
                seen_clock: 0,
                ttl_ms: 0,
            },
            ..get("k")
        };
        let deadline = Instant::now() + Duration::from_secs(60);
        let first = db.submit(put.clone(), deadline, 1, told.clone()).unwrap();
        let second = db.submit(put, deadline, 1, told.clone()).unwrap();
        assert!(first != second && first.client == second.client && first.client != 0);
        db.get("k").await.unwrap();
        let ids = cluster.seen().into_iter().filter_map(|seen| seen.operation.action.op_id());
        assert_eq!(ids.collect::<Vec<_>>(), [first, second]);
    });
}

/// Panics on every result.
struct Panicking;

impl Completer for Panicking {
    fn complete(&self, _token: u64, _result: Result<Reply, Error>) {
        panic!("on purpose");
    }
}

#[test]
fn a_completer_that_panics_harms_only_itself() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.client().await;
        let gate = block_io_thread(&db);
        let deadline = Instant::now() + Duration::from_secs(60);
        let told = Arc::new(Told::default());
        db.submit(get("k"), deadline, 1, told.clone()).unwrap();
        db.submit(get("k"), deadline, 1, Arc::new(Panicking)).unwrap();
        db.submit(get("k"), deadline, 1, told.clone()).unwrap();
        drop(gate);
        db.get("later").await.unwrap();
        wait_until_idle(&db).await;
        assert_eq!(told.0.load(Ordering::SeqCst), 2);
    });
}
