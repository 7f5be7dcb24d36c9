//! Encodes and decodes the messages that nodes exchange for tombstone garbage collection (reaping). A message is a tag
//! followed by its fields in order, big-endian. New messages get new tags, which older nodes reject.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use bytes::Bytes;

use super::{
    Horizon, Mark, Notes, PAGE_RECORDS_MAX, Reply, Request, Rules, Scope, Step, Tally, Ticket, notes::KEY_BITS,
};
use crate::{
    codec::{Buffer, Codec, Malformed, converted, read, structure, variants, write_all},
    departures::Departures,
    ident::StoreKey,
    layout::PARTITION_BITS_MAX,
};

/// The longest message: notes with full bitmaps, and a bitmap of all partitions of the largest ring.
pub const MESSAGE_BYTES_MAX: usize = 64 + ((2 << KEY_BITS) + (1 << PARTITION_BITS_MAX)) / 64 * WORD_BYTES;

/// A word of a bitmap, with its index.
const WORD_BYTES: usize = 4 + 8;

structure!(Ticket { process, number });
structure!(Mark { process, count });
structure!(Rules { custody_term, has_ordered_notes });
structure!(Horizon { expired, written });
variants!(Scope { 0 All, 1 Bucket(name), 2 Key(store_key), 3 Pressure { caches, full } });
converted!(Departures as Bytes, |it| Self::encode(it).into(), |bytes| Some(Self::decode(&bytes)));

// Between regions, notes are sent as a whole reply.
converted!(Notes as Bytes, |notes| Reply::Fenced(notes.clone()).encode().into(), |bytes| {
    if let Ok(Reply::Fenced(notes)) = Reply::decode(&bytes) { Some(notes) } else { None }
});

impl Codec for Request {
    fn write(&self, bytes: &mut Buffer) {
        match self {
            Self::Clock => write_all!(bytes, 0u8),
            Self::Open { epoch, region_term, departures, rules } => {
                write_all!(bytes, 8u8, region_term, epoch, rules, departures)
            }
            Self::Start { ticket, step } => write_all!(bytes, 2u8, ticket, step),
            Self::Poll { ticket } => write_all!(bytes, 3u8, ticket),
            Self::Confirm { view, records } => write_all!(bytes, 4u8, view, records),
            Self::Remove { view, clock, records } => write_all!(bytes, 5u8, clock, view, records),
            Self::Hurry { full } => write_all!(bytes, 7u8, full),
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match u8::read(bytes)? {
            0 => Self::Clock,
            8 => Self::Open {
                region_term: read(bytes)?,
                epoch: read(bytes)?,
                rules: read(bytes)?,
                departures: read(bytes)?,
            },
            2 => Self::Start { ticket: read(bytes)?, step: read(bytes)? },
            3 => Self::Poll { ticket: read(bytes)? },
            4 => Self::Confirm { view: read(bytes)?, records: read_page(bytes)? },
            5 => Self::Remove { clock: read(bytes)?, view: read(bytes)?, records: read_page(bytes)? },
            7 => Self::Hurry { full: read(bytes)? },
            value => return Err(Malformed::Choice { field: "request", value }),
        })
    }
}

impl Codec for Step {
    fn write(&self, bytes: &mut Buffer) {
        match self {
            Self::Sweep { scope, horizon, salt, blocked } => match blocked.is_empty() {
                true => write_all!(bytes, 0u8, horizon, salt, scope),
                false => write_all!(bytes, 5u8, horizon, salt, blocked, scope),
            },
            Self::Begin { salt } => write_all!(bytes, 1u8, salt),
            Self::Release { notes } => write_all!(bytes, 4u8, notes.salt, notes.words, notes.partitions),
            Self::DrainTo { number } => write_all!(bytes, 6u8, number),
            Self::FenceExcept { absent } => write_all!(bytes, 7u8, absent),
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match u8::read(bytes)? {
            tag @ (0 | 5) => Self::Sweep {
                horizon: read(bytes)?,
                salt: read(bytes)?,
                blocked: if tag == 5 { read(bytes)? } else { BTreeSet::new() },
                scope: read(bytes)?,
            },
            1 => Self::Begin { salt: read(bytes)? },
            4 => Self::Release { notes: read_notes(bytes)?.into() },
            6 => Self::DrainTo { number: read(bytes)? },
            7 => Self::FenceExcept { absent: read(bytes)? },
            value => return Err(Malformed::Choice { field: "step", value }),
        })
    }
}

