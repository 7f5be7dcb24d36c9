//! The state that a client's handles share with its I/O threads, with the methods to submit and cancel operations,
//! update the cluster layout, and close the client.
//!
//! Operations are added to an I/O thread's queue. The thread is woken once for all that have accumulated, and delivers
//! results in batches too.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher, RandomState},
    sync::{
        Arc, LazyLock, Mutex, OnceLock, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use dynamo::{
    ident::{NodeId, OpId, StoreKey},
    layout::{Layout, spans::Spans},
    operation::{Action, Consistency, Operation, Part, PartWrite, value_hash},
};
use tokio::sync::oneshot;
use wire::Budget;

use super::{
    connecting::Gate,
    lease::Leases,
    queue::Queue,
    regions::{Failover, Regions},
    simulated::Simulated,
};
use crate::{
    Completer, Error,
    cluster_clock::ClusterClock,
    credentials::Credentials,
    events::{Event, Subscribers},
    open_calls::OpenCalls,
    recent_reads::RecentReads,
    submission::Submission,
    trace::{Trace, Tracer, Work},
    transport::Caller,
    unsent::UnsentBatches,
    update_queue::UpdateQueues,
};

/// Maximum number of reply bytes that a client reads at a time. A larger frame is read alone.
pub(crate) const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The state that all handles and I/O threads of a client share.
pub(crate) struct Shared {
    pub(crate) config: Config,
    /// The client's ID: 64 random bits that form the upper half of every operation ID. It is generated at the first
    /// call, so that processes which inherit an unused client through `fork` get different IDs.
    pub(super) client: LazyLock<u64>,
    /// Holds calls until the client has its first layout.
    pub(super) gate: Gate,
    pub(super) leases: Leases,
    pub(crate) regions: Regions,
    sequence: AtomicU64,
    admitted: AtomicUsize,
    pub(crate) seen_clocks: Arc<dynamo::command::SeenClocks>,
    closed: AtomicBool,
    /// The lowest value size limit among the nodes that the client has connected to.
    value_bytes_max: AtomicU32,
    layout: RwLock<Arc<Layout>>,
    /// The addresses at which nodes responded, if they differ from those in the layout.
    observed_addresses: Mutex<HashMap<NodeId, String>>,
    /// Counts the published layouts, so that I/O threads notice a new one without taking the lock.
    layouts: AtomicU64,
    pub(crate) refresh: Mutex<RefreshState>,
    pub(crate) refreshes: AtomicU64,
    /// Limits the bytes of replies that are being read.
    pub(crate) replies: Budget,
    pub(crate) queues: Vec<Queue>,
    pub(crate) calls: OpenCalls,
    pub(crate) unsent: UnsentBatches,
    pub(super) guarded_tasks: AtomicUsize,
    pub(crate) subscribers: Subscribers,
    /// The queues of updates that wait for one another.
    pub(crate) update_queues: Arc<UpdateQueues>,
    /// The cache for bounded-staleness reads, created with the first bucket that enables them.
    recent_reads: OnceLock<RecentReads>,
    running: Mutex<Running>,
    /// Replaces the clock and the I/O threads in a simulator.
    pub(crate) simulated: Option<Mutex<Simulated>>,
}

/// The settings of a client, as [`crate::Builder`] collects them.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) endpoints: Vec<String>,
    /// The bucket of the client's own methods.
    pub(crate) bucket: String,
    /// See [`crate::client_level`].
    pub(crate) level: Consistency,
    pub(crate) name: String,
    pub(crate) zone: Option<String>,
    pub(crate) timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) idle_timeout: Duration,
    pub(crate) nodes_max: Option<usize>,
    pub(crate) failover: Failover,
    pub(crate) attempts_max: Option<u32>,
    pub(crate) fail_fast: bool,
    pub(crate) is_background: bool,
    pub(crate) in_flight_max: usize,
    pub(crate) waiting_max: usize,
    pub(crate) io_threads: usize,
    pub(crate) refresh_interval: Duration,
    pub(crate) random_node: bool,
    pub(crate) credentials: Credentials,
    pub(crate) clock: ClusterClock,
    pub(crate) resolver: wire::Resolver,
    /// The exporter of the client's own spans.
    #[cfg(feature = "traces")]
    pub(crate) traces_endpoint: Option<String>,
    /// Exports the spans, once it is loaded.
    pub(crate) tracer: OnceLock<Arc<dyn Tracer>>,
}

