//! Combines consecutive increments of a counter in a strong (linearizable) bucket into one increment, and derives each
//! one's result from the combined reply. [`super::updates`] decides when to combine them.

use bytes::Bytes;
use dynamo::operation::{Increment, Outcome, Reply, value_hash};

/// Maximum number of bounded increments (those with a minimum or maximum result) to combine. If the combined increment
/// violates its bounds, each part takes a separate round, and this many fit well within a timeout.
pub(super) const BOUNDED_MAX: usize = 32;

/// Combines two increments into one with the same effect, which succeeds only if `first` and then `second` would.
pub(super) fn combine(first: Increment, second: Increment) -> Option<Increment> {
    let bounds = match (first.bounds, second.bounds) {
        (None, None) => None,
        (Some((low, high)), Some((next_low, next_high))) => {
            let shifted = |bound: i64| i128::from(bound) + i128::from(second.by);
            let low = i64::try_from(shifted(low).max(next_low.into())).ok()?;
            let high = i64::try_from(shifted(high).min(next_high.into())).ok().filter(|high| low <= *high)?;
            Some((low, high))
        }
        (Some(_), None) | (None, Some(_)) => return None,
    };
    let magnitude = |it: Increment| Some(it.magnitude_max).filter(|max| *max > 0).unwrap_or(i64::MAX.unsigned_abs());
    let magnitude_max = magnitude(first).checked_sub(second.by.unsigned_abs())?.min(magnitude(second));
    let by = first.by.checked_add(second.by)?;
    (magnitude_max > 0 && first.resets_ttl == second.resets_ttl).then_some(Increment {
        by,
        magnitude_max,
        bounds,
        ..first
    })
}

/// Derives the reply for one part of a combined increment, where the parts after it have added `later`.
pub(super) fn reply_before(mut reply: Reply, later: i64) -> Reply {
    if let Outcome::Found { siblings, context } = &mut reply.outcome
        && let [sum] = &mut siblings[..]
        && later != 0
        && let Ok(total) = Increment::default().apply(Some(&sum.value))
    {
        sum.value = total.wrapping_sub(later).to_string().into();
        (sum.value_bytes, sum.hash, *context) = (sum.value.len() as u32, value_hash(&sum.value), Bytes::new());
    }
    reply
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Increment, combine};

    fn number() -> impl Strategy<Value = i64> {
        prop_oneof![4 => -9..9_i64, 1 => i64::MAX - 9..=i64::MAX, 1 => i64::MIN..i64::MIN + 9]
    }

    fn increment() -> impl Strategy<Value = Increment> {
        let bounds = prop::option::of((number(), number()).prop_map(|(one, other)| (one.min(other), one.max(other))));
        (number(), prop_oneof![Just(0), 1..30_u64], bounds).prop_map(|(by, magnitude_max, bounds)| Increment {
            by,
            magnitude_max,
            bounds,
            ..Increment::default()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]
        #[test]
        fn a_combined_increment_succeeds_only_if_its_parts_do(start in number(), first in increment(), second in increment()) {
            let apply = |it: Increment, to: i64| it.apply(Some(to.to_string().as_bytes())).ok();
            if let Some(sum) = combine(first, second).and_then(|both| apply(both, start)) {
                prop_assert_eq!(apply(first, start).and_then(|between| apply(second, between)), Some(sum));
            }
        }
    }
}
