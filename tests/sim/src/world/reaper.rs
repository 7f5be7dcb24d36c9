//! A node's reaper, as in the server: it leads audits, does its jobs in them, strips expired values, and decides which
//! writes of peers are admitted. [`super::reap_calls`] carries out the requests of its tasks.

use std::{collections::BTreeMap, sync::Arc};

use dynamo::{
    departures::Departures,
    hlc,
    layout::Layout,
    maintenance,
    operation::Failure,
    reap::{
        self, Audit, AuditPlan, Blocked, Job, JobResult, NodeState, Notes, Participant, Policy, Scope, Strip, Tally,
        Ticket,
    },
    record,
    tick::Tick,
    version::Object,
};

use super::{
    BUCKET_LWW, FaultEnd, World,
    node::Process,
    queue::{Connection, Event},
    reap_calls::{Lane, Removal, Running, Work},
    regions::Notice,
    ring::{identity, number},
};
use crate::{invariant::Invariant, oracle::KeyNumber, plan::Fault};

/// The longest time between two checks whether values must be stripped.
const STRIP_EVERY_MS: u64 = 2_000;

/// The first and the longest pause between two checks of what a job waits for.
const POLL_US: (u64, u64) = (1_000, 100_000);

/// How long the last audits of a run may take.
const LAST_AUDITS_MS: u64 = 60_000;

#[derive(Debug)]
pub(super) struct Reaper {
    pub(super) participant: Participant,
    /// During an audit, the keys of the hint operations that were submitted.
    pub(super) noted: Option<Notes>,
    pub(super) tasks: BTreeMap<Lane, Running>,
    pub(super) removals: BTreeMap<u64, Removal>,
    /// The last number of a round or a removal.
    pub(super) numbers: u64,
    /// The job that starts when the current one has ended.
    pub(super) next_job: Option<(Ticket, Job)>,
    waiting: Option<(Ticket, Awaited)>,
    /// An operator's audit that has yet to start: its scope, and whether it is a dry run.
    requested: Option<(Scope, bool)>,
    /// When the next scheduled audit is due.
    due: Tick,
    /// When this node last completed an audit.
    audited: Tick,
}

/// What a job waits for.
#[derive(Debug)]
enum Awaited {
    /// The results of so many hint operations.
    Hints(u64, Notes),
    /// The end of the operations that had begun by then, and of the maintenance tasks up to this one.
    Work(Tick, u64),
    /// The results of so many writes.
    Writes(u64),
}

/// Why a reaper is woken.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wake {
    /// To check whether an audit or stripping is due.
    Schedule,
    /// To check what its job waits for, after so many microseconds.
    Job(u64),
    /// A round of a task has all its answers, or has timed out.
    Round(Lane, u64),
}

impl Reaper {
    pub(super) fn new(process: u64, now: Tick) -> Self {
        Self {
            participant: Participant::new(process),
            noted: None,
            tasks: BTreeMap::new(),
            removals: BTreeMap::new(),
            numbers: 0,
            next_job: None,
            waiting: None,
            requested: None,
            due: now,
            audited: now,
        }
    }
}

impl World {
    pub(super) fn reaper(&mut self, node: usize) -> &mut Reaper {
        &mut self.running(node).reaper
    }

    pub(super) fn running(&mut self, node: usize) -> &mut Process {
        self.nodes[node].process.as_mut().expect("only a running process reaps")
    }

    pub(super) fn wake_reaper_in(&mut self, node: usize, wait_us: u64, wake: Wake) {
        let incarnation = self.running(node).incarnation;
        self.queue.push(self.now_us + wait_us, Event::WakeReaper { node, incarnation, wake });
    }

    pub(super) fn wake_reaper(&mut self, node: usize, wake: Wake) {
        match wake {
            Wake::Schedule => self.follow_policy(node),
            Wake::Job(waited_us) => self.check_job(node, waited_us),
            Wake::Round(lane, round) => self.end_round(node, lane, round),
        }
    }

    /// `None` once the faults have ended, so that replicas can be compared.
    fn policy(&self) -> Option<Policy> {
        let after_ms = self.plan.reaping.after_ms.filter(|_| self.is_stormy && self.plan.reaps())?;
        Some(Policy { after_ms, lock_out_after_ms: None })
    }

