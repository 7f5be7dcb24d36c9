//! Golden bytes of what transactions store, written out field by field. Later releases must read them.

use std::fmt::Debug;

use dynamo::{
    codec::Codec,
    operation::{Address, Part, PartWrite, Precondition},
    transaction::{
        AttemptId, Commit, State, Status, Terms,
        backups::{BackupList, ListChange},
    },
    version::pending::{Effect, Intent, Pending, Saved},
};

use crate::frozen::{bytes, hex};

#[track_caller]
fn assert_stored_as<T: Codec + PartialEq + Debug>(value: T, golden: &str) {
    assert_eq!(hex(&value.encode()), hex(&bytes(golden)));
    assert_eq!(T::decode(&bytes(golden)), Ok(value));
}

fn one_backup() -> BackupList {
    let mut list = BackupList::default();
    list.apply(ListChange::Begin(7), 9);
    list
}

#[test]
fn a_record_is_stored_unchanged() {
    let keys = vec![("b".into(), "k".into())];
    let terms = Terms { nonce: 3, hash: 4, has_idempotency_key: true, is_each_quorum: false, keys };
    assert_stored_as(
        Status { number: 1, began_ms: 2, terms, state: State::Pending },
        "0000000000000001 0000000000000002
         0000000000000003 00000000000000000000000000000004 01 00 00000001 00000001 62 00000001 6b
         00",
    );
    assert_stored_as(
        State::Committed(Commit { tokens: vec![5], exclusions: one_backup().exclusions() }),
        "01 00000001 0000000000000005 0000000000000007 00000001 0000000000000007",
    );
    assert_stored_as(State::Failed(6), "02 06");
    assert_stored_as(State::Aborted, "03");
}

#[test]
fn the_list_of_backups_is_stored_unchanged() {
    assert_stored_as(one_backup(), "00 0000000000000007 00000001 0000000000000007 0000000000000009");
}

#[test]
fn intents_and_saved_values_are_stored_unchanged() {
    let attempt = AttemptId { record: [0xaa; 16], number: 1 };
    let intents = vec![Intent { effect: Effect::Check, attempt, token: 2, priority: 3, since_ms: 4 }];
    let saved = vec![Saved { backup: 5, clock: 6, expires: 7, value: Some("v".into()) }];
    assert_stored_as(
        Pending { intents, saved },
        "0001 0001
         00 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 0000000000000001 0000000000000002 0000000000000003 0000000000000004
         0000000000000005 0000000000000006 0000000000000007 01 00000001 76",
    );
    assert_stored_as(Effect::Put { expires: 1, value: "v".into() }, "01 0000000000000001 00000001 76");
    assert_stored_as(Effect::Delete, "02");
    assert_stored_as(
        Effect::Add { by: -1, minimum: 2, maximum: 3, expires: 4 },
        "03 ffffffffffffffff 0000000000000002 0000000000000003 0000000000000004",
    );
}

/// A record has the hash of these bytes. If they changed, a commit that is repeated after an upgrade would be refused.
#[test]
fn actions_are_hashed_unchanged() {
    let part = Part {
        address: Address::new("b".into(), "k".into()),
        precondition: Precondition::None,
        write: PartWrite::Nothing,
    };
    assert_stored_as(part, "00000001 62 00000001 6b 00 00");
    assert_stored_as(Precondition::Absent, "01");
    assert_stored_as(Precondition::Context("c".into()), "02 00000001 63");
    assert_stored_as(PartWrite::Put { value: "v".into(), ttl_ms: 1 }, "01 00000001 76 0000000000000001");
    assert_stored_as(PartWrite::Delete, "02");
    assert_stored_as(
        PartWrite::Increment { by: 1, minimum: 2, maximum: 3, ttl_ms: 4 },
        "03 0000000000000001 0000000000000002 0000000000000003 0000000000000004",
    );
}
