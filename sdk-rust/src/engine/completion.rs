//! Handles the reply to, or failure of, an RPC to a node. Each operation in the RPC either completes, is retried, or
//! fails.

use std::time::{Duration, Instant};

use dynamo::{
    layout::NodeIndex,
    operation::{Action, ErrorCode, Failure, Outcome, Reply, value_hash},
};
use schema::convert::ReplyHeader;

use super::{
    Call, Effect, Engine,
    backoff::RetryDecision,
    conflicts::AfterConflict,
    large::average_answer,
    link::{LinkId, average},
    order::Place,
    paced::PACED_FOR,
    send_queue::Traffic,
    table::{Entry, OperationTicket, Stage},
    updates::Turn,
};
use crate::{
    Error,
    retry::{self, AttemptError, NextStep},
    routing::Kind,
};

/// The maximum time for which the client avoids a node that asks it to back off.
const AVOID_MAX: Duration = Duration::from_secs(1);

/// Maximum number of nodes that an error message lists.
const ASKED_MAX: usize = 5;

/// After this many attempts, a write whose stamp (the timestamp in its ID) was rejected backs off before the next.
const RESTAMPS_AT_ONCE: u32 = 8;

/// How long a draining node is avoided.
const AVOID_DRAINING: Duration = Duration::from_secs(1);

impl Engine {
    /// Handles the response to a call (an RPC), which has one reply for each of its operations.
    pub(crate) fn answered(&mut self, now: Instant, call: u64, header: &ReplyHeader, replies: Vec<Reply>) {
        let Some(call) = self.calls.remove(&call) else { return };
        let failures_only = replies.iter().all(|reply| matches!(reply.outcome, Outcome::Failed(_)));
        if !call.traffic.is_remote() {
            self.links[call.link.0].paced = Duration::from_millis(header.paced_ms.into());
            self.adjust_window(now, call.link, call.traffic, call.sent_at, call.tickets.len());
        }
        let link = &mut self.links[call.link.0];
        link.call_ended(&call);
        link.answer_bytes = average_answer(link.answer_bytes, &replies);
        self.record_answer(now, &call, header, !failures_only);
        for (ticket, reply) in call.tickets.into_iter().zip(replies) {
            self.settle(now, call.sent_at, ticket, reply);
        }
    }

    /// Handles a call that failed as a whole, with one error for all of its operations.
    pub(crate) fn refused(&mut self, now: Instant, call: u64, header: &ReplyHeader, failure: &Failure) {
        let Some(call) = self.calls.remove(&call) else { return };
        self.links[call.link.0].call_ended(&call);
        self.record_answer(now, &call, header, false);
        for ticket in call.tickets {
            self.attempt_failed(now, ticket, AttemptError::Refused(failure.clone()));
        }
    }

    /// Handles a call whose connection broke before the response arrived.
    pub(crate) fn lost(&mut self, now: Instant, call: u64) {
        self.unanswered(now, call, &AttemptError::ConnectionLost);
    }

    fn unanswered(&mut self, now: Instant, call: u64, why: &AttemptError) {
        let Some(call) = self.calls.remove(&call) else { return };
        self.links[call.link.0].call_ended(&call);
        self.mark_dirty(call.link);
        for ticket in call.tickets {
            self.attempt_failed(now, ticket, why.clone());
        }
    }

    /// Removes an operation without completing it.
    pub(super) fn forget(&mut self, now: Instant, ticket: OperationTicket) {
        if self.remove(ticket, false).is_some() {
            self.counts.cancelled += 1;
            self.start_waiting(now);
        }
    }

