//! Commits a planned ring change. The plan is computed again from the staged changes, and must equal the one that the
//! operator reviewed. The current layout's acceptors then decide it by Paxos. Either this plan is decided or nothing
//! changes; if another plan was decided first, the reply contains that one.

use std::sync::Arc;

use dynamo::{
    bug::{self, Bug},
    layout::{Layout, Member, MemberState},
    operation::{ErrorCode, Failure},
    planner::{Plan, plan_hash},
    proposer::ProposalOutcome,
    rebalance_progress::RebalanceProgress,
    ring::Ring,
};
use futures_util::future::join_all;
use schema::convert::{CommitRequest, CommitResult};

use super::{
    descriptions,
    handover::{hand_over, seal_for_rejoins},
    newcomers,
    plan::{no_plan, plan_with, planned},
    proposal::propose,
};
use crate::{
    ClusterState, Host,
    members::is_present,
    survey::{ANSWER_TIMEOUT, MemberReports, catch_up, collect_reports},
};

const LOG: &str = "server::membership::committing";

/// With `without_acceptors`, the operator asserts that the acceptors which do not respond are destroyed.
pub async fn commit(host: &impl Host, commit: CommitRequest) -> Result<CommitResult, Failure> {
    let survey = collect_reports(host).await?;
    catch_up(host, survey.epoch()).await;
    let ring = host.ring();
    let layout = Arc::clone(ring.newest());
    if commit.epoch <= layout.epoch {
        // Another plan was decided for this epoch, or this one was, perhaps by an earlier attempt of the same command.
        let parent = commit.epoch.checked_sub(1).and_then(|epoch| ring.layout(epoch));
        let is_planned =
            |decided: &&Arc<Layout>| parent.is_some_and(|parent| plan_hash(parent, decided) == commit.plan);
        let decided = ring.layout(commit.epoch).filter(is_planned);
        return Ok(decision(host, decided.unwrap_or(&layout), decided.is_none()));
    }
    if commit.epoch != layout.epoch + 1 {
        return Err(refused(format!(
            "the plan is for epoch {}, but the current epoch is {}; nothing was done. Run plan again",
            commit.epoch, layout.epoch
        )));
    }
    let plan = same_plan(host, &ring, &survey, &commit).await?;
    // A region may have been added since the changes were staged.
    let checked = survey.staged.pending(&layout).iter().try_for_each(|change| host.check_change(change));
    checked.map_err(|why| refused(format!("{}. `quorate ring clear` discards the staged changes", why.message)))?;
    if plan.summary.below_quorum > 0 && !commit.accept_loss {
        return Err(refused(format!(
            "{} partitions would lose the majority of their copies, and {} of them would lose all copies; nothing \
             was done. If those copies are already lost, commit with --allow-data-loss",
            plan.summary.below_quorum, plan.summary.orphaned
        )));
    }
    newcomers::check_empty(host, &survey, &layout, &plan.layout).await.map_err(refused)?;
    if !commit.accept_loss {
        check_rejoining(host, &survey, &layout, &plan.layout).await?;
    }
    let has_majority =
        2 * layout.acceptors().filter(|member| survey.has_answered(member.id)).count() > layout.electors.len();
    let decided = match commit.without_acceptors && !has_majority {
        true => decide_alone(host, &survey, &layout, &plan.layout).await?,
        false => decide(host, layout, &plan.layout).await?,
    };
    if !host.members().is_large() {
        announce(host).await;
    }
    Ok(decided)
}

/// Decides a layout without Paxos (`docs/design/membership.md`). No remaining member has a later one, and the acceptors
/// can't decide one any more. Only the first remaining member does this, so that concurrent or repeated requests agree.
async fn decide_alone(
    host: &impl Host,
    survey: &MemberReports,
    old: &Layout,
    new: &Layout,
) -> Result<CommitResult, Failure> {
    if host.region_role().is_linked {
        let message = "a linked region can't replace its acceptors; nothing was done. Stop its nodes, run `quorate \
                       region remove --allow-data-loss` in another region, and add it again empty";
        return Err(refused(message.to_owned()));
    }
    let remaining = || new.members.iter().filter(|member| is_present(member.state));
    if let Some(Member { name, .. }) = remaining().find(|member| survey.is_away(member.id)) {
        return Err(refused(format!(
            "{name} does not respond, and may have a later layout; nothing was done. Start it, or run `quorate ring \
             stage force-remove {name}`"
        )));
    }
    if new.buckets != old.buckets {
        let message = "a recovery can't change buckets; nothing was done. Use `quorate ring stage undo --bucket NAME`";
        return Err(refused(message.to_owned()));
    }
    let first = old.members.iter().find(|it| it.state == MemberState::Active && survey.has_answered(it.id));
    if first.is_none_or(|first| first.id != host.id()) || survey.epoch().max(host.ring().epoch()) != old.epoch {
        let message = "only the first remaining node can recover the ring, from the latest layout; nothing was done";
        return Err(Failure::new(ErrorCode::Unavailable, message));
    }
    let layout = new.clone();
    host.blocking(move |host| host.apply_layout(layout)).await.map_err(Failure::after_another)?;
    tracing::warn!(target: LOG, epoch = new.epoch, "committed a layout without a majority of the acceptors");
    Ok(decision(host, new, false))
}

