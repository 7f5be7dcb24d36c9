//! Schedules audits. The leading node starts one periodically, when disk space is low, and when an operator asks. On
//! every node, this task also tracks the reaping settings and the nodes that audits are waiting for.

use std::{cell::RefCell, collections::BTreeSet, sync::Arc, time::Duration};

use dynamo::{
    bug::{self, Bug},
    departures::Departure,
    ident::NodeId,
    layout::{Layout, NodeIndex},
    reap::{self, Audit, AuditPlan, Blocked, Clearances, Policy, RegionAsk, Request, Scope, Tally},
    ring::topology::LISTED_PEERS_MAX,
};
use futures_util::future::{join_all, join5};
use reports::{
    names::list,
    reap::{AbsentNode, ReapRun},
};

use super::{
    requests::{self, candidates, custody_term},
    tasks,
};
use crate::{
    ClusterState, Event, Host,
    lock_out::{self, LockOuts},
    regions::failed_region,
    state::reaping::BarrierRequest,
    upgrade::exchange_settings,
};

const LOG: &str = "server::reaper::leading";

/// A failed audit is retried before the regular interval, since most failures are due to a restart or a ring change. An
/// audit whose [`membership`] has changed is also repeated early, to include new nodes and to report absent ones.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The shortest pause between audits when disk space is low. It doubles, up to the maximum, while they remove nothing.
const PRESSURE_PAUSE_MIN: Duration = Duration::from_millis(250);
const PRESSURE_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Once the pause has reached its maximum, it is also at least this many times the audit's duration. Audits throttle
/// themselves while they run.
const FRUITLESS_PAUSE_FACTOR: u32 = 4;

/// The maximum number of audit requests that reach the leader in one poll interval, however large the ring is.
const REQUESTS_PER_POLL: usize = 16;

/// The number of next-in-line leaders with which the leader exchanges clearances (the entries that let audits proceed
/// without a node). Other nodes get them through the anti-entropy of the settings.
const DEPUTIES: usize = 3;

/// Time for the result of an audit's votes to reach the last owners and the other regions.
const VOTES_LAG: Duration = Duration::from_secs(2);

/// The state that the leader keeps between audits.
struct Leader<'b> {
    /// The nodes that made the last audit fail.
    blocked_by: &'b RefCell<Vec<String>>,
    /// The replaced node that is the only one blocking audits, and since when.
    silent: Option<(NodeId, Duration)>,
    /// The node that the last audit would allow to be locked out.
    may_lock_out: Option<NodeId>,
    lock_outs: LockOuts,
    has_more: bool,
    audited: Option<(u64, u64, Vec<NodeIndex>)>,
    /// When the next audit under pressure may start, and the pause before it.
    pressure_due: (Duration, Duration),
}

pub(super) async fn lead(host: &impl Host) {
    let blocked_by = RefCell::new(Vec::new());
    let following = async {
        loop {
            follow(host, &blocked_by.borrow());
            host.sleep(host.tuning().reaper_poll).await;
        }
    };
    let (refreshing, checking) = (lock_out::refresh(host), lock_out::check_replacements(host));
    join5(following, start_audits(host, &blocked_by), forward_pressure(host), refreshing, checking).await;
}

async fn start_audits(host: &impl Host, blocked_by: &RefCell<Vec<String>>) {
    let mut leader = Leader {
        blocked_by,
        silent: None,
        may_lock_out: None,
        lock_outs: LockOuts::default(),
        has_more: false,
        audited: None,
        pressure_due: Default::default(),
    };
    let mut last_audit = host.uptime();
    loop {
        let known = host.members();
        let is_leader = known.me.is_some() && requests::leader(host) == known.me;
        if !is_leader {
            (leader.silent, leader.has_more) = (None, false);
            leader.lock_outs = LockOuts::default();
            blocked_by.take();
            host.reaping().progress().error = None;
            host.reaping().progress().absent.clear();
        }
        let policy = host.reaping().progress().policy;
        let requested = host.reaping().progress().runs.iter().find(|(run, _)| !run.is_done).cloned();
        let barrier = host.reaping().progress().barrier.take();
        if let Some(barrier) = barrier {
            run_barrier(host, barrier).await;
        } else if let Some((run, scope)) = requested {
            leader.run_for_operator(host, run, scope).await;
        } else if let Some(policy) = policy.filter(|_| is_leader && host.region_role().is_primary)
            && host.uptime() >= leader.pressure_due.0
            && let Some(full) = take_pressure(host)
        {
            // These go first: scheduled audits that have a backlog follow each other without a pause.
            leader.run_under_pressure(host, policy, full).await;
        } else if let Some(policy) =
            policy.filter(|policy| is_leader && host.elapsed(last_audit) >= leader.pause(host, policy))
        {
            last_audit = host.uptime();
            leader.run_scheduled(host, policy).await;
        } else {
            let _ = host.timeout(host.tuning().reaper_poll, host.reaping().run_requested.notified()).await;
        }
    }
}

