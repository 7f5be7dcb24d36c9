//! Answers queries to a Merkle tree: from memory, or from a listing of the keys if the range has no tree node.

use alloc::{vec, vec::Vec};

use super::{FANOUT, MerkleTree, term};
use crate::{
    ident::StoreKey,
    operation::{ErrorCode, Failure},
    peer::{TreeAnswer, TreePath, TreeQuery, TreeRequest, TreeSum},
    replica::{PartitionRow, Refusal, check_read},
};

/// The maximum number of keys in one answer: what one chunk of a scan reads.
pub const KEYS_MAX: u32 = 1_000;

/// The placeholder digest of an unreadable record. The record must be listed: otherwise a peer that compares the
/// listings would treat it as absent, and conclude that it has all of this replica's data.
pub const UNREADABLE: u128 = 0;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The first keys of a range with the digests of their records, in order.
    pub keys: Vec<(StoreKey, u128)>,
    pub more: bool,
}

/// Whether an answer that was computed *before* this row was read may be returned to a query.
pub fn check(row: Option<&PartitionRow>, question: &TreeRequest) -> Result<(), Refusal> {
    let TreeRequest { view, path, ask } = question;
    let partition = TreePath::of_partition(view.prefix, view.bits);
    let is_childless = matches!(ask, TreeQuery::Children) && path.child(0).is_none();
    if view.bits > 32 || !partition.is_sound() || !path.is_sound() || !partition.covers(path) || is_childless {
        let message = "the query's range is outside its partition; nothing was compared";
        return Err(Refusal::Failed(Failure::new(ErrorCode::InvalidRequest, message)));
    }
    check_read(row, &path.first_key(), view)
}

/// Answers a query about a range from a listing of its keys. For sums, the listing must be complete. For keys, it must
/// have been made with the requested limit, capped at [`KEYS_MAX`].
pub fn answer_of(path: &TreePath, ask: TreeQuery, mut listing: Listing) -> TreeAnswer {
    let add = |sum: &mut TreeSum, key: &StoreKey, digest: u128| {
        sum.count += 1;
        // As in the tree: an unreadable record counts, and adds nothing to the sum.
        sum.sum = sum.sum.wrapping_add(if digest == UNREADABLE { 0 } else { term(key, digest) });
    };
    match ask {
        TreeQuery::Sum | TreeQuery::Children if listing.more => {
            let message = "the range has too many keys for one response; request smaller ranges or try again later";
            TreeAnswer::Failed(Failure::new(ErrorCode::Overloaded, message))
        }
        TreeQuery::Sum => {
            let mut total = TreeSum::default();
            listing.keys.iter().for_each(|(key, digest)| add(&mut total, key, *digest));
            TreeAnswer::Sum(total)
        }
        TreeQuery::Children => {
            let mut parts = vec![TreeSum::default(); FANOUT];
            for (key, digest) in &listing.keys {
                add(&mut parts[usize::from(path.part_of(key.first_bits()))], key, *digest);
            }
            TreeAnswer::Children(parts)
        }
        TreeQuery::Keys(most) => {
            let most = most.min(KEYS_MAX) as usize;
            let more = listing.more || listing.keys.len() > most;
            listing.keys.truncate(most);
            TreeAnswer::Keys { keys: listing.keys, more }
        }
    }
}

impl MerkleTree {
    /// The answer to a query about a range of this partition, if it is in memory. If not, [`answer_of`] computes it
    /// from the keys.
    pub fn answer(&self, path: &TreePath, ask: TreeQuery) -> Option<TreeAnswer> {
        match ask {
            TreeQuery::Sum => self.sum(path).map(TreeAnswer::Sum),
            TreeQuery::Children => self.node(path).map(|node| TreeAnswer::Children(node.slots())),
            TreeQuery::Keys(_) => None,
        }
    }
}
