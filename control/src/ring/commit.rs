//! Committing a plan: the plan is computed again from what is staged, and must be the one that the operator saw; then the acceptors of the
//! current layout decide it. Either this plan is decided or nothing changes; if another plan was decided first, the answer has that one.

use std::{sync::Arc, time::Duration};

use dynamo::{
    layout::Layout,
    operation::{ErrorCode, Failure},
    planner::{Plan, plan_hash},
    proposer::ProposalOutcome,
    rebalance_progress::RebalanceProgress,
    ring::Ring,
    upgrade::Feature,
};
use schema::convert::{CommitRequest, CommitResult};
use tokio::time::timeout;

use super::{
    Membership, RingCalls, change_descriptions,
    member_reports::{MemberReports, collect_reports},
    planning::{no_plan, plan_with, planned},
    proposing::propose,
    upgrading,
};

/// How long a node with an older ring waits for the missing layouts before it answers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn commit(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    commit: CommitRequest,
) -> Result<CommitResult, Failure> {
    let gathered = collect_reports(node, peers).await?;
    catch_up(node, gathered.epoch()).await;
    let ring = node.ring();
    let layout = Arc::clone(ring.newest());
    if commit.epoch <= layout.epoch {
        // Another plan was decided for this epoch, or this one was, perhaps by an earlier attempt of the same command.
        let parent = commit.epoch.checked_sub(1).and_then(|epoch| ring.layout(epoch));
        let is_planned =
            |decided: &&Arc<Layout>| parent.is_some_and(|parent| plan_hash(parent, decided) == commit.plan);
        let decided = ring.layout(commit.epoch).filter(is_planned);
        return Ok(decision(node, decided.unwrap_or(&layout), decided.is_none()));
    }
    if commit.epoch != layout.epoch + 1 {
        return Err(refused(format!(
            "the plan is for epoch {}, but the current epoch is {}; nothing was done. Run plan again",
            commit.epoch, layout.epoch
        )));
    }
    let plan = same_plan(&ring, &gathered, &commit).await?;
    // A region may have been added since the changes were staged.
    let checked = gathered.staged.pending(&layout).iter().try_for_each(|change| node.regions.check_change(change));
    checked.map_err(|why| refused(format!("{}. `quorate ring clear` discards the staged changes", why.message)))?;
    if plan.summary.below_quorum > 0 && !commit.accept_loss {
        return Err(refused(format!(
            "{} partitions would lose the majority of their copies, and {} of them would lose all copies; nothing \
             was done. If those copies are already lost, commit with --allow-data-loss",
            plan.summary.below_quorum, plan.summary.orphaned
        )));
    }
    let decided = decide(node, peers, layout, &plan).await?;
    if !node.ring_snapshot().is_large() {
        announce(node, peers).await;
    }
    Ok(decided)
}

/// Has the members fetch this node's layout without waiting for gossip. In a large ring, [`commit`] leaves that to its caller, which
/// replies first.
pub(crate) async fn announce(node: &Arc<Membership>, peers: &impl RingCalls) {
    if let Err(failure) = collect_reports(node, peers).await {
        tracing::debug!(why = %failure.message, "could not notify the other nodes of the committed layout; gossip will propagate it");
    }
}

/// Proposes a plan as the successor of `layout`.
pub(super) async fn decide(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    layout: Arc<Layout>,
    plan: &Plan,
) -> Result<CommitResult, Failure> {
    if plan.layout.buckets.keys().any(|name| plan.layout.is_strong(name) && !layout.is_strong(name)) {
        upgrading::require(node, peers, Feature::StrongBuckets, layout.has_strong_bucket()).await?;
    }
    match propose(node, peers, Arc::clone(&layout), &plan.layout).await? {
        ProposalOutcome::Decided(decided) => Ok(conclude(node, &decided, false).await),
        // The same plan may have been decided with other bytes, because another node knew of more or fewer partitions that have become
        // stable.
        ProposalOutcome::Conflict(decided) => {
            let is_other = plan_hash(&layout, &decided) != plan_hash(&layout, &plan.layout);
            Ok(conclude(node, &decided, is_other).await)
        }
        unknown @ ProposalOutcome::Unknown => Err(Failure {
            retryable: true,
            maybe_applied: true,
            ..Failure::with_message(ErrorCode::QuorumTimeout, unknown.to_string())
        }),
        undecided @ ProposalOutcome::Undecided { .. } => {
            Err(Failure { retryable: true, ..Failure::with_message(ErrorCode::Unavailable, undecided.to_string()) })
        }
    }
}

/// Plans what is staged, and checks that the result is the plan that the operator saw.
async fn same_plan(ring: &Arc<Ring>, gathered: &MemberReports, commit: &CommitRequest) -> Result<Plan, Failure> {
    let name = |plan: &Plan| plan_hash(ring.newest(), &plan.layout);
    let plan = planned(ring, gathered).await.map_err(|error| no_plan(&error))?;
    if name(&plan) == commit.plan {
        return Ok(plan);
    }
    // Since the plan was made, the last partition of an earlier change may have become stable. Partitions of an undone change may then go
    // to other nodes than those they came from. The operator's plan is still valid: it moves more data than necessary and does no harm.
    if let Ok(plan) = plan_with(ring, gathered, |_, _| RebalanceProgress::Unknown).await
        && name(&plan) == commit.plan
    {
        return Ok(plan);
    }
    let now = u128::from_be_bytes(name(&plan));
    let mut message =
        format!("the staged changes now produce a different plan, {now:032x}; nothing was done. Review the plan again");
    if !gathered.away.is_empty() {
        message.push_str(&format!(" (no answer from {})", gathered.away_names().join(", ")));
    }
    Err(refused(message))
}

/// Applies a decided layout.
async fn conclude(node: &Arc<Membership>, decided: &Arc<Layout>, is_conflict: bool) -> CommitResult {
    let (taker, layout) = (Arc::clone(node), Layout::clone(decided));
    // This waits for the disk. If it fails here, the layout stays decided and is fetched again.
    let taken = tokio::task::spawn_blocking(move || taker.apply_layout(layout)).await;
    if let Ok(Err(failure)) = taken {
        tracing::warn!(epoch = decided.epoch, why = %failure.message, "the layout is committed, but this node could not apply it yet");
    }
    decision(node, decided, is_conflict)
}

pub(super) fn decision(node: &Membership, decided: &Layout, is_conflict: bool) -> CommitResult {
    let ring = node.ring();
    let before = decided.epoch.checked_sub(1).and_then(|epoch| ring.layout(epoch));
    CommitResult {
        epoch: decided.epoch,
        hash: decided.hash(),
        is_conflict,
        changes: change_descriptions::changes(before.map(|layout| &**layout), decided),
    }
}

/// Waits a moment for layouts that other nodes have and this one lacks.
pub(super) async fn catch_up(node: &Arc<Membership>, epoch: u64) {
    let _ = timeout(CATCH_UP_TIMEOUT, async {
        while node.ring().epoch() < epoch {
            node.layout_fetch_queue.add(epoch, None);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

pub(super) fn refused(message: String) -> Failure {
    Failure::with_message(ErrorCode::InvalidRequest, message)
}
