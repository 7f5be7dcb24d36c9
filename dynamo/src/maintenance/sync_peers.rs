//! Tracks this node's peers for anti-entropy: which are reachable, which failed recently and are in backoff, and which
//! partitions must be synced with each as soon as possible.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use super::MaintenanceConfig;
use crate::{
    ident::NodeId, layout::NodeIndex, local_partitions::LocalPartitions, random::Random, round::TaskResult, tick::Tick,
};

#[derive(Debug)]
pub(super) struct SyncPeers {
    return_after_ms: u64,
    retry_min_ms: u64,
    retry_max_ms: u64,
    nodes: BTreeMap<NodeIndex, SyncPeer>,
    /// The partitions that are being synced, and since when.
    busy: BTreeMap<u32, Tick>,
    /// Until this time, catch-up syncs do not wait for hinted handoff: the node is empty, so its ring is probably new.
    hurries_until: Tick,
    random: Random,
}

#[derive(Debug, Default)]
struct SyncPeer {
    id: Option<NodeId>,
    is_away: bool,
    failures: u32,
    rests_until: Tick,
    /// Set when the peer has come back: the time at which to sync the partitions shared with it.
    returned_at: Option<Tick>,
    /// The partitions that both nodes have to keep in sync.
    shared: BTreeSet<u32>,
    /// Of these, the ones that are to be synced as soon as possible.
    requested: BTreeSet<u32>,
    /// By partition: the start time of the last completed sync.
    synced: BTreeMap<u32, Tick>,
}

impl SyncPeers {
    pub(super) fn new(config: &MaintenanceConfig, holdings: &LocalPartitions, now: Tick) -> Self {
        let MaintenanceConfig { return_after_ms, retry_min_ms, retry_max_ms, .. } = *config;
        let (nodes, busy) = (BTreeMap::new(), BTreeMap::new());
        let is_empty = holdings.rows().all(|(_, row)| row.records == 0);
        let hurries_until = now.after(if is_empty { return_after_ms } else { 0 });
        let random = Random::new(!config.seed);
        let mut peers = Self { return_after_ms, retry_min_ms, retry_max_ms, nodes, busy, hurries_until, random };
        peers.follow(holdings, true);
        peers
    }

    /// Applies a ring change. A peer's state is kept, unless its index was given to another node. Requested syncs are
    /// dropped if the partitions were renumbered.
    pub(super) fn follow(&mut self, holdings: &LocalPartitions, are_renumbered: bool) {
        let members = (0..).map(NodeIndex).zip(&holdings.layout().members);
        for (node, member) in members.filter(|(node, _)| Some(*node) != holdings.me()) {
            let peer = self.nodes.entry(node).or_default();
            if peer.id != Some(member.id) {
                *peer = SyncPeer { id: Some(member.id), ..SyncPeer::default() };
            }
            peer.shared.clear();
            if are_renumbered {
                peer.requested.clear();
                peer.synced.clear();
            }
        }
        if let Some(me) = holdings.me() {
            self.nodes.remove(&me);
        }
        if are_renumbered {
            self.busy.clear();
        }
        for (partition, _) in holdings.rows() {
            self.share(holdings, partition);
        }
        for peer in self.nodes.values_mut() {
            peer.requested.retain(|partition| peer.shared.contains(partition));
        }
    }

    /// Applies a change to one partition's owners, or to which of them have a complete copy.
    pub(super) fn follow_partition(&mut self, holdings: &LocalPartitions, partition: u32) {
        for peer in self.nodes.values_mut() {
            peer.shared.remove(&partition);
        }
        self.share(holdings, partition);
        for peer in self.nodes.values_mut() {
            if !peer.shared.contains(&partition) {
                peer.requested.remove(&partition);
            }
        }
    }

    /// Records that a node became reachable or unreachable; `true` if it came back.
    pub(super) fn set_reachable(&mut self, now: Tick, node: NodeIndex, reachable: bool) -> bool {
        let Some(peer) = self.nodes.get_mut(&node) else { return false };
        let is_back = peer.is_away && reachable;
        peer.is_away = !reachable;
        if reachable {
            (peer.failures, peer.rests_until) = (0, now);
        }
        if is_back {
            peer.returned_at = Some(now.after(self.return_after_ms));
        }
        is_back
    }

