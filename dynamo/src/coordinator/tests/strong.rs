//! Tests for the coordinator as a Paxos proposer for a strong key. The owners' responses come from the real acceptor
//! logic.

mod batches;

use super::*;
use crate::{
    layout::{BucketProperties, ConflictRule},
    version::register::Ballot,
};

const NODES: usize = 3;

/// A coordinator whose bucket is strong, and the records of the owners.
struct Voting {
    desk: TestCoordinator,
    acceptors: [Object; NODES],
    /// The sequences of the writes whose versions the second owner has accepted.
    accepted_by_second: Vec<u64>,
    /// An owner that can't store votes.
    full: Option<usize>,
}

impl Voting {
    fn new() -> Self {
        let mut layout = layout(NODES as u16, NODES as u8);
        let strong = BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
        layout.buckets.insert("carts".to_string(), strong);
        let desk = TestCoordinator::with(NODES as u16, NODES as u8, |config| config.ring = ring_of(layout));
        Self {
            desk,
            acceptors: [(); NODES].map(|()| Object::new().into_register()),
            accepted_by_second: Vec::new(),
            full: None,
        }
    }

    fn put(&mut self, text: &str, sequence: u64, basis: Basis) {
        let value = Bytes::from(text.as_bytes().to_vec());
        let mut action = Action::put(value, basis, 0);
        action.set_op_id(OpId { client: 1, sequence });
        self.desk.ask(Level::Quorum, action);
    }

    /// Takes the next proposal, with the node that it is for.
    fn proposal(&mut self) -> (CallId, usize, Bytes) {
        self.desk.take(|effect| match effect {
            Effect::LocalWrite { call: Some(call), operation: WriteOperation::Vote { record, .. } } => {
                Some((*call, 0, record.clone()))
            }
            Effect::Peer { to, call: Some(call), operation } => match &operation.action {
                ReplicaAction::Vote(record) => Some((*call, usize::from(to.0), record.clone())),
                other => panic!("{other:?}"),
            },
            _ => None,
        })
    }

    /// Answers the next request if it is a read.
    fn serve_read(&mut self) -> bool {
        let held = |node: u16| ReplicaReply::Record(record_of(&self.acceptors[usize::from(node)]));
        let input = match &self.desk.effects[0] {
            Effect::LocalRead { call, .. } => Input::LocalRead { call: *call, result: held(0) },
            Effect::Peer { to, call: Some(call), operation } if operation.action == ReplicaAction::Read => {
                Input::Peer { call: *call, result: PeerCallResult::Answered(held(to.0)) }
            }
            _ => return false,
        };
        self.desk.effects.remove(0);
        self.desk.step(input);
        true
    }

    /// Whether a read runs a Paxos round. A change feed would see the round as a change, and read again.
    fn read_writes(&mut self) -> bool {
        let before = self.acceptors.clone();
        self.desk.ask(Level::Quorum, Action::Get { without_values: false });
        assert!(matches!(self.decide(&[0, 1, 2]), Outcome::Found { .. }));
        self.acceptors != before
    }

    /// Fails a write that only this node has accepted, and disconnects the third owner, so that the next majority finds
    /// the value.
    fn leave_at_first_owner(&mut self) {
        self.decide(&[0]);
        self.desk.effects.clear();
        self.desk.step(Input::PeerState { node: NodeIndex(2), reachable: false });
    }

