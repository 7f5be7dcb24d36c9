//! Watchers: the real logs and the real merger, with a check that every write that a majority acknowledged is delivered
//! in order, unless the watch reports a gap.
//!
//! Watchers only observe. They send no messages and have random numbers of their own, so a seed is the same run with and
//! without them. They lose links to single nodes, and go away and resume from their tokens.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use dynamo::{
    ident::StoreKey,
    layout::{Layout, MemberState, View},
    operation::{Outcome, Reply},
    record,
    replica::ReplicaReply,
    segment::Segment,
    version::{Content, Object},
    watch::{
        self, Merger, Page, Probe, StoredChange,
        log::{LoggedWrite, ReadFrom, WriteLog},
    },
};

use super::{World, evicting::strips_at, ring::number};
use crate::{exemption::Exemption, invariant::Invariant, oracle::Request, random::Random};

/// Watchers of all keys. One more watches a segment.
const WATCHERS: usize = 2;

/// How often watchers take a step.
const STEP_US: u64 = 25_000;

/// How long a node holds a request for which it has no change.
const HOLD_US: u64 = 2_000_000;

/// Steps at the end of a run, in which no link is lost: enough to settle a vote and to retry a probe.
const LAST_STEPS: u64 = 200;

/// A version, by its key and its clock.
type Version = (StoreKey, u64);

#[derive(Debug)]
pub(super) struct Watches {
    random: Random,
    /// For the watcher of a segment, so that it does not change what a seed does to the others.
    segment_random: Random,
    log_bytes: usize,
    /// By node. That of a node that has stopped is the one it has saved.
    logs: BTreeMap<usize, WriteLog<LoggedWrite>>,
    /// The nodes that have had a log.
    started: BTreeSet<usize>,
    watchers: Vec<Watcher>,
    due_us: u64,
    first_logged_us: BTreeMap<Version, u64>,
    /// The writes that a majority acknowledged, with the time at which they began.
    acknowledged: BTreeMap<Version, u64>,
    /// Versions that replicas did not log: a retry found them beside a later one, or their clock was a minute behind.
    hidden: BTreeMap<Version, Exemption>,
    /// The nodes that have imported a version from another region, by version and gateway.
    importers: BTreeMap<(Version, usize), BTreeSet<usize>>,
    imported_deletes: BTreeSet<Version>,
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
    delivered: BTreeSet<Version>,
    /// The highest clock of each key that was delivered since the watch was last resumed.
    latest: BTreeMap<StoreKey, u64>,
    /// Versions that a probe found to be live.
    live: BTreeSet<Version>,
    /// The deletes and expiring values that were delivered.
    removals: BTreeSet<Version>,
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
            watchers: segments.map(|segment| Watcher::new(layout, segment)).collect(),
            due_us: 0,
            first_logged_us: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            hidden: BTreeMap::new(),
            importers: BTreeMap::new(),
            imported_deletes: BTreeSet::new(),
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

    /// Notes the outcome of a write at a replica.
    pub(super) fn applied(&mut self, store_key: StoreKey, outcome: &ReplicaReply) {
        if let ReplicaReply::Minted(minted) = outcome
            && minted.retried
            && let Ok(record) = record::decode(&store_key, &minted.record)
            && record.object.versions.iter().max_by_key(|one| (one.clock, one.dot)).map(|one| one.dot) != minted.dot
        {
            self.hidden.insert((store_key, minted.clock), Exemption::WatchRetry);
        }
    }
}

impl Watcher {
    fn new(layout: &Arc<Layout>, segment: Segment) -> Self {
        Self {
            merger: Merger::of_segment(Arc::clone(layout), segment),
            segment,
            has_begun: false,
            began_us: None,
            away_until_us: 0,
            cut_until_us: BTreeMap::new(),
            asked_us: BTreeMap::new(),
            delivered: BTreeSet::new(),
            latest: BTreeMap::new(),
            live: BTreeSet::new(),
            removals: BTreeSet::new(),
        }
    }
}