impl Config {
    /// Reads the TLS files and starts the trace exporter, unless that has already been done.
    pub(crate) fn load(&self) -> Result<(), Error> {
        self.credentials.load()?;
        #[cfg(feature = "traces")]
        if let Some(endpoint) = self.traces_endpoint.as_ref().filter(|_| self.tracer.get().is_none()) {
            _ = self.tracer.set(Arc::new(crate::trace::sending::Sender::new(endpoint, &self.name)?));
        }
        Ok(())
    }

    pub(crate) fn caller(&self) -> Caller<'_> {
        let Self { name, credentials, clock, resolver, connect_timeout, .. } = self;
        Caller { name, credentials, clock, resolver, connect_timeout: *connect_timeout, timeouts: 0 }
    }
}

/// Allows one refresh of the layout at a time, with pauses between them.
#[derive(Default)]
pub(crate) struct RefreshState {
    /// A refresh is in progress or scheduled.
    pub(crate) running: bool,
    /// When the next refresh may start.
    pub(crate) not_before: Option<Instant>,
    /// The number of consecutive refreshes that returned no newer layout.
    pub(crate) fruitless: u32,
}

#[derive(Default)]
struct Running {
    threads: usize,
    waiting: Vec<Box<dyn FnOnce() + Send>>,
}

impl Shared {
    /// A connected client without I/O threads.
    pub(crate) fn new(config: Config, first_sequence: u64, layout: Layout) -> Self {
        let shared = Self::unconnected(config);
        shared.sequence.store(first_sequence, Ordering::Relaxed);
        shared.adopt(layout);
        shared.open_gate();
        shared
    }

    /// Its layout has no members until [`Shared::adopt`].
    pub(super) fn unconnected(config: Config) -> Self {
        let threads = config.io_threads;
        Self {
            config,
            client: LazyLock::new(client_id),
            gate: Gate::default(),
            leases: Leases::new(),
            regions: Regions::default(),
            sequence: AtomicU64::new(1),
            admitted: AtomicUsize::new(0),
            seen_clocks: Arc::default(),
            closed: AtomicBool::new(false),
            value_bytes_max: AtomicU32::new(u32::MAX),
            layout: RwLock::new(Arc::new(empty_layout())),
            observed_addresses: Mutex::default(),
            layouts: AtomicU64::new(0),
            refresh: Mutex::default(),
            refreshes: AtomicU64::new(0),
            replies: Budget::new(REPLY_BYTES_MAX),
            queues: (0..threads).map(|_| Queue::default()).collect(),
            calls: OpenCalls::default(),
            unsent: UnsentBatches::default(),
            guarded_tasks: AtomicUsize::new(0),
            subscribers: Subscribers::default(),
            update_queues: Arc::default(),
            recent_reads: OnceLock::new(),
            simulated: None,
            running: Mutex::new(Running { threads, waiting: Vec::new() }),
        }
    }

