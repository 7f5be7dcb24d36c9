//! Tests for which writes a Paxos round applies, defers to a later round, or rejects.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{Change, Decision, Expected, Mutation, Round, Rules};
use crate::{
    bug::{Bug, assert_noticed},
    hlc::{AHEAD_MS_MAX, clock_of},
    ident::{
        OpId,
        idempotency::{IdempotencyKey, KEPT_MAX, KEPT_MIN, WINDOW_MS},
    },
    operation::{Address, ErrorCode, Increment, StaleStamp},
    record,
    version::{Content, Object, applied::LANES_MAX, register::Floor},
};

const WALL_MS: u64 = 1_700_000_000_000;
const NOW: u64 = clock_of(WALL_MS);
const RULES: Rules = Rules { patience_ms: 500, wall_ms: WALL_MS, lanes_max: LANES_MAX, is_chosen: true };
const STORED: Option<Decision> = Some(Decision::Applied { sum: None });

fn set(lane: u64, stamp: u64, text: &'static str, expected: Expected) -> Change {
    let content = Content::Value { bytes: Bytes::from(text), hash: 0 };
    Change { mutation: Mutation::Set(content, expected), op_id: OpId::stamped(lane, stamp), seen_clock: 0, expires: 0 }
}

fn add(lane: u64, stamp: u64, expires: u64, resets_ttl: bool) -> Change {
    let mutation = Mutation::Add(Increment { by: 1, resets_ttl, ..Increment::default() });
    Change { mutation, op_id: OpId::stamped(lane, stamp), seen_clock: 0, expires }
}

fn sum(sum: i64) -> Option<Decision> {
    Some(Decision::Applied { sum: Some(sum) })
}

/// Runs a round that is accepted.
fn run(value: &mut Object, rules: Rules, changes: &[Change]) -> Vec<Option<Decision>> {
    let mut round = Round::new(value, value.ballot().next(1), rules);
    let decisions = changes.iter().map(|change| round.decide(change, false)).collect();
    *value = round.proposal();
    decisions
}

#[test]
fn a_round_applies_one_put_and_decides_what_needs_no_version() {
    let first = set(1, NOW, "a", Expected::NoValue(None));
    let others = [first.clone(), set(2, NOW, "b", Expected::NoValue(None)), set(3, NOW, "c", Expected::Anything)];
    let decisions = run(&mut Object::new(), RULES, &[[first].as_slice(), &others].concat());
    assert_eq!(decisions, [STORED, STORED, Some(Decision::Conflict { is_certain: true }), None]);
}

#[test]
fn a_round_applies_increments_for_half_of_the_lanes_and_a_retry_gets_its_own_sum() {
    let mut value = Object::new();
    let changes: Vec<Change> = (1..=33).map(|lane| add(lane, NOW, 0, false)).collect();
    let expected: Vec<_> = (1..=32).map(sum).chain([None]).collect();
    assert_eq!(run(&mut value, RULES, &changes), expected);
    assert_eq!(run(&mut value, RULES, &changes), (1..=33).map(sum).collect::<Vec<_>>());
}

#[test]
fn bounds_count_earlier_increments_of_the_round_and_do_not_refuse_the_retry_of_an_applied_one() {
    let mutation = Mutation::Add(Increment { by: 1, bounds: Some((0, 2)), ..Increment::default() });
    let changes = [1, 2, 3].map(|lane| Change { mutation: mutation.clone(), ..add(lane, NOW, 0, false) });
    let (mut value, expected) = (Object::new(), [sum(1), sum(2), Some(Decision::Conflict { is_certain: true })]);
    assert_eq!(run(&mut value, RULES, &changes), expected);
    assert_eq!(run(&mut value, RULES, &changes), expected);
    assert!(!changes[2].is_conflict_final(), "a late attempt may find a lower number");
}

