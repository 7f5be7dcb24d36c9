//! Checks that the property tests of the individual state machines can fail: each property must break when a bug is
//! injected into its machine. The simulator detects the same injected bugs (failpoints) with a whole cluster.

#[path = "it/agreement/world.rs"]
mod agreement;
mod support;

use bytes::Bytes;
use dynamo::{
    bug::{Bug, switch},
    crdt::{
        Kind, Value,
        siblings::JoinedState,
        update::{Change, Update},
    },
    layout::View,
    operation::{Address, value_hash},
    replica::{MintBasis, MoveOperation, PartitionRow, UpdateTerms, Write, WriteOperation},
    version::Content,
};
use proptest::{
    collection::vec,
    strategy::Strategy,
    test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner},
};

use self::support::{hints, moves, node};

/// The maximum number of random cases, or schedules, for one failpoint.
const CASES: u32 = 2_000;

/// Asserts that a property holds without failpoints, and breaks with each of these.
fn breaks_with<S: Strategy>(bugs: &[Bug], cases: &S, holds: impl Fn(&S::Value) -> Result<(), String>) {
    let run = |bug| {
        switch(bug);
        let config = Config { cases: CASES, failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
        let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
        let result = runner.run(cases, |case| holds(&case).map_err(TestCaseError::fail));
        switch(None);
        result
    };
    run(None).expect("the property holds without failpoints");
    for bug in bugs {
        match run(Some(*bug)) {
            Err(TestError::Fail(why, _)) => println!("{bug:?}: {why}"),
            other => panic!("{bug:?} was not noticed: {other:?}"),
        }
    }
}

fn breaks_agreement(bugs: &[Bug]) {
    let mut plans = agreement::Plans::default();
    for bug in bugs {
        switch(Some(*bug));
        let found =
            (0..u64::from(CASES)).find_map(|seed| agreement::World::new(seed, &mut plans).run().map(|why| (seed, why)));
        switch(None);
        let (seed, why) = found.unwrap_or_else(|| panic!("{bug:?} was not noticed"));
        assert!(why.contains("two layouts") || why.contains("nothing was said"), "{bug:?}, seed {seed}: {why}");
        println!("{bug:?}: seed {seed}, {why}");
    }
}

/// A node increments a counter by 1 and by 10, and then loses the record through corruption or a partition handover. It
/// receives a stale copy first, and increments by 100. Returns the total once the newest copy has arrived.
fn total_after_a_loss(bug: Option<Bug>, is_damaged: bool) -> Value {
    switch(bug);
    let (address, mut node) = node::key_and_node();
    let add = |by| {
        let bytes = Update { kind: Kind::Counter, changes: vec![Change::Increment(Bytes::new(), by)] }.encode();
        let update = Some(Box::<UpdateTerms>::default());
        node::mint(&address, Write { update, ..node::write(Content::Value { bytes, hash: 0 }, MintBasis::Local) })
    };
    let [old, newest] = [1, 10].map(|by| node.mint(add(by)).record);
    if is_damaged {
        lose_record(&mut node, &address);
    } else {
        let view = View { lo: 2, hi: 2, ..node::view(&address) };
        node.apply(WriteOperation::Move(MoveOperation::Adopt { view }));
        node.apply(WriteOperation::Move(MoveOperation::Drop { view, records_max: 10 }));
        assert_eq!(node.record(&address), None);
        let returned = PartitionRow { view: node::view(&address), is_moved: false, ..node.row(&address) };
        node.disk.rows.insert((view.bits, view.prefix), returned.encode());
        node.restart(2);
    }
    node.merge(&address, &old);
    node.mint(add(100));
    node.merge(&address, &newest);
    switch(None);
    JoinedState::of(&node.object(&address), 0).state.value(Kind::Counter)
}

/// A node loses a record whose copy is still in transit, and writes the key again. Returns the siblings once it
/// arrives.
fn siblings_after_a_rebuild(bug: Option<Bug>) -> usize {
    switch(bug);
    let (address, mut node) = node::key_and_node();
    let put = |value: &'static str| {
        let content = Content::Value { bytes: value.into(), hash: value_hash(value.as_bytes()) };
        node::mint(&address, node::write(content, MintBasis::Beside))
    };
    let in_transit = node.mint(put("a")).record;
    lose_record(&mut node, &address);
    node.mint(put("b"));
    node.merge(&address, &in_transit);
    switch(None);
    node.object(&address).versions.len()
}

/// An owner receives its own version with a newer sibling, which may replace another. Only a conflict is logged at any
/// age.
fn is_hinted_sibling_a_conflict(bug: Option<Bug>, replaces: bool) -> bool {
    switch(bug);
    let (address, mut owner, mut fallback) = node::key_and_two_nodes();
    let older = owner.mint(node::put(&address, "older")).record;
    let replaced = fallback.mint(node::put(&address, "replaced")).record;
    if replaces {
        owner.merge(&address, &replaced);
    }
    fallback.mint(node::put(&address, "newer"));
    fallback.merge(&address, &older);
    let hint = fallback.record(&address).expect("it was written");
    let (mut transaction, mut batch) = (owner.disk.begin(), owner.replica.begin());
    let Ok(_) = batch.apply(&mut transaction, node::merge(&address, &hint));
    let Ok(staged) = batch.stage(&mut transaction);
    switch(None);
    staged.committed_with_reports().remove(0).1.is_conflict
}

fn lose_record(node: &mut node::Node, address: &Address) {
    let store_key = address.store_key;
    node.disk.records.insert(store_key, Bytes::new());
    node.apply(WriteOperation::Rebuild { view: node::view(address), store_key, record: None, ballot_base: 0 });
}

// One test, because a failpoint is switched on in the whole process.
#[test]
fn every_property_breaks_with_the_failpoints_of_its_machine() {
    breaks_agreement(&[Bug::TwoLayoutsForOneEpoch, Bug::AcceptorForgets, Bug::AcceptBelowPromise]);
    let of_hints = [Bug::FallbackKeepsActor, Bug::ReplaceHint, Bug::DropChangedHint, Bug::FallbackForgetsItsHints];
    breaks_with(&of_hints, &vec(hints::step(), 1..40), |steps| hints::World::run(steps));
    let of_replicas = [
        Bug::AcceptOldView,
        Bug::AcceptRetiredConfiguration,
        Bug::ViewWithoutBits,
        Bug::EarlyDeletion,
        Bug::MovedRowForgotten,
    ];
    let run = |steps: &Vec<moves::Step>| moves::World::run(steps, moves::Seen::default()).map(drop);
    breaks_with(&of_replicas, &vec(moves::step(), 1..60), run);
    assert_eq!([None, Some(Bug::RebuildKeepsActor)].map(siblings_after_a_rebuild), [2, 1]);
    for replaces in [false, true] {
        let conflicts =
            [None, Some(Bug::HintedSiblingNotLogged)].map(|bug| is_hinted_sibling_a_conflict(bug, replaces));
        assert_eq!(conflicts, [true, false]);
    }
    for (bug, is_damaged) in [(Bug::HandoverKeepsWriter, false), (Bug::RebuildKeepsWriter, true)] {
        let totals = [None, Some(bug)].map(|bug| total_after_a_loss(bug, is_damaged));
        assert_eq!(totals, [Value::Counter(111), Value::Counter(101)]);
    }
}
