//! Publishes gossip's results, such as which peers are alive, to the rest of the node. The gossip thread writes them,
//! and `status` reads them.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use dynamo::ident::NodeId;
use parking_lot::Mutex;

use super::swim::{GossipStats, Liveness};

#[derive(Debug, Default)]
pub struct MembershipView {
    liveness_by_node: Mutex<BTreeMap<NodeId, Liveness>>,
    is_running: AtomicBool,
    has_duplicate: AtomicBool,
    silent: Mutex<Vec<NodeId>>,
    /// The counters of gossip, and the factor of its timeouts.
    tally: Mutex<(GossipStats, u32)>,
}

impl MembershipView {
    /// The state of a node in gossip, if it is known there.
    pub fn liveness(&self, node: NodeId) -> Option<Liveness> {
        self.liveness_by_node.lock().get(&node).copied()
    }

    /// Whether gossip is running.
    pub fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    /// Whether another process gossips under this node's identity.
    pub fn has_duplicate(&self) -> bool {
        self.has_duplicate.load(Ordering::Relaxed)
    }

    /// The nodes that answer calls but send no gossip.
    pub fn silent(&self) -> Vec<NodeId> {
        self.silent.lock().clone()
    }

    /// Name, value and meaning of each counter.
    pub fn counters(&self) -> [(&'static str, u64, &'static str); 7] {
        let (tally, timeout_factor) = *self.tally.lock();
        [
            ("gossip_packets_out", tally.packets_out, "gossip packets sent"),
            ("gossip_bytes_out", tally.bytes_out, "bytes of gossip sent, excluding IP and UDP headers"),
            ("gossip_packets_in", tally.packets_in, "gossip packets received and read"),
            (
                "gossip_packets_dropped",
                tally.dropped(),
                "gossip packets dropped: forged, replayed, too long, malformed, or from a node outside the ring",
            ),
            ("gossip_deaths", tally.deaths, "times that gossip declared a node down"),
            ("gossip_renewals", tally.renewals, "times that gossip declared this node down while it was alive"),
            (
                "gossip_patience",
                timeout_factor.into(),
                "multiplier that this node applies to its gossip timeouts when it is slow itself; 1 is normal",
            ),
        ]
    }

    pub(super) fn set_liveness(&self, node: NodeId, liveness: Liveness) {
        self.liveness_by_node.lock().insert(node, liveness);
    }

    pub(super) fn set_silent(&self, silent: Vec<NodeId>) {
        *self.silent.lock() = silent;
    }

    /// Removes nodes that have left the ring.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.liveness_by_node.lock().retain(|node, _| is_member(*node));
    }

    pub(super) fn set_running(&self, is_running: bool) {
        self.is_running.store(is_running, Ordering::Relaxed);
    }

    /// Records that another process gossips under this node's identity, and returns whether that is new.
    pub(super) fn set_duplicate(&self) -> bool {
        !self.has_duplicate.swap(true, Ordering::Relaxed)
    }

    pub(super) fn publish(&self, tally: &GossipStats, timeout_factor: u32) {
        *self.tally.lock() = (*tally, timeout_factor);
    }
}

impl Liveness {
    /// The value in `status`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
        }
    }
}
