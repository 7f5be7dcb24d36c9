//! Simulated watchers (clients that stream every write), which use the real logs and the real code that merges them.
//! [`checks`] verifies what they deliver.
//!
//! Watchers only observe. They send no messages and have their own random stream, so a seed gives the same run with or
//! without them. They lose links to single nodes, and they disconnect and resume from their tokens.

mod checks;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use dynamo::{
    ident::{OpId, StoreKey},
    layout::{Layout, MemberState, View},
    operation::{Outcome, Reply},
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    segment::Segment,
    version::{CausalContext, Dot, Object},
    watch::{
        self, Merger, Page, Probe, ProbeResult, StoredChange,
        log::{LoggedWrite, ReadFrom, WriteLog},
    },
};

use super::{World, evicting::strips_at, mirrors::EARLY, ring::number};
use crate::{
    exemption::Exemption,
    oracle::{KeyNumber, Request},
    random::Random,
};
use checks::Observed;

/// Number of watchers that watch all keys. One additional watcher watches a segment (a range of key hashes).
const WATCHERS: usize = 2;

/// How often watchers take a step.
const STEP_US: u64 = 25_000;

/// How long a node holds a long-poll request when it has no changes to return.
const HOLD_US: u64 = 2_000_000;

/// Number of fault-free steps at the end of a run: enough to finish a Paxos round and to retry a quorum read.
const LAST_STEPS: u64 = 200;

/// A version, by its key and its clock.
type Version = (StoreKey, u64);

#[derive(Debug)]
pub(super) struct Watches {
    random: Random,
    /// A separate random stream for the segment's watcher, so that it does not affect the other watchers of a seed.
    segment_random: Random,
    log_bytes: usize,
    /// Each node's log of recent writes. For a stopped node, this is the log that it saved.
    logs: BTreeMap<usize, WriteLog<LoggedWrite>>,
    /// The nodes that have had a log.
    started: BTreeSet<usize>,
    watchers: Vec<Watcher>,
    due_us: u64,
    /// Whether writes have stopped and the cluster has converged. Only watchers take steps then, so no call can end.
    is_ending: bool,
    pub(super) logged: BTreeMap<Version, Logged>,
    /// The writes that a majority acknowledged, each with the time span from its start to its acknowledgement.
    pub(super) acknowledged: BTreeMap<Version, Range<u64>>,
    /// The clocks of the versions that each operation has minted.
    minted: BTreeMap<(StoreKey, OpId), BTreeSet<u64>>,
    /// The versions that began in this region. An import can carry them back.
    local: BTreeSet<Dot>,
    /// The operations that a majority acknowledged with the clock of a successor, and when that attempt arrived.
    overwritten_retries: BTreeMap<(StoreKey, OpId), u64>,
    /// The nodes that have imported a version from another region, by version and gateway.
    importers: BTreeMap<(Version, usize), BTreeSet<usize>>,
    reaped: BTreeMap<StoreKey, CausalContext>,
    demoted: BTreeMap<StoreKey, CausalContext>,
    /// The latest time that any clock has shown.
    pub(super) fastest_ms: u64,
}

/// A version that some node has stored.
#[derive(Debug, Default)]
pub(super) struct Logged {
    first_us: u64,
    /// Several if concurrent writes got the same clock.
    pub(super) dots: BTreeSet<Dot>,
}

#[derive(Debug)]
struct Watcher {
    merger: Merger,
    segment: Segment,
    has_begun: bool,
    /// When the first watch began of those that continue each other.
    began_us: Option<u64>,
    away_until_us: u64,
    /// By node: until when it can't be reached.
    cut_until_us: BTreeMap<usize, u64>,
    /// By node: when it was asked last.
    asked_us: BTreeMap<usize, u64>,
    name: String,
    observed: Observed,
}

impl Watches {
    pub(super) fn new(seed: u64, layout: &Arc<Layout>) -> Self {
        let mut random = Random::new(seed ^ 0x7761_7463);
        let mut segment_random = Random::new(seed ^ 0x7365_676d);
        let total = *segment_random.pick(&[3, 8, 16]);
        let segment = Segment::new(segment_random.index(total) as u32, total as u32).expect("the index is lower");
        let segments = [Segment::WHOLE; WATCHERS].into_iter().chain([segment]);
        Self {
            log_bytes: *random.pick(&[8 << 10, 1 << 20, 1 << 20]),
            random,
            segment_random,
            logs: BTreeMap::new(),
            started: BTreeSet::new(),
            watchers: segments
                .enumerate()
                .map(|(at, segment)| Watcher::new(format!("watch {at}"), layout, segment))
                .collect(),
            due_us: 0,
            is_ending: false,
            logged: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            minted: BTreeMap::new(),
            local: BTreeSet::new(),
            overwritten_retries: BTreeMap::new(),
            importers: BTreeMap::new(),
            reaped: BTreeMap::new(),
            demoted: BTreeMap::new(),
            fastest_ms: 0,
        }
    }

