//! Decodes and verifies records. Arbitrary input yields either a record or an error, allocations are bounded by the
//! size of the input, and every accepted record encodes back to the same bytes.

use alloc::{boxed::Box, vec::Vec};

use bytes::Bytes;

use super::{
    ACCEPTOR_BYTES, BODY_AT, CHECKSUM_AT, COUNTS_AT, ENTRY_BYTES, EXPIRES_BYTES, FLAGS, FLAGS_GUARD, FLAGS_PENDING,
    FORMAT, GUARD_HEAD_BYTES, HAS_REVISIONS, KIND_EXPIRES, KIND_VALUE, MANY_APPLIED, MANY_PINS, PIN_BYTES,
    REVISION_BYTES, Record, RecordError, SPENT_BYTES, Summary, VALUE_HEAD_BYTES, VERSION_BYTES, acceptor_checksum,
    checksum, is_register,
};
use crate::{
    bug::{self, Bug},
    codec::Codec,
    ident::{OpId, StoreKey},
    operation::Address,
    version::{
        Actor, CausalContext, Content, Dot, EXPIRES_EMPTIED, EXPIRES_LIFTED, Object, OverwrittenOperation,
        SPENT_RECENT_MAX, STATE_MAGICS, Version, applied,
        demotion::DEMOTED_CLOCK,
        guard::{Guard, PINS_MAX, Pin},
        pending::{Outline, Pending},
        register::{Ballot, Register},
        revision::Revision,
    },
};

/// Verifies the checksum of a record of this store key, and returns it as the digest. Does not decode the record.
pub fn verify(store_key: &StoreKey, bytes: &[u8]) -> Result<u128, RecordError> {
    match bytes.first() {
        Some(&FORMAT) if bytes.len() >= BODY_AT && matches!(bytes[1], FLAGS | FLAGS_GUARD) => {}
        Some(&FORMAT) if bytes.len() >= BODY_AT + ACCEPTOR_BYTES && is_register(bytes) => {
            let (content, acceptor) = bytes.split_at(bytes.len() - 8);
            if acceptor_checksum(store_key, &content[content.len() + 8 - ACCEPTOR_BYTES..]).to_le_bytes() != acceptor {
                return Err(RecordError::Damaged);
            }
        }
        Some(&format) if format != FORMAT => return Err(RecordError::UnknownFormat(format)),
        Some(_) | None => return Err(RecordError::Damaged),
    }
    let stored = u128::from_le_bytes(chunk(&bytes[CHECKSUM_AT..COUNTS_AT]));
    if stored == checksum(store_key, split_acceptor(bytes).0) { Ok(stored) } else { Err(RecordError::Damaged) }
}

/// Verifies and decodes a record. The result shares the memory of `bytes`.
pub fn decode(store_key: &StoreKey, bytes: &Bytes) -> Result<Record, RecordError> {
    verify(store_key, bytes)?;
    decode_verified(bytes)
}

/// Decodes a record whose checksum was verified. Does not read its values.
pub(crate) fn decode_verified(bytes: &Bytes) -> Result<Record, RecordError> {
    let (digest, parts) = (super::digest(bytes), Parts::of(bytes).ok_or(RecordError::Malformed)?);
    let object = read_object(&parts, bytes).ok_or(RecordError::Malformed)?;
    Ok(Record { bucket: bytes.slice_ref(parts.bucket), key: bytes.slice_ref(parts.key), object, digest })
}

/// Verifies and decodes the record of `address`: the object and its digest.
pub(crate) fn read(address: &Address, bytes: &Bytes) -> Result<(Object, u128), RecordError> {
    let digest = verify(&address.store_key, bytes)?;
    let parts = Parts::of(bytes).ok_or(RecordError::Malformed)?;
    let object = read_object(&parts, bytes).ok_or(RecordError::Malformed)?;
    let is_of_address = parts.bucket == address.bucket && parts.key == address.key;
    if is_of_address { Ok((object, digest)) } else { Err(RecordError::OtherKey) }
}

/// Decodes the versions that a get returns from a verified record. The object lacks its overwritten operations, so it
/// must not be merged or stored.
pub fn versions(bytes: &Bytes) -> Option<Object> {
    let parts = Parts::of(bytes.get(..BODY_AT).and(Some(bytes))?)?;
    read_object(&Parts { spent: &[], ..parts }, bytes)
}

