//! Checks the guarantees of a watch. It must deliver every write that a majority acknowledged, never deliver a write
//! after the one that overwrote it, and end up matching the store. It may report a gap (possibly missed writes) only
//! for a documented cause.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use dynamo::{
    ident::StoreKey,
    layout::MemberState,
    operation::Sibling,
    version::{CausalContext, Dot, Object},
    watch::{Merger, Notice, Page, Request, StoredChange, Token, log::LATE_MS},
};

use super::{LAST_STEPS, STEP_US, Version, Watcher, outline};
use crate::{
    exemption::Exemption,
    invariant::Invariant,
    oracle::KeyNumber,
    world::{
        World,
        ring::{identity, number},
    },
};

/// The time within which the manual promises that a watch reports a gap.
const GAP_REPORTED_US: u64 = 30_000_000;

/// The checker's record of a watch, across resumptions.
#[derive(Debug, Default)]
pub(super) struct Observed {
    first_epoch: u64,
    /// The token with which the watch last started or resumed.
    pub(super) start: Token,
    /// Keys whose last event was not confirmed by a later probe (a quorum read by the watch).
    unconfirmed: BTreeSet<StoreKey>,
    delivered: BTreeSet<Version>,
    mirror: BTreeMap<KeyNumber, StoredChange>,
    /// The causal context that the last probe of each key returned.
    probed: BTreeMap<StoreKey, CausalContext>,
    /// The probed context of each key at the time when its last event was delivered.
    sources: BTreeMap<KeyNumber, CausalContext>,
    /// The highest clock of each key, and the versions that its changes have overwritten, since the watch last resumed.
    latest: BTreeMap<KeyNumber, (u64, CausalContext)>,
    /// For each key, the context of the last read that produced an event, and the clock of its value, since the last
    /// resume.
    shown_reads: BTreeMap<StoreKey, (CausalContext, Option<u64>)>,
    /// The changes read from each node since the last resume.
    read: BTreeMap<usize, Vec<StoredChange>>,
    /// The notices (log entries for overwritten retries) read from each node, and the operations delivered, since the
    /// last resume.
    notices: Vec<(usize, Notice)>,
    operations: BTreeSet<u64>,
    /// The nodes whose logs were read to the end, and the ids of the changes read until then, since the last resume.
    caught_up: BTreeSet<usize>,
    backlog: BTreeSet<u64>,
    /// For each node, when its current run of failed requests began, since the last resume.
    pub(super) failing_ms: BTreeMap<usize, u64>,
    /// The nodes that have lost a part of their log before it was read.
    losses: BTreeSet<usize>,
    /// Whether a node has evicted it since the last resume, and whether the watch could not read that node then.
    has_eviction: bool,
    has_unseen_eviction: bool,
    /// The nodes that have announced a write (reported that it is coming) which they had not logged.
    announced: BTreeSet<usize>,
    /// How far the nodes' clocks were ahead, in seconds.
    offsets: BTreeSet<u64>,
    has_primary_moved: bool,
}

impl Observed {
    pub(super) fn new(first_epoch: u64) -> Self {
        Self { first_epoch, ..Self::default() }
    }

    pub(super) fn resume(&mut self, token: Token) {
        self.start = token;
        self.unconfirmed.clear();
        self.latest.clear();
        self.shown_reads.clear();
        self.read.clear();
        self.notices.clear();
        self.operations.clear();
        self.caught_up.clear();
        self.backlog.clear();
        self.failing_ms.clear();
        (self.has_eviction, self.has_unseen_eviction) = (false, false);
    }

    fn may_be_old(&self, change: &StoredChange) -> bool {
        change.clock <= self.start.horizon || self.backlog.contains(&change.id)
    }

    pub(super) fn note_probe(&mut self, key: KeyNumber, store_key: StoreKey, found: &CausalContext) {
        let last = self.mirror.get(&key).filter(|last| self.may_be_old(last));
        if last.and_then(|last| last.lineage.as_ref()).is_some_and(|lineage| !found.covers(lineage.dot)) {
            self.unconfirmed.insert(store_key);
        }
        self.probed.insert(store_key, found.clone());
    }

