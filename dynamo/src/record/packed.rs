//! A compact on-disk encoding for short records with a single version, which is the common case. It uses varints, and
//! omits fields that can be derived from the others. It is never sent to another node.
//!
//! ```text
//! PACKED + kind u8 | checksum u128 | entries, overwritten operations, bytes of the bucket and of the key, as varints
//! for each entry: actor u64, seq varint | overwritten operations as they are
//! index of the version's actor, varint | client u64 | sequence varint | clock u64 | expiry u64, if any | value, bucket, key
//! ```
//!
//! Unpacking reproduces the original record byte for byte, including its checksum. It therefore verifies nothing
//! itself: corruption is detected when the resulting record is verified.

use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_128;

use super::{
    ACCEPTOR_BYTES, BODY_AT, CHECKSUM_AT, COUNTS_AT, EXPIRES_BYTES, FLAGS, FORMAT, KIND_EXPIRES, KIND_VALUE,
    SPENT_BYTES,
    decode::{Parts, pair, take_version},
    is_register,
};

/// Marks a packed record. It is in the first byte, where an ordinary record has its format number.
const PACKED: u8 = 0x80;

/// The longest record that is packed. A longer one would shrink by less than a tenth, which is not worth hashing its
/// value on every read.
const RECORD_BYTES_MAX: usize = 512;

/// The same limit for a record that is about to be compressed, and may then be short.
const SPLIT_BYTES_MAX: usize = 16 << 10;

/// A record or its packed form in consecutive pieces, so that a store can compress the values alone.
#[derive(Clone, Copy, Debug)]
pub struct Split<'r> {
    pub head: &'r [u8],
    /// The value of a packed record, or else all versions.
    pub values: &'r [u8],
    pub bucket: &'r [u8],
    pub key: &'r [u8],
    pub acceptor: &'r [u8],
}

/// Splits a record, after packing it into `buffer` if possible. `None` if it is malformed.
pub fn split<'r>(record: &'r [u8], buffer: &'r mut Vec<u8>) -> Option<Split<'r>> {
    let Parts { mut versions, bucket, key, .. } = Parts::of(record.get(..BODY_AT).and(Some(record))?)?;
    let (form, values) = match pack_within(record, buffer, SPLIT_BYTES_MAX) {
        Some(packed) => (packed, take_version(&mut versions)?.value.map_or(&[][..], |(value, _)| value)),
        None => (record, versions),
    };
    let acceptor_bytes = if is_register(record) { ACCEPTOR_BYTES } else { 0 };
    let (rest, acceptor) = form.split_at(form.len() - acceptor_bytes);
    let head = &rest[..rest.len() - values.len() - bucket.len() - key.len()];
    (record[0] == FORMAT).then_some(Split { head, values, bucket, key, acceptor })
}

/// Overwrites `packed` with the packed form of a record; `None` if the record can't be packed and is stored as is.
pub fn pack<'p>(record: &[u8], packed: &'p mut Vec<u8>) -> Option<&'p [u8]> {
    pack_within(record, packed, RECORD_BYTES_MAX)
}

fn pack_within<'p>(record: &[u8], packed: &'p mut Vec<u8>, bytes_max: usize) -> Option<&'p [u8]> {
    if !(BODY_AT..=bytes_max).contains(&record.len()) || record[..CHECKSUM_AT] != [FORMAT, FLAGS] {
        return None;
    }
    let mut parts = Parts::of(record).filter(|parts| parts.version_count == 1)?;
    let version = take_version(&mut parts.versions)?;
    let is_derivable = pair(parts.entries.get(version.actor)?).1 == version.seq
        && version.value.is_none_or(|(value, hash)| xxh3_128(value) == hash);
    if !is_derivable || !parts.versions.is_empty() {
        return None;
    }
    let expires = if version.expires == 0 { 0 } else { KIND_EXPIRES };
    packed.clear();
    packed.push(PACKED | expires | version.value.map_or(0, |_| KIND_VALUE));
    packed.extend_from_slice(&record[CHECKSUM_AT..COUNTS_AT]);
    for count in [parts.entries.len(), parts.spent.len(), parts.bucket.len(), parts.key.len()] {
        put_varint(packed, count as u64);
    }
    for (actor, seq) in parts.entries.iter().map(pair) {
        packed.extend_from_slice(&actor.to_le_bytes());
        put_varint(packed, seq);
    }
    packed.extend_from_slice(parts.spent.as_flattened());
    put_varint(packed, version.actor as u64);
    packed.extend_from_slice(&version.op_id.client.to_le_bytes());
    put_varint(packed, version.op_id.sequence);
    packed.extend_from_slice(&version.clock.to_le_bytes());
    if version.expires != 0 {
        packed.extend_from_slice(&version.expires.to_le_bytes());
    }
    for part in [version.value.map_or(&[][..], |(value, _)| value), parts.bucket, parts.key] {
        packed.extend_from_slice(part);
    }
    (packed.len() < record.len()).then_some(packed)
}

