//! A node's lifecycle: builds its components, and starts and stops their threads.
//!
//! Startup opens or creates the data directory, checks its layout against the configuration, adopts the owned
//! partitions and starts the workers. Shutdown rejects new requests, drains those in flight with a timeout, and closes
//! the connections and the store.

mod bucket_settings;
mod error;
mod joining;
mod migrate;
mod opening;
mod running;
mod stop;
mod view;
mod waiting;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use server::{
    gossip, maintenance,
    worker::{self, region_handle::Message},
};

pub use error::ServeError;
pub use running::{RunningNode, run};
pub use view::NodeView;

use self::stop::StartCancellation;

/// How often a draining node checks whether requests are still in flight.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state that each kind of thread shares.
struct Node {
    gossip: Arc<gossip::NodeParts>,
    maintenance: Arc<maintenance::NodeParts>,
    workers: Arc<worker::NodeParts>,
}

impl Node {
    /// Waits until no operation is in flight, for `deadlines.drain_ms` at most.
    async fn drained(&self) {
        let until = Instant::now() + Duration::from_millis(u64::from(self.workers.config.deadlines.drain_ms));
        loop {
            let in_flight = self.workers.operations_in_flight();
            if in_flight == 0 {
                for worker in 0..self.workers.counters.len() {
                    self.workers.worker_tasks.give(worker, worker::Driver::release_spare_copies).await;
                }
                // The workers stop next, and must have written the calls to their sockets by then.
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
                // Writes that are still queued after the deadline reach the other regions through anti-entropy.
                let _ = tokio::time::timeout_at(until.into(), self.workers.regions.ask(Message::Flush)).await;
                return;
            }
            if Instant::now() >= until {
                tracing::warn!(
                    target: "server::node",
                    in_flight,
                    "operations are still in flight after deadlines.drain_ms; shutting down without replying to them"
                );
                return;
            }
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}
