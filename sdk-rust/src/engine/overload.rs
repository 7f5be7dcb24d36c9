//! Keeps throughput up when more is offered than the nodes can do (`docs/concepts/protocol.md`, "Overload").
//!
//! Nodes waste their work on attempts that time out. So the excess waits here instead, behind a congestion window for
//! each node, and operations that have waited too long fail without being sent.

use std::time::Instant;

use super::{
    Engine,
    link::LinkId,
    table::{Entry, OperationTicket, Stage},
};

/// Still enough for full use of batches and group commits.
const WINDOW_MIN: usize = 64;

/// All that a client with default settings has in flight. Beyond this, a window grows only while it is used.
const WINDOW_FIRST: usize = 1_024;

/// Limits the operations in a node's unanswered calls.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) limit: usize,
    pub(super) used: usize,
    /// When it last shrank or grew. A slow call shrinks it only if no other call was quick meanwhile: otherwise it waited
    /// for something other than a queue.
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
    /// A call has timed out, or has been answered with so many results.
    pub(super) fn adjust_window(&mut self, now: Instant, link: LinkId, sent_at: Instant, results: usize) {
        let (timeout, link) = (self.attempt_timeout(), &mut self.links[link.0]);
        let (took, window) = (now.saturating_duration_since(sent_at).saturating_sub(link.paced), &mut link.window);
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

    /// Whether a node is responding, and its operations wait only for its window. Other nodes would be no quicker.
    pub(super) fn is_congested(&self, now: Instant, link: LinkId) -> bool {
        let link = &self.links[link.0];
        link.is_up() && link.window.is_full() && now < link.clock.0 + 2 * (self.attempt_timeout() + link.paced)
    }

    /// Fails the operations at the front of a queue that have little time left, if a fresh one waits behind them.
    /// Otherwise each operation would be sent just before its deadline. A burst that meets its deadlines is left alone.
    pub(super) fn shed(&mut self, now: Instant) {
        if !self.is_overloaded(now) {
            return;
        }
        if self.is_fresh(now, self.backlog.back()) {
            while !self.is_fresh(now, self.backlog.front())
                && let Some(ticket) = self.backlog.pop_front()
            {
                self.fail_if(now, ticket, |entry| entry.stage == Stage::Waiting);
            }
        }
        for at in 0..self.dirty.len() {
            let link = self.dirty[at];
            while !self.is_fresh(now, self.links[link.0].gathered.front())
                && self.links[link.0].calls > 0
                && self.links[link.0].gathered.len() > WINDOW_MIN / 2
                && self.is_fresh(now, self.backlog.back().or(self.links[link.0].gathered.back()))
                && let Some(ticket) = self.links[link.0].gathered.pop_front()
            {
                self.fail_if(now, ticket, |it| it.attempt == ticket.attempt && it.stage == Stage::Gathered { link });
            }
        }
    }

    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.missed_deadline.is_some_and(|at| now <= at + self.attempt_timeout())
    }

    /// Whether an operation has a quarter of its time left, or enough for a whole attempt.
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
