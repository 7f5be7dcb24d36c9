//! The keys and values of a changeset.

use std::{borrow::Borrow, ops::Deref};

use bytes::Bytes;
use smallvec::SmallVec;

/// A key, beside its neighbours in memory: searches compare many of them. It is ordered as its bytes are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The first eight bytes, filled up with zeros: they decide nearly every comparison.
    pub(super) head: u64,
    /// Only those of hints are too long to stand here.
    bytes: SmallVec<[u8; 32]>,
}

/// An entry after a change; `None` if it was removed.
pub(crate) type NewValue = Option<Bytes>;

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Self {
        let short = || std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0));
        let head = u64::from_be_bytes(bytes.first_chunk().copied().unwrap_or_else(short));
        Self { head, bytes: bytes.try_into().map_or_else(|_| SmallVec::from_slice(bytes), SmallVec::from_buf) }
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
