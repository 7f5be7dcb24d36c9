//! Tests for each rule of the client's retry policy.

use std::time::{Duration, Instant};

use dynamo::operation::{ErrorCode, Failure};

use super::{AttemptError, Budget, NextStep, next, pause};
use crate::{
    random::Random,
    routing::Kind::{Read, Write},
};

fn refused(code: ErrorCode) -> AttemptError {
    AttemptError::Refused(Failure::new(code, "refused"))
}

fn is_other(next: NextStep) -> bool {
    matches!(next, NextStep::Other { .. })
}

fn is_same(next: NextStep) -> bool {
    matches!(next, NextStep::Same { .. })
}

#[test]
fn what_was_not_sent_goes_elsewhere_for_nothing() {
    assert_eq!(next(Read, &AttemptError::NotSent, 0), NextStep::Other { cost: 0 });
    assert_eq!(next(Write, &AttemptError::NotSent, 9), NextStep::Other { cost: 0 });
}

#[test]
fn what_a_node_that_shuts_down_refused_goes_elsewhere_for_nothing() {
    let undone = refused(ErrorCode::ShuttingDown);
    assert_eq!(next(Write, &undone, 0), NextStep::Other { cost: 0 });
    let AttemptError::Refused(failure) = undone else { unreachable!() };
    let doubtful = AttemptError::Refused(Failure { maybe_applied: true, ..failure });
    assert!(is_other(next(Write, &doubtful, 0)));
    assert_ne!(next(Write, &doubtful, 0), NextStep::Other { cost: 0 });
}

#[test]
fn what_is_unclear_goes_to_the_same_node_once_if_it_is_a_write() {
    for unclear in [AttemptError::TimedOut, AttemptError::ConnectionLost] {
        assert!(is_other(next(Read, &unclear, 0)));
        assert!(is_same(next(Write, &unclear, 0)));
        assert!(is_other(next(Write, &unclear, 1)));
    }
}

#[test]
fn a_quorum_that_was_late_is_asked_again_once() {
    let late = refused(ErrorCode::QuorumTimeout);
    assert!(is_other(next(Read, &late, 0)));
    assert!(is_same(next(Write, &late, 0)));
    assert!(is_other(next(Write, &late, 1)));
}

#[test]
fn refusals_without_effect_go_elsewhere() {
    for code in [
        ErrorCode::Overloaded,
        ErrorCode::Unavailable,
        ErrorCode::StaleView,
        ErrorCode::ShuttingDown,
        ErrorCode::StorageFull,
        ErrorCode::Corrupt,
    ] {
        assert!(is_other(next(Read, &refused(code), 0)), "{code:?}");
        assert!(is_other(next(Write, &refused(code), 0)), "{code:?}");
    }
}

#[test]
fn what_a_node_calls_final_is_final() {
    for code in [ErrorCode::InvalidRequest, ErrorCode::TooLarge, ErrorCode::TooManySiblings, ErrorCode::Forbidden] {
        assert_eq!(next(Write, &refused(code), 0), NextStep::GiveUp, "{code:?}");
    }
    let failure = Failure { retryable: false, ..Failure::new(ErrorCode::Unavailable, "not even later") };
    assert_eq!(next(Read, &AttemptError::Refused(failure), 0), NextStep::GiveUp);
}

#[test]
fn values_that_did_not_fit_are_asked_for_alone() {
    let failure = Failure { retryable: true, ..Failure::new(ErrorCode::TooLarge, "in a smaller batch") };
    assert_eq!(next(Read, &AttemptError::Refused(failure.clone()), 0), NextStep::Alone);
    assert_eq!(next(Write, &AttemptError::Refused(failure), 0), NextStep::GiveUp);
}

#[test]
fn pauses_grow_and_are_drawn() {
    let mut random = Random::new(1);
    let mut longest =
        |error: &AttemptError, attempt| (0..1000).map(|_| pause(error, attempt, &mut random)).max().unwrap_or_default();
    assert!(longest(&AttemptError::TimedOut, 0) <= Duration::from_millis(10));
    assert!(longest(&AttemptError::TimedOut, 3) > Duration::from_millis(60));
    assert!(longest(&AttemptError::TimedOut, 60) <= Duration::from_secs(1));
    let failure = Failure { retry_after_ms: 300, ..Failure::new(ErrorCode::Overloaded, "busy") };
    let busy = AttemptError::Refused(failure);
    let mut random = Random::new(2);
    let pauses: Vec<Duration> = (0..1000).map(|_| pause(&busy, 0, &mut random)).collect();
    assert!(pauses.iter().all(|pause| (300..=400).contains(&pause.as_millis())));
    assert!(pauses.iter().min() != pauses.iter().max());
    let failure = Failure { retry_after_ms: u32::MAX, ..Failure::new(ErrorCode::Overloaded, "for ever") };
    assert!(pause(&AttemptError::Refused(failure), 0, &mut random) <= Duration::from_millis(1100));
}

#[test]
fn a_budget_is_spent_by_retries_and_refilled_by_successes() {
    let now = Instant::now();
    let mut budget = Budget::full(10, now);
    let mut retries = 0;
    while budget.spend(14) {
        retries += 1;
    }
    assert_eq!(retries, 20, "twice everything in flight");
    assert!(!budget.spend(14));
    (0..14).for_each(|_| budget.refund(0));
    assert!(budget.spend(14));
    budget.refund(14);
    assert!(budget.spend(14), "a retry that helped is for nothing");
    (0..10_000).for_each(|_| budget.refund(0));
    assert_eq!(budget.tokens(), 280);
}

#[test]
fn an_outage_is_asked_about_ever_more_rarely_and_not_never() {
    let start = Instant::now();
    let mut budget = Budget::full(1_024, start);
    let mut retries = 0;
    for at_ms in 0..120_000 {
        budget.fill(start + Duration::from_millis(at_ms));
        retries += (0..50).filter(|_| budget.spend(5)).count();
    }
    let saved = 1_024 * 28 / 5;
    assert!((2 * saved..3 * saved + 10).contains(&retries), "{retries} in two minutes of 50 tries a millisecond");
}

#[test]
fn what_somebody_must_mend_is_not_waited_for() {
    for passing in
        [AttemptError::NotSent, AttemptError::TimedOut, AttemptError::ConnectionLost, refused(ErrorCode::Unavailable)]
    {
        assert!(passing.is_transient(), "{passing:?}");
    }
    for lasting in [ErrorCode::StorageFull, ErrorCode::Corrupt, ErrorCode::Overloaded, ErrorCode::WrongCluster] {
        assert!(!refused(lasting).is_transient(), "{lasting:?}");
    }
}