    pub(super) fn forgive(&mut self) {
        for peer in self.nodes.values_mut() {
            (peer.failures, peer.rests_until) = (0, Tick(0));
        }
    }

    /// When the next sync with a node that came back is due.
    pub(super) fn next_return(&self) -> Option<Tick> {
        self.nodes.values().filter_map(|peer| peer.returned_at).min()
    }

    /// The nodes that came back long enough ago.
    pub(super) fn returned(&mut self, now: Tick) -> Vec<NodeIndex> {
        let is_due = |peer: &mut SyncPeer| peer.returned_at.take_if(|due| *due <= now).is_some();
        self.nodes.iter_mut().filter_map(|(node, peer)| is_due(peer).then_some(*node)).collect()
    }

    /// Requests a sync of every shared partition with every peer. Returns how many of the requests are new.
    pub(super) fn request_all(&mut self) -> usize {
        self.nodes.values_mut().map(SyncPeer::request_all).sum()
    }

    /// Requests a sync of all partitions shared with one node.
    pub(super) fn request_with(&mut self, node: NodeIndex) -> usize {
        self.nodes.get_mut(&node).map_or(0, SyncPeer::request_all)
    }

    /// Requests a sync of one partition with all its owners.
    pub(super) fn request_partition(&mut self, partition: u32) -> usize {
        self.nodes.values_mut().filter_map(|peer| peer.request(partition).then_some(())).count()
    }

    /// Requests a sync of one partition with one owner; `false` if it is requested already.
    pub(super) fn request(&mut self, partition: u32, node: NodeIndex) -> bool {
        self.nodes.get_mut(&node).is_some_and(|peer| peer.request(partition))
    }

    /// Requests the syncs with a node that are missing since a time, and returns how many requests are new. `None` if
    /// no sync is missing.
    pub(super) fn catch_up(&mut self, now: Tick, node: NodeIndex, since: Tick) -> Option<usize> {
        let SyncPeer { shared, requested, synced, .. } = self.nodes.get_mut(&node)?;
        let mut missing = shared.iter().filter(|at| synced.get(at).is_none_or(|began| *began <= since)).peekable();
        missing.peek()?;
        let is_due = now < self.hurries_until || now.since(since) >= self.return_after_ms;
        Some(missing.filter(|at| is_due && !self.busy.contains_key(at) && requested.insert(**at)).count())
    }

    pub(super) fn has_requests(&self) -> bool {
        self.nodes.values().any(|peer| !peer.requested.is_empty())
    }

    /// The number of partitions that wait for a sync with a reachable peer, without those that are being synced.
    pub(super) fn waiting_partitions(&self) -> usize {
        let requested = self.nodes.values().filter(|peer| !peer.is_away).flat_map(|peer| &peer.requested);
        requested.filter(|partition| !self.busy.contains_key(partition)).collect::<BTreeSet<_>>().len()
    }

    /// When the next requested sync can start, as far as it depends on time.
    pub(super) fn next_request(&self) -> Option<Tick> {
        let ready = self.nodes.values().filter(|peer| !peer.is_away);
        ready
            .filter(|peer| peer.requested.iter().any(|partition| !self.busy.contains_key(partition)))
            .map(|peer| peer.rests_until)
            .min()
    }

    /// A requested sync that can start; its partition is busy until [`SyncPeers::exchange_ended`].
    ///
    /// The choice is random. A node that was down and all its peers sync at the same time, and in a fixed order they
    /// would all transfer the same records.
    pub(super) fn take_request(&mut self, now: Tick) -> Option<(u32, NodeIndex)> {
        let first = NodeIndex(self.random.below(u64::from(self.nodes.last_key_value()?.0.0) + 1) as u16);
        let peers = self.nodes.range(first..).chain(self.nodes.range(..first));
        let (partition, node) = peers.filter(|(_, peer)| peer.is_ready(now)).find_map(|(node, peer)| {
            let first = self.random.below(u64::from(*peer.requested.last()?) + 1) as u32;
            let mut requested = peer.requested.range(first..).chain(peer.requested.range(..first));
            requested.find(|partition| !self.busy.contains_key(partition)).map(|partition| (*partition, *node))
        })?;
        self.nodes.get_mut(&node)?.requested.remove(&partition);
        self.busy.insert(partition, now);
        Some((partition, node))
    }

