//! This node's membership state: the ring layouts that it applies and votes on, its peers, and the cluster's replicated
//! tables. This module opens no connections. The procedures that change the ring are in [`control`].

mod acceptor;
mod alive_peers;
mod apply_layouts;
pub mod catch_up;
pub mod cluster_clock;
pub mod cluster_state;
mod deltas;
mod encoded_layouts;
pub mod fetching;
pub mod founding;
mod gauges;
mod indexes;
mod known_peers;
mod layout_fetch_queue;
mod peer_addresses;
mod regions;
pub mod rejoining;
mod ring_snapshot;
pub mod secrets;
mod versions;

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
};

use dynamo::{
    ident::NodeId,
    layout::{Layout, NodeIndex},
    operation::{ErrorCode, Failure},
    ring::Ring,
};
use parking_lot::Mutex;
use store::{OpenError, Store};
use tokio::sync::watch;

use crate::config::Config;

pub use self::{
    apply_layouts::recall,
    gauges::{PeerGauge, PeerHealth},
    known_peers::{DirectoryState, PeerRejection, ProcessId},
    ring_snapshot::RingSnapshot,
};

use control::state::State;

use self::{
    acceptor::LocalAcceptor, alive_peers::AlivePeers, encoded_layouts::EncodedLayoutCache, fetching::FetchCounters,
    known_peers::KnownPeers, layout_fetch_queue::LayoutFetchQueue, peer_addresses::PeerAddresses, secrets::Secrets,
    versions::Versions,
};

/// This node as a member of its ring.
pub struct Membership {
    pub config: Arc<Config>,
    store: Arc<Store>,
    /// The identity of this node; it never changes.
    pub id: NodeId,
    /// The identity of the data directory.
    pub directory: u128,
    /// The number of durable changes in each shard of the store when this process started.
    pub positions_at_start: Vec<u64>,
    /// The current ring.
    ring_snapshot: watch::Sender<Arc<RingSnapshot>>,
    /// Held while a layout is applied, so that layouts are applied one at a time.
    deciding: Mutex<()>,
    /// Maximum size of a record that is accepted from another node. Recomputed when the ring changes.
    record_bytes_max: AtomicUsize,
    /// The epoch of the current ring.
    epoch: AtomicU64,
    /// What this node remembers of the peers that connected to it.
    pub known_peers: KnownPeers,
    /// Addresses at which peers were found.
    pub peer_addresses: PeerAddresses,
    pub secrets: Secrets,
    pub clock: cluster_clock::ClusterClock,
    /// Peers to which the maintenance thread connects at once.
    pub(crate) alive_peers: AlivePeers,
    /// Layouts that this node lacks and fetches.
    pub layout_fetch_queue: LayoutFetchQueue,
    /// Counts the layouts that were fetched.
    pub fetches: FetchCounters,
    /// Encoded layouts for the peers that fetch them.
    pub encoded_layouts: EncodedLayoutCache,
    pub state: State,
    /// What this node has promised and accepted as a Paxos acceptor.
    acceptor: LocalAcceptor,
    /// The cluster version and settings, and what the members run.
    versions: Versions,
    pub(crate) indexes: indexes::KnownIndexes,
    pub regions: regions::KnownRegions,
    /// The partitions of this node that are not stable, as the maintenance thread counted them last.
    moving_partitions: AtomicU32,
    /// Whether this process has found that the ring needs no new address for it.
    pub is_address_current: AtomicBool,
}

impl Membership {
    /// Loads what the store remembers of the peers, and counts this start of the data directory. `ring` has the layouts
    /// of the store, and `random` distinguishes this process from others on copies of the directory.
    pub fn open(
        config: Arc<Config>,
        store: Arc<Store>,
        (id, ring): (NodeId, Ring),
        random: u64,
    ) -> Result<Self, OpenError> {
        let known_peers = KnownPeers::recall(&store, random)?;
        let state = cluster_state::load(&store, id, &ring)?;
        let known = RingSnapshot::first(Arc::new(ring), id, config.worker_count());
        Ok(Self {
            id,
            directory: u128::from_be_bytes(store.identity().directory),
            positions_at_start: store.positions(),
            record_bytes_max: AtomicUsize::new(record_bytes_max(&config, &known)),
            epoch: AtomicU64::new(known.ring.epoch()),
            clock: cluster_clock::ClusterClock::new(Arc::clone(&store), &known),
            ring_snapshot: watch::Sender::new(Arc::new(known)),
            deciding: Mutex::new(()),
            known_peers,
            peer_addresses: PeerAddresses::default(),
            secrets: Secrets::new(&config.cluster),
            alive_peers: AlivePeers::default(),
            layout_fetch_queue: LayoutFetchQueue::default(),
            fetches: FetchCounters::default(),
            encoded_layouts: EncodedLayoutCache::default(),
            state,
            acceptor: LocalAcceptor::default(),
            versions: Versions::recall(&store)?,
            indexes: indexes::KnownIndexes::of(&cluster_state::load_table(&store)?, &store),
            regions: regions::KnownRegions::of(&cluster_state::load_table(&store)?),
            moving_partitions: AtomicU32::new(0),
            is_address_current: AtomicBool::new(false),
            config,
            store,
        })
    }

