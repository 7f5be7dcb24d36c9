//! Tests how the client routes, times and retries the commits of transactions.

use dynamo::operation::{Part, PartWrite, Precondition, Transaction};

use super::{
    Address, Arc, Bench, Bytes, Consistency, ErrorCode, Layout, Operation, Outcome, Receipt, Reply, failed, layout,
    stored,
};
use crate::{ConflictRule, engine::region::RegionRules};

fn bench() -> Bench {
    Bench { wall_ms: 1_700_000_000_000, ..Bench::with(5, 1_024, None, false) }
}

fn transaction(keys: usize, value_bytes: usize) -> Transaction {
    let write = PartWrite::Put { value: Bytes::from(vec![0; value_bytes]), ttl_ms: 0 };
    let part = |at| Part {
        address: Address::new("orders".into(), format!("k{at}").into()),
        precondition: Precondition::Absent,
        write: write.clone(),
    };
    Transaction { parts: (0..keys).map(part).collect(), has_idempotency_key: false }
}

fn commit(bench: &mut Bench, transaction: Transaction, record: u8) -> Operation {
    let operation = transaction.into_operation([record; 16], Consistency::default());
    bench.submit_operation(operation.clone(), 60_000);
    bench.settle();
    operation
}

#[test]
fn a_commit_is_stamped_and_goes_to_the_first_owner_of_its_record() {
    let (mut bench, layout) = (bench(), layout(5));
    for record in 0..20 {
        let id = commit(&mut bench, transaction(2, 1), record).address.store_key.id();
        let (link, sent) = bench.sent.last().unwrap();
        assert_eq!(bench.engine.link(*link).member, layout.owners(layout.partition(&id)).next());
        assert!(sent[0].action.op_id().unwrap().is_stamped());
        bench.answer(0, &stored());
    }
}

#[test]
fn a_commit_that_waits_for_others_holds_up_no_write_and_leaves_its_node_in_use() {
    let mut bench = Bench { wall_ms: bench().wall_ms, ..Bench::with(3, 1_024, None, false) };
    commit(&mut bench, transaction(2, 1), 0);
    bench.pass(800);
    let waiting_at = bench.sent[0].0;
    for key in 0..30 {
        bench.put(&key.to_string(), 2_000);
        bench.answer(1, &stored());
    }
    assert!(bench.sent[1..].iter().any(|(link, _)| *link == waiting_at));
    bench.answer(0, &stored());
    assert_eq!((bench.notes.count(), bench.engine.counts.retries), (31, 0));
}

#[test]
fn the_largest_commit_gets_time_for_its_transfer() {
    let mut bench = bench();
    commit(&mut bench, transaction(100, 41_900), 0);
    bench.pass(3_000);
    assert_eq!(bench.sent.len(), 1);
    assert!(bench.budgets_ms[0] > 2_700, "{:?}", bench.budgets_ms);
}

#[test]
fn a_commit_leaves_a_frozen_node_with_the_same_stamp_and_a_later_conflict_is_final() {
    let mut bench = bench();
    commit(&mut bench, transaction(2, 1), 0);
    bench.pass(1_100);
    let [(frozen, first), (other, second)] = &bench.sent[..] else { panic!("{:?}", bench.sent) };
    assert!(frozen != other && first == second);
    let conflict = Reply { outcome: Outcome::Failed(transaction(2, 1).conflict(1)), receipt: Receipt::default() };
    bench.answer(1, &conflict);
    let error = bench.notes.only(1).unwrap_err();
    assert_eq!((error.failed_action(), error.maybe_applied(), error.need_and_got()), (Some(1), false, None));
    assert!(error.message().starts_with("key \"k1\" in bucket orders: the key already has a value"), "{error}");
}

#[test]
fn any_other_error_after_a_timeout_is_in_doubt() {
    let mut bench = bench();
    commit(&mut bench, transaction(2, 1), 0);
    bench.pass(1_100);
    bench.answer(1, &failed(ErrorCode::Forbidden));
    assert!(bench.notes.only(1).unwrap_err().maybe_applied());
}

#[test]
fn a_commit_is_sent_after_a_failover() {
    let (mut bench, mut other) = (bench(), Layout { cluster: u128::MAX, ..layout(1) });
    other.buckets.entry("orders".into()).or_default().conflict_rule = ConflictRule::Strong;
    bench.engine.set_region(Arc::new(other), RegionRules { refuses_quorum: true, is_linked: true }, bench.now);
    bench.submit_operation(transaction(2, 1).into_operation([0; 16], Consistency::EACH_QUORUM), 2_000);
    bench.settle();
    bench.answer(0, &stored());
    assert!(bench.notes.only(1).is_ok());
}
