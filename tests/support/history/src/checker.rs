//! Checks a history of client operations against the store's guarantees. Each key is checked separately, since there
//! are no guarantees across keys.
//!
//! A read's result *explains* a value if it contains that value, or if a chain of writes leads from the value to one in
//! the result or to a delete, where each write may have replaced the one before. Causal contexts alone determine which
//! write may have replaced which. A write with a context replaces the values that were returned with that context, and
//! a write without one may replace any write that started before it ended.

mod hot_key;
mod key;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use crate::{Event, Kind, Stage};

pub use hot_key::{Resolution, check_hot_keys};
use key::{KeyHistory, Read, Replaces, Write};

#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// Number of replicas of each key whose final state must be in the history; 0 skips the final-state checks.
    pub replicas: usize,
    /// Whether all replicas must have the same bytes, or only the same values.
    pub bytes_equal: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    pub operations: u64,
    pub acknowledged: u64,
    /// Writes that may have been applied.
    pub unclear: u64,
    /// Operations that were rejected, and reads that failed.
    pub failed: u64,
    pub reads: u64,
    pub keys: u64,
    /// Keys that have more than one value in the end.
    pub keys_with_siblings: u64,
    pub violations: Vec<Violation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub kind: ViolationKind,
    pub key: String,
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViolationKind {
    /// The history itself is invalid: a duplicate id, an answer without a request, an unknown context.
    Malformed,
    /// I1: an acknowledged write is on no replica, and no later write can have replaced it.
    Lost,
    /// I2: a value that was never written, or was rejected, or whose write had not started yet.
    Invented,
    /// I3 and I4: a value is present although a write that was certainly applied had replaced or deleted it.
    Returned,
    /// I7: a strict read (`quorum` or `all`) missed an earlier strict write of its own process.
    OwnWriteMissed,
    /// I7: a strict read missed another process's strict write that had been acknowledged before it began.
    WriteMissed,
    /// I9: replicas have different values or bytes.
    Diverged,
    /// The history lacks the final state of a key on some required replicas, so the key can't be checked.
    NotLookedAt,
}

/// Checks a history. Its lines may be in any order.
pub fn check(history: &[Event], rules: &Rules) -> Report {
    let mut report = Report::default();
    let keys = by_key(history);
    report.keys = keys.len() as u64;
    let mut ids = BTreeMap::new();
    for (name, events) in keys {
        let key = KeyHistory::new(name, &events, &mut report);
        for id in key.writes.keys() {
            if let Some(other) = ids.insert(*id, name) {
                key.accuse(&mut report, ViolationKind::Malformed, format!("id {id} is also used for {other}"));
            }
        }
        check_reads(&key, &mut report);
        if rules.replicas > 0 {
            check_replicas(&key, rules, &mut report);
        }
    }
    report
}

/// The events of each key, ordered by time.
fn by_key(history: &[Event]) -> BTreeMap<&str, Vec<&Event>> {
    let mut sorted: Vec<&Event> = history.iter().collect();
    // At the same instant an operation starts before another ends: they overlap, which guarantees less.
    sorted.sort_by_key(|event| (event.time_us, event.stage != Stage::Invoke));
    let mut keys: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in sorted {
        keys.entry(&event.key).or_default().push(event);
    }
    keys
}

fn check_inventions(key: &KeyHistory<'_>, report: &mut Report) {
    for read in &key.reads {
        for id in &read.values {
            if let Some(why) = key.invention(*id, read.ended) {
                key.accuse(report, ViolationKind::Invented, format!("read by process {}: {why}", read.process));
            }
        }
    }
}

/// Checks answered reads: every value was written, and strict reads miss no write and return no replaced one.
fn check_reads(key: &KeyHistory<'_>, report: &mut Report) {
    check_inventions(key, report);
    // Strict reads in the order of their starts, so that the set of acknowledged writes only grows.
    let mut reads: Vec<&Read> = key.reads.iter().filter(|read| read.strict).collect();
    reads.sort_by_key(|read| read.began);
    let strict = |write: &Write| write.strict && write.outcome == Stage::Ok;
    let mut acknowledged: Vec<(u64, u64)> =
        key.writes.iter().filter(|(_, write)| strict(write)).filter_map(|(id, it)| Some((it.ended?, *id))).collect();
    acknowledged.sort_unstable();
    let mut acknowledged = acknowledged.into_iter().peekable();
    // The acknowledged writes that no other one has replaced: an answer that explains these explains all.
    let mut frontier: BTreeSet<u64> = BTreeSet::new();
    let mut done = Vec::new();
    for read in reads {
        while let Some((_, id)) = acknowledged.next_if(|(ended, _)| *ended < read.began) {
            if let Replaces::Known(replaced) = &key.writes[&id].replaces {
                frontier.retain(|one| !replaced.contains(one));
            }
            frontier.insert(id);
            done.push(id);
        }
        missed(key, read, &frontier, report);
        // Only the values of the answer have to be looked up among the replaced ones.
        let gone = key.must_be_gone(done.iter().copied());
        for (id, by) in read.values.iter().filter_map(|id| gone.get_key_value(id)) {
            let detail = format!("process {} read {id} after its replacement {by} was acknowledged", read.process);
            key.accuse(report, ViolationKind::Returned, detail);
        }
    }
}

