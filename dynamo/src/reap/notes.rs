//! The keys that an audit must keep, because a hint or a former owner may have an older copy of them.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::ident::StoreKey;

/// Keys are noted in a bitmap of 2^23 bits, which bounds memory and messages for any number of hints. A million hints
/// keep one in nine other keys for this audit.
pub(super) const KEY_BITS: u32 = 23;

/// A superset of the noted keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// Differs between audits, so that the next one removes the keys that this one keeps needlessly.
    pub(super) salt: u64,
    /// The words of the bitmap that are not zero.
    pub(super) words: BTreeMap<u32, u64>,
    pub(super) partitions: BTreeSet<u32>,
}

impl Notes {
    pub fn new(salt: u64) -> Self {
        Self { salt, ..Self::default() }
    }

    pub fn add_key(&mut self, store_key: &StoreKey) {
        let (word, bit) = self.position(store_key);
        *self.words.entry(word).or_default() |= bit;
    }

    /// Adds the notes of the same audit from elsewhere.
    pub fn join(&mut self, other: &Self) {
        for (word, bits) in &other.words {
            *self.words.entry(*word).or_default() |= bits;
        }
        self.partitions.extend(&other.partitions);
    }

    /// The same notes for a ring with another number of partition bits.
    pub(super) fn rescaled(&self, from_bits: u8, to_bits: u8) -> Self {
        let (up, down) = (to_bits.saturating_sub(from_bits), from_bits.saturating_sub(to_bits));
        let parts = |partition: &u32| (partition >> down << up)..((partition >> down) + 1) << up;
        Self { partitions: self.partitions.iter().flat_map(parts).collect(), ..self.clone() }
    }

    pub fn covers(&self, partition: u32, store_key: &StoreKey) -> bool {
        let (word, bit) = self.position(store_key);
        self.partitions.contains(&partition) || self.words.get(&word).is_some_and(|bits| bits & bit != 0)
    }

    fn position(&self, store_key: &StoreKey) -> (u32, u64) {
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&store_key.0, self.salt) >> (64 - KEY_BITS);
        ((hash / 64) as u32, 1 << (hash % 64))
    }
}
