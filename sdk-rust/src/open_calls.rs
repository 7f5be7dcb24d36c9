//! A registry of the client's pending calls that consist of several operations. It ensures that each completes only
//! once, and lets it be canceled by its number. Single operations are not registered here, because the engine tracks
//! them.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use tokio::sync::Notify;

use crate::Error;

/// The pending calls of a client, by number.
#[derive(Default)]
pub(crate) struct OpenCalls(Mutex<HashMap<u64, Arc<OpenCall>>>);

/// A call whose result was not delivered yet.
#[derive(Default)]
pub(crate) struct OpenCall {
    withdrawn: AtomicBool,
    notify: Notify,
}

impl OpenCalls {
    /// Registers a call, unless `calls_max` others are pending.
    pub(crate) fn begin(&self, call: u64, calls_max: usize) -> Result<Arc<OpenCall>, Error> {
        let mut calls = self.lock();
        if calls.len() >= calls_max {
            let message = format!("{} calls are already waiting in this client; nothing was sent", calls.len());
            return Err(Error::overloaded(message));
        }
        let open = Arc::new(OpenCall::default());
        calls.insert(call, Arc::clone(&open));
        Ok(open)
    }

    /// Completes a call. Returns false if it has already completed or was canceled, in which case its result is not
    /// wanted.
    pub(crate) fn end(&self, call: u64) -> bool {
        self.lock().remove(&call).is_some()
    }

    /// Cancels a call without delivering a result. Returns false if the call is not registered here.
    pub(crate) fn withdraw(&self, call: u64) -> bool {
        let Some(open) = self.lock().remove(&call) else { return false };
        open.withdrawn.store(true, Ordering::Release);
        open.notify.notify_one();
        true
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Arc<OpenCall>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OpenCall {
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.withdrawn.load(Ordering::Acquire)
    }

    /// Resolves when the call is canceled.
    pub(crate) async fn withdrawn(&self) {
        self.notify.notified().await;
    }
}
