//! Finds the keys in which two replicas' listings of a range differ, without sending the equal ones.
//!
//! One replica hashes its keys into *cells*, and sends a one-byte fingerprint of each cell with its query. The other
//! leaves the keys of matching cells out of its answer, and the first fills them in from its own listing.
//!
//! Fingerprints only save bytes, and are never trusted: the result must have the sum of the whole listing, which is as
//! strong as the sums of the tree. A replica may also ignore a sketch and send all keys, as those of 0.4.0 do.

use alloc::{vec, vec::Vec};

use super::{KEYS_MAX, term};
use crate::{
    bug::{self, Bug},
    ident::StoreKey,
    peer::{AbridgedKeys, KEY_BYTES, TreeAnswer, TreeSum},
};

/// With more cells than this for each key, a cell that differs rarely has an equal key that another cell could save.
const CELLS_PER_KEY_MAX: usize = 2;

/// The maximum number of cells, for the longest listing.
pub const CELLS_MAX: usize = CELLS_PER_KEY_MAX * KEYS_MAX as usize;

/// The fingerprints of a listing's cells. An empty sketch asks for all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sketch(pub Vec<u8>);

impl Sketch {
    /// The sketch of a listing that is expected to have this many differences.
    pub fn of(keys: &[(StoreKey, u128)], differences: u64) -> Self {
        // A cell costs a byte, and a difference costs the keys of its cell. This number minimizes the total.
        let cells = differences.saturating_mul(keys.len() as u64 * KEY_BYTES).isqrt() as usize;
        Self(fingerprints(keys, cells.min(CELLS_PER_KEY_MAX * keys.len()).min(CELLS_MAX)))
    }

    /// Leaves the keys of matching cells out of a complete listing. Other answers are returned unchanged.
    pub fn abridge(&self, answer: TreeAnswer) -> TreeAnswer {
        match answer {
            TreeAnswer::Keys { mut keys, more: false } if !self.0.is_empty() => {
                let (whole, own) = (sum_of(&keys), fingerprints(&keys, self.0.len()));
                let matched: Vec<bool> = own.iter().zip(&self.0).map(|(own, other)| own == other).collect();
                keys.retain(|(key, _)| !matched[cell_of(key, matched.len())]);
                TreeAnswer::Abridged(AbridgedKeys { matched, keys, whole })
            }
            other => other,
        }
    }
}

impl AbridgedKeys {
    /// The other replica's whole listing, given the one that the sketch was made of. `None` if cells that differ had
    /// the same fingerprint: the range must then be listed without a sketch.
    pub fn restore(self, own: &[(StoreKey, u128)]) -> Option<Vec<(StoreKey, u128)>> {
        let Self { matched, mut keys, whole } = self;
        keys.extend(own.iter().filter(|(key, _)| !matched.is_empty() && matched[cell_of(key, matched.len())]));
        keys.sort();
        (sum_of(&keys) == whole || bug::is_on(Bug::FingerprintsTrusted)).then_some(keys)
    }
}

fn fingerprints(keys: &[(StoreKey, u128)], cells: usize) -> Vec<u8> {
    let mut fingerprints = vec![0_u8; cells];
    for (key, digest) in keys {
        if let Some(fingerprint) = fingerprints.get_mut(cell_of(key, cells.max(1))) {
            *fingerprint = fingerprint.wrapping_add(term(key, *digest) as u8);
        }
    }
    fingerprints
}

/// Uses the end of the key, because the keys of a range have their beginning in common.
fn cell_of(StoreKey([.., a, b, c, d]): &StoreKey, cells: usize) -> usize {
    u32::from_be_bytes([*a, *b, *c, *d]) as usize % cells
}

/// Unlike in a tree, unreadable records add to this sum: it must cover every entry of the listing.
fn sum_of(keys: &[(StoreKey, u128)]) -> TreeSum {
    let sum = keys.iter().fold(0_u64, |sum, (key, digest)| sum.wrapping_add(term(key, *digest)));
    TreeSum { count: keys.len() as u64, sum }
}

#[cfg(test)]
mod tests {
    use std::{format, vec::Vec};

    use super::{AbridgedKeys, Sketch, StoreKey, TreeAnswer};
    use crate::{merkle::UNREADABLE, random::Random};

    type Keys = Vec<(StoreKey, u128)>;

    fn listing(count: u64) -> Keys {
        let mut keys: Keys = (0..count).map(|at| (StoreKey::of(b"carts", format!("{at}").as_bytes()), 1)).collect();
        keys.sort_unstable();
        keys
    }

    fn abridged(sketch: &Sketch, keys: &Keys) -> AbridgedKeys {
        match sketch.abridge(TreeAnswer::Keys { keys: keys.clone(), more: false }) {
            TreeAnswer::Abridged(abridged) => abridged,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_listing_is_restored_exactly_or_not_at_all() {
        let (mut random, mut collisions) = (Random::new(7), 0);
        for _ in 0..1_000 {
            let mut here = listing(4 + random.below(30));
            let mut there = here.clone();
            for _ in 0..3 {
                let side = if random.below(2) == 0 { &mut here } else { &mut there };
                let at = random.below(side.len() as u64) as usize;
                match random.below(3) {
                    0 => drop(side.remove(at)),
                    1 => side[at].1 = UNREADABLE,
                    _ => side[at].1 = random.next_u64().into(),
                }
            }
            match abridged(&Sketch::of(&here, 1 + random.below(4)), &there).restore(&here) {
                Some(restored) => assert_eq!(restored, there),
                None => collisions += 1,
            }
        }
        assert!((1..30).contains(&collisions), "{collisions}");
    }

    #[test]
    fn one_difference_in_the_largest_leaf_costs_a_few_keys() {
        let there = listing(1_000);
        let (here, sketch) = (&there[1..], Sketch::of(&there[1..], 1));
        let answer = abridged(&sketch, &there);
        assert!(sketch.0.len() <= 256 && answer.keys.len() <= 10, "{} cells, {answer:?}", sketch.0.len());
        assert_eq!(answer.restore(here), Some(there));
    }

    #[test]
    fn an_incomplete_listing_is_not_abridged_nor_one_without_a_sketch() {
        let keys = listing(9);
        for (sketch, more) in [(Sketch::of(&keys, 1), true), (Sketch::of(&keys, 0), false), (Sketch::of(&[], 9), false)]
        {
            let answer = TreeAnswer::Keys { keys: keys.clone(), more };
            assert_eq!(sketch.abridge(answer.clone()), answer);
        }
    }
}
