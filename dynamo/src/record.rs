//! The record format: the binary encoding of a key's versions (its *object*), together with its bucket and key. The
//! format is the same in memory and on the network. On disk, short records use a denser form ([`pack`]).
//!
//! The encoding is canonical: equal objects of one key have equal bytes, so the checksum doubles as the object's
//! digest. It is verified on every read. A record that fails verification is *unreadable*. It is never merged or
//! treated as absent or empty, and the caller decides how to handle it ([`crate::replica`]).
//!
//! The fields are listed below in order, with integers in little-endian. The *guard* holds the write fence and pins
//! that protect against late retries ([`crate::version::guard`]), and a *register* is the Paxos state of a strong key.
//!
//! ```text
//! head        format u8 = 1 | flags u8 | checksum u128, over the rest and seeded by the store key
//! counts      entries u32 | versions u32 | overwritten operations u8 | bytes of the bucket u8 | bytes of the key u16
//! context     for each entry: actor u64 | seq u64
//! spent       for each overwritten operation: clock u64 | fingerprint u64; in a register, operation ids
//!             (from 255 of those, their count is 255, and the real count precedes them as a u32)
//! pending     only with its flag, in a register: length u32 | intents and saved values ([`crate::version::pending`])
//! guard       only with its flag: fence u64 | released u64 | overflow u64 | pins u16
//!             | pins u32, only if the lower 15 bits of the u16 are all set: from 32,767 pins
//!             | for each pin: hash u64 | clock u64 | is fenced + 2 × is spent u8
//!               (an unspent fenced pin may follow the spent one of an earlier attempt, with the same hash)
//! revisions   only if the top bit of the u16 is set: count u32 | for each: version's dot 2 × u64 | clock u64 | dot 2 × u64
//! versions    for each: index of its actor u32 | seq u64 | operation id 2 × u64 | clock u64 | kind u8
//!             | expiry u64, if it has one | length u32, hash u128 and value, unless it is a tombstone
//! names       bucket | key
//! acceptor    only in a register: promised ballot 2 × u64 | is accepted u8 | checksum u64
//! ```

use bytes::Bytes;

use crate::{
    ident::StoreKey,
    operation::{Address, ErrorCode, Failure},
    version::Object,
};

mod decode;
mod encode;
mod packed;

pub use decode::{
    bucket, claimed_key, dead_since, decode, due_since, has_intents, has_overflowed, has_saved, is_settled,
    is_tombstone, names, newest_clock, origin, outline, summary, summary_of_verified, values, verify, versions,
};
pub(crate) use decode::{dead_or_pinned_since, decode_verified, read, read_versions};
pub use encode::encode;
pub use packed::{Split, pack, split, unpack, unpack_joined, unpacked};

pub const FORMAT: u8 = 1;

/// The second byte, which identifies the kind of object.
const FLAGS: u8 = 0;
const FLAGS_REGISTER: u8 = 1;
/// A record with a guard, which exists since cluster version 4.
const FLAGS_GUARD: u8 = 2;
/// A register with intents or saved values, which exist since cluster version 5.
const FLAGS_PENDING: u8 = FLAGS_REGISTER | 4;
const GUARD_HEAD_BYTES: usize = 26;
const PIN_BYTES: usize = 17;
/// A flag in the number of pins.
const HAS_REVISIONS: u16 = 1 << 15;
/// Stored in place of the number of pins if there are this many or more. The real number follows.
const MANY_PINS: u16 = !HAS_REVISIONS;
const REVISION_BYTES: usize = 40;
const CHECKSUM_AT: usize = 2;
const COUNTS_AT: usize = 18;
const BODY_AT: usize = 30;
const ENTRY_BYTES: usize = 16;
const SPENT_BYTES: usize = 16;
/// Stored in place of the number of a register's operation ids if there are this many or more. Only idempotency keys,
/// which exist since cluster version 5, need that.
const MANY_APPLIED: u8 = u8::MAX;
const VERSION_BYTES: usize = 37;
const EXPIRES_BYTES: usize = 8;
const VALUE_HEAD_BYTES: usize = 20;
/// The size of the acceptor state at the end of a register's record: the ballot that this replica promised, whether it
/// accepted the value, and a checksum of both. It is excluded from the record's digest, because it differs between
/// replicas.
const ACCEPTOR_BYTES: usize = 25;
const KIND_VALUE: u8 = 1;
const KIND_EXPIRES: u8 = 2;