    /// Collects votes until the coordinator replies. Proposed values reach only the owners in `reached`.
    fn decide(&mut self, reached: &[usize]) -> Outcome {
        while !self.desk.has_reply() {
            if self.desk.effects.is_empty() {
                self.desk.pass(100);
                continue;
            }
            if self.serve_read() {
                continue;
            }
            let (call, node, record) = self.proposal();
            if self.full == Some(node) {
                let outcome = ReplicaReply::Failed(Failure::new(ErrorCode::StorageFull, ""));
                match node {
                    0 => self.desk.step(Input::LocalWrite { call, outcome }),
                    _ => self.desk.answer(call, outcome),
                }
                continue;
            }
            let proposal = record::decode_of(&address(), &record).unwrap();
            let is_value = proposal.ballot() != Ballot::default();
            if is_value && !reached.contains(&node) {
                self.desk.lose(call);
                continue;
            }
            let is_accepted = self.acceptors[node].vote(&proposal) && is_value;
            let accepted = proposal.versions.iter().filter(|_| is_accepted && node == 1);
            self.accepted_by_second.extend(accepted.map(|version| version.op_id.sequence));
            let stored = record_of(&self.acceptors[node]);
            let result = if is_accepted { ReplicaReply::Stored } else { ReplicaReply::Record(stored) };
            match node {
                0 => self.desk.step(Input::LocalWrite { call, outcome: result }),
                _ => self.desk.answer(call, result),
            }
        }
        self.desk.reply().outcome
    }
}

#[test]
fn the_last_owner_decides_whether_a_lost_write_lacked_space() {
    for last in [ErrorCode::Unavailable, ErrorCode::StorageFull] {
        let mut voting = Voting::new();
        voting.desk.step(Input::PeerState { node: NodeIndex(2), reachable: false });
        voting.put("value", 1, Basis::Local);
        for code in [ErrorCode::StorageFull, last] {
            let outcome = ReplicaReply::Failed(Failure::new(code, ""));
            match voting.proposal() {
                (call, 0, _) => voting.desk.step(Input::LocalWrite { call, outcome }),
                (call, ..) => voting.desk.answer(call, outcome),
            }
        }
        assert_eq!(voting.desk.failure().code, last);
    }
}

#[test]
fn a_ballot_stands_for_one_value() {
    let mut voting = Voting::new();
    voting.put("reaches one owner", 1, Basis::Local);
    assert!(matches!(voting.decide(&[0]), Outcome::Failed(failure) if failure.maybe_applied));
    voting.put("reaches the others", 2, Basis::Local);
    voting.decide(&[1, 2]);
    let [here, there, _] = &voting.acceptors;
    assert!(here.ballot() != there.ballot() || here.versions == there.versions, "{here:?} {there:?}");
}

#[test]
fn a_conflict_is_reported_when_a_majority_has_the_other_value() {
    let absent = || Basis::Context(Bytes::from_static(&token::ABSENT));
    let mut voting = Voting::new();
    voting.put("reaches one owner", 1, Basis::Local);
    voting.decide(&[0]);
    voting.put("if there is none", 2, absent());
    assert!(matches!(voting.decide(&[0]), Outcome::Failed(failure) if failure.code == ErrorCode::Unavailable));
    voting.put("if there is none", 3, absent());
    assert!(matches!(voting.decide(&[0, 1, 2]), Outcome::Failed(failure) if failure.code == ErrorCode::Conflict));
}

#[test]
fn a_value_that_one_owner_has_is_accepted_by_a_majority_before_it_is_replaced() {
    let mut voting = Voting::new();
    voting.put("reaches one owner", 1, Basis::Local);
    voting.leave_at_first_owner();
    voting.put("replaces it", 2, Basis::Local);
    assert!(matches!(voting.decide(&[0, 1, 2]), Outcome::Stored { .. }));
    let mut sequences = voting.accepted_by_second.clone();
    sequences.dedup();
    assert_eq!(sequences, [1, 2]);
}

#[test]
fn a_settling_read_makes_owners_refuse_the_proposals_that_are_still_on_their_way() {
    let mut voting = Voting::new();
    voting.put("reaches one owner", 1, Basis::Local);
    voting.leave_at_first_owner();
    let late = voting.acceptors[0].clone();
    voting.desk.ask_with_hops(0, Consistency::SETTLING, Action::Get { without_values: true });
    assert!(matches!(voting.decide(&[0, 1, 2]), Outcome::Found { .. }));
    assert!(!voting.acceptors[1].vote(&late));
}

