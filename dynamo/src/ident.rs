//! Identifiers: how a bucket and a key are hashed to a position on the ring (paper, section 4.2) and to a key of the
//! store.
//!
//! The identifier is the MD5 digest, as in the paper, and a partition is a prefix of it, so a partition is one
//! contiguous range of the store. MD5 collisions can be made on purpose; therefore the store key carries a second,
//! unrelated hash, and every reader of a record compares the full bucket and key written inside it.
//!
//! An item of a [group](crate::group) is stored under the bucket name `bucket+` and the key `group ‖ 0x00 ‖ sort key`.
//! These *stored names* are what records, messages and hashes have. [`KeyName`] has the names that users know.

pub mod idempotency;

use alloc::{format, string::String};
use core::fmt;

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_128};

/// The maximum length of a key in bytes. Anything longer is data, and belongs in the value.
pub const KEY_BYTES_MAX: usize = 1024;

/// The maximum length of a bucket name in bytes: enough for a dotted path, and short enough to store in every record.
pub const BUCKET_BYTES_MAX: usize = 64;

/// The bucket used when an application names none.
pub const BUCKET_DEFAULT: &str = "default";

/// The strong bucket that holds the records of [transactions](crate::transaction). No request can name it, because this
/// is not a valid bucket name.
pub const RECORDS_BUCKET: &str = "~transactions";

/// The suffix of the stored bucket name of group items. It is invalid in bucket names, so nodes that predate groups
/// refuse such a name.
const ITEMS_MARK: char = '+';

/// The bits of an item's identifier that come from its group. A ring has fewer partition bits, so no split divides a
/// group.
pub const GROUP_BITS: u8 = 32;

/// MD5(bucket ‖ 0x00 ‖ key): the position on the ring, most significant byte first. For an item of a group, the first
/// 32 bits are those of MD5(bucket ‖ 0x00 ‖ group).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub [u8; 16]);

impl Id {
    pub fn of(bucket: &[u8], key: &[u8]) -> Self {
        let mut id = Self::md5(bucket, key);
        if let Some((group, _)) = split_item(bucket, key) {
            let bytes = usize::from(GROUP_BITS / 8);
            id.0[..bytes].copy_from_slice(&Self::md5(bucket, group).0[..bytes]);
        }
        id
    }

    fn md5(bucket: &[u8], key: &[u8]) -> Self {
        let mut digest = md5::Context::new();
        digest.consume(bucket);
        digest.consume([0]);
        digest.consume(key);
        Self(digest.finalize().0)
    }

    /// The leading `bits` (0 to 32) bits: the number of the partition when there are 2^`bits` of them.
    pub fn prefix(&self, bits: u8) -> u32 {
        debug_assert!(bits <= 32);
        let leading = u32::from_be_bytes([self.0[0], self.0[1], self.0[2], self.0[3]]);
        if bits == 0 { 0 } else { leading >> (32 - u32::from(bits)) }
    }
}

/// The key of a record in a store: the identifier followed by XXH3-128 of the same bytes. Its length does not depend on
/// the length of the application's key, and its order is the order of partitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreKey(pub [u8; 32]);

impl StoreKey {
    pub fn of(bucket: &[u8], key: &[u8]) -> Self {
        Self::with_id(Id::of(bucket, key), bucket, key)
    }

    /// The key of an item of the same group as this one, which saves hashing the group's name.
    #[must_use]
    pub(crate) fn of_neighbor(&self, bucket: &[u8], key: &[u8]) -> Self {
        let (mut id, shared) = (Id::md5(bucket, key), usize::from(GROUP_BITS / 8));
        id.0[..shared].copy_from_slice(&self.0[..shared]);
        Self::with_id(id, bucket, key)
    }

    fn with_id(id: Id, bucket: &[u8], key: &[u8]) -> Self {
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(&id.0);
        bytes[16..].copy_from_slice(&second_hash(bucket, key).to_be_bytes());
        Self(bytes)
    }

    pub fn id(&self) -> Id {
        let mut id = [0; 16];
        id.copy_from_slice(&self.0[..16]);
        Id(id)
    }

    /// The first 64 bits of the identifier.
    pub fn first_bits(&self) -> u64 {
        let mut first = [0; 8];
        first.copy_from_slice(&self.0[..8]);
        u64::from_be_bytes(first)
    }

    /// The greatest key that shares its first `bits` bits, at most 64, with `position`.
    pub fn last_with(position: u64, bits: u8) -> Self {
        let mut key = [u8::MAX; 32];
        key[..8].copy_from_slice(&(position | u64::MAX.unbounded_shr(bits.into())).to_be_bytes());
        Self(key)
    }

