//! Establishes the client's first connection to the cluster, and queues the calls that are made before it is ready.
//!
//! Until the client has fetched the cluster layout, a call waits at the [`Gate`] and starts a connection attempt,
//! unless one is in flight. If the attempt succeeds, the waiting operations are submitted in order and the gate stays
//! open permanently. If it fails, so do the waiting calls, and the next call starts another attempt. The engine handles
//! later reconnections.

use std::{
    collections::BTreeMap,
    mem,
    panic::AssertUnwindSafe,
    pin::pin,
    rc::Rc,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use dynamo::{ident::OpId, operation::Operation};
use futures_util::FutureExt;
use tokio::{
    sync::{Notify, oneshot},
    time::sleep_until,
};
use wire::Resolver;

use super::{Driver, Shared, complete, flush};
use crate::{Completer, Error, deadline};

#[derive(Default)]
pub(super) struct Gate {
    /// Whether the client has connected, so that calls need not wait. It is written only while `state` is locked.
    is_open: AtomicBool,
    state: Mutex<State>,
    /// Notified when a connection attempt is needed, a call has an earlier deadline, or the client is closing.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// The waiting calls by sequence number, which is their order of arrival.
    waiting: BTreeMap<u64, Waiting>,
    /// When the deadlines are checked next.
    due: Option<Instant>,
    is_connecting: bool,
    /// No more calls are accepted. A connection attempt in flight closes the client when it finishes.
    is_closing: bool,
    /// Maps each queued operation's sequence number, as its caller knows it, to the one that it was submitted with. In
    /// ascending order.
    renumbered: Vec<(u64, u64)>,
}

struct Waiting {
    deadline: Instant,
    call: Call,
}

enum Call {
    Operation { token: u64, completer: Arc<dyn Completer>, submit: Option<Submit> },
    Callback(Box<dyn FnOnce(Result<(), Error>) + Send>),
}

/// Submits a queued operation. It runs while the gate is locked, so it must neither call the application nor own a
/// handle of the client.
type Submit = Box<dyn FnOnce() -> Result<OpId, Error> + Send>;

impl Shared {
    /// Whether the client has fetched a layout from the cluster. Once true, it stays true.
    pub(crate) fn is_connected(&self) -> bool {
        self.gate.is_open.load(Ordering::Acquire)
    }

    /// Connects, unless the client is connected.
    pub(crate) async fn ready(&self, deadline: Instant) -> Result<(), Error> {
        if self.is_connected() {
            return Ok(());
        }
        let (sender, receiver) = oneshot::channel();
        self.when_connected(deadline, move |result| drop(sender.send(result)));
        receiver.await.unwrap_or_else(|_| Err(Error::closed()))
    }

    /// Like `ready`, with a callback, which is called once, usually on an I/O thread.
    pub(crate) fn when_connected(&self, deadline: Instant, then: impl FnOnce(Result<(), Error>) + Send + 'static) {
        match self.enter() {
            Ok(Some(state)) => _ = self.wait(state, Waiting { deadline, call: Call::Callback(Box::new(then)) }),
            other => then(other.map(drop)),
        }
    }

    /// Calls `submit` once the client is connected. The contract is that of [`Shared::submit`].
    pub(crate) fn submit_when_connected(
        &self,
        operation: Operation,
        deadline: Instant,
        token: u64,
        completer: Arc<dyn Completer>,
        submit: impl FnOnce(Operation, Arc<dyn Completer>) -> Result<OpId, Error> + Send + 'static,
    ) -> Result<OpId, Error> {
        self.check(&operation)?;
        let Some(state) = self.enter()? else { return submit(operation, completer) };
        let also = Arc::clone(&completer);
        let submit: Option<Submit> = Some(Box::new(move || submit(operation, also)));
        Ok(self.wait(state, Waiting { deadline, call: Call::Operation { token, completer, submit } }))
    }

    /// Called when an I/O thread is lost. Fails the waiting calls and closes the client, unless it is connected.
    pub(super) fn abandon(&self, error: &Error) {
        if !self.is_connected() {
            self.gate.lock().is_closing = true;
            self.end_attempt(error);
        }
    }

    /// Locks the gate if a call has to wait there.
    fn enter(&self) -> Result<Option<MutexGuard<'_, State>>, Error> {
        let state = self.gate.lock();
        if self.is_connected() {
            Ok(None)
        } else if state.is_closing {
            Err(Error::closed())
        } else if state.waiting.len() >= self.config.waiting_max {
            Err(self.overloaded())
        } else {
            Ok(Some(state))
        }
    }

    fn wait(&self, mut state: MutexGuard<'_, State>, waiting: Waiting) -> OpId {
        let id = self.next_id();
        let is_earliest = state.due.is_none_or(|due| waiting.deadline < due);
        if is_earliest {
            state.due = Some(waiting.deadline);
        }
        state.is_connecting = true;
        state.waiting.insert(id.sequence, waiting);
        drop(state);
        if is_earliest {
            self.gate.changed.notify_one();
            // This starts the I/O threads.
            self.queues[0].wake();
        }
        id
    }

    /// Submits the waiting operations. New ones block on the lock meanwhile, so they can't overtake.
    pub(super) fn open_gate(&self) {
        let mut state = self.gate.lock();
        let mut waiting = mem::take(&mut state.waiting);
        let mut results = Vec::with_capacity(waiting.len());
        for (sequence, Waiting { call, .. }) in &mut waiting {
            results.push(match call {
                Call::Operation { submit, .. } => submit
                    .take()
                    .map_or(Ok(()), |submit| submit().map(|id| state.renumbered.push((*sequence, id.sequence)))),
                Call::Callback(_) => Ok(()),
            });
        }
        state.is_connecting = false;
        if state.is_closing {
            self.close_now();
        }
        self.gate.is_open.store(true, Ordering::Release);
        drop(state);
        waiting.into_values().zip(results).for_each(|(waiting, result)| waiting.call.end(result));
    }

    fn end_attempt(&self, error: &Error) {
        let mut state = self.gate.lock();
        (state.is_connecting, state.due) = (false, None);
        let (waiting, is_closing) = (mem::take(&mut state.waiting), state.is_closing);
        drop(state);
        waiting.into_values().for_each(|waiting| waiting.call.end(Err(error.clone())));
        if is_closing {
            self.close_now();
        }
    }
}

