//! Tests for a single Paxos acceptor of layouts: its promises, acceptances and refusals, and the encoding of its state.

use std::sync::Arc;

use bytes::Bytes;
use dynamo::{
    acceptor::{AcceptedLayout, Acceptor, AcceptorDecodeError, AcceptorError, AcceptorReply, Ballot},
    ident::NodeId,
    layout::{Layout, MemberState, succession::SuccessionError},
    proposer::Proposer,
    tick::Tick,
};
use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

use super::world::{Plans, first};

const ME: NodeId = NodeId(1);

fn ballot(round: u64) -> Ballot {
    Ballot { round, proposer: NodeId(2) }
}

fn bytes(layout: &Layout) -> Bytes {
    Bytes::from(layout.encode())
}

#[test]
fn an_acceptor_keeps_its_promise_and_tells_what_it_accepted() {
    let (one, mut plans) = (first(3), Plans::default());
    let (a, b) = (bytes(&plans.next(&one, 1)), bytes(&plans.next(&one, 2)));
    let mut acceptor = Acceptor::new(1);
    assert_eq!(acceptor.prepare(ME, &one, 2, ballot(5)), AcceptorReply::Promised(None));
    assert_eq!(
        acceptor.prepare(ME, &one, 2, ballot(5)),
        AcceptorReply::Promised(None),
        "asked twice, it promises twice"
    );
    assert_eq!(acceptor.prepare(ME, &one, 2, ballot(4)), AcceptorReply::Refused(ballot(5)));
    assert_eq!(acceptor.accept(ME, &one, 2, ballot(4), &a), AcceptorReply::Refused(ballot(5)));
    assert_eq!(acceptor.accept(ME, &one, 2, ballot(5), &a), AcceptorReply::Accepted);
    let accepted = Some(AcceptedLayout { ballot: ballot(5), layout: a });
    assert_eq!(acceptor.prepare(ME, &one, 2, ballot(6)), AcceptorReply::Promised(accepted));
    assert_eq!(acceptor.accept(ME, &one, 2, ballot(7), &b), AcceptorReply::Accepted);
    let mut again = Acceptor::restore(1, Some(&acceptor.encode()));
    assert_eq!(again, acceptor);
    assert_eq!(again.prepare(ME, &one, 2, ballot(6)), AcceptorReply::Refused(ballot(7)));
}

#[test]
fn an_acceptor_votes_about_the_next_epoch_alone_and_only_if_the_layout_names_it() {
    let (one, mut plans) = (first(3), Plans::default());
    let two = plans.next(&one, 1);
    let mut acceptor = Acceptor::new(1);
    assert_eq!(acceptor.prepare(ME, &one, 1, ballot(5)), AcceptorReply::Decided(1));
    assert_eq!(acceptor.prepare(ME, &one, 3, ballot(5)), AcceptorReply::Behind(1));
    let refusal = AcceptorReply::Failed(AcceptorError::NotAcceptor);
    assert_eq!(acceptor.prepare(NodeId(77), &one, 2, ballot(5)), refusal);
    assert_eq!(acceptor.prepare(ME, &one, 2, ballot(5)), AcceptorReply::Promised(None));
    acceptor.decided(2);
    assert_eq!(acceptor.prepare(ME, &two, 2, ballot(6)), AcceptorReply::Decided(2));
    assert_eq!(acceptor.prepare(ME, &two, 3, ballot(1)), AcceptorReply::Promised(None), "nothing is carried over");
}