/// The custody term, the epoch and the members that are up; `None` while audits need every node.
fn membership(host: &impl Host) -> Option<(u64, u64, Vec<NodeIndex>)> {
    let layout = host.layout();
    custody_term(host).map(|term| (term, layout.epoch, candidates(host, &layout).collect()))
}

fn take_pressure(host: &impl Host) -> Option<Vec<String>> {
    host.reaping().progress().pressure.take().map(Vec::from_iter)
}

/// Passes requests for an audit on to the leader, and from there to the primary region. A request that is lost is made
/// again while the pressure lasts.
async fn forward_pressure(host: &impl Host) {
    loop {
        let polls = 2 + host.layout().members.len() / REQUESTS_PER_POLL;
        host.sleep(host.tuning().reaper_poll * polls as u32).await;
        let known = host.members();
        let leader = requests::leader(host).filter(|leader| Some(*leader) != known.me);
        if (leader.is_some() || !host.region_role().is_primary)
            && let Some(full) = take_pressure(host).filter(|_| host.reaping().can_audit())
        {
            let _ = match leader.and_then(|leader| known.layout().member(leader)) {
                Some(leader) => host.fork().reap(leader, &Request::Hurry { full }).await,
                None => host.ask_regions(RegionAsk::Hurry { full }).await,
            };
        }
    }
}

async fn run_barrier(host: &impl Host, BarrierRequest { salt, bits, answer }: BarrierRequest) {
    let plan =
        AuditPlan { scope: Scope::All, grace_ms: 0, is_dry_run: false, salt, settle_ms: host.tuning().settle_ms };
    let (audit, layout) = prepare(host, plan).await;
    let mut audit = audit.barrier();
    let result = run(host, &layout, &mut audit).await;
    answer(result.map(|_| audit.notes(bits)).map_err(|blocked| *blocked.failure));
}

async fn prepare(host: &impl Host, plan: AuditPlan) -> (Audit, Arc<Layout>) {
    // A node that has just joined or returned would otherwise replace the clearances with worse ones.
    let cleared = Clearances::of(&host.state().settings.get());
    if custody_term(host).is_some() && cleared.is_none_or(|cleared| cleared.epoch != host.ring().epoch()) {
        exchange_clearances(host).await;
    }
    let (ring, settings) = (host.ring(), host.state().settings.get());
    let layout = Arc::clone(ring.newest());
    (Audit::new(ring, &settings, host.region_role(), host.departures(), plan), layout)
}

async fn run(host: &impl Host, layout: &Layout, audit: &mut Audit) -> Result<Tally, Blocked> {
    let result = tasks::run(host, layout, audit, || true).await?;
    if let Some(cleared) = audit.clearances() {
        match host.blocking(move |host| host.edit_settings(None, |settings| cleared.store(settings))).await {
            Ok(_) => exchange_clearances(host).await,
            Err(failure) => {
                tracing::warn!(target: LOG, why = %failure.message, "could not store the audit's clearances")
            }
        }
    }
    result
}

async fn exchange_clearances(host: &impl Host) {
    let (peers, layout) = (host.fork(), host.layout());
    let others = candidates(host, &layout).filter_map(|index| layout.member(index)).filter(|it| it.id != host.id());
    join_all(others.take(DEPUTIES).map(|member| exchange_settings(&peers, member, None))).await;
}

