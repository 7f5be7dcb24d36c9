//! Sends updates of CRDTs (counters, sets and maps). This is the client's side of applying each increment exactly once,
//! despite retries ([`dynamo::crdt::update`]).
//!
//! A key has at most one update in flight. Updates queued behind it are then combined into one operation, the
//! *carrier*, which is sent and retried on behalf of the original updates, its *riders*. Each rider keeps its own
//! deadline and can be cancelled, and all receive the carrier's result.
//!
//! Nodes deduplicate retries by lane. All updates use the same lane, until an attempt ends with an unknown outcome.
//!
//! Ordered [`increments`] of keys in strong buckets are combined in the same way.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use dynamo::{
    crdt::{codec::append_changes, retention::IDEMPOTENT_SEQUENCE},
    ident::{OpId, StoreKey},
    operation::{Action, Increment, Operation, Reply},
};

use super::{
    Engine,
    edits::Edits,
    increments,
    table::{Entry, OperationTicket},
};
use crate::{
    Error,
    routing::Kind,
    submission::{NoCompleter, Order, Submission},
};

/// The maximum size of a combined update: a few thousand increments, but small compared with the state that they are
/// applied to.
pub(super) const COMBINED_BYTES_MAX: usize = 32 * 1024;

#[derive(Default)]
pub(super) struct Updates {
    lane: Option<u64>,
    sequence: u64,
    carriers: u64,
    /// For each key with an update in flight, the updates queued behind it.
    waiting: HashMap<StoreKey, VecDeque<OperationTicket>>,
    /// Keys whose in-flight update has completed.
    free: Vec<StoreKey>,
}

/// An operation's role among the updates of its key.
#[derive(Debug, Default)]
pub(super) enum Turn {
    /// The operation is not an update, or is still waiting for its turn.
    #[default]
    None,
    /// The update is queued and must be sent separately, because a combined update that included it was rejected.
    Apart,
    /// The update is in flight, not combined with others.
    Own,
    Carrier {
        riders: Vec<OperationTicket>,
        /// The number of riders that have not completed.
        left: usize,
    },
    Rider {
        carrier: OperationTicket,
        /// For an increment, the total that the later riders add.
        later: i64,
    },
}

/// The combined changes that a carrier applies on behalf of its riders.
#[derive(Default)]
struct Combined {
    changes: Vec<u8>,
    edits: Edits,
    increment: Option<Increment>,
}

impl Updates {
    pub(super) fn has_free(&self) -> bool {
        !self.free.is_empty()
    }
}

impl Entry {
    /// Flags to the nodes that an earlier attempt of this update may have been applied.
    pub(super) fn flag_retry(&mut self) {
        if let (Turn::Own | Turn::Carrier { .. }, Action::Update { is_retry, .. }) =
            (&self.turn, &mut self.submission.operation.action)
        {
            *is_retry = true;
        }
    }

    fn increment(&self) -> Option<Increment> {
        if let Action::Increment { increment, .. } = self.submission.operation.action { Some(increment) } else { None }
    }

    pub(super) fn is_carrier(&self) -> bool {
        matches!(self.turn, Turn::Carrier { .. })
    }
}

impl Engine {
    /// Queues an update behind the others on its key. Returns true if it can start immediately instead, as other
    /// operations always can.
    pub(super) fn take_turn(&mut self, ticket: OperationTicket) -> bool {
        let takes_turns = |entry: &&Entry| {
            entry.submission.operation.action.is_update()
                || entry.increment().is_some() && matches!(entry.order, Order::Ordered)
        };
        let Some(entry) = self.table.get(ticket).filter(takes_turns) else { return true };
        let key = entry.submission.operation.address.store_key;
        if let Some(waiting) = self.updates.waiting.get_mut(&key) {
            waiting.push_back(ticket);
            return false;
        }
        self.updates.waiting.insert(key, VecDeque::new());
        self.give_turn(ticket, Turn::Own);
        true
    }