impl Gate {
    /// Stops accepting calls. Returns false if a connection attempt is in flight, which then closes the client.
    pub(super) fn close(&self) -> bool {
        let mut state = self.lock();
        state.is_closing = true;
        self.changed.notify_one();
        !state.is_connecting
    }

    /// Cancels a waiting operation. For any other, returns the number by which the engine knows it.
    pub(super) fn cancel(&self, sequence: u64) -> Option<u64> {
        let mut state = self.lock();
        if self.is_open.load(Ordering::Acquire) {
            let at = state.renumbered.binary_search_by_key(&sequence, |(given, _)| *given);
            return Some(at.map_or(sequence, |at| state.renumbered[at].1));
        }
        let cancelled = state.waiting.remove(&sequence);
        drop(state);
        // Its completer may own the last handle, which closes the gate.
        drop(cancelled);
        None
    }

    /// Fails the calls whose deadlines have passed, and returns the next deadline.
    fn expire(&self, resolver: &Resolver) -> Option<Instant> {
        let (mut state, now) = (self.lock(), Instant::now());
        let late = state.waiting.iter().filter(|(_, waiting)| waiting.deadline <= now);
        let late: Vec<u64> = late.map(|(sequence, _)| *sequence).collect();
        let expired: Vec<Waiting> = late.iter().filter_map(|sequence| state.waiting.remove(sequence)).collect();
        state.due = state.waiting.values().map(|waiting| waiting.deadline).min();
        let due = state.due;
        drop(state);
        let cause = match resolver.any_problem() {
            Some(problem) => format!("Cause: {problem}"),
            None => "Check that a node is running and that the address is correct".to_owned(),
        };
        let error = Error::timeout(format!(
            "the call timed out while the client was still connecting to the cluster; nothing was sent. {cause}"
        ));
        expired.into_iter().for_each(|waiting| waiting.call.end(Err(error.clone())));
        due
    }

    /// Whether the client is closing, and none of the waiting operations is still wanted.
    fn is_deserted(&self) -> bool {
        let state = self.lock();
        if !state.is_closing {
            return false;
        }
        let operation = |waiting: &Waiting| match &waiting.call {
            Call::Operation { token, completer, .. } => Some((*token, Arc::clone(completer))),
            Call::Callback(_) => None,
        };
        let operations: Vec<_> = state.waiting.values().filter_map(operation).collect();
        drop(state);
        !operations.iter().any(|(token, completer)| completer.is_wanted(*token))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Call {
    /// After a success, the engine delivers the result of an operation.
    fn end(self, result: Result<(), Error>) {
        match (self, result) {
            (Self::Callback(then), result) => then(result),
            (Self::Operation { token, completer, .. }, Err(error)) if completer.is_wanted(token) => {
                complete(&*completer, token, Err(error));
                flush(Some(completer));
            }
            (Self::Operation { .. }, _) => {}
        }
    }
}

impl Driver {
    /// Makes a connection attempt whenever calls are waiting, until one succeeds.
    pub(super) async fn connect_on_demand(self: Rc<Self>) {
        let shared = &self.shared;
        while !shared.is_connected() {
            if !shared.gate.lock().is_connecting {
                shared.gate.changed.notified().await;
                continue;
            }
            match AssertUnwindSafe(self.attempt()).catch_unwind().await {
                Ok(Ok(())) => shared.open_gate(),
                Ok(Err(error)) => shared.end_attempt(&error),
                Err(_) => {
                    shared.end_attempt(&Error::internal("the client panicked while connecting; nothing was sent"))
                }
            }
        }
    }

    /// An attempt continues after its callers have timed out, so that short timeouts do not prevent connecting.
    async fn attempt(self: &Rc<Self>) -> Result<(), Error> {
        let shared = &self.shared;
        shared.config.load()?;
        let mut finding = pin!(shared.find_first_region());
        let (position, found) = loop {
            let due = shared.gate.expire(&shared.config.resolver).unwrap_or_else(|| deadline::after(Duration::MAX));
            if shared.gate.is_deserted() {
                return Err(Error::closed());
            }
            tokio::select! {
                found = &mut finding => break found?,
                () = sleep_until(due.into()) => {}
                () = shared.gate.changed.notified() => {}
            }
        };
        let (node, distance_ms) = (found.node, found.distance_ms);
        shared.enter_region(position, found);
        self.follow_regions();
        self.input(|engine, now| {
            engine.follow_layouts(&self.shared, now);
            // Otherwise the first write would connect to a distant coordinator, with a timeout meant for a close one.
            if let Some(link) = engine.find(node) {
                engine.note_distance(now, link, distance_ms);
            }
        });
        Ok(())
    }
}
