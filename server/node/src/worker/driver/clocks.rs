//! Delays operations while this node is unsure of the time, and is comparing its clock with those of its peers. While
//! the time is disputed ([`dynamo::cluster_time`]), executes only those whose results are the same by both clocks.

use std::{rc::Rc, time::Instant};

use dynamo::{
    cluster_time,
    command::Command,
    hlc,
    operation::{Action, Consistency, ErrorCode, Failure, Operation, Outcome, Reply},
};
use schema::convert::BATCH_OPERATIONS_MAX;
use tokio::{task::spawn_local, time::timeout_at};

use super::{CallOptions, Client, Driver, PendingCallId};
use crate::{membership::cluster_clock::disputed, process::clock::wall_ms};

impl Driver {
    /// Returns true if the node trusts its clock, so that a call can start now. First compares the clock with the
    /// timestamps in the call's writes, which may be the first sign that this machine was paused.
    pub(super) fn knows_time(&self, operations: &[Result<Command, Failure>], budget_ms: u64) -> bool {
        let clock = &self.node.membership.clock;
        let sent_ms = operations.iter().flatten().map(|command| cluster_time::sent_ms(command, budget_ms)).max();
        clock.compare(sent_ms.unwrap_or(0));
        clock.is_settled() && clock.dispute_ms().is_none()
    }

    /// Whether the node has turned out to be behind since it read the time `read_ms`, or is still unsure at the deadline.
    /// Its peers' replies are the first sign of that if no client has told it the time.
    pub(crate) async fn was_behind(&self, (read_at, read_ms): (Instant, u64), deadline: Instant) -> bool {
        timeout_at(deadline.into(), self.node.membership.clock.settled()).await.is_err()
            || cluster_time::is_suspicious(wall_ms(), read_ms + read_at.elapsed().as_millis() as u64)
    }

    /// Starts a call once the clock comparison has finished, or rejects it at its deadline.
    pub(super) fn start_when_settled(
        self: &Rc<Self>,
        call: PendingCallId,
        operations: Vec<Result<Command, Failure>>,
        terms: CallOptions,
    ) {
        let (driver, deadline) = (Rc::clone(self), self.node.clock.instant_of(terms.deadline));
        spawn_local(async move {
            let clock = &driver.node.membership.clock;
            if timeout_at(deadline.into(), clock.settled()).await.is_ok() {
                let Some(dispute_ms) = clock.dispute_ms() else {
                    return driver.start_in_parts(call, operations, terms);
                };
                let replies = driver.execute_in_dispute(operations, terms, dispute_ms).await;
                return driver.advance(|_, state, _| {
                    replies.into_iter().enumerate().for_each(|(at, reply)| driver.reply(state, call.ticket(at), reply));
                });
            }
            let message = "this node is comparing its clock with those of its peers; nothing was done. Try again";
            let refuse = |_| Err(Failure::new(ErrorCode::Unavailable, message));
            driver.start(call, 0, operations.into_iter().map(|operation| operation.and_then(refuse)), terms);
        });
    }

    /// Refuses writes that set a TTL. A write that depends on its key's value is refused if a get of the key is.
    async fn execute_in_dispute(
        self: &Rc<Self>,
        mut operations: Vec<Result<Command, Failure>>,
        terms: CallOptions,
        dispute_ms: u64,
    ) -> Vec<Reply> {
        let (mut positions, mut gets) = (Vec::new(), Vec::new());
        for (at, operation) in operations.iter_mut().enumerate() {
            let Ok(command) = operation else { continue };
            if sets_ttl(&command.action) {
                *operation = Err(disputed(dispute_ms));
                continue;
            }
            // A step must not wait for a get, which may be waiting for its transaction.
            let parts = if matches!(command.action, Action::Commit { .. }) { command.action.parts() } else { &[] };
            let own = command.action.is_conditional().then_some(&command.address);
            for address in own.into_iter().chain(parts.iter().map(|part| &part.address)).cloned() {
                let action = Action::Get { without_values: true };
                gets.push(Ok(Operation { address, consistency: Consistency::default(), action }.into()));
                positions.push(at);
            }
        }
        for (positions, gets) in positions.chunks(BATCH_OPERATIONS_MAX).zip(gets.chunks(BATCH_OPERATIONS_MAX)) {
            for (at, reply) in positions.iter().zip(self.execute_by_both_clocks(gets.to_vec(), terms, dispute_ms).await)
            {
                if let Outcome::Failed(failure) = reply.outcome {
                    operations[*at] = Err(failure);
                }
            }
        }
        self.execute_by_both_clocks(operations, terms, dispute_ms).await
    }

    /// Executes operations by the earlier clock, and fails the gets that find a value that the later one has expired.
    async fn execute_by_both_clocks(
        self: &Rc<Self>,
        operations: Vec<Result<Command, Failure>>,
        terms: CallOptions,
        dispute_ms: u64,
    ) -> Vec<Reply> {
        let later = hlc::clock_of(wall_ms().saturating_add(dispute_ms));
        let is_get = |operation: &Result<Command, _>| operation.as_ref().is_ok_and(|it| !it.action.is_write());
        let gets: Vec<bool> = operations.iter().map(is_get).collect();
        let client = Client::new(operations.len(), Instant::now(), terms.hops > 0, None);
        let call = self.state.borrow_mut().clients.begin(operations.len(), client);
        self.start_in_parts(call, operations, terms);
        let results = self.state.borrow_mut().clients.results(call);
        // Missing replies mean that the node has stopped.
        let mut replies = results.wait().await.unwrap_or_default();
        for (reply, is_get) in replies.iter_mut().zip(gets) {
            if let Outcome::Found { siblings, .. } = &reply.outcome
                && is_get
                && siblings.iter().any(|sibling| (1..=later).contains(&sibling.expires))
            {
                reply.outcome = Outcome::Failed(disputed(dispute_ms));
            }
        }
        replies
    }
}

pub(crate) fn sets_ttl(action: &Action) -> bool {
    match action {
        Action::Get { .. } | Action::Delete { .. } => false,
        Action::Commit { .. } | Action::Step { .. } => {
            action.parts().iter().any(|part| sets_ttl(&part.as_operation().action))
        }
        Action::Put { ttl_ms, .. }
        | Action::PutIfAbsent { ttl_ms, .. }
        | Action::Increment { ttl_ms, .. }
        | Action::Update { ttl_ms, .. }
        | Action::Touch { ttl_ms, .. } => (1..hlc::NEVER_FROM).contains(ttl_ms),
    }
}
