//! The work of every node: its jobs in audits, and stripping expired values.

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    operation::{ErrorCode, Failure},
    reap::{Job, JobResult, Strip, Ticket},
};
use futures_util::future::try_join_all;
use reports::reap::ReapStatus;
use store::Pressure;
use tokio::{sync::oneshot, time::sleep};

use super::{
    hints::strip_hints,
    requests::{status, with_state},
    tasks,
};
use crate::{
    membership::unblocked,
    reap_state::FULL_STRIP_INTERVAL_MS,
    region_handle::Message,
    worker::{Driver, NodeParts},
};

/// A bucket or user with a storage limit counts as short of space from this share of it, as the store does.
const NEARLY_FULL_PERCENT: u64 = dynamo::replica::SOFT_PERCENT;

/// The pause after a pass of stripping is at least this many times its duration. A pass reads the tombstones too.
const STRIP_PAUSE_FACTOR: u32 = 4;

/// While all nodes respond, an audit may take this long before values are stripped. With a short `reap.after`, stripping
/// would otherwise change the records that a running audit is about to remove.
const SLOW_AUDIT_MS: u64 = 60_000;

/// Does this node's jobs in audits, forever.
pub(super) async fn run_jobs(node: &Arc<NodeParts>) {
    let mut differing = Vec::new();
    loop {
        let (ticket, job) = node.reaping.next_job().await;
        let result = run_job(node, ticket, job).await;
        match &result {
            Ok(JobResult::Swept(swept)) => {
                differing.clone_from(&swept.differing);
                node.reaping.progress().has_backlog = swept.tally.has_more;
            }
            // Not earlier, or the audit's drain would wait for these syncs.
            Ok(JobResult::Released(_)) => node.maintenance.sync_partitions(&std::mem::take(&mut differing)),
            Ok(JobResult::Noted(_) | JobResult::Drained) | Err(_) => {}
        }
        node.reaping.participant_mut().finish(ticket, result, &node.membership.layout());
    }
}

async fn run_job(node: &Arc<NodeParts>, ticket: Ticket, job: Job) -> Result<JobResult, Failure> {
    // Node indexes stay valid in later layouts.
    let (layout, store) = (node.membership.layout(), Arc::clone(&node.store));
    match job {
        Job::Sweep(mut sweep) => {
            tasks::run(node, &layout, &mut sweep, || node.reaping.participant().is_current(ticket))
                .await?
                .map(JobResult::Swept)
        }
        Job::NoteHints(notes) => unblocked(move || store.hints().start_noting(notes)).await.map(JobResult::Noted),
        Job::Drain => {
            let maintenance = async { node.maintenance.drain().await.map_err(|_| stopping()) };
            let drain_workers = || {
                on_workers(node, |driver, done| {
                    let driver = Rc::clone(driver);
                    tokio::task::spawn_local(async move {
                        driver.drain().await;
                        let _ = done.send(());
                    });
                })
            };
            let workers = async {
                drain_workers().await?;
                // A worker may have relayed a write to one that had finished draining. It must leave under the old mark too.
                if node.membership.ring_snapshot().shares_links { drain_workers().await } else { Ok(()) }
            };
            tokio::try_join!(maintenance, workers)?;
            node.regions.ask(Message::Drain).await.map(|()| JobResult::Drained)
        }
        Job::Flush => {
            // A worker checks the fence and submits the write in one turn, so after its next turn both are done.
            on_workers(node, |_, done| {
                let _ = done.send(());
            })
            .await?;
            node.regions.ask(Message::Turn).await?;
            unblocked(move || store.wait_for_submitted().map(|()| JobResult::Noted(store.hints().stop_noting()))).await
        }
        Job::Release(mut release) => {
            // The proof holds even if another audit has begun.
            let tally = tasks::run(node, &layout, &mut release, || true).await??;
            let mut progress = node.reaping.progress();
            progress.audited_at = Instant::now();
            progress.totals.audits += 1;
            progress.totals.removed += tally.removed;
            progress.totals.removed_bytes += tally.removed_bytes;
            Ok(JobResult::Released(tally))
        }
    }
}

/// Gives every worker a task, and waits until each has reported its end.
async fn on_workers(node: &NodeParts, task: fn(&Rc<Driver>, oneshot::Sender<()>)) -> Result<(), Failure> {
    let on_worker = async |worker| {
        let (done, ended) = oneshot::channel();
        node.worker_tasks.give(worker, move |driver| task(driver, done)).await;
        ended.await.map_err(|_| stopping())
    };
    try_join_all((0..node.counters.len()).map(on_worker)).await.map(drop)
}

fn stopping() -> Failure {
    Failure::new(ErrorCode::ShuttingDown, "the node is shutting down")
}

/// Strips expired values while reaping is stalled or passes them over, or this node is short of space, forever.
pub(super) async fn strip_when_needed(node: &Arc<NodeParts>) {
    let (mut last_pass, mut took) = (Instant::now(), Duration::ZERO);
    loop {
        let policy = node.reaping.progress().policy;
        let check_ms = policy.map_or(u64::MAX, |policy| policy.interval_ms()).min(FULL_STRIP_INTERVAL_MS);
        sleep(Duration::from_millis(check_ms)).await;
        let Some(policy) = policy else { continue };
        let is_full = is_short_of_space(node);
        let pause =
            Duration::from_millis(if is_full { 0 } else { policy.interval_ms() }).max(took * STRIP_PAUSE_FACTOR);
        let ReapStatus { since_audit_ms, waiting_for, .. } = status(node);
        let is_only_slow = waiting_for.is_empty() && since_audit_ms < SLOW_AUDIT_MS;
        let grace_ms = policy.strip_grace_ms(if is_only_slow { 0 } else { since_audit_ms }, is_full);
        let grace_ms = grace_ms.or(node.reaping.progress().overdue_ms);
        let Some(grace_ms) = grace_ms.filter(|_| last_pass.elapsed() >= pause) else { continue };
        node.reaping.progress().overdue_ms = None;
        let began = Instant::now();
        if let Err(failure) = strip(node, grace_ms).await {
            tracing::debug!(why = %failure.message, "expired values were not stripped");
        }
        (last_pass, took) = (Instant::now(), began.elapsed());
    }
}

async fn strip(node: &Arc<NodeParts>, grace_ms: u64) -> Result<(), Failure> {
    let role = node.membership.regions.role();
    let (mut strip, layout) =
        with_state(node, |state, layout| (Strip::new(state, grace_ms).in_region(role), Arc::clone(layout)));
    let tally = tasks::run(node, &layout, &mut strip, || true).await??;
    {
        let totals = &mut node.reaping.progress().totals;
        totals.stripped += tally.removed;
        totals.stripped_bytes += tally.removed_bytes;
    }
    // Another region may have extended the value in a hint.
    let Some(horizon) = strip.horizon().filter(|_| !role.is_linked) else { return Ok(()) };
    strip_hints(node, horizon).await
}

fn is_short_of_space(node: &NodeParts) -> bool {
    let mut limits = node.access.stored_by_buckets().into_iter().chain(node.access.stored_by_users());
    node.store.status().shards.iter().any(|shard| shard.pressure != Pressure::Free)
        || limits.any(|stored| stored.bytes.is_some_and(|bytes| bytes >= stored.bytes_max / 100 * NEARLY_FULL_PERCENT))
}
