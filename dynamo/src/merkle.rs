//! Merkle trees (paper, section 4.7). A replica has one for each partition, so that two owners can find their
//! differences by comparing hashes instead of keys.
//!
//! Each record is represented by a hash of its key and its digest, which covers its versions and causal context. The
//! hash of a range is the *sum* of these hashes. Unlike a hash of hashes, it can be updated by adding and subtracting,
//! in any order, without reading neighboring records. A tree node holds the sums of 256 ranges, one for each value of
//! the next byte of the key's hash. The root is always in memory. A range gets its own node when it has more keys than
//! one short scan reads; whatever is not in memory is computed from the keys ([`answer_of`]).
//!
//! Trees use neither the store nor the network: they are updated with the changes that the replica reports
//! ([`crate::replica::Rows::changed`]). [`crate::exchange`] compares them.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    bug::{self, Bug},
    ident::StoreKey,
    peer::{TreePath, TreeSum},
    replica::RecordOutline,
};

mod answer;
mod codec;
mod path;
mod sketch;

pub use answer::{KEYS_MAX, Listing, UNREADABLE, answer_of, check};
pub use codec::{NODE_BYTES, NodeError};
pub use sketch::{CELLS_MAX, Sketch};

/// The number of child ranges of a node: one for each value of a byte.
pub const FANOUT: usize = 256;

/// A range with more keys gets its own node. This is what one chunk of a scan reads, so a range without a node can
/// always be listed at once; a node then costs 3 to 12 bytes for each of its keys, and less the more there are.
pub const LEAF_KEYS_MAX: u32 = 1_000;

/// The hash that represents a record in a tree.
pub fn term(store_key: &StoreKey, digest: u128) -> u64 {
    let mut bytes = [0; 48];
    bytes[..32].copy_from_slice(&store_key.0);
    if !bug::is_on(Bug::TreeIgnoresVersions) {
        bytes[32..].copy_from_slice(&digest.to_le_bytes());
    }
    xxh3_64(&bytes)
}

/// The effect of one write on a tree. It is small and omits the key, because every write appends one to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The first 64 bits of the key's identifier.
    pub at: u64,
    /// The change of the number of records: 1, 0 or −1.
    pub count: i8,
    /// The change of the sum. `None` if it is unknown, because the old record was unreadable: the range must be
    /// recounted.
    pub sum: Option<u64>,
}

impl Change {
    /// The change from a record with the digest `before` to one with the digest `after`.
    pub fn of(store_key: &StoreKey, before: Option<u128>, after: Option<u128>) -> Self {
        let term = |digest: Option<u128>| digest.map_or(0, |digest| term(store_key, digest));
        let count = i8::from(after.is_some()) - i8::from(before.is_some());
        Self { at: store_key.first_bits(), count, sum: Some(term(after).wrapping_sub(term(before))) }
    }

    /// The change for a record that exists when the tree is created. An unreadable one counts as a record and adds
    /// nothing to the sum.
    pub fn planted(listed: &RecordOutline) -> Self {
        let digest = listed.outline.map(|(digest, _)| digest);
        let change = Self::of(&listed.store_key, None, Some(digest.unwrap_or(0)));
        Self { sum: if digest.is_some() { change.sum } else { Some(0) }, ..change }
    }

    /// The change from an unreadable record to one with the digest `after`, or to none.
    pub fn of_unknown(store_key: &StoreKey, after: Option<u128>) -> Self {
        Self { at: store_key.first_bits(), count: i8::from(after.is_some()) - 1, sum: None }
    }
}

/// An action that the tree's owner must take for a range after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeEvent {
    /// The node of this range has started to differ from its stored copy: store it.
    NodeChanged(TreePath),
    /// The range has outgrown a leaf: list its keys and call [`MerkleTree::recount`].
    TooManyKeys(TreePath),
    /// The sum of the range is unknown: list it and call [`MerkleTree::recount`].
    SumUnknown(TreePath),
}

/// A range has another number of keys than the tree has counted: records are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyCountMismatch {
    pub counted: u64,
    pub found: u64,
}

#[derive(Clone, Debug)]
pub struct MerkleTree {
    path: TreePath,
    root: Node,
}