    fn swap_random_for(&mut self, watcher: &Watcher) {
        if !watcher.segment.is_whole() {
            mem::swap(&mut self.random, &mut self.segment_random);
        }
    }

    /// A node starts: it continues its saved log, or begins one.
    pub(super) fn started(&mut self, node: usize, incarnation: u64) {
        let (is_first, bytes) = (self.started.insert(node), self.log_bytes);
        self.logs.entry(node).or_insert_with(|| WriteLog::new(incarnation, bytes, is_first, 0));
    }

    /// A node stops. Without a commit in progress that may as well have been a graceful stop, which saves the log.
    pub(super) fn stopped(&mut self, node: usize, is_committing: bool) {
        let Some(log) = self.logs.remove(&node) else { return };
        if !is_committing && self.random.chance(400) {
            let mut bytes = Vec::new();
            log.encode(&mut bytes);
            self.logs.insert(node, WriteLog::decode(&bytes, self.log_bytes).expect("a saved log can be loaded"));
        }
    }

    /// Notes what is minted or reaped, and versions that a crash has kept out of the log: an import does not add those.
    pub(super) fn applied(&mut self, operation: &WriteOperation, before: Option<&Bytes>, after: Option<&Bytes>) {
        if let (WriteOperation::Mint { address, write, .. }, Some(after)) = (operation, after)
            && let Ok(record) = record::decode(&address.store_key, after)
        {
            for version in record.object.versions.iter().filter(|it| !it.op_id.is_none()) {
                if version.op_id == write.op_id && !self.logged.contains_key(&(address.store_key, version.clock)) {
                    self.local.insert(version.dot);
                }
                self.minted.entry((address.store_key, version.op_id)).or_default().insert(version.clock);
            }
        }
        if let (WriteOperation::Reap { store_key, .. }, Some(before)) = (operation, before)
            && after.is_none_or(|after| is_demoted(store_key, after))
            && let Ok(record) = record::decode(store_key, before)
        {
            let contexts = if after.is_some() { &mut self.demoted } else { &mut self.reaped };
            contexts.entry(*store_key).or_default().join(&record.object.context);
        }
        if let (WriteOperation::Import { store_key, .. }, Some(before)) = (operation, before) {
            for version in record::decode(store_key, before).iter().flat_map(|record| &record.object.versions) {
                self.logged.entry((*store_key, version.clock)).or_default();
            }
        }
    }
}

fn is_demoted(store_key: &StoreKey, bytes: &Bytes) -> bool {
    record::decode(store_key, bytes).is_ok_and(|record| record.object.versions.iter().all(|it| it.is_demoted()))
}

impl Watcher {
    fn new(name: String, layout: &Arc<Layout>, segment: Segment) -> Self {
        Self {
            merger: Merger::of_segment(Arc::clone(layout), segment),
            segment,
            has_begun: false,
            began_us: None,
            away_until_us: 0,
            cut_until_us: BTreeMap::new(),
            asked_us: BTreeMap::new(),
            name,
            observed: Observed::new(layout.epoch),
        }
    }
}

impl World {
    /// The writes of a key that some owner has reaped.
    pub(super) fn reaped(&self, key: KeyNumber) -> CausalContext {
        self.watches.reaped.get(&self.oracle.address(key).store_key).cloned().unwrap_or_default()
    }

    /// The writes of a key that some owner has demoted. A listing omits the key, but a read still covers them.
    pub(super) fn demoted(&self, key: KeyNumber) -> CausalContext {
        self.watches.demoted.get(&self.oracle.address(key).store_key).cloned().unwrap_or_default()
    }