impl Codec for Reply {
    fn write(&self, bytes: &mut Buffer) {
        match self {
            Self::Clock(wall_ms) => write_all!(bytes, 0u8, wall_ms),
            Self::Opened { ticket, wall_ms, is_stable, mark } => {
                write_all!(bytes, 9u8, ticket, wall_ms, is_stable, mark)
            }
            Self::Working => write_all!(bytes, 2u8),
            Self::Counted(tally) => {
                let is_extended = tally.has_pins || tally.demoted > 0;
                bytes.push(if is_extended { 8 } else { 3 });
                write_all!(bytes, tally.due, tally.due_bytes, tally.differing, tally.noted);
                write_all!(bytes, tally.removed, tally.removed_bytes, tally.moving, tally.has_more);
                if is_extended {
                    write_all!(bytes, tally.has_pins, tally.demoted);
                }
            }
            Self::Begun => write_all!(bytes, 4u8),
            Self::Drained(mark) => write_all!(bytes, 5u8, mark),
            Self::Fenced(notes) => write_all!(bytes, 6u8, notes.salt, notes.words, notes.partitions),
            Self::Records(verdicts) => write_all!(bytes, 7u8, verdicts),
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match u8::read(bytes)? {
            0 => Self::Clock(read(bytes)?),
            9 => Self::Opened {
                ticket: read(bytes)?,
                wall_ms: read(bytes)?,
                is_stable: read(bytes)?,
                mark: read(bytes)?,
            },
            2 => Self::Working,
            tag @ (3 | 8) => Self::Counted(Tally {
                due: read(bytes)?,
                due_bytes: read(bytes)?,
                differing: read(bytes)?,
                noted: read(bytes)?,
                removed: read(bytes)?,
                removed_bytes: read(bytes)?,
                moving: read(bytes)?,
                has_more: read(bytes)?,
                has_pins: tag == 8 && bool::read(bytes)?,
                demoted: if tag == 8 { read(bytes)? } else { 0 },
            }),
            4 => Self::Begun,
            5 => Self::Drained(read(bytes)?),
            6 => Self::Fenced(read_notes(bytes)?),
            7 => Self::Records(read(bytes)?),
            value => return Err(Malformed::Choice { field: "reply", value }),
        })
    }
}

/// A set of partitions, as the words of a bitmap that are not zero.
impl Codec for BTreeSet<u32> {
    fn write(&self, bytes: &mut Buffer) {
        let mut words = BTreeMap::<u32, u64>::new();
        self.iter().for_each(|at| *words.entry(at / 64).or_default() |= 1 << (at % 64));
        words.write(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let ones =
            |(at, word): (u32, u64)| (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| at * 64 + bit);
        Ok(read_bitmap(bytes, PARTITION_BITS_MAX.into())?.into_iter().flat_map(ones).collect())
    }
}

fn read_page(bytes: &mut &[u8]) -> Result<Vec<(StoreKey, u128)>, Malformed> {
    let records: Vec<_> = read(bytes)?;
    if records.len() <= PAGE_RECORDS_MAX { Ok(records) } else { Err(Malformed::Invalid("number of records")) }
}

fn read_notes(bytes: &mut &[u8]) -> Result<Notes, Malformed> {
    let salt = read(bytes)?;
    Ok(Notes { words: read_bitmap(bytes, KEY_BITS + 1)?, partitions: read(bytes)?, ..Notes::new(salt) })
}

/// A bitmap of 2^`bits` bits.
fn read_bitmap(bytes: &mut &[u8], bits: u32) -> Result<BTreeMap<u32, u64>, Malformed> {
    let words = BTreeMap::<u32, u64>::read(bytes)?;
    let fits = words.last_key_value().is_none_or(|(at, _)| *at < (1 << bits) / 64);
    if fits { Ok(words) } else { Err(Malformed::Invalid("bitmap index")) }
}
