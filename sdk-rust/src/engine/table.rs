//! The table of the client's pending operations, stored in reusable slots. An `OperationTicket` identifies both an
//! operation and one of its attempts, so that a late reply to a completed operation or to an earlier attempt is
//! recognized.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    command::{Attempt, Attempts},
    layout::{Layout, NodeIndex},
    operation::{Action, ErrorCode, Failure},
    transaction::PATIENCE_MS,
};

use super::{
    order::Place,
    stamps::{Lane, Stamps},
    updates::Turn,
};
use crate::{
    Completer,
    engine::link::LinkId,
    random::Random,
    retry::AttemptError,
    routing::Kind,
    submission::{Order, Submission},
};

/// Identifies an operation and an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OperationTicket {
    index: u32,
    pub(super) sequence: u64,
    pub(super) attempt: u32,
}

/// The stage of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Not started yet, because `in_flight_max` operations are in flight or earlier operations on its key are pending.
    Waiting,
    /// Queued for the next batch to a node (a *link*).
    Gathered { link: LinkId },
    /// Sent to a node in a call (an RPC).
    Sent { link: LinkId, call: u64 },
    /// Backing off between two attempts, until `due`.
    Paused,
}

/// A pending operation.
pub(crate) struct Entry {
    pub(super) submission: Submission,
    pub(super) kind: Kind,
    pub(super) stage: Stage,
    /// When the stage times out.
    pub(super) due: Instant,
    /// Number of times that the operation was queued for a node.
    pub(super) attempt: u32,
    /// Number of times that it was sent, not counting rejections by a draining node.
    pub(super) sent: u32,
    /// Number of times that it was resent to the same node.
    pub(super) repeats: u32,
    /// Number of hedged (speculative) attempts, which do not use up retries.
    pub(super) hedges: u32,
    /// Number of backoffs so far.
    pub(super) pauses: u32,
    /// Retry budget tokens: those charged for the last retry, and those still to be charged for the next.
    pub(super) paid: u32,
    pub(super) owes: u32,
    /// The distinct nodes that returned an error or did not respond.
    pub(super) asked: Vec<LinkId>,
    /// Those that answered `storage_full`.
    pub(super) full: Vec<LinkId>,
    /// The last error from a node that may be transient.
    pub(super) refusal: Option<Box<Failure>>,
    /// Whether an attempt may have stored something.
    pub(super) maybe_applied: bool,
    /// Whether an attempt is in doubt for another reason than a timeout. Its node may then have replicated a version
    /// that it has lost itself, to a crash or a failed commit.
    pub(super) has_failed_in_doubt: bool,
    /// Whether the client changed regions while it was in doubt.
    pub(super) has_moved: bool,
    /// Whether it must be sent in a call of its own, because its reply did not fit into a batch.
    pub(super) alone: bool,
    /// The nodes on which it has failed.
    pub(super) tried: Vec<NodeIndex>,
    /// The link on which it was last queued.
    pub(super) last: Option<LinkId>,
    /// The link to use after a backoff.
    pub(super) prefer: Option<LinkId>,
    /// The last error.
    pub(super) last_error: Option<AttemptError>,
    /// The lane of a write in a strong bucket, from its first attempt on.
    pub(super) lane: Option<Lane>,
    pub(super) turn: Turn,
    pub(super) order: Order,
    pub(super) place: Place,
    /// Whether it has had to wait for other operations on its key.
    pub(super) has_queued: bool,
    /// Replies to earlier attempts are ignored, because the put has been acknowledged since.
    pub(super) first_attempt: u32,
    /// Whether it was stored out of order, and is written again.
    pub(super) is_rewritten: bool,
    /// Whether gets depend on this pipelined put, which then continues even if it is canceled.
    pub(super) answers_gets: bool,
    /// For a write outside strong buckets: the source of its timestamp limits, the limits that were last sent, and the
    /// `attempt` that carried them.
    pub(super) attempts: Attempts,
    pub(super) limits: Attempt,
    pub(super) limited: u32,
    /// The minimum timeout of its next attempt.
    pub(super) timeout_min: Duration,
}

#[derive(Default)]
pub(crate) struct Table {
    entries: Vec<Option<Entry>>,
    free: Vec<u32>,
}

impl OperationTicket {
    pub(super) fn of_attempt(self, attempt: u32) -> Self {
        Self { attempt, ..self }
    }
}

impl Entry {
    pub(super) fn new(submission: Submission, kind: Kind) -> Self {
        Self {
            due: submission.deadline,
            order: submission.completer.order(),
            submission,
            kind,
            stage: Stage::Waiting,
            attempt: 0,
            sent: 0,
            repeats: 0,
            hedges: 0,
            pauses: 0,
            paid: 0,
            owes: 0,
            asked: Vec::new(),
            full: Vec::new(),
            refusal: None,
            maybe_applied: false,
            has_failed_in_doubt: false,
            has_moved: false,
            alone: false,
            tried: Vec::new(),
            last: None,
            prefer: None,
            last_error: None,
            lane: None,
            turn: Turn::None,
            place: Place::None,
            has_queued: false,
            first_attempt: 0,
            is_rewritten: false,
            answers_gets: false,
            attempts: Attempts::default(),
            limits: Attempt::default(),
            limited: 0,
            timeout_min: Duration::ZERO,
        }
    }
}

