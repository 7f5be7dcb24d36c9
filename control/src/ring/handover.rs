//! Copies the state of a ring's Paxos acceptors to their successors, before the layout that names those is proposed
//! (`docs/design/regions.md`). That state is the region's *generations* (counters that detect a restore from old
//! disks), the votes on the list of regions, and the *lock-outs* (permanent rejections of replaced nodes) that absent
//! nodes may have missed.
//!
//! The proposer first *seals* the current epoch on a majority of its acceptors, so that no generation is stored under
//! that epoch afterward. Their replies contain all earlier generations. Only the next layout ends a seal, because a
//! failed proposal may still be decided.

use std::time::Duration;

use dynamo::{
    autopilot::Mark,
    layout::{
        Layout,
        MemberState::{Active, Leaving},
    },
    operation::{ErrorCode, Failure},
    quorum::majority,
};
use futures_util::{StreamExt, future::ready, stream::FuturesUnordered};

use super::commit::{decide, refused};
use crate::{
    ClusterState, Host, lock_out,
    regions::{has_region_state, seal, sealed_epoch},
    state::is_barred,
    upgrade::exchange_settings,
};

const LOG: &str = "server::membership::handover";

/// An abandoned seal blocks only reaping, region changes and the replication of restarted nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Twice the timeout of a proposal.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

/// Ends abandoned seals by proposing an unchanged layout, which also completes a proposal in doubt. Never returns.
pub async fn run(host: &impl Host) {
    loop {
        host.sleep(POLL_INTERVAL).await;
        let layout = host.layout();
        let is_sealed = sealed_epoch(&host.state().settings.get()) == layout.epoch;
        let blocks_audits = host.reaping().progress().undecided_epoch == layout.epoch + 1;
        if !(blocks_audits || is_sealed && host.members().is_acceptor(host.id())) {
            continue;
        }
        host.sleep(ABANDONED_AFTER).await;
        if host.ring().epoch() == layout.epoch {
            tracing::info!(target: LOG, "a ring change was interrupted; proposing an unchanged layout");
            let next = Layout { epoch: layout.epoch + 1, parent_hash: layout.hash(), ..Layout::clone(&layout) };
            if let Err(failure) = decide(host, layout, &next).await {
                tracing::warn!(target: LOG, why = %failure.message, "the unchanged layout was not committed; retrying");
            }
            host.disconnect();
        }
    }
}

/// Must succeed before `new` is proposed. Every ring seals, because only sealed acceptors can confirm that there is
/// nothing to hand over: this node may not know of the regions yet, and the first ones may be linked during the
/// proposal.
pub(super) async fn hand_over(host: &impl Host, old: &Layout, new: &Layout) -> Result<(), Failure> {
    if old.electors == new.electors {
        return Ok(());
    }
    let has_lock_outs = || lock_out::may_be_missed(&**host, old);
    let has_bars = || new.members.iter().any(|it| it.state == Leaving && is_barred(&**host, new, it.id));
    // The last remaining region still decides lists.
    let is_needed = || {
        host.region_role().term > 0 || has_region_state(&host.state().settings.get()) || has_lock_outs() || has_bars()
    };
    // Avoids a seal for a change that can't succeed.
    exchange_with_majority(host, old, "current", false).await?;
    if is_needed() {
        exchange_with_majority(host, new, "new", false).await?;
    }
    let epoch = old.epoch;
    host.blocking(move |host| host.edit_settings(None, |settings| seal(settings, epoch))).await?;
    exchange_with_majority(host, old, "current", has_lock_outs()).await?;
    if is_needed() { exchange_with_majority(host, new, "new", has_lock_outs()).await } else { Ok(()) }
}

/// Must succeed before `new` is proposed, in case it makes leaving nodes active again. A lock-out first stores a bar (a
/// ban on rejoining) on a majority of unsealed acceptors, so either this finds the bar, or the lock-out fails. A
/// lock-out from before cluster version 4 has no bar, but this still finds it if an audit relies on it.
///
/// Also clears the autopilot's marks of the rejoining nodes, because a later leader may lack the layout that shows that
/// the marks were acted on.
pub(super) async fn seal_for_rejoins(host: &impl Host, old: &Layout, new: &Layout) -> Result<(), Failure> {
    let pairs = old.members.iter().zip(&new.members);
    let mut rejoining = pairs.filter(|(old, new)| (old.state, new.state) == (Leaving, Active)).peekable();
    if rejoining.peek().is_none() {
        return Ok(());
    }
    exchange_with_majority(host, old, "current", false).await?;
    let epoch = old.epoch;
    let served: Vec<_> = rejoining
        .clone()
        .flat_map(|(member, _)| [Mark::Leave, Mark::Maintenance].map(|mark| mark.entry(new, member.id, false)))
        .flatten()
        .collect();
    host.blocking(move |host| {
        host.edit_settings(None, |settings| {
            seal(settings, epoch);
            if settings.under("autopilot.").next().is_some() {
                served.iter().for_each(|entry| entry.write(settings, host.wall_ms(), host.id()));
            }
        })
    })
    .await?;
    exchange_with_majority(host, old, "current", true).await?;
    let departures = host.departures();
    let is_locked_out = |id| departures.is_locked_out(id) || is_barred(&**host, old, id);
    let Some((member, _)) = rejoining.find(|(member, _)| is_locked_out(member.id)) else { return Ok(()) };
    Err(refused(format!("{} is locked out and can't rejoin; nothing was committed. Run plan again", member.name)))
}

async fn exchange_with_majority(
    host: &impl Host,
    layout: &Layout,
    which: &str,
    has_lock_outs: bool,
) -> Result<(), Failure> {
    // Only a sealed acceptor's departures count: any other can still take part in an audit.
    let exchange = async |member| {
        exchange_settings(host, member, None).await?;
        if has_lock_outs { lock_out::exchange_departures(host, member).await } else { Ok(()) }
    };
    let exchanges: FuturesUnordered<_> = layout.acceptors().map(exchange).collect();
    let need = majority(layout.electors.len(), 0);
    if exchanges.filter(|exchanged| ready(exchanged.is_ok())).take(need).count().await == need {
        return Ok(());
    }
    let message = format!(
        "this change is possible only while a majority of the {which} acceptors responds; nothing was committed. \
         Check that they are running and reachable, then plan again"
    );
    Err(Failure::new(ErrorCode::Unavailable, message))
}
