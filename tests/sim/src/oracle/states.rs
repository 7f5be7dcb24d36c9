//! What a counter, set or map must hold, computed from the attempts of updates and from what each had seen. It shares no
//! logic with `dynamo::crdt`: there are no shares, marks or resets here, only sets of attempts.
//!
//! An update counts once, however many attempts it had, and not at all if a removal has seen any of them. Where a state
//! is allowed to forget ([`Bounds`]), the model finds out whether it can have done so, and only then accepts either result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dynamo::crdt::{
    Kind, Value,
    update::{Bounds, Change},
};

use super::{Dots, OpNumber};
use crate::exemption::Exemption;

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
#[derive(Clone, Debug, Default)]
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
    retries: usize,
    /// Whether it has more lanes, retries or additions than a state remembers.
    has_overflowed: bool,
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

    fn value(&self, name: &Bytes) -> Option<i64> {
        self.fields.get(name)?.value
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
            && !earlier.iter().any(|other| model.may_forget(&entry, other));
        entry.applied = match (earlier.is_empty(), is_remembered) {
            (true, _) => Applied::Yes,
            (false, true) => Applied::No,
            (false, false) => Applied::Maybe,
        };
        let applied = entry.applied;
        self.entries.push(entry);
        applied
    }

    /// Adds the version of a touch, which includes what it replaces and nothing else.
    pub(super) fn add_touch(&mut self, number: usize, before: History) {
        let attempt = Attempt { node: usize::MAX, before, ..Attempt::default() };
        self.entries.push(Entry { number, attempt, applied: Applied::No, is_new_writer: false });
    }

    /// Whether both include one update.
    pub(super) fn are_related(&self, one: &Dots, other: &Dots) -> bool {
        self.entries.iter().any(|it| it.applied != Applied::No && one.contains(it.number) && other.contains(it.number))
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
            let (allowed, found) = (model.allowed(name, self.kind, false), found.get(name));
            let fits = |it: &Allowed| found.map_or(!it.is_required, |total| total.is_some_and(|total| it.has(total)));
            let exemption = if model.has_overflowed { Exemption::UpdateForgotten } else { Exemption::RetriedMapPut };
            if !fits(&allowed) && !exemption.excuses(fits(&model.allowed(name, self.kind, true))) {
                return Err(format!("{name:?} is {:?}, but the updates allow {allowed:?}", found.copied().flatten()));
            }
        }
        Ok(())
    }

    /// The largest state that this history justifies. Beyond the bounds, it does not grow with first attempts.
    pub(super) fn bytes_max(&self, history: &History) -> usize {
        let (model, Bounds { marks, duplicates, .. }) = (self.model(history), self.bounds);
        let (writers, fields) = (model.writers, model.names().len());
        // Each writer's version may bring its own, until the next update evicts them.
        let lanes = model.entries.iter().map(|entry| entry.attempt.lane).collect::<BTreeSet<_>>().len().min(marks);
        let removals = model.entries.iter().filter(|entry| entry.attempt.effects.removes_any()).count();
        let duplicates = if self.kind == Kind::Set { (lanes * fields).min(writers * duplicates) } else { 0 };
        let per_field = writers * (2 + removals.min(2 * writers)) + 3 * model.retries;
        HEADER_BYTES + PART_BYTES * (writers + lanes + model.retries) + ENTRY_BYTES * (fields * per_field + duplicates)
    }

    fn model<'s>(&'s self, history: &'s History) -> Model<'s> {
        let included = self.entries.iter().filter(|entry| history.possible.contains(entry.number));
        let writers = included.clone().filter(|entry| entry.is_new_writer).count();
        let retries = included.clone().filter(|entry| entry.attempt.is_retry).count();
        let entries: Vec<&Entry> = included.filter(|entry| entry.applied != Applied::No).collect();
        let lanes = entries.iter().map(|entry| entry.attempt.lane).collect::<BTreeSet<_>>().len();
        let changes: usize = entries.iter().map(|entry| entry.attempt.effects.fields.len()).sum();
        let has_overflowed = lanes > self.bounds.marks
            || retries > self.bounds.retries.min(self.bounds.notes)
            || self.kind == Kind::Set && changes > self.bounds.duplicates;
        Model { bounds: self.bounds, sure: &history.sure, entries, writers, retries, has_overflowed }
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

    /// What the updates with these effects have seen.
    fn seen_by(&self, is_selected: impl Fn(&Effects) -> bool) -> History {
        let mut seen = History::default();
        for entry in self.entries.iter().filter(|entry| is_selected(&entry.attempt.effects)) {
            seen.possible.unite(&entry.attempt.before.possible);
            if self.is_certain(entry) {
                seen.sure.unite(&entry.attempt.before.sure);
            }
        }
        seen
    }

    fn operations(&self, is_selected: impl Fn(&Entry) -> bool) -> BTreeSet<OpNumber> {
        self.entries.iter().filter(|entry| is_selected(entry)).map(|entry| entry.attempt.op).collect()
    }

    /// With `is_lenient`, also what the exemptions allow.
    fn allowed(&self, name: &Bytes, kind: Kind, is_lenient: bool) -> Allowed {
        let deleted = self.seen_by(|effects| effects.removes(name) && effects.value(name).is_none());
        let removed = if kind == Kind::Set { deleted.clone() } else { self.seen_by(|effects| effects.removes(name)) };
        let may_forget = is_lenient && self.has_overflowed;
        let doubtful = self.operations(|entry| deleted.possible.contains(entry.number));
        let canceled = self.operations(|entry| {
            let is_put_in_progress = is_lenient && kind == Kind::Map && !entry.attempt.is_retry;
            deleted.sure.contains(entry.number) && !may_forget && !is_put_in_progress
        });
        let must_stand = |entry: &Entry| {
            self.is_certain(entry) && !removed.possible.contains(entry.number) && !doubtful.contains(&entry.attempt.op)
        };
        let mut allowed = Allowed::default();

        let values =
            self.entries.iter().filter(|it| !removed.sure.contains(it.number) && !canceled.contains(&it.attempt.op));
        let values = values.filter_map(|entry| Some((*entry, entry.attempt.effects.value(name)?)));
        let latest = values.clone().filter(|(entry, _)| must_stand(entry)).map(|(entry, _)| entry.attempt.clock).max();
        allowed.bases.extend(values.filter(|(entry, _)| Some(entry.attempt.clock) >= latest).map(|(_, value)| value));
        (allowed.is_required, allowed.is_possible) = (latest.is_some(), !allowed.bases.is_empty());
        allowed.bases.extend(latest.is_none().then_some(0));

        // A pending retry may be moved into a share while a removal takes it.
        let may_fold = is_lenient && self.retries > self.bounds.retries.max(self.bounds.notes);
        let mut increments: BTreeMap<OpNumber, (i64, Vec<&Entry>)> = BTreeMap::new();
        for entry in &self.entries {
            if let Some(amount) = entry.attempt.effects.amount(name) {
                increments.entry(entry.attempt.op).or_insert((amount, Vec::new())).1.push(entry);
            }
        }
        for (amount, attempts) in increments.into_values() {
            let is_removed = |entry: &Entry| removed.sure.contains(entry.number);
            let standing = attempts.iter().filter(|it| !is_removed(it) || may_fold && it.attempt.is_retry).count();
            let most = match standing {
                _ if !may_forget && attempts.iter().any(|entry| is_removed(entry)) => 0,
                2.. if !is_lenient || !self.may_count_twice(&attempts) => 1,
                _ => standing,
            };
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
        let later = known.filter(|entry| !attempt.attempt.before.sure.contains(entry.number));
        later.map(|entry| entry.attempt.lane).collect::<BTreeSet<_>>().len() > self.bounds.marks
            || attempt.attempt.is_retry && self.retries > self.bounds.retries.min(self.bounds.notes)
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
