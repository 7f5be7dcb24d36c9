//! Encodes and decodes the messages of `Admin.reapMany`, which checks or purges (*reaps*) the tombstones of many keys
//! with one request per node.

use dynamo::operation::Failure;

use super::{Reap, address};
use crate::{
    admin_capnp as wire,
    convert::{
        ReplyHeader, check_limit, decode_optional_failure, encode_failure, list_length, malformed,
        operation::{halves, whole},
    },
};

/// Maximum number of keys per request. With keys of the maximum length, a request is as large as the largest batch.
pub const REAP_KEYS_MAX: usize = 4096;

/// Keys of one bucket whose records are to be checked or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReapManyRequest {
    /// The keys. Their checksums only matter for removing them.
    pub keys: Vec<Reap>,
    /// Whether to remove the records.
    pub is_removal: bool,
}

/// Whether a node's record of a key may be removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReapCheck {
    /// True if nothing on the node prevents the removal or, in the reply to a removal, if the record is gone.
    pub is_clear: bool,
    /// The checksum of the record that the node stores as an owner.
    pub digest: Option<u128>,
}

impl ReapManyRequest {
    /// Writes the request without its header. All keys must be in the bucket of the first one.
    pub fn encode(&self, mut wire: wire::reap_many_request::Builder<'_>) {
        if let Some(first) = self.keys.first() {
            wire.set_bucket(capnp::text::Reader::from(&*first.address.bucket));
        }
        wire.set_remove(self.is_removal);
        let mut list = wire.init_keys(list_length(self.keys.len()));
        for (at, reap) in (0..).zip(&self.keys) {
            let mut key = list.reborrow().get(at);
            key.set_key(&reap.address.key);
            let (high, low) = halves(reap.digest);
            key.set_digest_high(high);
            key.set_digest_low(low);
        }
    }

    pub fn decode(wire: wire::reap_many_request::Reader<'_>) -> Result<Self, Failure> {
        let list = wire.get_keys().map_err(|error| malformed("keys", error))?;
        check_limit("keys", REAP_KEYS_MAX, list.len() as usize, "keys")?;
        let key = |key: wire::reap_key::Reader<'_>| {
            let address = address(wire.get_bucket(), key.get_key())?;
            Ok(Reap { address, digest: whole(key.get_digest_high(), key.get_digest_low()) })
        };
        Ok(Self { keys: list.iter().map(key).collect::<Result<_, Failure>>()?, is_removal: wire.get_remove() })
    }
}

/// Writes the result for each key, or the error if there is none, with the header.
pub fn encode_reapable(
    header: &ReplyHeader,
    results: &Result<Vec<ReapCheck>, Failure>,
    mut wire: wire::reap_many_reply::Builder<'_>,
) {
    header.encode(wire.reborrow().init_header());
    let results = match results {
        Ok(results) => results,
        Err(failure) => return encode_failure(wire.init_error(), failure),
    };
    let mut list = wire.init_results(list_length(results.len()));
    for (at, result) in (0..).zip(results) {
        let mut reapable = list.reborrow().get(at);
        reapable.set_clear(result.is_clear);
        let (high, low) = halves(result.digest.unwrap_or_default());
        reapable.set_digest_high(high);
        reapable.set_digest_low(low);
    }
}

/// Reads the results for `expected` keys.
pub fn decode_reapable(wire: wire::reap_many_reply::Reader<'_>, expected: usize) -> Result<Vec<ReapCheck>, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    let list = wire.get_results().map_err(|error| malformed("results", error))?;
    if list.len() as usize != expected {
        return Err(malformed("results", format_args!("{} for {expected} keys", list.len())));
    }
    let result = |wire: wire::reapable::Reader<'_>| {
        let digest = whole(wire.get_digest_high(), wire.get_digest_low());
        ReapCheck { is_clear: wire.get_clear(), digest: (digest != 0).then_some(digest) }
    };
    Ok(list.iter().map(result).collect())
}
