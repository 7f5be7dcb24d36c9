//! A sequential store with transactions, expiry and backups.
//!
//! An event may find a value expired if it ends after the value's earliest expiry, and live if it begins before the
//! latest. So one event can have several results.

use std::fmt;

use super::{KeyNumber, Moment};

#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) kind: Kind,
    pub(super) began: Moment,
    /// [`Moment::NEVER`] for a single write that need not have happened.
    pub(super) ended: Moment,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    /// An operation on one key. What it has returned is its condition.
    Single(Change),
    Commit {
        changes: Vec<Change>,
        /// The backups that must have none of it. The others must have all of it, and what its conditions rely on.
        exclusions: Vec<u64>,
    },
    /// The action of a transaction whose condition was false.
    Conflict(Change),
    BeginBackup(u64),
    Export {
        backup: u64,
        key: KeyNumber,
        found: Option<i64>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) key: KeyNumber,
    pub(super) condition: Condition,
    pub(super) write: Write,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    None,
    Absent,
    Is(i64),
}

/// A TTL of 0 means no expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    Nothing,
    Put { number: i64, ttl_ms: u64 },
    Delete,
    Add { by: i64, minimum: i64, maximum: i64, ttl_ms: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Model {
    values: Vec<Option<Value>>,
    /// The running backups, each with its view of every key.
    backups: Vec<(u64, Vec<View>)>,
    /// By how much a value may expire early or late.
    slack_ms: u64,
    /// The key to which the events are limited. A backup ends with its export.
    only: Option<KeyNumber>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Value {
    number: i64,
    /// The earliest and the latest time.
    expires_ms: Option<(u64, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum View {
    Current,
    /// A transaction that the backup excludes has written the key.
    Saved(Option<Value>),
    Exported(Option<Value>),
}

impl Model {
    pub(super) fn new(keys: usize, slack_ms: u64) -> Self {
        Self { values: vec![None; keys], backups: Vec::new(), slack_ms, only: None }
    }

    pub(super) fn only_on(&self, key: KeyNumber) -> Self {
        self.with(|it| it.only = Some(key))
    }

    pub(super) fn keys(&self) -> usize {
        self.values.len()
    }

    /// The states that an event can lead to. There is none if it can't have had its result in this one.
    pub(super) fn after(&self, event: &Event) -> Vec<Self> {
        match event.kind {
            Kind::Single(ref change) => self.change(change, event),
            Kind::Commit { ref changes, ref exclusions } => {
                changes.iter().fold(vec![self.clone()], |states, change| {
                    states.iter().flat_map(|state| state.commit(change, exclusions, event)).collect()
                })
            }
            Kind::Conflict(change) => {
                let is_false = self.readings(self.values[change.key], event).any(|value| !change.holds(value));
                is_false.then(|| self.clone()).into_iter().collect()
            }
            Kind::BeginBackup(backup) => {
                vec![self.with(|it| it.backups.push((backup, vec![View::Current; self.values.len()])))]
            }
            Kind::Export { backup, key, found } => self.export(backup, key, found, event).into_iter().collect(),
        }
    }

    fn change(&self, change: &Change, event: &Event) -> Vec<Self> {
        let results = self.results(self.values[change.key], change, event);
        results.into_iter().map(|value| self.with(|it| it.values[change.key] = value)).collect()
    }

    fn commit(&self, change: &Change, exclusions: &[u64], event: &Event) -> Vec<Self> {
        let (key, mut states) = (change.key, self.change(change, event));
        for (at, (backup, views)) in self.backups.iter().enumerate() {
            let views = match (views[key], exclusions.contains(backup)) {
                (View::Current, true) if change.writes() => vec![View::Saved(self.values[key])],
                (View::Current, _) | (_, true) => continue,
                (View::Saved(value), false) => {
                    self.results(value, change, event).into_iter().map(View::Saved).collect()
                }
                (View::Exported(value), false) if !change.writes() => {
                    self.results(value, change, event).into_iter().map(View::Exported).collect()
                }
                (View::Exported(_), false) => Vec::new(),
            };
            let viewed = |view: View| states.iter().map(move |state| state.with(|it| it.backups[at].1[key] = view));
            states = views.into_iter().flat_map(viewed).collect();
        }
        states
    }

    /// A backup may export an expired value, because it keeps the expiry.
    fn export(&self, backup: u64, key: KeyNumber, found: Option<i64>, event: &Event) -> Option<Self> {
        let at = self.backups.iter().position(|(id, _)| *id == backup)?;
        let value = if let View::Saved(value) = self.backups[at].1[key] { value } else { self.values[key] };
        self.readings(value, event).chain([value]).find(|value| value.map(|it| it.number) == found)?;
        Some(self.with(|it| {
            it.backups[at].1[key] = View::Exported(value);
            if self.only.is_some() || it.backups[at].1.iter().all(|view| matches!(view, View::Exported(_))) {
                it.backups.remove(at);
            }
        }))
    }

    /// The values that a change can leave.
    fn results(&self, before: Option<Value>, change: &Change, event: &Event) -> Vec<Option<Value>> {
        let new = |number, ttl_ms: u64| {
            let expires_ms = (event.began.ms + ttl_ms, event.ended.ms.saturating_add(ttl_ms));
            Value { number, expires_ms: (ttl_ms > 0).then_some(expires_ms) }
        };
        let result = |read: Option<Value>| match change.write {
            Write::Nothing => before,
            Write::Put { number, ttl_ms } => Some(new(number, ttl_ms)),
            Write::Delete => None,
            Write::Add { by, ttl_ms, .. } => {
                Some(read.map_or(new(by, ttl_ms), |value| Value { number: value.number + by, ..value }))
            }
        };
        let mut results: Vec<_> = self.readings(before, event).filter(|read| change.holds(*read)).map(result).collect();
        results.dedup();
        results
    }

    /// What an event can find in a key with this value.
    fn readings(&self, value: Option<Value>, event: &Event) -> impl Iterator<Item = Option<Value>> {
        let expires_ms = value.and_then(|value| value.expires_ms);
        let may_live = expires_ms.is_none_or(|(_, latest)| event.began.ms <= latest.saturating_add(self.slack_ms));
        let may_expire =
            expires_ms.is_some_and(|(earliest, _)| earliest <= event.ended.ms.saturating_add(self.slack_ms));
        may_live.then_some(value).into_iter().chain(may_expire.then_some(None))
    }

    fn with(&self, edit: impl FnOnce(&mut Self)) -> Self {
        let mut state = self.clone();
        edit(&mut state);
        state
    }
}

impl Event {
    pub(super) fn uses(&self, key: KeyNumber) -> bool {
        match &self.kind {
            Kind::Single(change) | Kind::Conflict(change) => change.key == key,
            Kind::Commit { changes, .. } => changes.iter().any(|change| change.key == key),
            Kind::BeginBackup(_) => false,
            Kind::Export { key: exported, .. } => *exported == key,
        }
    }

    /// Its part in the history of one key.
    pub(super) fn only_on(&self, key: KeyNumber) -> Option<Self> {
        let mut event = (self.uses(key) || matches!(self.kind, Kind::BeginBackup(_))).then(|| self.clone())?;
        if let Kind::Commit { changes, .. } = &mut event.kind {
            changes.retain(|change| change.key == key);
        }
        Some(event)
    }

    pub(super) fn is_delete(&self) -> bool {
        matches!(self.kind, Kind::Single(Change { write: Write::Delete, .. }))
    }

    /// Whether it leaves every state as it is.
    pub(super) fn is_read(&self) -> bool {
        match &self.kind {
            Kind::Single(change) => !change.writes(),
            Kind::Conflict(_) => true,
            Kind::Commit { .. } | Kind::BeginBackup(_) | Kind::Export { .. } => false,
        }
    }
}

impl Change {
    pub(super) fn writes(&self) -> bool {
        self.write != Write::Nothing
    }

    fn holds(&self, value: Option<Value>) -> bool {
        let number = value.map(|value| value.number);
        match (self.condition, self.write) {
            (_, Write::Add { by, minimum, maximum, .. }) => (minimum..=maximum).contains(&(number.unwrap_or(0) + by)),
            (Condition::None, _) => true,
            (Condition::Absent, _) => number.is_none(),
            (Condition::Is(expected), _) => number == Some(expected),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} ({}..{} ms)", self.kind, self.began.ms, self.ended.ms)
    }
}