    /// Starts the audit and the stripping that are due, and schedules the next check.
    fn follow_policy(&mut self, node: usize) {
        let Some(policy) = self.policy() else { return };
        self.wake_reaper_in(node, 1_000 * policy.interval_ms().min(STRIP_EVERY_MS), Wake::Schedule);
        self.lead(node);
        let is_full = self.nodes[node].is_full || self.plan.reaping.nearly_full == Some(node);
        let since_audit_ms = self.nodes[node].tick(self.now_us).since(self.reaper(node).audited);
        if let Some(grace_ms) = policy.strip_grace_ms(since_audit_ms, is_full)
            && !self.reaper(node).tasks.contains_key(&Lane::Strip)
        {
            let strip = self.with_state(node, |_, state| Strip::new(state, grace_ms));
            self.start_task(node, Work::Strip(strip.in_region(self.role(node))));
        }
    }

    /// An operator requests an audit from the leader that some node names.
    pub(super) fn request_audit(&mut self) {
        let is_on = self.is_stormy && self.plan.reaps();
        let Some(every_ms) = self.plan.reaping.operator_every_ms.filter(|_| is_on) else { return };
        let at_us = self.now_us + self.random.around(every_ms * 1_000);
        self.queue.push(at_us, Event::RequestAudit);
        let scope = match self.random.below(10) {
            0 => Scope::Bucket(BUCKET_LWW.to_owned()),
            1 => Scope::Key(self.oracle.address(self.random.index(self.plan.keys)).store_key),
            _ => Scope::All,
        };
        let (asked, is_dry_run) = (self.random.index(self.plan.nodes), self.random.chance(50));
        self.request_audit_at(asked, scope, is_dry_run);
    }

    pub(super) fn request_audit_at(&mut self, asked: usize, scope: Scope, is_dry_run: bool) {
        let is_awake =
            |node: &usize| self.nodes[*node].process.is_some() && self.nodes[*node].paused_until_us <= self.now_us;
        if let Some(leader) = self.leader_at(asked).filter(is_awake) {
            self.reaper(leader).requested = Some((scope, is_dry_run));
            self.lead(leader);
        }
    }

    fn leader_at(&self, viewer: usize) -> Option<usize> {
        self.number_at(viewer, reap::leader(self.nodes[viewer].ring.newest())?)
    }

    /// Starts an audit, if this node is the leader and one is requested or due.
    fn lead(&mut self, node: usize) {
        let (now, policy) = (self.nodes[node].tick(self.now_us), self.policy());
        let is_leader = self.leader_at(node) == Some(node);
        let reaper = self.reaper(node);
        if reaper.tasks.contains_key(&Lane::Audit) {
            return;
        }
        let (scope, is_dry_run, grace_ms) = match (reaper.requested.take(), policy) {
            (Some((scope, is_dry_run)), _) if is_leader => (scope, is_dry_run, 0),
            (_, Some(policy)) if is_leader && reaper.due <= now => {
                reaper.due = now.after(policy.interval_ms());
                (Scope::All, false, policy.after_ms)
            }
            _ => return,
        };
        let (salt, settle_ms) = (self.random.draw(), self.plan.reaping.settle_ms);
        let plan = AuditPlan { scope, grace_ms, is_dry_run, salt, settle_ms };
        self.trace.line(self.now_us, || format!("n{node} leads {plan:?}"));
        let audit = Audit::new(self.nodes[node].ring.newest(), Departures::default(), plan.clone());
        self.start_task(node, Work::Audit(Box::new(audit.in_region(self.role(node))), plan));
    }

    pub(super) fn audit_ended(&mut self, node: usize, plan: AuditPlan, result: &Result<Tally, Blocked>) {
        self.trace.line(self.now_us, || format!("n{node}'s audit ends: {result:?}"));
        let (tally, seen) = (result.clone().unwrap_or_default(), &mut self.figures.sometimes);
        seen.audits += u64::from(result.is_ok());
        seen.audits_blocked += u64::from(result.is_err());
        seen.audits_at_limit += u64::from(tally.has_more);
        seen.kept_for_notes += tally.noted;
        if tally.has_more && tally.removed > 0 {
            match plan.grace_ms {
                0 => self.reaper(node).requested = Some((plan.scope, false)),
                _ => self.reaper(node).due = Tick(0),
            }
        }
        self.lead(node);
    }

