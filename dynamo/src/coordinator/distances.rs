//! Tracks the measured round-trip times to other nodes. They affect only timers and which replicas are asked first,
//! never which responses count toward a quorum.

use alloc::{vec, vec::Vec};

use super::route::Route;
use crate::layout::{Layout, MemberState, NodeIndex};

#[derive(Debug)]
pub(super) struct Distances {
    /// Round-trip times by node index; 0 for a nearby node, `None` until measured.
    round_trips_ms: Vec<Option<u32>>,
    farthest_ms: u32,
}

impl Distances {
    pub(super) fn new(layout: &Layout) -> Self {
        Self { round_trips_ms: vec![None; layout.members.len()], farthest_ms: 0 }
    }

    pub(super) fn set(&mut self, node: NodeIndex, round_trip_ms: u32) {
        if let Some(known) = self.round_trips_ms.get_mut(usize::from(node.0)) {
            *known = Some(round_trip_ms);
            self.find_farthest();
        }
    }

    /// Forgets the nodes that a new layout has removed or replaced.
    pub(super) fn follow(&mut self, before: &Layout, after: &Layout) {
        self.round_trips_ms.resize(after.members.len(), None);
        for ((known, before), after) in self.round_trips_ms.iter_mut().zip(&before.members).zip(&after.members) {
            known.take_if(|_| before.id != after.id || after.state == MemberState::Gone);
        }
        self.find_farthest();
    }

    pub(super) fn farthest_ms(&self) -> u32 {
        self.farthest_ms
    }

    /// The round-trip time to another node. An unmeasured node is assumed to be as far away as the farthest one.
    pub(super) fn to(&self, node: NodeIndex) -> u32 {
        self.round_trips_ms.get(usize::from(node.0)).copied().flatten().unwrap_or(self.farthest_ms)
    }

    /// The round trip to the farthest node of a route.
    pub(super) fn across(&self, route: &Route) -> u32 {
        if self.farthest_ms == 0 {
            return 0;
        }
        let others = route.replicas().iter().filter(|replica| !route.is_me(*replica));
        others.map(|replica| self.to(route.node(replica))).max().unwrap_or(0)
    }

    fn find_farthest(&mut self) {
        self.farthest_ms = self.round_trips_ms.iter().flatten().copied().max().unwrap_or(0);
    }
}
