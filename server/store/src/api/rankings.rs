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
    /// Lists a group's members by score. `record` is the stored record of the member at which the query starts, so that
    /// this member is not ranked ahead of itself. The result is valid as of some time in `during`, which ends now.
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

    /// Returns the memory used by rankings, in bytes.
    pub fn ranking_bytes(&self) -> usize {
        self.shard(0).rankings.bytes()
    }

    /// Identifies the commit that is running in a key's shard, if any. Peers may acknowledge its writes before it ends.
    pub fn running_commit(&self, key: &StoreKey) -> Option<u64> {
        self.shard(self.shard_of(key)).running_commit()
    }
}
