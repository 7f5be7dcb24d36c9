//! A reference model for counters, sets and maps. It computes the values that they may hold from the attempts of all
//! updates, and from what each attempt had seen. It uses only sets of attempts, and shares no logic or data structures
//! with `dynamo::crdt`.
//!
//! An update counts once, however many attempts it took, and not at all if a removal has seen any of them. A real state
//! may forget old updates to stay within its size limits ([`Bounds`]). The model works out whether that can have
//! happened, and only then accepts either result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dynamo::crdt::{Kind, Value, retention::Bounds, update::Change};

use super::{Dots, OpNumber};
use crate::exemption::Exemption;

/// With more possible totals than this, only the lowest and the highest are checked.
const TOTALS_MAX: usize = 256;

/// The exemptions that can excuse an unexpected value, in the order in which they are tried.
const EXEMPTIONS: [Exemption; 3] = [Exemption::RetriedMapPut, Exemption::FenceNotSeen, Exemption::UpdateForgotten];

/// Generous size estimates for the parts of an encoded state.
const HEADER_BYTES: usize = 48;
const PART_BYTES: usize = 32;
const ENTRY_BYTES: usize = 36;

/// The marks of reserved lanes, which record changes of the TTL and puts by fallbacks.
const RESERVED_MARKS: usize = 5;

/// The attempts that a state certainly and possibly includes, by the numbers of their dots (version IDs). The two sets
/// differ once a version has expired.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) sure: Dots,
    pub(super) possible: Dots,
    /// Expired versions that the state's updates may have omitted. Each can make a replica restart from an empty state.
    pub(super) expired: Dots,
    /// Expired versions whose content may have been removed from a concurrent one with an outdated TTL.
    pub(super) ended: Dots,
    /// A lower bound on the timestamp at which the state was last created from scratch.
    pub(super) born: u64,
}

/// One attempt of an update, as applied by the replica that created its version.
#[derive(Clone, Debug, Default)]
pub(super) struct Attempt {
    pub(super) op: OpNumber,
    pub(super) lane: u64,
    pub(super) is_retry: bool,
    /// True if the time-based protection against late retries can miss this attempt, as with an old client or wrong
    /// clocks. Then only the fixed number of attempts that a state always keeps can deduplicate it.
    pub(super) is_exposed: bool,
    pub(super) clock: u64,
    pub(super) node: usize,
    pub(super) is_by_fallback: bool,
    /// Changes whenever the node may switch to a new writer ID.
    pub(super) generation: u64,
    pub(super) effects: Effects,
    pub(super) before: History,
    /// For a removal: the updates that had succeeded when it began, each with whether their quorums must overlap.
    pub(super) follows: BTreeMap<OpNumber, bool>,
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
    /// The number in a map's register field; 0 for a set member.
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
    /// All retries, including those that were recognized.
    retries: Vec<&'s Entry>,
    writers: usize,
    /// The attempts in the versions of [`History::ended`].
    ended: Dots,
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
        self.expired.unite(&other.expired);
        self.ended.unite(&other.ended);
        self.born = self.born.max(other.born);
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

