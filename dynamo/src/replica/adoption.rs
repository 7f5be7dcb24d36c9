//! Updates a node's partition metadata to match new layouts (`docs/design/membership.md`, "Rebalancing"). Each stored
//! partition has a metadata *row*, which includes its *view*: the range of its configurations that are active.
//!
//! A partition that a layout assigns to this node gets a row, but the node counts toward none of its quorums until the
//! *view fence* is set, that is, until the owners have stored a view that includes the new configuration. A partition
//! that moves away keeps its row. When the number of partitions doubles, rows are split.
//!
//! Only facts that a layout proves are taken from it: which configurations this node belongs to, and that those older
//! than the oldest one it lists for a partition are retired. A layout never proves that a newer configuration is
//! active. Only a view fence does.

use core::ops::RangeInclusive;

use alloc::vec::Vec;

use super::{PartitionCounts, PartitionId, PartitionRow, Replica, Rows, WriteBatch};
use crate::{
    ident::StoreKey,
    layout::{NodeIndex, View},
    peer::TreePath,
    ring::Ring,
};

/// The ring that a node's rows, or those of one of its store's shards, must match.
#[derive(Clone, Debug)]
pub struct Adoption {
    pub ring: Ring,
    pub me: NodeIndex,
    /// The shard's key range; all keys if the store has a single shard.
    pub keys: RangeInclusive<StoreKey>,
}

impl Adoption {
    /// For a store with one shard.
    pub fn new(ring: Ring, me: NodeIndex) -> Self {
        Self { ring, me, keys: StoreKey([0; 32])..=StoreKey([0xff; 32]) }
    }

    /// The partitions whose rows do not match the ring yet, given all existing rows: first the larger partitions that
    /// must be split, then those whose row must be created or changed.
    ///
    /// Most partitions of a large ring are irrelevant to a given node. So apart from those with a row, this examines
    /// only moving partitions and those that the newest layout assigns to the node.
    pub fn due(&self, rows: &[PartitionRow]) -> Vec<PartitionId> {
        let bits = self.ring.newest().partition_bits;
        let parents = rows.iter().map(|row| (row.view.bits, row.view.prefix)).filter(|(of, _)| *of < bits);
        let mut due: Vec<PartitionId> = parents.collect();
        let children = in_order(due.iter().flat_map(|parent| self.children(*parent)));
        let mut known: Vec<&PartitionRow> = rows.iter().filter(|row| row.view.bits == bits).collect();
        known.sort_unstable_by_key(|row| row.view.prefix);
        let row_of = |prefix: u32| known.binary_search_by_key(&prefix, |row| row.view.prefix).ok().map(|at| known[at]);
        let held = known.iter().map(|row| row.view.prefix);
        let concerned = in_order(held.chain(self.owned()).chain(self.moving()).chain(children.iter().copied()));
        // The row of a child is not known before the split.
        let is_due =
            |prefix: &u32| children.binary_search(prefix).is_ok() || self.followed(*prefix, row_of(*prefix)).is_some();
        due.extend(concerned.into_iter().filter(is_due).map(|prefix| (bits, prefix)));
        due
    }