    /// The next key; the greatest key is its own successor.
    #[must_use]
    pub fn successor(mut self) -> Self {
        if let Some(at) = self.0.iter().rposition(|byte| *byte != u8::MAX) {
            self.0[at] += 1;
            self.0[at + 1..].fill(0);
        }
        self
    }

    /// A 64-bit number that seeds checksums with this key, so that a record copied to another key does not verify
    /// there.
    pub fn seed(&self) -> u64 {
        let mut seed = [0; 8];
        seed.copy_from_slice(&self.0[16..24]);
        u64::from_be_bytes(seed)
    }
}

/// A node's permanent identity: not its address, not its name. A node whose data directory was lost starts with a new
/// one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u128);

/// Names an operation of a client across its retries: the client instance's random number and its own counter. Under
/// [`OpId::NONE`] retries are not recognised.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId {
    /// 64 random bits drawn when the client started; never configured, or two clients would swallow each other's
    /// writes.
    pub client: u64,
    /// Counts the client's operations.
    pub sequence: u64,
}

impl OpId {
    /// The absence of an operation id.
    pub const NONE: Self = Self { client: 0, sequence: 0 };

    pub fn is_none(&self) -> bool {
        *self == Self::NONE
    }

    /// The id of a write in a strong bucket: the lower 48 bits of `lane`, and the client's estimate of the cluster's
    /// clock ([`crate::version::applied`]).
    pub fn stamped(lane: u64, stamp: u64) -> Self {
        Self { client: lane | LANE_MARK, sequence: stamp.max(STAMP_MIN) }
    }

    /// What a version stores in place of this id if its value is a lock. The format has no flag to spare.
    #[must_use]
    pub fn of_lock(self) -> Self {
        let hash = xxh3_128([self.client, self.sequence].map(u64::to_le_bytes).as_flattened());
        Self { client: LOCK_MARK, sequence: hash as u64 }
    }

    pub fn is_lock(&self) -> bool {
        self.client == LOCK_MARK
    }

    /// What a version stores as its ID if this attempt of a transaction has written it.
    pub fn of_transaction(attempt: u64) -> Self {
        Self { client: TRANSACTION_MARK, sequence: attempt }
    }

    pub fn is_of_transaction(&self) -> bool {
        self.client == TRANSACTION_MARK
    }

    /// Whether the client is a lane and the sequence a stamp.
    pub fn is_stamped(&self) -> bool {
        self.client & LANE_MARK == LANE_MARK && self.sequence >= STAMP_MIN
    }
}

/// The client of [`OpId::of_lock`].
const LOCK_MARK: u64 = u64::from_be_bytes(*b"the lock");

/// The client of [`OpId::of_transaction`].
const TRANSACTION_MARK: u64 = u64::from_be_bytes(*b"transact");

/// The lowest stamp, a clock in 2004. No counter gets that far.
pub const STAMP_MIN: u64 = 1 << 56;

/// The bits that every lane has, so that a client whose sequences are random or are times is not taken for one that
/// stamps.
const LANE_MARK: u64 = 0xffff << 48;

/// Whether `name` may name a bucket: 1 to 64 bytes of `[A-Za-z0-9._-]`.
pub fn is_bucket_name(name: &[u8]) -> bool {
    (1..=BUCKET_BYTES_MAX).contains(&name.len()) && name.iter().all(|&byte| BUCKET_BYTES[usize::from(byte)])
}

/// Whether records may be stored under `name`: it names a bucket, or the items of a bucket's groups.
pub fn is_stored_name(name: &[u8]) -> bool {
    name.len() <= BUCKET_BYTES_MAX && is_bucket_name(without_mark(name))
}

/// Whether a stored bucket name is that of items.
pub fn is_items_name(name: &[u8]) -> bool {
    name.last() == Some(&(ITEMS_MARK as u8))
}

/// The name under which the items of a bucket's groups are stored.
pub fn items_name(bucket: &str) -> String {
    format!("{bucket}{ITEMS_MARK}")
}

/// The key under which an item is stored.
pub fn item_key(group: &[u8], sort_key: &[u8]) -> Bytes {
    // A zero byte would move the rest of the name into the sort key. Without a name, `check_names` refuses the key.
    let group = if group.contains(&0) { &[] } else { group };
    [group, &[0], sort_key].concat().into()
}

/// The group and the sort key in stored names, if they are those of an item.
pub fn split_item<'k>(bucket: &[u8], key: &'k [u8]) -> Option<(&'k [u8], &'k [u8])> {
    let at = is_items_name(bucket).then(|| key.iter().position(|byte| *byte == 0))??;
    Some((&key[..at], &key[at + 1..]))
}

/// The key that users know: the sort key of an item, or else the stored key.
pub fn user_key<'k>(bucket: &[u8], key: &'k [u8]) -> &'k [u8] {
    split_item(bucket, key).map_or(key, |(_, sort_key)| sort_key)
}

