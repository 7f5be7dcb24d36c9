//! Commits a change of bucket properties on its own, without the operator's staged ring changes. The properties are
//! part of the ring's layout, and every node stores each new version (epoch) of it in full. So in a large ring, the
//! requests that wait at one node are committed together, in one epoch.

use std::sync::{
    Arc, OnceLock, Weak,
    atomic::{AtomicBool, Ordering},
};

use dynamo::{
    layout::{BucketProperties, ConflictRule, Layout, MemberState},
    operation::{ErrorCode, Failure},
    planner::Plan,
    ring::Ring,
    staging::{Change, StagedChanges, Subject},
};
use parking_lot::MutexGuard;
use schema::convert::{CommitResult, SetBucket};

use super::{
    commit::{decide, decision, refused},
    descriptions,
    plan::{no_plan, planned},
    unconfirmed,
};
use crate::{
    ClusterState, Host,
    state::{BucketQueue, BucketRequest},
    survey::{MemberReports, catch_up, collect_reports_from},
};

/// The maximum number of attempts to propose a bucket's properties when other changes win the epoch. Each lost attempt
/// means that another caller has succeeded.
const ATTEMPTS: usize = 16;

/// Commits the properties of a bucket; the result has no changes if it has them already. The caller announces the
/// layout ([`super::rollout`]).
///
/// Staged changes stay staged, but the operator's plan is outdated.
pub async fn set_bucket(host: &impl Host, change: SetBucket, author: &str) -> Result<CommitResult, Failure> {
    let request = Arc::new(BucketRequest {
        change,
        author: author.to_owned(),
        is_in_doubt: AtomicBool::new(false),
        result: OnceLock::new(),
    });
    staged(host, std::slice::from_ref(&request))?;
    host.state().bucket_queue.requests().push(Arc::downgrade(&request));
    let failure = match commit(host, &request).await {
        Ok(result) => return Ok(result),
        Err(failure) => failure,
    };
    // Another caller's batch may hold the request, or may have committed it already.
    let request = Arc::into_inner(request);
    if let Some(result) = request.as_ref().and_then(|request| request.result.get()) {
        return Ok(result.clone());
    }
    if failure.maybe_applied || request.is_some_and(|request| !request.is_in_doubt.into_inner()) {
        return Err(failure);
    }
    let message = "the change was proposed together with others, and may have been committed; it is safe to retry";
    Err(Failure { maybe_applied: true, ..Failure::new(ErrorCode::QuorumTimeout, message) })
}

async fn commit(host: &impl Host, request: &Arc<BucketRequest>) -> Result<CommitResult, Failure> {
    for _ in 0..ATTEMPTS {
        // The acceptors know the latest epoch and the staged changes. Other members could add only the progress of
        // moves.
        let known = host.members();
        let asks_all = !known.is_large() || !is_settled(known.layout());
        let survey = collect_reports_from(host, |member| asks_all || known.is_acceptor(member)).await?;
        catch_up(host, survey.epoch()).await;
        let _turn = host.state().bucket_queue.turn.lock().await;
        if let Some(result) = request.result.get() {
            return Ok(result.clone());
        }
        let ring = host.ring();
        let (layout, pending) = (ring.newest(), survey.staged.pending(ring.newest()));
        if !request.is_needed(layout, &pending)? {
            return Ok(CommitResult { changes: Vec::new(), ..decision(host, layout, false) });
        }
        if !asks_all && !is_settled(layout) {
            continue;
        }
        let mut batch = vec![Arc::clone(request)];
        if known.is_large() {
            host.state().bucket_queue.fill(&mut batch, layout, &pending);
        }
        let mut plan = plan_batch(host, &ring, &survey, &batch).await;
        if plan.is_err() && batch.len() > 1 {
            // Another request must not make this one fail.
            batch.truncate(1);
            plan = plan_batch(host, &ring, &survey, &batch).await;
        }
        let plan = plan?;
        // Properties that were once staged for a bucket, and committed, would be part of the next plan again.
        let undo = batch.iter().map(|one| Change::Undo(Subject::Bucket(one.change.bucket.clone()))).collect();
        host.blocking(move |host| host.stage_changes(undo)).await?;
        // Before the decision, so that no client sees a bucket as strong while nothing says that it is unconfirmed.
        unconfirmed::note_proposed(host, plan.layout.epoch, unconfirmed::made_strong(layout, &plan.layout)).await?;
        // Beforehand, because this call may be cancelled.
        let were_in_doubt: Vec<bool> = batch.iter().map(|one| one.is_in_doubt.swap(true, Ordering::Relaxed)).collect();
        let decided = decide(host, Arc::clone(layout), &plan.layout).await;
        for (one, was_in_doubt) in batch.iter().zip(were_in_doubt) {
            let is_in_doubt = was_in_doubt || decided.as_ref().is_err_and(|failure| failure.maybe_applied);
            one.is_in_doubt.store(is_in_doubt, Ordering::Relaxed);
        }
        let decided = decided?;
        if !decided.is_conflict {
            for other in &batch[1..] {
                other.result.get_or_init(|| other.share_of(&decided));
            }
            return Ok(if batch.len() > 1 { request.share_of(&decided) } else { decided });
        }
    }
    let message = "repeatedly preempted by other ring changes; nothing was done. Try again";
    Err(Failure::new(ErrorCode::Unavailable, message))
}

