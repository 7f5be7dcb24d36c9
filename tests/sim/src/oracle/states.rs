//! What a counter, set or map must hold, computed from the attempts of updates and from what each had seen. It shares no
//! logic with `dynamo::crdt`: there are no shares, marks or resets here, only sets of attempts.
//!
//! An addition stands unless a removal had seen it. An increment counts once, however many attempts it had. Where a state
//! is allowed to forget ([`Bounds`]), the model finds out whether it can have done so, and only then accepts either result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dynamo::crdt::{
    Kind, Value,
    update::{Bounds, Change},
};

use super::{Dots, OpNumber};

/// With more possible totals than this, only the lowest and the highest are checked.
const TOTALS_MAX: usize = 256;

/// Generous sizes of the parts of an encoded state.
const HEADER_BYTES: usize = 48;
const PART_BYTES: usize = 24;
const ENTRY_BYTES: usize = 36;

/// The attempts that a state includes, by the numbers of their dots. The two sets differ once a version has expired.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) sure: Dots,
    pub(super) possible: Dots,
}

/// One attempt of an update, at the replica that minted it.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) op: OpNumber,
    pub(super) lane: u64,
    pub(super) is_retry: bool,
    pub(super) clock: u64,
    pub(super) node: usize,
    /// Changes whenever the node may take a new writer.
    pub(super) generation: u64,
    pub(super) effects: Effects,
    pub(super) before: History,
}

/// The sum of an update's changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Effects {
    pub(super) clears: bool,
    fields: BTreeMap<Bytes, Effect>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Effect {
    replaces: bool,
    /// A register's number; 0 for a member.
    value: Option<i64>,
    amount: Option<i64>,
}

/// Whether an attempt has changed its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Applied {
    Yes,
    /// The state may have forgotten an earlier attempt.
    Maybe,
    /// The state had an earlier attempt.
    No,
}

#[derive(Debug)]
struct Entry {
    number: usize,
    attempt: Attempt,
    applied: Applied,
    is_new_writer: bool,
}

/// The attempts of one key.
#[derive(Debug)]
pub(super) struct States {
    pub(super) kind: Kind,
    bounds: Bounds,
    entries: Vec<Entry>,
}

/// The attempts of a history that may have changed something.
struct Model<'s> {
    bounds: Bounds,
    sure: &'s Dots,
    entries: Vec<&'s Entry>,
    writers: usize,
    /// Whether a writer can have had more pending retries than it keeps.
    has_too_many_retries: bool,
}

/// What one field may hold.
#[derive(Debug, Default)]
struct Allowed {
    is_required: bool,
    /// The registers that may win, and 0 if there may be none.
    bases: Vec<i64>,
    /// The sum of the increments that must count.
    sum: i64,
    /// Increments that may count, each as often as it may.
    optional: Vec<i64>,
    is_possible: bool,
}

impl History {
    pub(super) fn unite(&mut self, other: &Self) {
        self.sure.unite(&other.sure);
        self.possible.unite(&other.possible);
    }
}

impl Effects {
    pub(super) fn of(changes: &[Change]) -> Self {
        let mut effects = Self::default();
        let replace = |value| Effect { replaces: true, value, amount: None };
        for change in changes {
            match change {
                Change::Clear => effects = Self { clears: true, fields: BTreeMap::new() },
                Change::Remove(name) => drop(effects.fields.insert(name.clone(), replace(None))),
                Change::Add(name) => drop(effects.fields.insert(name.clone(), replace(Some(0)))),
                Change::Put(name, json) => drop(effects.fields.insert(name.clone(), replace(number(json)))),
                Change::Increment(name, by) => {
                    *effects.fields.entry(name.clone()).or_default().amount.get_or_insert(0) += by;
                }
            }
        }
        effects
    }

    /// Whether it removes or replaces anything.
    fn removes_any(&self) -> bool {
        self.clears || self.fields.values().any(|effect| effect.replaces)
    }