    /// Handles the removal of an entry. `is_in_doubt` is true if one of its attempts had an unknown outcome.
    pub(super) fn end_turn(&mut self, entry: &Entry, is_in_doubt: bool) {
        let Operation { address, action, .. } = &entry.submission.operation;
        match entry.turn {
            Turn::None | Turn::Apart => {}
            Turn::Own | Turn::Carrier { .. } => {
                let lane = action.op_id().map(|op_id| op_id.client);
                if is_in_doubt && self.updates.lane == lane {
                    self.updates.lane = None;
                }
                self.updates.free.push(address.store_key);
            }
            Turn::Rider { carrier, .. } => {
                if let Some(Entry { turn: Turn::Carrier { left, .. }, .. }) = self.table.get_mut(carrier) {
                    *left -= 1;
                    if *left == 0 {
                        self.remove(carrier, false);
                    }
                }
            }
        }
    }

    /// Delivers a completed carrier's result to its riders.
    pub(super) fn end_ride(&mut self, carrier: &Entry, riders: &[OperationTicket], result: &Result<Reply, Error>) {
        let is_refusal =
            |error: &Error| matches!(error, Error::InvalidRequest(_) | Error::TooLarge(_) | Error::Conflict(_));
        if !result.as_ref().is_err_and(|error| is_refusal(error) && !error.maybe_applied()) {
            for &rider in riders {
                if let Some(&Entry { turn: Turn::Rider { later, .. }, .. }) = self.table.get(rider) {
                    self.deliver(rider, result.clone().map(|reply| increments::reply_before(reply, later)));
                }
            }
            return;
        }
        // A single rider may have caused the error, so each is retried separately.
        let waiting = self.updates.waiting.entry(carrier.submission.operation.address.store_key).or_default();
        for &ticket in riders.iter().rev() {
            if let Some(rider) = self.table.get_mut(ticket) {
                (rider.turn, rider.maybe_applied) = (Turn::Apart, false);
                waiting.push_front(ticket);
            }
        }
    }

    /// If an increment was rejected for violating its bounds, also rejects the identical increments that were queued
    /// behind it when it was sent.
    pub(super) fn share_refusal(&mut self, refused: &Entry, error: &Error) {
        let (Turn::Own, Some(lane), Error::Conflict(_), false) =
            (&refused.turn, refused.lane, error, error.maybe_applied())
        else {
            return;
        };
        let is_equal = |it: &Entry| it.increment() == refused.increment() && it.submission.started <= lane.stamped_at;
        let waiting = self.updates.waiting.get(&refused.submission.operation.address.store_key).into_iter().flatten();
        let equal: Vec<_> = waiting.copied().take_while(|it| self.table.get(*it).is_none_or(is_equal)).collect();
        equal.into_iter().for_each(|ticket| self.deliver(ticket, Err(error.clone())));
    }

    /// Moves the next update of each key that has none in flight to the backlog.
    pub(super) fn pass_turns(&mut self, now: Instant) {
        while let Some(key) = self.updates.free.pop() {
            let mut waiting = self.updates.waiting.remove(&key).unwrap_or_default();
            if let Some(next) = self.next_update(now, &mut waiting) {
                self.updates.waiting.insert(key, waiting);
                self.backlog.push(Kind::Write, next);
            }
        }
    }

