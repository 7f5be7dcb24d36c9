//! The simulated environment of the real reaper, which purges tombstones. It provides operators' settings and requests,
//! and decides whether peers' writes are admitted. It also checks audits (the cluster-wide searches for old copies that
//! precede a purge) and lock-outs (the permanent rejection of a replaced node's data).

use std::{collections::BTreeMap, rc::Rc};

use bytes::Bytes;
use control::{ClusterState, reaper, regions::sealed_epoch, ring::commit};
use dynamo::{
    custody::Custody,
    departures::{Departure, Departures},
    hint::{HintKey, HintOperation},
    hlc,
    ident::NodeId,
    layout::NodeIndex,
    reap::{self, AuditPlan, Blocked, Notes, Request, Scope, Step, Tally},
    record,
    staging::Change,
    tick::Tick,
    version::{Object, Version},
};

use super::{
    BUCKET_LWW, FaultEnd, Outcome, Simulation, World,
    queue::{Connection, Event},
    regions::Notice,
    ring::{identity, number},
};
use crate::{exemption::Exemption, invariant::Invariant, oracle::KeyNumber, plan::Fault};

/// How long the last audits of a run may take.
const LAST_AUDITS_MS: u64 = 60_000;

/// How long a change of the settings may take to reach every member and to take effect.
const SETTINGS_SPREAD_MS: u64 = 60_000;

/// An idle period, longer than a reaper waits after an audit before it supersedes abandoned Paxos promises.
const IDLE_MS: u64 = 1_500;

/// Maximum time for which an interrupted change of the Paxos acceptors may block audits. It allows two recovery
/// attempts.
const ABANDONED_SEAL_MS: u64 = 35_000;

/// The audit state of one simulated process.
#[derive(Debug, Default)]
pub(super) struct Audits {
    /// During an audit, the keys of the hint operations that were submitted.
    pub(super) noted: Option<Notes>,
    /// Whether an operator's audit has yet to start.
    is_requested: bool,
    /// True if the last audit that this node led listed pins (deduplication entries of retries) or hidden records.
    has_listed_live: bool,
    /// The grace period of the audit that this node is leading, and the departed nodes that it knew at the start.
    current: Option<(u64, Departures)>,
    /// For each node, the time since which it has missed every audit led by this one, starting with a scheduled audit.
    missed_since: BTreeMap<NodeId, Tick>,
    /// The nodes that have missed the audit that is ending.
    pub(super) absent: Vec<NodeIndex>,
}

impl World {
    /// Sets `reap.after` on all nodes at once; `None` for `off`.
    pub fn set_reap_after(&mut self, after_ms: Option<u64>) {
        let after = after_ms.map_or("off".to_owned(), |ms| ms.to_string());
        let lock_out_after = self.plan.reaping.lock_out_after_ms.to_string();
        for node in 0..self.plan.nodes {
            self.edit_settings(node, |settings| {
                settings.set_versioned(reap::SETTING_AFTER, after.clone().into(), self.now_us);
                settings.set_versioned(reap::SETTING_LOCK_OUT_AFTER, lock_out_after.clone().into(), self.now_us);
            });
        }
    }

