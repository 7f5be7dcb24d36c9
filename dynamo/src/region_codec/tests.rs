//! Tests that operations forwarded between regions keep the exact encoding that earlier releases send and expect.

use alloc::{format, vec};
use core::fmt::Debug;

use bytes::Bytes;

use crate::{
    codec::Codec,
    ident::OpId,
    layout::Level,
    operation::{Action, Basis, Consistency, Increment, ReadQuorum, Waiter, WriteQuorum},
};

#[track_caller]
fn assert_frozen<T: Codec + Debug + PartialEq>(value: T, hex: &str) {
    let hex = hex.replace(' ', "");
    let bytes: Bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    assert_eq!(value.encode(), bytes, "{value:?}");
    assert_eq!(T::decode(&bytes), Ok(value));
}

#[test]
fn actions_keep_their_released_encoding() {
    let (op_id, seen_clock, ttl_ms) = (OpId { client: 1, sequence: 2 }, 3, 4);
    let id_and_clock = "0000000000000001 0000000000000002 0000000000000003";
    assert_frozen(Action::Get { without_values: true }, "00 01");
    assert_frozen(Action::Delete { basis: Basis::Local, op_id, seen_clock }, &format!("02 00 {id_and_clock}"));

    let put = |basis| Action::Put { value: "v".into(), hash: None, basis, op_id, seen_clock, ttl_ms };
    let if_absent = |waiter| Action::PutIfAbsent { value: "v".into(), hash: None, waiter, op_id, seen_clock, ttl_ms };
    let update =
        |is_retry| Action::Update { changes: "v".into(), is_retry, idempotency_key: None, op_id, seen_clock, ttl_ms };
    let waiter = Waiter { id: 5, waited_ms: 6, patience_ms: 7 };
    let increment = Increment { by: -3, magnitude_max: 9, resets_ttl: true, bounds: None, idempotency_key: None };
    let bounded = Increment { bounds: Some((0, 8)), ..increment };
    let bounded = Action::Increment { increment: bounded, op_id, seen_clock, ttl_ms };
    let increment = Action::Increment { increment, op_id, seen_clock, ttl_ms };
    let (mut keyed_increment, mut keyed_update) = (increment.clone(), update(false));
    for action in [&mut keyed_increment, &mut keyed_update] {
        action.set_idempotency_key(crate::ident::idempotency::IdempotencyKey([7; 16]));
    }
    for (action, value, basis) in [
        (
            keyed_increment,
            "00000000",
            "02 00000025 0008 07070707070707070707070707070707 0002 fffffffffffffffd 0000000000000009 01",
        ),
        (keyed_update, "00000001 76", "02 00000014 0008 07070707070707070707070707070707 0003"),
        (put(Basis::Local), "00000001 76", "00"),
        (put(Basis::Beside), "00000001 76", "01"),
        (if_absent(None), "00000001 76", "02 00000001 00"),
        (if_absent(Some(waiter)), "00000001 76", "02 00000012 0001 0000000000000005 00000006 00000007"),
        (increment, "00000000", "02 00000013 0002 fffffffffffffffd 0000000000000009 01"),
        (bounded, "00000000", "02 00000023 0002 fffffffffffffffd 0000000000000009 01 00000000000000000000000000000008"),
        (update(false), "00000001 76", "02 00000002 0003"),
        (update(true), "00000001 76", "02 00000002 0004"),
        (Action::Touch { op_id, seen_clock, ttl_ms }, "00000000", "02 00000002 0005"),
        // A malformed context fails only its own operation, at the coordinator.
        (put(Basis::Context(vec![0, 2].into())), "00000001 76", "02 00000002 0002"),
        (put(Basis::Context(vec![0, 5, 0].into())), "00000001 76", "02 00000003 000500"),
    ] {
        assert_frozen(action, &format!("01 {value} 00 {basis} {id_and_clock} 0000000000000004"));
    }
}

#[test]
fn levels_keep_their_released_encoding() {
    let all = |r, w| Consistency { level: Some(Level::All), r, w, n: 3, is_for_update: false };
    assert_frozen(Consistency::default(), "00 00 00 00");
    assert_frozen(Consistency::ATOMIC, "0102 ff 00 00");
    assert_frozen(Consistency::SETTLING, "0102 fe 00 00");
    assert_frozen(Consistency::EACH_QUORUM, "0102 00 ff 00");
    assert_frozen(all(ReadQuorum::Count(1), WriteQuorum::Count(2)), "0103 01 02 03");
    assert_frozen(all(ReadQuorum::Atomic, WriteQuorum::EachQuorum), "0103 ff ff 03");
}
