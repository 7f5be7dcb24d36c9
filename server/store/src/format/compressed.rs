//! The on-disk format of a record whose values are compressed. It occurs only in a shard's tables, from directory
//! format 7 on.
//!
//! ```text
//! COMPRESSED u8 | checksum of the rest u32 | lengths: head u16, bucket u8, key u16, acceptor u8
//! head | bucket | key | acceptor | zstd frame of the values, with their length and the id of their dictionary
//! ```
//!
//! Numbers are little-endian, and the pieces are those of [`record::Split`]. The checksum keeps damaged lengths and
//! frames away from zstd, and verifies the bucket and key without a dictionary. The record's own checksum verifies the
//! output.

use std::{cell::RefCell, num::NonZeroU32};

use dynamo::{
    ident::StoreKey,
    record::{self, Split},
};
use xxhash_rust::xxh3::xxh3_64;
use zstd::zstd_safe::{self, CCtx, CDict, DCtx, DDict};

/// The flag in the first byte, which otherwise holds a record's format number.
const COMPRESSED: u8 = 0x40;
const CHECKED_AT: usize = 5;

/// Compression level: zstd's default. With a dictionary and short values, it is nearly as fast as level 1.
const LEVEL: i32 = 3;

/// Minimum size worth compressing. For shorter values, the headers outweigh the saving.
const VALUES_BYTES_MIN: usize = 48;

/// Maximum allocation for decompression: twice the largest value size.
const VALUES_BYTES_MAX: usize = 32 << 20;

/// A record stays uncompressed unless it shrinks by an eighth, which justifies decompressing it at every uncached read.
const SAVING_DIVISOR: usize = 8;

/// Filler byte for values that can't be decompressed. Zeros would parse as tombstones.
const FILLER: u8 = 0xff;

thread_local! {
    static DECODER: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// A compressed record whose checksum matches.
pub(crate) struct Compressed<'s> {
    /// The parts of the record; `values` holds the zstd frame.
    pieces: Split<'s>,
    values_bytes: usize,
}

#[derive(Default)]
pub(crate) struct Encoder {
    context: CCtx<'static>,
    dictionary: Option<CDict<'static>>,
    packed: Vec<u8>,
    frame: Vec<u8>,
}

impl<'s> Compressed<'s> {
    /// Returns `None` if the bytes are not a compressed record or are damaged. Damaged bytes also fail to parse as an
    /// uncompressed record.
    pub(crate) fn parse(stored: &'s [u8]) -> Option<Self> {
        let pieces = pieces(stored)?;
        let values_bytes = usize::try_from(zstd_safe::get_frame_content_size(pieces.values).ok()??).ok()?;
        let is_sound = stored[1..CHECKED_AT] == checksum(&stored[CHECKED_AT..]);
        (is_sound && values_bytes <= VALUES_BYTES_MAX).then_some(Self { pieces, values_bytes })
    }

    pub(crate) fn bucket(&self) -> &'s [u8] {
        self.pieces.bucket
    }

    pub(crate) fn dictionary_id(&self) -> Option<NonZeroU32> {
        zstd_safe::get_dict_id_from_frame(self.pieces.values)
    }

    /// The length of the record, without decompressing it.
    pub(crate) fn plain_bytes(&self) -> usize {
        let Split { head, bucket, key, acceptor, .. } = self.pieces;
        let joined = [head, bucket, key, acceptor].concat();
        record::unpack_joined(&joined, &mut Vec::new()).map_or(joined.len(), <[u8]>::len) + self.values_bytes
    }

    /// Replaces the content of `record`. Without the right dictionary, the result fails its checksum like any damaged
    /// record. It still has its names and its length, so that its repair keeps the size of the bucket exact.
    pub(crate) fn decompress(&self, dictionary: Option<&DDict<'_>>, record: &mut Vec<u8>) {
        let Split { head, values: frame, bucket, key, acceptor } = self.pieces;
        let mut joined = Vec::with_capacity(head.len() + self.values_bytes + bucket.len() + key.len() + acceptor.len());
        joined.extend_from_slice(head);
        joined.resize(head.len() + self.values_bytes, FILLER);
        let values = &mut joined[head.len()..];
        let decoded = DECODER.with_borrow_mut(|decoder| match dictionary {
            Some(dictionary) => decoder.decompress_using_ddict(values, frame, dictionary),
            None => decoder.decompress(values, frame),
        });
        if decoded.is_err() {
            values.fill(FILLER);
        }
        [bucket, key, acceptor].iter().for_each(|piece| joined.extend_from_slice(piece));
        if record::unpack_joined(&joined, record).is_none() {
            *record = joined;
        }
    }
}

