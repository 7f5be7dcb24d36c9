//! Lets a removal from a counter, set or map cancel all attempts of a retried update, including an attempt that a
//! crashed node has not replicated yet.
//!
//! A retry leaves a [`Note`] with its operation ID in each field that it adds to. A removal flags the field's notes,
//! and a flagged note cancels whatever any attempt of that operation has added to the field. A retry's entries are
//! identified by its note, and a first attempt's by its *mark* (the state's record of that client's latest operation).
//! Cancellation is evaluated when a field is read, so merging is unaffected, and discarding a note loses no update.

use alloc::{borrow::Cow, collections::BTreeSet, vec::Vec};

use super::{Dot, Entry, Item, Kind, State};
use crate::ident::OpId;

/// Records that a retried operation has added to a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Note {
    pub(super) operation: OpId,
    /// `None` for a member or a register.
    pub(super) amount: Option<i128>,
    pub(super) status: Status,
    pub(super) tick: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Status {
    /// The retry's entry has the note's dot.
    Applied = 0,
    /// Its pending amount was moved into a share at the note's dot.
    Folded = 1,
    Removed = 2,
}

/// An attempt that must not count.
struct Cancellation {
    /// The index of its entry within the field.
    index: usize,
    operation: OpId,
    dot: Dot,
    amount: i128,
}

