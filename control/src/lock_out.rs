//! Locks out replaced nodes, even while other nodes are down. A *lock-out* rejects a node's data permanently, so that
//! tombstones can be purged without waiting for it. The rule is in [`dynamo::departures::lock_out`], and the design in
//! `docs/design/reaping.md`.
//!
//! Lock-outs are decided during an audit. They are stored on the partition's *custodians* (its owners and first
//! fallbacks) and on a majority of the Paxos acceptors. A node that missed the audit may become a custodian in a later
//! layout, so it *refreshes* its table of departed nodes from the acceptors before it trusts a leaving node.

mod replacements;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use dynamo::{
    custody::{Custody, FALLBACKS_DEFAULT},
    departures::{Departure, Departures},
    ident::{NodeId, StoreKey},
    layout::{Layout, Member, MemberState, NodeIndex},
    operation::{ErrorCode, Failure},
    quorum::majority,
    reap::{Audit, Policy, participants, refusal},
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
    round::RoundAnswer,
    settings::Settings,
};
use futures_util::{StreamExt, future::ready, stream::FuturesUnordered};

use crate::{
    ClusterState, Event, Host,
    regions::sealed_epoch,
    state::{bar, rejoining},
    survey::collect_reports_from,
    upgrade::exchange_settings,
};

pub(crate) use self::replacements::check_replacements;

const LOG: &str = "server::reaper::leading";

/// A setting that is present once any audit has relied on custodians. A node stores it before it is cleared, that is,
/// before audits may proceed without that node.
const SETTING_HAD_CUSTODIANS: &str = "audit.custodians";

/// The lock-out state that the audit leader keeps between audits.
#[derive(Default)]
pub(crate) struct LockOuts {
    /// For each replaced node, the time since which it has missed every audit.
    silent: BTreeMap<NodeId, Duration>,
}

impl LockOuts {
    /// Processes a finished audit. Only scheduled ones, which have a `policy`, start a node's timer or lock it out. The
    /// next audit informs the other nodes.
    pub(crate) async fn follow(&mut self, host: &impl Host, layout: &Layout, audit: &Audit, policy: Option<Policy>) {
        let id = |node: &NodeIndex| layout.members[usize::from(node.0)].id;
        let absent = audit.absent();
        self.silent.retain(|id, _| !audit.has_opened(*id) && host.departure_of(*id) == Some(Departure::Replaced));
        let Some(policy) = policy.filter(|_| absent.keys().any(|node| !layout.is_active(*node))) else { return };
        // This node may have been down during a replacement, or while another one led.
        exchange_with_acceptors(host, layout).await;
        let replaced: BTreeSet<NodeId> =
            absent.keys().map(id).filter(|id| host.departure_of(*id) == Some(Departure::Replaced)).collect();
        for id in replaced {
            self.silent.entry(id).or_insert(host.uptime());
        }
        if let Some(absent) = audit.blockers()
            && let Err(failure) = self.advance(host, layout, &absent, policy).await
        {
            tracing::warn!(target: LOG, why = %failure.message, "a replaced node could not be locked out");
        }
    }

    async fn advance(
        &self,
        host: &impl Host,
        layout: &Layout,
        absent: &BTreeMap<NodeId, BTreeSet<u32>>,
        policy: Policy,
    ) -> Result<(), Failure> {
        let now = host.uptime();
        let rejoining = rejoining(&**host, &host.staged()?);
        let is_overdue = |id| {
            let times = self.silent.get(&id).zip(policy.lock_out_after_ms).filter(|_| !rejoining.contains(&id));
            times.is_some_and(|(since, after_ms)| now.saturating_sub(*since) >= Duration::from_millis(after_ms))
        };
        // Most audits change nothing, and need no survey.
        if !host.departures().advance_lock_outs(absent, layout, |_| true, is_overdue) {
            return Ok(());
        }
        let survey = collect_reports_from(&host.fork(), |id| !absent.contains_key(&id)).await?;
        let (progress, before) = (survey.rebalance_progress(layout), host.departures());
        // A node that has failed since the audit may not have seen its partitions become stable.
        let is_complete =
            participants(layout, &before).all(|(_, id)| absent.contains_key(&id) || survey.has_answered(id));
        if !is_complete || survey.epoch().max(host.ring().epoch()) != layout.epoch {
            return Ok(());
        }
        let mut next = before.clone();
        next.advance_lock_outs(absent, layout, |partition| progress.is_stable(partition), is_overdue);
        store(host, layout.epoch, next.clone()).await?;
        for member in layout.members.iter().filter(|it| next.is_locked_out(it.id) && !before.is_locked_out(it.id)) {
            host.observe(Event::LockedOut(member.id));
            tracing::warn!(target: LOG, node = member.name, "locked an unresponsive replaced node out of the partitions whose other custodians respond");
        }
        // If this node failed now, a plan would not learn of the lock-out.
        exchange_with_acceptors(host, layout).await;
        Ok(())
    }
}

