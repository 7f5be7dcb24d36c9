//! A worker thread, which serves requests. Each has a single-threaded runtime, its own listener on the shared port, its
//! own coordinator, and its own connections to the other nodes. A connection stays on its worker, so nothing here needs
//! a lock; only large batches of reads may be offloaded to another worker (`sharing`).

mod admission;
mod backlog;
mod busy_poll;
mod disk_use;
mod driver;
mod hot_keys;
mod index_owner;
mod intake;
mod load_sampling;
mod local_caller;
mod local_writes;
mod memory_pressure;
mod node_parts;
mod operation_metrics;
mod own_operations;
mod pacing;
mod pending_calls;
mod record_memory;
mod refusal_log;
pub mod region_handle;
mod replica_requests;
mod request;
mod sharing;
mod slow_requests;
mod stalls;
mod worker_tasks;
mod writes_in_flight;

use std::{io, net::SocketAddr, rc::Rc, sync::Arc, thread, time::Duration};

use schema::convert::refusal;
use tokio::{net::TcpListener, runtime, task::JoinHandle};

use crate::{
    peer::{LinkOwner, PeerConnections, connecting},
    process::lifecycle::{Lifecycle, NodePhase},
};

pub use self::local_caller::{LocalCall, LocalCaller, WorkerHandle};
pub(crate) use self::{
    admission::Admitted, driver::CallOptions, intake::StartedOperations, pending_calls::Results,
    replica_requests::ReplicaRequests,
};
pub use self::{
    admission::{AdmissionLimit, ConnectionQuota},
    driver::{Driver, RangeRead, TransactionHost},
    index_owner::NodeIndexes,
    intake::Intake,
    node_parts::NodeParts,
    operation_metrics::{Kind, OperationMetrics},
    own_operations::OwnOperations,
    replica_requests::Sender,
    request::Target,
    writes_in_flight::WriteCall,
};

/// Starts the task that accepts and serves connections on a worker's listener, forever. Higher layers define the
/// interfaces that it serves.
pub(crate) type Accept = fn(Rc<Driver>, TcpListener) -> JoinHandle<()>;

#[derive(Debug)]
pub struct Worker {
    thread: thread::JoinHandle<()>,
    pub address: SocketAddr,
}

impl Worker {
    /// Starts worker `number` of a node, and returns when it listens on `address`.
    pub fn start(node: Arc<NodeParts>, number: usize, address: SocketAddr, accept: Accept) -> io::Result<Self> {
        let (started, result) = std::sync::mpsc::sync_channel(1);
        let body = move |runtime: &runtime::LocalRuntime| {
            let _lifecycle = AliveUntilDropped(Arc::clone(&node.lifecycle));
            if let Err(error) = runtime.block_on(serve(node, number, (address, accept), started.clone())) {
                // The receiver is gone if the worker had already started, and then there is no such error.
                let _ = started.send(Err(error));
            }
        };
        let thread = crate::process::threads::spawn(&format!("worker-{number}"), body)?;
        match result.recv() {
            Ok(Ok(address)) => Ok(Self { thread, address }),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(io::Error::other("the worker exited before it started listening")),
        }
    }

    /// Waits until the worker has ended. An error means that it panicked.
    pub fn join(self) -> thread::Result<()> {
        self.thread.join()
    }
}

/// Stops the node if the worker panics: without one of its workers, a node would leave a part of its connections unanswered.
struct AliveUntilDropped(Arc<Lifecycle>);

impl Drop for AliveUntilDropped {
    fn drop(&mut self) {
        if thread::panicking() {
            tracing::error!("a worker panicked; shutting down. Please report this with the log");
            self.0.failed();
        }
    }
}

