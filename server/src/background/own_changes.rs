//! The changes of the ring that a node stages for itself when it starts: that it joins, or that its address has changed. It sends them to
//! the members until one of them has them. Then an operator or the autopilot commits them; a node does not stage them again while its process
//! runs, unless it is invited, so that a discarded change does not come back.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use dynamo::{
    autopilot::{Policy, nodes_to_probe},
    layout::{Layout, Member, MemberState},
    operation::Failure,
    staging::{Change, Subject},
};
use schema::convert::CommitRequest;

use super::{
    Membership, RingCalls, committing, is_asked, member_reports::collect_reports_from, planning,
    reachable::is_unspecified,
};

/// The pause before the next attempt when no member answered.
const PAUSE: Duration = Duration::from_secs(1);

impl Membership {
    /// Whether clients can't find this node until the autopilot has committed its new address. Without the autopilot, a script may
    /// wait for readiness before it commits.
    pub(crate) fn awaits_address_change(&self) -> bool {
        let layout = self.layout();
        let me = layout.index_of(self.id).and_then(|index| layout.member(index));
        !self.is_address_current.load(Ordering::Relaxed)
            && me.is_some_and(|me| !me.addresses.contains(&self.config.own_address()))
            && Policy::of(&self.settings()).is_some()
    }
}

/// Stages the join of a node that is not in the ring yet, or the new address of a member. A node that has left the ring stages nothing.
pub(crate) async fn announce(node: Arc<Membership>, peers: impl RingCalls) {
    let layout = node.layout();
    // Loads the staged changes, which the search for a node's addresses uses from now on.
    if let Err(failure) = node.staged() {
        tracing::warn!("{}", failure.message);
    }
    if layout.index_of(node.id).is_some() {
        announce_address(&node, &peers, &layout).await;
    } else if !node.config.join.through.is_empty() && !node.was_member() {
        say(&node, &peers, &layout, &changes(&node, &layout)).await;
        tracing::info!(node = %node.id, "this node is staged to join the ring; next: quorate ring plan, unless the autopilot is on");
        repeat_when_invited(&node, &peers).await;
    }
    drop(peers);
    // The tasks of this thread must not end.
    std::future::pending().await
}

