//! The store's API for reading [rankings](crate::index::ranking): groups ordered by score, like Redis sorted sets.

use std::ops::RangeInclusive;

use dynamo::{
    group::Query,
    ident::StoreKey,
    operation::{ErrorCode, Failure},
    record::Record,
};

use super::store::Store;
use crate::index::ranking::Ranked;

impl Store {
    /// Lists a group by score. `record` is the stored one of the member at the query's start, which must not count as
    /// ahead of itself. The list is as of some clock in `during`, which ends now.
    pub fn rank(&self, query: &Query, record: Option<&Record>, during: RangeInclusive<u64>) -> Result<Ranked, Failure> {
        let key = query.any_address().store_key;
        let shard = self.shard(self.shard_of(&key));
        if !shard.health.is_sound() {
            return Err(Failure::new(ErrorCode::Unavailable, "this node's store is damaged; ask another owner"));
        }
        let ranked = shard.rankings.read((shard.number, key), query, record, during.into_inner())?;
        if matches!(ranked, Ranked::Pending) {
            shard.queue.wake();
        }
        Ok(ranked)
    }

    /// The memory that rankings take.
    pub fn ranking_bytes(&self) -> usize {
        self.shard(0).rankings.bytes()
    }

    /// Identifies the commit that is running in a key's shard, if any. Peers may acknowledge its writes before it ends.
    pub fn running_commit(&self, key: &StoreKey) -> Option<u64> {
        self.shard(self.shard_of(key)).running_commit()
    }
}
