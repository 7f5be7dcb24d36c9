//! Checks the history of hot keys, which many processes write at `quorum` with or without contexts, in O(n log n) time.
//!
//! Among hundreds of overlapping writes, some chain of replacements could explain any read result. So this checker uses
//! real time instead: a write is *overwritten* once another write that began after its acknowledgment is acknowledged.
//! A write with a context counts as beginning with the read that returned that context.

use super::{
    Report, ViolationKind, by_key, check_inventions,
    key::{KeyHistory, Replaces, Write},
};
use crate::{Event, Stage};

/// How long after its failure a write with an unknown outcome may still replace others. Each attempt has a time limit
/// far below this.
const UNCLEAR_GRACE_US: u64 = 10_000_000;

/// The conflict rule of the keys in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// Concurrent writes become siblings. Once the key's pins (deduplication entries of retries) may have overflowed,
    /// an overwritten value may reappear as an extra sibling.
    Siblings {
        overflow_us: Option<u64>,
    },
    LastWriterWins,
}

/// Pairs of a time and a number, sorted by time, with the running maximum of the numbers.
struct RunningMax(Vec<(u64, u64)>);

/// Checks that no read misses an acknowledged write or returns an overwritten value.
pub fn check_hot_keys(history: &[Event], resolution: Resolution) -> Report {
    let mut report = Report::default();
    for (name, events) in by_key(history) {
        let mut key = KeyHistory::new(name, &events, &mut report);
        key.reads.sort_by_key(|read| read.began);
        report.keys += 1;
        report.keys_with_siblings += u64::from(key.reads.last().is_some_and(|read| read.values.len() > 1));
        check_inventions(&key, &mut report);
        check_freshness(&key, resolution, &mut report);
        if resolution != Resolution::LastWriterWins {
            check_siblings(&key, &mut report);
        }
    }
    report
}

/// Every read reflects a write that is not overwritten, and has no value that is.
fn check_freshness(key: &KeyHistory<'_>, resolution: Resolution, report: &mut Report) {
    let acknowledged = key.writes.values().filter(|write| write.outcome == Stage::Ok);
    let floors = RunningMax::of(acknowledged.map(|write| (write.returned, write.basis_at)));
    let deletes = key.writes.values().filter(|write| write.is_delete && write.outcome != Stage::Fail);
    let deletes = RunningMax::of(deletes.map(|write| (write.began, applied_by(write))));
    for read in &key.reads {
        let Some(floor) = floors.before(read.began) else { continue };
        let detail = |problem: &str| {
            format!(
                "a read at {} µs got {:?}: {problem} an acknowledged write that began at {floor} µs",
                read.began, read.values
            )
        };
        let values = || read.values.iter().filter_map(|id| Some((id, key.writes.get(id)?)));
        let (may_show_delete, may_return) = match resolution {
            Resolution::Siblings { overflow_us } => (true, overflow_us.is_some_and(|since| since <= read.ended)),
            Resolution::LastWriterWins => (read.values.is_empty(), false),
        };
        let is_fresh = values().any(|(_, write)| applied_by(write) >= floor)
            || may_show_delete && deletes.before(read.ended + 1) >= Some(floor);
        let overwritten = values().find(|(_, write)| write.outcome == Stage::Ok && write.returned < floor);
        if !is_fresh {
            key.accuse(report, ViolationKind::WriteMissed, detail("it misses"));
        } else if let Some((id, _)) = overwritten.filter(|_| !may_return) {
            key.accuse(report, ViolationKind::Returned, detail(&format!("{id} was overwritten by")));
        }
    }
}

/// Every read has each acknowledged value, until a write begins that may replace it.
fn check_siblings(key: &KeyHistory<'_>, report: &mut Report) {
    let is_blind = |write: &Write| matches!(write.replaces, Replaces::Anything) && write.outcome != Stage::Fail;
    let mut blind: Vec<_> = key.writes.iter().filter(|(_, write)| is_blind(write)).collect();
    blind.sort_by_key(|(_, write)| write.began);
    let ends = RunningMax::of(blind.iter().map(|(_, write)| (write.began, applied_by(write))));
    for (id, put) in key.writes.iter().filter(|(_, write)| write.outcome == Stage::Ok && !write.is_delete) {
        let candidates = &blind[ends.0.partition_point(|(_, end)| *end < put.began)..];
        let first_blind = candidates.iter().find(|(other, write)| *other != id && applied_by(write) >= put.began);
        let informed = key.replaced_by.get(id).into_iter().flatten().map(|other| &key.writes[other]);
        let replacers =
            informed.filter(|write| write.outcome != Stage::Fail).chain(first_blind.map(|(_, write)| *write));
        let until = replacers.map(|write| write.began).min().unwrap_or(u64::MAX);
        let later = &key.reads[key.reads.partition_point(|read| read.began <= put.returned)..];
        let mut reads = later.iter().take_while(|read| read.began < until);
        if let Some(read) = reads.find(|read| read.ended < until && !read.values.contains(id)) {
            let detail = format!("a read at {} µs got {:?}, but nothing had replaced {id}", read.began, read.values);
            key.accuse(report, ViolationKind::WriteMissed, detail);
        }
    }
}

