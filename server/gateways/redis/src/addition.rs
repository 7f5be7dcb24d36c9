//! Turns commands on a contended counter into one increment that a node applies itself. A compare-and-set loses to every
//! increment between its read and its write, so beside a busy native client it succeeds only once the nodes
//! pause that client.
//!
//! This is possible for a range of numbers on which the commands have the same effect. The increment is bounded to that
//! range, and the replies are computed from the number that it has found. For the usual commands on counters, the range
//! is nearly everything.

use std::{ops::RangeInclusive, time::Duration};

use crate::{
    commands::{integer, is},
    state::{Entry, Expiry, State, Value},
    work::{Done, Guard, Step, Work},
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
    seen: Counter,
}

/// A key as it was last read.
#[derive(Clone, Copy)]
struct Counter {
    number: i64,
    expiry: Expiry,
    now_ms: i64,
}

/// What work adds to a number, and the expiry that it leaves.
type Effect = (i64, Expiry);

impl Addition {
    /// For [additive](is_additive) work on a key that was last seen in this state.
    pub(crate) fn of_additive(works: &[&Work], seen: &mut State) -> Option<Self> {
        let (first, seen) = (works.iter().flat_map(|work| &work.steps).next()?, Counter::of(seen)?);
        // Nodes take an absent key for 0, which only an increment that succeeds does too.
        let mut absent = State::new(None, seen.now_ms);
        first.apply(&mut absent);
        let (lowest, highest) = match seen.number {
            _ if absent.is_incremented => (-NUMBER_MAX, NUMBER_MAX),
            0 => return None,
            1.. => (1, NUMBER_MAX),
            ..0 => (-NUMBER_MAX, -1),
        };
        let (by, expiry) = seen.effect(works, lowest).filter(|it| seen.effect(works, highest) == Some(*it))?;
        let ttl = match expiry {
            _ if expiry == seen.expiry => None,
            Expiry::After(ttl_ms) => Some(Duration::from_millis(ttl_ms as u64)),
            Expiry::Never | Expiry::At(_) => return None,
        };
        Some(Self { by, sums: lowest + by..=highest + by, ttl, seen })
    }

    /// The results of the work, once the increment has arrived at this sum. `None` if they do not match it.
    pub(crate) fn replay(&self, works: &[&Work], sum: i64) -> Option<Vec<Done>> {
        let mut state = self.seen.with(sum - self.by);
        let results = works.iter().map(|work| work.apply(&mut state, None).ok()).collect::<Option<_>>()?;
        (integer(&state.string().ok()??) == Ok(sum)).then_some(results)
    }
}

impl Counter {
    fn of(state: &mut State) -> Option<Self> {
        let number = state.string().ok()?.map_or(Ok(0), |text| integer(&text)).ok()?;
        (-NUMBER_MAX..=NUMBER_MAX).contains(&number).then(|| Self {
            number,
            expiry: state.expiry(),
            now_ms: state.now_ms,
        })
    }

    fn with(self, number: i64) -> State {
        State::new(Some(Entry { value: Value::String(number.to_string().into()), expiry: self.expiry }), self.now_ms)
    }

    /// `None` if the work increments nothing, or leaves no number. An increment by 0 is no way to set a TTL: it
    /// would turn a `012` that was written meanwhile into `12`.
    fn effect(self, works: &[&Work], number: i64) -> Option<Effect> {
        let mut state = self.with(number);
        for work in works {
            work.apply(&mut state, None).ok()?;
        }
        let by = integer(&state.string().ok()??).ok()?.checked_sub(number)?;
        (by != 0 || state.is_incremented).then(|| (by, state.expiry()))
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

/// Whether work may change the key as part of an [`Addition`], in which the key exists.
pub(crate) fn may_write(work: &Work) -> bool {
    let writes = |step: &Step| matches!(step, Step::Command(command, _) if INCREMENTS.contains(&command.name) || command.name.ends_with("EXPIRE"));
    work.steps.iter().any(writes)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{Addition, Entry, Expiry, Guard, State, Step, Value, Work, is_additive, may_write};
    use crate::commands::Command;

    fn work(lines: &[&'static str]) -> Work {
        let step = |line: &&'static str| {
            let request: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            Step::Command(Command::of(&request).unwrap(), request[2..].to_vec())
        };
        Work { steps: lines.iter().map(step).collect(), guard: Guard::None }
    }

    fn state(value: Option<&'static str>) -> State {
        State::new(value.map(|text| Entry { value: Value::String(text.into()), expiry: Expiry::Never }), 1)
    }

    /// The amount, whether an absent key will do, and the TTL.
    fn addition(value: Option<&'static str>, lines: &[&'static str]) -> Option<(i64, bool, Option<u64>)> {
        let work = Some(work(lines)).filter(is_additive)?;
        let Addition { by, sums, ttl, .. } = Addition::of_additive(&[&work], &mut state(value))?;
        Some((by, sums.contains(&by), ttl.map(|ttl| ttl.as_secs())))
    }

    #[test]
    fn commands_whose_effect_is_the_same_for_every_number_become_one_increment() {
        assert_eq!(addition(None, &["INCR k", "GET k", "DECRBY k 5", "INCRBY k x"]), Some((-4, true, None)));
        assert_eq!(addition(Some("7"), &["INCR k", "EXPIRE k 60"]), Some((1, true, Some(60))));
        assert_eq!(addition(Some("-7"), &["EXPIRE k 60", "INCR k", "DECR k"]), Some((0, false, Some(60))));
        assert_eq!(addition(Some("7"), &["INCRBY k x", "SET k 10 EX 60 NX", "INCR k"]), Some((1, false, None)));
        assert_eq!(addition(Some("7"), &["SET k 0 EX 9 NX", "INCR k"]), Some((1, false, None)));
    }

    #[test]
    fn no_other_commands_or_values_do() {
        for lines in [
            &["GET k"][..],
            &["EXPIRE k 60"],
            &["INCRBY k x", "EXPIRE k 60"],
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
        assert_eq!(addition(None, &["INCRBY k x", "SET k 10 EX 60 NX", "INCR k"]), None);
    }

    #[test]
    fn reads_within_an_addition_write_nothing() {
        let lines = ["GET k", "SETNX k 1", "DECR k", "PEXPIRE k 1"];
        assert_eq!(lines.map(|line| may_write(&work(&[line]))), [false, false, true, true]);
    }
}