    fn owned(&self) -> impl Iterator<Item = u32> + '_ {
        let newest = self.ring.newest();
        self.partitions(newest.partition_bits)
            .filter(|partition| newest.owners(*partition).any(|owner| owner == self.me))
    }

    /// The partitions that are moving, and may therefore have several active configurations.
    fn moving(&self) -> impl Iterator<Item = u32> + '_ {
        let newest = self.ring.newest();
        let (runs, mine) = (newest.spans.runs(), self.partitions(newest.partition_bits));
        let ends = runs.iter().skip(1).map(|run| run.first).chain([newest.partitions()]);
        let moving = runs.iter().zip(ends).filter(|(run, _)| !run.span.is_stable());
        moving.flat_map(move |(run, end)| run.first.max(*mine.start())..end.min(mine.end().saturating_add(1)))
    }

    /// The partitions of the newest layout that a larger one is split into, limited to those in the shard.
    fn children(&self, (bits, prefix): PartitionId) -> RangeInclusive<u32> {
        let all = TreePath::of_partition(prefix, bits);
        let (first, last) = (all.first_key().max(*self.keys.start()), all.last_key().min(*self.keys.end()));
        let bits = self.ring.newest().partition_bits;
        first.id().prefix(bits)..=last.id().prefix(bits)
    }

    /// The row that a partition must have, if it differs from the present one.
    fn followed(&self, prefix: u32, row: Option<&PartitionRow>) -> Option<PartitionRow> {
        let oldest = self.ring.newest().view(prefix);
        let owned = self.newest_owned(&oldest);
        let Some(row) = row else {
            let learner = PartitionRow { owned, ..PartitionRow::new(oldest) };
            return (owned >= oldest.lo).then_some(learner);
        };
        let mut followed = PartitionRow { view: row.view.join(&oldest), owned: row.owned.max(owned), ..*row };
        if row.is_moved && owned >= followed.view.lo {
            // The partition returns to this node, which has deleted its data and is no longer complete.
            (followed.is_moved, followed.full_epoch, followed.copied) = (false, 0, 0);
        }
        (followed != *row).then_some(followed)
    }

    /// The newest known configuration of a partition that this node belongs to; 0 for none.
    fn newest_owned(&self, view: &View) -> u64 {
        let id = view.first_key().id();
        let named = self.ring.layouts().rev().find_map(|layout| {
            let partition = layout.partition(&id);
            let is_mine = layout.owners(partition).any(|owner| owner == self.me);
            is_mine.then(|| layout.spans.of(partition).since)
        });
        named.unwrap_or(0)
    }

    /// The partitions of the shard, for a number of prefix bits.
    fn partitions(&self, bits: u8) -> RangeInclusive<u32> {
        self.keys.start().id().prefix(bits)..=self.keys.end().id().prefix(bits)
    }
}

/// Sorts prefixes and removes duplicates.
fn in_order(prefixes: impl Iterator<Item = u32>) -> Vec<u32> {
    let mut prefixes: Vec<u32> = prefixes.collect();
    prefixes.sort_unstable();
    prefixes.dedup();
    prefixes
}

impl WriteBatch<'_> {
    /// Updates the rows that are due ([`Adoption::due`]), before anything else is done in the transaction. `false` if a
    /// partition to be split has another number of records than its row says: some are lost, and the transaction must
    /// be aborted.
    ///
    /// A split reads the headers of all records of the partition once, some millions a second, during which nothing is
    /// written.
    pub fn adopt<R: Rows>(&mut self, rows: &mut R, adoption: &Adoption, due: &[PartitionId]) -> Result<bool, R::Error> {
        let bits = adoption.ring.newest().partition_bits;
        for &partition in due.iter().filter(|(of, _)| *of < bits) {
            if !self.split(rows, partition, adoption)? {
                return Ok(false);
            }
        }
        for &partition in due.iter().filter(|(of, _)| *of == bits) {
            let row = self.guard.replica.row(rows, partition)?.copied();
            if let Some(followed) = adoption.followed(partition.1, row.as_ref()) {
                if row.is_none_or(|row| row.is_moved != followed.is_moved) {
                    self.guard.replica.actors.retire(partition);
                }
                self.put(partition, followed);
            }
        }
        Ok(true)
    }

    /// Replaces a row by those of its children. They inherit its view, count their own records, and mint under new
    /// actors.
    fn split<R: Rows>(&mut self, rows: &mut R, parent: PartitionId, adoption: &Adoption) -> Result<bool, R::Error> {
        let Some(row) = self.guard.replica.row(rows, parent)?.copied() else { return Ok(true) };
        let bits = adoption.ring.newest().partition_bits;
        self.guard.replica.forget(parent);
        rows.drop_partition(parent.1, parent.0)?;
        let mut children = Vec::new();
        let mut total = PartitionCounts::default();
        for prefix in adoption.children(parent) {
            let planted = rows.create_tree(prefix, bits)?;
            let PartitionCounts { records, deleted, sum } = planted.counted;
            total.records += records;
            total.deleted += deleted;
            total.sum = total.sum.wrapping_add(sum);
            let view = View { prefix, bits, ..row.view };
            children.push(PartitionRow { view, last: None, records, deleted, sum, inexact: planted.unreadable, ..row });
        }
        // The headers were not verified: if one is damaged, the sums do not match, and are recomputed later from the
        // whole records.
        let adds_up = (total.deleted, total.sum) == (row.deleted, row.sum);
        let is_unsure = row.inexact > 0 || !adds_up;
        for mut child in children {
            child.inexact = child.inexact.max(u64::from(is_unsure));
            self.put((bits, child.view.prefix), child);
        }
        Ok(total.records == row.records)
    }

    fn put(&mut self, partition: PartitionId, row: PartitionRow) {
        self.guard.changed.insert(partition);
        self.guard.replica.partitions.insert(partition, row);
    }
}

