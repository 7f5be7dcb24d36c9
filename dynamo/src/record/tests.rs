//! Tests that the record encoding is canonical, that corruption is detected, and that decoding handles arbitrary bytes.

use alloc::vec::Vec;
use std::vec;

use bytes::Bytes;
use proptest::{collection::vec as many, prelude::*};

use super::{
    BODY_AT, CHECKSUM_AT, COUNTS_AT, FORMAT, RecordError, checksum, decode, decode_of, encode, pack, summary, unpack,
    verify,
};
use crate::{
    ident::{OpId, StoreKey},
    operation::Address,
    version::{
        Actor, CausalContext, Content, Dot, Object, OverwrittenOperation, Version, guard::Pin, put::ReadContext,
        revision::Revision,
    },
};

fn address() -> Address {
    Address::new(Bytes::from_static(b"carts"), Bytes::from_static(b"key/1"))
}

fn version(dot: Dot, value: Option<Vec<u8>>, expires: u64) -> Version {
    let content = match value {
        Some(value) => Content::Value { hash: value.len() as u128 + 7, bytes: Bytes::from(value) },
        None => Content::Tombstone,
    };
    Version { dot, op_id: OpId { client: dot.seq, sequence: 9 }, clock: dot.seq << 20, expires, content }
}

fn any_object() -> impl Strategy<Value = Object> {
    let versions = many((1..5u64, 1..99u64, prop::option::weighted(0.8, many(any::<u8>(), 0..40)), 0..3u64), 0..5);
    let known = many((1..9u64, 1..99u64), 0..6);
    let spent = many((0..50u64, any::<u64>()), 0..8);
    (versions, known, spent).prop_map(|(versions, known, spent)| {
        let mut object = Object::new();
        for (actor, seq, value, expires) in versions {
            let dot = Dot { actor: Actor(actor), seq };
            if !object.context.covers(dot) {
                object.put(&ReadContext::default(), version(dot, value, expires));
            }
        }
        let known: CausalContext = known.into_iter().map(|(actor, seq)| Dot { actor: Actor(actor), seq }).collect();
        object.context.join(&known);
        object.spent = spent.into_iter().map(|(clock, hash)| OverwrittenOperation { clock, hash }).collect();
        object.spent.sort_unstable_by(|left, right| right.cmp(left));
        object.spent.dedup_by_key(|spent| spent.hash);
        object
    })
}

