//! Stages the ring changes that a node requests for itself at startup: its join, or its new address. The node resends
//! them until a member has them; an operator or the autopilot then commits them. They are staged only once per process,
//! unless `quorate node join` invites the node again, so that a discarded change does not reappear.

use std::{net::SocketAddr, sync::atomic::Ordering};

use control::{
    ClusterState, Host, Peers,
    members::is_present,
    ring::own_changes::{RETRY_INTERVAL, cancel_displaced_joins, commit_alone, publish},
};
use dynamo::{
    autopilot::nodes_to_probe,
    layout::{Layout, Member, MemberState},
    staging::Change,
};

use crate::{host::NodeHost, identity::address::is_unspecified};

const LOG: &str = "server::membership::own_changes";

/// Stages this node's join, or its new address if it is a member. A node that has left stages nothing.
pub(crate) async fn announce(host: &NodeHost) {
    let layout = host.layout();
    if let Err(failure) = host.staged() {
        tracing::warn!(target: LOG, "{}", failure.message);
    }
    if layout.index_of(host.id).is_some() {
        announce_address(host, &layout).await;
        if let Err(failure) = cancel_displaced_joins(host).await {
            tracing::warn!(target: LOG, why = %failure.message, "could not check for abandoned joins");
        }
    } else if !host.config.join.through.is_empty() && !host.was_member() {
        publish(host, &layout, &changes(host, &layout)).await;
        tracing::info!(target: LOG, node = %host.id, "this node is staged to join the ring; next: quorate ring plan, unless the autopilot is on");
        repeat_when_invited(host).await;
    }
    host.disconnect();
    // The tasks of this thread must not end.
    std::future::pending().await
}

/// Stages the join again after each `quorate node join`, in case it was cancelled. Ends when the node is a member.
async fn repeat_when_invited(host: &NodeHost) {
    let mut served = None;
    loop {
        let invitation = host.blocking(move |host| Ok(host.own_invitation())).await.unwrap_or(served);
        let layout = host.layout();
        if layout.index_of(host.id).is_some() {
            return;
        }
        if invitation.is_some() && invitation != served {
            publish(host, &layout, &changes(host, &layout)).await;
        }
        served = invitation;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Stages this node's address if it has changed. Peers fall back to the staged address even before it is committed.
async fn announce_address(host: &NodeHost, layout: &Layout) {
    let address = host.config.own_address();
    let Some(member) = layout.index_of(host.id).and_then(|index| layout.member(index)) else { return };
    // The address of a node that has left does not matter.
    let is_member = is_present(member.state) && host.departure_of(host.id).is_none();
    let has_moved = is_member && !member.addresses.contains(&address) && !listens_on_ring_address(host, member).await;
    host.is_address_current.store(!has_moved, Ordering::Relaxed);
    if has_moved {
        let before = member.addresses.join(" and ");
        publish(host, layout, &[Change::Addresses { node: host.id, addresses: vec![address.clone()] }]).await;
        if host.ring_snapshot().others().next().is_none() && commit_alone(host).await {
            tracing::warn!(target: LOG, "the address of this node in the ring changed from {before} to {address}");
            return;
        }
        tracing::warn!(
            target: LOG,
            "the ring lists this node at {before}, but it is now at {address}. The new address is staged, and \
             clients will find the node once it is committed; next: quorate ring plan"
        );
    } else if host.staged().is_ok_and(|staged| nodes_to_probe(layout, &staged).iter().any(|moved| moved.id == host.id))
    {
        // It has moved back before its new address was committed.
        publish(host, layout, &[Change::Addresses { node: host.id, addresses: member.addresses.clone() }]).await;
    }
}

/// Whether the node listens on one of its addresses in the ring. If so, an operator has changed the address there, and
/// the configuration is stale.
async fn listens_on_ring_address(host: &NodeHost, member: &Member) -> bool {
    for address in member.addresses.iter().filter(|address| !is_unspecified(address)) {
        let Ok(mut found) = tokio::net::lookup_host(address).await else { continue };
        if found.any(|found: SocketAddr| found == host.config.listen) {
            return true;
        }
    }
    false
}

/// The join of this node, and the replacement of another node if the configuration asks for one.
fn changes(host: &NodeHost, layout: &Layout) -> Vec<Change> {
    let newcomer = host.config.newcomer();
    let member = Member {
        id: host.id,
        name: newcomer.name,
        zone: newcomer.zone,
        weight: newcomer.weight,
        addresses: vec![newcomer.address],
        state: MemberState::Active,
    };
    let replaces = &host.config.join.replaces;
    let old = layout.members.iter().find(|member| member.name == *replaces && member.state == MemberState::Active);
    let replace = old.map(|old| Change::Replace { old: old.id, new: host.id });
    [Change::Join(member)].into_iter().chain(replace).collect()
}
