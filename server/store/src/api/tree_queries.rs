//! Answers anti-entropy queries about the Merkle trees: from the tree nodes in memory, or from the records of a range
//! that has no nodes.

use dynamo::{
    ident::StoreKey,
    merkle::{self, KEYS_MAX},
    operation::{ErrorCode, Failure},
    peer::{TreeAnswer, TreeQuery, TreeRequest},
    replica::Refusal,
};

use super::store::Store;
use crate::{
    format::partitioning::{partition_id, row_of, shard_of},
    merkle::listing::list_all,
    shard::state::Shard,
};

/// The most records that are read to compute the hash of a range that should have a tree node but has none yet.
const SUM_KEYS_MAX: usize = 16 * KEYS_MAX as usize;

impl Store {
    /// Answers a query. It reads the data first and compares partition views afterwards. Records are read only for
    /// ranges below the nodes in memory, and then only a few.
    pub fn handle_tree_request(&self, question: &TreeRequest) -> TreeAnswer {
        self.answer_tree_metered(question, &mut 0)
    }

    /// Like [`Self::handle_tree_request`], and adds the size of the records that it reads to `bytes_read`.
    pub fn answer_tree_metered(&self, question: &TreeRequest, bytes_read: &mut u64) -> TreeAnswer {
        let shards = self.identity().shards;
        let [first, last] = [question.path.first_key(), question.path.last_key()].map(|key| shard_of(&key, shards));
        if first != last {
            let message = "this node stores the partition in several shards; nothing was compared. Request ranges with more \
                 bits";
            return TreeAnswer::Failed(Failure::new(ErrorCode::Unsupported, message));
        }
        let shard = self.shard(first);
        let answer = answer(shard, question, bytes_read);
        let views = shard.views.read();
        match merkle::check(row_of(&views, &question.path.first_key(), question.view.bits), question) {
            Ok(()) => answer,
            Err(Refusal::Stale(view)) => TreeAnswer::Stale(view),
            Err(Refusal::Behind(_)) => {
                let message = "this node does not have the sender's view yet; nothing was compared. Try again later";
                TreeAnswer::Failed(Failure::new(ErrorCode::StaleView, message))
            }
            Err(Refusal::Failed(failure)) => TreeAnswer::Failed(failure),
        }
    }

    /// Whether the nodes in memory answer a question, so that it reads no records.
    pub fn has_tree_answer(&self, TreeRequest { view, path, ask }: &TreeRequest) -> bool {
        let forest = || self.shard(self.shard_of(&path.first_key())).forest.read();
        path.bits >= view.bits && path.is_sound() && forest().answer(partition_id(view), path, *ask).is_some()
    }

    /// The positions of the shards, in order. They never decrease, unless the directory is replaced by an older copy of
    /// itself.
    pub fn positions(&self) -> Vec<u64> {
        self.shards().map(Shard::position).collect()
    }

    /// Whether the store was not closed properly before it was opened: writes that were in flight then may be missing.
    pub fn was_unclean(&self) -> bool {
        self.shards().any(|shard| !shard.was_clean)
    }

    /// Whether no problem is known of the shard that a key belongs to.
    pub fn is_sound(&self, store_key: &StoreKey) -> bool {
        self.shard(self.shard_of(store_key)).health.is_sound()
    }

    /// The approximate memory of the hash trees.
    pub fn tree_bytes(&self) -> usize {
        self.shards().map(|shard| shard.forest.read().memory_bytes()).sum()
    }
}

fn answer(shard: &Shard, question: &TreeRequest, bytes_read: &mut u64) -> TreeAnswer {
    let TreeRequest { view, path, ask } = question;
    if !shard.health.is_sound() {
        let message = "this part of the node's store is damaged or has failed; compare with other owners";
        return TreeAnswer::Failed(Failure::new(ErrorCode::Corrupt, message));
    }
    if path.bits < view.bits || !path.is_sound() {
        // The caller checks the question afterwards and reports what is wrong with it.
        return TreeAnswer::Failed(Failure::new(ErrorCode::InvalidRequest, "no such path; nothing was compared"));
    }
    if let Some(answer) = shard.forest.read().answer(partition_id(view), path, *ask) {
        return answer;
    }
    let most = match ask {
        TreeQuery::Sum | TreeQuery::Children => SUM_KEYS_MAX,
        TreeQuery::Keys(most) => (*most).min(KEYS_MAX) as usize,
    };
    match list_all(&shard.tables, path, most) {
        Ok(listing) => {
            *bytes_read += listing.bytes;
            let keys =
                listing.keys.into_iter().map(|(key, digest)| (key, digest.unwrap_or(merkle::UNREADABLE))).collect();
            merkle::answer_of(path, *ask, merkle::Listing { keys, more: listing.next.is_some() })
        }
        Err(what) => {
            let message =
                format!("this node's store could not be read ({}); nothing was compared", shard.damaged(what));
            TreeAnswer::Failed(Failure::new(ErrorCode::Unavailable, message))
        }
    }
}
