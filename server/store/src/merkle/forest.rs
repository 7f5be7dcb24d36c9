//! A shard's in-memory Merkle trees, one per partition, and their pending work: nodes to write to disk, and ranges to
//! recompute from the records. Only the shard's writer changes them, after each commit and before acknowledging it.

use std::collections::{BTreeSet, VecDeque};

use dynamo::{
    ident::StoreKey,
    merkle::{Change, KeyCountMismatch, MerkleTree, TreeEvent},
    peer::{TreeAnswer, TreePath, TreeQuery, TreeSum},
};
use rustc_hash::FxHashMap;

pub(crate) const FIRST_POSITION: u64 = 1;

/// Identifies a partition by its prefix length in bits and its prefix.
pub(crate) type PartitionId = (u8, u32);

pub(crate) type TreeRange = (PartitionId, TreePath);

#[derive(Debug, Default)]
pub(crate) struct Forest {
    /// The shard's position: the sequence number of the last change that the trees include.
    position: u64,
    /// The prefix lengths of the shard's partitions. There is only one, unless the number of partitions is being
    /// doubled.
    bits: BTreeSet<u8>,
    trees: FxHashMap<PartitionId, MerkleTree>,
    /// Nodes that differ from their on-disk copies, oldest first, each with the position of the first change that its
    /// copy lacks.
    stale: VecDeque<(u64, TreeRange)>,
    /// Ranges whose records must be listed and counted.
    uncounted: BTreeSet<TreeRange>,
    /// Exclusive lower bound on the positions in the change log, so that searches skip deleted entries.
    log_start: u64,
}

/// Encoded nodes, to be stored in one transaction.
#[derive(Debug, Default)]
pub(crate) struct Checkpoint {
    pub(crate) nodes: Vec<(TreePath, Vec<u8>)>,
    ranges: Vec<(u64, TreeRange)>,
    /// The first change that the log must still hold once these nodes are stored.
    pub(crate) needed: u64,
    /// The new lower bound on the positions in the log once these nodes are stored.
    pub(crate) log_start: u64,
}

impl Forest {
    /// Creates empty trees that will receive the changes after `position`.
    pub(crate) fn at(position: u64) -> Self {
        Self { position, ..Self::default() }
    }

    /// The position that the trees correspond to.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Makes sure that a partition has a tree.
    pub(crate) fn ensure_tree(&mut self, (bits, prefix): PartitionId) {
        self.bits.insert(bits);
        self.trees.entry((bits, prefix)).or_insert_with(|| MerkleTree::new(prefix, bits));
    }

    /// Adds a tree that was read from disk; the changes since its nodes were stored are still to be applied.
    pub(crate) fn restore_tree(&mut self, partition: PartitionId, tree: MerkleTree) {
        self.bits.insert(partition.0);
        self.trees.insert(partition, tree);
    }

    /// Replaces a tree by a rebuilt one: its stored copy must not be used, whatever position it claims.
    pub(crate) fn replace_tree(&mut self, partition: PartitionId, tree: MerkleTree) {
        self.stale.retain(|(_, (stale, _))| *stale != partition);
        self.uncounted.retain(|(uncounted, _)| *uncounted != partition);
        self.stale.push_front((FIRST_POSITION, (partition, tree.path())));
        self.restore_tree(partition, tree);
    }

    /// Adds the tree of a new partition, built from all its records.
    pub(crate) fn insert_tree(&mut self, partition: PartitionId, tree: MerkleTree) {
        let crowded = tree.crowded();
        self.replace_tree(partition, tree);
        self.uncounted.extend(crowded.into_iter().map(|range| (partition, range)));
    }

    /// Removes the tree of a partition.
    pub(crate) fn remove_tree(&mut self, partition: PartitionId) {
        self.stale.retain(|(_, (stale, _))| *stale != partition);
        self.uncounted.retain(|(uncounted, _)| *uncounted != partition);
        self.trees.remove(&partition);
        self.bits = self.trees.keys().map(|(bits, _)| *bits).collect();
    }

    /// Sets the position without the changes up to it, which are lost.
    pub(crate) fn skip_to(&mut self, position: u64) {
        self.position = position;
    }

