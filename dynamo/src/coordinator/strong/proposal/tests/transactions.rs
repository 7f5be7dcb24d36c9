//! Tests for the steps of transactions in a round.

use alloc::{boxed::Box, sync::Arc, vec, vec::Vec};

use super::{NOW, RULES, STORED, WALL_MS, run, set};
use crate::{
    bug::{Bug, assert_noticed},
    coordinator::strong::proposal::{Change, Decision, Expected, Mutation, Preparation, Round, Rules},
    hlc::clock_of,
    ident::OpId,
    operation::{Address, Answer, ErrorCode, RecordStep, Step},
    record,
    transaction::{
        AttemptId, Commit, State, Terms,
        backups::{BackupList, Exclusions, ListChange},
    },
    version::{Object, pending::Effect},
};

const LATER: Rules = Rules { wall_ms: WALL_MS + 2_000, ..RULES };

fn attempt(number: u64) -> AttemptId {
    AttemptId { record: [1; 16], number }
}

fn step(step: Step) -> Change {
    Change { mutation: Mutation::Step(Arc::new(step)), op_id: OpId::NONE, seen_clock: 0, expires: 0 }
}

/// Its number is also its rank by age.
fn prepare(number: u64, expected: Expected, effect: Effect) -> Change {
    let preparation = Preparation { attempt: attempt(number), priority: NOW + number, expected, effect };
    Change { mutation: Mutation::Prepare(Box::new(preparation)), op_id: OpId::NONE, seen_clock: 0, expires: 0 }
}

fn add(number: u64, by: i64, minimum: i64) -> Change {
    prepare(number, Expected::Anything, Effect::Add { by, minimum, maximum: i64::MAX, expires: 0 })
}

fn commit(value: &Object, number: u64, exclusions: Exclusions) -> Change {
    let intents = value.pending().into_iter().flat_map(|pending| &pending.intents);
    let tokens = intents.filter(|intent| intent.attempt.number == number).map(|intent| intent.token).collect();
    step(Step::Resolve { attempt: attempt(number), commit: Some(Commit { tokens, exclusions }) })
}

fn number(text: &'static str, expires: u64) -> Object {
    let mut value = Object::new();
    run(&mut value, RULES, &[Change { expires, ..set(1, NOW, text, Expected::Anything) }]);
    value
}

fn text(value: &Object) -> &[u8] {
    value.versions[0].content.bytes().unwrap()
}

/// Whether each change is admitted, fails its condition, or waits (`None`).
fn verdicts(value: &mut Object, rules: Rules, changes: &[Change]) -> Vec<Option<bool>> {
    let verdict = |decision| match decision {
        Decision::Invalid(failure) if failure.code == ErrorCode::Conflict => false,
        Decision::Answered(_) => true,
        other => panic!("{other:?}"),
    };
    run(value, rules, changes).into_iter().map(|decision| decision.map(verdict)).collect()
}

#[test]
fn an_increment_is_admitted_if_all_bounds_hold_in_every_outcome_and_fails_if_its_own_holds_in_none() {
    for bug in [Bug::TxnBoundIgnoresPending, Bug::TxnBreaksOthersBound, Bug::TxnSoldOutWhilePending] {
        assert_noticed(bug, || {
            let mut value = number("3", 0);
            let changes = [add(1, -2, 0), add(2, -1, 0), add(3, -4, 0), add(4, 5, 0)];
            assert_eq!(verdicts(&mut value, RULES, &changes), [Some(true), Some(true), Some(false), Some(true)]);
            for waiting in [add(5, -1, 0), add(5, -1, i64::MIN)] {
                assert_eq!(verdicts(&mut value, RULES, &[waiting]), [None]);
            }
            let resolves = [1, 4].map(|number| commit(&value, number, Exclusions::default()));
            run(&mut value, RULES, &resolves);
            assert_eq!((text(&value), value.pending().unwrap().intents.len()), (&b"6"[..], 1));
        });
    }
}

#[test]
fn an_expired_value_is_not_shared_and_an_admitted_increment_keeps_its_base() {
    assert_noticed(Bug::TxnSharesExpiredValue, || {
        let mut value = number("3", clock_of(WALL_MS + 1_000));
        run(&mut value, RULES, &[add(1, -1, i64::MIN)]);
        assert_eq!(verdicts(&mut value, LATER, &[add(2, 1, i64::MIN)]), [None]);
        let resolve = commit(&value, 1, Exclusions::default());
        run(&mut value, LATER, &[resolve, add(2, 1, 0)]);
        assert_eq!(text(&value), b"2");
        let resolve = commit(&value, 2, Exclusions::default());
        run(&mut value, LATER, &[resolve]);
        assert_eq!((text(&value), value.versions[0].expires), (&b"1"[..], 0));
    });
}

#[test]
fn increments_share_a_missing_key_only_if_none_of_them_would_give_it_a_ttl() {
    let add = |number, expires| {
        prepare(number, Expected::Anything, Effect::Add { by: 1, minimum: 0, maximum: i64::MAX, expires })
    };
    let shares = |mut value, first, second| verdicts(&mut value, RULES, &[add(1, first), add(2, second)])[1].is_some();
    let soon = clock_of(WALL_MS + 1_000);
    assert!(shares(Object::new(), 0, 0) && shares(number("3", 0), soon, soon));
    assert!(!shares(Object::new(), 0, soon) && !shares(Object::new(), soon, 0) && !shares(Object::new(), soon, soon));
}