/// Like [`versions`], but only for the record of `address`.
pub(crate) fn read_versions(address: &Address, bytes: &Bytes) -> Option<Object> {
    versions(bytes).filter(|_| names(bytes) == Some((&address.bucket, &address.key)))
}

/// Verifies a record and summarises it for a scan, without allocating.
pub fn summary<'r>(store_key: &StoreKey, bytes: &'r [u8]) -> Result<Summary<'r>, RecordError> {
    verify(store_key, bytes)?;
    summary_of_verified(bytes)
}

/// Like [`summary`], for a record that has passed [`verify`].
pub fn summary_of_verified(bytes: &[u8]) -> Result<Summary<'_>, RecordError> {
    let (digest, parts) = (super::digest(bytes), Parts::of(bytes).ok_or(RecordError::Malformed)?);
    let (mut live, mut value_bytes, mut expires, mut rest) = (0, 0, 0, parts.versions);
    let (mut is_for_ever, mut is_plain) = (false, bytes[1] == FLAGS && parts.version_count == 1);
    for _ in 0..parts.version_count {
        let version = take_version(&mut rest).ok_or(RecordError::Malformed)?;
        if let Some((value, _)) = version.value {
            live += 1;
            value_bytes += value.len() as u64;
            expires = version.expires.max(expires);
            is_for_ever |= matches!(version.expires, 0 | EXPIRES_LIFTED);
            is_plain &= value.first_chunk().is_none_or(|magic| !STATE_MAGICS.contains(magic));
        }
    }
    let (expires, is_plain) = (if is_for_ever { 0 } else { expires }, is_plain && live == 1);
    let has_intents = Outline::of(parts.pending).has_intents;
    Ok(Summary { bucket: parts.bucket, key: parts.key, live, value_bytes, expires, digest, has_intents, is_plain })
}

/// The values of a verified record with their expiries, including hidden and expired ones, and that of an intent.
pub fn values(bytes: &[u8]) -> impl Iterator<Item = (&[u8], u64)> {
    let parts = Parts::of(bytes).map(|parts| (parts.version_count, parts.versions, parts.pending));
    let (count, mut rest, pending) = parts.unwrap_or_default();
    let versions = (0..count).map_while(move |_| take_version(&mut rest));
    let intended = Outline::of(pending).put.filter(|_| !bug::is_on(Bug::IndexSkipsIntent));
    versions.filter_map(|version| Some((version.value?.0, version.expires))).chain(intended)
}

/// Whether a register has intents of transactions. Does not verify the record.
pub fn has_intents(bytes: &[u8]) -> bool {
    pending(bytes).has_intents
}

/// Whether a register has saved values for backups. Does not verify the record.
pub fn has_saved(bytes: &[u8]) -> bool {
    pending(bytes).has_saved
}

fn pending(bytes: &[u8]) -> Outline<'_> {
    let flagged = bytes.get(..BODY_AT).filter(|head| head[1] == FLAGS_PENDING);
    flagged.and_then(|_| Parts::of(bytes)).map_or_else(Outline::default, |parts| Outline::of(parts.pending))
}

/// The digest in a record's header, and whether it has no live version. Neither verifies the record nor reads
/// its values, so it suits bulk scans of records whose sum of digests is known. `None` if the header's counts exceed
/// the record's length.
pub fn outline(bytes: &[u8]) -> Option<(u128, bool)> {
    let parts = Parts::of(bytes.get(..BODY_AT).and(Some(bytes))?)?;
    let (mut is_deleted, mut rest) = (true, parts.versions);
    for _ in 0..parts.version_count {
        is_deleted &= take_version(&mut rest)?.value.is_none();
    }
    Some((u128::from_le_bytes(chunk(&bytes[CHECKSUM_AT..COUNTS_AT])), is_deleted))
}

/// Whether a record has no value, not even an expired one. An emptied counter, set or map is a tombstone too. Does not
/// verify the record.
pub fn is_tombstone(bytes: &[u8]) -> bool {
    bytes.get(..BODY_AT).and_then(|_| Parts::of(bytes)).is_some_and(|parts| {
        let mut rest = parts.versions;
        let mut versions = (0..parts.version_count).map_while(|_| take_version(&mut rest));
        versions.all(|version| version.value.is_none() || version.expires == EXPIRES_EMPTIED)
    })
}

