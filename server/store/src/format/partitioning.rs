//! Maps store keys (the hashes under which records are stored) to partitions and shards, by their leading bits.

use dynamo::{
    ident::StoreKey,
    layout::View,
    replica::{PartitionRow, find_row},
};
use rustc_hash::FxHashMap;

/// The metadata rows of partitions, by prefix length in bits and prefix.
pub(crate) type PartitionRows = FxHashMap<(u8, u32), PartitionRow>;

/// Returns the metadata row of a key's partition. `bits` is the prefix length to try first.
pub(crate) fn row_of<'r>(rows: &'r PartitionRows, store_key: &StoreKey, bits: u8) -> Option<&'r PartitionRow> {
    find_row(store_key, bits, |bits, prefix| rows.get(&(bits, prefix)))
}

/// Returns a key's shard, chosen by the leading bits of its hash. A partition therefore lies in one shard, unless there
/// are more shards than partitions.
pub(crate) fn shard_of(store_key: &StoreKey, shards: u8) -> usize {
    (usize::from(store_key.0[0]) * usize::from(shards)) >> 8
}

/// The shards that have keys of a partition: one, unless there are more shards than partitions.
pub(crate) fn shards_of(prefix: u32, bits: u8, shards: u8) -> std::ops::RangeInclusive<usize> {
    shard_of(&first_key(prefix, bits), shards)..=shard_of(&last_key(prefix, bits), shards)
}

/// The lowest possible key of a partition.
pub(crate) fn first_key(prefix: u32, bits: u8) -> StoreKey {
    let mut key = [0; 32];
    key[..4].copy_from_slice(&prefix_start(prefix, bits).to_be_bytes());
    StoreKey(key)
}

/// The highest possible key of a partition.
pub(crate) fn last_key(prefix: u32, bits: u8) -> StoreKey {
    let mut key = [0xff; 32];
    let below = u32::MAX.checked_shr(u32::from(bits)).unwrap_or(0);
    key[..4].copy_from_slice(&(prefix_start(prefix, bits) | below).to_be_bytes());
    StoreKey(key)
}

pub(crate) fn first_key_of(number: u8, shards: u8) -> StoreKey {
    first_key(number.into(), shards.trailing_zeros() as u8)
}

pub(crate) fn last_key_of(number: u8, shards: u8) -> StoreKey {
    last_key(number.into(), shards.trailing_zeros() as u8)
}

fn prefix_start(prefix: u32, bits: u8) -> u32 {
    prefix.checked_shl(32 - u32::from(bits.min(32))).unwrap_or(0)
}

pub(crate) fn partition_id(view: &View) -> (u8, u32) {
    (view.bits, view.prefix)
}

#[cfg(test)]
mod tests {
    use super::{first_key, last_key, shard_of, shards_of};

    #[test]
    fn a_partition_lies_in_one_shard_when_there_are_enough_partitions() {
        for shards in [1_u8, 2, 4, 8, 16] {
            for bits in [8_u8, 10, 20] {
                for prefix in [0, 1, (1 << bits) / 2, (1 << bits) - 1] {
                    let range = shards_of(prefix, bits, shards);
                    assert_eq!(range.start(), range.end(), "{prefix:#x}/{bits} of {shards}");
                    assert_eq!(first_key(prefix, bits).id().prefix(bits), prefix);
                    assert_eq!(last_key(prefix, bits).id().prefix(bits), prefix);
                }
            }
            assert_eq!(shards_of(0, 0, shards), 0..=usize::from(shards) - 1);
            assert_eq!(shard_of(&last_key(0, 0), shards), usize::from(shards) - 1);
        }
    }

    #[test]
    fn the_shards_in_order_hold_the_keys_in_order() {
        let numbers: Vec<usize> = (0..=255).map(|first| shard_of(&first_key(first, 8), 4)).collect();
        assert!(numbers.is_sorted());
        assert_eq!((numbers[0], numbers[64], numbers[128], numbers[255]), (0, 1, 2, 3));
    }
}
