//! Handles the `Admin` requests that stage ring changes and report the ring's history and rebalancing progress. The
//! logic is in [`control::ring`].

use std::sync::Arc;

use control::{
    ClusterState, Host, lock_out,
    ring::{decommission, descriptions, plan},
    state::is_barred,
};
use dynamo::{
    autopilot::is_author,
    ident::NodeId,
    layout::Layout,
    operation::{ErrorCode, Failure},
    staging::{Change, Subject, changes_to_revert},
};
use schema::convert::{HistoryEntry, StagedPlan, TRANSFERS_MAX, Transfer, Transfers};
use server::{membership::PeerHealth, worker::NodeParts};

use crate::host::NodeHost;

/// Stages changes and returns their plan.
pub(super) async fn stage(node: &Arc<NodeParts>, changes: Vec<Change>) -> Result<StagedPlan, Failure> {
    let layout = node.membership.layout();
    changes.iter().try_for_each(|change| check(node, &layout, change))?;
    if let Some(id) = node.membership.former_members(&changes).first() {
        let message = format!(
            "node {id} was permanently removed and may hold deleted values; nothing was staged. Start it on an empty \
             directory to give it a new identity"
        );
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    NodeHost::new(node).blocking(move |host| host.stage_changes(changes)).await?;
    let staged = plan::staging(&NodeHost::new(node)).await;
    staged.map_err(|failure| unplanned("the changes are staged", failure))
}

/// The error for a request that was applied, but whose resulting plan could not be computed.
fn unplanned(done: &str, failure: Failure) -> Failure {
    let message = format!("{done}, but planning failed: {}; next: quorate ring plan", failure.message);
    Failure { maybe_applied: true, message: message.into(), ..failure }
}

/// Discards all staged changes of the nodes that can be reached.
pub(super) async fn clear(node: &Arc<NodeParts>) -> Result<StagedPlan, Failure> {
    // Collect the peers' staged changes first: only known changes can be discarded.
    plan::staging(&NodeHost::new(node)).await?;
    NodeHost::new(node).blocking(move |host| host.clear_staged()).await?;
    let staged = plan::staging(&NodeHost::new(node)).await;
    staged.map_err(|failure| unplanned("the staged changes are discarded", failure))
}

/// The newest layout that did more than reorder owners, after its predecessor. `None` if the ring was never changed.
async fn last_change(node: &Arc<NodeParts>, mut after: Arc<Layout>) -> Result<Option<[Arc<Layout>; 2]>, Failure> {
    while after.epoch > 1 {
        let wanted = after.epoch - 1;
        let before = Arc::new(NodeHost::new(node).blocking(move |host| layout_at(&host.node, wanted)).await?);
        if !after.only_reorders(&before) {
            return Ok(Some([before, after]));
        }
        after = before;
    }
    Ok(None)
}

/// Stages the changes that undo the last change. `epoch` must be its epoch or a later one, or 0.
pub(super) async fn abort(node: &Arc<NodeParts>, epoch: u64) -> Result<StagedPlan, Failure> {
    let newest = node.membership.layout();
    let refused = |message: String| Err(Failure::new(ErrorCode::InvalidRequest, message));
    let Some([before, changed]) = last_change(node, Arc::clone(&newest)).await? else {
        return refused("the ring was never changed; nothing was staged".to_owned());
    };
    match epoch {
        0 => {}
        epoch if epoch < changed.epoch => {
            return refused(format!(
                "epoch {epoch} is not the latest ({} is), and only the latest can be undone; nothing was staged",
                changed.epoch
            ));
        }
        epoch if epoch > newest.epoch => return Err(not_here(format!("this node does not have epoch {epoch} yet"))),
        _ => {}
    }
    let changes = changes_to_revert(&before, &newest);
    if changes.is_empty() {
        return refused(format!(
            "nothing in epoch {} can be undone: partition splits, address changes and force-removals are permanent; \
             nothing was staged",
            changed.epoch
        ));
    }
    stage(node, changes).await
}

/// Locks out a replaced node that is down.
pub(super) async fn forget(node: &Arc<NodeParts>, forgotten: NodeId) -> Result<(), Failure> {
    let known = node.membership.ring_snapshot();
    let is_here = known
        .index_of(forgotten)
        .is_some_and(|index| known.gauges(index).any(|gauge| gauge.health() == PeerHealth::Up));
    if is_here {
        let message = format!(
            "node {} is connected and will hand off its data, then report when it may be stopped; nothing was done",
            known.name_of(forgotten)
        );
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    lock_out::reject_for_operator(&NodeHost::new(node), forgotten).await
}

/// The layouts in this node's store, the oldest first.
pub(super) async fn history(node: &Arc<NodeParts>) -> Result<Vec<HistoryEntry>, Failure> {
    NodeHost::new(node).blocking(move |host| read_history(&host.node)).await
}

/// The partitions that move to or from this node.
pub(super) fn transfers(node: &NodeParts) -> Transfers {
    let (totals, transfers) = node.maintenance.transfers();
    let known = node.membership.ring_snapshot();
    let name = |peer| known.layout().member(peer).map_or_else(String::new, |member| member.name.clone());
    let encode_transfer = |transfer: dynamo::maintenance::Transfer| Transfer {
        partition: transfer.view.prefix,
        bits: transfer.view.bits,
        state: transfer.state.name().to_owned(),
        peer: transfer.peer.map_or_else(String::new, name),
        records: transfer.records,
        records_total: transfer.records_total,
        bytes: transfer.bytes,
        lo: transfer.view.lo,
        hi: transfer.view.hi,
        trouble: transfer.reason.unwrap_or_default(),
    };
    Transfers {
        // The totals apply to the maintenance thread's epoch, which may lag behind the ring's.
        epoch: totals.epoch,
        coming: totals.coming,
        // A leaving node counts as moving until another node has confirmed its departure.
        going: totals.going.max(u32::from(decommission::is_unconfirmed(&*node.membership))),
        unsettled: totals.unstable,
        bytes_in: totals.bytes_in,
        bytes_per_second: totals.bytes_per_second,
        transfers: transfers.into_iter().take(TRANSFERS_MAX).map(encode_transfer).collect(),
        throttle: node.repair_status().throttle,
        waits_for_space: totals.waits_for_space,
    }
}

/// Validates a change in isolation. The planner validates the combination.
fn check(node: &NodeParts, layout: &Layout, change: &Change) -> Result<(), Failure> {
    let refused = |message: String| Err(Failure::new(ErrorCode::InvalidRequest, message));
    node.membership.regions.check_change(change)?;
    match change {
        Change::PartitionBits(bits) if *bits < layout.partition_bits => refused(format!(
            "there are 2^{} partitions; they can be split, but not merged to 2^{bits}; nothing was staged",
            layout.partition_bits
        )),
        Change::Join(member) if node.membership.departures().is_locked_out(member.id) => refused(format!(
            "{} was replaced and locked out, so it can't rejoin with its old data, which may include deleted values; \
                 nothing was staged",
            member.name
        )),
        Change::Join(member) if is_barred(&*node.membership, layout, member.id) => refused(format!(
            "{} was replaced and its lock-out has begun, so it can't rejoin with its old data; nothing was staged. \
             Start it on an empty directory",
            member.name
        )),
        Change::Leave(node) | Change::Lost(node) if layout.index_of(*node).is_none() => {
            refused(format!("the ring has no node {node}; nothing was staged"))
        }
        Change::Join(_)
        | Change::Leave(_)
        | Change::Replace { .. }
        | Change::Lost(_)
        | Change::Reweight { .. }
        | Change::Zone { .. }
        | Change::Addresses { .. }
        | Change::Bucket { .. }
        | Change::Replicas(_)
        | Change::PartitionBits(_)
        | Change::Undo(Subject::Node(_) | Subject::Bucket(_) | Subject::Replicas | Subject::PartitionBits) => Ok(()),
    }
}

fn read_history(node: &NodeParts) -> Result<Vec<HistoryEntry>, Failure> {
    let (access, settings) = (node.access.snapshot(), node.membership.settings());
    let mut entries = Vec::new();
    let mut before: Option<Layout> = None;
    for (epoch, bytes) in node.store.layouts().map_err(|error| unreadable(&error))? {
        let layout = Layout::decode(&bytes).map_err(|error| unreadable(&error))?;
        let parent = before.as_ref().filter(|before| before.epoch + 1 == layout.epoch);
        entries.push(HistoryEntry {
            epoch,
            hash: layout.hash(),
            learned_ms: node.store.learned_ms(epoch).ok().flatten().filter(|learned_ms| *learned_ms > 0),
            nodes: descriptions::nodes(&layout),
            partition_bits: layout.partition_bits,
            replicas: layout.replicas,
            changes: descriptions::changes(parent, &layout),
            changed_partitions: if epoch > 1 { descriptions::changed_partitions(&layout) } else { 0 },
            author: access
                .table
                .author(epoch)
                .or(is_author(&settings, &layout).then_some("autopilot"))
                .unwrap_or_default()
                .to_owned(),
        });
        before = Some(layout);
    }
    Ok(entries)
}

/// The layout of an epoch in this node's store.
fn layout_at(node: &NodeParts, epoch: u64) -> Result<Layout, Failure> {
    let stored = node.store.layouts().map_err(|error| unreadable(&error))?;
    let Some((_, bytes)) = stored.into_iter().find(|(stored, _)| *stored == epoch) else {
        return Err(not_here(format!("this node does not have the layout for epoch {epoch}")));
    };
    Layout::decode(&bytes).map_err(|error| unreadable(&error))
}

/// The failure when this node lacks a layout that another node may have.
fn not_here(message: String) -> Failure {
    let message = format!("{message}; nothing was staged. Try another node");
    Failure::new(ErrorCode::Unavailable, message)
}

fn unreadable(problem: &dyn std::fmt::Display) -> Failure {
    Failure::new(ErrorCode::Internal, format!("cannot read the layouts stored on this node: {problem}"))
}

#[cfg(test)]
mod tests {
    use super::{ErrorCode, Failure, unplanned};

    #[test]
    fn an_error_after_the_changes_were_staged_says_that_they_are() {
        let cause = Failure::new(ErrorCode::Internal, "the staged changes of n2 can't be read: damaged");
        let failure = unplanned("the changes are staged", cause);
        assert!(failure.maybe_applied);
        assert_eq!(
            failure.message,
            "the changes are staged, but planning failed: the staged changes of n2 can't be read: damaged; next: quorate ring plan"
        );
    }
}