    /// The current ring. For work that is done per connection or less often: workers keep a copy of their own.
    pub fn ring_snapshot(&self) -> Arc<RingSnapshot> {
        Arc::clone(&self.ring_snapshot.borrow())
    }

    /// Receives every change of the ring.
    pub fn changes(&self) -> watch::Receiver<Arc<RingSnapshot>> {
        self.ring_snapshot.subscribe()
    }

    pub fn ring(&self) -> Arc<Ring> {
        Arc::clone(&self.ring_snapshot.borrow().ring)
    }

    /// This node's index in the newest layout, if it is a member.
    pub fn me(&self) -> Option<NodeIndex> {
        self.ring_snapshot.borrow().me
    }

    pub fn layout(&self) -> Arc<Layout> {
        Arc::clone(self.ring_snapshot.borrow().layout())
    }

    /// The newest epoch, without a lock. It is set just before its snapshot is published.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// The longest record that is accepted from another node.
    pub fn record_bytes_max(&self) -> usize {
        self.record_bytes_max.load(Ordering::Relaxed) + self.regions.remote_owners() * object_bytes_max(&self.config)
    }

    /// The partitions of this node that are not stable.
    pub(crate) fn moving_partitions(&self) -> u32 {
        self.moving_partitions.load(Ordering::Relaxed)
    }

    pub(crate) fn set_moving_partitions(&self, partitions: u32) {
        self.moving_partitions.store(partitions, Ordering::Relaxed);
    }

    /// A peer called, so it is alive: workers and the maintenance thread that wait before they reconnect to it do so at once.
    pub fn note_peer_alive(&self, known: &RingSnapshot, node: NodeIndex) {
        if known.wake_reconnecting(node) {
            self.alive_peers.add(node);
        }
    }

    /// A peer reported how many changes its store has made durable.
    pub(crate) fn note_store_positions(
        &self,
        known: &RingSnapshot,
        node: NodeIndex,
        process: ProcessId,
        positions: &[u64],
    ) {
        if let Some(member) = known.layout().member(node) {
            self.known_peers.note_positions(member.id, process, positions);
        }
    }

    /// Fetches the layout of an epoch that this node does not have, first from the peer that reported it.
    pub fn fetch_layout(&self, epoch: u64, from: Option<NodeId>) {
        self.layout_fetch_queue.add(epoch, from);
    }

    /// Accepts a peer, or rejects it because it has lost data. [`Self::remember`] must follow.
    pub fn meet(&self, peer: NodeId, claim: &DirectoryState<'_>) -> Result<(), Failure> {
        self.known_peers.admit(peer, claim).map_err(|rejection| self.rejected(peer, &rejection))
    }

    /// Waits until the process of a peer that was met is durable. Concurrent handshakes share a flush.
    pub async fn remember(self: &Arc<Self>, peer: NodeId) -> Result<(), Failure> {
        if self.known_peers.is_durable(peer) {
            return Ok(());
        }
        let _turn = self.known_peers.flush_turn.lock().await;
        if self.known_peers.is_durable(peer) {
            return Ok(());
        }
        let node = Arc::clone(self);
        unblocked(move || {
            let flushed = node.known_peers.flush(|bytes| node.store.put_known_peers(bytes));
            flushed.map_err(|error| node.rejected(peer, &PeerRejection::NotPersisted(error)))
        })
        .await
    }

    /// The failure for a peer that is rejected.
    pub fn rejected(&self, peer: NodeId, rejection: &PeerRejection) -> Failure {
        let code = match rejection {
            // The peer stops when `hello` returns this code. If it went on, clients that still take it for the
            // old owner would read at consistency `one` that a key does not exist.
            PeerRejection::OtherDirectory { .. } | PeerRejection::OldCopy { .. } | PeerRejection::Superseded { .. } => {
                ErrorCode::Corrupt
            }
            PeerRejection::NotPersisted(_) => ErrorCode::Internal,
        };
        let known = self.ring_snapshot();
        Failure::new(code, format!("node {} is rejected: {rejection}", known.name_of(peer)))
    }
}

/// Runs work that waits for the disk on another thread: this one serves clients.
pub async fn unblocked<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    // Boxed, so that the task machinery is instantiated once per result type.
    tokio::task::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> Result<T, Failure> + Send>)
        .await
        .unwrap_or_else(|error| Err(Failure::new(ErrorCode::Internal, error.to_string())))
}

/// A strong key holds its value, an intent, and a saved value for each of two running backups and of two that have just
/// ended.
const REGISTER_VALUES_MAX: usize = 6;

/// The longest record that is accepted from another node: an object that merges the siblings of every owner, each as large as one node
/// accepts.
fn record_bytes_max(config: &Config, known: &RingSnapshot) -> usize {
    let replicas = known.ring.layouts().map(|layout| layout.replicas).max().unwrap_or_default();
    ((usize::from(replicas) + 1) * object_bytes_max(config)).max(REGISTER_VALUES_MAX * config.value_bytes_max as usize)
}

fn object_bytes_max(config: &Config) -> usize {
    schema::convert::BATCH_BYTES_MAX.max(config.value_bytes_max as usize)
}