pub(crate) fn without_mark(name: &[u8]) -> &[u8] {
    name.strip_suffix(&[ITEMS_MARK as u8]).unwrap_or(name)
}

/// Checks that a record may be stored under these names.
pub fn check_names(bucket: &[u8], key: &[u8]) -> Result<(), NameError> {
    let item = split_item(bucket, key);
    if !is_bucket_name(if item.is_some() { without_mark(bucket) } else { bucket })
        && bucket != RECORDS_BUCKET.as_bytes()
    {
        return Err(NameError::Bucket);
    }
    match item {
        Some(_) if bucket.len() > BUCKET_BYTES_MAX => Err(NameError::BucketWithGroups),
        Some(([], _)) => Err(NameError::Group),
        Some((_, [])) => Err(NameError::EmptyKey),
        Some(_) if key.len() > KEY_BYTES_MAX => Err(NameError::LongItem(key.len() - 1)),
        None if key.is_empty() => Err(NameError::EmptyKey),
        None if key.len() > KEY_BYTES_MAX => Err(NameError::LongKey(key.len())),
        Some(_) | None => Ok(()),
    }
}

/// Why no record can have some names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("bucket: a name must be 1 to {BUCKET_BYTES_MAX} bytes of [A-Za-z0-9._-]")]
    Bucket,
    /// The bucket's name is too long to append the suffix for items.
    #[error("group: the name of a bucket with groups may have at most {} bytes", BUCKET_BYTES_MAX - 1)]
    BucketWithGroups,
    #[error("group: a name must not be empty or contain a zero byte")]
    Group,
    #[error("key: 0 bytes, but a key must be 1 to {KEY_BYTES_MAX} bytes")]
    EmptyKey,
    /// With the length of the key.
    #[error("key: {0} bytes, but at most {KEY_BYTES_MAX} are allowed")]
    LongKey(usize),
    /// With the length of the group's name and the sort key together.
    #[error("key: {0} bytes together with the group's name, but at most {max} are allowed", max = KEY_BYTES_MAX - 1)]
    LongItem(usize),
}

impl NameError {
    pub fn is_too_large(self) -> bool {
        matches!(self, Self::LongKey(_) | Self::LongItem(_))
    }
}

/// The names by which users know a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyName<'n> {
    /// The bucket.
    pub bucket: &'n str,
    /// The group, if the key is an item of one.
    pub group: Option<&'n [u8]>,
    /// The key. For an item, its sort key.
    pub key: &'n [u8],
}

impl<'n> KeyName<'n> {
    /// Takes stored names apart.
    pub fn of(bucket: &'n str, key: &'n [u8]) -> Self {
        match split_item(bucket.as_bytes(), key) {
            Some((group, key)) => Self { bucket: &bucket[..bucket.len() - 1], group: Some(group), key },
            None => Self { bucket, group: None, key },
        }
    }
}

/// By byte: whether a bucket's name may contain it. A table, because every operation checks a name.
static BUCKET_BYTES: [bool; 256] = {
    let mut may_stand = [false; 256];
    let mut byte = 0;
    while byte < may_stand.len() {
        may_stand[byte] = (byte as u8).is_ascii_alphanumeric() || matches!(byte as u8, b'.' | b'_' | b'-');
        byte += 1;
    }
    may_stand
};

/// XXH3-128(bucket ‖ 0x00 ‖ key). Most names are short, and one short run of bytes is hashed in a fraction of the time
/// that three pieces take.
fn second_hash(bucket: &[u8], key: &[u8]) -> u128 {
    let mut short = [0; 256];
    if let Some(joined) = short.get_mut(..bucket.len() + 1 + key.len()) {
        joined[..bucket.len()].copy_from_slice(bucket);
        joined[bucket.len() + 1..].copy_from_slice(key);
        return xxh3_128(joined);
    }
    let mut hash = Xxh3::new();
    hash.update(bucket);
    hash.update(&[0]);
    hash.update(key);
    hash.digest128()
}

fn hex(formatter: &mut fmt::Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(formatter, "{byte:02x}"))
}

impl fmt::Debug for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        hex(formatter, &self.0)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        hex(formatter, &self.0)
    }
}

impl fmt::Debug for StoreKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        hex(formatter, &self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

impl fmt::Debug for OpId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}-{}", self.client, self.sequence)
    }
}

/// Identifies a write of a key by what a forwarding node knows of it. That node never learns the dot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId {
    pub clock: u64,
    /// Distinguishes it from concurrent writes with the same clock.
    pub hash: u64,
}

/// Identifies an operation among those of one key. It is never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpTag(core::num::NonZeroU64);

impl OpTag {
    /// The number of bits that a saved watch log has space for.
    pub(crate) const BITS: u32 = 43;

