//! The on-disk format of a journal record: a 24-byte header, the content, and zero padding to a multiple of 8 bytes.
//!
//! ```text
//! length      u32   of the content
//! reserved    u32   0
//! checksum    u64   of the two numbers above and the record's position
//! content     u64   checksum of the content
//! ```
//!
//! All numbers are little-endian. The checksums are XXH3 with a per-journal seed. The header's checksum covers the
//! position, so the old records in a recycled segment are invalid at the segment's new positions, and a value that a
//! client has stored can't pass for a record.
//!
//! After a clean shutdown, an end marker takes the place of the next header: a tag, eight zeros, and the checksum of
//! the tag and the position. The zeros make it invalid as a header.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub(super) const HEAD_BYTES: u64 = 24;

/// Zeros that overwrite a torn header or an end marker.
pub(super) const NO_HEAD: [u8; HEAD_BYTES as usize] = [0; HEAD_BYTES as usize];

const END_TAG: &[u8; 8] = b"log ends";

/// Records start at multiples of this, so a search for the next one need not try every byte.
pub(super) const ALIGNMENT: u64 = 8;

/// Maximum record length. It equals the store's limit, which is eight times the largest configurable value size.
pub const RECORD_BYTES_MAX: usize = 8 * (16 << 20);

/// The seed of a journal's checksums.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seed(u64);

/// A record header whose own checksum is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) length: usize,
    checksum: u64,
    content_checksum: u64,
}

/// Returns the on-disk size of a record with `length` bytes of content.
pub(super) fn stored_bytes(length: usize) -> u64 {
    (HEAD_BYTES + length as u64).next_multiple_of(ALIGNMENT)
}

impl Seed {
    pub(super) fn new(identity: &[u8; 16]) -> Self {
        Self(xxh3_64(identity))
    }

    /// Appends the encoding of a record at `position`. The content must not be longer than [`RECORD_BYTES_MAX`].
    pub(super) fn encode(self, into: &mut Vec<u8>, position: u64, content: &[u8]) {
        let start = into.len();
        into.extend_from_slice(&(content.len() as u32).to_le_bytes());
        into.extend_from_slice(&[0; 4]);
        let checksum = self.checksum(position, &into[start..]);
        into.extend_from_slice(&checksum.to_le_bytes());
        into.extend_from_slice(&xxh3_64_with_seed(content, checksum).to_le_bytes());
        into.extend_from_slice(content);
        into.resize(start + stored_bytes(content.len()) as usize, 0);
    }

    /// Decodes a record header. Returns `None` if the bytes are not a valid header at `position`.
    pub(super) fn decode(self, position: u64, head: &[u8]) -> Option<Head> {
        let (numbers, checksums) = head.split_at_checked(8)?;
        let (checksum, content_checksum) = checksums.split_at_checked(8)?;
        let checksum = u64::from_le_bytes(checksum.try_into().ok()?);
        // Check for zero first, because most of the searched space is zeros.
        if checksum == 0 || checksum != self.checksum(position, numbers) {
            return None;
        }
        Some(Head {
            length: u32::from_le_bytes(*numbers.first_chunk()?) as usize,
            checksum,
            content_checksum: u64::from_le_bytes(content_checksum.try_into().ok()?),
        })
    }

    /// The marker of a log that ends at this position.
    pub(super) fn end_marker(self, position: u64) -> [u8; HEAD_BYTES as usize] {
        let mut marker = NO_HEAD;
        marker[..8].copy_from_slice(END_TAG);
        marker[16..].copy_from_slice(&self.checksum(position, END_TAG).to_le_bytes());
        marker
    }

    fn checksum(self, position: u64, numbers: &[u8]) -> u64 {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&position.to_le_bytes());
        bytes[8..].copy_from_slice(numbers);
        xxh3_64_with_seed(&bytes, self.0)
    }
}

impl Head {
    /// The position behind the record that begins at `position`.
    pub(super) fn next(&self, position: u64) -> u64 {
        position + stored_bytes(self.length)
    }

    /// Whether this is the content that the record was written with.
    pub(super) fn has_content(&self, content: &[u8]) -> bool {
        self.content_checksum == xxh3_64_with_seed(content, self.checksum)
    }
}

#[cfg(test)]
mod tests {
    use super::{HEAD_BYTES, Seed, stored_bytes};

    const SEED: [u8; 16] = [7; 16];

    #[test]
    fn a_record_is_read_only_where_it_was_written_and_by_its_own_journal() {
        let (seed, mut bytes) = (Seed::new(&SEED), vec![0xff; 8]);
        seed.encode(&mut bytes, 4_096, b"content");
        assert_eq!(bytes.len() as u64, 8 + stored_bytes(7));
        let (head, content) = bytes[8..].split_at(HEAD_BYTES as usize);
        let found = seed.decode(4_096, head).unwrap();
        assert_eq!(found.length, 7);
        assert!(found.has_content(&content[..7]));
        assert!(!found.has_content(b"contenT"));
        assert_eq!(seed.decode(4_104, head), None, "another position");
        assert_eq!(Seed::new(&[8; 16]).decode(4_096, head), None, "another journal");
    }

    #[test]
    fn an_end_marker_is_not_a_head_and_is_bound_to_its_journal_and_position() {
        let seed = Seed::new(&SEED);
        let marker = seed.end_marker(64);
        assert_eq!(seed.decode(64, &marker), None);
        assert_ne!(marker, seed.end_marker(72));
        assert_ne!(marker, Seed::new(&[8; 16]).end_marker(64));
    }

    #[test]
    fn every_changed_bit_is_noticed() {
        let (seed, mut bytes) = (Seed::new(&SEED), Vec::new());
        seed.encode(&mut bytes, 64, b"12345678");
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            let (head, content) = bytes.split_at(HEAD_BYTES as usize);
            assert!(seed.decode(64, head).is_none_or(|head| !head.has_content(content)), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }
}
