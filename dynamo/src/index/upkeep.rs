//! How an owner's entries follow its records. Ordinarily, the entries of a key are exactly those of its record.
//!
//! A strong key needs more. Suppose that A and B have chosen `unpaid`, C is stale, and B accepts `paid` from a proposer
//! that dies. The records of B and C no longer have `unpaid`, yet a get through A and C returns it. So an owner keeps the
//! entries of a replaced value as *leftovers*, until it has taken part in a strong read of the key. After that, this
//! owner's vote no longer matters: either no get can return the replaced value, or a majority has accepted it anew. For the
//! same reason, a new index or owner has to read each key before it *confirms* a partition.

use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};
use core::ops::Bound;

use super::Definition;
use crate::{
    bug::{self, Bug},
    ident::NodeId,
    layout::Layout,
    record,
    ring::Ring,
};

/// The maximum size of the entries in a queue of leftovers. Further ones stay in the index, until a query or a scrub
/// queues them.
const QUEUED_BYTES_MAX: usize = 4 << 20;

/// The memory of a queued leftover besides its entry.
const LEFTOVER_OVERHEAD_BYTES: usize = 80;

/// What to do with one entry. An expiry of 0 means never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryChange {
    Put(u64),
    Remove,
    /// Puts it, unless it is stored with an expiry that [`outlasts`] this one.
    Extend(u64),
    /// Keeps it as it is, and queues it in [`Leftovers`].
    Leave,
}

/// How one record's entries differ from another's.
#[derive(Debug, Default)]
pub struct Changes {
    pub entries: Vec<(Vec<u8>, EntryChange)>,
    /// By how many the record's own entries have grown, and by how many bytes. Leftovers don't count.
    pub growth: (i64, i64),
}

/// An entry that a strong key's record no longer needs, or not for as long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leftover {
    pub definition: Arc<Definition>,
    pub entry: Vec<u8>,
}

/// The leftovers that an owner knows of. It is kept in memory only.
#[derive(Debug, Default)]
pub struct Leftovers {
    /// By the hash of their definition, and their entry.
    waiting: BTreeMap<(u64, Vec<u8>), (Arc<Definition>, Stage)>,
    cleared: BTreeMap<(u64, Vec<u8>), Arc<Definition>>,
    /// The last one that was taken. The next batch continues there, so that unreadable keys hold up no others.
    taken_until: Option<(u64, Vec<u8>)>,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Queued,
    /// A read of its key has begun since it was last left.
    Taken,
}

impl Definition {
    /// What changes when one verified record replaces another. `None` stands for an absent or damaged record.
    pub fn changes(&self, before: Option<&[u8]>, after: Option<&[u8]>) -> Changes {
        if before.zip(after).is_some_and(|(old, new)| record::values(old).eq(record::values(new))) {
            return Changes::default();
        }
        let [mut old, new] =
            [before, after].map(|record| record.map(|it| self.entries_of_record(it)).unwrap_or_default());
        let keeps_old = after.is_some_and(keeps_leftovers) && !bug::is_on(Bug::IndexVoteRemovesEntry);
        let [old_bytes, new_bytes] = [&old, &new].map(|entries| entries.keys().map(Vec::len).sum::<usize>() as i64);
        let (growth, mut changes) = ((new.len() as i64 - old.len() as i64, new_bytes - old_bytes), Vec::new());
        for (entry, expires) in new {
            let change = match old.remove(&entry) {
                Some(former) if former == expires || bug::is_on(Bug::IndexTouchSkipped) => continue,
                _ if !keeps_old => EntryChange::Put(expires),
                Some(former) if outlasts(former, expires) => EntryChange::Leave,
                Some(_) | None => EntryChange::Extend(expires),
            };
            changes.push((entry, change));
        }
        let replaced = if keeps_old { EntryChange::Leave } else { EntryChange::Remove };
        changes.extend(old.into_keys().map(|entry| (entry, replaced)));
        Changes { entries: changes, growth }
    }

    /// What becomes of a leftover that was [cleared](Leftovers::clear), given the key's verified record.
    pub fn settle(&self, entry: &[u8], record: Option<&[u8]>) -> EntryChange {
        let expires = record.and_then(|record| self.entries_of_record(record).remove(entry));
        expires.map_or(EntryChange::Remove, EntryChange::Put)
    }
}

