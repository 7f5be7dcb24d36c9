//! Decides which nodes stay connected to each other. A small ring is a full mesh. In a large one, a node stays
//! connected only to its *partners*, mainly the nodes with which it shares a partition, and pings and requests to all
//! members are paced by the ring's size. This module only computes the topology; the server makes the connections.

use alloc::{collections::BTreeSet, vec::Vec};
use core::time::Duration;

use super::Ring;
use crate::layout::{Layout, MemberState, NodeIndex};

/// The maximum number of nodes in a small ring. Even with 64 workers, a full mesh then takes under a quarter of the
/// default connection limit.
pub const SMALL_RING_NODES_MAX: usize = 16;

/// A node with more peers than this reports only those with problems, and only this many of them. Otherwise the
/// reports of all nodes together would grow with the square of their number.
pub const LISTED_PEERS_MAX: usize = 32;

/// The ping interval grows by this for each node, which keeps a node at about three pings a second.
const PING_INTERVAL_PER_NODE: Duration = Duration::from_millis(300);
const PING_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Bounds how long an idle node takes to detect a fault that gossip can't see, such as a firewall that blocks only TCP.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// A request to all members has at least this many calls in flight.
const FAN_OUT_MIN: usize = 64;
/// It takes at most this many waves of three round trips, which fits a command's timeout even between distant zones.
const WAVES_MAX: usize = 8;

/// The number of members that have not left.
pub fn nodes(layout: &Layout) -> usize {
    layout.members.iter().filter(|member| member.state != MemberState::Gone).count()
}

pub fn is_large(layout: &Layout) -> bool {
    nodes(layout) > SMALL_RING_NODES_MAX
}

/// The nodes that share a partition with `me` in any configuration that may be active and, for an acceptor, the other
/// acceptors. Their number is bounded by the partitions per node, not by the size of the ring.
pub fn partners(ring: &Ring, me: NodeIndex) -> BTreeSet<NodeIndex> {
    let newest = ring.newest();
    let layouts: Vec<_> = ring.layouts().collect();
    let (mut partners, mut owners) = (BTreeSet::new(), Vec::new());
    for partition in 0..newest.partitions() {
        let span = newest.spans.of(partition);
        owners.clear();
        owners.extend(newest.owners(partition));
        if !span.is_stable() {
            for older in layouts.iter().filter(|layout| (span.oldest..span.since).contains(&layout.epoch)) {
                owners.extend(older.owners(partition >> (newest.partition_bits - older.partition_bits)));
            }
        }
        if owners.contains(&me) {
            partners.extend(&owners);
        }
    }
    if newest.electors.contains(&me) {
        partners.extend(&newest.electors);
    }
    partners.remove(&me);
    partners
}

/// How often a connection is pinged. One that is opened on demand is closed after a whole interval without use.
pub fn ping_interval(nodes: usize) -> Duration {
    (PING_INTERVAL_PER_NODE * nodes as u32).clamp(PING_INTERVAL_MIN, PING_INTERVAL_MAX)
}

/// How many members are called concurrently for a request to all of them.
pub fn fan_out(nodes: usize) -> usize {
    nodes.div_ceil(WAVES_MAX).max(FAN_OUT_MIN)
}

/// The nodes to which `me` relays updates: the 1st, 2nd, 4th, 8th and so on after it among `others`, which is sorted.
/// If every node does so once, all are reached within log2(nodes) hops, each over several paths.
pub fn successors(me: NodeIndex, others: &[NodeIndex]) -> impl Iterator<Item = NodeIndex> + '_ {
    let next = others.partition_point(|other| *other <= me);
    let distances = (0..).map(|bit| 1_usize << bit).take_while(|distance| *distance <= others.len());
    distances.map(move |distance| others[(next + distance - 1) % others.len()])
}