    /// The first update that is still wanted, combined with as many of the following ones as possible.
    fn next_update(&mut self, now: Instant, waiting: &mut VecDeque<OperationTicket>) -> Option<OperationTicket> {
        let (mut riders, mut combined) = (Vec::new(), Combined::default());
        while let Some(&ticket) = waiting.front() {
            let first = riders.first().and_then(|first| self.table.get(*first));
            match self.table.get(ticket) {
                None => {}
                Some(entry) if !entry.submission.is_wanted() => {
                    self.remove(ticket, false);
                    self.counts.cancelled += 1;
                }
                // The next sweep fails it.
                Some(entry) if now >= entry.submission.deadline => {}
                Some(entry) if combined.add(first, entry, riders.len()) => riders.push(ticket),
                Some(_) => break,
            }
            waiting.pop_front();
        }
        if let [only] = riders[..] {
            self.give_turn(only, Turn::Own);
            return Some(only);
        }
        self.updates.carriers += 1;
        let submissions: Vec<&Submission> =
            riders.iter().filter_map(|rider| self.table.get(*rider)).map(|rider| &rider.submission).collect();
        // The last one has seen the highest clock.
        let mut operation = submissions.last()?.operation.clone();
        match (&mut operation.action, combined.increment) {
            (Action::Increment { increment, .. }, Some(sum)) => *increment = sum,
            (Action::Update { changes, .. }, _) => *changes = combined.changes.into(),
            _ => {}
        }
        let submission = Submission {
            operation,
            sequence: u64::MAX - self.updates.carriers,
            started: submissions[0].started,
            deadline: submissions.iter().map(|rider| rider.deadline).max()?,
            trace: None,
            token: 0,
            completer: Arc::new(NoCompleter(Order::Unordered)),
        };
        let carrier = self.table.insert(Entry::new(submission, Kind::Write));
        let mut later = 0;
        for &ticket in riders.iter().rev() {
            if let Some(rider) = self.table.get_mut(ticket) {
                (rider.turn, rider.maybe_applied) = (Turn::Rider { carrier, later }, true);
                later = later.wrapping_add(rider.increment().map_or(0, |it| it.by));
            }
        }
        self.give_turn(carrier, Turn::Carrier { left: riders.len(), riders });
        Some(carrier)
    }

    /// Gives an update the next id of the lane.
    fn give_turn(&mut self, ticket: OperationTicket, turn: Turn) {
        let Some(entry) = self.table.get_mut(ticket) else { return };
        entry.turn = turn;
        if entry.increment().is_some() {
            return;
        }
        self.updates.sequence = self.updates.sequence.max(IDEMPOTENT_SEQUENCE) + 1;
        let lane = *self.updates.lane.get_or_insert_with(|| self.random.next());
        entry.submission.operation.action.set_op_id(OpId { client: lane, sequence: self.updates.sequence });
    }
}

impl Combined {
    /// Adds an entry to the `count` entries that start with `first`, if all can be combined into one operation.
    fn add(&mut self, first: Option<&Entry>, entry: &Entry, count: usize) -> bool {
        let value = entry.submission.operation.action.payload();
        let has_same_effect = match (&entry.submission.operation.action, &entry.order) {
            (Action::Update { changes, ttl_ms, .. }, Order::Ordered) => self.edits.add(changes, *ttl_ms > 0),
            (_, _) => true,
        };
        let Some(first) = first else {
            (self.changes, self.increment) = (value.to_vec(), entry.increment());
            return true;
        };
        let terms = |entry: &Entry| match (&entry.submission.operation.action, &entry.turn, &entry.submission.trace) {
            (action, _, _) if action.idempotency_key().is_some() => None,
            (Action::Update { ttl_ms, .. } | Action::Increment { ttl_ms, .. }, Turn::None, None) => {
                Some((entry.submission.operation.consistency, *ttl_ms))
            }
            (_, _, _) => None,
        };
        if !has_same_effect || terms(first).is_none() || terms(first) != terms(entry) {
            return false;
        }
        match (&mut self.increment, entry.increment()) {
            (None, None) => {
                self.changes.len() + value.len() <= COMBINED_BYTES_MAX && append_changes(&mut self.changes, value)
            }
            (Some(sum), Some(next)) if sum.bounds.is_none() || count < increments::BOUNDED_MAX => {
                increments::combine(*sum, next).map(|both| *sum = both).is_some()
            }
            (_, _) => false,
        }
    }
}
