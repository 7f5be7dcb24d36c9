//! The components of a node that all its workers share, including the node-wide limits on connections and on operations
//! and bytes in flight.

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use dynamo::{command::SeenClocks, tick::Tick};
use parking_lot::Mutex;
use reports::load::LoadHistory;
use schema::convert::RepairStatus;

use super::{
    admission::AdmissionLimit,
    backlog::Backlog,
    hot_keys::HotKeyCounts,
    local_writes::WriteIds,
    memory_pressure::{CLIENTS_FROM_STEP, MemoryPressure, PEERS_FROM_STEP},
    operation_metrics::OperationMetrics,
    pacing::Pacing,
    record_memory::RecordMemory,
    refusal_log::RefusalLog,
    region_handle::RegionHandle,
    sharing::LastCalls,
    slow_requests::RecentSlowRequests,
    stalls::Stalls,
    worker_tasks::WorkerTasks,
    writes_in_flight::WritesInFlight,
};
use crate::{
    gossip::MembershipView,
    maintenance::{self},
    peer::PEER_BYTES_MAX,
    process::counters::Counters,
};

/// Maximum total number of operations that peers may have in flight here. Beyond it, this node replies `overloaded`,
/// which the coordinator counts as a replica failure.
const PEER_OPERATIONS_MAX: usize = 262_144;

/// Maximum total bytes of large replies that wait to be sent: about one second's worth on a slow network. Small replies
/// are not included; those of a thousand connections take less than 64 MiB.
const BACKLOG_BYTES_MAX: usize = 16 << 20;

/// Extra connection slots per peer in a large ring: one for its workers, one for its maintenance thread, and two for
/// requests about the ring.
const SLOTS_PER_PEER: usize = 4;

pub struct NodeParts {
    /// The parts that maintenance has as well.
    shared: Arc<maintenance::NodeParts>,
    /// The peers' liveness according to gossip.
    pub gossip: Arc<MembershipView>,
    /// Read-locked while a change of a bucket's conflict rule holds records that it will write back. Tombstone purging
    /// waits for this lock, because those records could otherwise resurrect a deleted value.
    pub pruning: tokio::sync::RwLock<()>,
    pub regions: RegionHandle,
    /// One set for each worker.
    pub counters: Vec<Arc<Counters>>,
    /// Clients' operations, by worker.
    pub operation_metrics: Vec<OperationMetrics>,
    pub(super) load_history: LoadHistory,
    /// Counts of the most requested keys, collected on demand.
    pub hot_keys: HotKeyCounts,
    pub slow_requests: RecentSlowRequests,
    /// Limits what clients may have in flight.
    pub client_limit: Arc<AdmissionLimit>,
    /// Limits what other nodes may have in flight.
    pub peer_limit: Arc<AdmissionLimit>,
    /// Large replies that wait to be sent.
    pub backlog: Arc<Backlog>,
    /// The writes that the workers coordinate, for watches.
    pub writes_in_flight: Arc<WritesInFlight>,
    pub(super) pacing: Arc<Pacing>,
    /// For clients, and for forwarded operations: two nodes that forward to each other must not wait for each other.
    pub(super) record_memory: [RecordMemory; 2],
    pub(super) stalls: Stalls,
    pub(super) write_ids: WriteIds,
    pub(super) seen_clocks: SeenClocks,
    pub(super) refusal_log: Mutex<RefusalLog>,
    pub(super) last_calls: LastCalls,
    /// Whether a worker polls instead of sleeping.
    pub(super) is_polling: AtomicBool,
    /// The latest [`Tick`] until which a worker's reads need copies of writes to arrive at once.
    pub(super) prompt_copies_until: AtomicU64,
    /// Connections that are open.
    connections: AtomicUsize,
    /// Gives tasks to the workers.
    pub worker_tasks: WorkerTasks,
}

impl Deref for NodeParts {
    type Target = maintenance::NodeParts;

    fn deref(&self) -> &Self::Target {
        &self.shared
    }
}

