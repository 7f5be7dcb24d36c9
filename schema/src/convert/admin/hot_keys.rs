//! The reply of `Admin.hotKeys`: the keys and buckets that received the most operations on one node.

use bytes::Bytes;
use dynamo::ident::KEY_BYTES_MAX;

use crate::convert::mapping::{AtMost, map_fields};

/// Maximum number of keys, and of buckets, per reply.
pub const HOT_KEYS_MAX: usize = 100;

/// How many operations clients have made on a key, or in a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HotKey {
    pub bucket: String,
    /// The key; empty if the counts are for a whole bucket.
    pub key: Bytes,
    pub reads: u64,
    /// Puts and deletes.
    pub writes: u64,
}

/// One node's operation counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HotKeys {
    /// The length of the sampling period.
    pub milliseconds: u64,
    /// The keys with most operations come first. Their numbers are lower bounds, and exact while few keys are in use.
    pub keys: Vec<HotKey>,
    pub buckets: Vec<HotKey>,
}

map_fields! { HotKey: bucket, key = AtMost("key", KEY_BYTES_MAX), reads, writes }
map_fields! { HotKeys: milliseconds, keys = AtMost("keys", HOT_KEYS_MAX), buckets = AtMost("buckets", HOT_KEYS_MAX) }
