//! The additional behavior of a simulated ring that is one of several regions. Its nodes store the list of regions, and
//! report their *term* (a number that increases as the regions change). They also queue notifications for the
//! cross-region replicators and for the multi-region oracle.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use control::regions::Membership;
use dynamo::{
    coordinator::RegionWork,
    ident::StoreKey,
    layout::NodeIndex,
    operation::{Action, ErrorCode, Failure, Outcome},
    peer::MoveAnswer,
    reap::{RegionAsk, Reply},
    region_role::RegionRole,
};

use crate::{
    oracle::KeyNumber,
    world::{
        World,
        executor::Promise,
        queue::{Body, Message},
    },
};

#[derive(Debug)]
pub(in crate::world) struct RegionState {
    /// The stored state of each node.
    pub(super) stored: Vec<Stored>,
    /// Pending notifications, each with its node. They are handled before anything else happens.
    pub(in crate::world) notices: VecDeque<(usize, Notice)>,
}

/// The region state that a node keeps on disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Stored {
    pub(super) membership: Option<Arc<Membership>>,
    pub(super) votes: Bytes,
    /// A bit set of users, which models the tables that regions share.
    pub(super) users: u64,
    /// Whether the directory was replaced by an old copy.
    pub(super) is_old_copy: bool,
}

#[derive(Debug)]
pub(in crate::world) enum Notice {
    Started,
    Stopped,
    /// The wall clock has jumped to this new offset, in milliseconds.
    ClockJumped(i64),
    Work(RegionWork),
    NewerTerm(NodeIndex),
    Ask(RegionAsk, Promise<Result<Reply, Failure>>),
    Drain(Promise<Result<(), Failure>>),
    Sync(Vec<StoreKey>),
    /// The read or the delete of a cache eviction has begun.
    Evicting(KeyNumber, Action, Promise<Outcome>),
    Minted(KeyNumber, Bytes),
    Committed(KeyNumber, Bytes),
    /// Background cleanup has dropped a record's pins (deduplication entries of retries) or hidden values.
    Collapsed {
        key: KeyNumber,
        before: Bytes,
        after: Bytes,
    },
    /// A record was purged, or its expired values were freed.
    Removed {
        key: KeyNumber,
        before: Bytes,
        after: Option<Bytes>,
    },
}

impl RegionState {
    pub(in crate::world) fn new(nodes: usize) -> Self {
        Self { stored: vec![Stored::default(); nodes], notices: VecDeque::new() }
    }
}

impl World {
    pub(in crate::world) fn is_region(&self) -> bool {
        self.plan.regions.is_some()
    }

    pub(in crate::world) fn notify(&mut self, node: usize, notice: Notice) {
        if self.is_region() {
            self.region.notices.push_back((node, notice));
        }
    }

    pub(in crate::world) fn role(&self, node: usize) -> RegionRole {
        self.region.stored[node].membership.as_ref().map_or(RegionRole::STANDALONE, |known| known.role())
    }

    pub(in crate::world) fn apply_role(&mut self, node: usize) {
        let role = self.role(node);
        self.running(node).coordinator.set_region_role(role);
    }

    /// Takes the term that comes with a replica's answer.
    pub(in crate::world) fn note_term(&mut self, message: &mut Message) {
        let (node, term) = (message.to, message.connection.region_term);
        let is_answer = matches!(message.body, Body::Answer { .. } | Body::AnswerMove { .. });
        if !is_answer || term <= self.role(node).term || !self.is_process(node, message.incarnation) {
            return;
        }
        self.figures.sometimes.region_newer_terms += 1;
        match &mut message.body {
            // A new owner must not take a fenced owner's place before it is fenced itself.
            Body::AnswerMove { answer, .. } => {
                *answer = MoveAnswer::Failed(Failure::new(ErrorCode::Unavailable, "the regions have changed"));
            }
            _ => self.running(node).coordinator.note_region_term(term),
        }
        if let Some(peer) = self.position(node, message.from) {
            self.notify(node, Notice::NewerTerm(peer));
        }
    }
}
