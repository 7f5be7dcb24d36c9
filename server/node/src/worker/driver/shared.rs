//! Offloads large batches of reads to idle workers while this one is busy ([`crate::worker::sharing`]). This worker
//! still admits and authorizes them, and sends their replies.

use std::{rc::Rc, sync::Arc, time::Instant};

use dynamo::{
    command::Command,
    operation::{Action, Failure, Reply},
};
use tokio::{sync::oneshot, task::spawn_local};

use super::{Admitted, CallOptions, Driver, Results};
use crate::{access::Identity, worker::sharing::SHARED_READS_MIN};

type Operations = Vec<Result<Command, Failure>>;

impl Driver {
    /// Starts a client's operations, at least one, here or at another worker, and returns their replies now or later. An operation that could
    /// not be decoded already has its reply.
    pub fn execute(
        self: &Rc<Self>,
        operations: Operations,
        terms: CallOptions,
        admitted: Admitted,
        identity: Option<Arc<Identity>>,
    ) -> Results<Reply> {
        let began = Instant::now();
        let tick = self.node.clock.tick_of(began);
        self.node.last_calls.note(self.number, tick);
        if self.node.access.awaits_eviction(&operations, &self.node.reaping) {
            return self.execute_after_eviction(operations, terms, admitted, identity);
        }
        let is_read = |operation: &Command| matches!(operation.action, Action::Get { .. });
        if operations.len() < SHARED_READS_MIN || !operations.iter().flatten().all(is_read) {
            return self.execute_here(operations, terms, began, Some(admitted), identity);
        }
        if let Some(helper) = self.sharing.helper(&self.node.last_calls, began, tick) {
            let (answer, answered) = oneshot::channel();
            let driver = Rc::clone(self);
            spawn_local(async move {
                let replies = driver.hand_over(helper, operations, terms, began, identity).await;
                driver.sharing.ended();
                drop(admitted);
                // The caller may have disconnected.
                let _ = replies.map(|replies| answer.send(replies));
            });
            return Results::Later(answered);
        }
        let results = self.execute_here(operations, terms, began, Some(admitted), identity);
        self.sharing.note_reads(began, Instant::now());
        results
    }

    /// Executes reads on another worker. Returns `None` if the node has stopped.
    async fn hand_over(
        &self,
        helper: usize,
        operations: Operations,
        terms: CallOptions,
        began: Instant,
        identity: Option<Arc<Identity>>,
    ) -> Option<Vec<Reply>> {
        self.counters.reads_shared.add(operations.len() as u64);
        let (answer, answered) = oneshot::channel();
        let start =
            move |other: &Rc<Self>| drop(answer.send(other.execute_here(operations, terms, began, None, identity)));
        self.node.worker_tasks.give(helper, start).await;
        answered.await.ok()?.wait().await
    }
}
