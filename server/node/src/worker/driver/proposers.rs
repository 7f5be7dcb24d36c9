//! Routes all writes to a strong (linearizable) key to one worker, its Paxos proposer, whichever connection they arrive
//! on. Two workers would preempt each other's ballots like two nodes, and could not share a Paxos round or a lock's
//! wait queue. A write is still admitted, counted and answered by the worker that received it.

use std::{collections::BTreeMap, rc::Rc, time::Instant};

use dynamo::{
    command::Command,
    coordinator::stale_stamp,
    hlc,
    layout::Layout,
    operation::{ErrorCode, Failure, Operation, StaleStamp},
};
use tokio::{sync::oneshot, task::spawn_local};

use super::{CallOptions, Client, Driver, Results, Ticket};
use crate::process::clock::wall_ms;

/// Writes for other workers, by worker.
pub(super) type ForOthers = BTreeMap<usize, (Vec<Ticket>, Vec<Command>)>;

impl Driver {
    /// Returns the worker that must execute an operation, or `None` if this one can.
    pub(super) fn other_proposer(&self, operation: &Operation, layout: &Layout) -> Option<usize> {
        let (workers, key) = (self.node.counters.len(), &operation.address.store_key.0);
        let worker = usize::from(u16::from_le_bytes([key[30], key[31]])) % workers;
        (worker != self.number && is_strong_write(operation, layout)).then_some(worker)
    }

    /// Sends writes to their proposer workers, and delivers the replies.
    pub(super) fn send_to_proposers(self: &Rc<Self>, writes: ForOthers, terms: CallOptions) {
        for (worker, (tickets, operations)) in writes {
            let driver = Rc::clone(self);
            spawn_local(async move {
                let (answer, answered) = oneshot::channel();
                let propose = move |other: &Rc<Self>| drop(answer.send(other.propose_for_other(operations, terms)));
                driver.node.worker_tasks.give(worker, propose).await;
                // Missing replies mean that the node has stopped.
                let replies = match answered.await {
                    Ok(results) => results.wait().await.unwrap_or_default(),
                    Err(_) => Vec::new(),
                };
                driver.advance(|_, state, _| {
                    tickets.into_iter().zip(replies).for_each(|(ticket, reply)| driver.reply(state, ticket, reply));
                });
            });
        }
    }

    fn propose_for_other(self: &Rc<Self>, operations: Vec<Command>, terms: CallOptions) -> Results<super::Reply> {
        self.catch_up();
        let operations: Vec<_> = operations.into_iter().map(Ok).collect();
        let client = Client::new(operations.len(), Instant::now(), true, self.span(&operations, terms));
        let call = self.state.borrow_mut().clients.begin(operations.len(), client);
        self.start(call, 0, operations, terms);
        self.state.borrow_mut().clients.results(call)
    }

    /// Rejects writes that a client sent as strong writes, according to a ring layout that this node does not have yet.
    /// This node would apply them under the bucket's previous conflict rule.
    pub(crate) fn refuse_unknown_strong(&self, operations: &mut [Result<Command, Failure>], client_epoch: u64) {
        let known = self.ring_snapshot();
        if client_epoch <= known.ring.epoch() {
            return;
        }
        for operation in operations {
            if let Ok(write) = operation.as_deref()
                && let Some(op_id) = write.action.op_id()
                && op_id.is_stamped()
                && (!is_strong_write(write, known.layout())
                    || write.action.parts().iter().any(|part| !known.layout().is_strong(part.address.name().bucket)))
            {
                let message =
                    "this node does not know yet that the bucket is strong; nothing was done. Try another node";
                *operation = Err(Failure::new(ErrorCode::StaleView, message));
            }
        }
    }

    /// Refuses the writes that a client would have stamped if its layout had shown their bucket as strong.
    pub(crate) fn ask_for_stamps(&self, operations: &mut [Result<Command, Failure>], client_epoch: u64) {
        let known = self.ring_snapshot();
        if client_epoch >= known.ring.epoch() {
            return;
        }
        for operation in operations {
            if let Ok(write) = operation.as_deref()
                && let Some(op_id) = write.action.op_id()
                && !op_id.is_stamped()
                && is_strong_write(write, known.layout())
            {
                *operation = Err(stale_stamp(StaleStamp { now: hlc::clock_of(wall_ms()), least: 0 }));
            }
        }
    }
}

fn is_strong_write(operation: &Operation, layout: &Layout) -> bool {
    operation.action.is_write()
        && (!layout.buckets.is_empty() || operation.address.is_reserved())
        && str::from_utf8(&operation.address.bucket).is_ok_and(|name| layout.is_strong(name))
}