fn missed(key: &KeyHistory<'_>, read: &Read, frontier: &BTreeSet<u64>, report: &mut Report) {
    for id in frontier.iter().filter(|id| !key.explains(&read.values, **id, read.ended)) {
        let write = &key.writes[id];
        let kind = match write.process == read.process {
            true => ViolationKind::OwnWriteMissed,
            false => ViolationKind::WriteMissed,
        };
        let detail = format!(
            "process {} began to read at {} µs and got {:?}, but {id} of process {} was acknowledged before",
            read.process, read.began, read.values, write.process
        );
        key.accuse(report, kind, detail);
    }
}

/// Checks replicas at the end: they have every acknowledged write and no replaced one, and they are equal.
fn check_replicas(key: &KeyHistory<'_>, rules: &Rules, report: &mut Report) {
    let looked_at: BTreeSet<u32> = key.replicas.iter().map(|replica| replica.process).collect();
    let somebody_wrote = key.writes.values().any(|write| write.outcome == Stage::Ok);
    if looked_at.len() < rules.replicas && (somebody_wrote || !looked_at.is_empty()) {
        let detail = format!("{} replicas of {} were looked at", looked_at.len(), rules.replicas);
        return key.accuse(report, ViolationKind::NotLookedAt, detail);
    }
    diverged(key, rules, report);
    let values: BTreeSet<u64> = key.replicas.iter().flat_map(|replica| replica.values.iter().copied()).collect();
    report.keys_with_siblings += u64::from(values.len() > 1);
    for id in &values {
        if let Some(why) = key.invention(*id, u64::MAX) {
            key.accuse(report, ViolationKind::Invented, format!("in the end: {why}"));
        }
    }
    for (id, write) in &key.writes {
        if write.outcome == Stage::Ok && !key.explains(&values, *id, u64::MAX) {
            let detail = format!("{id} of process {} was acknowledged; in the end there are {values:?}", write.process);
            key.accuse(report, ViolationKind::Lost, detail);
        }
    }
    // A write was certainly applied if it was acknowledged or read.
    let seen = key.reads.iter().flat_map(|read| read.values.iter().copied()).chain(values.iter().copied());
    let acknowledged = key.writes.iter().filter(|(_, write)| write.outcome == Stage::Ok).map(|(id, _)| *id);
    let gone = key.must_be_gone(seen.chain(acknowledged));
    for (id, by) in values.iter().filter_map(|id| gone.get_key_value(id)) {
        key.accuse(report, ViolationKind::Returned, format!("in the end there is {id}, which {by} had replaced"));
    }
}

fn diverged(key: &KeyHistory<'_>, rules: &Rules, report: &mut Report) {
    let Some((first, others)) = key.replicas.split_first() else { return };
    for other in others {
        let is_equal = first.values == other.values && (!rules.bytes_equal || first.context == other.context);
        if !is_equal {
            let detail = format!(
                "replica {} holds {:?} ({}), replica {} holds {:?} ({})",
                first.process,
                first.values,
                first.context.as_deref().unwrap_or("-"),
                other.process,
                other.values,
                other.context.as_deref().unwrap_or("-")
            );
            key.accuse(report, ViolationKind::Diverged, detail);
        }
    }
}

impl Report {
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }

    fn count(&mut self, op: Kind, stage: Stage) {
        match (stage, op) {
            (Stage::Invoke, _) => self.operations += 1,
            (Stage::Ok, Kind::Get) => self.reads += 1,
            (Stage::Ok, Kind::Put | Kind::Delete) => self.acknowledged += 1,
            (Stage::Unclear, Kind::Put | Kind::Delete) => self.unclear += 1,
            (Stage::Fail, _) | (Stage::Unclear, Kind::Get) => self.failed += 1,
            (Stage::Final, _) => {}
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} operations on {} keys: {} writes acknowledged, {} unclear, {} reads, {} failed; {} keys with siblings in the \
             end; {} violations",
            self.operations,
            self.keys,
            self.acknowledged,
            self.unclear,
            self.reads,
            self.failed,
            self.keys_with_siblings,
            self.violations.len()
        )?;
        self.violations.iter().take(20).try_for_each(|violation| write!(formatter, "\n  {violation}"))
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}: key {}: {}", self.kind, self.key, self.detail)
    }
}