    /// Applies changes that were just committed.
    pub(crate) fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            self.apply_at(self.position + 1, change);
        }
    }

    /// Applies the change at a position.
    pub(crate) fn apply_at(&mut self, position: u64, change: &Change) {
        self.position = position;
        let (stale, uncounted) = (&mut self.stale, &mut self.uncounted);
        for bits in &self.bits {
            let partition = (*bits, prefix_of(change.at, *bits));
            if let Some(tree) = self.trees.get_mut(&partition) {
                tree.apply(change, position, &mut |notice| note(stale, uncounted, partition, position, notice));
            }
        }
    }

    /// To be called after a replay: finds the ranges that must be counted, and drops copies that contradict each other.
    pub(crate) fn finish_replay(&mut self) {
        let position = self.position + 1;
        for (partition, tree) in &mut self.trees {
            let (stale, uncounted) = (&mut self.stale, &mut self.uncounted);
            tree.prune(&mut |notice| note(stale, uncounted, *partition, position, notice));
            uncounted.extend(tree.crowded().into_iter().map(|range| (*partition, range)));
        }
    }

    /// The next range to count.
    pub(crate) fn uncounted(&self) -> Option<TreeRange> {
        self.uncounted.first().copied()
    }

    /// Whether the sum of a range is reliable.
    pub(crate) fn is_counted(&self, range: &TreeRange) -> bool {
        !self.uncounted.contains(range)
    }

    /// Sets a range to the sum of all its keys, as of the trees' position.
    pub(crate) fn recount(
        &mut self,
        range: &TreeRange,
        keys: &[(StoreKey, Option<u128>)],
    ) -> Result<(), KeyCountMismatch> {
        let (partition, path) = range;
        self.uncounted.remove(range);
        let (stale, uncounted) = (&mut self.stale, &mut self.uncounted);
        // The log has no entry for this correction: the stored copy is outdated only from the next change on.
        let position = self.position + 1;
        let Some(tree) = self.trees.get_mut(partition) else { return Ok(()) };
        tree.recount(path, keys, self.position, &mut |notice| note(stale, uncounted, *partition, position, notice))
    }

    /// The nodes to store next, the longest outdated first. None while ranges wait to be counted: a stored copy must be
    /// right at the position it claims.
    pub(crate) fn checkpoint(&self, nodes_max: usize) -> Checkpoint {
        let mut checkpoint = Checkpoint { needed: self.position + 1, ..Checkpoint::default() };
        if !self.uncounted.is_empty() {
            checkpoint.needed = 0;
            return checkpoint;
        }
        for (since, (partition, path)) in &self.stale {
            if checkpoint.nodes.len() == nodes_max {
                checkpoint.needed = *since;
                break;
            }
            if let Some(bytes) = self.trees.get(partition).and_then(|tree| tree.encode(path, self.position)) {
                checkpoint.nodes.push((*path, bytes));
            }
            checkpoint.ranges.push((*since, (*partition, *path)));
        }
        checkpoint
    }

    /// To be called when a checkpoint is durable and nothing was applied since it was made.
    pub(crate) fn stored(&mut self, checkpoint: &Checkpoint) {
        self.log_start = self.log_start.max(checkpoint.log_start);
        for range in &checkpoint.ranges {
            debug_assert_eq!(self.stale.front(), Some(range));
            self.stale.pop_front();
            let (_, (partition, path)) = range;
            if let Some(tree) = self.trees.get_mut(partition) {
                tree.stored(path);
            }
        }
    }

    pub(crate) fn log_start(&self) -> u64 {
        self.log_start
    }

    /// How many nodes differ from their stored copies.
    pub(crate) fn stale(&self) -> usize {
        self.stale.len()
    }

    /// The number and sum of a partition's records.
    pub(crate) fn total(&self, partition: PartitionId) -> Option<TreeSum> {
        self.trees.get(&partition).map(MerkleTree::total)
    }

    /// The number of all records.
    pub(crate) fn records(&self) -> u64 {
        self.trees.values().map(|tree| tree.total().count).sum()
    }

    /// The smallest range with a node that contains ids with these first 64 bits, and its sum.
    pub(crate) fn leaf(&self, partition: PartitionId, at: u64) -> Option<(TreePath, TreeSum)> {
        self.trees.get(&partition).map(|tree| tree.leaf(at))
    }

    /// The answer to a question, if it follows from the nodes in memory.
    pub(crate) fn answer(&self, partition: PartitionId, path: &TreePath, ask: TreeQuery) -> Option<TreeAnswer> {
        self.trees.get(&partition)?.answer(path, ask)
    }

    /// Approximate memory of all trees.
    pub(crate) fn memory_bytes(&self) -> usize {
        let around = self.trees.len() * size_of::<(PartitionId, MerkleTree)>();
        around + self.trees.values().map(MerkleTree::memory_bytes).sum::<usize>()
    }
}

fn note(
    stale: &mut VecDeque<(u64, TreeRange)>,
    uncounted: &mut BTreeSet<TreeRange>,
    partition: PartitionId,
    position: u64,
    notice: TreeEvent,
) {
    match notice {
        TreeEvent::NodeChanged(path) => stale.push_back((position, (partition, path))),
        TreeEvent::TooManyKeys(path) | TreeEvent::SumUnknown(path) => drop(uncounted.insert((partition, path))),
    }
}

/// The prefix of length `bits` of an id that is given by its first 64 bits.
pub(super) fn prefix_of(at: u64, bits: u8) -> u32 {
    at.checked_shr(64 - u32::from(bits)).map_or(0, |prefix| prefix as u32)
}
