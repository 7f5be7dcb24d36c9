//! A block: short records with neighbouring keys, which are one value in LMDB and fill one page.
//!
//! ```text
//! count u16 | count × store key, ascending | count × end of its record u16 | records
//! ```
//!
//! Numbers are little-endian. A block is stored under its last key, by which one that is damaged or in the place of another
//! is recognised. Its records have their own checksums, so damage to one leaves the others readable.

/// What a page of 4 KiB has room for.
pub(super) const BLOCK_BYTES_MAX: usize = 4_096 - 16;

const COUNT_BYTES: usize = 2;
const END_BYTES: usize = 2;

pub(super) type BlockKey = [u8; 32];

/// A record as it is stored, with its key.
pub(super) type Entry<'b> = (&'b BlockKey, &'b [u8]);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Block<'b> {
    keys: &'b [BlockKey],
    ends: &'b [[u8; END_BYTES]],
    records: &'b [u8],
}

impl<'b> Block<'b> {
    /// The block that is stored under a key; `None` if it is damaged as a whole.
    pub(super) fn parse(last: &[u8], bytes: &'b [u8]) -> Option<Self> {
        let (count, rest) = bytes.split_first_chunk().filter(|_| bytes.len() <= BLOCK_BYTES_MAX)?;
        let count = usize::from(u16::from_le_bytes(*count));
        let (keys, rest) = rest.split_at_checked(count * size_of::<BlockKey>())?;
        let (ends, records) = rest.split_at_checked(count * END_BYTES)?;
        let block = Self { keys: keys.as_chunks().0, ends: ends.as_chunks().0, records };
        (block.keys.last()? == last).then_some(block)
    }

    /// It compares all keys: they lie side by side, and one that is damaged hides no other.
    pub(super) fn get(&self, key: &[u8]) -> Option<&'b [u8]> {
        let key: &BlockKey = key.try_into().ok()?;
        self.keys.iter().position(|other| other == key).map(|at| self.record(at))
    }

    pub(super) fn entries(self) -> impl ExactSizeIterator<Item = Entry<'b>> {
        self.keys.iter().enumerate().map(move |(at, key)| (key, self.record(at)))
    }

    /// Whether the keys ascend, as they do unless one is damaged.
    pub(super) fn is_ordered(&self) -> bool {
        self.keys.is_sorted_by(|left, right| left < right)
    }

    /// Empty if its place is impossible: no checksum accepts that.
    fn record(&self, at: usize) -> &'b [u8] {
        let end = |at: usize| usize::from(u16::from_le_bytes(self.ends[at]));
        self.records.get(at.checked_sub(1).map_or(0, end)..end(at)).unwrap_or_default()
    }
}

/// The length of one block with these entries.
pub(super) fn length(entries: &[Entry<'_>]) -> usize {
    COUNT_BYTES + entries.iter().map(entry_bytes).sum::<usize>()
}

/// Divides entries among as few blocks as can take them, all about equally full.
pub(super) fn divide<'e, 'b>(mut entries: &'e [Entry<'b>]) -> impl Iterator<Item = &'e [Entry<'b>]> {
    const ROOM: usize = BLOCK_BYTES_MAX - COUNT_BYTES;
    let mut left = length(entries) - COUNT_BYTES;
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
pub(super) fn encode(entries: &[Entry<'_>], bytes: &mut Vec<u8>) {
    debug_assert!(length(entries) <= BLOCK_BYTES_MAX);
    bytes.clear();
    bytes.extend_from_slice(&(entries.len() as u16).to_le_bytes());
    entries.iter().for_each(|(key, _)| bytes.extend_from_slice(*key));
    let mut end = 0;
    for (_, record) in entries {
        end += record.len() as u16;
        bytes.extend_from_slice(&end.to_le_bytes());
    }
    entries.iter().for_each(|(_, record)| bytes.extend_from_slice(record));
}

fn entry_bytes((key, record): &Entry<'_>) -> usize {
    key.len() + END_BYTES + record.len()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::proptest};

    use super::{BLOCK_BYTES_MAX, Block, BlockKey, Entry, divide, encode, length};

    fn records(lengths: &[usize]) -> Vec<(BlockKey, Vec<u8>)> {
        (0..).zip(lengths).map(|(number, length)| ([number; 32], vec![number; *length])).collect()
    }

    fn entries(records: &[(BlockKey, Vec<u8>)]) -> Vec<Entry<'_>> {
        records.iter().map(|(key, record)| (key, &record[..])).collect()
    }

    proptest! {
        #[test]
        fn entries_are_divided_among_full_blocks_and_found_there(lengths in vec(0..=512_usize, 0..200)) {
            let (records, mut bytes) = (records(&lengths), Vec::new());
            let entries = entries(&records);
            let parts: Vec<_> = divide(&entries).collect();
            assert_eq!(parts.concat(), entries);
            assert!(parts.len() <= 1 + length(&entries) / (BLOCK_BYTES_MAX - 550));
            for part in parts {
                encode(part, &mut bytes);
                let block = Block::parse(part[part.len() - 1].0, &bytes).unwrap();
                assert!(block.is_ordered() && block.entries().eq(part.iter().copied()));
                assert!(part.iter().all(|(key, record)| block.get(*key) == Some(record)));
                assert_eq!(block.get(&[255; 32]), None);
            }
        }
    }

    #[test]
    fn a_flipped_bit_is_noticed_or_harms_at_most_two_records() {
        let (records, mut bytes) = (records(&[90; 20]), Vec::new());
        encode(&entries(&records), &mut bytes);
        assert!(Block::parse(&[18; 32], &bytes).is_none(), "in the place of another");
        assert!(Block::parse(&[0; 32], &[0; 100]).is_none(), "zeros");
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let Some(block) = Block::parse(&[19; 32], &flipped) else { continue };
            let harmed = records.iter().filter(|(key, record)| block.get(key) != Some(record)).count();
            assert!((1..=2).contains(&harmed), "bit {bit}: {harmed}");
        }
    }
}