    fn removes(&self, name: &Bytes) -> bool {
        self.clears || self.fields.get(name).is_some_and(|effect| effect.replaces)
    }

    fn amount(&self, name: &Bytes) -> Option<i64> {
        self.fields.get(name)?.amount
    }
}

impl States {
    pub(super) fn new(kind: Kind, bounds: Bounds) -> Self {
        Self { kind, bounds, entries: Vec::new() }
    }

    /// Adds the attempt that has minted the dot with this number.
    pub(super) fn add(&mut self, number: usize, attempt: Attempt) -> Applied {
        let has_writer = self.entries.iter().any(|other| {
            (other.attempt.node, other.attempt.generation) == (attempt.node, attempt.generation)
                && attempt.before.sure.contains(other.number)
        });
        let mut entry = Entry { number, attempt, applied: Applied::Yes, is_new_writer: !has_writer };
        let model = self.model(&entry.attempt.before);
        let earlier: Vec<&&Entry> = model.entries.iter().filter(|other| other.attempt.op == entry.attempt.op).collect();
        let is_remembered = earlier.iter().any(|other| model.sure.contains(other.number))
            && !earlier.iter().any(|other| model.may_forget(&entry, other) || model.may_be_torn(other));
        entry.applied = match (earlier.is_empty(), is_remembered) {
            (true, _) => Applied::Yes,
            (false, true) => Applied::No,
            (false, false) => Applied::Maybe,
        };
        let applied = entry.applied;
        self.entries.push(entry);
        applied
    }

    /// What the version with this dot includes; nothing if it is no state.
    pub(super) fn history(&self, number: usize) -> History {
        let Ok(at) = self.entries.binary_search_by_key(&number, |entry| entry.number) else {
            return History::default();
        };
        let mut history = self.entries[at].attempt.before.clone();
        history.sure.insert(number);
        history.possible.insert(number);
        history
    }

    /// Fails unless a state with this history may have this value; `None` for an empty one.
    pub(super) fn check(&self, history: &History, value: Option<&Value>) -> Result<(), String> {
        let found: BTreeMap<Bytes, Option<i64>> = match value {
            None => BTreeMap::new(),
            Some(Value::Counter(total)) => [(Bytes::new(), Some(*total))].into(),
            Some(Value::Set(members)) => members.iter().map(|member| (member.clone(), Some(0))).collect(),
            Some(Value::Map(fields)) => fields.iter().map(|(name, json)| (name.clone(), number(json))).collect(),
        };
        let model = self.model(history);
        let mut names = model.names();
        names.extend(found.keys());
        for name in names {
            let (allowed, found) = (model.allowed(name), found.get(name));
            if !found.map_or(!allowed.is_required, |total| total.is_some_and(|total| allowed.has(total))) {
                return Err(format!("{name:?} is {:?}, but the updates allow {allowed:?}", found.copied().flatten()));
            }
        }
        Ok(())
    }

    /// The largest state that this history justifies. It grows with writers and fields, and with nothing else beyond the
    /// bounds.
    pub(super) fn bytes_max(&self, history: &History) -> usize {
        let (model, Bounds { marks, retries, resets }) = (self.model(history), self.bounds);
        let (writers, fields) = (model.writers, model.names().len());
        // Each writer's version may bring its own, until the next update evicts them.
        let lanes = model.entries.iter().map(|entry| entry.attempt.lane).collect::<BTreeSet<_>>().len().min(marks);
        let pending = model.entries.iter().filter(|entry| entry.attempt.is_retry).count().min(writers * retries);
        let removals = model.entries.iter().filter(|entry| entry.attempt.effects.removes_any()).count();
        let resets = (removals * writers * fields).min(resets + writers * writers * fields);
        HEADER_BYTES + PART_BYTES * (writers + lanes) + ENTRY_BYTES * (fields * (2 * writers + pending) + resets)
    }

