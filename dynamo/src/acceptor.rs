//! The Paxos acceptor for ring changes. Each layout (the assignment of partitions to nodes) names the acceptors that
//! vote on the next one (`docs/design/membership.md`).
//!
//! Each layout version, or epoch, is a separate instance of single-decree Paxos. Nothing carries over between
//! instances, so a node drops its state once it learns the decision. The caller must make [`Acceptor::encode`] durable
//! before it sends [`AcceptorReply::Promised`] or [`AcceptorReply::Accepted`], because an acceptor that forgets a
//! promise can vote twice. An acceptor learns of a decision only when its node receives the layout
//! ([`Acceptor::decided`]).

mod codec;

use bytes::Bytes;

pub use codec::AcceptorDecodeError;

use crate::{
    bug::{Bug, is_on},
    ident::NodeId,
    layout::{Layout, codec::DecodeError, succession::SuccessionError},
};

/// Identifies one attempt to get a layout decided. Higher ballots preempt lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// The attempt counter; 0 means no ballot.
    pub round: u64,
    /// The proposing node, which makes ballots unique across nodes.
    pub proposer: NodeId,
}

impl Ballot {
    /// Lower than every ballot of a proposer.
    pub const NONE: Self = Self { round: 0, proposer: NodeId(0) };
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedLayout {
    pub ballot: Ballot,
    /// The layout's canonical bytes.
    pub layout: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcceptorReply {
    /// Reply to a prepare request: the acceptor will accept no lower ballot. Includes any layout that it has accepted.
    Promised(Option<AcceptedLayout>),
    /// Reply to an accept request: the layout is accepted.
    Accepted,
    /// A higher ballot was promised.
    Refused(Ballot),
    /// The epoch is already decided. Contains the acceptor's newest epoch.
    Decided(u64),
    /// The acceptor lacks the parent layout of that epoch. Contains the acceptor's newest epoch.
    Behind(u64),
    /// The acceptor can't or must not vote on this proposal.
    Failed(AcceptorError),
}

/// Why an acceptor does not vote. Nothing was promised or accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcceptorError {
    /// The parent layout does not name this node as an acceptor.
    #[error("this node is not an acceptor in the current layout and did not vote; fetch the layout")]
    NotAcceptor,
    /// The node lost its stored promises, and votes again only on a later epoch.
    #[error(
        "this node's acceptor state is damaged, so it cannot vote until the next epoch; the other acceptors will \
         decide"
    )]
    PromisesLost,
    /// The proposed bytes are not a valid layout.
    #[error("the proposal was not accepted: {0}")]
    Bytes(DecodeError),
    /// The proposed layout is not a valid successor of the current one.
    #[error("the proposal was not accepted: {0}")]
    Succession(SuccessionError),
}

/// An acceptor's promise and accepted value for one epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acceptor {
    epoch: u64,
    promised: Ballot,
    accepted: Option<AcceptedLayout>,
    /// Whether it may have made a promise whose stored record is corrupt.
    has_lost_promises: bool,
}

impl Acceptor {
    /// An acceptor that has made no promise yet for the epoch after `newest`.
    pub fn new(newest: u64) -> Self {
        Self { epoch: newest.saturating_add(1), promised: Ballot::NONE, accepted: None, has_lost_promises: false }
    }

    /// Restores an acceptor from its durable state (`None` if there is none), given the epoch of the node's newest
    /// layout. If the bytes are corrupt, the acceptor does not vote on the next epoch.
    pub fn restore(newest: u64, bytes: Option<&[u8]>) -> Self {
        let Some(bytes) = bytes.filter(|_| !is_on(Bug::AcceptorForgets)) else { return Self::new(newest) };
        let mut acceptor =
            Self::decode(bytes).unwrap_or_else(|_| Self { has_lost_promises: true, ..Self::new(newest) });
        acceptor.decided(newest);
        acceptor
    }

    /// A proposer asks for a promise not to accept anything below its ballot. `newest` is the newest layout that the
    /// node has.
    pub fn prepare(&mut self, me: NodeId, newest: &Layout, epoch: u64, ballot: Ballot) -> AcceptorReply {
        if let Some(answer) = self.unfit(me, newest, epoch) {
            return answer;
        }
        if ballot < self.promised {
            return AcceptorReply::Refused(self.promised);
        }
        self.promised = ballot;
        AcceptorReply::Promised(self.accepted.clone())
    }

    /// A proposer asks to accept a layout, given by its canonical bytes.
    pub fn accept(&mut self, me: NodeId, newest: &Layout, epoch: u64, ballot: Ballot, bytes: &Bytes) -> AcceptorReply {
        if let Some(answer) = self.unfit(me, newest, epoch) {
            return answer;
        }
        if ballot < self.promised {
            return AcceptorReply::Refused(self.promised);
        }
        let is_known = self.accepted.as_ref().is_some_and(|accepted| accepted.layout == *bytes);
        if !is_known {
            let layout = match Layout::decode(bytes) {
                Ok(layout) => layout,
                Err(error) => return AcceptorReply::Failed(AcceptorError::Bytes(error)),
            };
            if let Err(error) = layout.check_after(newest) {
                return AcceptorReply::Failed(AcceptorError::Succession(error));
            }
        }
        self.promised = self.promised.max(ballot);
        self.accepted = Some(AcceptedLayout { ballot, layout: bytes.clone() });
        AcceptorReply::Accepted
    }

    /// The node has received the layout that was decided for an epoch: there is nothing more to vote on.
    pub fn decided(&mut self, epoch: u64) {
        if epoch >= self.epoch {
            *self = Self::new(epoch);
        }
    }

    /// The reply to a request that must not be voted on. After `None`, the state is about this very epoch.
    fn unfit(&mut self, me: NodeId, newest: &Layout, epoch: u64) -> Option<AcceptorReply> {
        self.decided(newest.epoch);
        if epoch <= newest.epoch {
            return Some(AcceptorReply::Decided(newest.epoch));
        }
        if epoch > newest.epoch.saturating_add(1) || self.epoch != epoch {
            return Some(AcceptorReply::Behind(newest.epoch));
        }
        if self.has_lost_promises {
            return Some(AcceptorReply::Failed(AcceptorError::PromisesLost));
        }
        let is_acceptor = newest.acceptors().any(|acceptor| acceptor.id == me);
        (!is_acceptor).then_some(AcceptorReply::Failed(AcceptorError::NotAcceptor))
    }
}
