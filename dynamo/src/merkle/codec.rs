//! Encodes the nodes of a Merkle tree for storage, so that a restart need not rebuild the tree. Each stored node
//! includes a position in the log of tree changes; a restart replays the changes after it.
//!
//! Format, integers little-endian: `format u8 = 1 | xxh3-128 over the rest, seeded by the range | position u64 | 256 ×
//! { count u32, sum u64 }`.

use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::{FANOUT, MerkleTree, Node, TreeEvent};
use crate::peer::{TreePath, TreeSum};

/// Length of an encoded node: it fits into a page of 4 KiB with the store's overhead.
pub const NODE_BYTES: usize = BODY_AT + 8 + FANOUT * SLOT_BYTES;

const FORMAT: u8 = 1;
const BODY_AT: usize = 17;
const SLOT_BYTES: usize = 12;

/// Why the stored copy of a node can't be used. The tree can be recomputed from the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeError {
    /// Its length or its checksum is wrong, or it belongs to another range.
    Damaged,
    UnknownFormat(u8),
    /// The tree has no node above its range.
    Misplaced,
}

impl MerkleTree {
    /// Encodes the node of a range, which includes all changes up to a position; `None` if the range has no node.
    pub fn encode(&self, range: &TreePath, position: u64) -> Option<Vec<u8>> {
        let node = self.node(range)?;
        let mut bytes = Vec::with_capacity(NODE_BYTES);
        bytes.push(FORMAT);
        bytes.extend_from_slice(&[0; BODY_AT - 1]);
        bytes.extend_from_slice(&position.to_le_bytes());
        for (count, sum) in node.counts.iter().zip(node.sums.iter()) {
            bytes.extend_from_slice(&count.to_le_bytes());
            bytes.extend_from_slice(&sum.to_le_bytes());
        }
        let checksum = checksum(range, &bytes);
        bytes[1..BODY_AT].copy_from_slice(&checksum.to_le_bytes());
        Some(bytes)
    }

    /// Notes that the stored copy of a node is up to date.
    pub fn stored(&mut self, range: &TreePath) {
        if let Some(node) = self.node_mut(range) {
            node.is_stale = false;
        }
    }

    /// Restores a node from its stored copy. Nodes must be restored before those of their child ranges.
    pub fn restore(&mut self, range: &TreePath, bytes: &[u8]) -> Result<(), NodeError> {
        let node = decode(range, bytes)?;
        if *range == self.path {
            self.root = node;
            return Ok(());
        }
        let (parent, part) = range.parent().ok_or(NodeError::Misplaced)?;
        let parent = self.node_mut(&parent).ok_or(NodeError::Misplaced)?;
        parent.below.insert(part, node);
        Ok(())
    }

    /// Removes nodes that contradict their parents. After a restart, a copy may be older or newer than a recount, which
    /// leaves no trace in the log; its range must be recounted.
    pub fn prune(&mut self, notice: &mut impl FnMut(TreeEvent)) {
        self.root.prune(self.path, notice);
    }
}

impl Node {
    fn prune(&mut self, path: TreePath, notice: &mut impl FnMut(TreeEvent)) {
        let (counts, sums) = (&self.counts, &self.sums);
        self.below.retain(|part, node| {
            let (total, slot, Some(child)) = (node.total(), usize::from(*part), path.child(*part)) else {
                return false;
            };
            let agrees = total == TreeSum { count: u64::from(counts[slot]), sum: sums[slot] };
            if agrees {
                node.prune(child, notice);
            } else {
                notice(TreeEvent::SumUnknown(child));
            }
            agrees
        });
    }
}

fn decode(range: &TreePath, bytes: &[u8]) -> Result<Node, NodeError> {
    match bytes.first() {
        Some(&FORMAT) if bytes.len() == NODE_BYTES => {}
        Some(&format) if format != FORMAT => return Err(NodeError::UnknownFormat(format)),
        Some(_) | None => return Err(NodeError::Damaged),
    }
    if bytes[1..BODY_AT] != checksum(range, bytes).to_le_bytes() {
        return Err(NodeError::Damaged);
    }
    let mut node = Node::new(word(&bytes[BODY_AT..]));
    for (slot, bytes) in bytes[BODY_AT + 8..].as_chunks::<SLOT_BYTES>().0.iter().enumerate() {
        let mut count = [0; 4];
        count.copy_from_slice(&bytes[..4]);
        node.counts[slot] = u32::from_le_bytes(count);
        node.sums[slot] = word(&bytes[4..]);
    }
    Ok(node)
}

fn word(bytes: &[u8]) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[..8]);
    u64::from_le_bytes(word)
}

fn checksum(range: &TreePath, bytes: &[u8]) -> u128 {
    xxh3_128_with_seed(&bytes[BODY_AT..], range.prefix ^ u64::from(range.bits))
}
