//! Connects a worker's coordinator to [`control::transactions`]: it spawns the tasks that the coordinator asks for, and
//! passes their steps back to it.

use std::{
    mem,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use control::{
    ClusterState,
    transactions::{self, Event, Host, Shared},
};
use dynamo::{
    command::Command,
    coordinator::TransactionWork,
    ident::StoreKey,
    layout::{Layout, NodeIndex, View},
    operation::{Action, ErrorCode, Failure, Operation, Reply, Step},
    reap::Filter,
    replica::ReplicaReply,
    tick::Tick,
    upgrade::Feature,
};
use tokio::{task::spawn_local, time::timeout_at};

use super::{CallOptions, Client, Driver, PendingCallId, Ticket, refusal};
use crate::{membership::unblocked, process::clock::wall_ms};

/// A worker, as the tasks of transactions see it.
#[derive(Clone)]
pub struct TransactionHost(pub Rc<Driver>);

/// A step that waits to be started together with others. Each is a call of its own, so that none waits for another.
pub(super) type QueuedStep = (PendingCallId, Command, CallOptions);

impl Driver {
    pub(super) fn spawn_transactions(self: &Rc<Self>, work: &mut Vec<TransactionWork>) {
        for work in work.drain(..) {
            let host = TransactionHost(Rc::clone(self));
            spawn_local(async move {
                if let Some((request, reply)) = transactions::execute(&host, work).await {
                    host.0.advance(|_, state, _| host.0.reply(state, Ticket(request.0), reply));
                }
            });
        }
    }

    /// Starts the queued steps in one turn of the event loop, so that they share commits and calls to peers.
    async fn start_steps(self: Rc<Self>) {
        self.catch_up();
        let mut for_others = Vec::new();
        self.advance(|now, state, effects| {
            for (call, command, terms) in mem::take(&mut state.steps) {
                let mut step = [Ok(command)];
                self.node.access.refuse_for_full_buckets(&mut step, &self.ring_snapshot(), &self.node.reaping);
                for_others.push((self.step_operations(now, state, effects, (call, 0), step, terms), terms));
            }
        });
        for_others.into_iter().for_each(|(writes, terms)| self.send_to_proposers(writes, terms));
    }
}

impl Host for TransactionHost {
    fn shared(&self) -> &Shared {
        &self.0.transactions
    }

    fn now(&self) -> Tick {
        self.0.now()
    }

    fn wall_ms(&self) -> u64 {
        wall_ms()
    }

    fn random(&self) -> u64 {
        getrandom::u64().expect("the store has drawn random numbers when it was opened")
    }

    fn layout(&self) -> Arc<Layout> {
        self.0.node.membership.layout()
    }

    fn me(&self) -> Option<NodeIndex> {
        self.0.node.membership.me()
    }

    fn decides(&self) -> bool {
        let membership = &self.0.node.membership;
        membership.regions.role().decides && membership.check_enabled(Feature::Transactions).is_ok()
    }

    async fn sleep(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        spawn_local(task);
    }

    async fn execute(&self, operation: Operation, deadline: Tick, is_unrouted: bool) -> Reply {
        let (driver, node) = (&self.0, &self.0.node);
        let clock = &node.membership.clock;
        if !clock.is_settled() && timeout_at(node.clock.instant_of(deadline).into(), clock.settled()).await.is_err() {
            let message = "this node is comparing its clock with those of its peers; nothing was done. Try again";
            return refusal(Failure::new(ErrorCode::Unavailable, message));
        }
        // Watches wait for the steps that can create a version.
        let is_watched = matches!(&operation.action, Action::Step { step, .. } if matches!(**step, Step::Resolve { commit: Some(_), .. }));
        let write_call = is_watched.then(|| node.writes_in_flight.begin_in(Some(operation.address.bucket.clone())));
        let terms = CallOptions { hops: 0, deadline, trace: None, is_unrouted, is_background: false };
        let results = {
            let state = &mut *driver.state.borrow_mut();
            let call = state.clients.begin(1, Client { write_call, ..Client::new(1, Instant::now(), true, None) });
            if state.steps.is_empty() {
                spawn_local(Rc::clone(driver).start_steps());
            }
            state.steps.push((call, operation.into(), terms));
            state.clients.results(call)
        };
        results.wait().await.and_then(|mut replies| replies.pop()).unwrap_or_else(|| {
            refusal(Failure::new(ErrorCode::ShuttingDown, "the node stopped before the step completed").after_another())
        })
    }

    async fn select(
        &self,
        filter: &Filter,
        after: Option<StoreKey>,
    ) -> Result<(Vec<StoreKey>, Option<StoreKey>), Failure> {
        let (store, filter) = (Arc::clone(&self.0.node.store), filter.clone());
        let page = unblocked(move || store.sweep(&View { prefix: 0, bits: 0, lo: 0, hi: 0 }, after, &filter)).await?;
        Ok((page.candidates.iter().map(|candidate| candidate.store_key).collect(), page.next))
    }

    fn record(&self, store_key: StoreKey) -> Option<Bytes> {
        if let ReplicaReply::Record(record) = self.0.node.store.snapshot().record(store_key) {
            Some(record)
        } else {
            None
        }
    }

    fn observe(&self, event: Event) {
        match event {
            Event::Restarted => self.0.counters.transactions_restarted.one(),
            Event::Recovered => self.0.counters.transactions_recovered.one(),
        }
    }
}