/// Stages the join again after each `quorate node join`, in case it was cancelled. Ends when the node is a member.
async fn repeat_when_invited(node: &Arc<Membership>, peers: &impl RingCalls) {
    let mut served = None;
    loop {
        let reading = Arc::clone(node);
        let invitation = super::unblocked(move || Ok(reading.own_invitation())).await.unwrap_or(served);
        let layout = node.layout();
        if layout.index_of(node.id).is_some() {
            return;
        }
        if invitation.is_some() && invitation != served {
            say(node, peers, &layout, &changes(node, &layout)).await;
        }
        served = invitation;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Stages this node's address, unless the ring has it already. Peers try the staged address at once when they don't find the node at the
/// one in the ring.
async fn announce_address(node: &Arc<Membership>, peers: &impl RingCalls, layout: &Layout) {
    let address = node.config.own_address();
    let Some(member) = layout.index_of(node.id).and_then(|index| layout.member(index)) else { return };
    // The address of a node that has left does not matter.
    let is_looked_for = is_asked(member.state) && node.departure_of(node.id).is_none();
    let has_moved = is_looked_for && !member.addresses.contains(&address) && !listens_at_one(node, member).await;
    node.is_address_current.store(!has_moved, Ordering::Relaxed);
    if has_moved {
        let before = member.addresses.join(" and ");
        say(node, peers, layout, &[Change::Addresses { node: node.id, addresses: vec![address.clone()] }]).await;
        if node.ring_snapshot().others().next().is_none() && commit_alone(node, peers).await {
            tracing::warn!("the address of this node in the ring changed from {before} to {address}");
            return;
        }
        tracing::warn!(
            "the ring lists this node at {before}, but it is now at {address}. The new address is staged, and \
             clients will find the node once it is committed; next: quorate ring plan"
        );
    } else if node.staged().is_ok_and(|staged| nodes_to_probe(layout, &staged).iter().any(|moved| moved.id == node.id))
    {
        // It has moved back before its new address was committed.
        say(node, peers, layout, &[Change::Addresses { node: node.id, addresses: member.addresses.clone() }]).await;
    }
}

/// Commits the new address of a node that is alone in its ring, if nothing else is staged: no other node has to agree, and until the commit
/// clients look for the node at its old address.
async fn commit_alone(node: &Arc<Membership>, peers: &impl RingCalls) -> bool {
    let Ok(staging) = planning::staging(node, peers).await else { return false };
    let is_all = matches!(&*staging.staged, [Change::Addresses { node: moved, .. }] if *moved == node.id);
    let Some(plan) = staging.plan.filter(|_| is_all) else { return false };
    let commit = CommitRequest { epoch: plan.epoch, plan: plan.hash, accept_loss: false };
    match committing::commit(node, peers, commit).await {
        Ok(decision) => !decision.is_conflict,
        Err(failure) => {
            tracing::warn!(why = %failure.message, "the new address could not be committed");
            false
        }
    }
}

/// Whether the node listens at an address that the ring has for it. Then an operator has changed the address in the ring, and the
/// configuration still has the old one.
async fn listens_at_one(node: &Membership, member: &Member) -> bool {
    for address in member.addresses.iter().filter(|address| !is_unspecified(address)) {
        let Ok(mut found) = tokio::net::lookup_host(address).await else { continue };
        if found.any(|found: SocketAddr| found == node.config.listen) {
            return true;
        }
    }
    false
}

/// Stages changes and sends them to the members until one of them has answered.
async fn say(node: &Arc<Membership>, peers: &impl RingCalls, layout: &Layout, changes: &[Change]) {
    loop {
        let staged = stage(node, peers, layout, changes).await;
        // Connections are kept for one attempt.
        peers.disconnect();
        let Err(failure) = staged else { return };
        tracing::debug!(why = %failure.message, "no member of the ring has received this node's staged changes yet");
        tokio::time::sleep(PAUSE).await;
    }
}

async fn stage(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    layout: &Layout,
    changes: &[Change],
) -> Result<(), Failure> {
    // Every plan asks the acceptors, so a newcomer to a large ring tells only them. A new address concerns all members.
    let ring = node.ring_snapshot();
    let is_told = |member| !ring.is_large() || ring.me.is_some() || ring.is_acceptor(member);
    let known = collect_reports_from(node, peers, is_told).await?.staged.pending(layout);
    let missing = changes.iter().filter(|change| !known.contains(change)).cloned();
    let wanted: Vec<Change> = former_selves(changes, &known).chain(missing).collect();
    if !wanted.is_empty() {
        let taker = Arc::clone(node);
        let staged = tokio::task::spawn_blocking(move || taker.stage_as(taker.id, wanted)).await;
        staged.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
    }
    let gathered = collect_reports_from(node, peers, is_told).await?;
    let no_answer = "no member responded; resending the changes";
    let is_alone = node.ring_snapshot().others().next().is_none();
    let is_received = is_alone || gathered.answers.iter().any(|(id, _)| *id != node.id);
    is_received.then_some(()).ok_or_else(|| Failure::new(dynamo::operation::ErrorCode::Unavailable, no_answer))
}

/// Undoes the join that this node staged before it lost its data: no other node joins at its address.
fn former_selves<'c>(changes: &'c [Change], staged: &'c [Change]) -> impl Iterator<Item = Change> + 'c {
    let joining = |change: &'c Change| if let Change::Join(member) = change { Some(member) } else { None };
    let me = changes.iter().find_map(joining);
    let is_former = move |other: &&Member| me.is_some_and(|me| me.id != other.id && me.addresses == other.addresses);
    staged.iter().filter_map(joining).filter(is_former).map(|other| Change::Undo(Subject::Node(other.id)))
}

/// The join of this node, and the replacement of another node if the configuration asks for one.
fn changes(node: &Membership, layout: &Layout) -> Vec<Change> {
    let newcomer = node.config.newcomer();
    let member = Member {
        id: node.id,
        name: newcomer.name,
        zone: newcomer.zone,
        weight: newcomer.weight,
        addresses: vec![newcomer.address],
        state: MemberState::Active,
    };
    let replaces = &node.config.join.replaces;
    let old = layout.members.iter().find(|member| member.name == *replaces && member.state == MemberState::Active);
    let replace = old.map(|old| Change::Replace { old: old.id, new: node.id });
    [Change::Join(member)].into_iter().chain(replace).collect()
}
