//! The maintenance thread of a node, which does background repair. It executes what [`dynamo::maintenance`] schedules
//! (hinted handoff, anti-entropy, rebalancing, and rebuilding corrupt records), runs the scrub, and follows ring
//! changes. See `docs/design/repair.md` and `docs/design/membership.md`.
//!
//! It has its own runtime, its own connections to the other nodes and its own queues to the store, so a client's
//! request never queues behind its work. It slows down when client latency rises ([`throttle`]). Workers reach it only
//! through its [`MaintenanceHandle`], which never blocks them.

mod driver;
mod handle;
mod latency;
mod links;
mod local;
mod reading;
mod report;
mod scrub;
mod throttle;

use std::{rc::Rc, sync::Arc, thread};

use store::Store;

use crate::peer::connecting::FindConnection;

pub use self::{
    handle::MaintenanceHandle,
    latency::{Distribution, LatencyHistogram},
    reading::read_all,
};

pub(crate) use self::reading::{prefetch, read_prefetched, read_warm};

use control::state::reaping::ReapState;

use self::driver::Driver;
use crate::{
    access::Access,
    config::Config,
    membership::Membership,
    peer::Connector,
    process::{clock::Clock, lifecycle::Lifecycle},
};

/// The parts of the node that maintenance works with.
pub struct NodeParts {
    pub config: Arc<Config>,
    pub store: Arc<Store>,
    pub clock: Clock,
    pub lifecycle: Arc<Lifecycle>,
    pub membership: Arc<Membership>,
    pub connector: Arc<Connector>,
    /// The users and their rights.
    pub access: Arc<Access>,
    /// How the other threads reach the maintenance thread.
    pub maintenance: Arc<MaintenanceHandle>,
    pub reaping: Arc<ReapState>,
    /// Latencies of clients' calls and of the replica requests that they cause, by worker.
    pub client_latencies: Arc<[LatencyHistogram]>,
}

/// Stops the node if a background thread panics: its replicas would fall behind or its disk fill up unnoticed.
pub struct StopOnPanic(pub Arc<Lifecycle>);

impl Drop for StopOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            tracing::error!("the maintenance thread panicked; shutting down. Please report this with the log");
            self.0.failed();
        }
    }
}

/// Starts the repair tasks on this thread. They never end; work that is cancelled is found again after a restart.
pub fn start(node: Arc<NodeParts>) -> (tokio::task::JoinSet<()>, FindConnection) {
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn_local(Arc::clone(&node.membership).sample_clocks());
    let driver = Driver::new(node);
    tasks.spawn_local(Rc::clone(&driver).complete_writes());
    tasks.spawn_local(Rc::clone(&driver).listen());
    tasks.spawn_local(Rc::clone(&driver).reconnect_to_alive_peers());
    tasks.spawn_local(Rc::clone(&driver).watch_deadlines());
    tasks.spawn_local(throttle::control_rate(Rc::clone(&driver)));
    tasks.spawn_local(throttle::control_share(Rc::clone(&driver)));
    tasks.spawn_local(scrub::keep(Rc::clone(&driver)));
    tasks.spawn_local(Rc::clone(&driver).follow_ring());
    tasks.spawn_local(Rc::clone(&driver).follow_views());
    (tasks, driver.open_connections())
}
