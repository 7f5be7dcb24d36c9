//! Tests for the Rust-specific part of per-key call ordering: a future's position in the order is fixed when it is
//! first polled.

use std::{pin::pin, time::Duration};

use futures_util::future::{join, poll_immediate};

use crate::support::{Cluster, block_io_thread, run};

#[test]
fn a_call_waits_for_all_entries_of_an_earlier_batch_even_past_the_limit_of_waiting_operations() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.builder().waiting(4_100).connect().await.unwrap();
        let gate = block_io_thread(&db);
        let mut calls =
            pin!(join(db.put_many((0..5_000).map(|number| ("k", number.to_string()))).return_errors(), db.get("k")));
        assert!(poll_immediate(calls.as_mut()).await.is_none());
        drop(gate);
        let (stored, found) = calls.await;
        assert!(stored.iter().all(Result::is_ok));
        assert_eq!(found.unwrap().unwrap().into_value().unwrap(), "4999");
    });
}

#[test]
fn futures_that_are_dropped_or_no_longer_polled_do_not_hold_up_their_key() {
    fn shareable<T: Send + Sync>(future: T) -> T {
        future
    }
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.builder_without_timeouts().connect().await.unwrap();
        let (bucket, gate) = (db.bucket("default"), block_io_thread(&db));
        let mut idle = pin!(shareable(bucket.expire("k", Some(Duration::from_secs(60)))));
        assert!(poll_immediate(idle.as_mut()).await.is_none());
        assert!(poll_immediate(db.put("k", "dropped")).await.is_none());
        let (mut get, mut put) = (db.get("k"), db.put("k", "later"));
        assert!(poll_immediate(&mut get).await.is_none() && poll_immediate(&mut put).await.is_none());
        drop(gate);
        put.await.unwrap();
        assert!(get.await.unwrap().is_none() && !idle.await.unwrap());
    });
}