    /// Adds durable writes to a node's log.
    pub(super) fn log_writes(&mut self, node: usize, writes: Vec<LoggedWrite>) {
        let (wall_ms, watches) = (self.nodes[node].wall_ms(self.now_us), &mut self.watches);
        let Some(log) = watches.logs.get_mut(&node) else { return };
        for write in writes {
            if let Some(notice) = write.notice(log.last() + 1) {
                self.trace.line(self.now_us, || format!("n{node} logs {notice:x?}"));
                log.append(write, wall_ms);
                continue;
            }
            let Some(change) = write.change() else { continue };
            let version = (StoreKey::of(&change.bucket, &change.key), change.clock);
            let logged = watches.logged.entry(version).or_insert(Logged { first_us: self.now_us, ..Logged::default() });
            logged.dots.extend(change.lineage.as_ref().map(|lineage| lineage.dot));
            if log.accepts(&write, wall_ms) {
                let key = self.oracle.number(&version.0);
                self.trace.line(self.now_us, || format!("n{node} logs {}", outline(key, &change)));
                log.append(write, wall_ms);
            }
        }
    }

    pub(super) fn announce(&mut self, node: usize, store_key: StoreKey, dot: Dot) {
        let Some(key) = self.oracle.find(&store_key) else { return };
        self.trace.line(self.now_us, || format!("n{node} expects {dot:x?} of key {key}"));
        if let Some(log) = self.watches.logs.get_mut(&node) {
            log.announce(store_key, dot, self.nodes[node].wall_ms(self.now_us));
        }
    }

    /// Passes the announcement that a read may carry to the node's log.
    pub(super) fn witness(&mut self, node: usize, read: &ReplicaRequest, result: &ReplicaReply) {
        if let (ReplicaAction::Witness(id), ReplicaReply::Record(record)) = (&read.action, result)
            && let Some(log) = self.watches.logs.get_mut(&node)
        {
            let last = log.last();
            log.witness(read.store_key, record, *id, self.nodes[node].wall_ms(self.now_us));
            self.trace.line(self.now_us, || format!("n{node} witnesses {id:?}, announced: {}", log.last() > last));
        }
    }

    /// Notes a coordinator's reply: watches owe a write that a majority of the owners has acknowledged.
    pub(super) fn note_for_watches(&mut self, node: usize, request: &Request, reply: &Reply) {
        let Outcome::Stored { clock, .. } = reply.outcome else { return };
        if strips_at(&request.operation.action).is_some() {
            return;
        }
        let replicas = usize::from(reply.receipt.replicas).max(self.newest().owners(0).count());
        // What a force-removed node acknowledges before it learns of its removal is given up with it.
        let answered = reply.receipt.answered.iter().filter_map(|index| self.number_at(node, *index));
        let answered: BTreeSet<usize> = answered.filter(|other| !self.oracle.is_force_removed(*other)).collect();
        let version = (request.operation.address.store_key, clock);
        // While a partition moves, one old and one new owner are not a majority.
        let is_majority = reply.receipt.stand_ins == 0
            && answered.len() > replicas / 2
            && (usize::from(reply.receipt.need) > replicas / 2
                || self.oracle.is_joint_majority(self.oracle.number(&version.0), &answered));
        let operation = (version.0, request.operation.action.op_id().unwrap_or(OpId::NONE));
        if is_majority && self.watches.minted.get(&operation).is_some_and(|clocks| !clocks.contains(&clock)) {
            self.watches.overwritten_retries.insert(operation, request.arrived_us);
        }
        // A reply without a version of its own, as that to a delete of nothing, has no clock that was logged.
        if is_majority && let Some(logged) = self.watches.logged.get(&version) {
            self.watches.acknowledged.entry(version).or_insert(request.arrived_us.min(logged.first_us)..self.now_us);
        }
    }

    /// A commit returns no clocks, so watches and feeds owe its versions once a get has returned them.
    pub(super) fn note_read_for_watches(&mut self, store_key: StoreKey, clock: u64) {
        if let Some(logged) = self.watches.logged.get(&(store_key, clock)) {
            self.watches.acknowledged.entry((store_key, clock)).or_insert(logged.first_us..self.now_us);
        }
    }

    /// Watches wait for an import as for a client's write, until the returned guard is dropped.
    pub(super) fn begin_import(&mut self, node: usize) -> Arc<()> {
        let (guard, process) = (Arc::new(()), self.running(node));
        process.imports.retain(|(_, guard)| guard.strong_count() > 0);
        process.imports.push((process.next_request, Arc::downgrade(&guard)));
        process.next_request += 1;
        guard
    }

