//! Limits on HTTP/2 requests in flight on a node. Each costs memory before it has a response, and a connection carries hundreds.
//! HTTP/1.1 has one request per connection, so `admission.connections_max` bounds it.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::problem::Problem;

/// Request classes with separate limits, so that watches can't starve reads or health checks.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Key,
    WatchOrList,
    Other,
}

pub(super) struct Slots {
    by_kind: [Arc<Semaphore>; 3],
    /// Maximum number of concurrent streams per connection. Beyond that, a client waits or opens another connection.
    pub(super) streams_max: u32,
}

impl Slots {
    pub(super) fn new(operations_max: usize, connections_max: usize) -> Self {
        let semaphore = |slots: usize| Arc::new(Semaphore::new(slots.min(Semaphore::MAX_PERMITS)));
        // Browsers and proxies use 256 at most. A small node allows fewer, because even a refusal takes memory until it is read.
        let streams_max = (operations_max / 256).clamp(64, 256) as u32;
        Self { by_kind: [operations_max, connections_max, connections_max].map(semaphore), streams_max }
    }

    pub(super) fn take(&self, kind: Kind) -> Result<OwnedSemaphorePermit, Problem> {
        Arc::clone(&self.by_kind[kind as usize]).try_acquire_owned().map_err(|_| {
            Problem::overloaded(
                "this node has too many requests of this kind in flight; nothing was done. Back off and try again",
            )
        })
    }
}
