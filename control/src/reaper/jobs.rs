//! The tombstone-purging work that every node does. It executes this node's steps of each audit. While audits can't
//! complete, it *strips* expired values, which replaces them with tombstones to free their space.

use std::{sync::Arc, time::Duration};

use dynamo::{
    layout::Layout,
    operation::Failure,
    reap::{Job, JobResult, Policy, Strip, Ticket},
};
use reports::reap::ReapStatus;

use super::{hints::strip_hints, registers, requests::with_state, tasks};
use crate::{ClusterState, Host, state::reaping::FULL_STRIP_INTERVAL_MS};

/// The pause after a scan that strips values is at least this many times its duration. The scan reads the tombstones
/// too.
const STRIP_PAUSE_FACTOR: u32 = 4;

/// Runs this node's audit jobs. Never returns.
pub(super) async fn run_jobs(host: &impl Host) {
    let mut differing = Vec::new();
    loop {
        let (ticket, job) = host.reaping().next_job().await;
        let result = run_job(host, ticket, job).await;
        match &result {
            Ok(JobResult::Swept(swept)) => {
                differing.clone_from(&swept.differing);
                host.reaping().progress().has_backlog = swept.is_partial;
            }
            // Sync only now, or the audit's drain would wait for these syncs.
            Ok(JobResult::Released(_)) => host.sync_partitions(&std::mem::take(&mut differing)),
            Ok(JobResult::Noted(_) | JobResult::Drained) | Err(_) => {}
        }
        host.reaping().participant.write().finish(ticket, result, &host.layout());
    }
}

async fn run_job(host: &impl Host, ticket: Ticket, job: Job) -> Result<JobResult, Failure> {
    // Node indexes stay valid in later layouts.
    let layout = host.layout();
    match job {
        Job::Sweep(sweep) => {
            let rules = Some(Arc::clone(&layout));
            let mut sweep = sweep.with_limit(host.tuning().listed_max).with_rules(rules);
            host.reaping().progress().swept = Some(sweep.filter().clone());
            tasks::run(host, &layout, &mut sweep, || host.reaping().participant().is_current(ticket))
                .await?
                .map(JobResult::Swept)
        }
        Job::NoteHints(notes) => host.note_hints(notes).await.map(JobResult::Noted),
        Job::Drain => host.drain().await.map(|()| JobResult::Drained),
        Job::Flush => host.flush().await.map(JobResult::Noted),
        Job::Release(mut release) => {
            // The proof holds even if another audit has begun.
            let tally = tasks::run(host, &layout, &mut release, || true).await??;
            host.reaping().audited.notify_one();
            let mut progress = host.reaping().progress();
            progress.audited_at = host.uptime();
            progress.totals.audits += 1;
            progress.totals.removed += tally.removed;
            progress.totals.removed_bytes += tally.removed_bytes;
            Ok(JobResult::Released(tally))
        }
    }
}

/// Asks for audits while this node is short of space, because only they free counters, sets, maps and short values. It
/// is a task of its own, so that a long pass of stripping does not delay them. Never returns.
pub(super) async fn watch_space(host: &impl Host) {
    loop {
        let full = next_check(host).await.map(|_| host.full_buckets()).unwrap_or_default();
        host.reaping().progress().is_short_of_space = !full.is_empty();
        if !full.is_empty() {
            host.reaping().hurry(full);
        }
    }
}

/// Waits until space is to be checked again. Returns the policy, unless reaping is off.
async fn next_check(host: &impl Host) -> Option<Policy> {
    let policy = host.reaping().progress().policy;
    let check_ms = policy.map_or(u64::MAX, |policy| policy.interval_ms()).min(host.tuning().space_poll_ms);
    host.sleep(Duration::from_millis(check_ms)).await;
    policy
}

/// Strips expired values while reaping is stalled or skips them, or this node is low on disk space. Never returns.
pub(super) async fn strip_when_needed(host: &impl Host) {
    let (mut last_pass, mut took, mut idle_ms) = (host.uptime(), Duration::ZERO, 0);
    loop {
        let Some(policy) = next_check(host).await else { continue };
        let is_full = host.reaping().progress().is_short_of_space;
        let pause =
            Duration::from_millis(if is_full { idle_ms } else { policy.interval_ms() }).max(took * STRIP_PAUSE_FACTOR);
        let ReapStatus { since_audit_ms, waiting_for, .. } = host.reaping().status(host.uptime());
        let is_only_slow = waiting_for.is_empty() && since_audit_ms < host.tuning().slow_audit_ms;
        let grace_ms = policy.strip_grace_ms(if is_only_slow { 0 } else { since_audit_ms }, is_full);
        let grace_ms = grace_ms.or(host.reaping().progress().overdue_ms);
        let Some(grace_ms) = grace_ms.filter(|_| host.elapsed(last_pass) >= pause) else { continue };
        host.reaping().progress().overdue_ms = None;
        let (began, stripped) = (host.uptime(), host.reaping().progress().totals.stripped);
        let (mut task, layout) = with_state(host, |state, layout| (Strip::new(state, grace_ms), Arc::clone(layout)));
        if let Err(failure) = strip(host, &layout, &mut task).await {
            tracing::debug!(target: "server::reaper::jobs", why = %failure.message, "expired values were not stripped");
        }
        (last_pass, took) = (host.uptime(), host.elapsed(began));
        if let Some(horizon) = task.horizon() {
            registers::strip(host, horizon).await;
        }
        idle_ms = if host.reaping().progress().totals.stripped > stripped { 0 } else { FULL_STRIP_INTERVAL_MS };
    }
}

async fn strip(host: &impl Host, layout: &Layout, strip: &mut Strip) -> Result<(), Failure> {
    let tally = tasks::run(host, layout, strip, || true).await??;
    {
        let totals = &mut host.reaping().progress().totals;
        totals.stripped += tally.removed;
        totals.stripped_bytes += tally.removed_bytes;
    }
    let Some(horizon) = strip.horizon() else { return Ok(()) };
    strip_hints(host, horizon).await
}
