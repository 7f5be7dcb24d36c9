//! Executes the coordinator's reads of this node's replica. A read that would block on the disk is retried after a
//! prefetch. In both cases, the worker reads the record and passes it to the coordinator in one step, so a result can't
//! become outdated in between through a write or a change of owners.

use std::{
    rc::Rc,
    time::{Instant, SystemTime},
};

use dynamo::{
    coordinator::{CallId, Effect, Input},
    replica::{Refusal, ReplicaRequest},
    tick::Tick,
};
use tokio::task::spawn_local;

use super::{Driver, State, slow::NOTED_FROM};
use crate::{
    maintenance::{read_prefetched, read_warm},
    membership::catch_up,
    peer::LinkOwner,
};

type Reads = Vec<(CallId, ReplicaRequest)>;

impl Driver {
    /// Executes the queued reads. All records that are in memory are read from one snapshot.
    pub(super) fn read(self: &Rc<Self>, now: Tick, state: &mut State, following: &mut Vec<Effect>) {
        let State { coordinator, reads: (_, operations), hint_reads, results, .. } = state;
        for (call, ReplicaRequest { view, store_key, .. }) in hint_reads.drain(..) {
            let result = self.node.store.hints().read(&view, &store_key);
            coordinator.step(now, Input::LocalRead { call, result }, following);
        }
        if operations.is_empty() {
            return;
        }
        let (began, since) = (self.trace_start(), Instant::now());
        read_warm(&self.node.store, &self.node.maintenance, operations, results);
        if since.elapsed() > NOTED_FROM {
            for at in 0..state.reads.0.len() {
                if !store::is_deferred(&state.results[at]) {
                    self.note_answer(state, state.reads.0[at], None);
                }
            }
        }
        if let Some(began) = began {
            let answered = state.reads.0.iter().zip(&state.results).filter(|(_, result)| !store::is_deferred(result));
            let calls: Vec<CallId> = answered.map(|(call, _)| *call).collect();
            self.trace_reads(state, &calls, began);
        }
        let State { coordinator, reads: (calls, operations), results, .. } = state;
        let (mut behind, mut cold) = (Vec::new(), Vec::new());
        for ((call, operation), result) in calls.drain(..).zip(operations.drain(..)).zip(results.drain(..)) {
            if store::is_deferred(&result) {
                cold.push((call, operation));
            } else if catch_up::needs_catch_up(&self.node.membership, &operation, &result) {
                behind.push((call, operation));
            } else {
                coordinator.step(now, Input::LocalRead { call, result }, following);
            }
        }
        if !behind.is_empty() {
            spawn_local(Rc::clone(self).read_after_catch_up(behind));
        }
        if !cold.is_empty() {
            spawn_local(Rc::clone(self).read_after_prefetch(cold));
        }
    }

    /// Executes reads that assume a newer set of owners (view) than this node's, after their partitions have adopted
    /// it.
    async fn read_after_catch_up(self: Rc<Self>, behind: Reads) {
        for (_, operation) in &behind {
            if let Err(Refusal::Behind(_)) = self.node.store.check(&operation.view, &operation.store_key)
                && let Err(failure) = catch_up::adopt_view(&self.node.membership, operation.view).await
            {
                let (view, why) = (operation.view, failure.message);
                tracing::debug!(?view, %why, "this node could not catch up with a view");
            }
        }
        self.read_after_prefetch(behind).await;
    }

    async fn read_after_prefetch(self: Rc<Self>, reads: Reads) {
        let (calls, operations): (Vec<CallId>, Vec<ReplicaRequest>) = reads.into_iter().unzip();
        let began = self.trace_start();
        let results = read_prefetched(&self.node.store, &self.node.maintenance, &operations).await;
        self.advance(|now, state, effects| {
            if let Some(began) = began {
                self.trace_reads(state, &calls, began);
            }
            for (call, result) in calls.into_iter().zip(results) {
                self.note_answer(state, call, None);
                state.coordinator.step(now, Input::LocalRead { call, result }, effects);
            }
        });
    }

    fn trace_start(&self) -> Option<SystemTime> {
        self.connector().traces.is_on().then(SystemTime::now)
    }
}