impl NodeParts {
    /// Adds what the workers share among themselves to the parts that maintenance has as well.
    pub fn new(parts: &Arc<maintenance::NodeParts>, gossip: Arc<MembershipView>) -> Self {
        let config = &parts.config;
        let workers = parts.client_latencies.len();
        let limit = |operations_max, bytes_max, from_step| {
            let pressure = MemoryPressure::new(config, from_step);
            Arc::new(AdmissionLimit::new(operations_max, bytes_max).with_pressure(pressure))
        };
        Self {
            counters: (0..workers).map(|_| Arc::default()).collect(),
            operation_metrics: (0..workers).map(|_| OperationMetrics::default()).collect(),
            load_history: LoadHistory::default(),
            hot_keys: HotKeyCounts::new(workers),
            slow_requests: RecentSlowRequests::default(),
            client_limit: limit(config.admission.operations_max, config.admission.bytes_max, CLIENTS_FROM_STEP),
            peer_limit: limit(
                config.memory.scale(PEER_OPERATIONS_MAX),
                config.memory.scale(PEER_BYTES_MAX),
                PEERS_FROM_STEP,
            ),
            backlog: Backlog::new(
                BACKLOG_BYTES_MAX
                    .min(config.admission.bytes_per_connection_max.max(config.memory.scale(BACKLOG_BYTES_MAX))),
            ),
            writes_in_flight: Arc::default(),
            pacing: Pacing::new(std::time::Instant::now()),
            record_memory: [config.admission.bytes_max; 2].map(RecordMemory::new),
            stalls: Stalls::new(workers),
            write_ids: WriteIds::new(),
            seen_clocks: SeenClocks::default(),
            refusal_log: Mutex::default(),
            last_calls: LastCalls::new(workers),
            is_polling: AtomicBool::new(false),
            prompt_copies_until: AtomicU64::new(0),
            connections: AtomicUsize::new(0),
            worker_tasks: WorkerTasks::new(workers),
            shared: Arc::clone(parts),
            gossip,
            pruning: tokio::sync::RwLock::default(),
            regions: RegionHandle::new(),
        }
    }

    /// What this node reports of its maintenance.
    pub fn repair_status(&self) -> RepairStatus {
        self.maintenance.status(&self.store, &self.membership.ring_snapshot(), self.clock.now())
    }

    /// Operations in flight on this node.
    pub fn operations_in_flight(&self) -> u64 {
        self.counters.iter().map(|counters| counters.operations_in_flight.read()).sum()
    }

    pub(crate) fn wants_prompt_copies(&self, now: Tick) -> bool {
        now.0 < self.prompt_copies_until.load(Ordering::Relaxed)
    }

    /// Connections that are open.
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Takes one of the connection slots; `false` if all are taken.
    pub fn acquire_connection_slot(&self) -> bool {
        let taken = self.connections.fetch_add(1, Ordering::Relaxed);
        let known = self.membership.ring_snapshot();
        let for_peers = if known.is_large() { SLOTS_PER_PEER * known.nodes() } else { 0 };
        if taken < self.config.admission.connections_max.saturating_add(for_peers) {
            return true;
        }
        self.release_connection_slot();
        false
    }

    /// Returns the slot of a connection.
    pub fn release_connection_slot(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether clients have taken all connection slots that are not reserved for other nodes. Each worker of each peer and its maintenance
    /// thread keep a connection here, and a node that is crowded with clients must stay reachable for its peers. In a large ring, peers
    /// have slots of their own.
    pub fn is_full_of_clients(&self) -> bool {
        let clients: u64 = self.counters.iter().map(|counters| counters.clients.read()).sum();
        // At most half of the slots are reserved, even if the cluster needs more.
        let most = self.config.admission.connections_max;
        let known = self.membership.ring_snapshot();
        let others = if known.is_large() { 0 } else { known.others().count() };
        let reserved = (others * (self.counters.len() + 1)).min(most / 2);
        clients + self.regions.connections.load(Ordering::Relaxed) as u64 >= (most - reserved) as u64
    }
}