#[test]
fn a_refusal_reports_an_earlier_proposal() {
    let (mut voting, stamp) = (Voting::new(), crate::hlc::clock_of(WALL_MS));
    let put = |voting: &mut Voting, op_id| {
        let action =
            Action::Put { value: "v".into(), hash: None, basis: Basis::Local, op_id, seen_clock: 0, ttl_ms: 0 };
        voting.desk.ask(Level::Quorum, action);
        voting.decide(&[0, 1, 2])
    };
    assert!(matches!(put(&mut voting, OpId::stamped(1, stamp)), Outcome::Stored { .. }));
    // Another proposer takes the lead, and its writes raise the watermark above the next stamp.
    let mut later = voting.acceptors[0].clone();
    later.context.add(Ballot { counter: later.ballot().counter + 9, proposer: 7 }.dot());
    later.register.as_mut().unwrap().applied = [OpId::NONE, OpId { client: 0, sequence: stamp + 9 }].into();
    voting.acceptors.fill(later);
    let Outcome::Failed(failure) = put(&mut voting, OpId::stamped(2, stamp + 5)) else { panic!("it succeeded") };
    assert!(failure.stale_stamp.is_some() && failure.maybe_applied, "{failure:?}");
}

#[test]
fn the_reaper_outbids_the_promise_of_a_rebuilt_owner_that_no_majority_needs() {
    for rebuilt in 0..NODES {
        let mut voting = Voting::new();
        let delete = |voting: &mut Voting, basis| {
            voting.desk.ask(Level::Quorum, Action::Delete { basis, op_id: OpId::NONE, seen_clock: 0 });
            assert!(matches!(voting.decide(&[0, 1, 2]), Outcome::Stored { .. }));
            // The last owner votes after the reply.
            while !voting.desk.effects.is_empty() {
                let (_, node, record) = voting.proposal();
                voting.acceptors[node].vote(&record::decode_of(&address(), &record).unwrap());
            }
        };
        delete(&mut voting, Basis::Local);
        let deleted = voting.acceptors[rebuilt].clone();
        voting.acceptors[rebuilt] = deleted.clone().with_lost_promise(&layout(3, 3).view(0));
        assert!(!voting.acceptors[rebuilt].is_settled());
        delete(&mut voting, token::expired_at(0));
        assert!(voting.acceptors.iter().all(|it| it.is_settled() && it.versions == deleted.versions));
    }
}

#[test]
fn only_one_read_takes_a_round_beside_an_owner_that_is_full_or_has_promised_more_than_the_lead() {
    for full in [None, Some(0), Some(1)] {
        let mut voting = Voting { full, ..Voting::new() };
        voting.put("value", 1, Basis::Local);
        voting.decide(&[0, 1, 2]);
        if full.is_none() {
            let (_, last, record) = voting.proposal();
            voting.acceptors[last].vote(&record::decode_of(&address(), &record).unwrap());
            voting.acceptors[1] = voting.acceptors[1].clone().with_lost_promise(&layout(3, 3).view(0));
        }
        assert!(voting.read_writes() && !voting.read_writes(), "{full:?}");
    }
}

#[test]
fn a_read_takes_a_round_if_the_third_owner_lags_too_or_is_silent() {
    for is_silent in [false, true] {
        let mut voting = Voting { full: Some(1), ..Voting::new() };
        voting.put("value", 1, Basis::Local);
        voting.decide(&[0, 1, 2]);
        assert!(voting.read_writes());
        (voting.full, voting.acceptors[2]) = (None, voting.acceptors[1].clone());
        voting.desk.ask(Level::Quorum, Action::Get { without_values: false });
        assert!(voting.serve_read() && voting.serve_read());
        if is_silent {
            voting.desk.read_at(2);
        }
        assert!(matches!(voting.decide(&[0, 1]), Outcome::Found { .. }));
        assert_eq!(voting.accepted_by_second, [1]);
    }
}
