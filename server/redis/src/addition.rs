//! Turns commands on a contended counter into one increment that a node applies itself. A compare-and-set loses to every
//! increment between its read and its write, so beside a busy native client it would never succeed.
//!
//! This is possible if the commands have the same effect on whichever number they find. Their replies are then computed
//! from the number that the increment has found.

use std::{ops::RangeInclusive, time::Duration};

use crate::{
    commands::{integer, is},
    state::{Entry, Expiry, State, Value},
    work::{Guard, Step, Work},
};

/// The bound on the number that an addition may find. It leaves room to add, so an overflow does not depend on it.
const NUMBER_MAX: i64 = i64::MAX / 2;

const INCREMENTS: [&str; 4] = ["INCR", "INCRBY", "DECR", "DECRBY"];

pub(crate) struct Addition {
    pub(crate) by: i64,
    /// The sums at which the increment must arrive, or else fail.
    pub(crate) sums: RangeInclusive<i64>,
    /// The new TTL, if the commands set one.
    pub(crate) ttl: Option<Duration>,
}

impl Addition {
    /// The effect of [additive](is_additive) work on a key that was last seen in this state.
    pub(crate) fn of(works: &[&Work], seen: &mut State) -> Option<Self> {
        let first = works.iter().flat_map(|work| &work.steps).next()?;
        // Nodes take an absent key for 0, which only an increment does too.
        let (lowest, highest) = match seen.string().ok()?.map_or(Ok(0), |text| integer(&text)).ok()? {
            number if !(-NUMBER_MAX..=NUMBER_MAX).contains(&number) => return None,
            _ if matches!(first, Step::Command(command, _) if INCREMENTS.contains(&command.name)) => {
                (-NUMBER_MAX, NUMBER_MAX)
            }
            0 => return None,
            1.. => (1, NUMBER_MAX),
            ..0 => (-NUMBER_MAX, -1),
        };
        let (by, expiry) = effect(works, lowest, seen.now_ms)?;
        let ttl = match expiry {
            Expiry::Never => None,
            Expiry::After(ttl_ms) => Some(Duration::from_millis(ttl_ms as u64)),
            Expiry::At(_) => return None,
        };
        (effect(works, highest, seen.now_ms)? == (by, expiry)).then(|| Self {
            by,
            sums: lowest + by..=highest + by,
            ttl,
        })
    }
}

/// Whether work only adds to a number, reads it, or replaces its TTL, without looking at the old TTL.
pub(crate) fn is_additive(work: &Work) -> bool {
    let is_additive = |step: &Step| {
        let Step::Command(command, arguments) = step else { return false };
        match command.name {
            "GET" | "MGET" | "EXISTS" | "STRLEN" | "TYPE" | "SETNX" => true,
            "SET" => arguments[1..].iter().any(|option| is(option, "NX")),
            "EXPIRE" | "PEXPIRE" => arguments.len() == 1,
            name => INCREMENTS.contains(&name),
        }
    };
    matches!(work.guard, Guard::None) && work.steps.iter().all(is_additive)
}

pub(crate) fn counter(number: i64, now_ms: i64) -> State {
    State::new(Some(Entry { value: Value::String(number.to_string().into()), expiry: Expiry::Never }), now_ms)
}

/// What the work adds to this number and which expiry it sets, if it writes at all.
fn effect(works: &[&Work], number: i64, now_ms: i64) -> Option<(i64, Expiry)> {
    let mut state = counter(number, now_ms);
    works.iter().try_for_each(|work| work.apply(&mut state, None).map(drop)).ok()?;
    let by = integer(&state.string().ok()??).ok()?.checked_sub(number)?;
    (state.changes > 0).then(|| (by, state.expiry()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{Addition, Entry, Expiry, Guard, State, Step, Value, Work, is_additive};
    use crate::commands::Command;

    /// The amount, whether an absent key will do, and the TTL.
    fn addition(value: Option<&'static str>, lines: &[&'static str]) -> Option<(i64, bool, Option<u64>)> {
        let step = |line: &&'static str| {
            let request: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            Step::Command(Command::of(&request).unwrap(), request[2..].to_vec())
        };
        let work = Some(Work { steps: lines.iter().map(step).collect(), guard: Guard::None }).filter(is_additive)?;
        let entry = value.map(|text| Entry { value: Value::String(text.into()), expiry: Expiry::Never });
        let Addition { by, sums, ttl } = Addition::of(&[&work], &mut State::new(entry, 1))?;
        Some((by, sums.contains(&by), ttl.map(|ttl| ttl.as_secs())))
    }

    #[test]
    fn commands_whose_effect_is_the_same_for_every_number_become_one_increment() {
        assert_eq!(addition(None, &["INCR k", "GET k", "DECRBY k 5", "INCRBY k x"]), Some((-4, true, None)));
        assert_eq!(addition(Some("7"), &["INCR k", "EXPIRE k 60"]), Some((1, true, Some(60))));
        assert_eq!(addition(Some("-7"), &["EXPIRE k 60"]), Some((0, false, Some(60))));
        assert_eq!(addition(Some("7"), &["SET k 0 EX 9 NX", "INCR k"]), Some((1, false, None)));
    }

    #[test]
    fn no_other_commands_or_values_do() {
        for lines in [
            &["GET k"][..],
            &["INCR k", "EXPIRE k 60 NX"],
            &["INCR k", "EXPIRE k 0", "INCR k"],
            &["INCR k", "APPEND k 0"],
            &["INCR k", "INCRBY k 9223372036854775807"],
        ] {
            assert_eq!(addition(Some("7"), lines), None, "{lines:?}");
        }
        for value in ["007", "+7", "x", "9223372036854775806"] {
            assert_eq!(addition(Some(value), &["INCR k"]), None, "{value}");
        }
        assert_eq!(addition(None, &["EXPIRE k 60", "INCR k"]), None);
    }
}
