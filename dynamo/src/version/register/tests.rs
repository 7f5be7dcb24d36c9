//! Tests for the Paxos state of strong keys: what acceptors promise and accept, how copies from other replicas merge,
//! and how the state is encoded in a record.

use alloc::vec::Vec;

use bytes::Bytes;
use proptest::prelude::*;

use super::{Ballot, Register};
use crate::{
    bug::{Bug, assert_noticed},
    ident::OpId,
    layout::View,
    operation::Address,
    record,
    version::{Actor, Content, Dot, Object, Version, put::ReadContext},
};

fn version(dot: Dot, clock: u64, text: &'static str) -> Version {
    let content = Content::Value { bytes: Bytes::from_static(text.as_bytes()), hash: 0 };
    Version { dot, op_id: OpId { client: 1, sequence: clock }, clock, expires: 0, content }
}

/// A proposal of a value, after which the acceptor promises the proposer's next ballot.
fn proposal(ballot: Ballot, text: &'static str) -> Object {
    let applied = Vec::from([OpId { client: 1, sequence: ballot.counter }]);
    let register = Register { pending: None, applied, promised: ballot.next(ballot.proposer), is_accepted: false };
    Object::register_of(Some(version(ballot.dot(), ballot.counter, text)), register)
}

fn text(object: &Object) -> Option<&[u8]> {
    object.value_at(0).and_then(|version| version.content.bytes()).map(|bytes| &bytes[..])
}

fn ballots() -> [Ballot; 4] {
    let first = Ballot::default().next(7);
    let second = first.next(3);
    [first, second, second.next(9), second.next(9).next(1)]
}

#[test]
fn an_acceptor_keeps_what_it_promised() {
    let [first, second, third, _] = ballots();
    let mut acceptor = Object::new().into_register();
    assert!(acceptor.vote(&Object::prepare(second)));
    assert!(!acceptor.vote(&Object::prepare(first)), "a lower ballot gets no promise");
    assert!(!acceptor.vote(&Object::prepare(second)), "a promise is given once");
    assert!(!acceptor.vote(&proposal(first, "old")), "and nothing below it is accepted");
    assert!(acceptor.vote(&proposal(second, "new")));
    assert_eq!(text(&acceptor), Some(&b"new"[..]));
    // Accepting the value also promised the same proposer's next ballot, so another proposer needs a higher one.
    assert!(!acceptor.vote(&Object::prepare(Ballot { counter: second.counter + 1, proposer: 1 })));
    assert!(acceptor.vote(&proposal(second.next(second.proposer), "at once")));
    let promised = acceptor.register.as_ref().unwrap().promised;
    assert!(promised > third && acceptor.vote(&Object::prepare(promised.next(1))));
}

#[test]
fn an_acceptor_that_breaks_its_promise_is_noticed() {
    assert_noticed(Bug::AcceptBelowRegisterPromise, an_acceptor_keeps_what_it_promised);
}

#[test]
fn a_copy_is_taken_over_if_it_is_newer_and_counts_as_accepted_by_nobody() {
    let [first, second, third, _] = ballots();
    let mut here = Object::new().into_register();
    assert!(here.vote(&proposal(second, "here")) && here.vote(&Object::prepare(third.next(5))));
    let promised = here.register.as_ref().unwrap().promised;
    here.merge(&proposal(first, "older"));
    assert_eq!(text(&here), Some(&b"here"[..]));
    assert!(here.register.as_ref().unwrap().is_accepted);
    here.merge(&proposal(third, "newer"));
    let register = here.register.as_ref().unwrap();
    assert_eq!((text(&here), register.is_accepted, register.promised), (Some(&b"newer"[..]), false, promised));
}

