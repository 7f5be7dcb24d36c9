//! An approximate set, like a Bloom filter, of the keys that tombstone garbage collection must skip in the current
//! audit ([`crate::reap`]), because a hint or a former owner may still have an older copy of them.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::ops::Range;

use crate::{ident::StoreKey, layout::PARTITION_BITS_MAX};

/// Keys are recorded in a bitmap of 2^23 bits, which bounds memory and message size for any number of hints. With a
/// million hints, one in nine other keys is a false positive, and is kept for this audit.
pub(super) const KEY_BITS: u32 = 23;

/// Ordered notes use a second bitmap of that size, which follows the first. It has a byte for each partition of the
/// largest ring, and the salt only chooses the bit.
const WORD_BITS: u8 = KEY_BITS as u8 - 6;
const ORDERED_START: u32 = 1 << WORD_BITS;
const _: () = assert!(KEY_BITS == PARTITION_BITS_MAX as u32 + 3);

/// A superset of the noted keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// Differs between audits, so that the next audit removes the keys that this one keeps as false positives.
    pub(super) salt: u64,
    /// The words of the bitmap that are not zero.
    pub(super) words: BTreeMap<u32, u64>,
    pub(super) partitions: BTreeSet<u32>,
    /// Selects the bitmap to which keys are added. Not serialized.
    pub(super) is_ordered: bool,
}

impl Notes {
    pub fn new(salt: u64) -> Self {
        Self { salt, ..Self::default() }
    }

    /// Notes that can be divided by partition.
    pub fn ordered(salt: u64) -> Self {
        Self { is_ordered: true, ..Self::new(salt) }
    }

    pub fn add_key(&mut self, store_key: &StoreKey) {
        let (word, bit) = self.positions(store_key)[usize::from(self.is_ordered)];
        *self.words.entry(word).or_default() |= bit;
    }

    /// Merges in other notes from the same audit.
    pub fn join(&mut self, other: &Self) {
        for (word, bits) in &other.words {
            *self.words.entry(*word).or_default() |= bits;
        }
        self.partitions.extend(&other.partitions);
    }

    /// The same notes for a ring with another number of partition bits.
    pub(super) fn rescaled(&self, from_bits: u8, to_bits: u8) -> Self {
        let parts = |partition: &u32| rescale(*partition, from_bits, to_bits);
        Self { partitions: self.partitions.iter().flat_map(parts).collect(), ..self.clone() }
    }

    /// The subset of the notes for these partitions, in a ring with `bits` partition bits.
    pub(super) fn only(&self, partitions: &[u32], bits: u8) -> Self {
        let (whole, others): (BTreeSet<u32>, _) = partitions.iter().partition(|at| self.partitions.contains(at));
        let ranges = others.iter().map(|at| rescale(*at, bits, WORD_BITS));
        let ordered = ranges.flat_map(|range| self.words.range(ORDERED_START + range.start..ORDERED_START + range.end));
        let words = self.words.range(..ORDERED_START).chain(ordered).map(|(at, word)| (*at, *word));
        Self { words: words.collect(), partitions: whole, ..Self::new(self.salt) }
    }

    /// The partitions that have any notes; `None` if that is unknown.
    pub(super) fn touched(&self, bits: u8) -> Option<BTreeSet<u32>> {
        let mut partitions: BTreeSet<u32> = self.partitions.range(..1 << bits).copied().collect();
        for (at, word) in &self.words {
            let bytes = (at.checked_sub(ORDERED_START)? * 8..).zip(word.to_le_bytes());
            partitions.extend(bytes.filter(|(_, byte)| *byte != 0).map(|(at, _)| at >> (PARTITION_BITS_MAX - bits)));
        }
        Some(partitions)
    }

    /// For partitions that are blocked anyway, notes the whole partition instead of its keys.
    pub(super) fn condense(&mut self, bits: u8, is_blocked: impl Fn(u32) -> bool) {
        let Some(touched) = self.touched(bits) else { return };
        self.partitions.extend(touched.iter().filter(|at| is_blocked(**at)));
        *self = self.only(&Vec::from_iter(touched), bits);
    }

    pub fn covers(&self, partition: u32, store_key: &StoreKey) -> bool {
        let is_set = |(word, bit): &(u32, u64)| self.words.get(word).is_some_and(|bits| bits & bit != 0);
        self.partitions.contains(&partition) || self.positions(store_key).iter().any(is_set)
    }

    /// The word and bit of a key in each bitmap.
    fn positions(&self, store_key: &StoreKey) -> [(u32, u64); 2] {
        let hash = (xxhash_rust::xxh3::xxh3_64_with_seed(&store_key.0, self.salt) >> (64 - KEY_BITS)) as u32;
        let ordered = (1 << KEY_BITS) + store_key.id().prefix(PARTITION_BITS_MAX) * 8 + hash % 8;
        [hash, ordered].map(|at| (at / 64, 1 << (at % 64)))
    }
}

/// The partitions that overlap one of a ring with another number of bits.
pub(super) fn rescale(partition: u32, from_bits: u8, to_bits: u8) -> Range<u32> {
    let (up, down) = (to_bits.saturating_sub(from_bits), from_bits.saturating_sub(to_bits));
    (partition >> down << up)..((partition >> down) + 1) << up
}
