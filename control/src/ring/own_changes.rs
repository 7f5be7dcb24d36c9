//! Stages the ring changes that a node requests for itself: its join, or a new address.

use std::time::Duration;

use dynamo::{
    autopilot::nodes_to_probe,
    layout::{Layout, Member},
    operation::Failure,
    staging::{Change, Subject},
};
use schema::convert::CommitRequest;

use super::{commit, plan};
use crate::{
    ClusterState, Host,
    survey::{catch_up, collect_reports_from},
};

const LOG: &str = "server::membership::own_changes";

/// The pause before the next attempt when no member answered.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Commits the new address of the only node of a ring, if nothing else is staged. No other node has to agree, and until
/// the commit, clients try the node's old address.
pub async fn commit_alone(host: &impl Host) -> bool {
    let Ok(staging) = plan::staging(host).await else { return false };
    let is_all = matches!(&*staging.staged, [Change::Addresses { node: moved, .. }] if *moved == host.id());
    let Some(plan) = staging.plan.filter(|_| is_all) else { return false };
    let commit = CommitRequest { epoch: plan.epoch, plan: plan.hash, accept_loss: false, without_acceptors: false };
    match commit::commit(host, commit).await {
        Ok(decision) => !decision.is_conflict,
        Err(failure) => {
            tracing::warn!(target: LOG, why = %failure.message, "the new address could not be committed");
            false
        }
    }
}

/// Cancels the joins that other processes staged at this member's address, such as after a boot without its volume.
/// Those processes have exited, since this one holds the address, and the next plan would replace this member with one
/// of them.
pub async fn cancel_displaced_joins(host: &impl Host) -> Result<(), Failure> {
    let known = host.members();
    let is_asked = |member| !known.is_large() || known.is_acceptor(member);
    let survey = collect_reports_from(host, is_asked).await?;
    catch_up(host, survey.epoch()).await;
    let (layout, address) = (host.layout(), host.address());
    let mut displaced = nodes_to_probe(&layout, &survey.staged);
    displaced.retain(|new| layout.index_of(new.id).is_none() && new.addresses.contains(&address));
    if displaced.is_empty() || layout.epoch < survey.epoch() {
        return Ok(());
    }
    let undo = displaced.iter().map(|new| Change::Undo(Subject::Node(new.id))).collect();
    host.blocking(move |host| host.stage_changes(undo)).await?;
    tracing::info!(target: LOG, "canceled the join that an earlier process requested at this node's address");
    collect_reports_from(host, is_asked).await.map(drop)
}

/// Stages changes and sends them to the members until one of them has answered.
pub async fn publish(host: &impl Host, layout: &Layout, changes: &[Change]) {
    loop {
        let staged = stage(host, layout, changes).await;
        // Connections are kept for one attempt.
        host.disconnect();
        let Err(failure) = staged else { return };
        tracing::debug!(target: LOG, why = %failure.message, "no member of the ring has received this node's staged changes yet");
        host.sleep(RETRY_INTERVAL).await;
    }
}

async fn stage(host: &impl Host, layout: &Layout, changes: &[Change]) -> Result<(), Failure> {
    // Every plan queries the acceptors, so a node that joins a large ring notifies only them. A new address concerns
    // all members.
    let ring = host.members();
    let is_told = |member| !ring.is_large() || ring.me.is_some() || ring.is_acceptor(member);
    let known = collect_reports_from(host, is_told).await?.staged.pending(layout);
    let missing = changes.iter().filter(|change| !known.contains(change)).cloned();
    let wanted: Vec<Change> = undo_stale_joins(changes, &known).chain(missing).collect();
    if !wanted.is_empty() {
        host.offload(move |host| host.stage_as(host.id(), wanted)).await?;
    }
    let survey = collect_reports_from(host, is_told).await?;
    let no_answer = "no member responded; resending the changes";
    let is_alone = host.members().others().next().is_none();
    let is_received = is_alone || survey.answers.iter().any(|(id, _)| *id != host.id());
    is_received.then_some(()).ok_or_else(|| Failure::new(dynamo::operation::ErrorCode::Unavailable, no_answer))
}

/// Undoes the join that this node staged before it lost its data: no other node joins at its address.
fn undo_stale_joins<'c>(changes: &'c [Change], staged: &'c [Change]) -> impl Iterator<Item = Change> + 'c {
    let joining = |change: &'c Change| if let Change::Join(member) = change { Some(member) } else { None };
    let me = changes.iter().find_map(joining);
    let is_former = move |other: &&Member| me.is_some_and(|me| me.id != other.id && me.addresses == other.addresses);
    staged.iter().filter_map(joining).filter(is_former).map(|other| Change::Undo(Subject::Node(other.id)))
}
