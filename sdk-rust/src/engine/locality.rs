//! Routing optimizations that override [`crate::routing`] for an operation's first attempt.
//!
//! Reads that are submitted together go to the same owner, because an RPC costs far more than one more read in it. If
//! zones are far apart, a write goes to the owner in the client's zone, which forwards it to the usual coordinator.
//! That saves a cross-zone round trip (`docs/design/requests.md`, "Distant zones").

use std::time::{Duration, Instant};

use dynamo::layout::NodeIndex;

use super::{BATCH_WANTED, Effect, Engine, link::LinkId, table::Entry};
use crate::routing::Kind;

/// The maximum average value size for sending reads to the same owner. Larger reads cost more than their RPC, so they
/// are spread over the owners.
const SHARED_READ_BYTES_MAX: f32 = 16_384.0;

/// The number of cross-zone round trips added to an attempt's timeout. There are two because a write may read first.
const EXTRA_ROUND_TRIPS: u32 = 2;

/// After this many attempts, an unconfirmed write is no longer forwarded: its usual coordinator may be frozen, and each
/// forwarding node would wait for it again.
const FORWARDED_ATTEMPTS_MAX: u32 = 2;

/// How many nodes of its zone a client connects to in advance. In a larger zone, the others report their distance when
/// they are first used.
const EARLY_CONNECTIONS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Locality {
    /// The node that was chosen for the latest read.
    pub(super) last_read: Option<NodeIndex>,
    /// The longest round trip between nodes that any member has reported.
    pub(super) distance: Duration,
}

impl Engine {
    /// Records a node's round-trip time to its farthest peer.
    pub(crate) fn note_distance(&mut self, now: Instant, link: LinkId, distance_ms: u32) {
        let known = &mut self.links[link.0].distance_ms;
        if known.unwrap_or(0) == distance_ms {
            return;
        }
        *known = Some(distance_ms);
        let is_first = self.locality.distance.is_zero() && distance_ms > 0;
        self.update_distance();
        if !is_first || self.subset.is_some() {
            return;
        }
        // Each node of this zone must report a distance itself before it is asked to forward writes.
        let near = self.of_member.iter().zip(&self.health).filter(|(_, health)| health.near);
        let near: Vec<LinkId> = near.map(|(link, _)| *link).take(EARLY_CONNECTIONS_MAX).collect();
        for link in near {
            if self.want_connection(now, link) {
                self.effects.push(Effect::Connect(link));
            }
        }
    }

    /// Whether the node must forward the writes of this call to their usual coordinators.
    pub(crate) fn is_unrouted(&self, call: u64) -> bool {
        let Some(call) = self.calls.get(&call) else { return false };
        let link = &self.links[call.link.0];
        let is_near = link.member.is_some_and(|node| self.health[usize::from(node.0)].near);
        let mut entries = call.tickets.iter().filter_map(|ticket| self.table.get(*ticket));
        (self.subset.is_some() || link.distance_ms.is_some() && is_near)
            && entries.any(|entry| entry.kind == Kind::Write && may_forward(entry, entry.sent))
    }

    pub(super) fn update_distance(&mut self) {
        let reported = self.of_member.iter().filter_map(|link| self.links[link.0].distance_ms);
        self.locality.distance = Duration::from_millis(reported.max().unwrap_or(0).into());
    }

    pub(super) fn attempt_timeout(&self) -> Duration {
        self.settings.attempt_timeout + self.locality.distance * EXTRA_ROUND_TRIPS
    }

    pub(super) fn shortcut(&self, entry: &Entry) -> Option<NodeIndex> {
        let operation = &entry.submission.operation;
        if entry.attempt > 0 || operation.consistency.n > 0 || self.settings.random_node {
            return None;
        }
        let health = |node: &NodeIndex| &self.health[usize::from(node.0)];
        let link = |node: &NodeIndex| &self.links[self.of_member[usize::from(node.0)].0];
        let partition = self.layout.partition(&operation.address.store_key.id());
        let mut owners = self.layout.owners(partition).filter(|node| health(node).usable);
        match entry.kind {
            Kind::Read if operation.consistency.is_for_update => None,
            Kind::Read => {
                let node = owners.clone().find(|node| Some(*node) == self.locality.last_read)?;
                let link = link(&node);
                let gathered = link.queues[self.traffic(entry)].gathered.len();
                let has_room = (1..BATCH_WANTED).contains(&gathered) && link.answer_bytes <= SHARED_READ_BYTES_MAX;
                let is_closest = health(&node).near || !owners.any(|other| health(&other).near);
                (link.is_up() && has_room && is_closest).then_some(node)
            }
            Kind::Write if self.locality.distance.is_zero() => None,
            // A node can't resend these, so it would save no round trip.
            Kind::Write if operation.action.is_conditional() || entry.is_strong_write(&self.layout) => None,
            Kind::Write => {
                let node = owners.find(|node| health(node).near)?;
                (link(&node).distance_ms > Some(0)).then_some(node)
            }
        }
    }
}

/// Whether an attempt, counted from 1, may go through a node that forwards it.
pub(super) fn may_forward(entry: &Entry, attempt: u32) -> bool {
    !entry.maybe_applied || attempt <= FORWARDED_ATTEMPTS_MAX
}
