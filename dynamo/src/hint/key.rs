//! The storage key of a hint: target node, partition and store key. This order keeps the hints for one node contiguous,
//! and within them the hints of one partition.

use crate::{
    ident::{NodeId, StoreKey},
    layout::{PARTITION_BITS_MAX, View},
};

/// Length of an encoded key.
pub const HINT_KEY_BYTES: usize = 16 + 1 + 4 + 32;

/// The key of a hint. Ordered like its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HintKey {
    /// The owner that the hint is for.
    pub target: NodeId,
    pub bits: u8,
    pub prefix: u32,
    pub store_key: StoreKey,
}

impl HintKey {
    /// The key of a hint for `target` under a view; `None` if the store key is not in the view's partition.
    pub fn new(target: NodeId, view: &View, store_key: StoreKey) -> Option<Self> {
        let is_sound = view.bits <= 32 && view.lo <= view.hi && store_key.id().prefix(view.bits) == view.prefix;
        is_sound.then_some(Self { target, bits: view.bits, prefix: view.prefix, store_key })
    }

    /// All keys under which hints of a store key for a target may be stored, in order. When partitions are split, hints
    /// keep the partition under which they arrived, so there may be several.
    pub fn names(target: NodeId, store_key: StoreKey) -> impl Iterator<Item = Self> {
        (0..=PARTITION_BITS_MAX).map(move |bits| Self { target, bits, prefix: store_key.id().prefix(bits), store_key })
    }

    /// The lowest possible key for a target, to start a scan of its hints.
    pub fn first_of(target: NodeId) -> Self {
        Self { target, bits: 0, prefix: 0, store_key: StoreKey([0; 32]) }
    }

    /// Encodes numbers big-endian, so that the bytes sort like the key.
    pub fn encode(&self) -> [u8; HINT_KEY_BYTES] {
        let mut bytes = [0; HINT_KEY_BYTES];
        bytes[..16].copy_from_slice(&self.target.0.to_be_bytes());
        bytes[16] = self.bits;
        bytes[17..21].copy_from_slice(&self.prefix.to_be_bytes());
        bytes[21..].copy_from_slice(&self.store_key.0);
        bytes
    }

    /// `None` if the bytes are not a valid key.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (target, rest) = bytes.split_first_chunk()?;
        let (&[bits], rest) = rest.split_first_chunk()?;
        let (prefix, rest) = rest.split_first_chunk()?;
        let (target, prefix) = (NodeId(u128::from_be_bytes(*target)), u32::from_be_bytes(*prefix));
        let store_key = StoreKey(rest.try_into().ok()?);
        let is_sound = bits <= 32 && store_key.id().prefix(bits) == prefix;
        is_sound.then_some(Self { target, bits, prefix, store_key })
    }
}