impl Replica {
    pub(super) fn forget(&mut self, partition: PartitionId) {
        self.actors.retire(partition);
        self.partitions.remove(&partition);
    }
}

#[cfg(test)]
mod tests {
    use alloc::{sync::Arc, vec::Vec};

    use proptest::{collection::vec as list, prelude::*};

    use super::{super::PartitionRow, Adoption};
    use crate::{
        ident::StoreKey,
        layout::{
            Layout, NodeIndex, View,
            spans::{Span, Spans},
        },
        ring::Ring,
    };

    const BITS: u8 = 4;

    /// The next layout: for each partition, whether it gets other owners, of four, and whether the older ones are
    /// retired.
    fn next(old: &Layout, changes: &[(bool, u16, bool)]) -> Layout {
        let (mut slots, mut spans, epoch) = (old.slots.clone(), Vec::new(), old.epoch + 1);
        for (at, (changes, first, settles)) in changes.iter().enumerate() {
            let span = old.spans.of(at as u32);
            let oldest = if *settles { span.since } else { span.oldest };
            spans.push(Span { since: if *changes { epoch } else { span.since }, oldest });
            if *changes {
                // Another set of two neighbours in a circle of four than the one before.
                let first = (slots[2 * at] + 1 + first % 3) % 4;
                slots[2 * at..2 * at + 2].copy_from_slice(&[first, (first + 1) % 4]);
            }
        }
        Layout { epoch, parent_hash: old.hash(), slots, spans: Spans::from_partitions(spans), ..old.clone() }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn all_that_is_due_is_found_without_looking_at_every_partition(
            changes in list(list(any::<(bool, u16, bool)>(), 1 << BITS), 0..4),
            held in list(proptest::option::of((1..5_u64, 0..3_u64, 0..5_u64, any::<bool>())), 1 << BITS),
            forgotten in 0..3_u64,
            is_half in any::<bool>(),
        ) {
            let mut ring = Ring::new(Arc::new(Layout::round_robin(4, BITS, 2)));
            for changes in &changes {
                ring.push(Arc::new(next(ring.newest(), changes))).unwrap();
            }
            ring.forget_before(ring.oldest_wanted().min(forgotten));
            let row = |(prefix, held): (u32, &Option<(u64, u64, u64, bool)>)| {
                let (lo, more, owned, is_moved) = (*held)?;
                let view = View { prefix, bits: BITS, lo, hi: lo + more };
                Some(PartitionRow { owned, is_moved, ..PartitionRow::new(view) })
            };
            let half = StoreKey([0; 32])..=StoreKey([0x7f; 32]);
            let adoption = Adoption::new(ring, NodeIndex(0));
            let adoption = if is_half { Adoption { keys: half, ..adoption } } else { adoption };
            let meant = adoption.partitions(BITS);
            let rows: Vec<PartitionRow> = (0..).zip(&held).filter_map(row).filter(|row| meant.contains(&row.view.prefix)).collect();
            let row_of = |prefix: u32| rows.iter().find(|row| row.view.prefix == prefix);
            let is_due = |prefix: &u32| adoption.followed(*prefix, row_of(*prefix)).is_some();
            let expected: Vec<(u8, u32)> = meant.clone().filter(is_due).map(|prefix| (BITS, prefix)).collect();
            prop_assert_eq!(adoption.due(&rows), expected);
        }
    }

    #[test]
    fn a_partition_that_came_and_went_unseen_is_due_until_its_older_owners_are_retired() {
        // The owners of partition 2 are 2 and 3, then 3 and 0, then 1 and 2.
        let moves = |more: u16| (0..1 << BITS).map(|at| (at == 2, more, false)).collect::<Vec<_>>();
        let mut ring = Ring::new(Arc::new(Layout::round_robin(4, BITS, 2)));
        for more in [0, 1] {
            ring.push(Arc::new(next(ring.newest(), &moves(more)))).unwrap();
        }
        let is_due = |ring: &Ring| Adoption::new(ring.clone(), NodeIndex(0)).due(&[]).contains(&(BITS, 2));
        assert!(is_due(&ring));
        ring.push(Arc::new(next(ring.newest(), &[(false, 0, true); 1 << BITS]))).unwrap();
        assert!(!is_due(&ring));
    }
}