impl State {
    /// The entries of a field without its canceled attempts.
    pub(super) fn effective<'e>(&self, field: &'e [Entry]) -> Cow<'e, [Entry]> {
        let canceled = self.cancellations(field);
        if canceled.is_empty() {
            return Cow::Borrowed(field);
        }
        let remains = |(index, entry): (usize, &Entry)| {
            let mut own = canceled.iter().filter(|canceled| canceled.index == index);
            let Item::Share { since, total } = entry.item else { return own.next().is_none().then(|| entry.clone()) };
            let total = own.clone().fold(total, |total, canceled| total.saturating_sub(canceled.amount));
            // A removed field must not reappear with the value 0.
            let is_gone = total == entry.latest_reset(field).1 && own.any(|canceled| canceled.dot == entry.dot);
            (!is_gone).then(|| Entry { item: Item::Share { since, total }, ..entry.clone() })
        };
        field.iter().enumerate().filter_map(remains).collect()
    }

    fn cancellations(&self, field: &[Entry]) -> Vec<Cancellation> {
        let notes = field.iter().filter_map(|entry| Some((entry.dot, entry.note()?)));
        if notes.clone().next().is_none() {
            return Vec::new();
        }
        let with = |status| notes.clone().filter(move |(_, note)| note.status == status);
        let keys = |status| with(status).map(|(_, note)| (note.operation, note.amount)).collect::<BTreeSet<_>>();
        let (removed, folded) = (keys(Status::Removed), keys(Status::Folded));
        // A busy field has thousands of notes and pending entries, so avoid a separate search for each of them.
        let holds_attempts = |(_, entry): &(usize, &Entry)| entry.note().is_none() && entry.retry().is_none();
        let holders = field.iter().enumerate().filter(holds_attempts);
        let removed_at = |entry: &Entry| if entry.is_member() { 0 } else { entry.latest_reset(field).0 };
        let holders: Vec<_> = holders.map(|(index, entry)| (index, entry, removed_at(entry))).collect();
        let locate = |operation, dot, amount: Option<i128>| {
            let &(index, ..) =
                holders.iter().find(|(_, entry, reset)| entry.includes(dot, amount.is_some(), *reset))?;
            Some(Cancellation { index, operation, dot, amount: amount.unwrap_or(0) })
        };
        let mut canceled = Vec::new();
        for &(operation, amount) in &removed {
            let marks = &self.marks[self.marks.partition_point(|mark| mark.operation < operation)..];
            let marks = marks.iter().take_while(|mark| mark.operation == operation);
            canceled.extend(marks.filter_map(|mark| locate(operation, mark.dot, amount)));
        }
        let mut counted = BTreeSet::new();
        let has_duplicates = folded.len() < with(Status::Folded).count();
        for (dot, note) in with(Status::Applied).filter(|(_, note)| note.amount.is_none()).chain(with(Status::Folded)) {
            // A first attempt supersedes its retries, except for a put: two puts may have overwritten each other's
            // attempts.
            let is_put = note.amount.is_none() && field[0].field.kind == Kind::Map;
            // Of writers that have folded the same retry concurrently, the first counts it.
            let is_duplicate =
                has_duplicates && note.status == Status::Folded && !counted.insert((note.operation, note.amount));
            if is_duplicate
                || removed.contains(&(note.operation, note.amount))
                || !is_put && self.has_mark(note.operation)
            {
                canceled.extend(locate(note.operation, dot, note.amount));
            }
        }
        for (index, entry) in field.iter().enumerate() {
            if let Item::Pending { operation, amount } = entry.item
                && [&removed, &folded].iter().any(|keys| keys.contains(&(operation, Some(amount))))
            {
                canceled.push(Cancellation { index, operation, dot: entry.dot, amount });
            }
        }
        canceled
    }

    /// Drops canceled entries, except shares. A member stays while its writer has an older entry of it, because a replica
    /// that has evicted the mark may drop that one in its favor.
    pub(super) fn drop_canceled(&mut self) {
        let mut dropped = BTreeSet::new();
        for field in self.by_field() {
            for Cancellation { index, dot, .. } in self.cancellations(field) {
                let has_older = field[..index].iter().any(|other| other.is_member() && other.dot.writer == dot.writer);
                if !has_older && !matches!(field[index].item, Item::Share { .. }) {
                    dropped.insert(field[index].clone());
                }
            }
        }
        self.entries.retain(|entry| !dropped.contains(entry));
    }

    /// Drops the entries of a member that precede one of the same writer which can no longer be canceled. A removal that
    /// sees that one has seen them, too.
    pub(super) fn drop_duplicates(&mut self) {
        if self.duplicates().0 == 0 {
            return;
        }
        let retries = self.entries.iter().filter(|entry| entry.note().is_some()).map(|entry| entry.dot);
        let in_doubt: BTreeSet<Dot> = self.marks.iter().map(|mark| mark.dot).chain(retries).collect();
        let mut is_kept = Vec::with_capacity(self.entries.len());
        for own in self.entries.chunk_by(|one, next| one.dot.writer == next.dot.writer && one.field == next.field) {
            let certain = own.iter().rposition(|entry| entry.is_member() && !in_doubt.contains(&entry.dot));
            is_kept.extend(own.iter().enumerate().map(|(index, entry)| !entry.is_member() || Some(index) >= certain));
        }
        let mut is_kept = is_kept.into_iter();
        self.entries.retain(|_| is_kept.next() == Some(true));
    }

    /// The number of entries that repeat a member, and the number of members.
    pub(super) fn duplicates(&self) -> (usize, usize) {
        let members = self.by_field().filter(|field| field.iter().any(Entry::is_member)).count();
        (self.entries.iter().filter(|entry| entry.is_member()).count() - members, members)
    }

    /// The operations whose marks and notes are part of the value, and so must not be evicted.
    pub(super) fn canceling_operations(&self) -> BTreeSet<OpId> {
        self.by_field().flat_map(|field| self.cancellations(field)).map(|canceled| canceled.operation).collect()
    }

    pub(super) fn noted_operations(&self) -> BTreeSet<OpId> {
        self.entries.iter().filter_map(Entry::note).map(|note| note.operation).collect()
    }

    /// The same value in the first format, which clients decode, and without the entries that only joins need.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        let mut entries = Vec::with_capacity(self.entries.len());
        for field in self.by_field().map(|field| self.effective(field)) {
            let member = field.iter().rfind(|entry| entry.is_member());
            entries.extend(member.map(|entry| Entry { item: Item::Member, ..entry.clone() }));
            let is_shown = |entry: &&Entry| match entry.item {
                Item::Register { .. } | Item::Share { .. } | Item::Pending { .. } => true,
                Item::Reset { .. } => entry.is_active_reset(&field),
                Item::Member | Item::MergedMember | Item::Note(_) => false,
            };
            entries.extend(field.iter().filter(is_shown).cloned());
        }
        Self { entries, seen: self.seen.clone(), marks: self.marks.clone(), retired: 0, origins: Vec::new(), ..*self }
    }
}

impl Entry {
    pub(super) fn note(&self) -> Option<Note> {
        if let Item::Note(note) = self.item { Some(note) } else { None }
    }

    pub(super) fn is_member(&self) -> bool {
        matches!(self.item, Item::Member | Item::MergedMember)
    }

    /// Whether it holds the amount, or else the member or register, that was added to its field at this dot. A share
    /// was last removed at the counter `reset`.
    fn includes(&self, dot: Dot, is_amount: bool, reset: u64) -> bool {
        match self.item {
            Item::Member | Item::Register { .. } => !is_amount && self.dot == dot,
            Item::Share { since, .. } => {
                (is_amount && self.dot.writer == dot.writer && (since..=self.dot.seq).contains(&dot.seq))
                    && reset < dot.seq
            }
            Item::MergedMember | Item::Pending { .. } | Item::Reset { .. } | Item::Note(_) => false,
        }
    }
}
