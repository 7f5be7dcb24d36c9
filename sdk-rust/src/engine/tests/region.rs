//! Tests for the client's multi-region rules: operations that wait for a remote region must not delay local ones, and
//! some operations must not be sent to another region after a failover.

use super::{Action, Address, Arc, Basis, Bench, Bytes, Consistency, Duration, Layout, Operation, Submission, layout};
use crate::{Level, engine::region::RegionRules};

fn put(bench: &mut Bench, consistency: Consistency) {
    let (value, op_id) = (Bytes::new(), super::OpId::NONE);
    let action = Action::Put { value, hash: None, basis: Basis::Local, op_id, seen_clock: 0, ttl_ms: 0 };
    bench.submitted += 1;
    let submission = Submission {
        operation: Operation { address: Address::new("default".into(), "key".into()), consistency, action },
        sequence: bench.submitted,
        started: bench.now,
        deadline: bench.now + Duration::from_secs(60),
        trace: None,
        token: bench.submitted,
        completer: bench.notes.clone(),
    };
    bench.engine.submit(bench.now, submission);
}

#[test]
fn a_local_write_never_waits_for_writes_at_each_quorum() {
    let mut bench = Bench::new(1, 1024);
    for _ in 0..100 {
        put(&mut bench, Consistency::EACH_QUORUM);
        bench.settle();
    }
    put(&mut bench, Consistency::default());
    bench.settle();
    let (_, last) = bench.sent.last().unwrap();
    assert!(matches!(&last[..], [only] if only.consistency == Consistency::default()), "{last:?}");
}

#[test]
fn a_long_backlog_at_quorum_is_refused_after_a_failover() {
    let mut bench = Bench::new(1, 1);
    for _ in 0..20_000 {
        put(&mut bench, Consistency { level: Some(Level::Quorum), ..Consistency::default() });
    }
    let other = Arc::new(Layout { cluster: u128::MAX, ..layout(1) });
    bench.engine.set_region(other, RegionRules { refuses_quorum: true, is_linked: true }, bench.now);
    bench.engine.sweep(bench.now);
    bench.settle();
    assert_eq!((bench.notes.count(), bench.sent.len()), (20_000, 0));
    assert_eq!(bench.notes.only(20_000).unwrap_err().code(), "unavailable");
}