#[test]
fn idempotency_keys_outlast_their_window_and_a_full_window_refuses_new_ones() {
    let mut sent = 0;
    let mut keyed = |key: usize, by| {
        sent += 1;
        let idempotency_key = IdempotencyKey::new(&key.to_le_bytes());
        let mutation = Mutation::Add(Increment { by, idempotency_key, ..Increment::default() });
        Change { mutation, ..add(sent, NOW + (sent << 10), 0, false) }
    };
    let code =
        |decision: &Option<Decision>| if let Some(Decision::Invalid(it)) = decision { Some(it.code) } else { None };
    let mut value = Object::new();
    for first in (1..=KEPT_MAX).step_by(32) {
        run(&mut value, RULES, &Vec::from_iter((first..first + 32).map(|key| keyed(key, 1))));
    }
    let address = Address::new(Bytes::from("strong"), Bytes::from("sold"));
    assert_eq!(record::read(&address, &record::encode(&address, &value).into()).unwrap().0, value);

    let before_end = Rules { patience_ms: 500, wall_ms: WALL_MS + WINDOW_MS - 1, ..RULES };
    let decisions = run(&mut value, before_end, &[keyed(1, 1), keyed(1, 2), keyed(0, 1)]);
    assert_eq!(decisions[0], sum(1));
    assert_eq!(
        [code(&decisions[1]), code(&decisions[2])],
        [ErrorCode::InvalidRequest, ErrorCode::Overloaded].map(Some)
    );

    let (much_later, oldest_kept) =
        (Rules { patience_ms: 500, wall_ms: WALL_MS + 1_000 * WINDOW_MS, ..RULES }, KEPT_MAX - KEPT_MIN + 2);
    let decisions = run(&mut value, much_later, &[keyed(0, 1), keyed(0, 1), keyed(oldest_kept, 1)]);
    assert_eq!(decisions, [KEPT_MAX + 1, KEPT_MAX + 1, oldest_kept].map(|total| sum(total as i64)));
    assert!(record::encode(&address, &value).len() < 11 << 10);
}

#[test]
fn increments_and_puts_do_not_share_a_version() {
    let (put, increment) = (set(1, NOW, "7", Expected::Anything), add(2, NOW, 0, false));
    assert_eq!(run(&mut Object::new(), RULES, &[put.clone(), increment.clone()]), [STORED, None]);
    assert_eq!(run(&mut Object::new(), RULES, &[increment, put]), [sum(1), None]);
}

#[test]
fn a_value_that_may_lack_a_majority_is_proposed_unchanged() {
    let changes = [set(1, NOW, "7", Expected::Anything), add(2, NOW, 0, false)];
    assert_eq!(run(&mut Object::new(), Rules { is_chosen: false, ..RULES }, &changes), [None, None]);
}

#[test]
fn the_time_to_live_of_an_increment_applies_when_it_creates_the_key() {
    let (mut value, at) = (Object::new(), |ms| clock_of(WALL_MS + ms));
    let mut count = |ms, resets_ttl| {
        let rules = Rules { patience_ms: 500, wall_ms: WALL_MS + ms, ..RULES };
        let decision = run(&mut value, rules, &[add(1, at(ms), at(ms + 1_000), resets_ttl)]).remove(0);
        (decision, value.versions[0].expires)
    };
    assert_eq!([count(0, false), count(999, false)], [(sum(1), at(1_000)), (sum(2), at(1_000))]);
    assert_eq!([count(1_000, false), count(1_500, true)], [(sum(1), at(2_000)), (sum(2), at(2_500))]);
}

#[test]
fn a_stamp_may_be_half_a_second_ahead_or_just_above_the_clock_of_the_key() {
    let (mut value, limit) = (Object::new(), clock_of(WALL_MS + AHEAD_MS_MAX));
    let mut put = |wall_ms, stamp| {
        run(&mut value, Rules { patience_ms: 500, wall_ms, ..RULES }, &[set(stamp, stamp, "", Expected::Anything)])
            .remove(0)
    };
    assert_eq!(put(WALL_MS, limit + 1), Some(Decision::Refused(Some(StaleStamp { now: NOW, least: 1 }))));
    assert_eq!(put(WALL_MS, limit), STORED);
    // The next proposer's clock is an hour behind.
    let Some(Decision::Refused(Some(stale))) = put(WALL_MS - 3_600_000, limit + clock_of(2)) else { panic!() };
    assert_eq!(put(WALL_MS - 3_600_000, stale.least), STORED);
}

