//! Updates of counters, sets and maps: the client's part of counting each increment once ([`dynamo::crdt::update`]).
//!
//! A key has one update in flight. Those that wait for it are then sent as one, which a *carrier* entry retries for its
//! *riders*: each rider keeps its own deadline and can be cancelled, and all get the carrier's result. All updates share one
//! lane, until an attempt ends with an unknown outcome.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use dynamo::{
    bug::{self, Bug},
    crdt::codec::append_changes,
    ident::{OpId, StoreKey},
    operation::{Action, Operation, Reply},
};

use super::{
    Engine,
    table::{Entry, OperationTicket},
};
use crate::{
    Error,
    routing::Kind,
    submission::{Nobody, Submission},
};

/// Updates are combined up to this size: some thousand increments, and little beside the state that they are applied to.
pub(super) const COMBINED_BYTES_MAX: usize = 32 * 1024;

#[derive(Default)]
pub(super) struct Updates {
    lane: Option<u64>,
    sequence: u64,
    carriers: u64,
    /// By key with an update in flight: the updates that wait for it.
    waiting: HashMap<StoreKey, VecDeque<OperationTicket>>,
    /// Keys whose update has ended.
    free: Vec<StoreKey>,
}

/// The part of an entry in the updates of its key.
#[derive(Debug, Default)]
pub(super) enum Turn {
    /// It is no update, or waits for its turn.
    #[default]
    None,
    /// It waits, and must not be combined: an update that it rode in was refused.
    Apart,
    /// It is the key's update in flight.
    Own,
    Carrier {
        riders: Vec<OperationTicket>,
        /// How many of them have not ended.
        left: usize,
    },
    Rider {
        carrier: OperationTicket,
    },
}

impl Entry {
    /// Tells nodes that an earlier attempt of this update may have been applied.
    pub(super) fn flag_retry(&mut self) {
        if let (Turn::Own | Turn::Carrier { .. }, Action::Update { is_retry, .. }) =
            (&self.turn, &mut self.submission.operation.action)
        {
            *is_retry = true;
        }
    }

    pub(super) fn is_carrier(&self) -> bool {
        matches!(self.turn, Turn::Carrier { .. })
    }
}

impl Engine {
    /// Queues an update behind those of its key. Returns whether it can start instead.
    pub(super) fn take_turn(&mut self, ticket: OperationTicket, key: StoreKey) -> bool {
        if let Some(waiting) = self.updates.waiting.get_mut(&key) {
            waiting.push_back(ticket);
            return false;
        }
        self.updates.waiting.insert(key, VecDeque::new());
        self.give_turn(ticket, Turn::Own);
        true
    }

    /// An entry was removed. `is_in_doubt` if one of its attempts had an unknown outcome.
    pub(super) fn end_turn(&mut self, entry: &Entry, is_in_doubt: bool) {
        let Operation { address, action: Action::Update { op_id, .. }, .. } = &entry.submission.operation else {
            return;
        };
        match entry.turn {
            Turn::None | Turn::Apart => {}
            Turn::Own | Turn::Carrier { .. } => {
                if is_in_doubt && self.updates.lane == Some(op_id.client) && !bug::is_on(Bug::LaneContinuesAfterRetry) {
                    self.updates.lane = None;
                }
                self.updates.free.push(address.store_key);
            }
            Turn::Rider { carrier } => {
                if let Some(Entry { turn: Turn::Carrier { left, .. }, .. }) = self.table.get_mut(carrier) {
                    *left -= 1;
                    if *left == 0 {
                        self.remove(carrier, false);
                    }
                }
            }
        }
    }

    /// Gives the riders of a carrier that has ended its result.
    pub(super) fn end_ride(&mut self, carrier: &Entry, riders: &[OperationTicket], result: &Result<Reply, Error>) {
        let is_refused =
            matches!(result, Err(error @ (Error::InvalidRequest(_) | Error::TooLarge(_))) if !error.maybe_applied());
        if !is_refused {
            return riders.iter().for_each(|rider| self.deliver(*rider, result.clone()));
        }
        // One rider may be the reason, so each gets an attempt of its own.
        let waiting = self.updates.waiting.entry(carrier.submission.operation.address.store_key).or_default();
        for &ticket in riders.iter().rev() {
            if let Some(rider) = self.table.get_mut(ticket) {
                (rider.turn, rider.maybe_applied) = (Turn::Apart, false);
                waiting.push_front(ticket);
            }
        }
    }

    /// Moves the next update of each key that has none in flight to the backlog.
    pub(super) fn pass_turns(&mut self, now: Instant) {
        while let Some(key) = self.updates.free.pop() {
            let mut waiting = self.updates.waiting.remove(&key).unwrap_or_default();
            if let Some(next) = self.next_update(now, &mut waiting) {
                self.updates.waiting.insert(key, waiting);
                self.backlog.push_back(next);
            }
        }
    }

    /// The first update that is still wanted, combined with as many of the following ones as possible.
    fn next_update(&mut self, now: Instant, waiting: &mut VecDeque<OperationTicket>) -> Option<OperationTicket> {
        let (mut riders, mut changes) = (Vec::new(), Vec::new());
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
                Some(entry) if combine(first, entry, &mut changes) => riders.push(ticket),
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
        if let Action::Update { changes: combined, .. } = &mut operation.action {
            *combined = changes.into();
        }
        let submission = Submission {
            operation,
            sequence: u64::MAX - self.updates.carriers,
            started: submissions[0].started,
            deadline: submissions.iter().map(|rider| rider.deadline).max()?,
            trace: None,
            token: 0,
            completer: Arc::new(Nobody),
        };
        let carrier = self.table.insert(Entry::new(submission, Kind::Write));
        for &ticket in &riders {
            if let Some(rider) = self.table.get_mut(ticket) {
                (rider.turn, rider.maybe_applied) = (Turn::Rider { carrier }, true);
            }
        }
        self.give_turn(carrier, Turn::Carrier { left: riders.len(), riders });
        Some(carrier)
    }

    /// Gives an update the next id of the lane.
    fn give_turn(&mut self, ticket: OperationTicket, turn: Turn) {
        let Some(entry) = self.table.get_mut(ticket) else { return };
        entry.turn = turn;
        self.updates.sequence += 1;
        let lane = *self.updates.lane.get_or_insert_with(|| self.random.next());
        entry.submission.operation.action.set_op_id(OpId { client: lane, sequence: self.updates.sequence });
    }
}

/// Adds an entry's changes to those that begin with the `first` entry's, if one update can stand for both.
fn combine(first: Option<&Entry>, entry: &Entry, changes: &mut Vec<u8>) -> bool {
    let value = entry.submission.operation.action.payload();
    let Some(first) = first else {
        changes.extend_from_slice(value);
        return true;
    };
    let terms = |entry: &Entry| match (&entry.submission.operation, &entry.turn, &entry.submission.trace) {
        (Operation { consistency, action: Action::Update { ttl_ms, .. }, .. }, Turn::None, None) => {
            Some((*consistency, *ttl_ms))
        }
        (_, _, _) => None,
    };
    terms(first).is_some()
        && terms(first) == terms(entry)
        && changes.len() + value.len() <= COMBINED_BYTES_MAX
        && append_changes(changes, value)
}