/// Locks a replaced node out of all partitions.
pub(crate) async fn reject(host: &impl Host, epoch: u64, node: NodeId) -> Result<(), Failure> {
    // This node may have missed a rejoin whose commit is still undecided. Audits do not carry staged changes.
    let survey = collect_reports_from(&host.fork(), |id| id != node).await?;
    if !survey.away.is_empty() || survey.epoch() > epoch {
        return Err(Failure::new(ErrorCode::Unavailable, "another node is not responding, or the ring has changed"));
    }
    let mut next = host.departures();
    if !matches!(next.of(node), Some(Departure::Replaced | Departure::Rejected)) {
        return Err(Failure::new(ErrorCode::Unavailable, "it has left or rejoined meanwhile"));
    }
    next.note(node, Departure::Rejected);
    store(host, epoch, next).await
}

/// The same at an operator's command, which checks the other nodes itself.
pub async fn reject_for_operator(host: &impl Host, node: NodeId) -> Result<(), Failure> {
    bar_rejoins(host, vec![node]).await?;
    host.blocking(move |host| host.lock_out(node)).await
}

/// Must succeed before a lock-out is stored anywhere, since it can't be taken back. A rejoin first seals a majority of
/// the acceptors, and this stores a bar on a majority. Both are settings, so at least one of the two sees the other.
async fn bar_rejoins(host: &impl Host, mut nodes: Vec<NodeId>) -> Result<(), Failure> {
    nodes.retain(|node| !host.state().departures.get().is_locked_out(*node));
    if nodes.is_empty() {
        return Ok(());
    }
    // Avoids barring a node whose rejoin is in doubt already.
    check_unsealed(host, &host.layout(), "nothing was done").await?;
    let barring = host.blocking(move |host| {
        let (layout, staged) = (host.layout(), host.staged()?);
        nodes.iter().try_for_each(|node| host.check_lock_out(*node, &staged))?;
        if host.ring().epoch() != layout.epoch {
            return Err(Failure::new(ErrorCode::Unavailable, "the ring has changed; nothing was done. Try again"));
        }
        host.edit_settings(None, |settings| nodes.iter().for_each(|node| bar(settings, &layout, *node)))?;
        Ok(layout)
    });
    let layout = barring.await?;
    check_unsealed(host, &layout, "the replaced node is not locked out yet, but may no longer be able to rejoin").await
}

/// Exchanges settings with a majority of a layout's acceptors, and fails if it or a later layout is sealed.
async fn check_unsealed(host: &impl Host, layout: &Layout, outcome: &str) -> Result<(), Failure> {
    let (peers, need) = (host.fork(), majority(layout.electors.len(), 0));
    let exchanges: FuturesUnordered<_> =
        layout.acceptors().map(|member| exchange_settings(&peers, member, None)).collect();
    let problem = if exchanges.filter(|exchanged| ready(exchanged.is_ok())).take(need).count().await < need {
        "most acceptors are not responding"
    } else if sealed_epoch(&host.state().settings.get()) >= layout.epoch {
        "a ring change is being decided"
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::Unavailable, format!("{problem}; {outcome}. Try again")))
}

/// Stores lock-outs unless they race with a rejoin.
async fn store(host: &impl Host, epoch: u64, next: Departures) -> Result<(), Failure> {
    bar_rejoins(host, next.iter().map(|(id, _)| id).filter(|id| next.is_locked_out(*id)).collect()).await?;
    host.blocking(move |host| {
        let staged = host.state().staged.as_ref().map_err(Failure::clone)?.begin();
        if rejoining(&**host, &staged.draft).iter().any(|id| next.is_locked_out(*id)) || host.ring().epoch() != epoch {
            return Err(Failure::new(ErrorCode::Unavailable, "the ring has changed, or the node's join is staged"));
        }
        host.join_departures(&next).map(drop)
    })
    .await
}

/// Whether lock-outs let a member write a key here. `layout` is this node's newest one. The index only saves a search.
pub fn admits(
    node: &impl ClusterState,
    layout: &Layout,
    (id, index): (NodeId, Option<NodeIndex>),
    store_key: &StoreKey,
) -> bool {
    let is_leaving = |layout: &Layout| {
        let known = index.and_then(|index| layout.member(index)).filter(|member| member.id == id);
        known.or_else(|| layout.member_with_id(id)).is_some_and(|it| it.state == MemberState::Leaving)
    };
    if !is_leaving(layout) {
        return true;
    }
    let state = node.state();
    // No audit under an earlier layout can have locked out a node that has just begun to leave.
    let is_informed = state.refreshed_epoch.load(Ordering::Acquire) >= layout.epoch
        || node.ring().layout(layout.epoch - 1).is_some_and(|before| !is_leaving(before))
        || !(may_be_missed(node, layout) || lacks_settings(node));
    if !is_informed {
        state.refresh_requested.notify_one();
    }
    is_informed && !state.departures.get().locks_out_key(id, store_key)
}