    /// Handles a failed attempt. An error from an earlier attempt only indicates whether that attempt may have stored
    /// something.
    pub(super) fn attempt_failed(&mut self, now: Instant, ticket: OperationTicket, error: AttemptError) {
        let first_owner = self.first_owner(ticket).map(|(_, link)| link);
        let Some(entry) = self.table.get_mut(ticket) else { return };
        entry.note_doubt(&error, ticket.attempt);
        let under_way = matches!(entry.stage, Stage::Gathered { .. } | Stage::Sent { .. });
        if entry.attempt != ticket.attempt || !under_way {
            return;
        }
        if let AttemptError::Refused(Failure { code: ErrorCode::Conflict, maybe_applied, .. }) = error
            && entry.is_plain_update()
            && entry.note_conflict(maybe_applied, first_owner, &self.layout) == AfterConflict::WriteAsSibling
        {
            return self.restamp(now, ticket, error);
        }
        if error.may_have_applied() {
            entry.attempts.note_doubt();
        }
        if matches!(&error, AttemptError::Refused(failure) if entry.limits.has_limit() && entry.attempts.note_refusal(failure))
        {
            return self.restamp(now, ticket, error);
        }
        if let AttemptError::Refused(Failure { stale_stamp: Some(stale), .. }) = &error {
            let lane = entry.lane(&mut self.stamps, now);
            self.stamps.correct(lane, **stale, now);
            if !entry.maybe_applied {
                return self.restamp(now, ticket, error);
            }
        }
        let (failed_at, has_attempts) = (entry.last, self.settings.attempts_max.is_none_or(|most| entry.sent < most));
        // A commit's attempts are long, so a second one at a frozen node would use up its time.
        let leaves_node = entry.is_commit() && matches!(error, AttemptError::TimedOut);
        let next = retry::next(entry.kind, &error, entry.repeats + u32::from(leaves_node));
        let was_sent = matches!(entry.stage, Stage::Sent { .. });
        entry
            .asked
            .extend(failed_at.filter(|link| was_sent && !entry.asked.contains(link) && entry.asked.len() < ASKED_MAX));
        // An attempt that a draining node rejected without processing it is not counted, like one that was never sent.
        if next == (NextStep::Other { cost: 0 }) && was_sent {
            entry.sent = entry.sent.saturating_sub(1);
        }
        let stale = matches!(&error, AttemptError::Refused(failure) if failure.code == ErrorCode::StaleView);
        if let AttemptError::Refused(failure) = &error
            && error.is_transient()
        {
            entry.refusal = Some(Box::new(failure.clone()));
        }
        entry.last_error = Some(error.clone());
        self.leave_link(ticket);
        if stale {
            let epoch = self.layout.epoch + 1;
            self.effects.extend(failed_at.map(|link| Effect::Refresh { link, epoch }));
        }
        self.leave_alone(now, ticket, failed_at);
        match next {
            NextStep::Alone if self.table.get(ticket).is_some_and(|entry| !entry.alone) => {
                self.again(now, ticket, failed_at, |entry| entry.alone = true);
            }
            // Nodes batch the reads of all their clients, so a reply can be omitted even if its read was sent alone.
            NextStep::Alone if has_attempts => self.pause(now, ticket, failed_at),
            NextStep::Other { cost: 0 } => self.elsewhere(now, ticket, failed_at),
            NextStep::Same { cost } | NextStep::Other { cost } => {
                let is_same =
                    next == (NextStep::Same { cost }) && failed_at.is_some_and(|link| self.links[link.0].is_up());
                match self.decide_retry(now, ticket, &error, cost) {
                    RetryDecision::Given if is_same => {
                        if let Some(entry) = self.table.get_mut(ticket) {
                            entry.repeats += 1;
                        }
                        self.pause(now, ticket, failed_at);
                    }
                    RetryDecision::Given => self.elsewhere(now, ticket, failed_at),
                    RetryDecision::Later => self.wait_for_budget(now, ticket, cost),
                    RetryDecision::Refused => self.fail(now, ticket, false),
                }
            }
            NextStep::Alone | NextStep::GiveUp => self.fail(now, ticket, false),
        }
    }

    /// Resends a write whose stamp, limit or condition was rejected, with a new one. This does not count as a retry,
    /// because the node is healthy.
    fn restamp(&mut self, now: Instant, ticket: OperationTicket, error: AttemptError) {
        self.leave_link(ticket);
        let Some(entry) = self.table.get_mut(ticket) else { return };
        (entry.sent, entry.last_error) = (entry.sent.saturating_sub(1), Some(error));
        let (link, is_first) = (entry.last, entry.attempt <= RESTAMPS_AT_ONCE);
        if is_first { self.again(now, ticket, link, |_| {}) } else { self.pause(now, ticket, link) }
    }