    pub fn of(op_id: OpId) -> Option<Self> {
        Self::from_bits(WriteId::new(0, op_id).hash | 1).filter(|_| !op_id.is_none())
    }

    pub fn from_bits(bits: u64) -> Option<Self> {
        core::num::NonZeroU64::new(bits % (1 << Self::BITS)).map(Self)
    }

    pub fn bits(self) -> u64 {
        self.0.get()
    }
}

impl WriteId {
    /// Only writes with an operation id are witnessed.
    pub(crate) fn new(clock: u64, op_id: OpId) -> Self {
        Self { clock, hash: xxh3_64([op_id.client, op_id.sequence].map(u64::to_le_bytes).as_flattened()) }
    }
}

#[cfg(test)]
mod tests {
    use std::{format, vec, vec::Vec};

    use xxhash_rust::xxh3::xxh3_128;

    use super::{
        GROUP_BITS, Id, KEY_BYTES_MAX, KeyName, NameError, StoreKey, check_names, is_bucket_name, item_key, items_name,
    };

    #[test]
    fn the_identifier_is_md5_of_bucket_zero_key() {
        // printf 'default\0hello' | md5sum
        assert_eq!(format!("{}", Id::of(b"default", b"hello")), "22517ac7d8e1f8b52590947cac022917");
    }

    #[test]
    fn the_identifier_of_an_item_begins_with_that_of_its_group() {
        // printf 'orders+\0ann' | md5sum; printf 'orders+\0ann\0first' | md5sum
        let id = Id::of(b"orders+", &item_key(b"ann", b"first"));
        assert_eq!(format!("{id}"), "5fbe2e5cb46fcb20715316c04578830c");
        let other = Id::of(b"orders+", &item_key(b"ann", b"\0second"));
        assert!(other != id && other.prefix(GROUP_BITS) == id.prefix(GROUP_BITS));
    }

    #[test]
    fn only_the_stored_names_of_items_are_taken_apart() {
        let item = KeyName { bucket: "orders", group: Some(b"ann"), key: b"a\0b" };
        assert_eq!(KeyName::of("orders+", &item_key(b"ann", b"a\0b")), item);
        assert_eq!(KeyName::of("orders", b"a\0b"), KeyName { group: None, ..item });
    }

    #[test]
    fn the_names_of_items_are_checked_up_to_their_limits() {
        let check =
            |bucket: &str, group: &[u8], key: &[u8]| check_names(items_name(bucket).as_bytes(), &item_key(group, key));
        assert_eq!(check(&"b".repeat(63), &[1; 23], &[0; 1_000]), Ok(()));
        assert_eq!(check(&"b".repeat(64), b"g", b"k"), Err(NameError::BucketWithGroups));
        assert_eq!(check("b", &[1; 24], &[0; 1_000]), Err(NameError::LongItem(1_024)));
        assert_eq!(check("b", b"g", b""), Err(NameError::EmptyKey));
        assert_eq!([check("b", b"", b"k"), check("b", b"g\0h", b"k")], [Err(NameError::Group); 2]);
        assert_eq!(
            [check("", b"g", b"k"), check("b+", b"g", b"k"), check_names(b"b+", b"k")],
            [Err(NameError::Bucket); 3]
        );
    }

    #[test]
    fn a_partition_is_a_prefix_of_the_identifier() {
        let id = Id([0xab, 0xcd, 0xef, 0x01, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(id.prefix(0), 0);
        assert_eq!(id.prefix(8), 0xab);
        assert_eq!(id.prefix(12), 0xabc);
        assert_eq!(id.prefix(32), 0xabcd_ef01);
    }

    #[test]
    fn the_second_half_of_a_store_key_is_xxh3_of_bucket_zero_key_whatever_their_length() {
        let (bucket, key) = (vec![b'b'; 64], vec![7; KEY_BYTES_MAX]);
        for (bucket_bytes, key_bytes) in [(1, 1), (7, 16), (64, 190), (64, 191), (64, 192), (64, KEY_BYTES_MAX)] {
            let (bucket, key) = (&bucket[..bucket_bytes], &key[..key_bytes]);
            let joined: Vec<u8> = [bucket, &[0], key].concat();
            assert_eq!(StoreKey::of(bucket, key).0[16..], xxh3_128(&joined).to_be_bytes());
        }
    }

    #[test]
    fn the_boundary_between_bucket_and_key_matters() {
        assert_ne!(StoreKey::of(b"a", b"bc"), StoreKey::of(b"ab", b"c"));
    }

    #[test]
    fn bucket_names_are_short_and_plain() {
        assert!(is_bucket_name(b"carts.eu-1_A"));
        assert!(!is_bucket_name(b""));
        assert!(!is_bucket_name(b"a/b"));
        assert!(!is_bucket_name(&[b'a'; 65]));
    }
}