    /// Simulates an operator who asks some node for the current leader, and requests an audit there.
    pub(super) fn request_audit(&mut self) {
        let is_on = self.has_active_faults && self.plan.reaps();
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

    pub fn request_audit_at(&mut self, asked: usize, scope: Scope, is_dry_run: bool) {
        if self.plan.custody == Custody::OFF {
            self.leader_at(asked).into_iter().for_each(|leader| self.queue_audit(leader, scope.clone(), is_dry_run));
        } else {
            self.spawn(asked, async move |host| {
                let leader = reaper::leader(&host).and_then(|index| host.world().number_at(asked, index));
                leader.map(|leader| host.world().queue_audit(leader, scope, is_dry_run))
            });
        }
    }

    fn queue_audit(&mut self, leader: usize, scope: Scope, is_dry_run: bool) {
        self.spawn(leader, async move |host| {
            // A long queue of requests would starve scheduled audits.
            if !host.world().running(leader).audits.is_requested {
                let is_queued = reaper::request_run(&host, scope, is_dry_run).await.is_ok();
                host.world().running(leader).audits.is_requested = is_queued;
            }
        });
    }

    fn leader_at(&self, viewer: usize) -> Option<usize> {
        self.number_at(viewer, reap::leader(self.nodes[viewer].ring.newest())?)
    }

    pub(super) fn audit_started(&mut self, node: usize, plan: &AuditPlan) {
        self.trace.line(self.now_us, || format!("n{node} leads {plan:?}"));
        let process = self.running(node);
        process.audits.is_requested &= plan.grace_ms > 0;
        process.audits.current = Some((plan.grace_ms, process.control.departures()));
    }

    pub(super) fn audit_requested(&mut self, node: usize, request: &Request) {
        if let Request::Start { step: Step::Sweep { horizon, scope, .. }, .. } = request
            && let Some((grace_ms, _)) = self.running(node).audits.current
        {
            let lowest_ms = self.graces_ms.entry(horizon.expired).or_insert(grace_ms);
            *lowest_ms = grace_ms.min(*lowest_ms);
            let cut_ms = self.plan.reaping.after_ms.unwrap_or(0).saturating_sub(grace_ms);
            let due = match scope {
                Scope::Pressure { .. } => horizon.expired - hlc::clock_of(cut_ms),
                Scope::All | Scope::Bucket(_) | Scope::Key(_) => u64::MAX,
            };
            let latest = self.deletes_due.entry(horizon.expired).or_default();
            *latest = due.max(*latest);
        }
    }

    /// A replica has removed a record. Outside caches, space pressure must not shorten the grace period of a delete.
    pub(super) fn judge_grace(&mut self, key: KeyNumber, record: &Bytes, clock: u64) {
        let Some(&due) = self.deletes_due.get(&clock).filter(|due| **due < u64::MAX) else { return };
        self.figures.sometimes.reaped_under_pressure += 1;
        let object = record::decode_of(self.oracle.address(key), record).unwrap_or_default();
        // The tombstone that stands for a removed register has no operation.
        let is_delete = |it: &&Version| it.is_emptied() || it.expires == 0 && !it.op_id.is_none();
        if object.versions.iter().filter(is_delete).any(|delete| delete.clock > due) && !self.is_cached(key) {
            self.oracle.broken(Invariant::I3, || format!("a delete of key {key} was reaped within its grace period"));
        }
    }

    /// A node that has joined an audit must reject the nodes that the audit omits, even after a restart.
    pub(super) fn audit_joined(&mut self, leader: usize, id: NodeId) {
        let audits = &mut self.running(leader).audits;
        let Some((_, departures)) = audits.current.clone() else { return };
        audits.missed_since.remove(&id);
        for (omitted, _) in departures.iter().filter(|(_, departure)| *departure == Departure::Rejected) {
            let (node, rejected) = (number(id), number(omitted));
            let is_stored = self.nodes[node].tables.departures().of(omitted) == Some(Departure::Rejected);
            if !is_stored && self.position(node, rejected).is_some() {
                self.oracle.broken(Invariant::I30, || format!("n{node} joins an audit, and still trusts n{rejected}"));
            }
        }
    }

    pub(super) fn audit_ended(&mut self, node: usize, result: &Result<Tally, Blocked>) {
        let absent = std::mem::take(&mut self.running(node).audits.absent);
        self.trace.line(self.now_us, || format!("n{node}'s audit ends without {absent:?}: {result:?}"));
        let (tally, seen) = (result.clone().unwrap_or_default(), &mut self.figures.sometimes);
        seen.audits += u64::from(result.is_ok());
        seen.audits_blocked += u64::from(result.is_err());
        seen.audits_at_limit += u64::from(tally.has_more);
        seen.kept_for_notes += tally.noted;
        if !absent.is_empty() {
            seen.audits_with_absent += u64::from(result.is_ok());
            seen.reaped_with_absent += tally.removed;
        }
        let (now, layout) = (self.nodes[node].tick(self.now_us), self.control(node).layout());
        let audits = &mut self.running(node).audits;
        audits.has_listed_live = tally.has_pins;
        if audits.current.take().is_none_or(|(grace_ms, _)| grace_ms == 0) {
            return;
        }
        let missing = result.as_ref().err().into_iter().flat_map(|blocked| &blocked.nodes).chain(&absent);
        for member in missing.filter_map(|index| layout.member(*index)) {
            audits.missed_since.entry(member.id).or_insert(now);
        }
    }

    pub(super) fn judge_lock_out(&mut self, leader: usize, id: NodeId) {
        let (node, now) = (number(id), self.nodes[leader].tick(self.now_us));
        let missed_ms = self.running(leader).audits.missed_since.get(&id).map_or(0, |since| now.since(*since));
        let what = || format!("n{leader} locks out n{node}, which has missed audits for {missed_ms} ms");
        self.trace.line(self.now_us, what);
        self.figures.sometimes.locked_out += u64::from(self.locked_out.insert(node));
        if missed_ms < self.plan.reaping.lock_out_after_ms {
            self.oracle.broken(Invariant::I30, what);
        }
    }

    /// The reaper submits the stripped copy of a hint that it has just read.
    pub(super) fn judge_stripped_hint(&mut self, node: usize, operation: &HintOperation) {
        let HintOperation::Keep { view, target, store_key, record } = operation else { panic!("{operation:?}") };
        let name = HintKey::new(*target, view, *store_key).expect("the hint is in its partition");
        let (key, before) = (self.oracle.number(store_key), self.nodes[node].hint_store.hints[&name].clone());
        self.trace.line(self.now_us, || format!("n{node} strips a hint of key {key}"));
        self.figures.sometimes.stripped_hints += 1;
        match self.is_region() {
            true => self.notify(node, Notice::Removed { key, before, after: Some(record.clone()) }),
            false => self.oracle.stripped(key, &before, record),
        }
    }

    /// The worst moment for a restart: the node forgets its notes, and the leader may not notice before the audit
    /// fence.
    pub(super) fn drained(&mut self, node: usize) {
        let may_crash = self.has_active_faults && self.plan.faults.rate(Fault::Crash) > 0;
        if may_crash && self.random.chance(self.plan.reaping.restarts) {
            let at_us = self.now_us + self.random.around(400_000);
            self.queue.push(at_us, Event::Mend(FaultEnd::Restart(node)));
        }
    }

    /// A node's wall time, for a decision about expiry.
    pub(super) fn read_clock(&mut self, node: usize) -> u64 {
        let wall_ms = self.nodes[node].wall_ms(self.now_us);
        self.note_clock_error(node);
        let departures = self.control(node).departures();
        let is_alone = reap::participants(self.nodes[node].ring.newest(), &departures).nth(1).is_none();
        self.oracle.clocks(self.nodes.iter().map(|node| node.wall_ms(self.now_us)), is_alone.then_some(wall_ms));
        wall_ms
    }

    /// Whether a node accepts the writes of a peer's call.
    pub(super) fn admits(&mut self, node: usize, sender: usize, connection: &Connection) -> bool {
        let (layout, id) = (self.nodes[node].ring.newest(), identity(sender));
        let state = layout.index_of(id).and_then(|index| layout.member(index)).map(|member| member.state);
        let is_member =
            reap::admits_sender(state, || self.control(node).departure_of(id), (connection.epoch, layout.epoch));
        let is_recent = self.control(node).reaping.participant().admits(id, connection.mark, connection.epoch);
        self.figures.sometimes.refused_senders += u64::from(!is_member);
        self.figures.sometimes.refused_writes += u64::from(is_member && !is_recent);
        is_member && is_recent
    }

    pub(super) fn locks_out(&self, node: usize, sender: NodeId, store_key: &dynamo::ident::StoreKey) -> bool {
        !control::lock_out::admits(self.control(node), self.nodes[node].ring.newest(), (sender, None), store_key)
    }

    /// Whether the other nodes accept what a node has.
    pub(super) fn is_trusted(&self, node: usize) -> bool {
        self.is_member(node) && !self.oracle.is_force_removed(node) && !self.locked_out.contains(&node)
    }

    /// Checks all copies of a key that members would hand off or sync, after a replica has removed its record.
    pub(super) fn check_copies(&mut self, key: KeyNumber) {
        let (store_key, bits) = (self.oracle.address(key).store_key, self.newest().partition_bits);
        for node in self.audited() {
            let state = &self.nodes[node];
            // Peers reject the old copy of a directory, which may have been put back after the node's last audit.
            if state.has_lost_directory {
                continue;
            }
            let is_kept = state.disk.row_of(&store_key, bits).is_some_and(|row| !row.is_moved);
            let hints = state.hint_store.hints.iter().filter(|(name, _)| name.store_key == store_key);
            let record = state.disk.records.get(&store_key).filter(|_| is_kept);
            hints.map(|(_, hint)| hint).chain(record).for_each(|copy| self.oracle.check_buried(node, key, copy));
        }
    }

    /// A record is not due while its write fence is far ahead. Instead of waiting, this sets the clocks to the first
    /// moment at which all are due.
    pub(super) fn approach_fences(&mut self) {
        let records = self.nodes.iter().flat_map(|node| &node.disk.records);
        let objects = records.filter_map(|(key, bytes)| Some(record::decode(key, bytes).ok()?.object));
        let fence = objects.map(|object| object.write_fence()).max().unwrap_or(0);
        let due_ms = hlc::wall_ms_of(fence.saturating_sub(reap::FENCE_AHEAD_MAX)) + 1;
        for node in 0..self.plan.nodes {
            let behind_ms = due_ms.saturating_sub(self.nodes[node].system_ms(self.now_us));
            if behind_ms > 0 {
                self.nodes[node].wall_offset_ms += behind_ms as i64;
                self.reset_time(node);
                self.notify(node, Notice::ClockJumped(self.nodes[node].wall_offset_ms));
            }
        }
    }

    pub(super) fn is_reaping(&self) -> bool {
        Rc::strong_count(&self.reaper_tasks) > 1
    }

    /// The locked-out nodes that this node's audits would still wait for.
    fn awaited_in_vain(&self, node: usize) -> Vec<NodeId> {
        let departures = self.nodes[node].tables.departures();
        let awaited = reap::participants(self.newest(), &departures).map(|(_, id)| id);
        awaited.filter(|id| !self.is_trusted(number(*id))).collect()
    }

    /// The nodes whose data counts, including those that have reported that they have none.
    fn audited(&self) -> Vec<usize> {
        (0..self.plan.nodes).filter(|node| self.is_trusted(*node)).collect()
    }
}

impl Simulation {
    /// A lock-out can be lost with the only node that had stored it. `quorate reap --yes` then repeats it. If the record of
    /// the replacement is lost too, the operator force-removes the node. Returns whether the ring is unchanged.
    fn repeat_lock_outs(&mut self, leader: usize) -> bool {
        if !self.awaited_in_vain(leader).is_empty() {
            // A new leader learns of a lock-out when an operator's command collects the members' reports.
            let survey = self.spawn(leader, async |host| commit::announce(&host).await);
            self.wait_for(survey);
        }
        let mut lost = self.awaited_in_vain(leader);
        lost.retain(|id| self.audited().iter().all(|member| self.awaited_in_vain(*member).contains(id)));
        for id in lost {
            let repeated = self.spawn(leader, async move |host| host.lock_out(id).is_ok());
            if self.wait_for(repeated) != Some(true)
                && self.change_ring(leader, &[Change::Lost(id)]) == Outcome::Committed
            {
                return false;
            }
        }
        true
    }