/// The clock of the last write in a record, without verifying the record; `None` if it has no version.
pub fn newest_clock(bytes: &[u8]) -> Option<u64> {
    let parts = Parts::of(bytes.get(..BODY_AT).and(Some(bytes))?)?;
    let (mut newest, mut rest) = (None, parts.versions);
    for _ in 0..parts.version_count {
        newest = newest.max(Some(take_version(&mut rest)?.clock));
    }
    newest
}

/// The operation and clock of the version at `index`, or of the newest, unless it is stripped or demoted, and so gives
/// no event. Does not verify the record.
pub fn origin(bytes: &[u8], index: Option<u16>) -> Option<(OpId, u64)> {
    let parts = Parts::of(bytes.get(..BODY_AT).and(Some(bytes))?)?;
    let mut rest = parts.versions;
    let mut versions = (0..parts.version_count).map_while(|_| take_version(&mut rest));
    let version = match index {
        Some(index) => versions.nth(index.into()),
        None => versions.max_by_key(|version| version.clock),
    };
    version
        .filter(|it| it.clock > DEMOTED_CLOCK && (it.value.is_some() || it.expires == 0))
        .map(|it| (it.op_id, it.clock))
}

/// The clock from which a record is dead unless it is written again: its last write or expiry. `None` if it has a value
/// that never expires, or if its counts exceed its length. Does not verify the record.
pub fn dead_since(bytes: &[u8]) -> Option<u64> {
    let parts = Parts::of(bytes.get(..BODY_AT).and(Some(bytes))?)?;
    // Without a version, the latest overwritten operation shows when the key was last written.
    let overwritten = parts.spent.first().filter(|_| parts.version_count == 0 && parts.acceptor.is_empty());
    let (mut since, mut rest) = (overwritten.map_or(0, |entry| pair(entry).0), parts.versions);
    for _ in 0..parts.version_count {
        let version = take_version(&mut rest).filter(|version| version.value.is_none() || version.expires != 0)?;
        since = since.max(version.clock).max(version.expires);
    }
    Some(since)
}

/// The clock from which an audit may be able to remove a record, collapse it, or release some of its pins. Does not
/// verify the record.
pub fn due_since(bytes: &[u8]) -> Option<u64> {
    [dead_or_pinned_since(bytes), hidden_since(bytes)].into_iter().flatten().min()
}

/// [`due_since`] of a record that is not hidden.
pub(crate) fn dead_or_pinned_since(bytes: &[u8]) -> Option<u64> {
    let pinned = raw_guard(bytes).and_then(|guard| {
        let clocks = guard.pins.iter().map(|pin| pair(&chunk(&pin[..16])).1);
        clocks.chain(Some(guard.overflow).filter(|clock| *clock != 0)).min()
    });
    [dead_since(bytes), pinned].into_iter().flatten().min()
}

/// The clock from which concurrent versions may show nothing: the last one is dead, or is a state that others can empty.
fn hidden_since(bytes: &[u8]) -> Option<u64> {
    let parts = Parts::of(bytes.get(..BODY_AT).and(Some(bytes))?).filter(|parts| parts.version_count > 1)?;
    let mut rest = parts.versions;
    let last = (0..parts.version_count).map_while(|_| take_version(&mut rest)).max_by_key(|version| version.clock)?;
    match last.value.filter(|(value, _)| !STATE_MAGICS.iter().any(|magic| value.starts_with(magic))) {
        None => Some(last.clock),
        Some(_) => (last.expires != 0).then_some(last.expires.max(last.clock)),
    }
}

/// [`Object::is_settled`] of a register, without verifying it; `None` for any other record.
pub fn is_settled(bytes: &[u8]) -> Option<bool> {
    let parts = Parts::of(bytes.get(..BODY_AT).filter(|head| is_register(head)).and(Some(bytes))?)?;
    let accepted = parts.entries.iter().map(pair).map(|(proposer, counter)| Ballot { counter, proposer }).max();
    let (counter, proposer) = pair(parts.acceptor.first_chunk()?);
    Some(parts.pending.is_empty() && accepted.unwrap_or_default().settles(Ballot { counter, proposer }))
}