impl World {
    /// Adds durable writes to a node's log.
    pub(super) fn log_writes(&mut self, node: usize, writes: Vec<LoggedWrite>) {
        let (wall_ms, watches) = (self.nodes[node].wall_ms(self.now_us), &mut self.watches);
        let Some(log) = watches.logs.get_mut(&node) else { return };
        for write in writes {
            let Some(change) = write.change() else { continue };
            let version = (StoreKey::of(&change.bucket, &change.key), change.clock);
            watches.first_logged_us.entry(version).or_insert(self.now_us);
            if write.is_news(wall_ms) {
                log.append(write, wall_ms);
            } else if !watches.acknowledged.contains_key(&version) {
                // The guarantee needs clocks that differ by less than a minute.
                watches.hidden.insert(version, Exemption::WatchClockSkew);
            }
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
        let counts =
            |index: &&_| self.number_at(node, **index).is_some_and(|other| !self.oracle.is_force_removed(other));
        let is_majority =
            reply.receipt.stand_ins == 0 && reply.receipt.answered.iter().filter(counts).count() > replicas / 2;
        let version = (request.operation.address.store_key, clock);
        // A reply without a version of its own, as that to a delete of nothing, has no clock that was logged.
        if is_majority && let Some(logged_us) = self.watches.first_logged_us.get(&version) {
            self.watches.acknowledged.entry(version).or_insert(request.arrived_us.min(*logged_us));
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

    /// Notes an owner's reply to an import: watches owe a version that has become the newest on a majority.
    pub(super) fn note_import(&mut self, node: usize, gateway: usize, store_key: StoreKey, reply: &ReplicaReply) {
        let ReplicaReply::Record(merged) = reply else { return };
        let Ok(record) = record::decode(&store_key, merged) else { return };
        let newest = record.object.versions.iter().max_by_key(|one| (one.clock, one.dot));
        let Some(newest) = newest.filter(|one| !one.is_stripped()) else { return };
        let (version, key) = ((store_key, newest.clock), self.oracle.number(&store_key));
        let (owners, active) = (self.oracle.owners(key), self.oracle.active_owners(key));
        let stored = |node: &usize| record::decode(&store_key, self.nodes[*node].disk.records.get(&store_key)?).ok();
        let is_overwritten = active.iter().filter_map(stored).any(|it| {
            it.object.context.covers(newest.dot) && it.object.versions.iter().all(|one| one.dot != newest.dot)
        });
        if Exemption::WatchOverwrittenImport.excuses(is_overwritten) {
            return;
        }
        let mut later = self.watches.acknowledged.range((store_key, newest.clock + 1)..=(store_key, u64::MAX));
        self.figures.sometimes.region_older_imports += u64::from(later.next().is_some());
        if newest.content == Content::Tombstone {
            self.watches.imported_deletes.insert(version);
        }
        let importers = self.watches.importers.entry((version, gateway)).or_default();
        importers.insert(node);
        // While the partition moves, a majority of the new owners is not a quorum.
        if importers.intersection(&active).count() > owners.len() / 2
            && !Exemption::WatchImportDuringMove.excuses(active.len() != owners.len())
        {
            let began_us = self.watches.first_logged_us.get(&version).copied().unwrap_or(self.now_us);
            self.watches.acknowledged.entry(version).or_insert(began_us);
        }
    }

    /// Lets the watchers take a step, if one is due.
    pub(super) fn step_watchers(&mut self) {
        if self.now_us >= self.watches.due_us {
            self.watches.due_us = self.now_us + STEP_US;
            self.step_watchers_at(self.now_us, self.is_stormy);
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
            watcher.merger = Merger::new(layout, Some(&watcher.merger.token()));
            watcher.has_begun = false;
            watcher.latest.clear();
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
                watcher.asked_us.remove(&node);
                continue;
            }
            // A slow reply: the nodes are not read at one instant.
            if self.nodes[node].paused_until_us > now_us || self.watches.random.chance(200) {
                continue;
            }
            let (request, log) = (watcher.merger.ask(id), &self.watches.logs[&node]);
            let is_held = (request.log, request.after) == (log.id(), log.last())
                && watcher.asked_us.get(&node).is_some_and(|asked_us| now_us < asked_us + HOLD_US);
            let is_leaving = self.newest().members.iter().any(|one| one.id == id && one.state == MemberState::Leaving);
            if is_leaving || !is_held || watcher.merger.needs(id) {
                watcher.asked_us.insert(node, now_us);
                if !watcher.segment.is_whole() && self.is_rebalanced_for_watch(node, watcher.segment) {
                    watcher.merger.rebalanced(id, self.nodes[node].ring.epoch());
                }
                watcher.merger.answered(id, request.turn, self.page(node, request));
            }
        }
        watcher.has_begun = watcher.has_begun || watcher.merger.try_begin();
        if watcher.has_begun {
            watcher.began_us.get_or_insert(now_us);
            for change in watcher.merger.take_ready() {
                self.judge_change(watcher, &change);
            }
            for probe in watcher.merger.take_probes() {
                let (store_key, clocks) = (StoreKey::of(&probe.bucket, &probe.key), self.probe_owners(&probe));
                watcher.live.extend(clocks.iter().flatten().map(|clock| (store_key, *clock)));
                watcher.merger.probed(&probe, clocks);
            }
        }
        if Exemption::WatchGap.excuses(watcher.merger.is_incomplete()) {
            self.trace.line(self.now_us, || "a watch reports a gap and begins again".to_owned());
            *watcher = Watcher::new(self.newest(), watcher.segment);
        }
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
    fn page(&self, node: usize, request: watch::Request) -> Page {
        let (log, state) = (&self.watches.logs[&node], &self.nodes[node]);
        let process = state.process.as_ref().expect("only a running node replies");
        let mut requests = process.requests.iter();
        let oldest = requests.find(|(_, pending)| pending.request.operation.action.is_write());
        let imports = process.imports.iter().filter(|(_, guard)| guard.strong_count() > 0).map(|(number, _)| *number);
        let excerpt = log.read(None, ReadFrom::of_request(log.id(), request.log, request.after, 0));
        let change =
            |(position, write): &(u64, LoggedWrite)| Some(StoredChange { position: *position, ..write.change()? });
        let fence = |view: &View| state.disk.row_of(&view.first_key(), view.bits).map(|row| row.view);
        Page {
            epoch: state.ring.epoch(),
            log: excerpt.log,
            from: excerpt.from,
            next: excerpt.next,
            last: excerpt.last,
            now_ms: state.wall_ms(self.now_us),
            writes_begun: process.next_request,
            writes_ended: imports.chain(oldest.map(|(request, _)| request.0)).min().unwrap_or(process.next_request),
            is_fenced: self.position(node, node).is_some_and(|me| watch::is_fenced(state.ring.newest(), me, fence)),
            departed: Vec::new(),
            changes: excerpt.writes.iter().filter_map(change).collect(),
        }
    }

    /// What a probe finds, by the disks of all owners. A real settling read would change the run, so it succeeds only when
    /// it would have nothing to settle.
    fn probe_owners(&self, probe: &Probe) -> Option<Vec<u64>> {
        let (store_key, layout) = (StoreKey::of(&probe.bucket, &probe.key), self.newest());
        let partition = layout.partition(&store_key.id());
        if !layout.spans.of(partition).is_stable() {
            return None;
        }
        let (mut merged, mut ballots) = (Object::new(), BTreeSet::new());
        for owner in layout.owners(partition) {
            let records = &self.nodes.get(number(layout.member(owner)?.id))?.disk.records;
            let object = match records.get(&store_key) {
                Some(bytes) => record::decode(&store_key, bytes).ok()?.object,
                None => Object::new(),
            };
            let is_accepted = object.register.as_ref().is_some_and(|register| register.is_accepted);
            ballots.insert(is_accepted.then(|| object.ballot()));
            merged.merge(&object);
        }
        let is_settled = ballots.len() == 1 && !ballots.contains(&None);
        let live = merged.versions.iter().filter(|version| version.content != Content::Tombstone);
        (is_settled || !probe.is_settling).then(|| live.map(|version| version.clock).collect())
    }

    /// A change may come after one with a higher clock only if it is a live sibling, or if the other never took effect.
    fn judge_change(&mut self, watcher: &mut Watcher, change: &StoredChange) {
        let store_key = StoreKey::of(&change.bucket, &change.key);
        let version = (store_key, change.clock);
        watcher.delivered.insert(version);
        if change.value.is_none() || change.expires > 0 {
            watcher.removals.insert(version);
        }
        let latest = watcher.latest.entry(store_key).or_default();
        let is_excused = || match change.ballot {
            0 => watcher.live.contains(&version),
            _ => {
                Exemption::WatchUnchosenVersion.excuses(!self.watches.acknowledged.contains_key(&(store_key, *latest)))
            }
        };
        if change.clock < *latest && !is_excused() {
            let key = self.oracle.number(&store_key);
            self.oracle
                .broken(Invariant::I14, || format!("a watch shows key {key} at clock {} after {latest}", change.clock));
        }
        *latest = change.clock.max(*latest);
    }

    /// At the end of a run, a watch that can read every node and holds nothing back has delivered all that it owes.
    pub(super) fn judge_watches(&mut self) {
        (1..=LAST_STEPS).for_each(|step| self.step_watchers_at(self.now_us + step * STEP_US, false));
        let Watches { watchers, acknowledged, hidden, importers, imported_deletes, .. } = &self.watches;
        for watcher in watchers {
            let runs = |node: usize| self.nodes.get(node).is_some_and(|node| node.process.is_some());
            let is_done = watcher.merger.is_idle() && watcher.merger.nodes().iter().all(|id| runs(number(*id)));
            let Some(began_us) = watcher.began_us.filter(|_| is_done && watcher.has_begun) else {
                Exemption::WatchStuck.fire();
                continue;
            };
            let owed = acknowledged.iter().filter(|(_, at_us)| **at_us > began_us).map(|(version, _)| version);
            let mut owed = owed.filter(|(store_key, _)| watcher.segment.contains(&store_key.id()));
            let is_imported = |version: &&Version| importers.keys().any(|(imported, _)| imported == *version);
            self.figures.sometimes.region_watched += owed.clone().filter(is_imported).count() as u64;
            let is_redundant = |it: &Version| {
                imported_deletes.contains(it) && watcher.removals.range(*it..=(it.0, u64::MAX)).next().is_some()
            };
            let is_excused = |it: &Version| match hidden.get(it) {
                Some(exemption) => exemption.excuses(true),
                None => Exemption::WatchLateDelete.excuses(is_redundant(it)),
            };
            let missed = owed.find(|it| !watcher.delivered.contains(*it) && !is_excused(it));
            if let Some((store_key, clock)) = missed {
                let key = self.oracle.number(store_key);
                self.oracle.broken(Invariant::I14, || {
                    format!("a watch misses key {key} at clock {clock}, and reports no gap")
                });
            }
        }
    }
}
