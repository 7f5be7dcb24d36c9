//! Applies an update to a counter, set or map, so that its increments count exactly once however often it is retried.
//!
//! To deduplicate retries, a state remembers clients rather than operations. A client sends its updates through a
//! *lane* (`OpId::client`), with at most one update per key in flight, and the state keeps each lane's latest operation
//! as its *mark*. A first attempt is added to the running total of the replica that applies it (its *share*), and
//! replaces the lane's mark. A retry may reach a replica that has not seen the first attempt. Its amounts are therefore
//! kept as separate *pending* entries, which the first attempt's mark cancels when it arrives.
//!
//! A client abandons a lane after an attempt whose outcome is unknown, so that mark stays until it is discarded
//! ([`super::retention`]).

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec::Vec,
};
use core::mem;

use bytes::Bytes;

use super::{
    Content, Dot, Entry, Field, Item, Kind, Mark, State, Value, Writer,
    attempts::{Note, Status},
    retention::{Retained, Retention},
};
use crate::{
    bug::{self, Bug},
    ident::OpId,
    operation::{ErrorCode, Failure},
    version,
};

/// The maximum number of changes in one update: about as many short members as fit into a state.
pub const CHANGES_MAX: usize = 65_536;

/// Changes to one key, applied in order and atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    pub kind: Kind,
    pub changes: Vec<Change>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a member to a set. It wins over a concurrent removal.
    Add(Bytes),
    /// Sets a field of a map to a JSON text.
    Put(Bytes, Bytes),
    /// Adds to a field of a map, or to the nameless field of a counter.
    Increment(Bytes, i64),
    /// Removes a member or a field.
    Remove(Bytes),
    /// Removes everything.
    Clear,
}

/// One attempt of an update at one replica.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The replica's writer, with a counter higher than any it has used.
    pub dot: version::Dot,
    /// Distinguishes the writer from its earlier incarnations if the state has none of them. The dot's counter is a
    /// suitable value.
    pub birth: u64,
    /// [`OpId::NONE`] if the update is never retried.
    pub operation: OpId,
    /// Whether an earlier attempt may have been applied.
    pub is_retry: bool,
    /// Whether it may use the second format. A change that every replica derives alike keeps the format of its state.
    pub has_notes: bool,
    /// Whether the replica is a fallback, and so may have read no owner.
    pub is_by_fallback: bool,
    pub clock: u64,
    /// The replica's time as a clock, which unlike `clock` is never ahead; 0 if it is unknown.
    pub now: u64,
    pub retention: Retention,
}

/// The result of an attempt.
#[derive(Debug)]
pub struct Applied {
    /// False if the state already included the operation.
    pub is_new: bool,
    pub retained: Retained,
}

impl Attempt {
    /// The only attempt of an update that has no operation id and sets no register.
    pub fn only(dot: version::Dot) -> Self {
        let (operation, retention) = (OpId::NONE, Retention::default());
        Self {
            dot,
            birth: dot.seq,
            operation,
            is_retry: false,
            has_notes: false,
            is_by_fallback: false,
            clock: 0,
            now: 0,
            retention,
        }
    }
}

/// The sum of an update's changes to one field.
#[derive(Default)]
struct Effect {
    /// Whether it removes the entries that the field has.
    replaces: bool,
    item: Option<Item>,
    amount: Option<i128>,
}

impl Change {
    /// The member or field that it changes.
    pub fn name(&self) -> Option<&Bytes> {
        match self {
            Self::Add(name) | Self::Put(name, _) | Self::Increment(name, _) | Self::Remove(name) => Some(name),
            Self::Clear => None,
        }
    }
}

impl Update {
    /// Whether it removes or replaces what others wrote. Then its coordinator reads first, as for a delete.
    pub fn overwrites(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, Change::Put(..) | Change::Remove(_) | Change::Clear))
    }

    /// Whether it removes anything, which it can do only if it has read that.
    pub fn removes(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, Change::Remove(_) | Change::Clear))
    }

    /// Whether it only removes, which limits on size must not prevent.
    pub fn only_removes(&self) -> bool {
        self.changes.iter().all(|change| matches!(change, Change::Remove(_) | Change::Clear))
    }

    /// Fails unless every change suits the kind, and names are text.
    pub fn check(&self) -> Result<(), Failure> {
        let is_valid = |change: &Change| match (self.kind, change) {
            (_, Change::Clear) => true,
            (Kind::Counter, Change::Increment(name, _)) => name.is_empty(),
            (Kind::Set, Change::Add(name) | Change::Remove(name))
            | (Kind::Map, Change::Increment(name, _) | Change::Remove(name)) => str::from_utf8(name).is_ok(),
            (Kind::Map, Change::Put(name, json)) => str::from_utf8(name).and(str::from_utf8(json)).is_ok(),
            (Kind::Counter | Kind::Set | Kind::Map, _) => false,
        };
        if self.changes.iter().all(is_valid) {
            return Ok(());
        }
        Err(invalid(format!("a change does not apply to a {}, or its text is not UTF-8", self.kind)))
    }
}