/// The same bytes with a matching checksum, as a peer with a bug could send them.
fn resealed(store_key: &StoreKey, mut bytes: Vec<u8>) -> Bytes {
    let checksum = checksum(store_key, &bytes);
    bytes[CHECKSUM_AT..COUNTS_AT].copy_from_slice(&checksum.to_le_bytes());
    Bytes::from(bytes)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(1_000) })]

    #[test]
    fn what_was_packed_is_unpacked_and_no_damage_of_it_passes(
        mut object in any_object(), sequence: u64, shift in 0..64u32, has_hash in prop::bool::weighted(0.9),
    ) {
        object.versions.truncate(if shift % 8 == 0 { 2 } else { 1 });
        for version in &mut object.versions {
            version.op_id.sequence = sequence >> shift;
            if let (Content::Value { bytes, hash }, true) = (&mut version.content, has_hash) {
                *hash = xxhash_rust::xxh3::xxh3_128(bytes);
            }
        }
        let is_usual = matches!(&object.versions[..], [only] if object.context.seen(only.dot.actor) == only.dot.seq);
        let (key, record) = (address().store_key, encode(&address(), &object));
        let (mut packed, mut buffer) = (Vec::new(), Vec::new());
        prop_assert_eq!(unpack(&record, &mut buffer), None);
        if pack(&record, &mut packed).is_none() {
            prop_assert!(!is_usual || !has_hash);
            return Ok(());
        }
        prop_assert!(packed.len() + 24 < record.len());
        prop_assert_eq!(unpack(&packed, &mut buffer), Some(&record[..]));
        let mut passes = |stored: &[u8]| verify(&key, unpack(stored, &mut buffer).unwrap_or(stored)).is_ok();
        for bit in 0..8 * packed.len() {
            packed[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(!passes(&packed) && !passes(&packed[..bit / 8]), "bit {}", bit);
            packed[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn what_was_encoded_is_decoded(object in any_object()) {
        let address = address();
        let bytes = Bytes::from(encode(&address, &object));
        let record = decode(&address.store_key, &bytes).unwrap();
        prop_assert!(record.is_of(&address));
        prop_assert_eq!(verify(&address.store_key, &bytes), Ok(record.digest));
        let told = summary(&address.store_key, &bytes).unwrap();
        prop_assert_eq!((told.bucket, told.key), (&b"carts"[..], &b"key/1"[..]));
        prop_assert_eq!(told.live as usize, object.live().count());
        prop_assert_eq!(told.value_bytes, object.value_bytes());
        for now in object.versions.iter().flat_map(|version| [version.expires, version.expires.saturating_sub(1), 7]) {
            let is_shown = object.live().any(|version| !version.is_expired(now));
            prop_assert_eq!(told.live_at(now) as usize, if is_shown { object.live().count() } else { 0 });
        }
        prop_assert_eq!(record.object, object);
    }

    #[test]
    fn any_flipped_bit_is_noticed(object in any_object(), at in any::<prop::sample::Index>(), bit in 0..8u8) {
        let address = address();
        let mut bytes = encode(&address, &object);
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        prop_assert!(decode(&address.store_key, &Bytes::from(bytes)).is_err());
    }

    #[test]
    fn any_cut_is_noticed(object in any_object(), at in any::<prop::sample::Index>()) {
        let address = address();
        let bytes = encode(&address, &object);
        let cut = &bytes[..at.index(bytes.len())];
        prop_assert_eq!(verify(&address.store_key, cut), Err(RecordError::Damaged));
    }

    /// Random bytes with a matching checksum: an error, or an object that encodes to exactly these bytes.
    #[test]
    fn what_is_accepted_encodes_to_the_same_bytes(
        object in any_object(),
        changes in many((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let address = address();
        let mut bytes = encode(&address, &object);
        for (at, byte) in changes {
            let at = COUNTS_AT + at.index(bytes.len() - COUNTS_AT);
            bytes[at] = byte;
        }
        let bytes = resealed(&address.store_key, bytes);
        let told = summary(&address.store_key, &bytes).map(|told| told.live);
        if let Ok(record) = decode(&address.store_key, &bytes) {
            let named = Address { store_key: address.store_key, bucket: record.bucket, key: record.key };
            prop_assert_eq!(told.unwrap() as usize, record.object.live().count());
            prop_assert_eq!(encode(&named, &record.object), bytes);
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in many(any::<u8>(), 0..200)) {
        let address = address();
        prop_assert!(decode(&address.store_key, &Bytes::from(bytes.clone())).is_err());
        if bytes.len() >= BODY_AT {
            let mut bytes = bytes;
            (bytes[0], bytes[1]) = (FORMAT, 0);
            let _ = decode(&address.store_key, &resealed(&address.store_key, bytes));
        }
    }
}

#[test]
fn counts_that_promise_more_than_there_is_take_no_memory() {
    let address = address();
    for at in [18, 22] {
        let mut bytes = encode(&address, &Object::new());
        bytes[at..at + 4].copy_from_slice(&u32::MAX.to_le_bytes());
        let bytes = resealed(&address.store_key, bytes);
        assert_eq!(decode(&address.store_key, &bytes), Err(RecordError::Malformed));
        assert_eq!(summary(&address.store_key, &bytes), Err(RecordError::Malformed));
    }
}

#[test]
fn bytes_that_break_a_rule_under_a_matching_checksum_are_malformed() {
    let address = address();
    let mut object = Object::new();
    for seq in [3, 4] {
        object.put(&ReadContext::default(), version(Dot { actor: Actor(1), seq }, None, 0));
    }
    object.spent = vec![OverwrittenOperation { clock: 2, hash: 1 }, OverwrittenOperation { clock: 1, hash: 2 }];
    let sound = encode(&address, &object);
    let (spent_at, versions_at) = (BODY_AT + 16, BODY_AT + 16 + 32);
    let breaks: [(&str, usize, Vec<u8>); 9] = [
        ("a count of zero in the context", BODY_AT + 8, vec![0; 8]),
        ("a memory out of order", spent_at, vec![0; 8]),
        ("a memory twice", spent_at + 24, vec![1]),
        ("an actor that the context does not name", versions_at, vec![1]),
        ("a dot of count zero", versions_at + 4, vec![0]),
        ("dots out of order", versions_at + 4, vec![4]),
        ("a dot that the context does not cover", versions_at + 37 + 4, vec![5]),
        ("an unknown kind", versions_at + 36, vec![4]),
        ("more bytes than the counts explain", 27, vec![0]),
    ];
    assert!(decode(&address.store_key, &resealed(&address.store_key, sound.clone())).is_ok());
    for (what, at, new) in breaks {
        let mut bytes = sound.clone();
        bytes[at..at + new.len()].copy_from_slice(&new);
        let bytes = resealed(&address.store_key, bytes);
        assert_eq!(decode(&address.store_key, &bytes), Err(RecordError::Malformed), "{what}");
    }
}

#[test]
fn a_record_copied_to_another_key_does_not_verify_there() {
    let address = address();
    let bytes = Bytes::from(encode(&address, &Object::new()));
    let other = StoreKey::of(b"carts", b"key/2");
    assert_eq!(decode(&other, &bytes), Err(RecordError::Damaged));
}

#[test]
fn another_key_with_the_same_hashes_is_a_clear_error_and_never_a_value() {
    // There is no known collision of both MD5 and XXH3, so two names are given the same store key.
    let ours = address();
    let theirs = Address { key: Bytes::from_static(b"other"), ..ours.clone() };
    let mut object = Object::new();
    object.put(&ReadContext::default(), version(Dot { actor: Actor(1), seq: 1 }, Some(vec![1]), 0));
    let bytes = Bytes::from(encode(&theirs, &object));
    assert_eq!(decode_of(&ours, &bytes), Err(RecordError::OtherKey));
    assert_eq!(decode_of(&theirs, &bytes), Ok(object));
}

#[test]
fn an_unknown_format_is_named_and_not_guessed_at() {
    let address = address();
    let mut bytes = encode(&address, &Object::new());
    bytes[0] = 2;
    assert_eq!(verify(&address.store_key, &bytes), Err(RecordError::UnknownFormat(2)));
}

#[test]
fn the_bytes_of_a_record_are_these() {
    // A golden record: a change of the format needs a new format number, or stored data becomes unreadable.
    let address = address();
    let mut object = Object::new();
    object.put(&ReadContext::default(), version(Dot { actor: Actor(0x0102), seq: 3 }, Some(b"hi".to_vec()), 5));
    object.spent = vec![OverwrittenOperation { clock: 8, hash: 0xfe }];
    let bytes = encode(&address, &object);
    let mut expected: Vec<u8> = vec![1, 0];
    expected.extend_from_slice(&bytes[CHECKSUM_AT..COUNTS_AT]);
    expected.extend_from_slice(&[1, 0, 0, 0, 1, 0, 0, 0, 1, 5, 5, 0]);
    expected.extend_from_slice(&[2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend_from_slice(&[8, 0, 0, 0, 0, 0, 0, 0, 0xfe, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend_from_slice(&[0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend_from_slice(&[0, 0, 0x30, 0, 0, 0, 0, 0, 3, 5, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend_from_slice(&[2, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, b'h', b'i']);
    expected.extend_from_slice(b"cartskey/1");
    assert_eq!(bytes, expected);
    // Computed by another implementation of the hash from the format in record.rs.
    assert_eq!(verify(&address.store_key, &bytes), Ok(0xb30a_f150_4995_52e9_185e_f084_79b9_e10f));
}

#[test]
fn any_number_of_pins_has_one_encoding() {
    let (store_key, dot) = (address().store_key, Dot { actor: Actor(1), seq: 1 });
    let pins_at = BODY_AT + super::ENTRY_BYTES + super::GUARD_HEAD_BYTES;
    for (count, is_revised) in [1, 32_766, 32_767, 32_768, 65_536].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let mut object = Object::new();
        object.put(&ReadContext::default(), version(dot, None, 0));
        let guard = object.guard.get_or_insert_default();
        guard.pins = (0..count).map(|hash| Pin::spent(hash, 1)).collect();
        guard.revisions.extend(is_revised.then_some((dot, Revision { clock: 1, dot })));
        let mut bytes = encode(&address(), &object);
        assert!(decode_of(&address(), &bytes.clone().into()).is_ok_and(|it| it == object), "{count}");
        let flag = u16::from(is_revised) << 15;
        assert_eq!(bytes[pins_at - 2..pins_at], (count.min(0x7fff) as u16 | flag).to_le_bytes());
        if count < 0x7fff {
            let wide = (0x7fff | flag).to_le_bytes().into_iter().chain((count as u32).to_le_bytes());
            bytes.splice(pins_at - 2..pins_at, wide);
        } else {
            bytes[pins_at..pins_at + 4].fill(0xff);
        }
        assert_eq!(decode(&store_key, &resealed(&store_key, bytes)).err(), Some(RecordError::Malformed));
    }
}

#[test]
fn a_repeated_pin_is_malformed_unless_it_renews_a_spent_one() {
    let decoded = |pins: &[Pin]| {
        let mut object = Object::new();
        object.put(&ReadContext::default(), version(Dot { actor: Actor(1), seq: 1 }, None, 0));
        let guard = object.guard.get_or_insert_default();
        (guard.fence, guard.released, guard.pins) = (9, 2, pins.to_vec());
        decode_of(&address(), &Bytes::from(encode(&address(), &object))).map(|it| it.guard.unwrap().pins)
    };
    let spent = |clock: u64| Pin::spent(1, clock);
    let unspent = |clock: u64| Pin { is_spent: false, ..spent(clock) };
    assert_eq!(decoded(&[spent(3), unspent(4)]), Ok(vec![Pin { spent_below: 3, ..unspent(4) }]));
    for pins in [
        vec![spent(3), spent(4)],
        vec![unspent(3), unspent(4)],
        vec![unspent(4), spent(3)],
        vec![spent(2), unspent(4)],
        vec![spent(4), unspent(4)],
        vec![spent(5), unspent(4)],
        vec![Pin { is_fenced: false, ..spent(3) }, unspent(4)],
        vec![spent(3), Pin { is_fenced: false, ..unspent(4) }],
        vec![spent(3), unspent(4), unspent(5)],
    ] {
        assert_eq!(decoded(&pins[..]), Err(RecordError::Malformed), "{pins:?}");
    }
}