    /// Completes an operation with its error.
    pub(super) fn fail(&mut self, now: Instant, ticket: OperationTicket, out_of_time: bool) {
        let Some(own) = self.table.get(ticket) else { return };
        if out_of_time {
            self.missed_deadline = Some(now);
        }
        // A rider's attempts are those of its carrier, which may continue without it.
        let carrier = if let Turn::Rider { carrier, .. } = own.turn { self.table.get(carrier) } else { None };
        let entry = carrier.unwrap_or(own);
        let sent_and_open = matches!(entry.stage, Stage::Sent { .. });
        // Every write to a hung node times out in doubt, whatever its place in the queue. So a write that timed out
        // while queued behind another call's attempt reports that attempt, as a rider does.
        let was_held_up = out_of_time && own.has_queued && entry.sent == 0 && entry.last_error.is_none();
        let shares_attempt = was_held_up && own.submission.operation.action.is_write();
        let maybe_applied =
            shares_attempt || entry.is_doubtful() || carrier.is_some_and(|carrier| now < carrier.submission.deadline);
        let name = |link: &LinkId| self.links[link.0].name.clone();
        let (node, asked) = (entry.last.as_ref().map(name), entry.asked.iter().map(name).collect());
        let elapsed = now.saturating_duration_since(own.submission.started);
        let error = match &entry.last_error {
            Some(AttemptError::Refused(failure)) if !sent_and_open => {
                Error::of_operation(failure.clone(), &own.submission.operation)
            }
            // An earlier error from a node is more informative than the last node's timeout or connection failure.
            _ if out_of_time && entry.refusal.is_some() => {
                Error::from_failure(entry.refusal.as_deref().cloned().unwrap_or_else(misunderstood))
            }
            // It was queued on a connection that is open or opening, which indicates overload, not an unreachable node.
            Some(AttemptError::NotSent)
                if entry.sent == 0 && entry.last.is_some_and(|link| self.links[link.0].is_sound()) =>
            {
                Error::timeout(
                    "the operation timed out before it could be sent: the client or the nodes are overloaded; \
                     nothing was sent. Reduce concurrency or increase the timeout",
                )
            }
            Some(AttemptError::NotSent) if entry.sent == 0 => {
                let last = node.as_deref().unwrap_or("none");
                let why = entry.last.map_or("", |link| &*self.links[link.0].problem);
                let colon = if why.is_empty() { "" } else { ": " };
                Error::connection(format!(
                    "no node could be reached (last tried: {last}{colon}{why}); nothing was sent"
                ))
            }
            None if was_held_up => Error::timeout(
                "the operation timed out while waiting for this client's earlier calls on the key; make fewer \
                 concurrent calls on one key, or increase the timeout",
            ),
            None if entry.sent == 0 => {
                Error::timeout("the operation timed out before it could be sent; nothing was sent")
            }
            Some(AttemptError::ConnectionLost) if !sent_and_open => Error::connection_lost(
                "the connection was lost before the response arrived on every attempt; the nodes may be down, so \
                 retry when one is reachable",
            ),
            _ if out_of_time => Error::timeout("the operation timed out before a node responded"),
            _ => Error::timeout("every attempt timed out"),
        };
        let attempts = entry.sent.saturating_sub(entry.hedges).max(shares_attempt.into());
        let error = error.with_story(maybe_applied, node, attempts, elapsed).with_asked(asked);
        self.complete(now, ticket, Err(error));
    }

    /// Handles a link that went down: its calls are lost, and its queued operations are rerouted to other nodes.
    pub(super) fn link_lost(&mut self, now: Instant, link: LinkId, why: &AttemptError) {
        self.counts.disconnects += 1;
        let mut calls: Vec<u64> = self.calls.iter().filter(|(_, call)| call.link == link).map(|(id, _)| *id).collect();
        calls.sort_unstable();
        calls.into_iter().for_each(|call| self.unanswered(now, call, why));
        self.reroute_gathered(now, link);
    }

    /// Reroutes the operations queued on a link to other nodes.
    pub(super) fn reroute_gathered(&mut self, now: Instant, link: LinkId) {
        self.end_silence(now, link, None);
        for ticket in self.links[link.0].queues.take_gathered() {
            self.attempt_failed(now, ticket, AttemptError::NotSent);
        }
    }