    pub(super) fn note_page(&mut self, node: usize, request: Request, page: &Page, now_us: u64, is_running: bool) {
        if is_running && (page.from > request.after || ![page.log, u64::MAX].contains(&request.log)) {
            self.losses.insert(node);
        }
        if is_running && request.log == page.log && page.from > request.after {
            self.has_eviction = true;
            self.has_unseen_eviction |= self.failing_ms.contains_key(&node) || !self.read.contains_key(&node);
        }
        if !self.caught_up.remove(&node) || request.log != page.log {
            self.backlog.extend(page.changes.iter().map(|change| change.id));
            self.caught_up.extend((page.next >= page.last).then_some(node));
        } else {
            self.caught_up.insert(node);
        }
        self.failing_ms.remove(&node);
        self.announced.extend((page.announcement.position > page.from).then_some(node));
        self.has_primary_moved |= page.has_primary_moved;
        self.offsets.insert((page.now_ms - now_us / 1_000) / 1_000);
        self.notices.extend(page.notices.iter().map(|notice| (node, *notice)));
        self.read.entry(node).or_default().extend(page.changes.iter().cloned());
    }
}

impl World {
    pub(super) fn judge_change(&mut self, watcher: &mut Watcher, change: &StoredChange) {
        let (store_key, Watcher { name, observed, .. }) = (StoreKey::of(&change.bucket, &change.key), watcher);
        let key = self.oracle.number(&store_key);
        self.trace.line(self.now_us, || format!("{name} shows {}", outline(key, change)));
        let (highest, replaced) = observed.latest.entry(key).or_default();
        let is_unchosen = !self.watches.acknowledged.contains_key(&(store_key, *highest));
        let goes_back = match &change.lineage {
            Some(lineage) => replaced.covers(lineage.dot),
            None => {
                change.ballot != 0 && change.clock < *highest && !Exemption::WatchUnchosenVersion.excuses(is_unchosen)
            }
        };
        if goes_back {
            self.oracle
                .broken(Invariant::I14, || format!("{name} shows key {key} at clock {} after {highest}", change.clock));
        }
        *highest = change.clock.max(*highest);
        change.lineage.iter().for_each(|lineage| replaced.join(&lineage.replaced));
        observed.operations.insert(change.operation());
        observed.delivered.insert((store_key, change.clock));
        observed.sources.insert(key, observed.probed.get(&store_key).cloned().unwrap_or_default());
        if change.lineage.is_none() {
            let shown = change.value.is_some().then_some(change.clock);
            observed.shown_reads.insert(store_key, (observed.sources[&key].clone(), shown));
        }
        observed.mirror.insert(key, change.clone());
        observed.unconfirmed.remove(&store_key);
        // The probe that has decided on a change may also verify it.
        if let Some(found) = observed.probed.get(&store_key).cloned() {
            observed.note_probe(key, store_key, &found);
        }
    }

