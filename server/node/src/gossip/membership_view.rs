//! Publishes gossip's results, such as which peers are alive, to the rest of the node. The gossip thread writes them,
//! and `status` reads them.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use dynamo::ident::NodeId;

use super::swim::{GossipStats, Liveness};
use crate::process::counters::Count;

#[derive(Debug, Default)]
pub struct MembershipView {
    liveness_by_node: Mutex<BTreeMap<NodeId, Liveness>>,
    is_running: AtomicBool,
    has_duplicate: AtomicBool,
    silent: Mutex<Vec<NodeId>>,
    tally: Tallies,
}

/// Counters of gossip, and the node's own health.
#[derive(Debug, Default)]
struct Tallies {
    packets_out: Count,
    bytes_out: Count,
    packets_in: Count,
    dropped: Count,
    deaths: Count,
    renewals: Count,
    timeout_factor: Count,
}

impl MembershipView {
    /// The state of a node in gossip, if it is known there.
    pub fn liveness(&self, node: NodeId) -> Option<Liveness> {
        self.liveness_by_node().get(&node).copied()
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
        self.silent.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Name, value and meaning of each counter.
    pub fn counters(&self) -> [(&'static str, u64, &'static str); 7] {
        let Tallies { packets_out, bytes_out, packets_in, dropped, deaths, renewals, timeout_factor } = &self.tally;
        [
            ("gossip_packets_out", packets_out.read(), "gossip packets sent"),
            ("gossip_bytes_out", bytes_out.read(), "bytes of gossip sent, excluding IP and UDP headers"),
            ("gossip_packets_in", packets_in.read(), "gossip packets received and read"),
            (
                "gossip_packets_dropped",
                dropped.read(),
                "gossip packets dropped: forged, replayed, too long, malformed, or from a node outside the ring",
            ),
            ("gossip_deaths", deaths.read(), "times that gossip declared a node down"),
            ("gossip_renewals", renewals.read(), "times that gossip declared this node down while it was alive"),
            (
                "gossip_patience",
                timeout_factor.read(),
                "multiplier that this node applies to its gossip timeouts when it is slow itself; 1 is normal",
            ),
        ]
    }

    pub(super) fn set_liveness(&self, node: NodeId, liveness: Liveness) {
        self.liveness_by_node().insert(node, liveness);
    }

    pub(super) fn set_silent(&self, silent: Vec<NodeId>) {
        *self.silent.lock().unwrap_or_else(PoisonError::into_inner) = silent;
    }

    /// Removes nodes that have left the ring.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.liveness_by_node().retain(|node, _| is_member(*node));
    }

    pub(super) fn set_running(&self, is_running: bool) {
        self.is_running.store(is_running, Ordering::Relaxed);
    }

    /// Records that another process gossips under this node's identity, and returns whether that is new.
    pub(super) fn set_duplicate(&self) -> bool {
        !self.has_duplicate.swap(true, Ordering::Relaxed)
    }

    pub(super) fn publish(&self, tally: &GossipStats, timeout_factor: u32) {
        let GossipStats { packets_out, bytes_out, packets_in, deaths, renewals, .. } = *tally;
        self.tally.packets_out.set(packets_out);
        self.tally.bytes_out.set(bytes_out);
        self.tally.packets_in.set(packets_in);
        self.tally.dropped.set(tally.dropped());
        self.tally.deaths.set(deaths);
        self.tally.renewals.set(renewals);
        self.tally.timeout_factor.set(u64::from(timeout_factor));
    }

    fn liveness_by_node(&self) -> MutexGuard<'_, BTreeMap<NodeId, Liveness>> {
        self.liveness_by_node.lock().unwrap_or_else(PoisonError::into_inner)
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