    /// Whether it removes a field without giving it another value.
    fn deletes(&self, name: &Bytes) -> bool {
        self.removes(name) && self.value(name).is_none()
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
                && other.attempt.before.expired.includes(&attempt.before.expired)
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

    /// The updates whose content the latest attempt removes or overwrites, unless it had to be recognized.
    pub(super) fn erased(&self) -> Vec<OpNumber> {
        let Some(Entry { attempt, applied: Applied::Yes | Applied::Maybe, .. }) = self.entries.last() else {
            return Vec::new();
        };
        let is_erased = |(name, effect): (&Bytes, &Effect)| {
            effect.value.or(effect.amount).is_some()
                && if self.kind == Kind::Set { attempt.effects.deletes(name) } else { attempt.effects.removes(name) }
        };
        let seen = self.entries.iter().filter(|entry| attempt.before.sure.contains(entry.number));
        seen.filter(|entry| entry.attempt.effects.fields.iter().any(is_erased)).map(|entry| entry.attempt.op).collect()
    }

    /// Whether the version with this dot was minted by a delete that took effect.
    pub(super) fn is_delete(&self, number: usize) -> bool {
        self.entries.iter().any(|it| it.number == number && it.applied == Applied::Yes && it.attempt.effects.clears)
    }

    /// Whether the version with this dot adds content by a first attempt that is not in `seen`.
    pub(super) fn adds_to(&self, number: usize, seen: &Dots) -> bool {
        let adds =
            |it: &Entry| it.attempt.effects.fields.values().any(|effect| effect.value.or(effect.amount).is_some());
        let is_new = |it: &Entry| it.applied == Applied::Yes && !it.attempt.is_retry && !seen.contains(it.number);
        self.entries.iter().any(|it| it.number == number && adds(it) && is_new(it))
    }

    /// Whether both include one update.
    pub(super) fn are_related(&self, one: &Dots, other: &Dots) -> bool {
        self.entries.iter().any(|it| it.applied != Applied::No && one.contains(it.number) && other.contains(it.number))
    }

    /// Returns the versions created by touches (TTL extensions) that include no update outside `seen`.
    pub(super) fn touches_of(&self, seen: &Dots) -> Dots {
        let touches: Dots =
            self.entries.iter().filter(|it| it.attempt.node == usize::MAX).map(|it| it.number).collect();
        let repeats =
            |touch: &usize| self.history(*touch).sure.iter().all(|it| seen.contains(it) || touches.contains(it));
        touches.iter().filter(repeats).collect()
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
            let (allowed, found) = (model.allowed(name, self.kind, &[]), found.get(name));
            let fits = |it: &Allowed| found.map_or(!it.is_required, |total| total.is_some_and(|total| it.has(total)));
            let is_excused =
                |at: usize| EXEMPTIONS[at].excuses(fits(&model.allowed(name, self.kind, &EXEMPTIONS[..=at])));
            if !fits(&allowed) && !(0..EXEMPTIONS.len()).any(is_excused) {
                return Err(format!("{name:?} is {:?}, but the updates allow {allowed:?}", found.copied().flatten()));
            }
        }
        Ok(())
    }

    /// The largest state that this history justifies. Beyond the bounds, it grows only with writers, fields, and updates
    /// that were applied twice: what cancels their duplicates must stay.
    pub(super) fn bytes_max(&self, history: &History) -> usize {
        let (model, Bounds { attempts_max, duplicates, .. }) = (self.model(history), self.bounds);
        let writers = model.writers;
        let lanes =
            model.entries.iter().map(|entry| entry.attempt.lane).collect::<BTreeSet<_>>().len().min(attempts_max) + 1;
        let (doubled, single): (Vec<&Entry>, Vec<&Entry>) =
            model.retries.iter().partition(|retry| model.attempts(retry.attempt.op).count() > 1);
        // A retry has a note in each of its fields, and a pending amount or a member.
        let size = |retry: &&Entry| 2 * retry.attempt.effects.fields.len();
        let mut sizes: Vec<usize> = single.iter().map(size).collect();
        sizes.sort_unstable();
        let remembered = sizes.into_iter().rev().take((1 + writers) * attempts_max);
        let mut entries: usize = remembered.chain(doubled.iter().map(size)).sum();
        let names = model.names();
        let repeated = if self.kind == Kind::Set { lanes.min(writers * (duplicates + names.len())) } else { 0 };
        for name in names {
            let effects = model.entries.iter().map(|entry| &entry.attempt.effects);
            let values = effects.clone().filter_map(|it| it.value(name)).count().min(writers + repeated);
            let shares = effects.clone().filter_map(|it| it.amount(name)).count().min(writers);
            let removers = (effects.filter(|it| it.removes(name)).count() + history.ended.iter().count()).min(writers);
            entries += values + shares * (1 + removers);
        }
        HEADER_BYTES + PART_BYTES * (writers + lanes + RESERVED_MARKS + doubled.len()) + ENTRY_BYTES * entries
    }

