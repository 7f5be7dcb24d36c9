//! Encodes a key's versions (its *object*) in the record format that [`crate::record`] defines.

use alloc::vec::Vec;

use super::{
    BODY_AT, CHECKSUM_AT, COUNTS_AT, FLAGS, FLAGS_GUARD, FLAGS_PENDING, FLAGS_REGISTER, FORMAT, HAS_REVISIONS,
    KIND_EXPIRES, KIND_VALUE, MANY_APPLIED, MANY_PINS, SPENT_BYTES, VERSION_BYTES, acceptor_checksum, checksum, room,
};
use crate::{
    codec::Codec,
    operation::Address,
    version::{Content, Object, Version},
};

/// The record of an object under `address`.
///
/// Panics if the object violates its invariants (it has a version that its context does not cover) or a name is too
/// long. Both are bugs in this program, and the record would be unreadable.
pub fn encode(address: &Address, object: &Object) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(room(object) + address.bucket.len() + address.key.len());
    bytes.extend_from_slice(&[0; BODY_AT]);
    bytes[0] = FORMAT;
    bytes[1] = if object.register.is_some() { FLAGS_REGISTER } else { FLAGS };
    put_counts(&mut bytes, address, object);
    for (actor, seq) in object.context.iter() {
        bytes.extend_from_slice(&pair(actor.0, seq));
    }
    let spent_at = bytes.len();
    bytes.resize(spent_at + SPENT_BYTES * object.spent.len(), 0);
    for (chunk, spent) in bytes[spent_at..].as_chunks_mut().0.iter_mut().zip(&object.spent) {
        *chunk = pair(spent.clock, spent.hash);
    }
    let applied = object.register.as_ref().map_or(&[][..], |register| &register.applied);
    if applied.len() >= usize::from(MANY_APPLIED) {
        bytes.extend(u32::try_from(applied.len()).expect("an object fits into memory").to_le_bytes());
    }
    for applied in applied {
        bytes.extend_from_slice(&pair(applied.client, applied.sequence));
    }
    if let Some(pending) = object.pending() {
        bytes[1] = FLAGS_PENDING;
        let pending = pending.encode();
        bytes.extend(u32::try_from(pending.len()).expect("values are far shorter than 4 GiB").to_le_bytes());
        bytes.extend(pending);
    }
    if let Some(guard) = object.guard.as_ref().filter(|_| object.register.is_none()) {
        bytes[1] = FLAGS_GUARD;
        bytes.extend([guard.fence, guard.released, guard.overflow].map(u64::to_le_bytes).as_flattened());
        let flag = if guard.revisions.is_empty() { 0 } else { HAS_REVISIONS };
        let pins = guard.stored_pins().count();
        let count = pins.min(MANY_PINS.into()) as u16;
        bytes.extend((count | flag).to_le_bytes());
        if count == MANY_PINS {
            bytes.extend(u32::try_from(pins).expect("an object fits into memory").to_le_bytes());
        }
        for pin in guard.stored_pins() {
            bytes.extend_from_slice(&pair(pin.hash, pin.clock));
            bytes.push(u8::from(pin.is_fenced) | u8::from(pin.is_spent) << 1);
        }
        if flag != 0 {
            bytes.extend(u32::try_from(guard.revisions.len()).expect("an object fits into memory").to_le_bytes());
        }
        for (version, revision) in &guard.revisions {
            let words = [version.actor.0, version.seq, revision.clock, revision.dot.actor.0, revision.dot.seq];
            bytes.extend(words.map(u64::to_le_bytes).as_flattened());
        }
    }
    for version in &object.versions {
        put_version(&mut bytes, object, version);
    }
    bytes.extend_from_slice(&address.bucket);
    bytes.extend_from_slice(&address.key);
    let checksum = checksum(&address.store_key, &bytes);
    bytes[CHECKSUM_AT..COUNTS_AT].copy_from_slice(&checksum.to_le_bytes());
    if let Some(register) = &object.register {
        let start = bytes.len();
        bytes.extend_from_slice(&pair(register.promised.counter, register.promised.proposer));
        bytes.push(u8::from(register.is_accepted));
        let checksum = acceptor_checksum(&address.store_key, &bytes[start..]);
        bytes.extend_from_slice(&checksum.to_le_bytes());
    }
    bytes
}

fn put_counts(bytes: &mut [u8], address: &Address, object: &Object) {
    let count = |length: usize| u32::try_from(length).expect("an object fits into memory").to_le_bytes();
    bytes[18..22].copy_from_slice(&count(object.context.len()));
    bytes[22..26].copy_from_slice(&count(object.versions.len()));
    let remembered = object.register.as_ref().map_or(object.spent.len(), |register| register.applied.len());
    bytes[26] = u8::try_from(remembered).unwrap_or(MANY_APPLIED);
    bytes[27] = u8::try_from(address.bucket.len()).expect("bucket names are short");
    bytes[28..30].copy_from_slice(&u16::try_from(address.key.len()).expect("keys are short").to_le_bytes());
}

fn put_version(bytes: &mut Vec<u8>, object: &Object, version: &Version) {
    let actor = object.context.position(version.dot.actor).expect("the context covers every version");
    let expires = if version.expires == 0 { 0 } else { KIND_EXPIRES };
    let mut head = [0; VERSION_BYTES];
    head[..4].copy_from_slice(&(actor as u32).to_le_bytes());
    head[4..12].copy_from_slice(&version.dot.seq.to_le_bytes());
    head[12..20].copy_from_slice(&version.op_id.client.to_le_bytes());
    head[20..28].copy_from_slice(&version.op_id.sequence.to_le_bytes());
    head[28..36].copy_from_slice(&version.clock.to_le_bytes());
    head[36] = expires
        | match version.content {
            Content::Value { .. } => KIND_VALUE,
            Content::Tombstone => 0,
        };
    bytes.extend_from_slice(&head);
    if version.expires != 0 {
        bytes.extend_from_slice(&version.expires.to_le_bytes());
    }
    if let Content::Value { bytes: value, hash } = &version.content {
        let length = u32::try_from(value.len()).expect("values are far shorter than 4 GiB");
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(&hash.to_le_bytes());
        bytes.extend_from_slice(value);
    }
}

fn pair(first: u64, second: u64) -> [u8; 16] {
    (u128::from(second) << 64 | u128::from(first)).to_le_bytes()
}