/// The latest time at which a write can replace others.
fn applied_by(write: &Write) -> u64 {
    write.ended.unwrap_or(write.returned.saturating_add(UNCLEAR_GRACE_US))
}

impl RunningMax {
    fn of(pairs: impl Iterator<Item = (u64, u64)>) -> Self {
        let (mut pairs, mut max): (Vec<_>, _) = (pairs.collect(), 0);
        pairs.sort_by_key(|(time, _)| *time);
        for (_, number) in &mut pairs {
            max = u64::max(max, *number);
            *number = max;
        }
        Self(pairs)
    }

    fn before(&self, time: u64) -> Option<u64> {
        self.0[..self.0.partition_point(|(at, _)| *at < time)].last().map(|(_, max)| *max)
    }
}

#[cfg(test)]
mod tests {
    use super::{Resolution, check_hot_keys};
    use crate::{Basis, Event, Kind, Stage};

    /// Whether `count` sequential puts, one more write and a read pass: with siblings, after an overflow, and in `lww`.
    fn verdicts(count: u64, last: (Kind, Basis, Stage), values: &[u64]) -> [bool; 3] {
        let mut history = Vec::new();
        let mut call = |op, id, basis, stage, values: &[u64], context: u64| {
            let time_us = history.len() as u64;
            history.push(Event { id, basis, ..Event::new(time_us, 0, op, "k", Stage::Invoke) });
            let (values, context) = (values.to_vec(), (op == Kind::Get).then(|| context.to_string()));
            history.push(Event { id, values, context, ..Event::new(time_us + 1, 0, op, "k", stage) });
        };
        for id in 1..=count {
            call(Kind::Put, Some(id), Some(Basis::Local), Stage::Ok, &[], id);
            call(Kind::Get, None, None, Stage::Ok, &[id], id);
        }
        call(last.0, Some(count + 1), Some(last.1), last.2, &[], 0);
        call(Kind::Get, None, None, Stage::Ok, values, 0);
        let siblings = |overflow_us| Resolution::Siblings { overflow_us };
        [siblings(None), siblings(Some(0)), Resolution::LastWriterWins]
            .map(|rule| check_hot_keys(&history, rule).is_clean())
    }

    #[test]
    fn doctored_reads_fail_and_an_overflow_excuses_only_an_extra_sibling() {
        let blind = |kind, stage, values| verdicts(2, (kind, Basis::Local, stage), values);
        assert_eq!(blind(Kind::Put, Stage::Ok, &[3]), [true; 3]);
        assert_eq!(blind(Kind::Put, Stage::Ok, &[2]), [false; 3]);
        assert_eq!(blind(Kind::Put, Stage::Ok, &[]), [false; 3]);
        assert_eq!(blind(Kind::Put, Stage::Ok, &[1, 3]), [false, true, false]);
        assert_eq!(blind(Kind::Put, Stage::Fail, &[3]), [false; 3]);
        assert_eq!(blind(Kind::Put, Stage::Unclear, &[2]), [true; 3]);
        assert_eq!(blind(Kind::Delete, Stage::Ok, &[]), [true; 3]);
        assert_eq!(blind(Kind::Delete, Stage::Ok, &[2]), [false, true, false]);
        let concurrent = |values| verdicts(2, (Kind::Put, Basis::Context("1".into()), Stage::Ok), values);
        assert!(concurrent(&[2, 3])[0]);
        assert_eq!(concurrent(&[3]), [false, false, true]);
    }

    #[test]
    fn a_value_that_returns_after_many_overwrites_is_found() {
        assert_eq!(verdicts(20_000, (Kind::Put, Basis::Local, Stage::Ok), &[1, 20_001]), [false, true, false]);
    }
}
