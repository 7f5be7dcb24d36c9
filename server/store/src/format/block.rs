//! The format of a *block*: short records with adjacent keys, packed into a single LMDB value that fills one page.
//!
//! ```text
//! count u16 | checksum of the keys u32 | count × store key, ascending | count × end of its record u16 | records
//! ```
//!
//! Numbers are little-endian. A block is stored under its last key, which reveals a block that is in the wrong place.
//! Each record has its own checksum, so corruption of one leaves the others readable. Each also contains its bucket and
//! key, from which a corrupt store key is reconstructed.

use xxhash_rust::xxh3::xxh3_64;

use super::compressed::verified_key;

/// The space available in a 4 KiB page.
pub(crate) const BLOCK_BYTES_MAX: usize = 4_096 - 16;

const HEAD_BYTES: usize = 6;
const END_BYTES: usize = 2;

pub(crate) type BlockKey = [u8; 32];

/// A record as it is stored, with its key.
pub(crate) type Entry<'b> = (&'b BlockKey, &'b [u8]);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Block<'k, 'b> {
    /// The block's keys. If they were repaired, they are in a separate buffer.
    keys: &'k [BlockKey],
    ends: &'b [[u8; END_BYTES]],
    records: &'b [u8],
}

impl<'k, 'b: 'k> Block<'k, 'b> {
    /// Parses the block that is stored under the key `last`. Damaged keys are reconstructed in `repaired`. Returns
    /// `None` if the block as a whole is damaged.
    pub(crate) fn read(last: &[u8], bytes: &'b [u8], repaired: &'k mut Vec<u8>) -> Option<Self> {
        let (mut block, stored) = Self::parse(bytes)?;
        if stored != checksum(block.keys.as_flattened()) {
            let claimed = |(key, stored): Entry<'_>| {
                let claimed = verified_key(stored);
                (claimed.map_or(*key, |claimed| claimed.0), claimed.is_some())
            };
            let (keys, are_verified): (Vec<BlockKey>, Vec<bool>) = block.entries().map(claimed).unzip();
            *repaired = keys.into_flattened();
            block.keys = repaired.as_chunks().0;
            // The checksum may be what is damaged.
            let is_whole = block.keys.is_sorted_by(|left, right| left < right) && !are_verified.contains(&false);
            if stored != checksum(repaired) && !is_whole {
                return None;
            }
        }
        (block.keys.last()? == last).then_some(block)
    }

    /// Parses a possible block, which may have trailing bytes, without verifying it. Only its records' own checksums
    /// can confirm it.
    pub(crate) fn unchecked(bytes: &'b [u8]) -> Option<Self> {
        Self::parse(&bytes[..bytes.len().min(BLOCK_BYTES_MAX)]).map(|(block, _)| block)
    }

    fn parse(bytes: &'b [u8]) -> Option<(Self, [u8; 4])> {
        let (count, rest) = bytes.split_first_chunk().filter(|_| bytes.len() <= BLOCK_BYTES_MAX)?;
        let (count, (stored, rest)) = (usize::from(u16::from_le_bytes(*count)), rest.split_first_chunk()?);
        let (keys, rest) = rest.split_at_checked(count * size_of::<BlockKey>())?;
        let (ends, records) = rest.split_at_checked(count * END_BYTES)?;
        Some((Self { keys: keys.as_chunks().0, ends: ends.as_chunks().0, records }, *stored))
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&'b [u8]> {
        let key: &BlockKey = key.try_into().ok()?;
        self.keys.iter().position(|other| other == key).map(|at| self.record(at))
    }

    /// Whether a key lies between its first and its last one, so that no other block can have it.
    pub(crate) fn spans(&self, key: &[u8]) -> bool {
        self.range().is_some_and(|(first, last)| first[..] <= *key && *key <= last[..])
    }

    /// Its first and its last key.
    pub(crate) fn range(&self) -> Option<(&'k BlockKey, &'k BlockKey)> {
        self.keys.first().zip(self.keys.last())
    }

    pub(crate) fn entries(self) -> impl ExactSizeIterator<Item = Entry<'k>> {
        let Self { keys, ends, records } = self;
        let block = Block { keys, ends, records };
        keys.iter().enumerate().map(move |(at, key)| (key, block.record(at)))
    }

    /// Empty if its place is impossible: no checksum accepts that.
    fn record(&self, at: usize) -> &'b [u8] {
        let end = |at: usize| usize::from(u16::from_le_bytes(self.ends[at]));
        self.records.get(at.checked_sub(1).map_or(0, end)..end(at)).unwrap_or_default()
    }
}