#[test]
fn an_acceptor_accepts_only_what_may_follow_the_layout() {
    let (one, mut plans) = (first(4), Plans::default());
    let good = plans.next(&one, 1);
    let mut acceptor = Acceptor::new(1);
    let mut refused = |change: &dyn Fn(&mut Layout)| {
        let mut layout = (*good).clone();
        change(&mut layout);
        match acceptor.accept(ME, &one, 2, ballot(1), &bytes(&layout)) {
            AcceptorReply::Failed(AcceptorError::Succession(error)) => error,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(refused(&|layout| layout.cluster += 1), SuccessionError::Parent);
    assert_eq!(refused(&|layout| layout.parent_hash[3] ^= 1), SuccessionError::Parent);
    assert_eq!(refused(&|layout| layout.generation += 1), SuccessionError::Parent);
    assert!(matches!(refused(&|layout| layout.members[0].id = NodeId(99)), SuccessionError::NodeIndexReused(_)));
    assert_eq!(
        refused(&|layout| layout.spans = dynamo::layout::spans::Spans::stable(1)),
        SuccessionError::Span(changed_partition(&one, &good))
    );
    assert!(matches!(
        acceptor.accept(ME, &one, 2, ballot(1), &Bytes::from_static(b"no layout")),
        AcceptorReply::Failed(AcceptorError::Bytes(_))
    ));
    assert_eq!(acceptor, Acceptor::new(1), "nothing of it was noted");
}

fn changed_partition(old: &Layout, new: &Layout) -> u32 {
    let same = |partition: &u32| {
        let mut before: Vec<_> = old.owners(*partition).collect();
        let mut after: Vec<_> = new.owners(*partition).collect();
        before.sort_unstable();
        after.sort_unstable();
        before == after
    };
    (0..old.partitions()).find(|partition| !same(partition)).expect("something moves")
}

#[test]
fn a_layout_that_keeps_no_acceptor_although_some_remain_is_refused() {
    let (one, mut plans) = (first(5), Plans::default());
    let mut two = (*plans.next(&one, 1)).clone();
    assert_eq!(two.members[5].state, MemberState::Active);
    two.electors = vec![dynamo::layout::NodeIndex(5)];
    assert_eq!(two.check(), Ok(()));
    assert_eq!(two.check_after(&one), Err(SuccessionError::NoCommonAcceptor));
    let mut effects = Vec::new();
    let proposer = Proposer::new(Tick(0), Tick(9), ME, Arc::new(one), &two, 0, &mut effects);
    assert_eq!(proposer.err(), Some(SuccessionError::NoCommonAcceptor));
}

#[test]
fn an_acceptor_whose_promises_are_damaged_sits_the_epoch_out() {
    let (one, mut plans) = (first(3), Plans::default());
    let mut acceptor = Acceptor::new(1);
    acceptor.accept(ME, &one, 2, ballot(5), &bytes(&plans.next(&one, 1)));
    let mut written = acceptor.encode();
    written[40] ^= 1;
    let mut again = Acceptor::restore(1, Some(&written));
    let forgetful = AcceptorReply::Failed(AcceptorError::PromisesLost);
    assert_eq!(again.prepare(ME, &one, 2, ballot(9)), forgetful);
    let mut twice = Acceptor::restore(1, Some(&again.encode()));
    assert_eq!(twice.prepare(ME, &one, 2, ballot(9)), forgetful);
    twice.decided(2);
    let two = plans.next(&one, 1);
    assert_eq!(twice.prepare(ME, &two, 3, ballot(1)), AcceptorReply::Promised(None));
}

proptest! {
    #[test]
    fn any_bytes_are_an_acceptors_state_or_an_error(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
        prop_assert!(Acceptor::decode(&bytes).is_err());
    }

    #[test]
    fn a_changed_bit_never_goes_unnoticed(round in 1..9_u64, at in any::<usize>(), bit in 0..8_u8, cut in any::<usize>()) {
        let mut acceptor = Acceptor::new(1);
        acceptor.prepare(ME, &first(3), 2, ballot(round));
        let written = acceptor.encode();
        prop_assert_eq!(Acceptor::decode(&written), Ok(acceptor));
        let mut damaged = written.clone();
        let at = at % damaged.len();
        damaged[at] ^= 1 << bit;
        let expected = if at == 0 { AcceptorDecodeError::Format(damaged[0]) } else { AcceptorDecodeError::Damaged };
        prop_assert_eq!(Acceptor::decode(&damaged), Err(expected));
        prop_assert!(Acceptor::decode(&written[..cut % written.len()]).is_err());
    }
}