    /// A change of `ring.fallbacks` that a node has accepted while it was cut off spreads by gossip, and nodes rightly
    /// refuse an audit until it has. If that takes too long, the last audits fail.
    fn await_same_custody(&mut self, members: &[usize]) {
        let until_us = self.now_us + SETTINGS_SPREAD_MS * 1_000;
        let is_settled = |world: &Self| {
            let settings = || members.iter().map(|node| world.nodes[*node].tables.settings());
            settings().all(|it| Custody::pending(&it).is_none())
                && settings().map(|it| Custody::changed_at(&it)).is_sorted_by(|one, other| one == other)
        };
        while !is_settled(self) && self.now_us < until_us && self.violation().is_none() {
            self.run_for(1_000);
        }
    }

    /// At the end of a run, an operator's audits must remove every key that reads don't find, unless a member is down
    /// or has hints. A key with an abandoned promise needs a second audit.
    pub fn reap_at_last(&mut self) {
        if self.nodes.iter().any(|node| sealed_epoch(&node.tables.settings()) >= self.newest().epoch) {
            self.run_for(ABANDONED_SEAL_MS);
        }
        if !self.plan.reaps() {
            return;
        }
        self.converge_again();
        let is_ready = |node: usize| self.nodes[node].process.is_some() && self.nodes[node].hint_store.hints.is_empty();
        let members = self.audited();
        if self.violation().is_some()
            || Exemption::ReapingBlocked.excuses(!members.iter().copied().all(is_ready))
            || Exemption::LostMajority.excuses(self.has_lost_majority() && !(self.is_stable() && self.is_level()))
        {
            return;
        }
        let Some(leader) = members.first().and_then(|member| self.leader_at(*member)) else {
            return Exemption::LostMajority.fire();
        };
        if !self.repeat_lock_outs(leader) {
            self.wait_until_stable();
            return self.reap_at_last();
        }
        self.await_same_custody(&members);
        self.approach_fences();
        let wall_ms = members.iter().map(|node| self.nodes[*node].wall_ms(self.now_us)).min().unwrap_or(0);
        // An operator's run ends when an audit has only released pins, even if more exceed a sweep's limit.
        // Unlike a real node, a simulated one does not retry the reaper's operations that exceed its coordinator's limit.
        let at_once = if self.plan.is_strong { self.plan.limits.operations_max } else { self.plan.reaping.listed_max };
        // The records of transactions count toward that limit too.
        let stored = self.nodes.iter().map(|node| node.disk.records.len()).max().filter(|_| self.has_transactions());
        let repeats = self.plan.keys.max(stored.unwrap_or(0)) / at_once + usize::from(self.plan.is_strong);
        let is_due = |world: &Self, key: usize| {
            let record = |owner: &usize| world.nodes[*owner].disk.records.get(&world.oracle.address(key).store_key);
            world.oracle.owners(key).iter().filter_map(record).any(|it| world.oracle.is_dead(key, it, wall_ms))
        };
        // A value that expires during the audits is not due, although it looks so once they have demoted it.
        let keys: Vec<usize> = (0..self.plan.keys).filter(|key| self.plan.is_strong || is_due(self, *key)).collect();
        for left in (0..=repeats).rev() {
            self.request_audit_at(leader, Scope::All, false);
            let until_us = self.now_us + LAST_AUDITS_MS * 1_000;
            let mut busy_us = self.now_us;
            while self.now_us < until_us.min(busy_us + IDLE_MS * 1_000) && self.violation().is_none() {
                self.run_for(100);
                busy_us = if self.is_reaping() { self.now_us } else { busy_us };
            }
            let mut due = keys.iter().filter(|key| is_due(self, **key));
            let Some(key) = due.next().filter(|_| !Exemption::ReapingBlocked.excuses(self.has_lost_owners())) else {
                return;
            };
            if left == 0 || !(self.plan.is_strong || self.running(leader).audits.has_listed_live) {
                return self.oracle.broken(Invariant::I9, || format!("the last audits have left the dead key {key}"));
            }
        }
    }
}

pub(super) fn is_deleted(object: &Object) -> bool {
    object.versions.iter().all(|version| version.content.bytes().is_none() && !version.is_stripped())
}