/// Whether this may be a new node that does not know yet if its ring has had custodians.
fn lacks_settings(node: &impl ClusterState) -> bool {
    node.state().settings.get().under("").next().is_none()
}

/// The answer to a handoff that this node must not send.
pub fn skip_handoff(node: &impl ClusterState, request: &ReplicaRequest) -> Option<RoundAnswer> {
    if !matches!(request.action, ReplicaAction::Merge { .. } | ReplicaAction::Hint { .. }) {
        return None;
    }
    let me = node.id();
    let state = node.layout().members.iter().find(|member| member.id == me).map(|member| member.state);
    match state {
        Some(MemberState::Active) => None,
        // The ring has abandoned the keys that this node is locked out of, so they count as delivered. Their refusals
        // would hold up the other records, and the departure, forever. Nothing waits for a rejected node, so it keeps
        // its data.
        Some(MemberState::Leaving) => {
            let departures = node.state().departures.get();
            let is_given_up =
                departures.of(me) == Some(Departure::Replaced) && departures.locks_out_key(me, &request.store_key);
            is_given_up.then_some(RoundAnswer::Peer(ReplicaReply::Stored))
        }
        // A peer with an older layout that does not list this node would take it for a new one, and store its old
        // records.
        Some(MemberState::Lost | MemberState::Gone) | None => Some(RoundAnswer::Peer(ReplicaReply::Failed(refusal()))),
    }
}

/// Refreshes the departures whenever [`admits`] needs that, forever.
pub(crate) async fn refresh(host: &impl Host) {
    loop {
        host.state().refresh_requested.notified().await;
        let (layout, refreshed) = (host.layout(), &host.state().refreshed_epoch);
        if refreshed.load(Ordering::Acquire) < layout.epoch && exchange_with_acceptors(host, &layout).await {
            refreshed.store(layout.epoch, Ordering::Release);
        }
        host.sleep(host.tuning().reaper_poll).await;
    }
}

/// Fails if this node must be absent from an audit, whose departures it has just stored.
pub(crate) fn check_participant(host: &impl Host) -> Result<(), Failure> {
    let layout = host.layout();
    let is_sealed = sealed_epoch(&host.state().settings.get()) >= layout.epoch;
    let is_active = layout.index_of(host.id()).is_some_and(|index| layout.is_active(index));
    let message = if !is_active && host.state().departures.get().is_locked_out(host.id()) {
        // It would note the records that it can't hand over, and so keep their tombstones forever.
        "the node was replaced and is locked out"
    } else if is_sealed && has_leaving(&layout) && host.members().is_acceptor(host.id()) {
        // The proposer may have missed these departures. It would not hand them over, or would let a locked-out node
        // rejoin.
        "a ring change is being decided"
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::Unavailable, message))
}

pub(crate) fn note_custodians(settings: &mut Settings) {
    settings.set_versioned(SETTING_HAD_CUSTODIANS, Vec::new(), 0);
}

/// Whether an audit may have relied on a lock-out that some node has missed, even if audits need every node by now.
pub(crate) fn may_be_missed(node: &impl ClusterState, layout: &Layout) -> bool {
    let settings = node.state().settings.get();
    // To a new node that lacks the settings, every ring looks like one that has not opted in.
    let fallbacks = Custody::of(&settings).fallbacks.unwrap_or(FALLBACKS_DEFAULT);
    (settings.get(SETTING_HAD_CUSTODIANS).is_some() || layout.members.len() > usize::from(layout.replicas + fallbacks))
        && has_leaving(layout)
}

fn has_leaving(layout: &Layout) -> bool {
    layout.members.iter().any(|member| member.state == MemberState::Leaving)
}

/// Exchanges departures with a majority of a layout's acceptors. Returns whether it did.
pub(crate) async fn exchange_with_acceptors(host: &impl Host, layout: &Layout) -> bool {
    let (peers, need) = (host.fork(), majority(layout.electors.len(), 0));
    let exchanges: FuturesUnordered<_> = layout.acceptors().map(|member| exchange_departures(&peers, member)).collect();
    exchanges.filter(|exchanged| ready(exchanged.is_ok())).take(need).count().await == need
}

pub(crate) async fn exchange_departures(host: &impl Host, member: &Member) -> Result<(), Failure> {
    if member.id == host.id() {
        return Ok(());
    }
    let theirs = host.stage(member, &host.staged()?.encode(), &host.departures().encode()).await?.departures;
    host.blocking(move |host| host.join_departures(&theirs)).await.map(drop)
}