    /// Accepts an operation, sets its id, and passes it to an I/O thread. An error means that nothing was sent and that
    /// the completer is not called.
    pub(crate) fn submit(
        &self,
        mut operation: Operation,
        deadline: Instant,
        trace: Option<Trace>,
        token: u64,
        completer: Arc<dyn Completer>,
    ) -> Result<OpId, Error> {
        self.check(&operation)?;
        if self.admitted.fetch_add(1, Ordering::Relaxed)
            >= self.config.waiting_max.saturating_add(self.unsent.forced.load(Ordering::Relaxed))
        {
            self.release(1);
            return Err(self.overloaded());
        }
        let id = self.next_id();
        let sequence = id.sequence;
        operation.action.set_op_id(id);
        if let Action::Put { value, hash, .. } | Action::PutIfAbsent { value, hash, .. } = &mut operation.action {
            hash.get_or_insert_with(|| value_hash(value));
        }
        let trace = self.with_part(trace, &operation, 1);
        let queue = &self.queues[self.thread_of_key(&operation.address.store_key)];
        let submission = Submission { operation, sequence, started: Instant::now(), deadline, trace, token, completer };
        if queue.push(submission) {
            return Ok(id);
        }
        self.release(1);
        Err(Error::closed())
    }

    pub(super) fn check(&self, operation: &Operation) -> Result<(), Error> {
        if self.is_closed() {
            return Err(Error::closed());
        }
        check(operation, self.value_bytes_max.load(Ordering::Relaxed))
    }

    pub(super) fn overloaded(&self) -> Error {
        let waiting = self.config.waiting_max;
        Error::overloaded(format!("{waiting} operations are already waiting in this client; nothing was sent"))
    }

    /// Adds the client's own span for `count` operations to a trace, if the client exports traces.
    pub(crate) fn with_part(&self, trace: Option<Trace>, first: &Operation, count: usize) -> Option<Trace> {
        let trace = trace?;
        Some(match self.config.tracer.get() {
            Some(tracer) => trace.with_part(&**tracer, &Work::new(first, count)),
            None => trace,
        })
    }

    /// Like `with_part`, for a batch, whose operations share one span.
    pub(crate) fn with_batch_part(
        &self,
        trace: Option<Trace>,
        operations: &[Result<Operation, Error>],
    ) -> Option<Trace> {
        match operations.iter().flatten().next() {
            Some(first) => self.with_part(trace, first, operations.len()),
            None => trace,
        }
    }

    pub(crate) fn recent_reads(&self) -> &RecentReads {
        self.recent_reads.get_or_init(RecentReads::new)
    }

    pub(crate) fn has_recent_reads(&self) -> bool {
        self.recent_reads.get().is_some()
    }

    /// Cancels an operation without calling its completer, unless it has already completed.
    pub(crate) fn cancel(&self, id: OpId) {
        if id.client == *self.client
            && let Some(sequence) = self.gate.cancel(id.sequence)
        {
            self.queues.iter().for_each(|queue| queue.cancel(sequence));
        }
    }

    /// The next operation id. Calls of more than one operation have an id, too.
    pub(crate) fn next_id(&self) -> OpId {
        OpId { client: *self.client, sequence: self.sequence.fetch_add(1, Ordering::Relaxed) }
    }

    /// The I/O thread that executes the operations on a key: always the same one.
    pub(crate) fn thread_of_key(&self, store_key: &StoreKey) -> usize {
        usize::from(store_key.0[15]) % self.queues.len()
    }

    /// The number of pending operations.
    pub(crate) fn admitted(&self) -> usize {
        self.admitted.load(Ordering::Relaxed)
    }

    /// Records that `count` operations have completed.
    pub(crate) fn release(&self, count: usize) {
        self.admitted.fetch_sub(count, Ordering::Relaxed);
    }

    /// Records the value size limit that a node has announced.
    pub(crate) fn saw_value_limit(&self, bytes: u32) {
        if bytes > 0 {
            self.value_bytes_max.fetch_min(bytes, Ordering::Relaxed);
        }
    }