    /// One of the other owners that a partition can be synced with, chosen by any number, and whether this sync was not
    /// requested already; the partition is busy until [`SyncPeers::exchange_ended`].
    pub(super) fn take_owner(&mut self, now: Tick, partition: u32, any: u64) -> Option<(NodeIndex, bool)> {
        if self.busy.contains_key(&partition) {
            return None;
        }
        let shares = |peer: &SyncPeer| peer.is_ready(now) && peer.shared.contains(&partition);
        let ready: Vec<NodeIndex> = self.nodes.iter().filter(|(_, peer)| shares(peer)).map(|(node, _)| *node).collect();
        let chosen = ready.get(usize::try_from(any % (ready.len() as u64).max(1)).unwrap_or(0)).copied()?;
        self.busy.insert(partition, now);
        let was_requested = self.nodes.get_mut(&chosen)?.requested.remove(&partition);
        Some((chosen, !was_requested))
    }

    pub(super) fn exchange_ended(&mut self, now: Tick, partition: u32, node: NodeIndex, end: TaskResult) {
        if let Some(began) = self.busy.remove(&partition).filter(|_| end != TaskResult::Failed)
            && let Some(peer) = self.nodes.get_mut(&node)
        {
            peer.synced.insert(partition, began);
        }
        self.note(now, node, end);
    }

    pub(super) fn handoff_ended(&mut self, now: Tick, holdings: &LocalPartitions, target: NodeId, end: TaskResult) {
        if let Some(node) = holdings.layout().index_of(target) {
            self.note(now, node, end);
        }
    }

    /// Whether hints for a node can be delivered: to the node itself, or, if it owns nothing any more, to the present
    /// owners.
    pub(super) fn can_take_hints(&self, now: Tick, holdings: &LocalPartitions, target: NodeId) -> bool {
        let layout = holdings.layout();
        let Some(node) = layout.index_of(target) else { return true };
        let owns_nothing = || !layout.slots.contains(&node.0);
        self.nodes.get(&node).is_none_or(|peer| peer.is_ready(now) || owns_nothing())
    }

    /// Whether a node can be reached, as far as is known.
    pub(super) fn is_reachable(&self, node: NodeIndex) -> bool {
        self.nodes.get(&node).is_none_or(|peer| !peer.is_away)
    }

    fn share(&mut self, holdings: &LocalPartitions, partition: u32) {
        for partner in holdings.partners(partition) {
            if let Some(peer) = self.nodes.get_mut(&partner) {
                peer.shared.insert(partition);
            }
        }
    }

    fn note(&mut self, now: Tick, node: NodeIndex, end: TaskResult) {
        let Some(peer) = self.nodes.get_mut(&node) else { return };
        match end {
            TaskResult::Complete => peer.failures = 0,
            // The failure concerns one partition, not the node.
            TaskResult::NeedsOperator => {}
            TaskResult::Failed => {
                let wait_ms = (self.retry_min_ms << peer.failures.min(16)).min(self.retry_max_ms);
                // Several tasks with it may have failed for one reason.
                if peer.rests_until <= now {
                    peer.failures += 1;
                }
                peer.rests_until = peer.rests_until.max(now.after(wait_ms));
            }
        }
    }
}

impl SyncPeer {
    fn is_ready(&self, now: Tick) -> bool {
        !self.is_away && self.rests_until <= now
    }

    fn request(&mut self, partition: u32) -> bool {
        self.shared.contains(&partition) && self.requested.insert(partition)
    }

    fn request_all(&mut self) -> usize {
        let before = self.requested.len();
        self.requested.extend(&self.shared);
        self.requested.len() - before
    }
}