    fn settle(&mut self, now: Instant, sent_at: Instant, ticket: OperationTicket, reply: Reply) {
        let Some(entry) = self.table.get(ticket).filter(|entry| ticket.attempt >= entry.first_attempt) else { return };
        let is_pipelined = matches!(entry.place, Place::Pipelined(_));
        match reply.outcome {
            Outcome::Failed(failure) => {
                if failure.code == ErrorCode::QuorumTimeout {
                    self.allow_more_time(ticket, 2 * now.saturating_duration_since(sent_at));
                }
                self.attempt_failed(now, ticket, AttemptError::Refused(failure));
            }
            _ if !answers(entry, &reply) => self.attempt_failed(now, ticket, AttemptError::Refused(misunderstood())),
            _ if !has_sound_values(entry, &reply) => self.attempt_failed(now, ticket, AttemptError::Refused(damaged())),
            _ if entry.has_superseded(ticket) => self.extend_timeout(now, sent_at, ticket),
            _ => {
                self.budget.refund(entry.paid);
                // A lock's fencing token may be far ahead of the current time.
                if !matches!(entry.submission.operation.action, Action::PutIfAbsent { waiter: Some(_), .. }) {
                    self.seen_clocks.observe(&entry.submission.operation.address, &reply.outcome, &self.layout);
                }
                self.note_receipt(now, ticket, &reply.receipt);
                if is_pipelined { self.withhold(now, ticket, reply) } else { self.complete(now, ticket, Ok(reply)) }
            }
        }
    }

    fn complete(&mut self, now: Instant, ticket: OperationTicket, result: Result<Reply, Error>) {
        self.deliver(ticket, result);
        self.start_waiting(now);
    }

    /// Completes an operation with its result.
    pub(super) fn deliver(&mut self, ticket: OperationTicket, result: Result<Reply, Error>) {
        let Some(entry) = self.remove(ticket, result.is_ok()) else { return };
        if let Turn::Carrier { riders, .. } = &entry.turn {
            return self.end_ride(&entry, riders, &result);
        }
        *(if result.is_ok() { &mut self.counts.succeeded } else { &mut self.counts.failed }) += 1;
        if let Some((trace, error)) = entry.submission.trace.as_ref().zip(result.as_ref().err()) {
            trace.failed(error);
        }
        if let Err(error) = &result {
            self.share_refusal(&entry, error);
        }
        let (completer, token) = (entry.submission.completer, entry.submission.token);
        self.effects.push(Effect::Complete { completer, token, result });
    }

    pub(super) fn remove(&mut self, ticket: OperationTicket, has_succeeded: bool) -> Option<Entry> {
        let entry = self.table.get(ticket)?;
        let is_in_doubt = if has_succeeded { entry.maybe_applied } else { entry.is_doubtful() };
        self.leave_link(ticket);
        let entry = self.table.remove(ticket)?;
        self.released += usize::from(!entry.is_carrier());
        self.queues.leave(&entry, is_in_doubt);
        self.end_turn(&entry, is_in_doubt);
        if let Some(lane) = entry.lane {
            self.stamps.free_lane(&entry.submission.operation.address.store_key, lane);
        }
        if entry.stage != Stage::Waiting {
            self.backlog.free_place(entry.kind);
        }
        Some(entry)
    }

    pub(super) fn start_waiting(&mut self, now: Instant) {
        // A canceled update that `pass_turns` removes may be the last one before other operations.
        while self.queues.has_ready() || self.updates.has_free() {
            self.advance_queues(now);
            self.pass_turns(now);
        }
        while let Some(ticket) = self.backlog.pop_startable(self.settings.in_flight_max) {
            if self.table.get(ticket).is_some_and(|entry| entry.stage == Stage::Waiting) {
                self.start(now, ticket);
            }
        }
    }

    /// Takes an operation off its link, if it is on one.
    pub(super) fn leave_link(&mut self, ticket: OperationTicket) {
        let Some(entry) = self.table.get_mut(ticket) else { return };
        let link = match entry.stage {
            Stage::Gathered { link } | Stage::Sent { link, .. } => link,
            Stage::Waiting | Stage::Paused => return,
        };
        entry.stage = Stage::Paused;
        if let Some(health) = self.health_of(link) {
            health.in_flight = health.in_flight.saturating_sub(1);
        }
    }

    fn elsewhere(&mut self, now: Instant, ticket: OperationTicket, failed_at: Option<LinkId>) {
        let node: Option<NodeIndex> = failed_at.and_then(|link| self.links[link.0].member);
        let Some(entry) = self.table.get_mut(ticket) else { return };
        entry.tried.extend(node);
        // Once all nodes have been tried, retry them one at a time with increasing backoff.
        let were_all_asked = entry.pauses > entry.repeats || entry.sent >= retry::ATTEMPTS_AT_ONCE;
        if were_all_asked && !matches!(entry.last_error, Some(AttemptError::NotSent)) {
            self.pause(now, ticket, None);
        } else {
            self.route(now, ticket);
        }
    }