#[test]
fn a_write_is_refused_after_its_key_was_reaped() {
    let (mut value, mut floor) = (Object::new(), Floor::default());
    let late = set(1, NOW + clock_of(400), "taken", Expected::NoValue(None));
    let delete = Change { mutation: Mutation::Set(Content::Tombstone, Expected::Anything), ..add(2, NOW, 0, false) };
    for change in [late.clone(), delete] {
        assert_eq!(run(&mut value, RULES, &[change]), [STORED]);
    }
    floor.raise(&value);
    let mut shown = Object::new().into_register().shown_above(&floor).unwrap();
    assert!(matches!(run(&mut shown, RULES, &[late])[0], Some(Decision::Refused(Some(_)))));
}

#[test]
fn a_strip_keeps_the_version_and_spares_a_value_that_was_touched_or_replaced() {
    assert_noticed(Bug::StripTrustsStaleCopy, || {
        let at = |ms| clock_of(WALL_MS + ms);
        let change = |mutation, expires| Change { mutation, op_id: OpId::NONE, seen_clock: 0, expires };
        for (meanwhile, agreed_ms, own_ms, is_stripped) in [
            (None, 10, 10, true),
            (None, 9, 10, false),
            (None, 10, 9, false),
            (Some(change(Mutation::Touch, at(11))), 10, 10, false),
            (Some(set(2, NOW, "b", Expected::Anything)), 10, 10, false),
        ] {
            let mut value = Object::new();
            run(&mut value, RULES, &[Change { expires: at(10), ..set(1, NOW, "a", Expected::Anything) }]);
            run(&mut value, RULES, meanwhile.as_slice());
            let (mut expected, strip) = (value.versions.clone(), [change(Mutation::Strip(at(agreed_ms)), 0)]);
            let rules = Rules { patience_ms: 500, wall_ms: WALL_MS + own_ms, ..RULES };
            assert_eq!(run(&mut value, Rules { is_chosen: false, ..rules }, &strip), [None]);
            run(&mut value, rules, &strip);
            if is_stripped {
                expected[0].content = Content::Tombstone;
            }
            assert_eq!(value.versions, expected);
        }
    });
}

#[test]
fn a_put_that_inherits_an_expiry_keeps_a_touch_and_one_that_names_a_time_does_not() {
    let [read, touched] = [100, 900].map(|ms| clock_of(WALL_MS + ms));
    for (expires, expected) in [(crate::operation::inherited_expiry(read), touched), (read, read), (0, 0)] {
        let mut value = Object::new();
        run(&mut value, RULES, &[Change { expires: read, ..set(1, NOW, "old", Expected::Anything) }]);
        let seen = Expected::Version { context: value.seen_value().context, expires_by: None };
        run(&mut value, RULES, &[Change { mutation: Mutation::Touch, ..add(2, NOW + 5, touched, false) }]);
        assert_eq!(run(&mut value, RULES, &[Change { expires, ..set(1, NOW + 9, "new", seen) }]), [STORED]);
        assert_eq!(value.versions[0].expires, expected);
    }
}

#[test]
fn a_write_that_depends_on_the_expiry_conflicts_with_a_touch() {
    let read = clock_of(WALL_MS + 100);
    for (touched, expected) in [(read, STORED), (read + 1, Some(Decision::Conflict { is_certain: true }))] {
        let mut value = Object::new();
        run(&mut value, RULES, &[Change { expires: read, ..set(1, NOW, "old", Expected::Anything) }]);
        let seen = Expected::Version { context: value.seen_value().context, expires_by: Some(read) };
        run(&mut value, RULES, &[Change { mutation: Mutation::Touch, ..add(2, NOW + 5, touched, false) }]);
        assert_eq!(run(&mut value, RULES, &[set(1, NOW + 9, "new", seen)]), [expected]);
    }
}

mod transactions;