/// Publishes the current policy and the nodes that reaping waits for.
fn follow(host: &impl Host, blocked_by: &[String]) {
    let (policy, known) = (Policy::of(&host.settings()), host.members());
    let departures = host.departures();
    // The leader names all of them. If every node did, their reports would grow with the square of the ring.
    let named_max = if requests::leader(host) == known.me { usize::MAX } else { LISTED_PEERS_MAX };
    // With custodians, a node that is down rarely stops all reaping. The leader reports the share that it blocks.
    let is_needed = custody_term(host).is_none() || host.reaping().status(host.uptime()).is_stalled;
    let down: Vec<NodeIndex> = reap::participants(known.layout(), &departures)
        .filter(|(index, id)| is_needed && Some(*index) != known.me && host.is_down(*id))
        .map(|(index, _)| index)
        .take(named_max)
        .collect();
    let mut waiting_for: BTreeSet<String> =
        names(known.layout(), &down).into_iter().chain(blocked_by.to_vec()).collect();
    waiting_for.extend(host.unreachable_regions().iter().map(|name| format!("region {name}")));
    let mut progress = host.reaping().progress();
    if progress.policy != policy {
        (progress.policy, progress.audited_at) = (policy, host.uptime());
    }
    progress.waiting_for = waiting_for.into_iter().filter(|_| policy.is_some()).collect();
}

impl Leader<'_> {
    /// The time from the start of one scheduled audit to the next.
    fn pause(&self, host: &impl Host, policy: &Policy) -> Duration {
        let interval = Duration::from_millis(policy.interval_ms());
        match (self.has_more, self.blocked_by.borrow().is_empty() && self.audited == membership(host)) {
            (true, _) => Duration::ZERO,
            (false, true) => interval,
            (false, false) => interval.min(RETRY_INTERVAL),
        }
    }

    async fn run_scheduled(&mut self, host: &impl Host, policy: Policy) {
        self.audited = membership(host);
        let layout = host.layout();
        let result = self.audit(host, Scope::All, policy.after_ms, false).await;
        self.has_more = result.as_ref().is_ok_and(|tally| tally.has_more && tally.has_progress());
        self.silent = self.silent.or(self.may_lock_out.map(|id| (id, host.uptime())));
        let (Some((id, since)), Some(after_ms)) = (self.silent, policy.lock_out_after_ms) else { return };
        if host.elapsed(since) >= Duration::from_millis(after_ms) || bug::is_on(Bug::EarlyLockOut) {
            // The next audit informs the other nodes, and proceeds only when all have stored it.
            let name = host.members().name_of(id).to_owned();
            match lock_out::reject(host, layout.epoch, id).await {
                Ok(()) => {
                    host.observe(Event::LockedOut(id));
                    tracing::warn!(target: LOG, node = name, "locked out an unresponsive replaced node so that reaping can continue");
                    lock_out::exchange_with_acceptors(host, &layout).await;
                }
                Err(failure) => {
                    tracing::warn!(target: LOG, node = name, why = %failure.message, "a replaced node could not be locked out")
                }
            }
        }
    }

    async fn run_under_pressure(&mut self, host: &impl Host, policy: Policy, full: Vec<String>) {
        let (caches, began) = (host.caches().into_iter().map(|cache| cache.name).collect(), host.uptime());
        let grace_ms = policy.pressure_grace_ms(!full.is_empty());
        let result = self.audit(host, Scope::Pressure { caches, full }, grace_ms, false).await;
        let pause = match result {
            Ok(tally) if tally.has_progress() => PRESSURE_PAUSE_MIN,
            _ => (2 * self.pressure_due.1).clamp(PRESSURE_PAUSE_MIN, PRESSURE_PAUSE_MAX),
        };
        let rest = if pause < PRESSURE_PAUSE_MAX { pause } else { host.elapsed(began) * FRUITLESS_PAUSE_FACTOR };
        self.pressure_due = (host.uptime() + rest.clamp(pause, RETRY_INTERVAL), pause);
    }

    /// Runs one audit of an operator's request, which is done unless there is more to remove.
    async fn run_for_operator(&mut self, host: &impl Host, mut run: ReapRun, scope: Scope) {
        let mut result = self.audit(host, scope.clone(), 0, run.dry_run).await;
        // A record may be collapsed by one audit, demoted by the next, and removed by a third.
        let (mut has_more, mut has_demoted) = (false, false);
        for is_first in [true, false] {
            let may_have_collapsed = is_first || has_more;
            let is_lagging = has_demoted && result.as_ref().is_ok_and(|tally| tally.differing > 0);
            let is_unfinished =
                |tally: &&Tally| is_lagging || tally.demoted > 0 || may_have_collapsed && tally.has_pins;
            let Some(tally) = result.as_ref().ok().filter(is_unfinished).filter(|_| !run.dry_run) else { break };
            run.count(tally);
            has_more |= tally.has_more;
            has_demoted = tally.demoted > 0;
            if is_lagging {
                host.sleep(VOTES_LAG).await;
            }
            result = self.audit(host, scope.clone(), 0, false).await;
        }
        match result {
            Ok(tally) => {
                run.count(&tally);
                run.absent.clone_from(&host.reaping().progress().absent);
                run.is_done = !((has_more || tally.has_more) && tally.has_progress());
            }
            Err(blocked) => {
                (run.is_done, run.error) = (true, Some(blocked.failure.message.into_owned()));
                run.waiting_for.clone_from(&self.blocked_by.borrow());
            }
        }
        if let Some((stored, _)) = host.reaping().progress().runs.iter_mut().find(|(stored, _)| stored.id == run.id) {
            *stored = run;
        }
    }

    async fn audit(
        &mut self,
        host: &impl Host,
        scope: Scope,
        grace_ms: u64,
        is_dry_run: bool,
    ) -> Result<Tally, Blocked> {
        let scheduled = host.reaping().progress().policy.filter(|it| scope == Scope::All && grace_ms == it.after_ms);
        let plan = AuditPlan { scope, grace_ms, is_dry_run, salt: host.random(), settle_ms: host.tuning().settle_ms };
        let (mut audit, layout) = prepare(host, plan.clone()).await;
        host.observe(Event::AuditStarted(&plan));
        let result = run(host, &layout, &mut audit).await;
        host.observe(Event::AuditMissed(&Vec::from_iter(audit.absent().keys().copied())));
        host.observe(Event::AuditEnded(&result));
        self.may_lock_out = audit.may_lock_out();
        self.silent = self.silent.filter(|(id, _)| Some(*id) == self.may_lock_out);
        self.lock_outs.follow(host, &layout, &audit, scheduled).await;
        let absent = if result.is_ok() { absent_nodes(host, &layout, &audit) } else { Vec::new() };
        host.reaping().progress().absent = absent;
        let blocked = result.as_ref().err().into_iter().flat_map(|blocked| &blocked.nodes);
        let mut blocked_by: Vec<String> = blocked.filter_map(|node| culprit(&layout, &audit, *node)).collect();
        blocked_by.dedup();
        match &result {
            Ok(tally) => tracing::debug!(target: LOG, ?tally, "a reaping audit has completed"),
            Err(blocked) if blocked_by != *self.blocked_by.borrow() => {
                tracing::info!(target: LOG, why = %blocked.failure.message, "reaping is waiting for {}", list(&blocked_by));
            }
            Err(_) => {}
        }
        self.blocked_by.replace(blocked_by);
        host.reaping().progress().error = result.as_ref().err().map(|blocked| blocked.failure.message.to_string());
        result
    }
}