/// Whether a record's pins have overflowed, or those of older clients have reached their bound. Does not verify it.
pub fn has_overflowed(bytes: &[u8]) -> bool {
    let unfenced = |guard: RawGuard<'_>| guard.pins.iter().filter(|[.., flags]| flags & 1 == 0).count();
    raw_guard(bytes).is_some_and(|guard| guard.overflow != 0 || unfenced(guard) >= PINS_MAX)
}

fn raw_guard(bytes: &[u8]) -> Option<RawGuard<'_>> {
    Parts::of(bytes.get(..BODY_AT).filter(|head| head[1] == FLAGS_GUARD).and(Some(bytes))?)?.guard
}

/// The name of the bucket in a record, without verifying it; `None` if its counts exceed its length.
pub fn bucket(bytes: &[u8]) -> Option<&[u8]> {
    Parts::of(bytes.get(..BODY_AT).and(Some(bytes))?).map(|parts| parts.bucket)
}

/// The bucket and the key in a record, without verifying it.
pub fn names(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    Parts::of(bytes.get(..BODY_AT).and(Some(bytes))?).map(|parts| (parts.bucket, parts.key))
}

/// The store key of the names in a record, without verifying it. It only helps to distinguish a damaged record from a
/// sound one under a damaged key.
pub fn claimed_key(bytes: &[u8]) -> Option<StoreKey> {
    let parts = Parts::of(bytes.get(..BODY_AT).and(Some(bytes))?)?;
    Some(StoreKey::of(parts.bucket, parts.key))
}

/// Splits a record that is at least as long as its header: what all replicas have in common, and the acceptor's part.
fn split_acceptor(bytes: &[u8]) -> (&[u8], &[u8]) {
    let own = if is_register(bytes) { ACCEPTOR_BYTES.min(bytes.len() - BODY_AT) } else { 0 };
    bytes.split_at(bytes.len() - own)
}

pub(super) struct Parts<'r> {
    pub(super) entries: &'r [[u8; ENTRY_BYTES]],
    pub(super) spent: &'r [[u8; SPENT_BYTES]],
    pub(super) version_count: usize,
    pub(super) versions: &'r [u8],
    pub(super) bucket: &'r [u8],
    pub(super) key: &'r [u8],
    /// Of a register; else empty.
    acceptor: &'r [u8],
    /// Of a register with intents or saved values; else empty.
    pending: &'r [u8],
    guard: Option<RawGuard<'r>>,
}

#[derive(Clone, Copy)]
struct RawGuard<'r> {
    fence: u64,
    released: u64,
    overflow: u64,
    pins: &'r [[u8; PIN_BYTES]],
    revisions: &'r [[u8; REVISION_BYTES]],
}

impl<'r> RawGuard<'r> {
    fn take(rest: &mut &'r [u8]) -> Option<Self> {
        let head: &[u8; GUARD_HEAD_BYTES] = take(rest)?;
        let [fence, released, overflow] = [0, 8, 16].map(|at| u64::from_le_bytes(chunk(&head[at..at + 8])));
        let flagged = u16::from_le_bytes(chunk(&head[24..]));
        let count = match flagged & !HAS_REVISIONS {
            MANY_PINS => Some(u32::from_le_bytes(*take(rest)?) as usize).filter(|count| *count >= MANY_PINS.into())?,
            count => count.into(),
        };
        let pins = rest.split_off(..count.checked_mul(PIN_BYTES)?)?.as_chunks().0;
        let count = match flagged & HAS_REVISIONS {
            0 => 0,
            _ => Some(u32::from_le_bytes(*take(rest)?) as usize).filter(|count| *count > 0)?,
        };
        let revisions = rest.split_off(..count.checked_mul(REVISION_BYTES)?)?.as_chunks().0;
        Some(Self { fence, released, overflow, pins, revisions })
    }