    /// Calls `read` with a node's participant and its present state.
    pub(super) fn with_state<T>(&mut self, node: usize, read: impl FnOnce(&mut Participant, &NodeState<'_>) -> T) -> T {
        let (layout, departures) = (Arc::clone(self.nodes[node].ring.newest()), Departures::default());
        let (me, rows, wall_ms) = (self.position(node, node), self.partition_statuses(node), self.read_clock(node));
        let state = NodeState { me, layout: &layout, departures: &departures, rows: &rows, wall_ms };
        read(&mut self.reaper(node).participant, &state)
    }

    /// A node's wall time, for a decision about expiry.
    pub(super) fn read_clock(&mut self, node: usize) -> u64 {
        let wall_ms = self.nodes[node].wall_ms(self.now_us);
        let is_alone = members(self.nodes[node].ring.newest()).len() == 1;
        self.oracle.clocks(self.nodes.iter().map(|node| node.wall_ms(self.now_us)), is_alone.then_some(wall_ms));
        wall_ms
    }

    /// Starts the next job, unless one is running.
    pub(super) fn start_job(&mut self, node: usize) {
        let (now, listed_max) = (self.nodes[node].tick(self.now_us), self.plan.reaping.listed_max);
        let process = self.running(node);
        let reaper = &mut process.reaper;
        if reaper.waiting.is_some() || reaper.tasks.contains_key(&Lane::Job) {
            return;
        }
        let Some((ticket, job)) = reaper.next_job.take() else { return };
        let awaited = match job {
            Job::Sweep(sweep) => {
                return self.start_task(node, Work::Sweep(ticket, sweep.with_limit(listed_max).into()));
            }
            Job::Release(release) => return self.start_task(node, Work::Release(ticket, release)),
            Job::NoteHints(notes) => {
                reaper.noted = Some(notes.clone());
                Awaited::Hints(process.hints_submitted, notes)
            }
            // Calls leave at once here, so there are no queues to wait for.
            Job::Drain => Awaited::Work(now, process.scheduler.latest_task()),
            Job::Flush => Awaited::Writes(process.writes_submitted),
        };
        reaper.waiting = Some((ticket, awaited));
        self.wake_reaper_in(node, POLL_US.0, Wake::Job(POLL_US.0));
    }

    fn check_job(&mut self, node: usize, waited_us: u64) {
        let state = &mut self.nodes[node];
        let Some(process) = state.process.as_mut() else { return };
        let Some((ticket, awaited)) = process.reaper.waiting.take() else { return };
        let result = match awaited {
            Awaited::Hints(count, mut notes) if process.hints_ended() >= count => {
                state.hint_store.hints.keys().for_each(|name| notes.add_key(&name.store_key));
                JobResult::Noted(notes)
            }
            Awaited::Work(since, task)
                if process.coordinator.oldest_begun().is_none_or(|begun| begun > since)
                    && !process.scheduler.runs_task_up_to(task) =>
            {
                JobResult::Drained
            }
            Awaited::Writes(count) if process.writes_ended() >= count => {
                JobResult::Noted(process.reaper.noted.take().unwrap_or_default())
            }
            awaited => {
                process.reaper.waiting = Some((ticket, awaited));
                let wait_us = (2 * waited_us).min(POLL_US.1);
                return self.wake_reaper_in(node, wait_us, Wake::Job(wait_us));
            }
        };
        match result {
            JobResult::Drained if self.is_region() => self.notify(node, Notice::Drain(ticket)),
            result => self.job_ended(node, ticket, Ok(result)),
        }
    }

    pub(super) fn job_ended(&mut self, node: usize, ticket: Ticket, result: Result<JobResult, Failure>) {
        let is_drained = matches!(result, Ok(JobResult::Drained));
        match &result {
            Ok(JobResult::Swept(swept)) => {
                for &partition in &swept.differing {
                    self.step_maintenance(node, maintenance::Input::Missing { partition });
                }
            }
            Ok(JobResult::Released(_)) => self.reaper(node).audited = self.nodes[node].tick(self.now_us),
            Ok(JobResult::Noted(_) | JobResult::Drained) | Err(_) => {}
        }
        let layout = Arc::clone(self.nodes[node].ring.newest());
        self.reaper(node).participant.finish(ticket, result, &layout);
        self.start_job(node);
        let may_crash = self.is_stormy && self.plan.faults.rate(Fault::Crash) > 0;
        // The worst moment: the node forgets its notes, and the leader may not notice before the fence.
        if is_drained && may_crash && self.random.chance(self.plan.reaping.restarts) {
            let at_us = self.now_us + self.random.around(400_000);
            self.queue.push(at_us, Event::Mend(FaultEnd::Restart(node)));
        }
    }

    /// Whether a node accepts the writes of a peer's call.
    pub(super) fn admits(&mut self, node: usize, sender: usize, connection: &Connection) -> bool {
        let (layout, id) = (self.nodes[node].ring.newest(), identity(sender));
        let state = layout.index_of(id).and_then(|index| layout.member(index)).map(|member| member.state);
        let is_member = reap::admits_sender(state, || None, (connection.epoch, layout.epoch));
        let is_recent = self.reaper(node).participant.admits(id, connection.mark, connection.epoch);
        self.figures.sometimes.refused_senders += u64::from(!is_member);
        self.figures.sometimes.refused_writes += u64::from(is_member && !is_recent);
        is_member && is_recent
    }

    /// Whether the other nodes accept what a node has.
    pub(super) fn is_trusted(&self, node: usize) -> bool {
        self.is_member(node) && !self.oracle.is_force_removed(node)
    }

    /// Checks all copies of a key that members would hand over or sync, after a replica has removed its record.
    pub(super) fn check_copies(&mut self, key: KeyNumber) {
        let (store_key, bits) = (self.oracle.address(key).store_key, self.newest().partition_bits);
        for node in members(self.newest()) {
            let state = &self.nodes[node];
            let is_kept = state.disk.row_of(&store_key, bits).is_some_and(|row| !row.is_moved);
            let hints = state.hint_store.hints.iter().filter(|(name, _)| name.store_key == store_key);
            let record = state.disk.records.get(&store_key).filter(|_| is_kept);
            hints.map(|(_, hint)| hint).chain(record).for_each(|copy| self.oracle.check_buried(node, key, copy));
        }
    }

    pub(super) fn is_reaping(&self) -> bool {
        let mut reapers = self.nodes.iter().filter_map(|node| node.process.as_ref()).map(|process| &process.reaper);
        reapers.any(|reaper| !reaper.tasks.is_empty() || !reaper.removals.is_empty())
    }

    /// At the end of a run, an operator's audit must remove every tombstone, unless a member is away or has hints.
    pub(super) fn reap_at_last(&mut self) {
        let is_ready = |node: usize| self.nodes[node].process.is_some() && self.nodes[node].hint_store.hints.is_empty();
        let members = members(self.newest());
        if !self.plan.reaps() || !members.iter().copied().all(is_ready) || !self.is_stable() || !self.is_level() {
            return;
        }
        let Some(leader) = members.first().and_then(|member| self.leader_at(*member)) else { return };
        self.approach_fences();
        self.reaper(leader).requested = Some((Scope::All, false));
        self.lead(leader);
        let until_us = self.now_us + LAST_AUDITS_MS * 1_000;
        while self.is_reaping() && self.now_us < until_us && self.oracle.violation().is_none() {
            self.run_for(100);
        }
        for key in 0..self.plan.keys {
            let address = self.oracle.address(key);
            let is_due = |owner: &usize| {
                let record = self.nodes[*owner].disk.records.get(&address.store_key);
                let object = record.and_then(|record| record::decode_of(address, record).ok());
                object.is_some_and(|object| object.is_settled() && is_deleted(&object))
            };
            if self.oracle.owners(key).iter().all(is_due) && !self.has_lost_owners() {
                self.oracle.broken(Invariant::I9, || format!("the last audit has left the tombstone of key {key}"));
            }
        }
    }

    /// A tombstone is not due while its fence is far ahead. Instead of waiting, this sets the clocks to the first moment
    /// at which all are due.
    pub(super) fn approach_fences(&mut self) {
        let records = self.nodes.iter().flat_map(|node| &node.disk.records);
        let objects = records.filter_map(|(key, bytes)| Some(record::decode(key, bytes).ok()?.object));
        let fence = objects.filter(is_deleted).map(|object| object.fence()).max().unwrap_or(0);
        let due_ms = hlc::wall_ms_of(fence.saturating_sub(reap::FENCE_AHEAD_MAX)) + 1;
        for node in 0..self.plan.nodes {
            let behind_ms = due_ms.saturating_sub(self.nodes[node].wall_ms(self.now_us));
            if behind_ms > 0 {
                self.nodes[node].wall_offset_ms += behind_ms as i64;
                self.notify(node, Notice::ClockJumped(self.nodes[node].wall_offset_ms));
            }
        }
    }
}

pub(super) fn is_deleted(object: &Object) -> bool {
    object.versions.iter().all(|version| version.content.bytes().is_none() && !version.is_stripped())
}

/// The nodes that take part in audits.
fn members(layout: &Layout) -> Vec<usize> {
    reap::participants(layout, &Departures::default()).map(|(_, id)| number(id)).collect()
}