/// A decoded record. Names and values are slices of its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub bucket: Bytes,
    pub key: Bytes,
    pub object: Object,
    pub digest: u128,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary<'r> {
    pub bucket: &'r [u8],
    pub key: &'r [u8],
    /// How many versions have a value, including duplicates and expired ones.
    pub live: u32,
    pub value_bytes: u64,
    /// The clock at which the last of them expires; 0 if one never expires, or if there are none.
    pub expires: u64,
    pub digest: u128,
    /// Whether a transaction may have replaced the value. Only a strong read can tell what the key then has.
    pub has_intents: bool,
    /// Whether it is one ordinary value: without a sibling, a guard or a register, and not a counter, set or map. If two
    /// owners have such a value, so has their merge, whichever versions they are.
    pub is_plain: bool,
}

impl Summary<'_> {
    /// How many versions have a value, including duplicates and expired ones; 0 if all have expired at the clock `now`.
    /// A key with intents may have a value, and counts as having one.
    pub fn live_at(&self, now: u64) -> u32 {
        let has_expired = self.expires != 0 && self.expires <= now;
        if has_expired { 0 } else { self.live }.max(self.has_intents.into())
    }
}

/// Why bytes are not a record of their key. The record is then unreadable, which is not the same as absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordError {
    UnknownFormat(u8),
    /// It is too short, or its checksum does not match: it is damaged, or a record of another store key.
    Damaged,
    /// Its checksum matches, but it violates the format: a bug of its writer.
    Malformed,
    /// It is a valid record of another key with the same store key. MD5 collisions can be constructed.
    OtherKey,
}

/// Decodes the record of `address`; a record of another key is an error, never this key's value.
pub fn decode_of(address: &Address, bytes: &Bytes) -> Result<Object, RecordError> {
    read(address, bytes).map(|(object, _)| object)
}

impl Record {
    /// Whether this is the record of `address`, by its full bucket and key.
    pub fn is_of(&self, address: &Address) -> bool {
        self.bucket == address.bucket && self.key == address.key
    }
}

impl RecordError {
    pub fn failure(self) -> Failure {
        match self {
            Self::OtherKey => Failure::new(
                ErrorCode::InvalidRequest,
                "another key has the same MD5 and XXH3 hashes; nothing was done. Use a different key",
            ),
            Self::UnknownFormat(_) | Self::Damaged | Self::Malformed => Failure::new(
                ErrorCode::Corrupt,
                "this replica's record for the key is unreadable; nothing was done. Try again, since other replicas \
                 may have it",
            ),
        }
    }
}

/// Reads the digest of a record that is known to be valid, such as one that was just encoded, without verifying it.
pub fn digest(record: &[u8]) -> u128 {
    let mut checksum = [0; 16];
    checksum.copy_from_slice(&record[CHECKSUM_AT..COUNTS_AT]);
    u128::from_le_bytes(checksum)
}

/// Whether a valid record is that of a strong key.
pub fn is_register(record: &[u8]) -> bool {
    matches!(record[1], FLAGS_REGISTER | FLAGS_PENDING)
}

/// Whether a valid record is a register whose value its replica has accepted.
pub fn is_accepted(record: &[u8]) -> bool {
    is_register(record) && record[record.len() - size_of::<u64>() - 1] != 0
}

/// A valid record as an inspection shows it: without its guard, intents and saved values, which older clients can't
/// decode.
pub fn as_inspected(store_key: &StoreKey, record: Bytes) -> Bytes {
    let has_more = matches!(record[1], FLAGS_GUARD | FLAGS_PENDING);
    let Some(Ok(Record { bucket, key, mut object, .. })) = has_more.then(|| decode(store_key, &record)) else {
        return record;
    };
    object.register.iter_mut().for_each(|register| register.pending = None);
    encode(&Address { store_key: *store_key, bucket, key }, &Object { guard: None, ..object }).into()
}

/// The checksum that a record of this key must have; `bytes` must be at least as long as the header.
fn checksum(store_key: &StoreKey, bytes: &[u8]) -> u128 {
    xxhash_rust::xxh3::xxh3_128_with_seed(&bytes[COUNTS_AT..], store_key.seed() ^ u64::from(bytes[1] & !FLAGS_REGISTER))
}

/// The checksum of an acceptor's part.
fn acceptor_checksum(store_key: &StoreKey, bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(bytes, store_key.seed())
}

/// An upper estimate of the encoded length, for sizing buffers.
fn room(object: &Object) -> usize {
    let versions: usize = object
        .versions
        .iter()
        .map(|version| VERSION_BYTES + EXPIRES_BYTES + VALUE_HEAD_BYTES + version.content.len() as usize)
        .sum();
    let guard = object.guard.as_ref().map_or(0, |guard| {
        GUARD_HEAD_BYTES
            + PIN_BYTES * guard.stored_pins().count()
            + 2 * size_of::<u32>()
            + REVISION_BYTES * guard.revisions.len()
    });
    BODY_AT + guard + ENTRY_BYTES * object.context.len() + SPENT_BYTES * object.spent.len() + versions
}

#[cfg(test)]
mod tests;
