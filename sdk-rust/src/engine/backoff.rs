//! Decides whether a failed operation may be retried, and schedules its backoff. An operation is retried with growing
//! delays until its deadline, as long as its error may be transient. A client-wide retry budget keeps an outage from
//! causing a retry storm.

use std::time::Instant;

use dynamo::operation::ErrorCode;

use super::{
    Engine, TRIED_MAX,
    link::LinkId,
    table::{OperationTicket, Stage},
};
use crate::retry::{ATTEMPTS_AT_ONCE, AttemptError};

/// Whether an operation may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryDecision {
    /// Retry now.
    Given,
    /// Retry when the retry budget allows it.
    Later,
    /// Do not retry: the operation has used up its attempts.
    Refused,
}

impl Engine {
    /// Decides whether an operation may be retried after this error, and charges the retry to the budget.
    pub(super) fn decide_retry(
        &mut self,
        now: Instant,
        ticket: OperationTicket,
        error: &AttemptError,
        cost: u32,
    ) -> RetryDecision {
        let may_pass = error.is_transient() || self.note_full(ticket, error);
        let waits = self.settings.attempts_max.is_none() && !self.settings.fail_fast && may_pass;
        let most = self.settings.attempts_max.unwrap_or(if waits { u32::MAX } else { ATTEMPTS_AT_ONCE });
        match self.table.get(ticket) {
            Some(entry) if entry.sent.saturating_sub(entry.hedges) < most => {}
            _ => return RetryDecision::Refused,
        }
        match self.pay(now, ticket, cost) {
            true => RetryDecision::Given,
            false if waits => RetryDecision::Later,
            false => RetryDecision::Refused,
        }
    }

    /// Records a node that reported a full disk. Returns true if the write has been retried and no second node was
    /// full, in which case it should wait for the other owners.
    fn note_full(&mut self, ticket: OperationTicket, error: &AttemptError) -> bool {
        let (AttemptError::Refused(failure), Some(entry)) = (error, self.table.get_mut(ticket)) else { return false };
        if failure.code != ErrorCode::StorageFull {
            return false;
        }
        entry.full.extend(entry.last.filter(|link| !entry.full.contains(link)));
        entry.refusal.get_or_insert_with(|| Box::new(failure.clone()));
        let partition = self.layout.partition(&entry.submission.operation.address.store_key.id());
        entry.sent > 1 && entry.full.len() == 1 && self.layout.owners(partition).count() > 1
    }

    /// Makes an operation back off before it is routed again, to `prefer` if that is given. A node on which the
    /// operation has failed is tried again only after it has failed on every other node that looks healthy.
    pub(super) fn pause(&mut self, now: Instant, ticket: OperationTicket, prefer: Option<LinkId>) {
        let Some(entry) = self.table.get_mut(ticket) else { return };
        let error = entry.last_error.as_ref().unwrap_or(&AttemptError::NotSent);
        let due = now + crate::retry::pause(error, entry.pauses, &mut self.random);
        entry.pauses += 1;
        entry.stage = Stage::Paused;
        entry.prefer = prefer;
        entry.due = due;
        let is_left = |(at, health): (u16, &crate::routing::Health)| {
            health.usable && !entry.tried.iter().any(|tried| tried.0 == at)
        };
        if entry.tried.len() >= TRIED_MAX || !(0..).zip(&self.health).any(is_left) {
            entry.tried.clear();
        }
        self.note(due);
    }

    /// Delays an operation until the retry budget covers its next attempt.
    pub(super) fn wait_for_budget(&mut self, now: Instant, ticket: OperationTicket, cost: u32) {
        if let Some(entry) = self.table.get_mut(ticket) {
            entry.owes = cost;
        }
        self.pause(now, ticket, None);
    }

    /// Resumes an operation after its backoff.
    pub(super) fn resume(&mut self, now: Instant, ticket: OperationTicket, prefer: Option<LinkId>) {
        let owes = self.table.get_mut(ticket).map_or(0, |entry| std::mem::take(&mut entry.owes));
        if owes > 0 && !self.pay(now, ticket, owes) {
            return self.wait_for_budget(now, ticket, owes);
        }
        match prefer.filter(|link| self.links[link.0].is_up() && self.links[link.0].is_member()) {
            Some(link) => self.gather(now, ticket, link),
            None => self.route(now, ticket),
        }
    }

    fn pay(&mut self, now: Instant, ticket: OperationTicket, cost: u32) -> bool {
        self.budget.fill(now);
        let enough = self.budget.spend(cost);
        if let Some(entry) = self.table.get_mut(ticket).filter(|_| enough) {
            entry.paid = cost;
            self.counts.retries += 1;
        }
        enough
    }
}