#[test]
fn a_duplicated_prepare_is_not_applied_again() {
    assert_noticed(Bug::TxnResolveIgnoresToken, || {
        let mut value = number("0", 0);
        run(&mut value, RULES, &[add(1, 1, 0)]);
        let resolve = commit(&value, 1, Exclusions::default());
        run(&mut value, RULES, &[resolve.clone(), add(1, 1, 0)]);
        run(&mut value, RULES, &[resolve]);
        assert_eq!((text(&value), value.pending()), (&b"1"[..], None));
    });
}

#[test]
fn no_intent_overtakes_a_write_that_has_to_wait() {
    let (mut value, write) = (number("0", 0), set(2, NOW + 1, "5", Expected::Anything));
    run(&mut value, RULES, &[add(1, 1, 0)]);
    assert_eq!(run(&mut value, RULES, &[write.clone(), add(2, 1, 0)]), [None, None]);
    let resolve = commit(&value, 1, Exclusions::default());
    assert_eq!(run(&mut value, RULES, &[resolve, write.clone(), add(2, 1, 0)])[1..], [None, None]);
    let decisions = run(&mut value, RULES, &[write, add(2, 1, 6)]);
    assert!(decisions[0] == STORED && matches!(decisions[1], Some(Decision::Answered(_))));
}

#[test]
fn a_waiter_reports_younger_attempts_at_once_and_older_ones_when_they_are_overdue() {
    let mut value = number("0", 0);
    run(&mut value, RULES, &[add(1, 1, 0), add(3, 1, 0)]);
    let obstacles = |rules, waiter: &[Change]| {
        let mut round = Round::new(&value, value.ballot().next(1), rules);
        waiter.iter().for_each(|waiter| assert_eq!(round.decide(waiter, false), None));
        round.obstacles().map(|intent| intent.attempt.number).collect::<Vec<_>>()
    };
    let delete = [prepare(2, Expected::Anything, Effect::Delete)];
    assert_eq!(
        [obstacles(RULES, &delete), obstacles(LATER, &delete), obstacles(LATER, &[])],
        [vec![3], vec![1, 3], vec![]]
    );
}

#[test]
fn a_saved_value_has_the_increments_that_its_backup_includes_until_that_ends() {
    assert_noticed(Bug::TxnSavedMissesIncrement, || {
        let (mut value, mut list) = (number("100", 0), BackupList::default());
        let before = list.exclusions();
        list.apply(ListChange::Begin(7), WALL_MS);
        run(&mut value, RULES, &[add(1, 1, 0), add(2, 20, 0)]);
        let resolves = [commit(&value, 2, list.exclusions()), commit(&value, 1, before.clone())];
        run(&mut value, RULES, &resolves);
        run(&mut value, RULES, &[step(Step::Release(before)), step(Step::Release(list.exclusions()))]);
        assert_eq!((text(&value), value.saved_for(7).unwrap().value.as_deref()), (&b"121"[..], Some(&b"101"[..])));
        list.apply(ListChange::End(7), WALL_MS);
        run(&mut value, RULES, &[step(Step::Release(list.exclusions()))]);
        assert!(value.pending().is_none() && value.is_settled());
    });
}

#[test]
fn a_record_with_intents_round_trips_and_is_kept() {
    let (mut value, address) = (Object::new(), Address::named("b", None, "k".into()));
    run(&mut value, RULES, &[prepare(1, Expected::NoValue(None), Effect::Put { expires: 9, value: "new".into() })]);
    let bytes = record::encode(&address, &value).into();
    assert_eq!(record::decode_of(&address, &bytes).as_ref(), Ok(&value));
    assert_eq!(record::values(&bytes).collect::<Vec<_>>(), [(&b"new"[..], 9)]);
    assert!(record::has_intents(&bytes) && record::is_settled(&bytes) == Some(false) && !value.is_settled());
}

#[test]
fn a_record_decides_each_attempt_once_and_keeps_its_outcome() {
    let mut value = Object::new();
    let mut ask = |rules, asked: RecordStep| {
        let change = Change { op_id: OpId::stamped(1, NOW), ..step(Step::Record(asked)) };
        match run(&mut value, rules, &[change]).remove(0) {
            Some(Decision::Answered(ref answer)) if let Answer::Status(Some(status)) = &**answer => {
                (status.number, status.state.clone())
            }
            other => panic!("{other:?}"),
        }
    };
    let begin = |nonce| {
        let keys = vec![("b".into(), "k".into())];
        RecordStep::Begin(Terms { nonce, hash: 5, has_idempotency_key: true, is_each_quorum: false, keys })
    };
    let (first, _) = ask(RULES, begin(1));
    assert_eq!(ask(RULES, begin(2)), (first, State::Pending));
    let (second, _) = ask(LATER, begin(2));
    assert_ne!(first, second);
    assert_eq!(ask(LATER, RecordStep::Decide { number: first, state: State::Failed(0) }), (second, State::Pending));
    for asked in [State::Failed(1), State::Aborted].map(|state| RecordStep::Decide { number: second, state }) {
        assert_eq!(ask(LATER, asked), (second, State::Failed(1)));
    }
    ask(LATER, RecordStep::Finish { number: second });
    assert_eq!(ask(LATER, begin(3)), (second, State::Failed(1)));
    assert_eq!(value.versions[0].expires, clock_of(LATER.wall_ms + 86_400_000));
}