/// Whether a key's entries may exceed those of its verified record. A build or a scrub then only extends entries, and
/// queues the others.
pub fn keeps_leftovers(record: &[u8]) -> bool {
    record::is_register(record)
}

/// Whether an entry with the first expiry lives at least as long as one with the second.
pub fn outlasts(expires: u64, other: u64) -> bool {
    expires == 0 || other != 0 && expires >= other
}

/// Whether a partition that a node has confirmed in an epoch is still confirmed. It is while the node stays an owner and N
/// does not shrink: any majority of such owners is then a majority in every epoch since the last of them has confirmed.
pub fn stays_confirmed(ring: &Ring, me: NodeId, partition: u32, epoch: u64) -> bool {
    let newest = ring.newest();
    if epoch == 0 || epoch >= newest.spans.of(partition).since || bug::is_on(Bug::IndexConfirmedForever) {
        return epoch != 0;
    }
    let id = newest.view(partition).first_key().id();
    let is_kept = |layout: &Layout| {
        let (mut owners, me) = (layout.owners(layout.partition(&id)), layout.index_of(me));
        owners.clone().count() <= newest.owners(partition).count() && owners.any(|owner| Some(owner) == me)
    };
    (epoch..newest.epoch).all(|epoch| ring.layout(epoch).is_some_and(|layout| is_kept(layout)))
}

impl Leftovers {
    /// For [`EntryChange::Leave`], once reads see the new record. A read that has begun earlier may have returned the
    /// replaced value, so it no longer counts.
    pub fn leave(&mut self, leftover: Leftover) {
        if bug::is_on(Bug::IndexConfirmsNewerLeftover) {
            return self.recall(leftover);
        }
        let key = (leftover.definition.hash(), leftover.entry);
        if self.cleared.remove(&key).is_some() || self.waiting.remove(&key).is_some() {
            self.bytes -= key.1.len() + LEFTOVER_OVERHEAD_BYTES;
        }
        self.insert(key, leftover.definition);
    }

    /// Queues a leftover that a query or a scrub has found, unless it is known.
    pub fn recall(&mut self, leftover: Leftover) {
        let key = (leftover.definition.hash(), leftover.entry);
        if !self.cleared.contains_key(&key) && !self.waiting.contains_key(&key) {
            self.insert(key, leftover.definition);
        }
    }

    /// Returns the next leftovers, whose keys the caller then reads. They stay in the queue. Only one batch may be in
    /// flight.
    pub fn take(&mut self, count: usize) -> Vec<Leftover> {
        let from = self.taken_until.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut taken = Vec::new();
        for (key, (definition, stage)) in self.waiting.range_mut((from, Bound::Unbounded)).take(count) {
            *stage = Stage::Taken;
            taken.push(Leftover { definition: Arc::clone(definition), entry: key.1.clone() });
            self.taken_until = (taken.len() == count).then(|| key.clone());
        }
        taken
    }

    /// This node has taken part in a strong read of the leftover's key that began after it was taken.
    pub fn clear(&mut self, leftover: Leftover) {
        let key = (leftover.definition.hash(), leftover.entry);
        if self.waiting.get(&key).is_some_and(|(_, stage)| *stage == Stage::Taken) {
            self.waiting.remove(&key);
            self.cleared.insert(key, leftover.definition);
        }
    }

    /// Removes a cleared leftover from the queue. The caller must [settle](Definition::settle) it before it changes any
    /// record.
    pub fn pop_cleared(&mut self) -> Option<Leftover> {
        let ((_, entry), definition) = self.cleared.pop_first()?;
        self.bytes -= entry.len() + LEFTOVER_OVERHEAD_BYTES;
        Some(Leftover { definition, entry })
    }

    pub fn has_cleared(&self) -> bool {
        !self.cleared.is_empty()
    }

    /// The number of leftovers in the queue.
    pub fn count(&self) -> usize {
        self.waiting.len() + self.cleared.len()
    }

    fn insert(&mut self, key: (u64, Vec<u8>), definition: Arc<Definition>) {
        if self.bytes < QUEUED_BYTES_MAX {
            self.bytes += key.1.len() + LEFTOVER_OVERHEAD_BYTES;
            self.waiting.insert(key, (definition, Stage::Queued));
        }
    }
}
