//! Delays operations while this node is unsure of the time, and is comparing its clock with those of its peers.

use std::rc::Rc;

use dynamo::{
    cluster_time,
    command::Command,
    operation::{ErrorCode, Failure},
};
use tokio::{task::spawn_local, time::timeout_at};

use super::{CallOptions, Driver, PendingCallId};

impl Driver {
    /// Returns true if the node trusts its clock, so that a call can start now. First compares the clock with the
    /// timestamps in the call's writes, which may be the first sign that this machine was paused.
    pub(super) fn knows_time(&self, operations: &[Result<Command, Failure>], budget_ms: u64) -> bool {
        let clock = &self.node.membership.clock;
        let sent_ms = operations.iter().flatten().map(|command| cluster_time::sent_ms(command, budget_ms)).max();
        clock.compare(sent_ms.unwrap_or(0));
        clock.is_settled()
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
            if timeout_at(deadline.into(), driver.node.membership.clock.settled()).await.is_ok() {
                return driver.start_in_parts(call, operations, terms);
            }
            let message = "this node is comparing its clock with those of its peers; nothing was done. Try again";
            let refuse = |_| Err(Failure::new(ErrorCode::Unavailable, message));
            driver.start(call, 0, operations.into_iter().map(|operation| operation.and_then(refuse)), terms);
        });
    }
}