/// Replaces the content of `record` by the record that was packed. `None` if `stored` is to be read as it is: it was never
/// packed, or is so damaged that it fails as a record, too.
pub fn unpack<'r>(stored: &[u8], record: &'r mut Vec<u8>) -> Option<&'r [u8]> {
    if stored.len() > RECORD_BYTES_MAX { None } else { unpack_joined(stored, record) }
}

/// The same for the concatenated pieces of a [`Split`], which may be longer.
pub fn unpack_joined<'r>(stored: &[u8], record: &'r mut Vec<u8>) -> Option<&'r [u8]> {
    /// The number of bytes that packing saves on a record with one or two actors.
    const SAVED_BYTES: usize = 64;
    let (first, mut rest) = stored.split_first()?;
    let kind = first ^ PACKED;
    if kind & !(KIND_VALUE | KIND_EXPIRES) != 0 {
        return None;
    }
    record.clear();
    record.reserve(stored.len() + SAVED_BYTES);
    record.extend_from_slice(&[FORMAT, FLAGS]);
    record.extend_from_slice(rest.split_off(..COUNTS_AT - CHECKSUM_AT)?);
    let (entries, spent): (u32, u8) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
    let (bucket_bytes, key_bytes): (u8, u16) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
    record.extend_from_slice(&entries.to_le_bytes());
    record.extend_from_slice(&1_u32.to_le_bytes());
    record.extend_from_slice(&[spent, bucket_bytes]);
    record.extend_from_slice(&key_bytes.to_le_bytes());
    for _ in 0..entries {
        unpack_pair(&mut rest, record)?;
    }
    let spent = rest.split_off(..usize::from(spent) * SPENT_BYTES)?;
    let actor: u32 = take_varint(&mut rest)?;
    let (_, seq) = pair(record[BODY_AT..].as_chunks().0.get(actor as usize)?);
    record.extend_from_slice(spent);
    record.extend_from_slice(&actor.to_le_bytes());
    record.extend_from_slice(&seq.to_le_bytes());
    unpack_pair(&mut rest, record)?;
    record.extend_from_slice(rest.split_off(..size_of::<u64>())?);
    record.push(kind);
    if kind & KIND_EXPIRES != 0 {
        record.extend_from_slice(rest.split_off(..EXPIRES_BYTES)?);
    }
    if kind & KIND_VALUE != 0 {
        let value = &rest[..rest.len().checked_sub(usize::from(bucket_bytes) + usize::from(key_bytes))?];
        record.extend_from_slice(&(value.len() as u32).to_le_bytes());
        record.extend_from_slice(&xxh3_128(value).to_le_bytes());
    }
    record.extend_from_slice(rest);
    Some(record)
}

/// The record that is stored as these bytes, in `buffer` if they are packed.
pub fn unpacked<'r>(stored: &'r [u8], buffer: &'r mut Vec<u8>) -> &'r [u8] {
    unpack(stored, buffer).unwrap_or(stored)
}

/// A random number and a counter: an entry of the context, or an operation id.
fn unpack_pair(rest: &mut &[u8], record: &mut Vec<u8>) -> Option<()> {
    record.extend_from_slice(rest.split_off(..size_of::<u64>())?);
    record.extend_from_slice(&take_varint::<u64>(rest)?.to_le_bytes());
    Some(())
}

/// LEB128: seven bits in each byte, the lowest first.
fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn take_varint<T: TryFrom<u128>>(rest: &mut &[u8]) -> Option<T> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u128::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return T::try_from(number).ok();
        }
    }
    None
}