    fn read(self) -> Option<Box<Guard>> {
        let Self { fence, released, overflow, pins, revisions } = self;
        let pin = |[words @ .., flags]: &[u8; PIN_BYTES]| {
            let (hash, clock) = pair(words);
            Pin { hash, clock, is_fenced: flags & 1 != 0, is_spent: flags & 2 != 0, spent_below: 0 }
        };
        let revisions = revisions.iter().map(|bytes| {
            let word = |at: usize| u64::from_le_bytes(chunk(&bytes[at..at + 8]));
            let dot = |at: usize| Dot { actor: Actor(word(at)), seq: word(at + 8) };
            (dot(0), Revision { clock: word(16), dot: dot(24) })
        });
        let ascends = revisions.clone().is_sorted_by(|left, right| left.0 < right.0);
        let mut guard =
            Guard { fence, released, overflow, pins: pins.iter().map(pin).collect(), revisions: revisions.collect() };
        guard.fold_stored_pins();
        (ascends && guard.is_valid() && pins.iter().all(|[.., flags]| *flags < 4)).then(|| Box::new(guard))
    }
}

impl<'r> Parts<'r> {
    /// Splits a record that is at least as long as its header; `None` if its counts exceed its length.
    pub(super) fn of(bytes: &'r [u8]) -> Option<Self> {
        let (common, acceptor) = split_acceptor(bytes);
        let (head, body) = common.split_at(BODY_AT);
        let count = |at: usize| u32::from_le_bytes(chunk(&head[at..at + 4])) as usize;
        let (entry_count, version_count, mut spent_count) = (count(18), count(22), usize::from(head[26]));
        let (bucket_bytes, key_bytes) = (usize::from(head[27]), usize::from(u16::from_le_bytes([head[28], head[29]])));
        let (entries, mut body) = body.split_at_checked(entry_count.checked_mul(ENTRY_BYTES)?)?;
        if head[26] == MANY_APPLIED {
            let many = u32::from_le_bytes(chunk(body.split_off(..size_of::<u32>())?)) as usize;
            spent_count = Some(many).filter(|many| *many >= spent_count)?;
        }
        let (spent, mut body) = body.split_at_checked(spent_count.checked_mul(SPENT_BYTES)?)?;
        let mut pending = &[][..];
        if head[1] == FLAGS_PENDING {
            let length = u32::from_le_bytes(*take(&mut body)?) as usize;
            pending = body.split_off(..length).filter(|pending| !pending.is_empty())?;
        }
        let guard = if head[1] == FLAGS_GUARD { Some(RawGuard::take(&mut body)?) } else { None };
        let (body, key) = body.split_at_checked(body.len().checked_sub(key_bytes)?)?;
        let (versions, bucket) = body.split_at_checked(body.len().checked_sub(bucket_bytes)?)?;
        let spent_max = if acceptor.is_empty() { SPENT_RECENT_MAX } else { applied::ENTRIES_WITH_KEYS_MAX };
        if version_count.checked_mul(VERSION_BYTES)? > versions.len() || spent_count > spent_max {
            return None;
        }
        let (entries, spent) = (entries.as_chunks().0, spent.as_chunks().0);
        Some(Self { entries, spent, version_count, versions, bucket, key, acceptor, pending, guard })
    }
}

pub(super) struct RawVersion<'r> {
    pub(super) actor: usize,
    pub(super) seq: u64,
    pub(super) op_id: OpId,
    pub(super) clock: u64,
    pub(super) expires: u64,
    pub(super) value: Option<(&'r [u8], u128)>,
}

fn read_object(parts: &Parts<'_>, record: &Bytes) -> Option<Object> {
    let entries = parts.entries.iter().map(pair).map(|(actor, seq)| (Actor(actor), seq)).collect::<Vec<_>>();
    let context = CausalContext::from_entries(entries)?;
    let mut versions: Vec<Version> = Vec::with_capacity(parts.version_count);
    let mut rest = parts.versions;
    for _ in 0..parts.version_count {
        let raw = take_version(&mut rest)?;
        let (actor, known) = context.entry(raw.actor)?;
        let dot = Dot { actor, seq: raw.seq };
        if raw.seq == 0 || raw.seq > known || versions.last().is_some_and(|last| last.dot >= dot) {
            return None;
        }
        let content = match raw.value {
            Some((value, hash)) => Content::Value { bytes: record.slice_ref(value), hash },
            None => Content::Tombstone,
        };
        versions.push(Version { dot, op_id: raw.op_id, clock: raw.clock, expires: raw.expires, content });
    }
    if !rest.is_empty() {
        return None;
    }
    if parts.acceptor.is_empty() {
        let guard = if let Some(guard) = parts.guard { Some(guard.read()?) } else { None };
        let mut revisions = guard.iter().flat_map(|guard| guard.revisions.values());
        if revisions.any(|revision| revision.dot.seq == 0 || !context.covers(revision.dot)) {
            return None;
        }
        return Some(Object { versions, context, spent: read_spent(parts.spent)?, register: None, guard });
    }
    let register = read_register(parts)?;
    (versions.len() <= 1).then_some(Object { versions, context, register: Some(register), ..Object::new() })
}

