//! The maintenance thread of a node: it carries out what [`dynamo::maintenance`] decides (hinted handoff, sync, rebalance, rebuild), runs the
//! scrub, and follows changes of the ring. See "Sync" and "Rebalancing" in `docs/concepts/protocol.md`.
//!
//! It has its own runtime, its own connections to the other nodes and its own queues to the store, so its work never waits in front of a
//! client's request. Its speed depends on the latency of clients' calls ([`throttle`]). Workers reach it only through its
//! [`MaintenanceHandle`], which never blocks them.

mod driver;
mod handle;
mod latency;
mod links;
mod local;
mod reading;
mod report;
mod scrub;
mod spread;
mod throttle;

use std::{io, rc::Rc, sync::Arc, thread};

use store::Store;
use tokio::runtime;

pub(crate) use self::{
    handle::MaintenanceHandle,
    latency::{Distribution, LatencyHistogram},
    reading::read_all,
};
pub(crate) use spread::compare_users;

use self::driver::Driver;
use crate::{
    access::Access,
    clock::Clock,
    config::Config,
    lifecycle::{Lifecycle, NodePhase},
    membership::{Membership, autopilot, decommission, layout_fetcher, own_changes, secrets},
    peer::{Connector, RingClient, discovery},
    reap_state::ReapState,
};

/// The parts of the node that maintenance works with.
pub(crate) struct NodeParts {
    pub(crate) config: Arc<Config>,
    pub(crate) store: Arc<Store>,
    pub(crate) clock: Clock,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) connector: Arc<Connector>,
    /// The users and their rights.
    pub(crate) access: Arc<Access>,
    /// How the other threads reach the maintenance thread.
    pub(crate) maintenance: Arc<MaintenanceHandle>,
    pub(crate) reaping: Arc<ReapState>,
    /// Latencies of clients' calls, by worker.
    pub(crate) client_latencies: Arc<[LatencyHistogram]>,
}

#[derive(Debug)]
pub(crate) struct Thread(thread::JoinHandle<()>);

impl Thread {
    /// Starts the thread. It ends when the node drains; unfinished work is found again after the next start.
    pub(crate) fn start(node: Arc<NodeParts>) -> io::Result<Self> {
        let body = move || {
            let lifecycle = TellWhenPanicking(Arc::clone(&node.lifecycle));
            let runtime =
                runtime::Builder::new_current_thread().enable_all().build_local(runtime::LocalOptions::default());
            match runtime {
                Ok(runtime) => runtime.block_on(serve(node)),
                Err(error) => {
                    tracing::error!(%error, "cannot start the maintenance thread; shutting down");
                    lifecycle.0.failed();
                }
            }
        };
        thread::Builder::new().name("maintenance".to_owned()).spawn(body).map(Self)
    }

    /// Waits until the thread has ended; an error says that it panicked.
    pub(crate) fn join(self) -> Result<(), ()> {
        self.0.join().map_err(drop)
    }
}

/// Stops the node if a background thread panics: its replicas would fall behind or its disk fill up unnoticed.
pub(crate) struct TellWhenPanicking(pub(crate) Arc<Lifecycle>);

impl Drop for TellWhenPanicking {
    fn drop(&mut self) {
        if thread::panicking() {
            tracing::error!("the maintenance thread panicked; shutting down. Please report this with the log");
            self.0.failed();
        }
    }
}

async fn serve(node: Arc<NodeParts>) {
    let NodeParts { membership, connector, access, .. } = &*node;
    let ring_client = || RingClient::new(Arc::clone(connector));
    let driver = Driver::new(Arc::clone(&node));
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn_local(Rc::clone(&driver).complete_writes());
    tasks.spawn_local(Rc::clone(&driver).complete_hints());
    tasks.spawn_local(Rc::clone(&driver).listen());
    tasks.spawn_local(Rc::clone(&driver).reconnect_to_alive_peers());
    tasks.spawn_local(Rc::clone(&driver).watch_deadlines());
    tasks.spawn_local(throttle::control(Rc::clone(&driver)));
    tasks.spawn_local(scrub::keep(Rc::clone(&driver)));
    tasks.spawn_local(Rc::clone(&driver).follow_ring());
    tasks.spawn_local(Rc::clone(&driver).follow_views());
    tasks.spawn_local(layout_fetcher::fetch_missing_layouts(Arc::clone(membership), driver.ring_client()));
    tasks.spawn_local(own_changes::announce(Arc::clone(membership), ring_client()));
    tasks.spawn_local(discovery::discover_peers(Arc::clone(connector)));
    tasks.spawn_local(secrets::follow(Arc::clone(membership)));
    tasks.spawn_local(spread::spread(Arc::clone(access), Arc::clone(membership), Arc::clone(connector)));
    tasks.spawn_local(decommission::report_when_handed_over(Arc::clone(membership), ring_client()));
    tasks.spawn_local(autopilot::run(Arc::clone(membership), ring_client()));
    let mut stage = node.lifecycle.phase();
    tokio::select! {
        _ = stage.wait_for(|stage| *stage != NodePhase::Serving) => {}
        // The tasks never end, so one that did has panicked.
        _ = tasks.join_next() => panic!("a maintenance task ended"),
    }
}
