//! The metadata row that a replica stores for each of its partitions, and its encoding. The row holds the partition's
//! *view* (which sets of owners are active), the ID (*dot*) of the last version created here, and counts and a digest
//! sum over the records. It is updated in the same transaction as the write that affects it.

use alloc::{vec, vec::Vec};

use crate::{
    layout::View,
    version::{Actor, Dot, register::Floor},
};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The format that adds the writer ID for counters, sets and maps. Rows use the oldest of formats 3 to 5 that can hold
/// their fields, so that older releases can read as many as possible.
const FORMAT: u8 = 5;
const FORMAT_BYTES: usize = FORMAT_4_BYTES + 8 + 8;

/// The format that adds the floor: the highest clock and ballot among the partition's reaped records.
const FORMAT_4: u8 = 4;
const FORMAT_4_BYTES: usize = FORMAT_3_BYTES + 8 + 8;

/// The format without a floor, for partitions whose reaped records have left none.
const FORMAT_3: u8 = 3;
const FORMAT_3_BYTES: usize = FORMAT_2_BYTES + 8 + 8 + 8 + 1;

/// An older format, without the fields for moving partitions. Still read, not written.
const FORMAT_2: u8 = 2;
const FORMAT_2_BYTES: usize = FORMAT_1_BYTES + 8;

/// A still older format, also without [`PartitionRow::inexact`].
const FORMAT_1: u8 = 1;
const FORMAT_1_BYTES: usize = 17 + 5 + 16 + 16 + 16 + 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionRow {
    /// The newest view that this replica knows. This is the view fence: requests with an older view are rejected.
    pub view: View,
    /// The last dot that was minted here; `None` before the first. Its actor is current only in the process that
    /// created it.
    pub last: Option<Dot>,
    pub records: u64,
    /// How many records have no live version.
    pub deleted: u64,
    /// The sum of all records' digests, modulo 2^128. Together with the record count, it lets a scrub detect *missing*
    /// records, which a checksum inside a record can't.
    pub sum: u128,
    /// The number of unreadable records that were replaced or deleted, whose contribution to `deleted` and `sum` was
    /// unknown. Unless this is 0, those two fields are unreliable; `records` is always exact.
    pub inexact: u64,
    /// The newest epoch for which this replica was complete (FULL): it had merged a majority of every active
    /// configuration but the newest, each read after its view fence. 0 for none, also for an owner that never needed
    /// it.
    pub full_epoch: u64,
    /// The progress of the initial copy: store keys whose first 64 bits are below this have been copied. All bits are
    /// set once the copy is complete.
    pub copied: u64,
    /// The newest known configuration that this node belongs to; 0 for none. No data is deleted while that
    /// configuration may be active.
    pub owned: u64,
    /// The partition was handed over and deleted. The row remains, to refuse requests under an old view.
    pub is_moved: bool,
    /// The highest clock and promised ballot among the partition's reaped records.
    pub floor: Floor,
    /// The last dot of this replica's CRDT writer; `None` if the next update must use a new writer.
    pub writer: Option<Dot>,
}

/// Why an encoded row is unusable. In that case an unknown amount of data is lost, and the shard must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowError {
    /// Its length or its checksum is wrong, or it belongs to another partition.
    Damaged,
    UnknownFormat(u8),
}

impl PartitionRow {
    pub fn new(view: View) -> Self {
        Self {
            view,
            last: None,
            records: 0,
            deleted: 0,
            sum: 0,
            inexact: 0,
            full_epoch: 0,
            copied: 0,
            owned: 0,
            is_moved: false,
            floor: Floor::default(),
            writer: None,
        }
    }

