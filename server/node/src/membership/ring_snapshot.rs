//! An immutable snapshot of the ring, with all the state that is looked up by node index. Node indexes, owners and peer
//! health gauges are therefore always consistent with each other. A ring change creates a new snapshot; each worker
//! keeps the latest one and reads it without a lock.

use std::{collections::BTreeSet, ops::Deref, sync::Arc};

use control::members::Members;
use dynamo::{
    ident::NodeId,
    layout::NodeIndex,
    ring::{Ring, topology},
};

use super::{
    deltas::Deltas,
    gauges::{PeerGauge, PeerHealth},
};

/// A snapshot of the ring.
#[derive(Debug)]
pub struct RingSnapshot {
    pub(super) members: Arc<Members>,
    /// The hash of the newest layout.
    pub layout_hash: [u8; 16],
    /// Whether only one worker connects to each peer, and the others relay through it. It is set once the ring is large, and stays
    /// set until the process ends.
    pub shares_links: bool,
    workers: usize,
    /// The peers to which this node stays connected when idle (partners); `None` in a small ring, where that is all of
    /// them.
    partners: Option<BTreeSet<NodeIndex>>,
    /// Health gauges by node index: one for each worker that connects to the node, beginning with its
    /// [`Self::link_worker`].
    gauges: Vec<Vec<Arc<PeerGauge>>>,
    /// Cached deltas from earlier layouts to the newest one.
    pub(super) deltas: Deltas,
}

impl RingSnapshot {
    /// The first snapshot, for a node that starts with this many workers.
    pub(super) fn first(ring: Arc<Ring>, id: NodeId, workers: usize) -> Self {
        Self::new(ring, id, workers, None)
    }

    /// The snapshot after a change of the ring. A member that keeps its index keeps its gauges.
    pub(super) fn next(&self, ring: Arc<Ring>, id: NodeId) -> Self {
        Self::new(ring, id, self.workers, Some(self))
    }

    fn new(ring: Arc<Ring>, id: NodeId, workers: usize, before: Option<&Self>) -> Self {
        let layout = ring.newest();
        let members = Arc::new(Members::new(Arc::clone(&ring), id));
        let (me, is_large) = (members.me, members.is_large());
        let shares_links = is_large || before.is_some_and(|before| before.shares_links);
        let gauges = (0..).map(NodeIndex).zip(&layout.members).map(|(index, member)| {
            let same = before.filter(|before| before.layout().member(index).is_some_and(|old| old.id == member.id));
            let kept = same.into_iter().flat_map(|before| &before.gauges[usize::from(index.0)]).cloned();
            kept.chain(std::iter::repeat_with(Arc::default)).take(if shares_links { 1 } else { workers }).collect()
        });
        Self {
            layout_hash: layout.hash(),
            members,
            shares_links,
            workers,
            partners: is_large.then(|| me.map(|me| topology::partners(&ring, me)).unwrap_or_default()),
            gauges: gauges.collect(),
            deltas: Deltas::default(),
        }
    }

    /// Whether this node stays connected to a peer even when idle ([`topology::partners`]).
    pub fn is_partner(&self, node: NodeIndex) -> bool {
        self.partners.as_ref().is_none_or(|partners| partners.contains(&node))
    }

    /// The worker that connects to a peer in a ring of any size.
    pub(crate) fn link_worker(&self, node: NodeIndex) -> usize {
        usize::from(node.0) % self.workers
    }

    /// Whether requests to all members leave out a peer: the ring is large, and gossip and this node's connection agree that the peer
    /// is down.
    pub fn is_skipped(&self, node: NodeId) -> bool {
        let is_down = |gauge: &PeerGauge| gauge.health() == PeerHealth::Down && !gauge.is_alive_in_gossip();
        self.is_large() && self.index_of(node).is_some_and(|index| self.gauges(index).all(is_down))
    }

    pub fn gauge(&self, worker: usize, node: NodeIndex) -> Option<&Arc<PeerGauge>> {
        self.gauges.get(usize::from(node.0))?.get((worker + self.workers - self.link_worker(node)) % self.workers)
    }

    /// The gauges of the workers that connect to a node.
    pub fn gauges(&self, node: NodeIndex) -> impl Iterator<Item = &PeerGauge> + Clone {
        self.gauges.get(usize::from(node.0)).into_iter().flatten().map(|gauge| &**gauge)
    }

    /// A peer called, so it is alive: workers that wait before they reconnect to it do so at once. Returns whether there are any.
    pub(crate) fn wake_reconnecting(&self, node: NodeIndex) -> bool {
        let mut down = self.gauges(node).filter(|gauge| gauge.health() == PeerHealth::Down).peekable();
        let is_down = down.peek().is_some();
        down.for_each(PeerGauge::notify_called);
        is_down
    }

    /// The partitions that the newest layout assigns to this node.
    pub fn owned_partitions(&self) -> impl Iterator<Item = u32> + '_ {
        let layout = self.layout();
        let is_mine = |partition: &u32| layout.owners(*partition).any(|owner| Some(owner) == self.me);
        (0..layout.partitions()).filter(is_mine)
    }
}

impl Deref for RingSnapshot {
    type Target = Members;

    fn deref(&self) -> &Members {
        &self.members
    }
}