#[derive(Clone, Debug)]
struct Node {
    counts: Box<[u32; FANOUT]>,
    sums: Box<[u64; FANOUT]>,
    /// The nodes of those child ranges that have one.
    below: BTreeMap<u8, Self>,
    /// When the node was created, it included all changes up to this position of the log.
    since: u64,
    /// Whether it differs from its stored copy.
    is_stale: bool,
}

impl MerkleTree {
    pub fn new(prefix: u32, bits: u8) -> Self {
        Self { path: TreePath::of_partition(prefix, bits), root: Node::new(0) }
    }

    pub fn path(&self) -> TreePath {
        self.path
    }

    /// Applies the change at a position of the log. Nodes that already included it when they were stored are not
    /// changed.
    pub fn apply(&mut self, change: &Change, position: u64, notice: &mut impl FnMut(TreeEvent)) {
        let (mut node, mut path) = (&mut self.root, self.path);
        loop {
            let part = path.part_of(change.at);
            let slot = usize::from(part);
            let is_news = position > node.since;
            if is_news {
                node.counts[slot] = node.counts[slot].wrapping_add_signed(i32::from(change.count));
                node.sums[slot] = node.sums[slot].wrapping_add(change.sum.unwrap_or(0));
                node.stale(path, notice);
            }
            let is_split = node.below.contains_key(&part);
            let count = node.counts[slot];
            let Some(child) = path.child(part) else { return };
            if !is_split {
                if change.sum.is_none() {
                    notice(TreeEvent::SumUnknown(child));
                }
                // Reported once, when the range exceeds the limit.
                if is_news && change.count > 0 && is_crowded(&child, count) && !is_crowded(&child, count - 1) {
                    notice(TreeEvent::TooManyKeys(child));
                }
                return;
            }
            let Some(below) = node.below.get_mut(&part) else { return };
            (node, path) = (below, child);
        }
    }

    /// Recomputes the sum of a range from all its keys; unreadable records have no digest. A range with many keys gets
    /// a node. Does nothing if the range already has a node, or if its parent no longer has one.
    pub fn recount(
        &mut self,
        range: &TreePath,
        keys: &[(StoreKey, Option<u128>)],
        position: u64,
        notice: &mut impl FnMut(TreeEvent),
    ) -> Result<(), KeyCountMismatch> {
        let Some((parent, part)) = range.parent() else { return Ok(()) };
        let slot = usize::from(part);
        let Some((known, old)) = self
            .node(&parent)
            .filter(|node| !node.below.contains_key(&part))
            .map(|node| (node.counts[slot], node.sums[slot]))
        else {
            return Ok(());
        };
        if known as usize != keys.len() {
            return Err(KeyCountMismatch { counted: u64::from(known), found: keys.len() as u64 });
        }
        let sum = keys
            .iter()
            .fold(0_u64, |sum, (key, digest)| sum.wrapping_add(digest.map_or(0, |digest| term(key, digest))));
        let change = Change { at: range.prefix, count: 0, sum: Some(sum.wrapping_sub(old)) };
        self.adjust(&change, range.bits, notice);
        if is_crowded(range, known) {
            let mut node = Node::new(position);
            for (key, digest) in keys {
                let slot = usize::from(range.part_of(key.first_bits()));
                node.counts[slot] += 1;
                node.sums[slot] = node.sums[slot].wrapping_add(digest.map_or(0, |digest| term(key, digest)));
            }
            node.stale(*range, notice);
            let mut parts = Vec::new();
            node.crowded(*range, &mut parts);
            parts.into_iter().for_each(|part| notice(TreeEvent::TooManyKeys(part)));
            if let Some(parent) = self.node_mut(&parent) {
                parent.below.insert(part, node);
            }
        }
        Ok(())
    }

    /// The ranges without a node that have too many keys for that.
    pub fn crowded(&self) -> Vec<TreePath> {
        let mut found = Vec::new();
        self.root.crowded(self.path, &mut found);
        found
    }

    pub fn total(&self) -> TreeSum {
        self.root.total()
    }

    /// The range without a node that contains the identifiers beginning with these 64 bits, and its sum.
    pub fn leaf(&self, at: u64) -> (TreePath, TreeSum) {
        let (mut node, mut path) = (&self.root, self.path);
        loop {
            let part = path.part_of(at);
            let Some(child) = path.child(part) else { return (path, node.total()) };
            match node.below.get(&part) {
                Some(below) => (node, path) = (below, child),
                None => return (child, node.slot(part)),
            }
        }
    }