    /// The newest layout that was published.
    pub(crate) fn layout(&self) -> Arc<Layout> {
        Arc::clone(&self.layout.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// How many layouts have been published.
    pub(crate) fn layouts(&self) -> u64 {
        self.layouts.load(Ordering::Acquire)
    }

    /// Records the addresses at which nodes responded, if they differ from those in the layout.
    pub(crate) fn record_addresses(&self, addresses: Vec<(NodeId, String)>) {
        self.observed_addresses.lock().unwrap_or_else(PoisonError::into_inner).extend(addresses);
    }

    /// Returns the address at which a node responded, if it differs from those in the layout.
    pub(crate) fn observed_address(&self, node: NodeId) -> Option<String> {
        self.observed_addresses.lock().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }

    /// Publishes a layout if it belongs to this cluster and is newer than the current one.
    pub(crate) fn publish(&self, layout: Layout) -> bool {
        let mut current = self.layout.write().unwrap_or_else(PoisonError::into_inner);
        let newer = (layout.generation, layout.epoch) > (current.generation, current.epoch);
        if layout.cluster != current.cluster || !newer {
            return false;
        }
        *current = Arc::new(layout);
        drop(current);
        self.announce_layout();
        true
    }

    /// Replaces the layout with the first one received from a ring. Must be followed by [`Shared::announce_layout`].
    pub(super) fn adopt(&self, layout: Layout) {
        *self.layout.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(layout);
        // Operations that are submitted from now on must not go to the former ring.
        self.layouts.fetch_add(1, Ordering::Release);
    }

    /// Notifies the I/O threads and subscribers that the layout or its region has changed.
    pub(super) fn announce_layout(&self) {
        let layout = self.layout();
        let event = Event::Topology { epoch: layout.epoch, generation: layout.generation };
        self.layouts.fetch_add(1, Ordering::Release);
        self.queues.iter().for_each(Queue::wake);
        self.subscribers.notify(&event);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Stops accepting operations. The I/O threads exit once the accepted ones have completed.
    pub(crate) fn close(&self) {
        if self.gate.close() {
            self.close_now();
        }
    }

    /// Like `close`, but ignores calls that are waiting for the first connection.
    pub(super) fn close_now(&self) {
        self.closed.store(true, Ordering::Release);
        self.queues.iter().for_each(Queue::wake);
    }

    /// Resolves when every I/O thread has exited.
    pub(crate) fn ended(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.when_ended(move || _ = sender.send(()));
        receiver
    }

    /// Calls `then` when every I/O thread has exited: on the last of them, or immediately if all already have.
    pub(crate) fn when_ended(&self, then: impl FnOnce() + Send + 'static) {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if running.threads > 0 {
            return running.waiting.push(Box::new(then));
        }
        drop(running);
        then();
    }

    /// Records that an I/O thread has exited.
    pub(crate) fn thread_ended(&self) {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.threads -= 1;
        let is_last = running.threads == 0;
        let callbacks = if is_last { std::mem::take(&mut running.waiting) } else { Vec::new() };
        drop(running);
        if is_last && let Some(tracer) = self.config.tracer.get() {
            tracer.end();
        }
        callbacks.into_iter().for_each(|then| then());
    }
}

fn client_id() -> u64 {
    // Fall back to the standard library's own source of randomness, its hash map seeds.
    getrandom::u64().unwrap_or_else(|_| RandomState::new().hash_one((std::process::id(), Instant::now())))
}

fn empty_layout() -> Layout {
    Layout {
        cluster: 0,
        generation: 0,
        epoch: 0,
        parent_hash: [0; 16],
        electors: Vec::new(),
        members: Vec::new(),
        partition_bits: 0,
        replicas: 0,
        slots: Vec::new(),
        buckets: BTreeMap::new(),
        spans: Spans::stable(0),
    }
}

/// Rejects what every node would reject, before it is sent.
fn check(operation: &Operation, value_bytes_max: u32) -> Result<(), Error> {
    operation.address.check().map_err(Error::of_names)?;
    let put_bytes = |part: &Part| if let PartWrite::Put { value, .. } = &part.write { value.len() } else { 0 };
    let got = operation.action.parts().iter().map(put_bytes).fold(operation.action.payload().len(), usize::max);
    if got > value_bytes_max as usize {
        return Err(Error::too_large(format!(
            "value: {got} bytes, but the nodes allow {value_bytes_max}; nothing was sent"
        )));
    }
    Ok(())
}