    /// Notes an owner's reply to an import: watches owe each version that a quorum has stored.
    pub(super) fn note_import(
        &mut self,
        node: usize,
        gateway: usize,
        store_key: StoreKey,
        sent: &Bytes,
        reply: &ReplicaReply,
    ) {
        let ReplicaReply::Record(merged) = reply else { return };
        let [Ok(sent), Ok(record)] = [sent, merged].map(|bytes| record::decode(&store_key, bytes)) else { return };
        let Some(key) = self.oracle.find(&store_key) else { return };
        let stored: Vec<Object> =
            self.oracle.active_owners(key).iter().filter_map(|it| self.object_at(*it, key)).collect();
        // The reply also has the owner's own siblings, which the import does not acknowledge.
        // A demoted version is an old write with a lowered clock, not a new one.
        let writes = record.object.versions.iter().filter(|it| !it.is_stripped() && !it.is_demoted());
        for imported in writes.filter(|it| sent.object.context.covers(it.dot)) {
            let (version, dot) = ((store_key, imported.clock), imported.dot);
            let has_replaced = |it: &Object| it.context.covers(dot) && it.versions.iter().all(|one| one.dot != dot);
            if self.watches.local.contains(&dot) {
                // It has returned from another region, so only its acknowledgment here makes watches owe it.
                Exemption::WatchMinorityWrite.excuses(!self.watches.acknowledged.contains_key(&version));
                continue;
            }
            if Exemption::WatchOverwrittenImport.excuses(stored.iter().any(has_replaced)) {
                continue;
            }
            let mut later = self.watches.acknowledged.range((store_key, imported.clock + 1)..=(store_key, u64::MAX));
            self.figures.sometimes.region_older_imports += u64::from(later.next().is_some());
            let logged =
                self.watches.logged.entry(version).or_insert(Logged { first_us: self.now_us, ..Logged::default() });
            logged.dots.insert(dot);
            let importers = self.watches.importers.entry((version, gateway)).or_default();
            importers.insert(node);
            if self.oracle.is_joint_majority(key, importers) {
                self.watches.acknowledged.entry(version).or_insert(logged.first_us..self.now_us);
            }
        }
    }

    /// Lets the watchers take a step, if one is due.
    pub(super) fn step_watchers(&mut self) {
        if self.now_us >= self.watches.due_us {
            self.watches.due_us = self.now_us + STEP_US;
            self.watches.fastest_ms =
                (0..self.plan.nodes).map(|node| self.excused_time_ms(node)).fold(self.watches.fastest_ms, u64::max);
            self.step_watchers_at(self.now_us, self.has_active_faults);
        }
    }

    fn step_watchers_at(&mut self, now_us: u64, has_faults: bool) {
        let mut watchers = mem::take(&mut self.watches.watchers);
        for watcher in &mut watchers {
            self.watches.swap_random_for(watcher);
            if has_faults {
                self.disturb(watcher, now_us);
            } else {
                watcher.away_until_us = 0;
                watcher.cut_until_us.clear();
            }
            if watcher.away_until_us <= now_us {
                self.step_watcher(watcher, now_us);
            }
            self.watches.swap_random_for(watcher);
        }
        self.watches.watchers = watchers;
    }

    /// Every few seconds a link is lost, or the consumer stops and later resumes from its token.
    fn disturb(&mut self, watcher: &mut Watcher, now_us: u64) {
        let layout = Arc::clone(self.newest());
        let random = &mut self.watches.random;
        let mean_us = *random.pick(&[50_000, 1_000_000, 6_000_000]);
        if random.chance(15) {
            watcher.cut_until_us.insert(random.index(self.plan.nodes), now_us + random.around(mean_us));
        }
        if watcher.has_begun && random.chance(8) {
            watcher.away_until_us = now_us + random.around(mean_us);
            let token = watcher.merger.token();
            watcher.merger = Merger::new(layout, Some(&token));
            watcher.has_begun = false;
            watcher.observed.resume(token);
            self.trace.line(self.now_us, || format!("{} stops at {:?}", watcher.name, watcher.merger.token()));
        }
    }

