//! Routes operations around a *silent* node: one whose response is overdue, but that is not yet considered down
//! (`docs/design/requests.md`, "Silent nodes").
//!
//! Reads are hedged, like Cassandra's speculative retry: another attempt is sent, and a reply to the earlier one is
//! still accepted. Writes are never hedged. Those already sent time out early, and are retried as usual.

use std::time::{Duration, Instant};

use dynamo::hedging::{ResponseTimes, WRITE_SILENCE_MS};

use super::{
    Effect, Engine,
    large::transfer_time,
    link::{LinkId, LinkState},
    table::{OperationTicket, Stage},
};
use crate::{
    retry::AttemptError,
    routing::{self, Kind, Route},
};

/// Maximum number of hedged attempts per read. One is not enough: it may go to the very node that the original attempt
/// is waiting for.
const HEDGES_MAX: u32 = 2;

/// Writes and handshakes wait at least `attempt_timeout / TIMEOUT_DIVISOR` before the node counts as silent.
const TIMEOUT_DIVISOR: u32 = 10;

/// The number of attempt timeouts after which a silent connection is closed. Closing it sooner would force an expensive
/// handshake on a node that is just busy.
const ABANDON_TIMEOUTS: u32 = 4;

/// The maximum lateness of a silence check. If it runs later, the client itself has stalled, and a response may be
/// waiting in its socket.
const LAG_MAX: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Silence {
    times: ResponseTimes,
    avoided_by: AvoidedBy,
    /// When the node is next checked for silence; `None` while no response is expected.
    due: Option<Instant>,
    /// The start time of the handshake that operations are waiting for, if any.
    dialed: Option<Instant>,
    /// Whether an operation was rerouted to another node, which leaves the circuit breaker too few calls to trip on.
    has_diverted: bool,
    /// Whether a ping is outstanding. A node that answers pings is only waiting for its disk or its peers, so writes
    /// are still sent to it.
    is_pinged: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum AvoidedBy {
    #[default]
    Nothing,
    Reads,
    NewWrites,
    Everything,
}

impl Engine {
    /// Records that an operation is waiting for the handshake with a node.
    pub(super) fn await_handshake(&mut self, now: Instant, link: LinkId) {
        if self.links[link.0].silence.dialed.is_none() {
            self.links[link.0].silence.dialed = Some(now);
            self.check_at(link, now + self.long_silence(link));
        }
    }

    /// Starts the silence timer unless it is running, and extends it by the transfer time of `large_bytes`.
    pub(super) fn await_response(&mut self, now: Instant, link: LinkId, large_bytes: usize) {
        let due = self.links[link.0].silence.due.unwrap_or_else(|| now + self.short_silence(link));
        self.check_at(link, due + transfer_time(large_bytes));
    }

    /// Clears a node's silent state, because it has responded or its connection has opened or failed.
    pub(super) fn end_silence(&mut self, now: Instant, id: LinkId, took: Option<Duration>) {
        let link = &mut self.links[id.0];
        // The handshake gives the first estimate of the round-trip time.
        let handshake = link.silence.dialed.filter(|_| link.is_up()).map(|at| now.saturating_duration_since(at) / 2);
        if link.silence.avoided_by > AvoidedBy::Nothing {
            // Operations queued for other silent nodes can now be rerouted to this one.
            self.next_silence_check = Some(now);
        }
        link.silence = Silence { times: link.silence.times, ..Silence::default() };
        let tick = link.tick(now);
        took.or(handshake).into_iter().for_each(|took| link.silence.times.observe(tick, took.as_millis() as u64));
        if link.queues.has_local_calls() {
            self.await_response(now, id, self.links[id.0].queues.large_bytes());
        }
    }

    /// Records a node's response to [`Effect::Ping`].
    pub(crate) fn ponged(&mut self, link: LinkId) {
        let silence = &mut self.links[link.0].silence;
        (silence.is_pinged, silence.avoided_by) = (false, silence.avoided_by.min(AvoidedBy::Reads));
    }

    pub(super) fn check_silence(&mut self, now: Instant) {
        if self.next_silence_check.take_if(|at| now >= *at).is_none() {
            return;
        }
        for link in (0..self.links.len()).map(LinkId) {
            match self.links[link.0].silence.due.take() {
                Some(due) if now < due => self.check_at(link, due),
                Some(due) => self.escalate(now, link, now - due),
                None => continue,
            }
            if self.links[link.0].silence.avoided_by > AvoidedBy::Nothing
                && self.health_of(link).is_some_and(|health| health.in_flight > 0)
            {
                self.move_operations(now, link);
            }
        }
    }

    /// Returns the link to use instead of `link`, if that is silent and another node can serve the operation.
    pub(super) fn detour(&mut self, ticket: OperationTicket, link: LinkId) -> Option<LinkId> {
        let (target, entry) = (&self.links[link.0], self.table.get(ticket)?);
        let least = if entry.kind == Kind::Read { AvoidedBy::Reads } else { AvoidedBy::NewWrites };
        // A distant node, or one whose time is unknown, would not catch up afterward, and its next puts would become
        // siblings.
        let is_bound = || entry.kind == Kind::Write && (target.clock.1 == 0 || !self.locality.distance.is_zero());
        // Two coordinators would miss each other's updates, so those leave a node only once an attempt has failed.
        let is_update = entry.submission.operation.expects_no_change() && entry.last_error.is_none();
        if target.silence.avoided_by < least || is_bound() || is_update {
            return None;
        }
        let operation = &entry.submission.operation;
        let (id, owners_used) = (operation.address.store_key.id(), operation.consistency.n);
        let used = if owners_used == 0 { usize::MAX } else { owners_used.into() };
        let mut owners = self.layout.owners(self.layout.partition(&id)).take(used);
        let silent =
            owners.clone().filter(|node| self.links[self.of_member[usize::from(node.0)].0].silence.avoided_by >= least);
        let tried: Vec<_> = silent.chain(target.member).chain(entry.tried.iter().copied()).collect();
        let route = Route { id: &id, kind: entry.kind, owners_used, fallbacks: false, tried: &tried };
        let node = match self.in_subset(Route { tried: &[], ..route }) {
            Some(_) => self.in_subset(route)?,
            None => routing::coordinator(&self.layout, &self.health, route, &mut self.random)
                .filter(|node| self.health[usize::from(node.0)].usable && owners.any(|owner| owner == *node))?,
        };
        self.links[link.0].silence.has_diverted = true;
        Some(self.of_member[usize::from(node.0)])
    }

    fn escalate(&mut self, now: Instant, id: LinkId, lag: Duration) {
        let link = &self.links[id.0];
        let is_connecting = matches!(link.state, LinkState::Connecting { .. });
        if !is_connecting && !link.queues.has_local_calls() {
            return self.end_silence(now, id, None);
        }
        let (avoided_by, wait) = match link.silence.avoided_by {
            _ if is_connecting => (AvoidedBy::Reads, self.long_silence(id)),
            _ if !link.silence.is_pinged => {
                self.links[id.0].silence.is_pinged = true;
                self.effects.push(Effect::Ping(id));
                (AvoidedBy::Reads, self.long_silence(id))
            }
            same @ (AvoidedBy::Reads | AvoidedBy::NewWrites) if lag > LAG_MAX => (same, LAG_MAX),
            AvoidedBy::Reads => (AvoidedBy::NewWrites, 2 * self.long_silence(id)),
            AvoidedBy::Everything if link.silence.has_diverted && !self.is_awaited(id) => {
                return self.abandon_connection(now, id);
            }
            _ => (AvoidedBy::Everything, ABANDON_TIMEOUTS * self.attempt_timeout().max(LAG_MAX)),
        };
        self.links[id.0].silence.avoided_by = avoided_by;
        self.check_at(id, now + wait);
    }

    /// Reroutes a silent node's operations. Those that it may have received count against the hedge budget.
    fn move_operations(&mut self, now: Instant, from: LinkId) {
        let retries_writes = self.links[from.0].silence.avoided_by == AvoidedBy::Everything
            && self.settings.attempts_max.is_none()
            && !self.settings.fail_fast;
        let movable = self.table.tickets().filter_map(|(ticket, entry)| match entry.stage {
            Stage::Gathered { link } if link == from => Some((ticket, false)),
            Stage::Sent { link, .. } if link == from && entry.kind == Kind::Read && !self.is_remote(entry) => {
                let has_attempts = self.settings.attempts_max.is_none_or(|most| entry.sent < most);
                // A settling read makes a Paxos proposal, so its hedge would compete with it.
                let is_settling = entry.submission.operation.consistency.is_settling();
                (has_attempts && !is_settling && entry.hedges < HEDGES_MAX).then_some((ticket, true))
            }
            Stage::Sent { link, .. } if link == from && retries_writes && !self.is_remote(entry) => {
                (entry.sent == 1 && entry.limits.has_limit() && entry.is_plain()).then_some((ticket, true))
            }
            Stage::Gathered { .. } | Stage::Sent { .. } | Stage::Waiting | Stage::Paused => None,
        });
        let mut movable: Vec<_> = movable.collect();
        movable.sort_unstable_by_key(|(ticket, _)| ticket.sequence);
        for (ticket, was_sent) in movable {
            let Some(to) = self.detour(ticket, from).filter(|_| !was_sent || self.hedges.spend()) else { continue };
            let Some(entry) = self.table.get_mut(ticket) else { continue };
            if was_sent && entry.kind == Kind::Write {
                self.attempt_failed(now, ticket, AttemptError::TimedOut);
                continue;
            }
            entry.hedges += u32::from(was_sent);
            self.counts.hedges += u64::from(was_sent);
            self.leave_link(ticket);
            self.gather(now, ticket, to);
        }
    }

    /// Whether a late response of this node could still complete an operation.
    fn is_awaited(&self, link: LinkId) -> bool {
        self.calls.iter().any(|(number, call)| call.link == link && self.entries(*number).next().is_some())
    }

    fn short_silence(&self, link: LinkId) -> Duration {
        let timeout_ms = self.settings.attempt_timeout.as_millis() as u64;
        Duration::from_millis(self.links[link.0].silence.times.silence_ms(timeout_ms))
            + 2 * (self.locality.distance + self.links[link.0].paced)
    }

    fn long_silence(&self, link: LinkId) -> Duration {
        let least = Duration::from_millis(WRITE_SILENCE_MS).max(self.settings.attempt_timeout / TIMEOUT_DIVISOR);
        self.short_silence(link).max(least)
    }

    fn check_at(&mut self, link: LinkId, at: Instant) {
        if self.layout.replicas < 2 || self.settings.random_node || self.settings.is_background {
            return;
        }
        self.links[link.0].silence.due = Some(at);
        self.next_silence_check = Some(self.next_silence_check.map_or(at, |earlier| earlier.min(at)));
    }
}
