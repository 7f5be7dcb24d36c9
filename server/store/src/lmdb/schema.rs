//! Defines the tables of the store's LMDB environments, with their keys and values.
//!
//! | environment | table | key | value |
//! |---|---|---|---|
//! | shard | `records` | store key, 32 bytes | a long record ([`dynamo::record`]) |
//! | shard | `blocks` | the last store key in it | short records ([`super::packing`]) |
//! | shard | `partitions` | bits u8, prefix u32 big-endian | the partition's metadata row ([`dynamo::replica::PartitionRow`]) |
//! | shard | `changes` | position u64 big-endian | changes of the Merkle trees up to this position ([`crate::merkle::change_log`]) |
//! | shard | `trees` | bits u8, prefix u64 big-endian | stored copy of a Merkle tree's node ([`dynamo::merkle`]) |
//! | shard | `trees` | from `0x41` on | [logs](crate::feed) of changed keys |
//! | shard | `trees` | from `0x41ff` on | the [expiry index](crate::expiry) |
//! | shard | `trees` | from `0x80` on | [indexes](crate::index::entries) of groups and buckets |
//! | shard | `stamps` | name | metadata entry: the shard's number and directory, where it was closed, the journal's position, the number of records in blocks, the bytes of each bucket, and [compression dictionaries](super::dictionaries) |
//! | node | `stamps` | name | metadata entry: the node's identity, its layouts, and what else it stores of the cluster's state |
//!
//! A *metadata entry* is a small, named, checksummed value that describes the node, the directory or a shard. Bits and
//! prefix identify a range of key hashes by its leading bits. A shard's *position* is the sequence number of its last
//! change. The tables of the hints are described in [`crate::hints`].

use dynamo::peer::TreePath;
use heed::{Database, RwTxn, types};

/// A table that maps bytes to bytes.
pub(crate) type Table = Database<'static, types::Bytes, types::Bytes>;

/// LMDB's name for the data file of an environment.
pub(crate) const DATA_FILE: &str = "data.mdb";

pub(crate) const RECORDS: &str = "records";
pub(crate) const BLOCKS: &str = "blocks";
pub(crate) const PARTITIONS: &str = "partitions";
pub(crate) const CHANGES: &str = "changes";
pub(crate) const TREES: &str = "trees";
pub(crate) const METADATA: &str = "stamps";

/// In the `trees` table, keys that begin with this byte or a higher one belong to indexes.
pub(crate) const INDEXES: u8 = FEEDS + 1;

/// First key byte of the change feed logs in the `trees` table. It is the first value after those of the Merkle tree
/// nodes.
pub(crate) const FEEDS: u8 = 65;

/// Key prefix of the expiry index in the `trees` table. No log has such a name.
pub(crate) const EXPIRY: [u8; 2] = [FEEDS, u8::MAX];

/// The metadata entry of a shard with the position at which it was closed.
pub(crate) const METADATA_CLOSED: &str = "closed";

/// The metadata entry of a shard with the number of records in its blocks. It is created together with their table.
pub(crate) const METADATA_IN_BLOCKS: &str = "blocked";

/// A value that shrinks by more than this (an eighth of a page) is deleted and reinserted, so that LMDB merges
/// underfull pages.
const SHRINK_BYTES: usize = 512;

/// The key of a partition's row. When the number of partitions is doubled, the new rows are sorted after the old ones.
pub(crate) fn partition_key(prefix: u32, bits: u8) -> [u8; 5] {
    let mut key = [bits; 5];
    key[1..].copy_from_slice(&prefix.to_be_bytes());
    key
}

pub(crate) fn parse_partition_key(key: &[u8]) -> Option<(u32, u8)> {
    let (bits, prefix) = key.split_first()?;
    Some((u32::from_be_bytes(prefix.try_into().ok()?), *bits))
}

/// The key of a stored tree node: nodes of wide ranges come first.
pub(crate) fn node_key(range: &TreePath) -> [u8; 9] {
    let mut key = [range.bits; 9];
    key[1..].copy_from_slice(&range.prefix.to_be_bytes());
    key
}

pub(crate) fn parse_node_key(key: &[u8]) -> Option<TreePath> {
    let (bits, prefix) = key.split_first()?;
    Some(TreePath { prefix: u64::from_be_bytes(prefix.try_into().ok()?), bits: *bits })
}

/// Stores a value. Returns whether there was one before.
pub(crate) fn replace(table: &Table, transaction: &mut RwTxn<'_>, key: &[u8], value: &[u8]) -> heed::Result<bool> {
    let before = table.get(transaction, key)?.map(<[u8]>::len);
    // LMDB merges empty pages when it deletes, but not when it replaces: without this, a full store would stay full
    // however much is deleted from it.
    if before.is_some_and(|before| before > value.len() + SHRINK_BYTES) {
        table.delete(transaction, key)?;
    }
    table.put(transaction, key, value)?;
    Ok(before.is_some())
}