fn read_register(parts: &Parts<'_>) -> Option<Register> {
    let (promised, rest) = parts.acceptor.split_first_chunk()?;
    let (counter, proposer) = pair(promised);
    let applied = parts.spent.iter().map(pair).map(|(client, sequence)| OpId { client, sequence }).collect();
    let is_accepted = match rest.first()? {
        0 => false,
        1 => true,
        _ => return None,
    };
    let pending = match parts.pending {
        [] => None,
        encoded => Some(Pending::decode(encoded).ok().filter(|pending| !pending.is_empty())?.into()),
    };
    Some(Register { applied, pending, promised: Ballot { counter, proposer }, is_accepted })
}

/// `None` unless they descend and no hash occurs twice.
fn read_spent(chunks: &[[u8; SPENT_BYTES]]) -> Option<Vec<OverwrittenOperation>> {
    if chunks.is_empty() {
        return Some(Vec::new());
    }
    // With space for the one that a write adds.
    let mut spent = Vec::with_capacity(chunks.len() + 1);
    spent.extend(chunks.iter().map(pair).map(|(clock, hash)| OverwrittenOperation { clock, hash }));
    // A bit for the last twelve bits of each hash, so that nearly none is compared with all before it.
    let mut seen = [0_u64; 64];
    for (at, entry) in spent.iter().enumerate() {
        let (word, bit) = (&mut seen[(entry.hash / 64 % 64) as usize], 1 << (entry.hash % 64));
        if *word & bit != 0 && spent[..at].iter().any(|known| known.hash == entry.hash) {
            return None;
        }
        *word |= bit;
    }
    spent.is_sorted_by(|left, right| left > right).then_some(spent)
}

pub(super) fn take_version<'r>(rest: &mut &'r [u8]) -> Option<RawVersion<'r>> {
    let head: &[u8; VERSION_BYTES] = take(rest)?;
    let word = |at: usize| u64::from_le_bytes(chunk(&head[at..at + 8]));
    let kind = head[36];
    if kind & !(KIND_VALUE | KIND_EXPIRES) != 0 {
        return None;
    }
    let mut expires = 0;
    if kind & KIND_EXPIRES != 0 {
        expires = u64::from_le_bytes(*take::<EXPIRES_BYTES>(rest)?);
        if expires == 0 {
            return None;
        }
    }
    let mut value = None;
    if kind & KIND_VALUE != 0 {
        let head: &[u8; VALUE_HEAD_BYTES] = take(rest)?;
        let length = u32::from_le_bytes(chunk(&head[..4])) as usize;
        let (bytes, behind) = rest.split_at_checked(length)?;
        *rest = behind;
        value = Some((bytes, u128::from_le_bytes(chunk(&head[4..]))));
    }
    Some(RawVersion {
        actor: u32::from_le_bytes(chunk(&head[..4])) as usize,
        seq: word(4),
        op_id: OpId { client: word(12), sequence: word(20) },
        clock: word(28),
        expires,
        value,
    })
}

/// Splits a fixed number of bytes from the front of `rest`.
fn take<'r, const SIZE: usize>(rest: &mut &'r [u8]) -> Option<&'r [u8; SIZE]> {
    let (taken, behind) = rest.split_first_chunk()?;
    *rest = behind;
    Some(taken)
}

/// A slice as an array; the caller guarantees its length.
fn chunk<const SIZE: usize>(bytes: &[u8]) -> [u8; SIZE] {
    let mut chunk = [0; SIZE];
    chunk.copy_from_slice(bytes);
    chunk
}

pub(super) fn pair(bytes: &[u8; 16]) -> (u64, u64) {
    let both = u128::from_le_bytes(*bytes);
    (both as u64, (both >> 64) as u64)
}