impl State {
    /// A new state with this value, for a put that replaces a key. `writer` must be random.
    pub fn from_value(value: Value, writer: u64) -> Result<Self, Failure> {
        let (kind, changes) = match value {
            Value::Counter(total) => (Kind::Counter, [Change::Increment(Bytes::new(), total)].into()),
            Value::Set(members) => (Kind::Set, members.into_iter().map(Change::Add).collect()),
            Value::Map(fields) => (Kind::Map, fields.into_iter().map(|(name, json)| Change::Put(name, json)).collect()),
        };
        let (update, mut state) = (Update { kind, changes }, Self::default());
        update.check()?;
        let dot = version::Dot { actor: version::Actor(writer), seq: 1 };
        state.apply(&update, &Attempt::only(dot)).map(|_| state)
    }

    /// Applies an update, unless the state already has its operation. After an error the state must be discarded.
    pub fn apply(&mut self, update: &Update, attempt: &Attempt) -> Result<Applied, Failure> {
        let (attempt, bounds) = (&mut attempt.clone(), attempt.retention.bounds);
        attempt.retention.checkpoint.take_if(|checkpoint| !self.includes(checkpoint));
        let offset = self.offset_from(attempt.now);
        attempt.now += offset;
        let dot = self.begin(attempt);
        self.set_offset(offset, dot);
        self.drop_canceled();
        self.drop_idle(dot.writer);
        let operation = attempt.operation;
        let is_new = operation.is_none() || !self.has_operation(operation);
        let has_notes = attempt.has_notes || self.has_extended_items();
        let is_retry = attempt.is_retry && !operation.is_none() && !bug::is_on(Bug::RetryAsFirstAttempt);
        let was_full = is_retry && !attempt.retention.has_idempotency_key && self.is_full(attempt);
        if is_retry && is_new {
            self.admit_retry(attempt, was_full)?;
        }
        let mut effects = self.effects(update, attempt.clock);
        let notes = if is_retry && has_notes { self.notes(&effects, attempt, dot, is_new) } else { Vec::new() };
        if is_new {
            self.check_kind(update.kind)?;
            if has_notes && update.kind == Kind::Set {
                self.keep_additions(&mut effects, bounds.duplicates);
            }
            let is_pending = is_retry && effects.values().any(|effect| effect.amount.is_some());
            let unnoted =
                if update.overwrites() { &self.retries() - &self.noted_operations() } else { BTreeSet::new() };
            self.change(effects, dot, is_pending.then_some(operation))?;
            // Without a note or a mark, a late attempt would bring back what was removed. A mark cancels all amounts of a
            // retry, so none may be left.
            if !unnoted.is_empty() {
                unnoted.difference(&self.retries()).for_each(|removed| self.mark(*removed, dot));
            }
            if !is_pending && notes.is_empty() && !operation.is_none() {
                self.mark(operation, dot);
            }
        }
        if !notes.is_empty() {
            self.entries.extend(notes);
            self.entries.sort();
        }
        let retained = self.forget(dot, attempt, was_full);
        self.drop_duplicates();
        Ok(Applied { is_new, retained })
    }

    /// The notes of a retry. If an earlier attempt was applied here, only a put needs one, because no mark cancels its
    /// other retries.
    fn notes(&self, effects: &BTreeMap<Field, Effect>, attempt: &Attempt, dot: Dot, is_new: bool) -> Vec<Entry> {
        let (operation, tick, mut notes) = (attempt.operation, attempt.note_tick(self.tick), Vec::new());
        if self.has_note(operation) {
            return notes;
        }
        for (field, effect) in effects {
            let value = effect.item.as_ref().filter(|_| is_new || field.kind == Kind::Map).map(|_| None);
            for amount in value.into_iter().chain(effect.amount.filter(|_| is_new).map(Some)) {
                let item = Item::Note(Note { operation, amount, status: Status::Applied, tick });
                notes.push(Entry { field: field.clone(), dot, item });
            }
        }
        notes
    }

