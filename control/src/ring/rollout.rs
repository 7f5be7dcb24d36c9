//! Delays the reply to a change of bucket properties until the members have applied the new layout, because each node
//! coordinates requests by the properties in its own copy of the layout.
//!
//! A member that does not know yet that a bucket is strong (linearizable) accepts writes to it without Paxos, even when
//! it is alone. Other nodes can't prevent that, so making a bucket strong succeeds only if every member confirms it.
//! Other properties give no guarantee that an unreachable member could break.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use dynamo::{
    ident::NodeId,
    operation::{ErrorCode, Failure},
};
use reports::names::subject;
use schema::convert::CommitResult;

use super::unconfirmed;
use crate::{ClusterState, Host, survey::collect_reports_from};

/// How long responsive members may take to fetch and apply a layout. Together with the decision itself, it fits within
/// a command's 10 s timeout.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(4);

/// The pause between polls grows by this step, up to the maximum below. An idle member applies a layout within
/// milliseconds.
const POLL_STEP: Duration = Duration::from_millis(5);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How many times an unresponsive member is asked to confirm a strong bucket, since one that is merely busy may miss a
/// round.
const SILENT_ROUNDS: u32 = 2;

/// Waits for the members after a commit, if its layout changes buckets.
pub async fn confirm_commit(host: &impl Host, decision: &CommitResult) -> Result<(), Failure> {
    if decision.is_conflict {
        return Ok(());
    }
    let (ring, epoch) = (host.ring(), decision.epoch);
    let Some((before, after)) = ring.layout(epoch.saturating_sub(1)).zip(ring.layout(epoch)) else {
        let message = format!("epoch {epoch} is committed, but this node could not apply it yet; try another node");
        let failure = Failure::new(ErrorCode::Unavailable, message);
        return Err(Failure { retryable: true, maybe_applied: true, ..failure });
    };
    if before.buckets == after.buckets {
        return Ok(());
    }
    let strong = unconfirmed::made_strong(before, after);
    unconfirmed::note_proposed(host, epoch, strong.clone()).await.map_err(Failure::after_another)?;
    confirm(host, epoch, strong.first().map(String::as_str)).await
}

/// Waits until the responsive members have applied an epoch. If the epoch makes a bucket `strong`, fails unless all
/// members have applied it.
pub async fn confirm(host: &impl Host, epoch: u64, strong: Option<&str>) -> Result<(), Failure> {
    let (until, mut rounds) = (host.uptime() + ROLLOUT_TIMEOUT, 0);
    let known = host.members();
    // A caller that has waited too long proceeds without the lock, so that queueing can't exceed its timeout.
    let rollout = &host.state().rollout;
    let turn = if known.is_large() { host.timeout(ROLLOUT_TIMEOUT / 2, rollout.turn.lock()).await } else { None };
    let confirmed = turn.as_ref().map(|_| if strong.is_some() { &rollout.by_all } else { &rollout.by_responding });
    if confirmed.is_some_and(|confirmed| confirmed.load(Ordering::Relaxed) >= epoch) {
        return Ok(());
    }
    let mut done = BTreeSet::new();
    let why = loop {
        // The request carries this node's epoch, which makes its receivers fetch the layout.
        let reports = match collect_reports_from(host, |member: NodeId| !done.contains(&member)).await {
            Ok(reports) => reports,
            Err(failure) => break format!("could not query the members ({})", failure.message),
        };
        rounds += 1;
        let (current, behind): (Vec<_>, Vec<_>) =
            reports.answers.iter().partition(|(_, answer)| answer.rebalance_report.epoch >= epoch);
        done.extend(current.iter().map(|(id, _)| *id));
        if strong.is_none() {
            done.extend(reports.away.iter().map(|(_, id)| *id));
        }
        let behind: Vec<String> = behind.iter().map(|(id, _)| known.name_of(*id).to_owned()).collect();
        let silent = if strong.is_some() { reports.away_names() } else { Vec::new() };
        if behind.is_empty() && silent.is_empty() {
            if strong.is_some() {
                unconfirmed::note_confirmed(host, epoch).await.map_err(Failure::after_another)?;
            }
            if let Some(confirmed) = confirmed {
                confirmed.store(epoch, Ordering::Relaxed);
            }
            return Ok(());
        }
        if host.uptime() >= until || (behind.is_empty() && rounds >= SILENT_ROUNDS) {
            break format!("{} not confirmed it", subject(&[behind, silent].concat(), "has", "have"));
        }
        host.sleep(POLL_INTERVAL.min(POLL_STEP * rounds)).await;
    };
    let Some(bucket) = strong else {
        tracing::warn!(target: "server::membership::rollout", epoch, %why, "some members may still be using the previous bucket properties");
        return Ok(());
    };
    let message = format!(
        "the change that makes {bucket} strong is committed, but {why}. A node that missed the change may accept \
         writes under the previous rule, and those writes can be lost. Do not rely on the bucket until `quorate \
         bucket set {bucket} --conflict-rule strong` succeeds, which requires every member to respond or be removed"
    );
    Err(Failure { retryable: false, maybe_applied: true, ..Failure::new(ErrorCode::Unavailable, message) })
}