    fn model<'s>(&'s self, history: &'s History) -> Model<'s> {
        let included = self.entries.iter().filter(|entry| history.possible.contains(entry.number));
        let writers = included.clone().filter(|entry| entry.is_new_writer).count();
        let entries: Vec<&Entry> = included.filter(|entry| entry.applied != Applied::No).collect();
        let retries = entries.iter().filter(|entry| entry.attempt.is_retry).count();
        let has_too_many_retries = retries > self.bounds.retries;
        Model { bounds: self.bounds, sure: &history.sure, entries, writers, has_too_many_retries }
    }
}

impl Entry {
    fn may_know(&self, other: &Self) -> bool {
        self.number == other.number || self.attempt.before.possible.contains(other.number)
    }

    fn knows(&self, other: &Self) -> bool {
        self.number == other.number || self.attempt.before.sure.contains(other.number)
    }
}

impl Model<'_> {
    fn names(&self) -> BTreeSet<&Bytes> {
        self.entries.iter().flat_map(|entry| entry.attempt.effects.fields.keys()).collect()
    }

    fn is_certain(&self, entry: &Entry) -> bool {
        entry.applied == Applied::Yes && self.sure.contains(entry.number)
    }

    fn allowed(&self, name: &Bytes) -> Allowed {
        let mut removed = History::default();
        for removal in self.entries.iter().filter(|entry| entry.attempt.effects.removes(name)) {
            removed.possible.unite(&removal.attempt.before.possible);
            if self.is_certain(removal) {
                removed.sure.unite(&removal.attempt.before.sure);
            }
        }
        let must_stand = |entry: &Entry| self.is_certain(entry) && !removed.possible.contains(entry.number);
        let mut allowed = Allowed::default();

        let values = self.entries.iter().filter(|entry| !removed.sure.contains(entry.number));
        let values = values.filter_map(|entry| Some((*entry, entry.attempt.effects.fields.get(name)?.value?)));
        let latest = values.clone().filter(|(entry, _)| must_stand(entry)).map(|(entry, _)| entry.attempt.clock).max();
        allowed.bases.extend(values.filter(|(entry, _)| Some(entry.attempt.clock) >= latest).map(|(_, value)| value));
        (allowed.is_required, allowed.is_possible) = (latest.is_some(), !allowed.bases.is_empty());
        allowed.bases.extend(latest.is_none().then_some(0));

        removed.sure.subtract(&self.may_return(name));
        let mut increments: BTreeMap<OpNumber, (i64, Vec<&Entry>)> = BTreeMap::new();
        for entry in &self.entries {
            if let Some(amount) = entry.attempt.effects.amount(name) {
                increments.entry(entry.attempt.op).or_insert((amount, Vec::new())).1.push(entry);
            }
        }
        for (amount, attempts) in increments.into_values() {
            let standing = attempts.iter().filter(|entry| !removed.sure.contains(entry.number)).count();
            let most = if standing > 1 && !self.may_count_twice(&attempts) { 1 } else { standing };
            let is_required = attempts.iter().any(|entry| self.is_certain(entry))
                && !attempts.iter().any(|entry| removed.possible.contains(entry.number));
            allowed.sum += if is_required { amount } else { 0 };
            allowed.optional.extend((usize::from(is_required)..most).map(|_| amount));
            allowed.is_required |= is_required;
            allowed.is_possible |= most > 0;
        }
        allowed
    }

    /// Whether some replica can have forgotten one of these attempts before it met another.
    fn may_count_twice(&self, attempts: &[&Entry]) -> bool {
        let is_forgotten_early = |one: &&Entry| {
            let between = |at: &&&Entry| at.may_know(one) && attempts.iter().any(|other| !at.knows(other));
            one.applied == Applied::Maybe || self.entries.iter().filter(between).any(|at| self.may_forget(at, one))
        };
        attempts.iter().any(is_forgotten_early)
    }

    /// Whether the state that `at` makes has seen too many lanes or retries since an attempt to remember it.
    fn may_forget(&self, at: &Entry, attempt: &Entry) -> bool {
        let known = self.entries.iter().copied().filter(|entry| at.may_know(entry)).chain([at]);
        let later = known.clone().filter(|entry| !attempt.attempt.before.sure.contains(entry.number));
        let retries: BTreeSet<OpNumber> =
            later.clone().filter(|entry| entry.attempt.is_retry).map(|entry| entry.attempt.op).collect();
        let mut lanes: BTreeSet<u64> = later.clone().map(|entry| entry.attempt.lane).collect();
        // An earlier retry gets its mark when it is removed, or is counted like a first attempt.
        let marks_retries = self.has_too_many_retries || later.clone().any(|entry| entry.attempt.effects.removes_any());
        if marks_retries {
            lanes.extend(known.filter(|entry| entry.attempt.is_retry).map(|entry| entry.attempt.lane));
        }
        let counts = attempt.attempt.effects.fields.values().any(|effect| effect.amount.is_some());
        let has_mark = !attempt.attempt.is_retry || !counts || marks_retries;
        has_mark && lanes.len() > self.bounds.marks || attempt.attempt.is_retry && retries.len() > self.bounds.retries
    }

    /// Whether concurrent removals can each have taken a part of a retry's amounts, so that nothing is left of it.
    fn may_be_torn(&self, retry: &Entry) -> bool {
        let counted = retry.attempt.effects.fields.iter().filter(|(_, effect)| effect.amount.is_some());
        let is_removed = |(name, _): (&Bytes, _)| {
            self.entries.iter().any(|removal| removal.may_know(retry) && removal.attempt.effects.removes(name))
        };
        retry.attempt.is_retry && counted.clone().count() > 1 && counted.clone().all(is_removed)
    }

    /// Removed increments that may return: their node went on counting before it heard of the removal, and a bound was
    /// exceeded.
    fn may_return(&self, name: &Bytes) -> Dots {
        let removals: Vec<&Entry> =
            self.entries.iter().copied().filter(|entry| entry.attempt.effects.removes_any()).collect();
        let fields = self.names().len();
        let shares = |removal: &&Entry| {
            let Effects { clears, fields: changed } = &removal.attempt.effects;
            self.writers * if *clears { fields } else { changed.len() }
        };
        let mut returning = Dots::default();
        for removal in removals.iter().filter(|entry| entry.attempt.effects.removes(name)) {
            let later = removals.iter().filter(|other| !removal.attempt.before.sure.contains(other.number));
            let may_lose_reset = later.map(shares).sum::<usize>() > self.bounds.resets;
            if !may_lose_reset && !self.has_too_many_retries {
                continue;
            }
            for racing in self.entries.iter().filter(|other| !other.knows(removal) && !removal.knows(other)) {
                let counts = self.has_too_many_retries || racing.attempt.effects.amount(name).is_some();
                let returns = |entry: &&&Entry| {
                    (entry.attempt.node == racing.attempt.node && racing.may_know(entry) && removal.may_know(entry))
                        && (may_lose_reset && counts || self.has_too_many_retries && entry.attempt.is_retry)
                };
                self.entries.iter().filter(returns).for_each(|entry| returning.insert(entry.number));
            }
        }
        returning
    }
}

impl Allowed {
    /// Amounts are random and large, so a wrong set of them has a wrong sum.
    fn has(&self, total: i64) -> bool {
        let mut totals: Vec<i64> = self.bases.iter().map(|base| base + self.sum).collect();
        let (mut low, mut high) = (0, 0);
        for amount in &self.optional {
            if totals.len() < TOTALS_MAX {
                totals.extend(totals.clone().into_iter().map(|total| total + amount));
            } else {
                (low, high) = (low + amount.min(&0), high + amount.max(&0));
            }
        }
        self.is_possible && totals.iter().any(|allowed| (allowed + low..=allowed + high).contains(&total))
    }
}

fn number(json: &Bytes) -> Option<i64> {
    str::from_utf8(json).ok()?.parse().ok()
}