    fn model<'s>(&'s self, history: &'s History) -> Model<'s> {
        let included = self.entries.iter().filter(|entry| history.possible.contains(entry.number));
        let writers = included.clone().filter(|entry| entry.is_new_writer).count() + history.ended.iter().count();
        let retries = included.clone().filter(|entry| entry.attempt.is_retry).collect();
        let entries = included.filter(|entry| entry.applied != Applied::No).collect();
        let mut ended = Dots::default();
        history.ended.iter().for_each(|number| ended.unite(&self.history(number).possible));
        Model { bounds: self.bounds, sure: &history.sure, entries, retries, writers, ended }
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
        let mut seen = History { possible: self.ended.clone(), ..History::default() };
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

    fn attempts(&self, op: OpNumber) -> impl Iterator<Item = &Entry> {
        self.entries.iter().copied().filter(move |entry| entry.attempt.op == op)
    }

    /// What a field may hold under these exemptions.
    fn allowed(&self, name: &Bytes, kind: Kind, exemptions: &[Exemption]) -> Allowed {
        let deleted = self.seen_by(|effects| effects.deletes(name));
        let removed = if kind == Kind::Set { deleted.clone() } else { self.seen_by(|effects| effects.removes(name)) };
        let is_lenient = exemptions.contains(&Exemption::UpdateForgotten);
        let doubtful = self.operations(|entry| deleted.possible.contains(entry.number));
        let canceled = self.operations(|entry| deleted.sure.contains(entry.number));
        let may_stand = |entry: &Entry| {
            !canceled.contains(&entry.attempt.op)
                || kind == Kind::Map && self.excuse_put(entry, name).is_some_and(|it| exemptions.contains(&it))
                || is_lenient && self.may_be_forgotten(entry.attempt.op)
                || is_lenient && kind == Kind::Set && self.may_be_merged(entry, name)
        };
        let must_stand = |entry: &Entry| {
            self.is_certain(entry) && !removed.possible.contains(entry.number) && !doubtful.contains(&entry.attempt.op)
        };
        let mut allowed = Allowed::default();

        let values = self.entries.iter().filter_map(|entry| Some((*entry, entry.attempt.effects.value(name)?)));
        let values = values.filter(|(entry, _)| !removed.sure.contains(entry.number) && may_stand(entry));
        let latest = values.clone().filter(|(entry, _)| must_stand(entry)).map(|(entry, _)| entry.attempt.clock).max();
        allowed.bases.extend(values.filter(|(entry, _)| Some(entry.attempt.clock) >= latest).map(|(_, value)| value));
        (allowed.is_required, allowed.is_possible) = (latest.is_some(), !allowed.bases.is_empty());
        allowed.bases.extend(latest.is_none().then_some(0));

        // A pending retry may be moved into a share while a removal takes it.
        let may_fold = is_lenient && self.retries.len() > self.kept(self.entries.iter().copied()).1;
        let mut increments: BTreeMap<OpNumber, (i64, Vec<&Entry>)> = BTreeMap::new();
        for entry in &self.entries {
            if let Some(amount) = entry.attempt.effects.amount(name) {
                increments.entry(entry.attempt.op).or_insert((amount, Vec::new())).1.push(entry);
            }
        }
        for (op, (amount, attempts)) in increments {
            let is_removed = |entry: &Entry| removed.sure.contains(entry.number);
            let standing = attempts.iter().filter(|it| !is_removed(it) || may_fold && it.attempt.is_retry).count();
            let most = match standing {
                1.. if attempts.iter().any(|it| is_removed(it)) && !(is_lenient && self.may_be_forgotten(op)) => 0,
                2.. if !is_lenient || !self.may_count_twice(&attempts) => 1,
                _ => standing,
            };
            let is_required = attempts.iter().any(|entry| self.is_certain(entry))
                && !attempts.iter().any(|entry| removed.possible.contains(entry.number))
                && !attempts.iter().any(|entry| self.precedes_fallback_put(entry, name));
            allowed.sum += if is_required { amount } else { 0 };
            allowed.optional.extend((usize::from(is_required)..most).map(|_| amount));
            allowed.is_required |= is_required;
            allowed.is_possible |= most > 0;
        }
        allowed
    }

    /// Whether a fallback's put of this field may replace an increment without having seen it, by its later clock.
    fn precedes_fallback_put(&self, increment: &Entry, name: &Bytes) -> bool {
        let mut puts = self.entries.iter().chain(&self.retries).map(|entry| &entry.attempt);
        puts.any(|put| put.is_by_fallback && put.effects.value(name).is_some() && increment.attempt.clock < put.clock)
    }

    /// Why this attempt of a map's put may stand although a removal has seen another: it is a retry, and the removals
    /// have seen only the first attempt.
    fn excuse_put(&self, put: &Entry, name: &Bytes) -> Option<Exemption> {
        let (op, mut excuse) = (put.attempt.op, Exemption::RetriedMapPut);
        let removals = self.entries.iter().filter(|it| self.is_certain(it) && it.attempt.effects.deletes(name));
        for removal in removals.filter(|removal| self.attempts(op).any(|attempt| removal.knows(attempt))) {
            match removal.attempt.follows.get(&op) {
                _ if self.retries.iter().any(|retry| retry.attempt.op == op && removal.knows(retry)) => return None,
                Some(true) => return None,
                Some(false) => excuse = Exemption::FenceNotSeen,
                None => {}
            }
        }
        put.attempt.is_retry.then_some(excuse)
    }

    /// Whether this addition can have found its member in a set with too many entries.
    fn may_be_merged(&self, addition: &Entry, name: &Bytes) -> bool {
        let earlier = self.entries.iter().filter(|entry| addition.attempt.before.possible.contains(entry.number));
        let fields = earlier.flat_map(|entry| &entry.attempt.effects.fields);
        let added: Vec<&Bytes> = fields.filter(|(_, effect)| effect.value.is_some()).map(|(name, _)| name).collect();
        let members = added.iter().collect::<BTreeSet<_>>().len();
        added.contains(&name) && added.len() > members + self.bounds.duplicates
    }

    /// Whether some replica can have forgotten an attempt of this update.
    fn may_be_forgotten(&self, op: OpNumber) -> bool {
        let mut attempts = self.entries.iter().chain(&self.retries).filter(|entry| entry.attempt.op == op);
        attempts
            .any(|one| self.entries.iter().chain(&self.retries).any(|at| at.may_know(one) && self.may_forget(at, one)))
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
        let retries = self.retries.iter().filter(|retry| at.may_know(retry)).map(|retry| retry.attempt.op);
        let attempts = self.entries.iter().chain(&self.retries).copied().chain([at]);
        let (lanes_kept, retries_kept) = self.kept(attempts.filter(|entry| entry.attempt.op == attempt.attempt.op));
        later.map(|entry| entry.attempt.lane).collect::<BTreeSet<_>>().len() > lanes_kept
            || attempt.attempt.is_retry && retries.collect::<BTreeSet<_>>().len() > retries_kept
    }

    /// How many later lanes and retries these attempts are sure to outlast.
    fn kept<'e>(&self, mut attempts: impl Iterator<Item = &'e Entry>) -> (usize, usize) {
        let Bounds { marks, settled_notes, attempts_max, .. } = self.bounds;
        match attempts.any(|entry| entry.attempt.is_exposed) {
            true => (marks.min(attempts_max), settled_notes.min(attempts_max)),
            false => (attempts_max, attempts_max),
        }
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