fn absent_nodes(host: &impl Host, layout: &Layout, audit: &Audit) -> Vec<AbsentNode> {
    let mut blockers: Vec<(String, bool, BTreeSet<u32>)> = Vec::new();
    for node in audit.absent().keys().copied() {
        let Some((member, name)) = layout.member(node).zip(culprit(layout, audit, node)) else { continue };
        let is_replaced = name == member.name && host.departure_of(member.id) == Some(Departure::Replaced);
        match blockers.iter_mut().find(|(other, ..)| *other == name && name != member.name) {
            Some((.., blocked)) => blocked.extend(audit.blocked_by(node)),
            None => blockers.push((name, is_replaced, audit.blocked_by(node).into_iter().collect())),
        }
    }
    Vec::from_iter(blockers.into_iter().map(|(name, is_replaced, blocked)| AbsentNode {
        name,
        is_replaced,
        blocked_partitions: blocked.len() as u32,
        partitions: layout.partitions(),
    }))
}

/// The name of a node that has missed a step, or "region NAME" if it only lacked that region's answer.
fn culprit(layout: &Layout, audit: &Audit, node: NodeIndex) -> Option<String> {
    let region = audit.failure_of(node).and_then(failed_region);
    region.or(layout.member(node).map(|member| member.name.as_str())).map(str::to_owned)
}

fn names(layout: &Layout, nodes: &[NodeIndex]) -> Vec<String> {
    nodes.iter().filter_map(|index| layout.member(*index)).map(|member| member.name.clone()).collect()
}