impl Entry {
    /// Records whether a failed attempt may have stored something.
    pub(super) fn note_doubt(&mut self, error: &AttemptError, attempt: u32) {
        self.has_failed_in_doubt |= match error {
            AttemptError::NotSent | AttemptError::TimedOut => false,
            AttemptError::ConnectionLost => true,
            AttemptError::Refused(it) => {
                it.maybe_applied && !matches!(it.code, ErrorCode::QuorumTimeout | ErrorCode::Conflict)
            }
        };
        match error {
            // A late conflict says nothing about the attempts that were sent since.
            AttemptError::Refused(failure) if failure.code == ErrorCode::Conflict && attempt != self.attempt => {}
            // See `Entry::note_conflict`.
            AttemptError::Refused(failure) if failure.code == ErrorCode::Conflict && self.is_plain_update() => {}
            // A strong bucket remembers what it has executed, and reports if it may have forgotten it. Another attempt
            // can only be applied later if it expects no value, because the value may be gone by then.
            AttemptError::Refused(failure) if failure.code == ErrorCode::Conflict => {
                self.maybe_applied &= failure.maybe_applied || self.submission.operation.action.expects_no_version();
            }
            _ => self.maybe_applied |= self.kind == Kind::Write && error.may_have_applied(),
        }
    }

    /// Whether it is the write of an `update` outside strong buckets.
    pub(super) fn is_plain_update(&self) -> bool {
        self.submission.operation.expects_no_change() && self.lane.is_none()
    }

    pub(super) fn is_commit(&self) -> bool {
        matches!(self.submission.operation.action, Action::Commit { .. })
    }

    /// The time that an attempt gets beyond the usual timeout. A commit may have to wait until a node aborts a transaction
    /// whose coordinator has died.
    pub(super) fn extra_time(&self) -> Duration {
        Duration::from_millis(if self.is_commit() { PATIENCE_MS } else { 0 })
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.answers_gets || self.submission.is_wanted()
    }

    pub(super) fn is_strong_write(&self, layout: &Layout) -> bool {
        self.kind == Kind::Write
            && (!layout.buckets.is_empty() || self.submission.operation.address.is_reserved())
            && str::from_utf8(&self.submission.operation.address.bucket).is_ok_and(|name| layout.is_strong(name))
    }

    /// Returns the lane of a write in a strong bucket, and allocates one if it has none yet.
    pub(super) fn lane(&mut self, stamps: &mut Stamps, now: Instant) -> &mut Lane {
        self.lane.get_or_insert_with(|| stamps.take_lane(self.submission.operation.address.store_key, now))
    }

    /// Gives a write a new ID. Call this only if no attempt with the previous ID can have been applied.
    pub(super) fn stamp(&mut self, stamps: &mut Stamps, now: Instant, random: &mut Random) {
        let lane = self.lane(stamps, now);
        let stamped = stamps.next(lane, now, random);
        self.submission.operation.action.set_op_id(stamped);
    }

    /// Whether it is a write that may have been stored.
    pub(super) fn is_doubtful(&self) -> bool {
        self.maybe_applied
            || self.is_rewritten
            || (self.kind == Kind::Write && matches!(self.stage, Stage::Sent { .. }))
    }
}

impl Table {
    pub(super) fn insert(&mut self, entry: Entry) -> OperationTicket {
        let (sequence, attempt) = (entry.submission.sequence, entry.attempt);
        let index = match self.free.pop() {
            Some(index) => {
                self.entries[index as usize] = Some(entry);
                index
            }
            None => {
                self.entries.push(Some(entry));
                (self.entries.len() - 1) as u32
            }
        };
        OperationTicket { index, sequence, attempt }
    }

    /// The operation of a ticket, whatever the attempt.
    pub(super) fn get(&self, ticket: OperationTicket) -> Option<&Entry> {
        let entry = self.entries.get(ticket.index as usize)?.as_ref()?;
        (entry.submission.sequence == ticket.sequence).then_some(entry)
    }

    /// The operation of a ticket, whatever the attempt.
    pub(super) fn get_mut(&mut self, ticket: OperationTicket) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(ticket.index as usize)?.as_mut()?;
        (entry.submission.sequence == ticket.sequence).then_some(entry)
    }

    pub(super) fn remove(&mut self, ticket: OperationTicket) -> Option<Entry> {
        self.get(ticket)?;
        self.free.push(ticket.index);
        let entry = self.entries[ticket.index as usize].take();
        // Otherwise every sweep would cost as much as during the largest burst.
        if self.is_empty() {
            self.entries.clear();
            self.free.clear();
        }
        entry
    }

    /// The operations with these sequence numbers, which must be sorted.
    pub(super) fn find(&self, sequences: &[u64]) -> Vec<OperationTicket> {
        let named = |ticket: &OperationTicket| sequences.binary_search(&ticket.sequence).is_ok();
        self.tickets().map(|(ticket, _)| ticket).filter(named).collect()
    }

    /// All operations, with tickets for their current attempts.
    pub(super) fn tickets(&self) -> impl Iterator<Item = (OperationTicket, &Entry)> {
        (0..).zip(&self.entries).filter_map(|(index, entry)| {
            let entry = entry.as_ref()?;
            let ticket = OperationTicket { index, sequence: entry.submission.sequence, attempt: entry.attempt };
            Some((ticket, entry))
        })
    }

    /// Clears the lists of tried nodes. In a new layout every node may be tried again, and a freed index may belong to
    /// another node.
    pub(super) fn forget_tried(&mut self) {
        self.entries_mut().for_each(|entry| entry.tried.clear());
    }

    pub(super) fn entries_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.entries.iter_mut().flatten()
    }

    /// Empties the table; returns the completers, and whether a write may have been stored.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (Arc<dyn Completer>, u64, bool)> {
        self.free.clear();
        let entries = std::mem::take(&mut self.entries).into_iter().flatten();
        entries.filter(|entry| !entry.is_carrier()).map(|entry| {
            let is_doubtful = entry.is_doubtful();
            (entry.submission.completer, entry.submission.token, is_doubtful)
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free.len() == self.entries.len()
    }
}