    fn step_watcher(&mut self, watcher: &mut Watcher, now_us: u64) {
        watcher.merger.pass_time(now_us / 1_000);
        watcher.merger.set_layout(self.newest());
        for id in watcher.merger.nodes() {
            let node = number(id);
            let is_cut = watcher.cut_until_us.get(&node).is_some_and(|until_us| *until_us > now_us);
            if is_cut || self.nodes.get(node).is_none_or(|node| node.process.is_none()) {
                watcher.merger.failed(id);
                watcher.observed.failing_ms.entry(node).or_insert(now_us / 1_000);
                watcher.asked_us.remove(&node);
                continue;
            }
            // A slow reply: the nodes are not read at one instant.
            if self.nodes[node].paused_until_us > now_us
                || !self.watches.is_ending && !self.knows_time(node)
                || self.watches.random.chance(200)
            {
                continue;
            }
            let (request, log) = (watcher.merger.ask(id), &self.watches.logs[&node]);
            let is_held = (request.log, request.after) == (self.served_log(node), log.last())
                && watcher.asked_us.get(&node).is_some_and(|asked_us| now_us < asked_us + HOLD_US);
            let is_leaving = self.newest().members.iter().any(|one| one.id == id && one.state == MemberState::Leaving);
            if is_leaving || !is_held || watcher.merger.needs(id) {
                watcher.asked_us.insert(node, now_us);
                if !watcher.segment.is_whole() && self.is_rebalanced_for_watch(node, watcher.segment) {
                    watcher.merger.rebalanced(id, self.nodes[node].ring.epoch());
                }
                let page = self.page(node, request, now_us);
                watcher.observed.note_page(node, request, &page, now_us, watcher.began_us.is_some());
                watcher.merger.answered(id, request.turn, page);
            }
        }
        watcher.has_begun = watcher.has_begun || watcher.merger.try_begin();
        if watcher.has_begun {
            if watcher.began_us.is_none() {
                (watcher.began_us, watcher.observed.start) = (Some(now_us), watcher.merger.token());
            }
            for change in watcher.merger.take_ready() {
                self.judge_change(watcher, &change);
            }
            for probe in watcher.merger.take_probes() {
                let found = self.probe_owners(&probe);
                let store_key = StoreKey::of(&probe.bucket, &probe.key);
                if let Some(found) = &found {
                    watcher.observed.note_probe(self.oracle.number(&store_key), store_key, &found.context);
                }
                watcher.merger.probed(&probe, found);
            }
        }
        if watcher.merger.is_incomplete() {
            self.judge_gap(watcher, now_us);
            *watcher = Watcher::new(mem::take(&mut watcher.name), self.newest(), watcher.segment);
        }
    }

    fn served_log(&self, node: usize) -> u64 {
        watch::served_log(
            self.watches.logs[&node].id(),
            self.nodes[node].ring.newest(),
            None,
            self.role(node).ballot_base,
        )
    }

    fn is_rebalanced_for_watch(&self, node: usize, segment: Segment) -> bool {
        let (state, me) = (&self.nodes[node], self.position(node, node));
        let layout = state.ring.newest();
        let is_owned = |partition: &u32| layout.owners(*partition).any(|owner| Some(owner) == me);
        segment.partitions(layout.partition_bits).filter(is_owned).all(|partition| {
            let (span, view) = (layout.spans.of(partition), layout.view(partition));
            span.is_stable()
                || state.disk.row_of(&view.first_key(), view.bits).is_some_and(|row| row.view.lo >= span.since)
        })
    }

    /// The reply of a node that runs.
    fn page(&self, node: usize, request: watch::Request, now_us: u64) -> Page {
        let (log, state) = (&self.watches.logs[&node], &self.nodes[node]);
        let process = state.process.as_ref().expect("only a running node replies");
        let mut requests = process.requests.iter();
        let oldest = requests.find(|(_, pending)| pending.request.operation.action.is_write());
        let imports = process.imports.iter().filter(|(_, guard)| guard.strong_count() > 0).map(|(number, _)| *number);
        let excerpt = log.read(None, ReadFrom::of_request(self.served_log(node), request.log, request.after, 0));
        let change =
            |(position, write): &(u64, LoggedWrite)| Some(StoredChange { position: *position, ..write.change()? });
        let is_served = |change: &StoredChange| watch::is_served(change, self.role(node).is_primary);
        let fence = |view: &View| state.disk.row_of(&view.first_key(), view.bits).map(|row| row.view);
        Page {
            epoch: state.ring.epoch(),
            log: self.served_log(node),
            from: excerpt.from,
            next: excerpt.next,
            last: excerpt.last,
            now_ms: state.wall_ms(now_us),
            writes_begun: process.next_request,
            writes_ended: imports
                .chain(oldest.map(|(request, _)| request.0))
                .min()
                .filter(|_| !self.watches.is_ending)
                .unwrap_or(process.next_request),
            has_view_fence: self
                .position(node, node)
                .is_some_and(|me| watch::has_view_fence(state.ring.newest(), me, fence)),
            departed: self.departed_at(node),
            has_primary_moved: watch::has_primary_moved(request.log, self.served_log(node)),
            replicated_since: watch::replicated_since(&state.ring),
            announcement: excerpt.announcement,
            highest_clock: excerpt.highest_clock,
            notices: excerpt.writes.iter().filter_map(|(at, write)| write.notice(*at)).collect(),
            changes: excerpt.writes.iter().filter_map(change).filter(is_served).collect(),
        }
    }

