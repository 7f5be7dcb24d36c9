//! Starts audits on the node that leads them: periodically, and when an operator asks. On every node, it also follows the
//! reaping settings and which nodes audits have to wait for.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    ident::NodeId,
    layout::{Layout, NodeIndex},
    reap::{self, Audit, AuditPlan, Blocked, Policy, Scope, Tally},
    ring::topology::LISTED_PEERS_MAX,
};
use reports::{names::list, reap::ReapRun};
use tokio::time::{sleep, timeout};

use super::tasks;
use crate::{
    clock::jitter,
    membership::{PeerHealth, unblocked},
    reap_state::BarrierRequest,
    worker::NodeParts,
};

/// How often the settings and the peers' health are read.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pause before the fence. A write that takes longer from one node to another is refused once, like a lost one.
const SETTLE_MS: u64 = 100;

/// A failed audit is repeated sooner than usual: most failures are a restart or a ring change.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// What the leader remembers between audits.
struct Leader<'b> {
    /// The nodes that made the last audit fail.
    blocked_by: &'b RefCell<Vec<String>>,
    /// The replaced node that alone blocks audits, and since when.
    silent: Option<(NodeId, Instant)>,
    has_more: bool,
}

pub(super) async fn lead(node: &Arc<NodeParts>) {
    let blocked_by = RefCell::new(Vec::new());
    let following = async {
        loop {
            follow(node, &blocked_by.borrow());
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::join!(following, start_audits(node, &blocked_by));
}

async fn start_audits(node: &Arc<NodeParts>, blocked_by: &RefCell<Vec<String>>) {
    let (mut leader, mut last_audit) = (Leader { blocked_by, silent: None, has_more: false }, Instant::now());
    loop {
        let known = node.membership.ring_snapshot();
        let is_leader = known.me.is_some() && reap::leader(known.layout()) == known.me;
        if !is_leader {
            (leader.silent, leader.has_more) = (None, false);
            blocked_by.take();
            node.reaping.progress().error = None;
        }
        let policy = node.reaping.progress().policy;
        let requested = node.reaping.progress().runs.iter().find(|(run, _)| !run.is_done).cloned();
        let barrier = node.reaping.progress().barrier.take();
        if let Some(barrier) = barrier {
            run_barrier(node, barrier).await;
        } else if let Some((run, scope)) = requested {
            leader.run_for_operator(node, run, scope).await;
        } else if let Some(policy) = policy.filter(|policy| is_leader && last_audit.elapsed() >= leader.pause(policy)) {
            last_audit = Instant::now();
            leader.run_scheduled(node, policy).await;
        } else {
            let _ = timeout(POLL_INTERVAL, node.reaping.run_requested.notified()).await;
        }
    }
}

async fn run_barrier(node: &Arc<NodeParts>, BarrierRequest { salt, bits, answer }: BarrierRequest) {
    let (membership, layout) = (&node.membership, node.membership.layout());
    let plan = AuditPlan { scope: Scope::All, grace_ms: 0, is_dry_run: false, salt, settle_ms: SETTLE_MS };
    let mut audit = Audit::new(&layout, membership.departures(), plan).in_region(membership.regions.role()).barrier();
    let result = tasks::run(node, &layout, &mut audit, || true).await;
    let _ = answer.send(result.and_then(|ended| ended.map(|_| audit.notes(bits)).map_err(|blocked| *blocked.failure)));
}

/// Publishes the current policy and the nodes that reaping waits for.
fn follow(node: &NodeParts, blocked_by: &[String]) {
    let (policy, known) = (Policy::of(&node.membership.settings()), node.membership.ring_snapshot());
    let departures = node.membership.departures();
    let is_down = |index: &NodeIndex| {
        Some(*index) != known.me && known.gauges(*index).all(|gauge| gauge.health() == PeerHealth::Down)
    };
    // The leader names all of them. If every node did, their reports would grow with the square of the ring.
    let named_max = if reap::leader(known.layout()) == known.me { usize::MAX } else { LISTED_PEERS_MAX };
    let down: Vec<NodeIndex> = reap::participants(known.layout(), &departures)
        .map(|(index, _)| index)
        .filter(is_down)
        .take(named_max)
        .collect();
    let mut waiting_for: BTreeSet<String> =
        names(known.layout(), &down).into_iter().chain(blocked_by.to_vec()).collect();
    let links = node.regions.links.borrow().clone();
    waiting_for.extend(links.iter().filter(|(_, link)| !link.is_up).map(|(name, _)| format!("region {name}")));
    let mut progress = node.reaping.progress();
    if progress.policy != policy {
        (progress.policy, progress.audited_at) = (policy, Instant::now());
    }
    progress.waiting_for = waiting_for.into_iter().filter(|_| policy.is_some()).collect();
}

impl Leader<'_> {
    /// The time from the start of one scheduled audit to the next.
    fn pause(&self, policy: &Policy) -> Duration {
        let interval = Duration::from_millis(policy.interval_ms());
        match (self.has_more, self.blocked_by.borrow().is_empty()) {
            (true, _) => Duration::ZERO,
            (false, true) => interval,
            (false, false) => interval.min(RETRY_INTERVAL),
        }
    }

    async fn run_scheduled(&mut self, node: &Arc<NodeParts>, policy: Policy) {
        let result = self.audit(node, Scope::All, policy.after_ms, false).await;
        self.has_more = result.as_ref().is_ok_and(|tally| tally.has_more && tally.removed > 0);
        let candidate = result.err().and_then(|blocked| blocked.may_lock_out);
        let before = self.silent.filter(|(id, _)| Some(*id) == candidate);
        self.silent = before.or(candidate.map(|id| (id, Instant::now())));
        let (Some((id, since)), Some(after_ms)) = (self.silent, policy.lock_out_after_ms) else { return };
        if since.elapsed() >= Duration::from_millis(after_ms) {
            // The next audit tells the other nodes, and proceeds only when all have stored it.
            let (membership, name) = (Arc::clone(&node.membership), self.blocked_by.borrow().concat());
            match unblocked(move || membership.lock_out(id)).await {
                Ok(()) => {
                    tracing::warn!(node = name, "locked out an unresponsive replaced node so that reaping can continue")
                }
                Err(failure) => {
                    tracing::warn!(node = name, why = %failure.message, "a replaced node could not be locked out")
                }
            }
        }
    }

    /// Runs one audit of an operator's request, which is done unless there is more to remove.
    async fn run_for_operator(&mut self, node: &Arc<NodeParts>, mut run: ReapRun, scope: Scope) {
        match self.audit(node, scope, 0, run.dry_run).await {
            Ok(tally) => {
                run.count(&tally);
                run.is_done = !tally.has_more || tally.removed == 0;
            }
            Err(blocked) => {
                (run.is_done, run.error) = (true, Some(blocked.failure.message.into_owned()));
                run.waiting_for.clone_from(&self.blocked_by.borrow());
            }
        }
        if let Some((stored, _)) = node.reaping.progress().runs.iter_mut().find(|(stored, _)| stored.id == run.id) {
            *stored = run;
        }
    }

    async fn audit(
        &mut self,
        node: &Arc<NodeParts>,
        scope: Scope,
        grace_ms: u64,
        is_dry_run: bool,
    ) -> Result<Tally, Blocked> {
        let layout = node.membership.layout();
        let plan = AuditPlan { scope, grace_ms, is_dry_run, salt: jitter(), settle_ms: SETTLE_MS };
        let mut audit =
            Audit::new(&layout, node.membership.departures(), plan).in_region(node.membership.regions.role());
        let abandoned = |failure| Err(Blocked::from(failure));
        let result = tasks::run(node, &layout, &mut audit, || true).await.unwrap_or_else(abandoned);
        let blocked_by = result.as_ref().err().map(|blocked| names(&layout, &blocked.nodes)).unwrap_or_default();
        match &result {
            Ok(tally) => tracing::debug!(?tally, "a reaping audit has completed"),
            Err(blocked) if blocked_by != *self.blocked_by.borrow() => {
                tracing::info!(why = %blocked.failure.message, "reaping is waiting for {}", list(&blocked_by));
            }
            Err(_) => {}
        }
        self.blocked_by.replace(blocked_by);
        node.reaping.progress().error = result.as_ref().err().map(|blocked| blocked.failure.message.to_string());
        result
    }
}

fn names(layout: &Layout, nodes: &[NodeIndex]) -> Vec<String> {
    nodes.iter().filter_map(|index| layout.member(*index)).map(|member| member.name.clone()).collect()
}