    /// The range may lie between two levels of the tree, as the partitions of another region do.
    fn sum(&self, range: &TreePath) -> Option<TreeSum> {
        let Some(depth) = range.bits.checked_sub(self.path.bits + 1) else {
            return self.node(range).map(Node::total);
        };
        let parent = TreePath::around(&range.first_key(), self.path.bits + depth / 8 * 8);
        let node = self.node(&parent).filter(|_| parent.child(0).is_some())?;
        let (first, last) = (parent.part_of(range.prefix), parent.part_of(range.last_key().first_bits()));
        let add = |one: TreeSum, other: TreeSum| TreeSum {
            count: one.count + other.count,
            sum: one.sum.wrapping_add(other.sum),
        };
        (first..=last).map(|part| node.slot(part)).reduce(add)
    }

    /// Changes the sums of all ranges that contain one, down to `bits`, without a log entry.
    fn adjust(&mut self, change: &Change, bits: u8, notice: &mut impl FnMut(TreeEvent)) {
        let (mut node, mut path) = (&mut self.root, self.path);
        while path.bits < bits {
            let part = path.part_of(change.at);
            if change.sum != Some(0) {
                node.sums[usize::from(part)] = node.sums[usize::from(part)].wrapping_add(change.sum.unwrap_or(0));
                node.stale(path, notice);
            }
            match (path.child(part), node.below.get_mut(&part)) {
                (Some(child), Some(below)) => (node, path) = (below, child),
                (_, _) => return,
            }
        }
    }

    fn node(&self, range: &TreePath) -> Option<&Node> {
        let (mut node, mut path) = (&self.root, self.path);
        while path.bits < range.bits {
            let part = path.part_of(range.prefix);
            (node, path) = (node.below.get(&part)?, path.child(part)?);
        }
        (path == *range).then_some(node)
    }

    fn node_mut(&mut self, range: &TreePath) -> Option<&mut Node> {
        let (mut node, mut path) = (&mut self.root, self.path);
        while path.bits < range.bits {
            let part = path.part_of(range.prefix);
            (node, path) = (node.below.get_mut(&part)?, path.child(part)?);
        }
        (path == *range).then_some(node)
    }

    pub fn memory_bytes(&self) -> usize {
        self.root.memory_bytes()
    }
}

impl Node {
    fn new(since: u64) -> Self {
        let (counts, sums) = (Box::new([0; FANOUT]), Box::new([0; FANOUT]));
        Self { counts, sums, below: BTreeMap::new(), since, is_stale: false }
    }

    fn stale(&mut self, path: TreePath, notice: &mut impl FnMut(TreeEvent)) {
        if !self.is_stale {
            self.is_stale = true;
            notice(TreeEvent::NodeChanged(path));
        }
    }

    fn slot(&self, part: u8) -> TreeSum {
        TreeSum { count: u64::from(self.counts[usize::from(part)]), sum: self.sums[usize::from(part)] }
    }

    fn slots(&self) -> Vec<TreeSum> {
        (0..=u8::MAX).map(|part| self.slot(part)).collect()
    }

    fn total(&self) -> TreeSum {
        TreeSum {
            count: self.counts.iter().map(|count| u64::from(*count)).sum(),
            sum: self.sums.iter().fold(0, |sum, part| sum.wrapping_add(*part)),
        }
    }

    fn crowded(&self, path: TreePath, found: &mut Vec<TreePath>) {
        for part in 0..=u8::MAX {
            let Some(child) = path.child(part) else { return };
            match self.below.get(&part) {
                Some(below) => below.crowded(child, found),
                None if is_crowded(&child, self.counts[usize::from(part)]) => found.push(child),
                None => {}
            }
        }
    }

    fn memory_bytes(&self) -> usize {
        let own = size_of::<Self>() + size_of::<[u32; FANOUT]>() + size_of::<[u64; FANOUT]>();
        own + self.below.values().map(Self::memory_bytes).sum::<usize>()
    }
}

fn is_crowded(range: &TreePath, keys: u32) -> bool {
    keys > LEAF_KEYS_MAX && range.child(0).is_some()
}

#[cfg(test)]
mod tests;