    /// An addition may yet be canceled, so it must not replace other additions of its member. If the set has too many
    /// of those, it replaces them and becomes final.
    fn keep_additions(&self, effects: &mut BTreeMap<Field, Effect>, duplicates_max: usize) {
        let (duplicates, members) = self.duplicates();
        for (field, effect) in effects.iter_mut().filter(|(_, effect)| effect.item.is_some()) {
            let rest = &self.entries[self.entries.partition_point(|entry| entry.field < *field)..];
            effect.replaces = duplicates >= members + duplicates_max
                && rest.iter().take_while(|entry| entry.field == *field).any(Entry::is_member);
            effect.item = Some(if effect.replaces { Item::MergedMember } else { Item::Member });
        }
    }

    /// Takes the dot of an update: that of the replica's latest writer in this state, or of a new one.
    pub(super) fn begin(&mut self, attempt: &Attempt) -> Dot {
        let (id, seq) = (attempt.dot.actor.0, attempt.dot.seq);
        let is_usable = |writer: &&Writer| writer.id == id && writer.birth > self.retired;
        // The clock keeps births unique even if the key is reaped, and `retired` is lost with it.
        let birth = if self.retired == 0 { attempt.birth } else { attempt.clock.max(self.retired.saturating_add(1)) };
        let writer = self.seen.keys().rfind(is_usable).copied().unwrap_or(Writer { id, birth });
        self.origins.clear();
        self.seen.insert(writer, seq);
        self.tick = attempt.tick_after(self.tick);
        Dot { writer, seq }
    }

    /// Drops entries that no longer have an effect: pending retries that a mark cancels or that have a duplicate, and
    /// resets of shares that this writer has abandoned. All writers keep the same duplicate, or each would drop the
    /// other's.
    fn drop_idle(&mut self, me: Writer) {
        let is_passive = |entry: &Entry| !matches!(entry.item, Item::Pending { .. } | Item::Reset { .. });
        if self.entries.iter().all(is_passive) {
            return;
        }
        let mut is_kept = Vec::with_capacity(self.entries.len());
        for field in self.by_field() {
            let first = is_kept.len();
            is_kept.extend(field.iter().map(|entry| match &entry.item {
                Item::Pending { .. } => false,
                Item::Reset { share, .. } => share.writer != me || entry.is_active_reset(field),
                Item::Member | Item::Register { .. } | Item::Share { .. } | Item::MergedMember | Item::Note(_) => true,
            }));
            let pending = (first..).zip(field).filter_map(|(index, entry)| Some((entry.retry()?, index)));
            let mut pending: Vec<_> = pending.filter(|(operation, _)| !self.has_mark(*operation)).collect();
            pending.sort_unstable();
            pending.dedup_by_key(|(operation, _)| *operation);
            pending.into_iter().for_each(|(_, index)| is_kept[index] = true);
        }
        let mut is_kept = is_kept.into_iter();
        self.entries.retain(|_| is_kept.next() == Some(true));
    }

    pub(super) fn has_operation(&self, operation: OpId) -> bool {
        self.last_of_lane(operation.client) >= Some(operation.sequence)
            || self.entries.iter().any(|entry| entry.retry() == Some(operation))
            || self.has_note(operation)
    }

    fn has_note(&self, operation: OpId) -> bool {
        self.entries.iter().filter_map(Entry::note).any(|note| note.operation == operation)
    }

    /// The operations that have pending entries.
    pub(super) fn retries(&self) -> BTreeSet<OpId> {
        self.entries.iter().filter_map(Entry::retry).collect()
    }

    fn effects(&self, update: &Update, clock: u64) -> BTreeMap<Field, Effect> {
        let mut effects = BTreeMap::new();
        let field = |name: &Bytes| Field { kind: update.kind, name: name.clone() };
        let replace = |item| Effect { replaces: true, item, amount: None };
        // Nothing before the last `Clear` matters.
        let cleared = update.changes.iter().rposition(|change| *change == Change::Clear);
        for change in &update.changes[cleared.unwrap_or(0)..] {
            match change {
                Change::Clear => effects.extend(self.entries.iter().map(|entry| (entry.field.clone(), replace(None)))),
                Change::Remove(name) => drop(effects.insert(field(name), replace(None))),
                Change::Add(name) => drop(effects.insert(field(name), replace(Some(Item::Member)))),
                Change::Put(name, json) => {
                    effects.insert(field(name), replace(Some(Item::Register { clock, value: json.clone() })));
                }
                Change::Increment(name, by) => {
                    *effects.entry(field(name)).or_default().amount.get_or_insert(0) += i128::from(*by);
                }
            }
        }
        effects
    }

