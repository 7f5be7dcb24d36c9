//! Operations on paths in a Merkle tree. A path is a bit prefix, and stands for the range of key hashes that begin with
//! it.

use crate::{ident::StoreKey, peer::TreePath};

/// The bits that each level of a tree adds.
const STEP_BITS: u8 = 8;

const BITS_MAX: u8 = 64;

impl TreePath {
    pub fn of_partition(prefix: u32, bits: u8) -> Self {
        let prefix = u64::from(prefix).checked_shl(u32::from(BITS_MAX - bits.min(BITS_MAX))).unwrap_or(0);
        Self { prefix, bits }
    }

    /// The range of the keys that have their first `bits` bits in common with this key.
    pub fn around(store_key: &StoreKey, bits: u8) -> Self {
        Self { prefix: store_key.first_bits() & !below(bits), bits }
    }

    /// One of its 256 child ranges; `None` if the path can't be longer.
    pub fn child(&self, part: u8) -> Option<Self> {
        let bits = self.bits + STEP_BITS;
        (bits <= BITS_MAX).then(|| Self { prefix: self.prefix | u64::from(part) << (BITS_MAX - bits), bits })
    }

    /// The two ranges with one more bit. The path must have fewer than 64.
    pub(crate) fn halves(&self) -> [Self; 2] {
        let bits = self.bits + 1;
        [0, 1].map(|half| Self { prefix: self.prefix | half << (BITS_MAX - bits), bits })
    }

    /// The parent range, and the position of this range in it.
    pub fn parent(&self) -> Option<(Self, u8)> {
        let bits = self.bits.checked_sub(STEP_BITS)?;
        let parent = Self { prefix: self.prefix & !below(bits), bits };
        Some((parent, parent.part_of(self.prefix)))
    }

    /// Whether it is well-formed: no bits are set after the first `bits`.
    pub fn is_sound(&self) -> bool {
        self.bits <= BITS_MAX && self.prefix & below(self.bits) == 0
    }

    pub fn covers(&self, other: &Self) -> bool {
        self.bits <= other.bits && other.prefix & !below(self.bits) == self.prefix
    }

    pub fn contains(&self, store_key: &StoreKey) -> bool {
        store_key.first_bits() & !below(self.bits) == self.prefix
    }

    pub fn first_key(&self) -> StoreKey {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&self.prefix.to_be_bytes());
        StoreKey(key)
    }

    pub fn last_key(&self) -> StoreKey {
        let mut key = [0xff; 32];
        key[..8].copy_from_slice(&(self.prefix | below(self.bits)).to_be_bytes());
        StoreKey(key)
    }

    /// The first 64 bits of the identifiers that follow the range; `None` at the end of the ring.
    pub fn behind(&self) -> Option<u64> {
        (self.prefix | below(self.bits)).checked_add(1)
    }

    /// The child range that contains the identifiers beginning with these bits; 0 if the range has no child ranges.
    pub(super) fn part_of(&self, at: u64) -> u8 {
        match u32::from(BITS_MAX).checked_sub(u32::from(self.bits) + u32::from(STEP_BITS)) {
            Some(shift) => (at >> shift & 0xff) as u8,
            None => 0,
        }
    }
}

/// A mask of the bits after the first `bits`.
fn below(bits: u8) -> u64 {
    u64::MAX.checked_shr(u32::from(bits)).unwrap_or(0)
}
