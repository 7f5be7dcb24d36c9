//! Chooses the coordinator for an operation, as a pure function of the cluster layout, the nodes' health and the key.
//!
//! Writes go to the first healthy owner in the key's preference list. Always using the same owner keeps the key's
//! vector clock small, and lets one node order its writes. Reads go there too, so that they share calls, unless
//! the client's zone has another owner. If that node is busy or slow, they go to the better of two random owners, judged
//! by operations in flight and latency.
//!
//! A non-owner is chosen only when no owner is usable. At level `available`, that is the first fallback node, which
//! coordinates in place of the owners, so that all clients of the key use the same node. At other levels it is any
//! node, which forwards the request. If no node appears healthy, an owner is tried anyway, because the client's health
//! information may be wrong and the alternative is a certain error.
//!
//! A node that is leaving the ring is chosen only as a last resort. One that has left or was force-removed is never
//! chosen.

use dynamo::{
    custody::Custody,
    ident::Id,
    layout::{Layout, MemberState, NodeIndex},
};

use crate::random::Random;

/// From this many of a client's operations on, calls are full, and more nodes serve its reads faster than one.
const IN_FLIGHT_BUSY: u32 = 256;

/// The reported load from which a node is as busy with the operations of all clients.
const LOAD_BUSY: u8 = 8;

/// What sharing a call saves for each operation in flight. Another owner must be faster by more than that.
const SHARING_MICROS: f32 = 100.0;

/// The health of a node as routing sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    /// Whether the node may be used: its circuit breaker is closed, and it has not asked the client to back off.
    pub(crate) usable: bool,
    /// Whether the node is in the client's zone.
    pub(crate) near: bool,
    /// The operations that are queued for it or in flight to it.
    pub(crate) in_flight: u32,
    /// A moving average of the latency of its reads.
    pub(crate) latency_micros: f32,
    /// The load that it reports, 0 to 255.
    pub(crate) load: u8,
}

/// Whether an operation only reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Write,
}

/// The properties of an operation that routing depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route<'a> {
    pub(crate) id: &'a Id,
    pub(crate) kind: Kind,
    /// Restricts routing to this many of the first owners; 0 for all.
    pub(crate) owners_used: u8,
    /// Whether fallbacks may coordinate in the owners' place.
    pub(crate) fallbacks: bool,
    /// Nodes on which this operation has failed.
    pub(crate) tried: &'a [NodeIndex],
}

/// Chooses the coordinator, or returns `None` if every node was tried. `health` has an entry for each node of the
/// layout.
pub(crate) fn coordinator(
    layout: &Layout,
    health: &[Health],
    route: Route<'_>,
    random: &mut Random,
) -> Option<NodeIndex> {
    let used = if route.owners_used == 0 { usize::MAX } else { usize::from(route.owners_used) };
    let owners = layout.owners(layout.partition(route.id)).take(used);
    let untried = |node: &NodeIndex| !route.tried.contains(node);
    let usable = |node: &NodeIndex| health.get(usize::from(node.0)).is_some_and(|health| health.usable);
    let choice = match route.kind {
        Kind::Write => owners.clone().filter(untried).find(usable),
        Kind::Read => reader(owners.clone().filter(untried).filter(usable), health, random),
    };
    let fallback = || {
        let fits = |node: NodeIndex| untried(&node) && usable(&node);
        // A search that finds nothing walks the whole ring.
        let exists = route.fallbacks && (0..health.len()).any(|node| fits(NodeIndex(node as u16)));
        // If the ring has fewer custodians, the node forwards. If it has more, any node is tried next.
        exists.then(|| Custody::DEFAULT.live_fallbacks(layout, layout.partition(route.id), fits).next()).flatten()
    };
    choice
        .or_else(fallback)
        .or_else(|| any_of(layout, random, |node| stays(layout, node) && untried(node) && usable(node)))
        .or_else(|| any_of(layout, random, |node| is_there(layout, node) && untried(node) && usable(node)))
        .or_else(|| owners.clone().find(untried))
        .or_else(|| any_of(layout, random, |node| is_there(layout, node) && untried(node)))
}