    /// Applies effects in one pass over the entries. The amounts of a `retry` become pending entries.
    fn change(&mut self, effects: BTreeMap<Field, Effect>, dot: Dot, retry: Option<OpId>) -> Result<(), Failure> {
        let mut rest = mem::take(&mut self.entries).into_iter().peekable();
        let mut changed = Vec::with_capacity(rest.len() + effects.len());
        for (field, Effect { replaces, item, amount }) in effects {
            changed.extend(core::iter::from_fn(|| rest.next_if(|entry| entry.field < field)));
            let mut entries: Vec<Entry> = core::iter::from_fn(|| rest.next_if(|entry| entry.field == field)).collect();
            if replaces {
                entries = self.remains(&entries, dot, item.is_some());
            }
            entries.extend(item.map(|item| Entry { field: field.clone(), dot, item }));
            if let Some(amount) = amount {
                self.check_sum(&field, &entries, amount)?;
                match retry {
                    Some(operation) => entries.push(Entry { field, dot, item: Item::Pending { operation, amount } }),
                    None => count(&mut entries, field, dot, amount),
                }
            }
            entries.sort();
            entries.dedup();
            changed.append(&mut entries);
        }
        changed.extend(rest);
        self.entries = changed;
        Ok(())
    }

    /// The entries that remain after a field is removed: resets of other writers' shares, and notes. Overwriting a
    /// value does not cancel its other attempts, or two retried puts could cancel each other.
    pub(super) fn remains(&self, field: &[Entry], dot: Dot, is_overwritten: bool) -> Vec<Entry> {
        let remains = |entry: &Entry| match entry.item {
            Item::Share { since, total } if entry.dot.writer != dot.writer && !bug::is_on(Bug::RemovedShareReturns) => {
                let item = Item::Reset { share: entry.dot, since, total, tick: self.tick };
                Some(Entry { field: entry.field.clone(), dot, item })
            }
            Item::Reset { .. } if !entry.is_active_reset(field) => Some(entry.clone()),
            Item::Note(note) if note.status == Status::Removed || is_overwritten && note.amount.is_none() => {
                Some(entry.clone())
            }
            Item::Note(note) => {
                let item = Item::Note(Note { status: Status::Removed, ..note });
                Some(Entry { field: entry.field.clone(), dot, item })
            }
            Item::Member
            | Item::MergedMember
            | Item::Register { .. }
            | Item::Share { .. }
            | Item::Pending { .. }
            | Item::Reset { .. } => None,
        };
        field.iter().filter_map(remains).collect()
    }

    fn check_sum(&self, field: &Field, entries: &[Entry], amount: i128) -> Result<(), Failure> {
        let name = || String::from_utf8_lossy(&field.name);
        let before = match self.content(entries) {
            None => 0,
            Some(Content::Number(sum)) => sum,
            Some(Content::Member | Content::Json(_)) => {
                return Err(invalid(format!("wrong type: the field {:?} is not a 64-bit integer", name())));
            }
        };
        let after = before.saturating_add(amount);
        // Concurrent increments may have left the range, and the way back must be open.
        if i64::try_from(after).is_err() && after.unsigned_abs() >= before.unsigned_abs() {
            // The message must not show the total to a user who may only write.
            return Err(invalid(format!("adding {amount} overflows 64 bits")));
        }
        Ok(())
    }

    /// Replaces the mark of the operation's lane.
    pub(super) fn mark(&mut self, operation: OpId, dot: Dot) {
        self.marks.retain(|mark| mark.operation.client != operation.client);
        let at = self.marks.partition_point(|mark| mark.operation < operation);
        self.marks.insert(at, Mark { operation, dot, tick: self.tick });
    }
}

impl Entry {
    /// The operation of a pending retry.
    pub(super) fn retry(&self) -> Option<OpId> {
        if let Item::Pending { operation, .. } = self.item { Some(operation) } else { None }
    }

    /// Whether it is the reset of a share among these entries of its field.
    pub(super) fn is_active_reset(&self, field: &[Self]) -> bool {
        field.iter().any(|share| self.removed_of(share).is_some())
    }
}

/// Adds to the writer's share of a field. The caller restores the order of the entries.
pub(super) fn count(entries: &mut Vec<Entry>, field: Field, dot: Dot, amount: i128) {
    for entry in entries.iter_mut().filter(|entry| entry.dot.writer == dot.writer && entry.field == field) {
        if let Item::Share { total, .. } = &mut entry.item {
            (entry.dot, *total) = (dot, total.saturating_add(amount));
            return;
        }
    }
    entries.push(Entry { field, dot, item: Item::Share { since: dot.seq, total: amount } });
}

fn invalid(problem: String) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, format!("{problem}; nothing was done"))
}
