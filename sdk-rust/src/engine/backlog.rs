//! Enforces the client's limit on operations in flight, and queues the excess.
//!
//! Queued operations start in FIFO order, except that some in-flight slots are reserved for reads. Otherwise a read
//! would wait for the disk flushes of a large batch of puts.

use std::collections::VecDeque;

use super::table::OperationTicket;
use crate::routing::Kind;

/// One in this many in-flight slots is reserved for reads. By default that is 64 slots, enough for full batches at
/// little cost to bulk writes.
const PLACES_PER_RESERVED: usize = 16;

#[derive(Default)]
pub(super) struct Backlog {
    /// The in-flight counts and the queues, both indexed by [`Kind`]. Queued operations are numbered as they arrive.
    in_flight: [usize; 2],
    waiting: [VecDeque<(u64, OperationTicket)>; 2],
    arrivals: u64,
}

impl Backlog {
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.iter().sum()
    }

    pub(super) fn places(&self, kind: Kind) -> usize {
        self.in_flight[kind as usize]
    }

    pub(super) fn waiting(&self, kind: Kind) -> usize {
        self.waiting[kind as usize].len()
    }

    pub(super) fn has_place(&self, kind: Kind, in_flight_max: usize) -> bool {
        let writes_max = in_flight_max - in_flight_max / PLACES_PER_RESERVED;
        self.in_flight() < in_flight_max && (kind == Kind::Read || self.in_flight[kind as usize] < writes_max)
    }

    pub(super) fn take_place(&mut self, kind: Kind) {
        self.in_flight[kind as usize] += 1;
    }

    pub(super) fn free_place(&mut self, kind: Kind) {
        self.in_flight[kind as usize] -= 1;
    }

    pub(super) fn push(&mut self, kind: Kind, ticket: OperationTicket) {
        self.arrivals += 1;
        self.waiting[kind as usize].push_back((self.arrivals, ticket));
    }

    /// Removes and returns the oldest queued operation for which an in-flight slot is free.
    pub(super) fn pop_startable(&mut self, in_flight_max: usize) -> Option<OperationTicket> {
        let arrival = |kind: Kind| Some((self.waiting[kind as usize].front()?.0, kind));
        let fronts = [Kind::Read, Kind::Write].into_iter().filter_map(arrival);
        let (_, kind) = fronts.filter(|(_, kind)| self.has_place(*kind, in_flight_max)).min_by_key(|front| front.0)?;
        self.pop(kind)
    }

    pub(super) fn pop(&mut self, kind: Kind) -> Option<OperationTicket> {
        self.waiting[kind as usize].pop_front().map(|(_, ticket)| ticket)
    }

    pub(super) fn oldest(&self, kind: Kind) -> Option<&OperationTicket> {
        self.waiting[kind as usize].front().map(|(_, ticket)| ticket)
    }

    pub(super) fn newest(&self, kind: Kind) -> Option<&OperationTicket> {
        self.waiting[kind as usize].back().map(|(_, ticket)| ticket)
    }
}
