//! The client's side of keeping retried and rerouted writes in order.
//!
//! Each attempt of a write carries a *limit*, the highest timestamp that its version may get, so that nodes can reject
//! an attempt that arrives late ([`dynamo::command`]). The client also tracks when a key's first owner (its usual
//! coordinator) has missed a write, and flags later writes so that this node catches up.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use dynamo::{
    bug::{self, Bug},
    command::{Attempt, MARGIN_MS, margin_reduction_ms},
    ident::StoreKey,
    layout::NodeIndex,
    operation::Receipt,
};

use super::{
    Engine,
    link::LinkId,
    table::{Entry, OperationTicket, Stage},
};
use crate::{retry::ATTEMPTS_AT_ONCE, routing::Kind};

/// How long after a first owner returns that writes still ask it to catch up. By then its peers have reconnected and
/// notified it too.
const CATCH_UP_FOR: Duration = Duration::from_secs(10);

/// The threshold for a brief stall (a *pause*): an owner was bypassed for less than this time, and for fewer than
/// `PAUSE_KEYS_MAX` keys. Busy nodes stall like that every few seconds.
const PAUSE_MAX: Duration = Duration::from_millis(300);
const PAUSE_KEYS_MAX: usize = 4_096;

/// A first owner that has missed writes of this client.
#[derive(Debug)]
pub(super) struct Bypass {
    began: Instant,
    /// Set once the owner has returned: the time until which writes ask it to catch up.
    until: Option<Instant>,
    /// True after an absence longer than a pause. The owner then catches up on all keys, to cover other clients'
    /// writes.
    is_long: bool,
    all_until: Instant,
    /// The keys whose writes the owner missed during pauses, each with the time at which its entry expires.
    keys: HashMap<StoreKey, Instant>,
}

impl Bypass {
    fn covers(&self, now: Instant, key: &StoreKey) -> bool {
        self.until.is_none() || now < self.all_until || self.keys.get(key).is_some_and(|until| now < *until)
    }

    fn miss(&mut self, now: Instant, key: StoreKey, is_connected: bool) {
        if self.until.take().is_some() {
            (self.began, self.is_long) = (now, false);
            self.keys.retain(|_, until| now < *until);
        }
        self.is_long |= !is_connected || self.keys.len() >= PAUSE_KEYS_MAX;
        if !self.is_long {
            self.keys.insert(key, now + PAUSE_MAX + CATCH_UP_FOR);
        }
    }

    fn end(&mut self, now: Instant) {
        self.until = Some(now + CATCH_UP_FOR);
        if self.is_long || now >= self.began + PAUSE_MAX {
            self.all_until = now + CATCH_UP_FOR;
        }
    }
}

impl Engine {
    /// Assigns timestamp limits to the writes of a call that takes `transfer` to send, and times out after `budget`.
    pub(super) fn set_limits(
        &mut self,
        now: Instant,
        link: LinkId,
        tickets: &[OperationTicket],
        transfer: Duration,
        budget: Duration,
    ) {
        let overall_micros = self.health_of(link).map_or(0.0, |health| health.latency_micros);
        let latency = Duration::from_micros(overall_micros.max(self.links[link.0].write_latency_micros) as u64);
        let (margin, wall_ms) = (Duration::from_millis(MARGIN_MS), self.wall_ms(now, link));
        let delay = transfer + 2 * latency.max(self.links[link.0].paced);
        self.bypassed.retain(|_, bypass| bypass.until.is_none_or(|until| now < until));
        for &ticket in tickets {
            let catches_up = !self.bypassed.is_empty()
                && self.first_owner(ticket).zip(self.table.get(ticket)).is_some_and(|((_, first), entry)| {
                    self.bypassed
                        .get(&first)
                        .is_some_and(|it| it.covers(now, &entry.submission.operation.address.store_key))
                });
            let has_alternative = self.has_alternative(ticket, link);
            let Some(entry) = self.table.get_mut(ticket) else { continue };
            let can_have_limit = entry.lane.is_none() && Attempt::applies_to(&entry.submission.operation.action);
            entry.limited = entry.attempt;
            entry.limits = match wall_ms.filter(|_| can_have_limit) {
                Some(wall_ms) => {
                    let left_ms = entry.submission.deadline.saturating_duration_since(now).as_millis() as u64;
                    let reduction_ms = margin_reduction_ms(&entry.submission.operation, &self.layout, left_ms);
                    let margin = (margin - Duration::from_millis(reduction_ms) + delay).min(budget.max(margin));
                    let attempt = entry.attempts.next(wall_ms, margin.as_millis() as u64);
                    Attempt { catches_up, has_alternative, ..attempt }
                }
                None => Attempt::default(),
            };
        }
    }