    /// What a probe finds, by the disks of a quorum. A real settling read would change the run, so it succeeds only when
    /// it would have nothing to settle.
    fn probe_owners(&mut self, probe: &Probe) -> Option<ProbeResult> {
        let key = self.oracle.number(&StoreKey::of(&probe.bucket, &probe.key));
        let mut owners = self.oracle.active_owners(key);
        owners.retain(|owner| !self.nodes[*owner].is_out && !self.oracle.is_force_removed(*owner));
        let fewer = &owners - &BTreeSet::from([self.watches.random.index(self.plan.nodes)]);
        if probe.is_settling || !self.oracle.is_joint_majority(key, &fewer) {
            return self.read_owners(probe, key, &owners);
        }
        let found = self.read_owners(probe, key, &fewer)?;
        // While a partition moves, the count applies to each set of owners.
        let replicas = self.newest().owners(0).count();
        let needs_all = probe.owners_to_reread(&found).is_some_and(|count| usize::from(count) >= replicas);
        if needs_all { self.read_owners(probe, key, &owners) } else { Some(found) }
    }

    fn read_owners(&self, probe: &Probe, key: KeyNumber, owners: &BTreeSet<usize>) -> Option<ProbeResult> {
        let (mut merged, mut ballots) = (Object::new(), BTreeSet::new());
        for owner in owners {
            let object = self.object_at(*owner, key)?;
            let is_accepted = object.register.as_ref().is_some_and(|register| register.is_accepted);
            ballots.insert(is_accepted.then(|| object.ballot()));
            merged.merge(&object);
        }
        let is_settled = ballots.len() == 1 && !ballots.contains(&None) || self.watches.is_ending;
        let succeeds = self.oracle.is_joint_majority(key, owners) && (is_settled || !probe.is_settling);
        succeeds.then(|| ProbeResult { siblings: merged.siblings(self.rule_of(key), EARLY), context: merged.context })
    }
}

fn outline(key: KeyNumber, change: &StoredChange) -> String {
    let StoredChange { clock, ballot, lineage, value, .. } = change;
    format!("key {key} at {clock}: {:?} bytes, ballot {ballot:x}, {lineage:x?}", value.as_ref().map(Bytes::len))
}

#[cfg(test)]
mod tests {
    use dynamo::version::{Actor, Content, Version};

    use super::{Bytes, Dot, Object, OpId, View, World, WriteOperation, record};
    use crate::plan::Plan;

    #[test]
    fn a_demoted_write_does_not_count_as_reaped() {
        let mut world = World::new(Plan::quiet((3, 3), 2, 1), false);
        let (address, dot) = (world.oracle.address(0).clone(), Dot { actor: Actor(1), seq: 1 });
        let op_id = OpId { client: 1, sequence: 1 };
        let versions = vec![Version { dot, op_id, clock: 9, expires: 0, content: Content::Tombstone }];
        let mut object = Object { versions, context: [dot].into_iter().collect(), ..Object::new() };
        let deleted = Bytes::from(record::encode(&address, &object));
        object.demote(10);
        let demoted = Bytes::from(record::encode(&address, &object));
        let view = View { prefix: 0, bits: 0, lo: 1, hi: 1 };
        let reap = WriteOperation::Reap { view, store_key: address.store_key, digest: 0, clock: 10 };
        world.watches.applied(&reap, Some(&deleted), Some(&demoted));
        assert!(world.demoted(0).covers(dot) && !world.reaped(0).covers(dot));
        world.watches.applied(&reap, Some(&demoted), None);
        assert!(world.reaped(0).covers(dot));
    }
}