#[test]
fn what_was_written_before_a_bucket_became_strong_is_the_value_until_the_first_change() {
    let mut before = Object::new();
    before.put(&ReadContext::default(), version(Dot { actor: Actor(9), seq: 1 }, 5, "first"));
    before.put(&ReadContext::default(), version(Dot { actor: Actor(2), seq: 900_000 }, 8, "last"));
    let mut acceptor = before.clone().into_register();
    assert_eq!(text(&acceptor), Some(&b"last"[..]));
    assert!(acceptor.vote(&Object::prepare(ballots()[0])) && acceptor.vote(&proposal(ballots()[0], "changed")));
    acceptor.merge(&before);
    assert_eq!(text(&acceptor), Some(&b"changed"[..]));
    before.merge(&acceptor);
    assert_eq!(text(&before), Some(&b"changed"[..]));
}

/// Counters of replicas say nothing about time: a process that has just started begins with 1.
#[test]
fn the_last_write_before_a_bucket_became_strong_has_the_highest_ballot() {
    let written = |actor, seq, clock, text| {
        let mut object = Object::new();
        object.put(&ReadContext::default(), version(Dot { actor: Actor(actor), seq }, clock, text));
        object.into_register()
    };
    let (old, new) = (written(9, 900_000, (7 << 16) + 4, "old"), written(2, 1, (7 << 16) + 5, "new"));
    let others = [written(9, 900_001, (7 << 16) + 4, "same time"), written(3, 5, 8 << 16, "later")];
    assert!(old.ballot() < new.ballot() && new.ballot() < others[1].ballot() && old.ballot() != others[0].ballot());
    assert!(others[1].ballot() < ballots()[0]);
    let mut merged = old;
    merged.merge(&new);
    assert_eq!(text(&merged), Some(&b"new"[..]));
}

#[test]
fn a_rebuilt_acceptor_accepts_nothing_that_it_may_have_refused() {
    let [first, second, third, fourth] = ballots();
    let view = View { prefix: 0, bits: 0, lo: 3, hi: 4 };
    let mut rebuilt = proposal(first, "copied").with_lost_promise(&view);
    // Also nothing that a proposer has begun long after the last write.
    let last = Ballot::least(&view, 3_000_000_000_000).next(8);
    for ballot in [second, third, fourth, last, last.next(9)] {
        assert!(!rebuilt.vote(&Object::prepare(ballot)) && !rebuilt.vote(&proposal(ballot, "late")));
    }
    let shown = rebuilt.register.as_ref().unwrap().promised;
    assert!(rebuilt.vote(&Object::prepare(shown.next(4))), "a proposer that has seen its ballot gets on");
    let later = Ballot::least(&View { lo: 4, hi: 5, ..view }, 0);
    assert!(later > shown, "the owners of a later view outrank what was promised before");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) })]

    /// The order in which copies arrive makes no difference to the value, and a record decodes to exactly what was
    /// encoded.
    #[test]
    fn copies_merge_in_any_order(order in Just([0, 1, 2, 3]).prop_shuffle(), promised in any::<(u64, u64)>()) {
        let address = Address::new(Bytes::from_static(b"names"), Bytes::from_static(b"ann"));
        let copies = ballots().map(|ballot| proposal(ballot, "value"));
        let mut merged = Object::new();
        order.into_iter().for_each(|at| merged.merge(&copies[at]));
        prop_assert_eq!(merged.ballot(), ballots()[3]);
        merged.register.as_mut().unwrap().promised = Ballot { counter: promised.0, proposer: promised.1 };
        let bytes = Bytes::from(record::encode(&address, &merged));
        let read = record::decode(&address.store_key, &bytes).unwrap();
        prop_assert_eq!(&read.object, &merged);
        let other = Object { register: Some(Register { promised: Ballot::default(), ..merged.register.clone().unwrap() }), ..merged };
        prop_assert_eq!(record::digest(&record::encode(&address, &other)), read.digest, "a promise is no part of the digest");
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 4;
            prop_assert!(record::verify(&address.store_key, &damaged).is_err(), "byte {} is not covered", at);
        }
    }
}