/// Refuses to make a quorum depend on leaving nodes that don't respond. If their disks are gone, nothing could show
/// that they stored no write after rejoining, so only a force-removal could undo the change.
async fn check_rejoining(host: &impl Host, survey: &MemberReports, old: &Layout, new: &Layout) -> Result<(), Failure> {
    let (staged, departures) = (&survey.staged.encode(), &survey.departures.encode());
    let leaving = old.members.iter().filter(|member| member.state == MemberState::Leaving);
    // The survey waits only briefly for a departed node, so ask again.
    let probes = leaving.filter(|member| !survey.has_answered(member.id)).map(async |member| {
        let index = new.index_of(member.id)?;
        let member = new.member(index).filter(|member| member.state == MemberState::Active)?;
        let answer = host.timeout(ANSWER_TIMEOUT, host.stage(member, staged, departures)).await;
        (!matches!(answer, Some(Ok(_)))).then_some((index, member.name.as_str()))
    });
    let (silent, names): (Vec<_>, Vec<_>) = join_all(probes).await.into_iter().flatten().unzip();
    let was_probed = |id| old.members.iter().any(|member| member.id == id && member.state == MemberState::Leaving);
    let is_away = |owner| new.member(owner).is_some_and(|member| survey.is_away(member.id) && !was_probed(member.id));
    let lacks_majority = |at| {
        let down = new.owners(at).filter(|owner| silent.contains(owner) || is_away(*owner));
        new.owners(at).any(|owner| silent.contains(&owner)) && 2 * down.count() >= new.owners(at).count()
    };
    if !silent.is_empty() && (0..new.partitions()).any(lacks_majority) {
        return Err(refused(format!(
            "quorums would depend on rejoining nodes that are not responding ({}); nothing was done. Start them \
             first, or commit with --allow-data-loss",
            names.join(", ")
        )));
    }
    Ok(())
}

/// Has the members fetch this node's layout without waiting for gossip. In a large ring, [`commit`] leaves that to its
/// caller, which replies first.
pub async fn announce(host: &impl Host) {
    if let Err(failure) = collect_reports(host).await {
        tracing::debug!(target: LOG, why = %failure.message, "could not notify the other nodes of the committed layout; gossip will propagate it");
    }
}

/// Proposes `next` as the successor of `layout`.
pub(crate) async fn decide(host: &impl Host, layout: Arc<Layout>, next: &Layout) -> Result<CommitResult, Failure> {
    hand_over(host, &layout, next).await?;
    seal_for_rejoins(host, &layout, next).await?;
    match propose(host, Arc::clone(&layout), next).await? {
        ProposalOutcome::Decided(decided) => Ok(conclude(host, &decided, false).await),
        // The same plan may have been decided with other bytes, because another node knew of more or fewer partitions
        // that have become stable.
        ProposalOutcome::Conflict(decided) => {
            let is_other = plan_hash(&layout, &decided) != plan_hash(&layout, next);
            Ok(conclude(host, &decided, is_other).await)
        }
        unknown @ ProposalOutcome::Unknown => {
            Err(Failure { maybe_applied: true, ..Failure::new(ErrorCode::QuorumTimeout, unknown.to_string()) })
        }
        undecided @ ProposalOutcome::Undecided { .. } => {
            Err(Failure::new(ErrorCode::Unavailable, undecided.to_string()))
        }
    }
}

/// Plans what is staged, and checks that the result is the plan that the operator saw.
async fn same_plan(
    host: &impl Host,
    ring: &Arc<Ring>,
    survey: &MemberReports,
    commit: &CommitRequest,
) -> Result<Plan, Failure> {
    let name = |plan: &Plan| plan_hash(ring.newest(), &plan.layout);
    let plan = planned(host, ring, survey).await.map_err(|error| no_plan(&error))?;
    if name(&plan) == commit.plan || bug::is_on(Bug::ChangedPlanCommitted) {
        return Ok(plan);
    }
    // Since the plan was made, the last partition of an earlier change may have become stable. Partitions of an undone
    // change may then go to other nodes than those they came from. The operator's plan is still valid: it only moves
    // more data than necessary.
    if let Ok(plan) = plan_with(host, ring, survey, |_, _| RebalanceProgress::Unknown).await
        && name(&plan) == commit.plan
    {
        return Ok(plan);
    }
    let now = u128::from_be_bytes(name(&plan));
    let mut message =
        format!("the staged changes now produce a different plan, {now:032x}; nothing was done. Review the plan again");
    if !survey.away.is_empty() {
        message.push_str(&format!(" (no answer from {})", survey.away_names().join(", ")));
    }
    Err(refused(message))
}

/// Applies a decided layout.
async fn conclude(host: &impl Host, decided: &Arc<Layout>, is_conflict: bool) -> CommitResult {
    let layout = Layout::clone(decided);
    // This waits for the disk. If it fails here, the layout stays decided and is fetched again.
    if let Err(failure) = host.blocking(move |host| host.apply_layout(layout)).await {
        tracing::warn!(target: LOG, epoch = decided.epoch, why = %failure.message, "the layout is committed, but this node could not apply it yet");
    }
    decision(host, decided, is_conflict)
}

pub(super) fn decision(host: &impl Host, decided: &Layout, is_conflict: bool) -> CommitResult {
    let ring = host.ring();
    let before = decided.epoch.checked_sub(1).and_then(|epoch| ring.layout(epoch));
    CommitResult {
        epoch: decided.epoch,
        hash: decided.hash(),
        is_conflict,
        changes: descriptions::changes(before.map(|layout| &**layout), decided),
    }
}

pub(super) fn refused(message: String) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}
