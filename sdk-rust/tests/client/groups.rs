//! Tests for listing groups (items in sort key order) and rankings (sorted sets) when their owners list deleted items
//! or reject the request.

use std::time::Duration;

use dynamo::{
    group::{Item, OwnerList, Query},
    operation::{Action, ErrorCode, Failure},
};
use quorate::Page;

use crate::support::{Act, Cluster, run};

/// The listing of an owner that has the items `a` to `f`. It includes no values, so the client reads each item.
fn six_items(query: &Query) -> OwnerList {
    let mut keys = ["a", "b", "c", "d", "e", "f"].into_iter().filter(|key| query.contains(key.as_bytes()));
    let items = keys.by_ref().take(query.limit).map(|key| Item { siblings: 1, ..Item::new(key.into()) }).collect();
    OwnerList { items, is_cut: keys.next().is_some(), ..OwnerList::default() }
}

fn start(script: stage::ListScript) -> Cluster {
    let cluster = Cluster::start(1);
    *cluster.node(0).control.list_script.lock().unwrap() = Some(script);
    cluster
}

fn keys(page: &Page) -> Vec<&str> {
    page.items.iter().map(|item| std::str::from_utf8(&item.key).unwrap()).collect()
}

#[test]
fn a_list_that_times_out_behind_deleted_items_returns_no_short_page() {
    let cluster = start(|query| Ok(six_items(query)));
    run(async {
        let group = cluster.client().await.group("g");
        group.put("f", "v").await.unwrap();
        // The first round skips `a`, and the second never ends.
        cluster.node(0).script(|gets| if gets[0].address.name().key == b"a" { Act::Serve } else { Act::Hang });
        let error = group.list().limit(1).timeout(Duration::from_millis(500)).await.unwrap_err();
        assert!(error.retryable(), "{error}");
    });
}

#[test]
fn a_list_of_listed_values_gets_no_other_values() {
    let cluster = start(|query| Ok(six_items(query)));
    run(async {
        let group = cluster.client().await.group("g");
        group.put_many([("b", "v"), ("e", "v")]).await.unwrap();
        assert_eq!(keys(&group.list().limit(2).listed_values().await.unwrap()), ["b", "e"]);
        let seen = cluster.seen();
        assert!(!seen.iter().any(|seen| matches!(seen.operation.action, Action::Get { without_values: false })));
    });
}

#[test]
fn a_ranking_that_is_too_large_to_check_is_not_cleared() {
    let cluster = start(|query| match query.by_score {
        true => Err(Failure::new(ErrorCode::TooLarge, "the ranking does not fit")),
        false => Ok(six_items(query)),
    });
    run(async {
        let db = cluster.client().await;
        db.group("g").put("a", "not a counter").await.unwrap();
        let error = db.ranking("g").clear().await.unwrap_err();
        assert_eq!((error.code(), error.maybe_applied()), ("too_large", false));
        assert_eq!(cluster.seen().len(), 1, "only the put was sent");
        assert_eq!(db.group("g").clear().await.unwrap(), 1);
    });
}