    fn again(&mut self, now: Instant, ticket: OperationTicket, link: Option<LinkId>, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.table.get_mut(ticket) {
            change(entry);
        }
        match link.filter(|link| self.links[link.0].is_member()) {
            Some(link) => self.gather(now, ticket, link),
            None => self.route(now, ticket),
        }
    }

    /// Makes all operations temporarily avoid a node that is overloaded or draining.
    fn leave_alone(&mut self, now: Instant, ticket: OperationTicket, link: Option<LinkId>) {
        let Some((link, entry)) = link.zip(self.table.get(ticket)) else { return };
        let pause = match &entry.last_error {
            Some(AttemptError::Refused(failure)) if failure.code == ErrorCode::ShuttingDown => AVOID_DRAINING,
            Some(AttemptError::Refused(failure)) if failure.code == ErrorCode::Overloaded => {
                Duration::from_millis(failure.retry_after_ms.into()).min(AVOID_MAX)
            }
            _ => return,
        };
        let until = now + pause;
        self.links[link.0].avoid_until = Some(until);
        self.refresh_health(now, link);
        self.note(until);
    }

    /// Updates a node's health after its answer.
    fn record_answer(&mut self, now: Instant, call: &Call, header: &ReplyHeader, has_succeeded: bool) {
        let (link, target) = (call.link, &mut self.links[call.link.0]);
        let latency = (!call.traffic.is_remote()).then(|| now.saturating_duration_since(call.sent_at));
        // A node that fails quickly is not a fast node; one that fails slowly is a slow one.
        let observe = |average_micros: &mut f32| {
            if let Some(took) = latency.filter(|took| has_succeeded || took.as_secs_f32() * 1e6 > *average_micros) {
                *average_micros = average(*average_micros, took);
            }
        };
        if call.traffic == Traffic::Writes {
            observe(&mut target.write_latency_micros);
            let queue = &mut target.queues[call.traffic];
            queue.refill.note_call(now, latency.unwrap_or_default(), call.tickets.len(), queue.gathered.len());
        }
        target.call_answered(now, call.traffic);
        target.clock = (now, header.wall_ms);
        (target.paced, target.paced_until) = (Duration::from_millis(header.paced_ms.into()), now + PACED_FOR);
        self.note_distance(now, link, header.distance_ms);
        self.end_silence(now, link, latency);
        self.mark_dirty(link);
        self.close_if_unwanted(now, link);
        if let Some(health) = self.health_of(link) {
            health.load = header.load;
            if call.traffic.kind() == Kind::Read {
                observe(&mut health.latency_micros);
            }
        }
        if header.epoch > self.layout.epoch {
            self.effects.push(Effect::Refresh { link, epoch: header.epoch });
        }
    }
}

/// Whether a reply's type matches the request.
fn answers(entry: &Entry, reply: &Reply) -> bool {
    let is_stored = matches!(reply.outcome, Outcome::Stored { .. });
    let is_expected = match entry.submission.operation.action {
        Action::Get { .. } | Action::Touch { .. } => !is_stored,
        Action::Put { .. } | Action::PutIfAbsent { .. } | Action::Delete { .. } | Action::Update { .. } => is_stored,
        Action::Commit { .. } => is_stored,
        Action::Increment { .. } | Action::Step { .. } => matches!(reply.outcome, Outcome::Found { .. }),
    };
    is_expected || matches!(reply.outcome, Outcome::Failed(_))
}

/// Whether the values match the checksums that their writers computed.
fn has_sound_values(entry: &Entry, reply: &Reply) -> bool {
    let Action::Get { without_values: false } = entry.submission.operation.action else { return true };
    match &reply.outcome {
        Outcome::Found { siblings, .. } => siblings.iter().all(|sibling| value_hash(&sibling.value) == sibling.hash),
        Outcome::NotFound { .. } | Outcome::Stored { .. } | Outcome::Failed(_) => true,
    }
}

fn misunderstood() -> Failure {
    let message = "a node sent the wrong kind of reply for the operation";
    Failure { maybe_applied: true, ..Failure::new(ErrorCode::Internal, message) }
}

fn damaged() -> Failure {
    Failure::new(ErrorCode::Corrupt, "a node returned a value whose checksum does not match")
}