async fn plan_batch(
    host: &impl Host,
    ring: &Arc<Ring>,
    survey: &MemberReports,
    batch: &[Arc<BucketRequest>],
) -> Result<Plan, Failure> {
    let survey = MemberReports { staged: staged(host, batch)?, ..survey.clone() };
    let plan = planned(host, ring, &survey).await.map_err(|error| no_plan(&error))?;
    if plan.summary.below_quorum > 0 {
        return Err(refused(
            "the ring has lost nodes; nothing was done. An operator must commit a plan first".to_owned(),
        ));
    }
    Ok(plan)
}

fn staged(host: &impl Host, batch: &[Arc<BucketRequest>]) -> Result<StagedChanges, Failure> {
    let mut staged = StagedChanges::default();
    for SetBucket { bucket, properties, .. } in batch.iter().map(|request| &request.change) {
        let change = Change::Bucket { name: bucket.clone(), properties: properties.clone() };
        let timestamp = staged.next_timestamp(host.wall_ms(), host.id());
        staged.stage(change, timestamp).map_err(|error| refused(format!("{error}; nothing was done")))?;
    }
    Ok(staged)
}

/// Whether a layout itself shows that no partition is moving and no node is leaving.
fn is_settled(layout: &Layout) -> bool {
    layout.members.iter().all(|member| matches!(member.state, MemberState::Active | MemberState::Gone))
        && (0..layout.partitions()).all(|partition| layout.spans.of(partition).is_stable())
}

impl BucketQueue {
    /// Adds the waiting requests that can be decided together with a batch.
    fn fill(&self, batch: &mut Vec<Arc<BucketRequest>>, layout: &Layout, pending: &[Change]) {
        for other in self.requests().iter().filter_map(Weak::upgrade) {
            let is_open = other.result.get().is_none() && other.is_needed(layout, pending).unwrap_or(false);
            if is_open && batch.iter().all(|request| request.can_share_with(&other)) {
                batch.push(other);
            }
        }
    }

    /// The requests whose callers still wait.
    fn requests(&self) -> MutexGuard<'_, Vec<Weak<BucketRequest>>> {
        let mut requests = self.requests.lock();
        requests.retain(|request| request.strong_count() > 0);
        requests
    }
}

impl BucketRequest {
    /// Whether the bucket lacks these properties. Fails if it must not get them now.
    fn is_needed(&self, layout: &Layout, pending: &[Change]) -> Result<bool, Failure> {
        let SetBucket { bucket: name, properties, before } = &self.change;
        let current = layout.bucket(name);
        if current == *properties {
            return Ok(false);
        }
        if current != *before {
            let message = format!("the properties of {name} were changed concurrently; nothing was done");
            return Err(Failure::new(ErrorCode::Conflict, message));
        }
        // A reset discards the staged change instead: it ends a drop, whose keys are already deleted.
        let is_staged = pending.iter().any(|it| matches!(it, Change::Bucket { name: other, .. } if other == name));
        if is_staged && *properties != BucketProperties::default() {
            return Err(refused(format!(
                "other properties are staged for {name}; nothing was done. Commit them, or run `quorate ring stage \
                 undo --bucket {name}`"
            )));
        }
        Ok(true)
    }

    /// The history records one author for each epoch, and the cluster version may rule out strong buckets.
    fn can_share_with(&self, other: &Self) -> bool {
        let is_strong = |request: &Self| request.change.properties.conflict_rule == ConflictRule::Strong;
        self.change.bucket != other.change.bucket && self.author == other.author && is_strong(self) == is_strong(other)
    }

    fn share_of(&self, decided: &CommitResult) -> CommitResult {
        CommitResult { changes: vec![descriptions::bucket(&self.change.bucket, &self.change.properties)], ..*decided }
    }
}
