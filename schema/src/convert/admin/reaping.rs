//! Encodes and decodes the messages of `Admin.reapMany`, which checks whether the tombstones of many keys can be
//! purged (*reaped*), with one request per node.

use dynamo::operation::{Address, ErrorCode, Failure};

use super::address;
use crate::{
    admin_capnp as wire,
    convert::{
        check_limit, list_length, malformed,
        mapping::map_with,
        operation::{halves, whole},
    },
};

/// Maximum number of keys per request. With keys of the maximum length, a request is as large as the largest batch.
pub const REAP_KEYS_MAX: usize = 4096;

/// Keys of one bucket whose records are to be checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReapManyRequest {
    pub addresses: Vec<Address>,
}

/// Whether a node's record of a key may be removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReapCheck {
    /// True if nothing on the node prevents the removal.
    pub is_clear: bool,
    /// The checksum of the record that the node stores as an owner.
    pub digest: Option<u128>,
}

map_with! { ReapManyRequest: wire::reap_many_request::Owned, Self::decode, Self::encode }
map_with! { ReapCheck: wire::reapable::Owned, |wire| Ok(Self::decode(wire)), Self::encode }

impl ReapManyRequest {
    /// All keys must be in the bucket of the first one.
    fn encode(&self, mut wire: wire::reap_many_request::Builder<'_>) {
        if let Some(first) = self.addresses.first() {
            wire.set_bucket(capnp::text::Reader::from(&*first.bucket));
        }
        let mut list = wire.init_keys(list_length(self.addresses.len()));
        for (at, address) in (0..).zip(&self.addresses) {
            list.reborrow().get(at).set_key(&address.key);
        }
    }

    fn decode(wire: wire::reap_many_request::Reader<'_>) -> Result<Self, Failure> {
        if wire.get_remove() {
            let message = "only audits remove keys; nothing was done. Use `quorate reap` of the current release";
            return Err(Failure::new(ErrorCode::Unsupported, message));
        }
        let list = wire.get_keys().map_err(|error| malformed("keys", error))?;
        check_limit("keys", REAP_KEYS_MAX, list.len() as usize, "keys")?;
        let addresses = list.iter().map(|key| address(wire.get_bucket(), key.get_key()));
        Ok(Self { addresses: addresses.collect::<Result<_, _>>()? })
    }
}

impl ReapCheck {
    fn encode(&self, mut wire: wire::reapable::Builder<'_>) {
        wire.set_clear(self.is_clear);
        let (high, low) = halves(self.digest.unwrap_or_default());
        wire.set_digest_high(high);
        wire.set_digest_low(low);
    }

    fn decode(wire: wire::reapable::Reader<'_>) -> Self {
        let digest = whole(wire.get_digest_high(), wire.get_digest_low());
        Self { is_clear: wire.get_clear(), digest: (digest != 0).then_some(digest) }
    }
}
