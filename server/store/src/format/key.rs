//! The key and value types of a changeset (an in-memory set of table changes).

use std::{borrow::Borrow, ops::Deref};

use bytes::Bytes;
use smallvec::SmallVec;

/// A key that is stored inline, because searches compare many of them. It sorts in byte order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The first eight bytes, padded with zeros. They decide nearly every comparison.
    head: u64,
    /// The whole key. Those of records are inline.
    bytes: SmallVec<u8, 32>,
}

/// An entry's value after a change; `None` if it was removed.
pub(crate) type NewValue = Option<Bytes>;

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Self {
        let short = || std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0));
        let head = u64::from_be_bytes(bytes.first_chunk().copied().unwrap_or_else(short));
        Self { head, bytes: bytes.try_into().map_or_else(|_| SmallVec::from(bytes), |array: [u8; 32]| array.into()) }
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}
