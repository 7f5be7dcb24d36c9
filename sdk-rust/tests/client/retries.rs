//! Tests for retries over real connections, beyond the shared scenarios in `tests/clients/scenarios`: the retry budget,
//! and resuming a scan on another owner.

use std::collections::BTreeSet;

use dynamo::operation::{ErrorCode, Failure};
use futures_util::StreamExt;
use quorate::{Error, Level};

use crate::support::{Act, Cluster, run};

#[test]
fn retries_end_when_their_budget_is_spent() {
    let cluster = Cluster::start(1);
    run(async {
        let db = cluster.builder().in_flight(10).attempts(3).connect().await.unwrap();
        cluster.node(0).script(|_| Act::Fail(Failure::new(ErrorCode::Unavailable, "a scripted failure")));
        let keys: Vec<String> = (0..2000).map(|at| format!("key-{at}")).collect();
        let results = db.get_many(&keys).return_errors().await;
        assert!(results.iter().all(|result| matches!(result, Err(Error::Unavailable(_)))));
        let sent = cluster.seen().len();
        assert!((2001..2100).contains(&sent), "{sent} were sent for 2000 operations");
    });
}

#[test]
fn an_owner_that_fails_during_a_scan_is_replaced_where_it_stopped() {
    let cluster = Cluster::start(3);
    run(async {
        let db = cluster.client().await;
        db.put_many((0..500).map(|at| (format!("key-{at}"), "v"))).await.unwrap();
        let mut scan = db.scan().level(Level::One);
        let mut found = BTreeSet::new();
        for at in 0.. {
            match at {
                50 => *cluster.node(0).control.scan_fails.lock().unwrap() = true,
                150 => cluster.node(1).kill(),
                _ => {}
            }
            let Some(scanned) = scan.next().await else { break };
            assert!(found.insert(scanned.unwrap().key), "a key came twice");
        }
        assert_eq!(found.len(), 500);
        *cluster.node(2).control.scan_fails.lock().unwrap() = true;
        let mut scan = db.scan();
        assert!(scan.next().await.unwrap().is_err());
        assert!(scan.next().await.is_none(), "a scan ends with its first error");
    });
}
