//! Records, for each partition of a replaced node, that it has finished moving and that all other nodes which may hold
//! it were still up. That is a precondition for *locking out* the replaced node (rejecting its data permanently). Once
//! it is recorded, those other nodes can be replaced in turn without blocking the lock-out.
//!
//! Audits, the periodic checks that precede purging tombstones, [record this](dynamo::departures::lock_out) too. But an
//! operator may stop the next node, possibly the audit leader, as soon as the data has moved. So every Paxos acceptor
//! polls the members during the rebalance. Nothing is locked out here.

use std::{collections::BTreeSet, mem};

use dynamo::{
    departures::Departure,
    ident::NodeId,
    layout::Layout,
    operation::Failure,
    reap::{Audit, AuditPlan, Scope, participants},
};

use super::LOG;
use crate::{ClusterState, Host, survey::collect_reports_from};

/// The pause between surveys grows by one poll interval per this many members, which bounds the rate of calls.
const MEMBERS_PER_POLL: usize = 8;

/// Multiplies the pause once the data has moved and only an absent node is still awaited.
const WAITING_FACTOR: u32 = 8;

/// Never returns.
pub(crate) async fn check_replacements(host: &impl Host) {
    loop {
        let (layout, mut peers, mut responded) = (host.layout(), None, BTreeSet::new());
        let is_checker = host.members().is_acceptor(host.id());
        let pause = host.tuning().reaper_poll * layout.members.len().div_ceil(MEMBERS_PER_POLL) as u32;
        let changed = || host.wait_for_layout(|next| next.epoch > layout.epoch);
        while is_checker && host.ring().epoch() == layout.epoch && host.state().departures.get().unchecked_count() > 0 {
            let checked = check(peers.get_or_insert_with(|| host.fork()), &layout, &mut responded).await;
            let has_moved = checked.unwrap_or_else(|failure| {
                tracing::debug!(target: LOG, why = %failure.message, "a replacement could not be checked");
                true
            });
            // The wait for an absent node can last for days, and needs no open connections.
            peers.take_if(|_| has_moved);
            host.timeout(if has_moved { pause * WAITING_FACTOR } else { pause }, changed()).await;
        }
        drop(peers);
        changed().await;
    }
}

/// Surveys the members once, and updates `responded`. Returns whether all partitions are stable.
async fn check(host: &impl Host, layout: &Layout, responded: &mut BTreeSet<NodeId>) -> Result<bool, Failure> {
    // A node that has stopped since the previous survey was up until the last moments of the move.
    let previous = mem::take(responded);
    let survey = collect_reports_from(host, |id| host.departure_of(id) != Some(Departure::Replaced)).await?;
    let (ring, mut departures) = (host.ring(), host.departures());
    if ring.epoch() != layout.epoch || survey.epoch() > layout.epoch {
        return Ok(false);
    }
    responded.extend(survey.answers.iter().map(|(id, _)| *id));
    let silent = participants(layout, &departures).filter(|(_, id)| !responded.contains(id) && !previous.contains(id));
    let plan = AuditPlan { scope: Scope::All, grace_ms: 0, is_dry_run: true, salt: 0, settle_ms: 0 };
    let audit = Audit::new(ring, &host.state().settings.get(), host.region_role(), departures.clone(), plan);
    let (absent, progress) =
        (audit.blockers_without(silent.map(|(index, _)| index)), survey.rebalance_progress(layout));
    if departures.advance_lock_outs(&absent, layout, |partition| progress.is_stable(partition), |_| false) {
        host.blocking(move |host| host.join_departures(&departures)).await?;
    }
    Ok((0..layout.partitions()).all(|partition| progress.is_stable(partition)))
}