/// Chooses a random node regardless of the key, like a load balancer that is not ring-aware. Takes the same arguments
/// as [`coordinator`], and falls back to it if no active member is usable.
pub(crate) fn random_node(
    layout: &Layout,
    health: &[Health],
    route: Route<'_>,
    random: &mut Random,
) -> Option<NodeIndex> {
    let usable = |node: &NodeIndex| health.get(usize::from(node.0)).is_some_and(|health| health.usable);
    any_of(layout, random, |node| stays(layout, node) && !route.tried.contains(node) && usable(node))
        .or_else(|| coordinator(layout, health, route, random))
}

/// Whether a node is an active member, not a leaving one.
fn stays(layout: &Layout, node: &NodeIndex) -> bool {
    layout.member(*node).is_some_and(|member| member.state == MemberState::Active)
}

/// Whether a node may still serve requests.
fn is_there(layout: &Layout, node: &NodeIndex) -> bool {
    layout.member(*node).is_some_and(|member| match member.state {
        MemberState::Active | MemberState::Leaving => true,
        MemberState::Lost | MemberState::Gone => false,
    })
}

/// The cost of sending an operation to a node: roughly the time that it would wait there.
fn cost(health: &Health) -> f32 {
    let load = 1.0 + f32::from(health.load) / 64.0;
    (health.in_flight as f32 + 1.0) * health.latency_micros.max(1.0) * load
}

/// The first of the closest owners, unless it is busy or much slower than another.
fn reader(
    owners: impl Iterator<Item = NodeIndex> + Clone,
    health: &[Health],
    random: &mut Random,
) -> Option<NodeIndex> {
    let of = |node: NodeIndex| &health[usize::from(node.0)];
    let has_near = owners.clone().any(|node| of(node).near);
    let closest = owners.filter(move |node| of(*node).near || !has_near);
    let first = closest.clone().next()?;
    let saved_micros = SHARING_MICROS * (1 + closest.clone().map(|node| of(node).in_flight).sum::<u32>()) as f32;
    let is_faster = |other| 2.0 * of(other).latency_micros + saved_micros < of(first).latency_micros;
    let is_busy = of(first).in_flight >= IN_FLIGHT_BUSY || of(first).load >= LOAD_BUSY;
    if is_busy || closest.clone().any(is_faster) { better_of_two(closest, health, random) } else { Some(first) }
}

fn better_of_two(
    mut pool: impl Iterator<Item = NodeIndex> + Clone,
    health: &[Health],
    random: &mut Random,
) -> Option<NodeIndex> {
    match pool.clone().count() {
        0 => None,
        1 => pool.next(),
        count => {
            let first = random.below(count as u64) as usize;
            let second = (first + 1 + random.below(count as u64 - 1) as usize) % count;
            let (low, high) = (first.min(second), first.max(second));
            let a = pool.nth(low)?;
            let b = pool.nth(high - low - 1)?;
            let costs = (cost(&health[usize::from(a.0)]), cost(&health[usize::from(b.0)]));
            // On a tie the node drawn first wins, which is random. Preference list order would always favor the same
            // node.
            let a_wins = if costs.0 == costs.1 { low == first } else { costs.0 < costs.1 };
            Some(if a_wins { a } else { b })
        }
    }
}

/// Finds a node that satisfies `fits`, starting from a random index.
fn any_of(layout: &Layout, random: &mut Random, fits: impl Fn(&NodeIndex) -> bool) -> Option<NodeIndex> {
    let count = layout.members.len();
    let start = random.below(count as u64) as usize;
    (0..count).map(|step| NodeIndex(((start + step) % count) as u16)).find(fits)
}

#[cfg(test)]
mod tests;