async fn serve(
    node: Arc<NodeParts>,
    number: usize,
    (address, accept): (SocketAddr, Accept),
    started: std::sync::mpsc::SyncSender<io::Result<SocketAddr>>,
) -> io::Result<()> {
    let listener = wire::listen_reuseport(address)?;
    let address = listener.local_addr()?;
    let driver = Driver::new(Arc::clone(&node), number);
    let mut stage = node.lifecycle.phase();
    let tasks = start_tasks(&driver);
    let accepting = accept(Rc::clone(&driver), listener);
    let _ = started.send(Ok(address));
    let _ = stage.wait_for(|stage| *stage != NodePhase::Serving).await;
    // The listener closes with its task, so that clients use other nodes at once.
    accepting.abort();
    let stopped = stage.wait_for(|stage| *stage == NodePhase::Stopped);
    tokio::select! {
        _ = stopped => {}
        // The tasks never end, so one that did has panicked, and the worker must end with it.
        () = ended(tasks) => panic!("a task of the worker ended"),
    }
    let has_failed = *node.lifecycle.failure().borrow();
    if !has_failed {
        wire::flush_all().await;
    }
    Ok(())
}

/// Starts the tasks of a driver, beside those of its connections.
fn start_tasks(driver: &Rc<Driver>) -> Vec<JoinHandle<()>> {
    let mut tasks = vec![
        tokio::task::spawn_local(Rc::clone(driver).send_heartbeats()),
        tokio::task::spawn_local(Rc::clone(driver).complete_writes()),
        tokio::task::spawn_local(ReplicaRequests::complete(Rc::clone(driver))),
        tokio::task::spawn_local(Rc::clone(driver).watch_deadlines()),
        tokio::task::spawn_local(worker_tasks::execute(Rc::clone(driver))),
        tokio::task::spawn_local(Rc::clone(driver).serve_relay()),
        tokio::task::spawn_local(follow_ring(Rc::clone(driver))),
        tokio::task::spawn_local(Rc::clone(driver).follow_secrets()),
        tokio::task::spawn_local(follow_views(Rc::clone(driver))),
        tokio::task::spawn_local(Rc::clone(driver).poll_while_busy()),
    ];
    if driver.number == 0 {
        tasks.push(tokio::task::spawn_local(save_known_peers(Rc::clone(driver))));
        tasks.push(tokio::task::spawn_local(index_owner::run(Rc::clone(driver))));
        let host = TransactionHost(Rc::clone(driver));
        tasks.push(tokio::task::spawn_local(async move { control::transactions::sweep(&host).await }));
        tasks.push(tokio::task::spawn_local(load_sampling::run(Arc::clone(&driver.node))));
    }
    tasks
}

/// Follows changes of the ring, forever: the coordinator routes by it, and a connection is kept to each member.
async fn follow_ring(driver: Rc<Driver>) {
    let mut changes = driver.node.membership.changes();
    let mut connections = PeerConnections::default();
    loop {
        let known = Arc::clone(&changes.borrow_and_update());
        driver.follow(&known);
        connections.follow(&known, |to| {
            driver.links(|links| links.has(to)).then(|| connecting::keep_connected(Rc::clone(&driver), to))
        });
        tokio::select! {
            changed = changes.changed() => changed.expect("the node lives as long as its workers"),
            () = connections.panicked() => panic!("a task that keeps a connection ended"),
        }
    }
}

/// Passes the views of this node's partitions to the coordinator, forever.
async fn follow_views(driver: Rc<Driver>) {
    let (feed, mut views) = (driver.node.store.view_feed(), Vec::new());
    loop {
        feed.arrived().await;
        feed.drain(&mut views);
        driver.learn_views(views.drain(..));
    }
}

/// Makes durable what peers have reported about their stores, forever, on another thread because it waits for the disk.
async fn save_known_peers(driver: Rc<Driver>) {
    /// The interval, which is roughly what a crash may lose: short enough that an old copy of a peer's data, put back at that very moment,
    /// is unlikely; long enough that these flushes cost little beside those of the writes.
    const SAVE_EVERY: Duration = Duration::from_millis(500);
    loop {
        tokio::time::sleep(SAVE_EVERY).await;
        let node = Arc::clone(&driver.node);
        let saved = tokio::task::spawn_blocking(move || node.membership.known_peers.save(&node.store)).await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(%error, "can't save the store state reported by other nodes; retrying");
        }
    }
}

/// Waits until one of the tasks has ended, which only a panic can cause.
async fn ended(mut tasks: Vec<JoinHandle<()>>) {
    /// How often to check: meanwhile a worker without one of its tasks answers with timeouts.
    const POLL_INTERVAL: Duration = Duration::from_millis(500);
    while !tasks.iter_mut().any(|task| task.is_finished()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
