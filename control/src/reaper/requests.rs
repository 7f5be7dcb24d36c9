//! Answers requests about reaping, from nodes and from operators. They run on the caller's thread, and leave long work to
//! the reaper thread.

use std::sync::Arc;

use dynamo::{
    ident::{StoreKey, is_bucket_name, is_stored_name},
    layout::{Layout, View},
    operation::{ErrorCode, Failure},
    reap::{self, NodeState, Reply, Request, Scope, confirms},
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    upgrade::Feature,
};
use reports::reap::{ReapRequest, ReapRun, ReapStatus};
use serde_json::{Value, json};

use crate::{
    clock::{jitter, wall_ms},
    membership::{unblocked, upgrading},
    worker::NodeParts,
};

/// Records that are confirmed before the thread's other work has its turn: about a tenth of a millisecond.
const RECORDS_PER_TURN: usize = 32;

/// Answers a node, which may be this one.
pub(crate) async fn answer(node: &Arc<NodeParts>, request: Request) -> Result<Reply, Failure> {
    node.lifecycle.check_serving()?;
    let reaping = &node.reaping;
    reaping.participant_mut().set_region_role(node.membership.regions.role());
    match request {
        Request::Clock => Ok(Reply::Clock(wall_ms())),
        Request::Open { epoch, region_term, departures } => {
            let membership = Arc::clone(&node.membership);
            unblocked(move || membership.join_departures(&departures)).await?;
            with_state(node, |state, _| reaping.participant_mut().open(epoch, region_term, state))
        }
        Request::Start { ticket, step } => with_state(node, |state, _| {
            let mut participant = reaping.participant_mut();
            reaping.give_job(ticket, participant.start(ticket, step, state)?);
            Ok(Reply::Working)
        }),
        Request::Poll { ticket } => reaping.participant().poll(ticket),
        Request::Confirm { view, records } => Ok(confirm(node, view, &records).await),
        Request::Remove { view, clock, records } => {
            let remove = |(store_key, digest)| WriteOperation::Reap { view, store_key, digest, clock };
            Ok(write_all(node, records.into_iter().map(remove).collect()).await)
        }
    }
}

/// Calls `read` with the node's present state, and the layout in it.
pub(super) fn with_state<T>(node: &NodeParts, read: impl FnOnce(&NodeState<'_>, &Arc<Layout>) -> T) -> T {
    let (known, departures) = (node.membership.ring_snapshot(), node.membership.departures());
    let (layout, rows) = (known.layout(), node.store.partition_statuses());
    read(&NodeState { me: known.me, layout, departures: &departures, rows: &rows, wall_ms: wall_ms() }, layout)
}

/// Carries out local writes, and says which were done.
pub(super) async fn write_all(node: &NodeParts, operations: Vec<WriteOperation>) -> Reply {
    let outcomes = node.store.write_all(operations).await;
    Reply::Records(outcomes.into_iter().map(|outcome| outcome == Ok(ReplicaReply::Stored)).collect())
}

async fn confirm(node: &NodeParts, view: View, records: &[(StoreKey, u128)]) -> Reply {
    let mut verdicts = Vec::with_capacity(records.len());
    for some in records.chunks(RECORDS_PER_TURN) {
        let mut snapshot = node.store.snapshot();
        for &(store_key, digest) in some {
            let read = snapshot.read(&ReplicaRequest { view, store_key, action: ReplicaAction::Read });
            verdicts.push(confirms(&store_key, digest, &read));
        }
        drop(snapshot);
        tokio::task::yield_now().await;
    }
    Reply::Records(verdicts)
}

/// Answers `Admin.reaping`.
pub(crate) async fn answer_operator(node: &Arc<NodeParts>, request: ReapRequest) -> Result<Value, Failure> {
    match request {
        ReapRequest::Status => Ok(json!(status(node))),
        ReapRequest::Run { bucket, key, dry_run } => {
            let scope = scope(bucket, key)?;
            if let Some(known) = node.membership.regions.get().filter(|known| known.me != known.list.primary) {
                let advice =
                    format!("Run it in {}, the primary, which reaps for all", known.list.name(known.list.primary));
                node.membership.regions.check_unlinked(&advice)?;
            }
            upgrading::require(&node.membership, &node.ring_client(), Feature::Reaping, false).await?;
            let known = node.membership.ring_snapshot();
            if known.me.is_none() || reap::leader(known.layout()) != known.me {
                let message = "another node leads reaping audits; nothing was done. Fetch the ring and try again";
                return Err(Failure::new(ErrorCode::StaleView, message));
            }
            // It fits into a JSON number in every language.
            let run = ReapRun { id: jitter() >> 11, dry_run, ..ReapRun::default() };
            node.reaping.request_run(run.clone(), scope).map(|()| json!(run))
        }
        ReapRequest::Poll { id } => {
            let message =
                "the node has restarted since the audit was requested; some keys may have been removed. Run it again";
            let unknown = || Failure { maybe_applied: true, ..Failure::new(ErrorCode::InvalidRequest, message) };
            node.reaping
                .progress()
                .runs
                .iter()
                .find(|(run, _)| run.id == id)
                .map(|(run, _)| json!(run))
                .ok_or_else(unknown)
        }
    }
}

fn scope(bucket: Option<String>, key: Option<Vec<u8>>) -> Result<Scope, Failure> {
    match (bucket, key) {
        (None, None) => Ok(Scope::All),
        (Some(bucket), None) if is_bucket_name(bucket.as_bytes()) => Ok(Scope::Bucket(bucket)),
        (Some(bucket), Some(key)) if is_stored_name(bucket.as_bytes()) => {
            Ok(Scope::Key(StoreKey::of(bucket.as_bytes(), &key)))
        }
        (_, _) => Err(Failure::new(ErrorCode::InvalidRequest, "bucket: not a valid bucket name; nothing was done")),
    }
}

pub(crate) fn status(node: &NodeParts) -> ReapStatus {
    let progress = node.reaping.progress();
    let since_audit_ms = u64::try_from(progress.audited_at.elapsed().as_millis()).unwrap_or(u64::MAX);
    ReapStatus {
        after_ms: progress.policy.map(|policy| policy.after_ms),
        interval_ms: progress.policy.map(|policy| policy.interval_ms()),
        since_audit_ms,
        is_stalled: progress.policy.is_some_and(|policy| policy.is_stalled(since_audit_ms)),
        waiting_for: progress.waiting_for.clone(),
        error: progress.error.clone(),
        totals: progress.totals,
    }
}
