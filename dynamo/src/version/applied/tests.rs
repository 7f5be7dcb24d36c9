//! Tests for which retries a strong key recognizes or rejects when its deduplication tables are full.

use super::{Applied, ENTRIES_MAX, LANES_MAX, RetryStatus, UNSTAMPED_BY_CLIENT_MAX, UNSTAMPED_MAX};
use crate::{
    bug::{Bug, assert_noticed},
    ident::{OpId, STAMP_MIN},
};

const APPLIED: RetryStatus = RetryStatus::Applied { sum: None };

fn stamped(lane: u64, time: u64) -> OpId {
    OpId::stamped(lane, STAMP_MIN + time)
}

fn unstamped(client: u64, sequence: u64) -> OpId {
    OpId { client, sequence }
}

fn with_lanes() -> Applied {
    let mut applied = Applied::default();
    applied.open_lanes(0);
    applied
}

fn a_write_is_recognised_until_one_lane_too_many_has_written_and_then_refused() {
    let mut applied = with_lanes();
    (1..=LANES_MAX as u64).for_each(|lane| applied.remember(stamped(lane, 10 * lane), None, LANES_MAX));
    assert_eq!((applied.recall(stamped(1, 10)), applied.recall(stamped(99, 5))), (APPLIED, RetryStatus::NotApplied));
    applied.remember(stamped(100, 1_000), None, LANES_MAX);
    assert_eq!(
        (applied.recall(stamped(1, 10)), applied.recall(stamped(99, 5))),
        (RetryStatus::TooOld, RetryStatus::TooOld)
    );
    assert_eq!((applied.recall(stamped(2, 20)), applied.recall(stamped(1, 11))), (APPLIED, RetryStatus::NotApplied));
}

#[test]
fn mistakes_at_the_watermark_are_noticed() {
    assert_noticed(
        Bug::EvictionKeepsWatermark,
        a_write_is_recognised_until_one_lane_too_many_has_written_and_then_refused,
    );
}

#[test]
fn a_busy_lane_evicts_nothing_and_refuses_its_earlier_writes() {
    let mut applied = with_lanes();
    applied.remember(stamped(1, 1), Some(-7), 2);
    (10..1_000).for_each(|time| applied.remember(stamped(2, time), None, 2));
    assert_eq!(applied.recall(stamped(1, 1)), RetryStatus::Applied { sum: Some(-7) });
    assert_eq!(
        (applied.recall(stamped(2, 998)), applied.recall(stamped(3, 2))),
        (RetryStatus::TooOld, RetryStatus::NotApplied)
    );
}

#[test]
fn a_write_from_before_the_lanes_is_recognised_or_refused() {
    let mut applied = Applied::default();
    applied.remember(stamped(1, 5), None, LANES_MAX);
    assert!(!applied.has_lanes() && !applied.clone().encode().contains(&OpId::NONE));
    applied.open_lanes(STAMP_MIN + 6);
    assert_eq!((applied.recall(stamped(1, 5)), applied.recall(stamped(2, 4))), (APPLIED, RetryStatus::TooOld));
}

#[test]
fn the_fullest_table_is_stored_and_read_back() {
    let mut applied = with_lanes();
    for (at, sum) in (1..200).zip([0, 1, -1, i64::MIN, i64::MAX].into_iter().cycle()) {
        applied.remember(stamped(at, at), Some(sum), LANES_MAX);
        applied.remember(unstamped(at, 1), None, LANES_MAX);
        assert_eq!(Applied::decode(&applied.clone().encode()), applied);
    }
    assert_eq!(applied.encode().len(), ENTRIES_MAX);
    assert_eq!(Applied::decode(&with_lanes().encode()), with_lanes());
}

#[test]
fn an_unstamped_write_that_later_ones_of_its_client_overtook_is_refused() {
    let mut applied = with_lanes();
    applied.remember(unstamped(1, 1), None, LANES_MAX);
    (2..2 + UNSTAMPED_BY_CLIENT_MAX as u64).for_each(|sequence| applied.remember(unstamped(2, sequence), None, 1));
    assert_eq!((applied.recall(unstamped(1, 1)), applied.recall(unstamped(2, 1))), (APPLIED, RetryStatus::TooOld));
}

#[test]
fn unstamped_writes_that_were_applied_out_of_order_are_never_taken_for_new() {
    let mut applied = Applied::default();
    for sequence in [5, 1, 2, 3, 4] {
        applied.remember(unstamped(1, sequence), None, LANES_MAX);
    }
    assert!((1..=5).all(|sequence| applied.recall(unstamped(1, sequence)) != RetryStatus::NotApplied));
}

#[test]
fn the_table_of_unstamped_writes_knows_when_it_may_have_forgotten_one() {
    let mut applied = Applied::default();
    for sequence in 1..=3 {
        (1..=20).for_each(|client| applied.remember(unstamped(client, sequence), None, LANES_MAX));
    }
    assert_eq!(applied.recall(unstamped(99, 1)), RetryStatus::NotApplied);
    (21..=UNSTAMPED_MAX as u64).for_each(|client| applied.remember(unstamped(client, 1), None, LANES_MAX));
    assert!((1..=20).all(|client| applied.recall(unstamped(client, 3)) == APPLIED));
    assert_eq!(applied.recall(unstamped(1, 4)), RetryStatus::NotApplied);
    for forgotten in [unstamped(1, 2), unstamped(99, 1)] {
        assert_eq!(applied.recall(forgotten), RetryStatus::ProbablyNotApplied);
    }
}
