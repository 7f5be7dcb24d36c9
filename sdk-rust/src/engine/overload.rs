//! Client-side congestion control, which maintains throughput when the offered load exceeds the nodes' capacity
//! (`docs/design/requests.md`, "Overload").
//!
//! Work that nodes spend on attempts that time out is wasted. So excess operations wait in the client instead, behind a
//! congestion window for each send queue, and those that have waited too long fail without being sent.

use std::time::Instant;

use super::{
    Engine,
    link::LinkId,
    send_queue::Traffic,
    table::{Entry, OperationTicket, Stage},
};
use crate::routing::Kind;

/// The minimum window size, which still allows full use of batches and group commits.
const WINDOW_MIN: usize = 64;

/// The initial window size: a client's default limit on operations in flight. Beyond this, a window grows only while it
/// is used.
const WINDOW_FIRST: usize = 1_024;

/// A congestion window, which limits the number of operations in flight from one send queue.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) limit: usize,
    pub(super) used: usize,
    /// When the window last shrank or grew. A slow call shrinks it only if no other call was fast meanwhile; otherwise
    /// the delay was not caused by queueing.
    changed: Instant,
}

impl Window {
    pub(super) fn new(now: Instant) -> Self {
        Self { limit: WINDOW_FIRST, used: 0, changed: now }
    }

    pub(super) fn is_full(&self) -> bool {
        self.used >= self.limit
    }
}

impl Engine {
    /// Adjusts the window after a call has timed out, or has returned the given number of results.
    pub(super) fn adjust_window(
        &mut self,
        now: Instant,
        link: LinkId,
        traffic: Traffic,
        sent_at: Instant,
        results: usize,
    ) {
        let (timeout, link) = (self.attempt_timeout(), &mut self.links[link.0]);
        let took = now.saturating_duration_since(sent_at).saturating_sub(link.paced_for(traffic));
        let window = &mut link.queues[traffic].window;
        if took < timeout / 3 && results > 0 {
            let most = WINDOW_FIRST.max(2 * window.used).max(window.limit);
            (window.limit, window.changed) = ((window.limit + results.div_ceil(2)).min(most), now);
        } else if took >= timeout - timeout / 10 && sent_at >= window.changed && window.used > WINDOW_MIN {
            (window.limit, window.changed) = ((window.used.min(window.limit) / 4).max(WINDOW_MIN), now);
        } else if took < timeout - timeout / 10 && window.is_full() {
            // The node may be distant, or have a slow disk.
            window.limit += results.div_ceil(32);
        }
    }

    /// Whether the node is responding to this kind of traffic, and operations wait only because their window is full.
    /// Other nodes would be no faster.
    pub(super) fn is_congested(&self, now: Instant, link: LinkId, traffic: Traffic) -> bool {
        let link = &self.links[link.0];
        let queue = &link.queues[traffic];
        link.is_up() && queue.window.is_full() && now < queue.last_answered + 2 * (self.attempt_timeout() + link.paced)
    }

    /// Fails the operations at the front of a queue that have little time left, if a fresh one waits behind them.
    /// Otherwise each operation would be sent just before its deadline. A burst that meets its deadlines is left alone.
    pub(super) fn shed(&mut self, now: Instant) {
        if !self.is_overloaded(now) {
            return;
        }
        for kind in [Kind::Read, Kind::Write] {
            while self.is_fresh(now, self.backlog.newest(kind))
                && !self.is_fresh(now, self.backlog.oldest(kind))
                && let Some(ticket) = self.backlog.pop(kind)
            {
                self.fail_if(now, ticket, |entry| entry.stage == Stage::Waiting);
            }
        }
        for at in 0..self.dirty.len() {
            for traffic in Traffic::ALL {
                self.shed_gathered(now, self.dirty[at], traffic);
            }
        }
    }

    fn shed_gathered(&mut self, now: Instant, link: LinkId, traffic: Traffic) {
        while let queue = &self.links[link.0].queues[traffic]
            && queue.calls > 0
            && queue.gathered.len() > WINDOW_MIN / 2
            && !self.is_fresh(now, queue.gathered.front())
            && self.is_fresh(now, self.backlog.newest(traffic.kind()).or(queue.gathered.back()))
            && let Some(ticket) = self.links[link.0].queues[traffic].gathered.pop_front()
        {
            self.fail_if(now, ticket, |it| it.attempt == ticket.attempt && it.stage == Stage::Gathered { link });
        }
    }

    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.missed_deadline.is_some_and(|at| now <= at + self.attempt_timeout())
    }

    /// Whether an operation has a quarter of its timeout left, or enough time for a whole attempt.
    pub(super) fn is_fresh(&self, now: Instant, ticket: Option<&OperationTicket>) -> bool {
        ticket.and_then(|ticket| self.table.get(*ticket)).is_some_and(|Entry { submission, .. }| {
            let quarter = submission.deadline.saturating_duration_since(submission.started) / 4;
            now + quarter.min(self.attempt_timeout()) < submission.deadline
        })
    }

    fn fail_if(&mut self, now: Instant, ticket: OperationTicket, is_queued: impl Fn(&Entry) -> bool) {
        if self.table.get(ticket).is_some_and(is_queued) {
            self.fail(now, ticket, true);
        }
    }
}
