//! Encodes and decodes the reply of `Admin.hotKeys`: the keys and buckets that received the most operations on one
//! node.

use bytes::Bytes;
use dynamo::{ident::KEY_BYTES_MAX, operation::Failure};

use super::super::{ReplyHeader, bounded_data, decode_optional_failure, lenient_text, list_length, malformed};
use crate::admin_capnp as wire;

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

impl HotKeys {
    /// Writes the counts and the reply header.
    pub fn encode(&self, header: &ReplyHeader, mut wire: wire::hot_keys_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        wire.set_milliseconds(self.milliseconds);
        encode_list(&self.keys, wire.reborrow().init_keys(list_length(self.keys.len())));
        encode_list(&self.buckets, wire.init_buckets(list_length(self.buckets.len())));
    }

    pub fn decode(wire: wire::hot_keys_reply::Reader<'_>) -> Result<Self, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        Ok(Self {
            milliseconds: wire.get_milliseconds(),
            keys: decode_list("keys", wire.get_keys())?,
            buckets: decode_list("buckets", wire.get_buckets())?,
        })
    }
}

fn encode_list(counted: &[HotKey], mut wire: capnp::struct_list::Builder<'_, wire::hot_key::Owned>) {
    for (at, HotKey { bucket, key, reads, writes }) in (0..).zip(counted) {
        let mut entry = wire.reborrow().get(at);
        entry.set_bucket(bucket);
        entry.set_key(key);
        entry.set_reads(*reads);
        entry.set_writes(*writes);
    }
}

fn decode_list(
    field: &'static str,
    wire: capnp::Result<capnp::struct_list::Reader<'_, wire::hot_key::Owned>>,
) -> Result<Vec<HotKey>, Failure> {
    let wire = wire.map_err(|error| malformed(field, error))?;
    let entry = |entry: wire::hot_key::Reader<'_>| {
        Ok(HotKey {
            bucket: lenient_text(entry.get_bucket()),
            key: bounded_data(field, entry.get_key(), KEY_BYTES_MAX)?,
            reads: entry.get_reads(),
            writes: entry.get_writes(),
        })
    };
    wire.iter().take(HOT_KEYS_MAX).map(entry).collect()
}
