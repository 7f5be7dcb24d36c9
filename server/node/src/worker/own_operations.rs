//! Executes operations that the node issues itself, on behalf of a caller whose rights and rate limits it has already
//! checked. They pass admission control and write throttling like those of any client.

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    command::Command,
    hlc,
    operation::{ErrorCode, Failure, Operation, Outcome, Reply},
    tick::Tick,
};
use tokio::time::sleep;

use super::{CallOptions, ConnectionQuota, Driver, Intake, local_writes::TrackedOperation, refusal};
use crate::process::clock::wall_ms;

/// The timeout of one attempt. Write throttling may use up part of it.
const ATTEMPT_TIMEOUT_MS: u32 = 2_000;

/// No retry starts after this long, so that the caller receives a failure before its own timeout.
const RETRY_FOR: Duration = Duration::from_secs(5);

const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub struct OwnOperations(Intake);

impl OwnOperations {
    pub fn new(driver: &Rc<Driver>) -> Self {
        let limit = Arc::clone(&driver.node.client_limit);
        let quota = ConnectionQuota::new(limit, Arc::clone(&driver.counters), usize::MAX, usize::MAX);
        Self(Intake { driver: Rc::clone(driver), quota, caller: None, is_for_clients: false })
    }

    /// Like `new`, for operations on behalf of a client. Draining the node waits for these.
    pub fn for_client(driver: &Rc<Driver>) -> Self {
        Self(Intake { is_for_clients: true, ..Self::new(driver).0 })
    }

    /// Executes a batch as background work. Returns each operation with its outcome, or the first lasting failure.
    pub async fn execute(&self, operations: Vec<Operation>) -> Result<Vec<(Operation, Outcome)>, Failure> {
        let check = |(operation, outcome)| match outcome {
            Outcome::Failed(failure) => Err(failure),
            outcome => Ok((operation, outcome)),
        };
        self.execute_each(operations, false).await.into_iter().map(check).collect()
    }

    /// Returns each operation with its outcome, in order. For `is_awaited`, see [`Self::attempt`].
    pub async fn execute_each(&self, operations: Vec<Operation>, is_awaited: bool) -> Vec<(Operation, Outcome)> {
        let (began, node) = (Instant::now(), &self.0.driver.node);
        node.membership.clock.settled().await;
        let (layout, now) = (node.membership.layout(), hlc::clock_of(wall_ms()));
        let track = |(position, operation): (u64, Operation)| {
            let is_strong = str::from_utf8(&operation.address.bucket).is_ok_and(|name| layout.is_strong(name));
            let mut tracked = node.write_ids.begin(operation, is_strong, now + position);
            tracked.position = position;
            tracked
        };
        let mut pending: Vec<TrackedOperation> = (0..).zip(operations).map(track).collect();
        let mut finished = Vec::with_capacity(pending.len());
        while !pending.is_empty() {
            let (now_ms, distance_ms) = (wall_ms(), self.0.driver.distance_ms());
            let operations: Vec<_> =
                pending.iter_mut().map(|tracked| tracked.command(&layout, now_ms, distance_ms, RETRY_FOR)).collect();
            let replies = self.attempt(operations, self.0.driver.deadline(ATTEMPT_TIMEOUT_MS), is_awaited).await;
            let mut retried = Vec::new();
            for (mut tracked, reply) in pending.into_iter().zip(replies) {
                if let Outcome::Failed(failure) = &reply.outcome
                    && (tracked.should_retry(failure) || is_transient(failure))
                    && began.elapsed() < RETRY_FOR
                {
                    retried.push(tracked);
                    continue;
                }
                finished.push((node.write_ids.finish(&tracked, reply).outcome, tracked));
            }
            pending = retried;
            if let Some(wait_ms) = pending.iter().map(|tracked| tracked.wait_ms(&layout, wall_ms())).max() {
                sleep(RETRY_PAUSE.max(Duration::from_millis(wait_ms))).await;
            }
        }
        finished.sort_by_key(|(_, tracked)| tracked.position);
        finished.into_iter().map(|(outcome, tracked)| (tracked.operation, outcome)).collect()
    }

    /// Executes a batch once, with the ids that it has. `is_awaited`: clients wait for it, so it is not paced, and goes to
    /// the owners that they would choose.
    pub async fn attempt(&self, operations: Vec<impl Into<Command>>, deadline: Tick, is_awaited: bool) -> Vec<Reply> {
        let (terms, count) = (
            CallOptions { hops: 0, deadline, trace: None, is_unrouted: is_awaited, is_background: !is_awaited },
            operations.len(),
        );
        let operations = operations.into_iter().map(|operation| Ok(operation.into())).collect();
        let mut replies = match self.0.begin(terms, count, |_| Ok(operations)) {
            Ok(begun) => begun.results.wait().await.unwrap_or_default(),
            Err(failure) => vec![refusal(failure); count],
        };
        replies.resize_with(count, || {
            let stopped = Failure::new(ErrorCode::ShuttingDown, "the node stopped before the operation completed");
            refusal(Failure { maybe_applied: true, ..stopped })
        });
        replies
    }
}

/// Whether the same operation is likely to succeed soon.
fn is_transient(failure: &Failure) -> bool {
    matches!(failure.code, ErrorCode::Overloaded | ErrorCode::StaleView | ErrorCode::QuorumTimeout)
        && failure.stale_stamp.is_none()
}
