//! Lets a node that has left the ring join it again, but only by invitation. A restart is not enough, because a
//! supervisor may restart the node just before it is switched off. `quorate node join` stores the invitation in the
//! cluster settings, with the current epoch (layout version), so that it does not outlast the node's next membership.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use control::{ClusterState, autopilot::requests::invitations, ring::decommission};
use dynamo::{
    autopilot::Policy,
    departures::Departure,
    layout::{Layout, MemberState},
};

use super::{Membership, unblocked};

/// How often a node checks whether it has left and is invited. Settings reach it within seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Membership {
    /// Whether this node is out of the ring: it has finished leaving, was removed, or has not joined yet.
    pub fn has_left(&self) -> bool {
        match self.layout().member_with_id(self.id).map(|member| member.state) {
            Some(MemberState::Active) => false,
            Some(MemberState::Leaving) => {
                // A node that is being replaced may still have data that the ring needs.
                matches!(self.departure_of(self.id), Some(Departure::Left | Departure::Rejected))
            }
            Some(MemberState::Lost | MemberState::Gone) | None => true,
        }
    }

    /// Returns the epoch and time of this node's latest invitation. Blocks while the settings are being written.
    pub fn own_invitation(&self) -> Option<(u64, u64)> {
        let settings = self.settings();
        let read = |entry: String| {
            let (epoch, time) = settings.get(&entry)?.split_first_chunk()?;
            Some((u64::from_be_bytes(*epoch), u64::from_be_bytes(time.try_into().ok()?)))
        };
        invitations(&self.config.name).filter_map(read).max()
    }

    /// Whether this node is invited, and its store has nothing that the ring needs. Reads the disk.
    fn may_rejoin(&self) -> bool {
        let Some((invited, _)) = self.own_invitation() else { return false };
        let Ok(stored) = self.store.layouts() else { return false };
        let is_active = |layout: Layout| layout.index_of(self.id).is_some_and(|index| layout.is_active(index));
        // Layouts since the invitation must all be available, because a pruned one may have listed this node.
        let is_current = stored.first().is_some_and(|(oldest, _)| *oldest <= invited)
            && invited <= self.epoch()
            && !stored.iter().any(|(epoch, bytes)| *epoch >= invited && Layout::decode(bytes).is_ok_and(is_active));
        // Either this node has declared that it has left, or it was dropped from the layout, which requires that
        // declaration or an operator's command.
        let is_released = self.me().is_none() || self.departure_of(self.id) == Some(Departure::Left);
        is_current && is_released && !decommission::is_unconfirmed(self) && self.was_member() && self.has_handed_over()
    }
}

/// Completes when this node should discard its store and join as a new node.
pub async fn invited(node: &Arc<Membership>) {
    // Without seed addresses, the node would bootstrap a separate ring.
    if node.config.join.through.is_empty() {
        return std::future::pending().await;
    }
    loop {
        let checking = Arc::clone(node);
        if node.has_left() && unblocked(move || Ok(checking.may_rejoin())).await == Ok(true) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Membership {
    /// Whether clients can't find this node until the autopilot has committed its new address. Without the autopilot, a script may
    /// wait for readiness before it commits.
    pub fn awaits_address_change(&self) -> bool {
        let layout = self.layout();
        let me = layout.member_with_id(self.id);
        !self.is_address_current.load(Ordering::Relaxed)
            && me.is_some_and(|me| !me.addresses.contains(&self.config.own_address()))
            && Policy::of(&self.settings()).is_some()
    }
}