impl Encoder {
    pub(crate) fn set_dictionary(&mut self, dictionary: Option<&[u8]>) {
        self.dictionary = dictionary.and_then(|dictionary| CDict::try_create(dictionary, LEVEL));
    }

    /// `None` if the record is better stored plain.
    pub(crate) fn compress(&mut self, record: &[u8]) -> Option<Vec<u8>> {
        let Split { head, values, bucket, key, acceptor } = eligible(record, &mut self.packed)?;
        self.frame.clear();
        self.frame.reserve(zstd_safe::compress_bound(values.len()));
        match &self.dictionary {
            Some(dictionary) => self.context.compress_using_cdict(&mut self.frame, values, dictionary).ok()?,
            None => self.context.compress(&mut self.frame, values, LEVEL).ok()?,
        };
        let [head_low, head_high] = u16::try_from(head.len()).ok()?.to_le_bytes();
        let [key_low, key_high] = (key.len() as u16).to_le_bytes();
        let lengths = [head_low, head_high, bucket.len() as u8, key_low, key_high, acceptor.len() as u8];
        if CHECKED_AT + lengths.len() + self.frame.len() > values.len() - values.len() / SAVING_DIVISOR {
            return None;
        }
        let mut stored = [&[COMPRESSED; CHECKED_AT][..], &lengths, head, bucket, key, acceptor, &self.frame].concat();
        let sum = checksum(&stored[CHECKED_AT..]);
        stored[1..CHECKED_AT].copy_from_slice(&sum);
        Some(stored)
    }
}

/// The pieces of a record, unless its values are too short or too long to be compressed.
pub(crate) fn eligible<'r>(record: &'r [u8], buffer: &'r mut Vec<u8>) -> Option<Split<'r>> {
    record::split(record, buffer).filter(|split| (VALUES_BYTES_MIN..=VALUES_BYTES_MAX).contains(&split.values.len()))
}

/// The store key of the names in a stored record of any form, unless its checksum fails.
pub(crate) fn verified_key(stored: &[u8]) -> Option<StoreKey> {
    let is_sound = |key: &StoreKey| record::verify(key, record::unpacked(stored, &mut Vec::new())).is_ok();
    claimed_key(stored).filter(|key| Compressed::parse(stored).is_some() || is_sound(key))
}

/// Like `verified_key`, but skips the checksum, so that a record with a damaged value still yields its key.
pub(crate) fn claimed_key(stored: &[u8]) -> Option<StoreKey> {
    match pieces(stored) {
        Some(Split { bucket, key, .. }) => Some(StoreKey::of(bucket, key)),
        None => record::claimed_key(record::unpacked(stored, &mut Vec::new())),
    }
}

fn pieces(stored: &[u8]) -> Option<Split<'_>> {
    let checked = stored.get(CHECKED_AT..).filter(|_| stored[0] == COMPRESSED)?;
    let (&[head_low, head_high, bucket, key_low, key_high, acceptor], mut rest) = checked.split_first_chunk()?;
    let mut take = |low, high| rest.split_off(..usize::from(u16::from_le_bytes([low, high])));
    let (head, bucket) = (take(head_low, head_high)?, take(bucket, 0)?);
    let (key, acceptor) = (take(key_low, key_high)?, take(acceptor, 0)?);
    Some(Split { head, values: rest, bucket, key, acceptor })
}

fn checksum(checked: &[u8]) -> [u8; 4] {
    (xxh3_64(checked) as u32).to_le_bytes()
}