    /// A gap needs one of the causes that the manual lists.
    pub(super) fn judge_gap(&mut self, watcher: &Watcher, now_us: u64) {
        let (Watcher { name, observed, merger, .. }, token) = (watcher, watcher.merger.token());
        self.trace.line(self.now_us, || format!("{name} reports a gap at {token:?}"));
        self.figures.sometimes.watch_gaps += 1;
        let layouts = || self.decided.range(observed.first_epoch..).map(|(_, layout)| layout);
        let members = || layouts().flat_map(|layout| &layout.members);
        let mut lost = observed.losses.clone();
        lost.extend(members().filter(|it| it.state != MemberState::Active).map(|it| number(it.id)));
        let changes = self.newest().epoch - observed.first_epoch;
        if changes >= 4 {
            lost.extend(
                members()
                    .map(|it| number(it.id))
                    .filter(|node| *node >= self.plan.founders || !watcher.segment.is_whole()),
            );
        }
        // A loss that the watch has since made up for is no cause.
        lost.retain(|node| token.gaps.contains(&(identity(*node).0 as u64)));
        let is_away = |node: &usize| {
            self.nodes[*node].process.is_none()
                || watcher.cut_until_us.get(node).is_some_and(|until| *until + 1_000_000 > now_us)
        };
        let away =
            watcher.merger.nodes().into_iter().map(number).filter(is_away).filter(|it| !lost.contains(it)).count();
        let majorities = layouts().map(|layout| layout.owners(0).count() / 2 + 1);
        let majority = majorities.chain((changes > 1).then_some(2)).min().unwrap_or(1);
        let skew_ms = observed.offsets.last().zip(observed.offsets.first()).map_or(0, |(a, b)| 1_000 * (a - b));
        let is_needed = observed
            .start
            .needed
            .iter()
            .any(|node| *node == 0 || lost.iter().any(|it| identity(*it).0 as u64 == *node));
        let is_open = |node: &&usize| token.announced.iter().any(|(it, _)| *it == identity(**node).0 as u64);
        let announced = observed.announced.difference(&lost).filter(is_open).count();
        let is_lost =
            !lost.is_empty() && (lost.len() + away.max(announced) >= majority || skew_ms >= LATE_MS / 2 || is_needed);
        let is_late = |change: &StoredChange| {
            let store_key = StoreKey::of(&change.bucket, &change.key);
            let read = observed.shown_reads.get(&store_key);
            let read = read.filter(|(_, shown)| change.value.is_some() && *shown != Some(change.clock));
            observed.latest.get(&self.oracle.number(&store_key)).map_or(
                change.clock <= token.horizon,
                |(highest, replaced)| {
                    let is_covered = |dot| replaced.covers(dot) || read.is_some_and(|(seen, _)| seen.covers(dot));
                    change.clock < *highest || change.lineage.as_ref().is_some_and(|it| is_covered(it.dot))
                },
            )
        };
        let is_pending = |node: usize, position: u64| {
            let passed = token.nodes.iter().find(|it| it[0] == identity(node).0 as u64).map_or(0, |it| it[2]);
            position > passed || lost.contains(&node)
        };
        let holds_late = observed
            .read
            .iter()
            .any(|(node, read)| read.iter().any(|it| is_pending(*node, it.position) && is_late(it)));
        let lacks_retry = observed.notices.iter().any(|(node, notice)| {
            let holders = observed.notices.iter().filter(|(_, it)| it.operation == notice.operation);
            let holders: BTreeSet<usize> = holders.map(|(node, _)| *node).chain(lost.iter().copied()).collect();
            is_pending(*node, notice.position)
                && watcher.segment.contains(&notice.store_key.id())
                && notice.logged_clock <= token.skipped
                && !observed.operations.contains(&notice.operation)
                && (holders.len() >= majority || !observed.failing_ms.is_empty())
        });
        // A key's last event may be older than the watch, and is either reaped or has yet to reach its owners.
        // The watch withholds that event if the same step ends it.
        let withholds = token.nodes.iter().filter(|[id, ..]| token.needed.contains(id)).any(|[id, _, passed]| {
            let read = observed.read.iter().filter(|(node, _)| identity(**node).0 as u64 == *id).flat_map(|(_, it)| it);
            read.filter(|it| it.position > *passed && observed.may_be_old(it)).any(|change| {
                let found = observed.probed.get(&StoreKey::of(&change.bucket, &change.key));
                found.zip(change.lineage.as_ref()).is_some_and(|(found, lineage)| !found.covers(lineage.dot))
            })
        });
        let is_unconfirmed = !merger.is_idle() && (withholds || !observed.unconfirmed.is_empty());
        let is_given_up = observed.failing_ms.iter().any(|(node, since_ms)| {
            [&observed.start, &token].iter().all(|it| it.needed.contains(&(identity(*node).0 as u64)))
                && now_us >= 1_000 * since_ms + GAP_REPORTED_US
        });
        // Behind a partition, an owner and a fallback may have acknowledged a write that no other log has.
        let has_fallbacks = layouts().any(|layout| layout.members.len() > usize::from(layout.replicas));
        let is_unread = observed.has_unseen_eviction && !watcher.segment.is_whole();
        let is_lost = is_lost || has_fallbacks && (is_unread || observed.has_eviction && lost.len() > 1);
        if !(is_lost || is_given_up || holds_late || lacks_retry || observed.has_primary_moved || is_unconfirmed) {
            self.trace.line(self.now_us, || format!("{merger:?}"));
            self.oracle.broken(Invariant::I34, || format!("{name} reports a gap without a cause; lost logs: {lost:?}"));
        }
    }

    /// At the end of a run, each watch has delivered all that it owes.
    pub(in crate::world) fn judge_watches(&mut self) {
        if !self.can_judge_mirrors() {
            return;
        }
        self.watches.is_ending = true;
        let step_from = |world: &mut Self, from_us: u64| {
            (1..=LAST_STEPS).for_each(|step| world.step_watchers_at(from_us + step * STEP_US, false));
            from_us + LAST_STEPS * STEP_US
        };
        let mut at_us = self.now_us;
        at_us = step_from(self, at_us);
        let may_end = |token: Token| !token.gaps.is_empty() || !token.needed.is_empty();
        if self.watches.watchers.iter().any(|watcher| may_end(watcher.merger.token())) {
            at_us = step_from(self, at_us + GAP_REPORTED_US);
        }
        // A watch that has just reported its gap starts again.
        if self.watches.watchers.iter().any(|watcher| !watcher.has_begun) {
            step_from(self, at_us);
        }
        for watcher in mem::take(&mut self.watches.watchers) {
            let Watcher { name, merger, observed, segment, .. } = &watcher;
            let (blocked, layout) = (self.blocked_partitions(merger), Arc::clone(self.newest()));
            let awaits =
                |key: &StoreKey| Exemption::WatchAwaitsLogs.excuses(blocked.contains(&layout.partition(&key.id())));
            if !(merger.is_idle() && watcher.has_begun || Exemption::WatchAwaitsLogs.excuses(!blocked.is_empty())) {
                self.trace.line(self.now_us, || format!("{merger:?}"));
                return self.oracle.broken(Invariant::I34, || format!("{name} is stuck"));
            }
            let Some(began_us) = watcher.began_us.filter(|_| watcher.has_begun) else { continue };
            for (version @ (store_key, clock), times) in &self.watches.acknowledged {
                if times.start <= began_us || !segment.contains(&store_key.id()) {
                    continue;
                }
                let mut importers = self.watches.importers.range((*version, 0)..=(*version, usize::MAX));
                self.figures.sometimes.region_watched += u64::from(importers.next().is_some());
                if !observed.delivered.contains(version) && !awaits(store_key) {
                    let key = self.oracle.number(store_key);
                    self.oracle.broken(Invariant::I14, || {
                        format!("{name} misses key {key} at clock {clock}, and reports no gap")
                    });
                }
            }
            self.check_retries(&watcher, began_us, awaits);
            self.figures.sometimes.mirrors += 1;
            for (key, last) in &observed.mirror {
                let shows = |stored: &[Sibling]| {
                    let newest = stored.iter().max_by_key(|sibling| sibling.clock);
                    newest.map(|sibling| &sibling.value) == last.value.as_ref()
                };
                self.judge_mirror(name, *key, shows, |world, stored| {
                    awaits(&world.oracle.address(*key).store_key) || world.excuses_watch(observed, *key, stored)
                });
            }
        }
    }