    /// Pauses a retry that must wait for its write fence, even if it times out meanwhile.
    pub(super) fn waits_for_fence(&mut self, now: Instant, ticket: OperationTicket, link: LinkId) -> bool {
        let Some(entry) = self.table.get(ticket).filter(|entry| entry.maybe_applied) else {
            return false;
        };
        let Some(wall_ms) = entry.last.and_then(|last| self.wall_ms(now, last)) else { return false };
        let wait_ms = entry.attempts.wait_ms(&entry.submission.operation, &self.layout, wall_ms);
        let wait = Duration::from_millis(wait_ms);
        let waits = wait_ms > 0;
        if let Some(entry) = self.table.get_mut(ticket).filter(|_| waits) {
            (entry.stage, entry.prefer, entry.due) = (Stage::Paused, Some(link), now + wait);
            self.note(now + wait);
        }
        waits
    }

    /// Extends the timeout after an attempt was acknowledged too late to count. Later attempts get twice the time that
    /// it took.
    pub(super) fn extend_timeout(&mut self, now: Instant, sent_at: Instant, ticket: OperationTicket) {
        let Some(entry) = self.table.get_mut(ticket) else { return };
        entry.timeout_min = 2 * now.saturating_duration_since(sent_at);
        if matches!(entry.stage, Stage::Sent { .. }) {
            entry.due = entry.due.max(now + entry.timeout_min);
        }
    }

    /// Extends the timeout after an attempt has timed out. A retry with a write fence starts over and costs more, so
    /// with the same timeout on a slow disk, none would ever finish. Other writes, such as strong ones, start over too,
    /// but first try to get past a frozen node.
    pub(super) fn allow_more_time(&mut self, ticket: OperationTicket, timeout: Duration) {
        let Some(entry) = self.table.get_mut(ticket) else { return };
        let keeps_failing = entry.sent >= ATTEMPTS_AT_ONCE && entry.submission.operation.action.is_write();
        if entry.limits.has_limit() || keeps_failing {
            entry.timeout_min = entry.timeout_min.max(timeout);
        }
    }

    /// Records whether a key's first owner took part in a successful write.
    pub(super) fn note_receipt(&mut self, now: Instant, ticket: OperationTicket, receipt: &Receipt) {
        let Some(entry) = self.table.get(ticket).filter(|entry| entry.limits.has_limit() && entry.is_plain()) else {
            return;
        };
        let Some((node, first)) = self.first_owner(ticket) else { return };
        if entry.last != Some(first) && !receipt.answered.contains(&node) {
            let new = || Bypass { began: now, until: None, is_long: false, all_until: now, keys: HashMap::new() };
            let key = entry.submission.operation.address.store_key;
            self.bypassed.entry(first).or_insert_with(new).miss(now, key, self.links[first.0].is_up());
        } else if let Some(bypass) = self.bypassed.get_mut(&first).filter(|bypass| bypass.until.is_none()) {
            bypass.end(now);
        }
    }

    /// Whether a write that has not failed on any node yet could reach a majority of its owners without this node.
    fn has_alternative(&self, ticket: OperationTicket, link: LinkId) -> bool {
        let (layout, replicas) = (&self.layout, usize::from(self.layout.replicas));
        // Without fallbacks, a node that is cut off fails the write anyway.
        if layout.members.len() <= replicas || self.settings.fail_fast || self.settings.attempts_max.is_some() {
            return false;
        }
        let is_alternative = |node: &NodeIndex| {
            let (other, health) = (self.of_member[usize::from(node.0)], self.health[usize::from(node.0)]);
            other != link && health.usable && self.links[other.0].is_up()
        };
        self.table.get(ticket).filter(|entry| entry.kind == Kind::Write && entry.asked.is_empty()).is_some_and(
            |entry| {
                let partition = layout.partition(&entry.submission.operation.address.store_key.id());
                layout.owners(partition).filter(is_alternative).count() > replicas / 2
            },
        )
    }

    pub(super) fn first_owner(&self, ticket: OperationTicket) -> Option<(NodeIndex, LinkId)> {
        let id = self.table.get(ticket)?.submission.operation.address.store_key.id();
        let node = self.layout.owners(self.layout.partition(&id)).next()?;
        Some((node, *self.of_member.get(usize::from(node.0))?))
    }

    /// A node's time, if it supports limits. The client's own clock is not used, so it may be wrong.
    fn wall_ms(&self, now: Instant, link: LinkId) -> Option<u64> {
        let (reported_at, wall_ms) = self.links[link.0].clock;
        let elapsed_ms = now.saturating_duration_since(reported_at).as_millis() as u64;
        (wall_ms != 0 && self.settings.wall.is_some()).then(|| wall_ms.saturating_add(elapsed_ms))
    }
}

impl Entry {
    pub(super) fn is_plain(&self) -> bool {
        !self.submission.operation.action.is_conditional()
    }

    /// Whether an attempt with a limit was sent after this one. Only the last attempt's write fence rejects all the
    /// others, so only its acknowledgement counts.
    pub(super) fn has_superseded(&self, ticket: OperationTicket) -> bool {
        self.limits.has_limit() && ticket.attempt < self.limited && !bug::is_on(Bug::EarlierAttemptAcknowledged)
    }
}