/// The length of one block with these entries.
pub(crate) fn length(entries: &[Entry<'_>]) -> usize {
    HEAD_BYTES + entries.iter().map(entry_bytes).sum::<usize>()
}

/// Divides entries among as few blocks as can take them, all about equally full.
pub(crate) fn divide<'e, 'b>(mut entries: &'e [Entry<'b>]) -> impl Iterator<Item = &'e [Entry<'b>]> {
    const ROOM: usize = BLOCK_BYTES_MAX - HEAD_BYTES;
    let mut left = length(entries) - HEAD_BYTES;
    std::iter::from_fn(move || {
        let (share, mut bytes) = (left.div_ceil(left.div_ceil(ROOM).max(1)), 0);
        let fits = |entry: &&Entry<'_>| {
            let fits = bytes < share && bytes + entry_bytes(entry) <= ROOM;
            bytes += if fits { entry_bytes(entry) } else { 0 };
            fits
        };
        let count = entries.iter().take_while(fits).count();
        left -= bytes;
        entries.split_off(..count.max(1))
    })
}

/// Replaces the content of `bytes` by the block of entries that fit into one.
pub(crate) fn encode(entries: &[Entry<'_>], bytes: &mut Vec<u8>) {
    debug_assert!(length(entries) <= BLOCK_BYTES_MAX);
    bytes.clear();
    bytes.extend_from_slice(&(entries.len() as u16).to_le_bytes());
    bytes.resize(HEAD_BYTES, 0);
    entries.iter().for_each(|(key, _)| bytes.extend_from_slice(*key));
    let checksum = checksum(&bytes[HEAD_BYTES..]);
    bytes[HEAD_BYTES - checksum.len()..HEAD_BYTES].copy_from_slice(&checksum);
    let mut end = 0;
    for (_, record) in entries {
        end += record.len() as u16;
        bytes.extend_from_slice(&end.to_le_bytes());
    }
    entries.iter().for_each(|(_, record)| bytes.extend_from_slice(record));
}

fn checksum(keys: &[u8]) -> [u8; 4] {
    (xxh3_64(keys) as u32).to_le_bytes()
}

fn entry_bytes((key, record): &Entry<'_>) -> usize {
    key.len() + END_BYTES + record.len()
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::{any, proptest},
    };

    use super::{BLOCK_BYTES_MAX, Block, BlockKey, Entry, HEAD_BYTES, divide, encode, length};
    use crate::lmdb::packing::tests::{key, record_of};

    fn records(lengths: &[usize]) -> Vec<(BlockKey, Vec<u8>)> {
        (0..).zip(lengths).map(|(number, length)| ([number; 32], vec![number; *length])).collect()
    }

    fn entries(records: &[(BlockKey, Vec<u8>)]) -> Vec<Entry<'_>> {
        records.iter().map(|(key, record)| (key, &record[..])).collect()
    }

    proptest! {
        #[test]
        fn entries_are_divided_among_full_blocks_and_found_there(lengths in vec(0..=512_usize, 0..200)) {
            let (records, mut bytes, mut repaired) = (records(&lengths), Vec::new(), Vec::new());
            let entries = entries(&records);
            let parts: Vec<_> = divide(&entries).collect();
            assert_eq!(parts.concat(), entries);
            assert!(parts.len() <= 1 + length(&entries) / (BLOCK_BYTES_MAX - 550));
            for part in parts {
                encode(part, &mut bytes);
                let block = Block::read(part[part.len() - 1].0, &bytes, &mut repaired).unwrap();
                assert!(block.entries().eq(part.iter().copied()));
                assert!(part.iter().all(|(key, record)| block.get(*key) == Some(record)));
                assert_eq!(block.get(&[255; 32]), None);
            }
        }

        #[test]
        fn any_bytes_are_a_block_or_none(count in 0..8_u8, rest in vec(any::<u8>(), 0..600)) {
            let bytes = [&[count, 0], &rest[..]].concat();
            assert!(Block::read(&[0; 32], &bytes, &mut Vec::new()).is_none());
        }
    }

    #[test]
    fn a_flipped_bit_in_a_key_harms_nothing_and_elsewhere_is_noticed_or_harms_at_most_two_records() {
        let mut records: Vec<_> = (0..20).map(|number| (key(number), record_of(number))).collect();
        records.sort();
        let (last, mut bytes, mut repaired) = (records[19].0, Vec::new(), Vec::new());
        encode(&entries(&records), &mut bytes);
        assert!(Block::read(&records[18].0, &bytes, &mut repaired).is_none(), "in the place of another");
        assert!(Block::read(&[0; 32], &[0; 100], &mut repaired).is_none(), "zeros");
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let harmed = Block::read(&last, &flipped, &mut repaired)
                .map(|block| records.iter().filter(|(key, record)| block.get(key) != Some(record)).count());
            match bit / 8 {
                0..2 => assert_eq!(harmed, None, "the count, bit {bit}"),
                at if at < HEAD_BYTES + 20 * 32 => assert_eq!(harmed, Some(0), "bit {bit}"),
                _ => assert!(matches!(harmed, Some(1..=2)), "bit {bit}: {harmed:?}"),
            }
        }
    }
}