    /// Checks the retries that were acknowledged only after they were overwritten.
    fn check_retries(&mut self, watcher: &Watcher, began_us: u64, awaits: impl Fn(&StoreKey) -> bool) {
        let (Watcher { name, observed, segment, .. }, watches) = (watcher, &self.watches);
        for (operation @ (store_key, op_id), arrived_us) in &watches.overwritten_retries {
            let mut versions = watches.minted[operation].iter().map(|clock| (*store_key, *clock));
            let first_us = versions.clone().filter_map(|it| watches.logged.get(&it)).map(|it| it.first_us).min();
            let is_missed = segment.contains(&store_key.id())
                && first_us > Some(began_us)
                && *arrived_us > began_us
                && !versions.any(|it| observed.delivered.contains(&it) || watches.acknowledged.contains_key(&it));
            if is_missed && !awaits(store_key) {
                self.oracle.broken(Invariant::I14, || format!("{name} misses the retry of {op_id:?}"));
            }
        }
    }

    /// The partitions in which the nodes that are down may be a majority.
    fn blocked_partitions(&self, merger: &Merger) -> BTreeSet<u32> {
        let (token, layout) = (merger.token(), self.newest());
        let down = merger.nodes().into_iter().filter(|id| self.nodes[number(*id)].process.is_none());
        let down: Vec<u64> = down.map(|id| id.0 as u64).collect();
        let is_blocked = |partition: &u32| {
            let may_own = |node: &u64| {
                layout.spans.of(*partition).since > token.stable_epoch
                    || layout.owners(*partition).filter_map(|it| layout.member(it)).any(|it| it.id.0 as u64 == *node)
            };
            down.iter().copied().filter(may_own).count() >= token.majority.max(1) as usize
        };
        token.segment.partitions(layout.partition_bits).filter(is_blocked).collect()
    }

    /// Whether a key's last event may differ from what is stored.
    fn excuses_watch(&self, observed: &Observed, key: KeyNumber, stored: &Object) -> bool {
        let (last, store_key) = (&observed.mirror[&key], self.oracle.address(key).store_key);
        let is_acknowledged = |clock| self.watches.acknowledged.contains_key(&(store_key, clock));
        let is_unseen =
            |clock| last.ballot == 0 && !is_acknowledged(clock) && !observed.delivered.contains(&(store_key, clock));
        // A step of a transaction on a reaped key stores a placeholder, which is no write.
        let is_reaped = stored.versions.is_empty() || self.has_transactions() && stored.seen_value().context.is_empty();
        let has_expired = last.expires > 0 && (is_reaped || stored.versions.iter().any(|it| it.is_stripped()));
        let is_known = |dot| stored.context.covers(dot) || self.reaped(key).covers(dot);
        let mut probed = observed.sources[&key].iter();
        let is_lost = match &last.lineage {
            Some(lineage) => !is_known(lineage.dot),
            None => last.ballot == 0 && probed.any(|(actor, seq)| !is_known(Dot { actor, seq })),
        };
        Exemption::WatchSilentExpiry.excuses(has_expired)
            || Exemption::WatchMinorityWrite.excuses(is_lost || stored.versions.iter().any(|it| is_unseen(it.clock)))
            || self.oracle.has_given_up(key)
    }
}