    /// The row as bytes: `version u8 = 5 | xxh3-128 over the rest, seeded by bits and prefix | bits u8 | prefix u32 |
    /// lo u64 | hi u64 | actor u64 | seq u64 | records u64 | deleted u64 | sum u128 | forgotten u64 | full u64 | copied
    /// u64 | owned u64 | is_moved u8 | floor's counter u64 | floor's clock u64 | writer u64 | its seq u64`, integers
    /// little-endian. A `seq` of 0 means no dot. Without a writer the version is 4 and ends with the floor; without a floor
    /// either it is 3.
    pub fn encode(&self) -> Vec<u8> {
        let last = self.last.unwrap_or(Dot { actor: Actor(0), seq: 0 });
        let (format, length) = match self.writer {
            Some(_) => (FORMAT, FORMAT_BYTES),
            None if self.floor != Floor::default() => (FORMAT_4, FORMAT_4_BYTES),
            None => (FORMAT_3, FORMAT_3_BYTES),
        };
        let mut bytes = vec![0; length];
        bytes[0] = format;
        bytes[17] = self.view.bits;
        bytes[18..22].copy_from_slice(&self.view.prefix.to_le_bytes());
        let words = [self.view.lo, self.view.hi, last.actor.0, last.seq, self.records, self.deleted];
        for (at, word) in words.into_iter().enumerate() {
            bytes[22 + 8 * at..30 + 8 * at].copy_from_slice(&word.to_le_bytes());
        }
        bytes[70..86].copy_from_slice(&self.sum.to_le_bytes());
        bytes[86..94].copy_from_slice(&self.inexact.to_le_bytes());
        bytes[94..102].copy_from_slice(&self.full_epoch.to_le_bytes());
        bytes[102..110].copy_from_slice(&self.copied.to_le_bytes());
        bytes[110..118].copy_from_slice(&self.owned.to_le_bytes());
        bytes[118] = u8::from(self.is_moved);
        let writer = self.writer.map_or([0; 2], |writer| [writer.actor.0, writer.seq]);
        let optional = [self.floor.counter, self.floor.clock].into_iter().chain(writer);
        for (place, word) in bytes[FORMAT_3_BYTES..].as_chunks_mut::<8>().0.iter_mut().zip(optional) {
            place.copy_from_slice(&word.to_le_bytes());
        }
        let checksum = xxh3_128_with_seed(&bytes[17..], seed(self.view.prefix, self.view.bits));
        bytes[1..17].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    pub fn decode(prefix: u32, bits: u8, bytes: &[u8]) -> Result<Self, RowError> {
        match (bytes.first(), bytes.len()) {
            (Some(&FORMAT), FORMAT_BYTES)
            | (Some(&FORMAT_4), FORMAT_4_BYTES)
            | (Some(&FORMAT_3), FORMAT_3_BYTES)
            | (Some(&FORMAT_2), FORMAT_2_BYTES)
            | (Some(&FORMAT_1), FORMAT_1_BYTES) => {}
            (Some(&format), _) if !(FORMAT_1..=FORMAT).contains(&format) => {
                return Err(RowError::UnknownFormat(format));
            }
            (_, _) => return Err(RowError::Damaged),
        }
        let (body, mut checksum) = (&bytes[17..], [0; 16]);
        checksum.copy_from_slice(&bytes[1..17]);
        if xxh3_128_with_seed(body, seed(prefix, bits)) != u128::from_le_bytes(checksum) || body[0] != bits {
            return Err(RowError::Damaged);
        }
        let word_at = |at: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&bytes[at..at + 8]);
            u64::from_le_bytes(word)
        };
        let word = |at: usize| word_at(22 + 8 * at);
        let mut sum = [0; 16];
        sum.copy_from_slice(&bytes[70..86]);
        let forgotten = if bytes[0] == FORMAT_1 { 0 } else { word(8) };
        let moving = (bytes[0] >= FORMAT_3).then(|| (word(9), word(10), word(11), bytes[118]));
        let floor = (bytes[0] >= FORMAT_4).then(|| Floor { counter: word_at(119), clock: word_at(127) });
        // The older formats were only written by owners.
        let (full, copied, owned, is_moved) = moving.unwrap_or((0, 0, word(1), 0));
        let last = Dot { actor: Actor(word(2)), seq: word(3) };
        Ok(Self {
            view: View { prefix, bits, lo: word(0), hi: word(1) },
            last: (last.seq > 0).then_some(last),
            records: word(4),
            deleted: word(5),
            sum: u128::from_le_bytes(sum),
            inexact: forgotten,
            full_epoch: full,
            copied,
            owned,
            is_moved: is_moved != 0,
            floor: floor.unwrap_or_default(),
            writer: (bytes[0] == FORMAT).then(|| Dot { actor: Actor(word_at(135)), seq: word_at(143) }),
        })
    }
}

fn seed(prefix: u32, bits: u8) -> u64 {
    u64::from(bits) << 32 | u64::from(prefix)
}
