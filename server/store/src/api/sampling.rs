//! Estimates the total size of all records from their count and a small sample. The exact size would require reading
//! every record, and the page count is a poor measure, because pages are anywhere between half full and full.

use std::ops::ControlFlow;

use dynamo::ident::StoreKey;

use super::store::Store;
use crate::{
    format::partitioning::{first_key_of, last_key_of},
    lmdb::schema::RECORDS,
    shard::state::Shard,
};

/// Records sampled per shard. For similar values this is accurate to a few percent. Even if each needs a disk read, an
/// operator who requests a ring plan does not wait long.
const SAMPLES: u64 = 32;

impl Store {
    /// The approximate size of all records, tombstones included. A shard that can't be read counts as empty.
    pub fn record_bytes(&self) -> u64 {
        let shards = self.identity().shards;
        self.shards().filter_map(|shard| record_bytes(shard, shards)).sum()
    }
}

/// Estimates the size of a shard's records. Keys are uniformly distributed hashes, so evenly spaced samples are as good
/// as random ones.
fn record_bytes(shard: &Shard, shards: u8) -> Option<u64> {
    let (count, view) = (shard.forest.read().records(), shard.tables.view().ok()?);
    let (first, last) = (first_key_of(shard.number, shards), last_key_of(shard.number, shards));
    let (mut bytes, mut sampled) = (0, 0);
    if count <= SAMPLES {
        view.walk(RECORDS, &first.0, &mut |key, record| {
            bytes += (key.len() + record.len()) as u64;
            ControlFlow::Continue(())
        })
        .ok()?;
        return Some(bytes);
    }
    let (first, last) = (position(&first), position(&last));
    for sample in 0..SAMPLES {
        let at = first + (last - first) / SAMPLES * sample;
        if let Some((key, record)) = view.first_from(RECORDS, &at.to_be_bytes()).ok()? {
            bytes += (key.len() + record.len()) as u64;
            sampled += 1;
        }
    }
    u64::try_from(u128::from(bytes) * u128::from(count) / u128::from(sampled.max(1_u64))).ok()
}

/// The first 64 bits of a key: its position among all possible keys.
fn position(key: &StoreKey) -> u64 {
    key.0.first_chunk().map_or(0, |head| u64::from_be_bytes(*head))
}
