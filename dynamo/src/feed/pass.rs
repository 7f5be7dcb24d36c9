//! Decides when a change feed consumer has caught up, and when it must instead *reset* (list all keys again). It has
//! caught up after a *pass*, in which it reads enough owners' logs to their ends.
//!
//! Any majority of the owners that [have a complete copy](crate::peer::PartitionStatus::is_complete) of a partition has
//! logged every acknowledged write, except writes to keys that were purged before the partition moved. All owners at
//! that time logged those, so it suffices to read one owner from each earlier configuration. While too few owners have
//! a complete copy, the pass instead needs a majority of every configuration since the ring was last stable.

use alloc::{collections::BTreeSet, vec::Vec};
use core::mem;

use super::{
    Cursor, Event, Feed, Output, PAUSE_MS,
    log::{Configuration, force_removed},
    source::Source,
};
use crate::{
    bug::{self, Bug},
    ident::NodeId,
    layout::{Layout, MemberState},
    quorum,
    tick::Tick,
};

/// The time between passes while nothing changes. Each one renews the token.
const IDLE_MS: u64 = 10_000;

/// How long a pass waits for a page that it does not need. Skipping a node repeats events after the next resume.
pub(super) const WAIT_MS: u64 = 1_000;

/// How long a pass waits for a node that could avert a reset: longer than a restart takes.
const RESET_WAIT_MS: u64 = 60_000;

/// The maximum time that one poll adds to that wait. A longer pause means that the consumer was suspended and contacted
/// no node.
const WAIT_STEP_MS_MAX: u64 = 2_000;

impl Feed {
    /// Adopts the configurations of a new layout, and abandons the current pass.
    pub(super) fn enter_layout(&mut self) {
        let partitions = self.options.segment.partitions(self.layout.partition_bits);
        self.current = partitions.map(|partition| configuration(&self.layout, partition)).collect();
        self.force_removed = force_removed(&self.layout);
        let rule = self.layout.bucket(&self.options.bucket).conflict_rule as u8;
        if self.is_anchoring {
            (self.head.epoch, self.head.rule, self.pass_ended) = (self.layout.epoch, rule, None);
            self.sources.clear();
        } else if rule != self.head.rule && self.layout.epoch >= self.head.epoch {
            return self.reset();
        }
        let has_none = self.head.epoch == self.layout.epoch;
        (self.earlier, self.is_passing, self.has_news) = (has_none.then(Vec::new), false, true);
        self.follow_owners();
    }

    /// Follows the owners of all relevant configurations, and no other nodes.
    pub(super) fn follow_owners(&mut self) {
        let mut owners: BTreeSet<NodeId> = self.configurations().flat_map(|set| &set.owners).copied().collect();
        if self.earlier.is_none() {
            owners.extend(self.sources.keys());
        }
        let members =
            self.layout.members.iter().filter(|it| matches!(it.state, MemberState::Active | MemberState::Leaving));
        let followed: BTreeSet<NodeId> = members.map(|member| member.id).filter(|id| owners.contains(id)).collect();
        // A token from a newer layout may name nodes that this one lacks.
        self.sources.retain(|node, _| followed.contains(node) || self.head.epoch > self.layout.epoch);
        for node in followed {
            let source = self.sources.entry(node).or_insert_with(|| Source::new(None));
            if source.fetched.is_none() && !self.is_anchoring {
                *source = Source::new(Some(Cursor { scan: self.head.first_scan(), ..Cursor::default() }));
            }
        }
        let reads = self.sources.values().filter_map(|source| source.read.as_ref());
        self.busy = reads.flat_map(|read| &read.keys).map(|key| key.name).collect();
    }

    /// When the next pass begins, if the application waits for one.
    pub(super) fn pass_due(&self) -> Option<Tick> {
        let pause_ms = if self.has_news { PAUSE_MS } else { IDLE_MS };
        let is_needed = !self.is_passing && (self.is_wanted || self.is_anchoring);
        is_needed.then(|| self.pass_ended.map_or(Tick(0), |ended| ended.after(pause_ms)))
    }

    pub(super) fn begin_pass(&mut self) {
        (self.passes, self.is_passing) = (self.passes + 1, true);
        for source in self.sources.values_mut() {
            source.reached = None;
            source.fetch.take_if(|fetch| fetch.is_held);
        }
    }

    /// Ends the pass if enough logs were read, or resets the feed if there will never be enough.
    pub(super) fn judge_pass(&mut self, now: Tick, mut elapsed_ms: u64) {
        let gaps = self.nodes(|node, source| {
            source.gap() > 0 && self.configurations().any(|set| set.epoch <= source.gap() && set.owners.contains(&node))
        });
        let intact = self.nodes(|node, _| !gaps.contains(&node));
        // An owner that is down could fill a gap, but it may never return.
        let up = self.nodes(|_, source| source.failures == 0);
        let usable = &up & &intact;
        let is_lost = |set| !self.has_majority(set, if self.has_majority(set, &up) { &usable } else { &intact });
        if !gaps.is_empty()
            && self.current.iter().any(is_lost)
            && (!self.current.iter().all(|set| self.has_majority(set, &intact))
                || self.wait(mem::take(&mut elapsed_ms)))
        {
            return self.reset();
        }
        let is_late =
            |source: &Source| source.fetch.is_some_and(|fetch| !fetch.is_held && now.since(fetch.sent) >= WAIT_MS);
        // A feed that starts without a node later reads all of its log, so it tries a little harder.
        let has_failed = |source: &Source| source.failures > if source.fetched.is_none() { 2 } else { 0 };
        if !self.sources.values().all(|source| source.reached.is_some() || has_failed(source) || is_late(source)) {
            return;
        }
        let read = self.nodes(|node, source| source.reached.is_some() && intact.contains(&node));
        if !self.current.iter().all(|set| self.has_majority(set, &read)) {
            return;
        }
        // The layout lists a node as leaving until the next ring change, although the node may have been shut down
        // permanently.
        let active = self.nodes(|node, _| self.layout.index_of(node).is_some_and(|index| self.layout.is_active(index)));
        let remaining = self.nodes(|node, source| !source.is_down() || active.contains(&node));
        let Some(earlier) = &self.earlier else {
            // Any node that has yet to answer may remember the former owners.
            let awaited = self.nodes(|node, source| source.reached.is_none() && remaining.contains(&node));
            if awaited.is_empty() || awaited.is_disjoint(&up) && self.wait(elapsed_ms) {
                self.reset();
            }
            return;
        };
        let has_one_of =
            |nodes: &BTreeSet<NodeId>| earlier.iter().all(|set| set.owners.iter().any(|it| nodes.contains(it)));
        if !self.are_complete(&read) {
            let is_stable = self.head.is_stable && !self.head.is_syncing;
            if self.is_anchoring || is_stable && earlier.iter().all(|set| self.has_majority(set, &read)) {
                self.end_pass(now);
            }
        } else if has_one_of(&read) {
            let full = self.nodes(|_, source| source.reached.as_ref().is_some_and(Vec::is_empty));
            self.head.is_stable = self.head.is_stable && earlier.is_empty()
                || self.current.iter().flat_map(|set| &set.owners).all(|owner| full.contains(owner));
            (self.head.epoch, self.earlier) = (self.layout.epoch, Some(Vec::new()));
            self.end_pass(now);
        } else if !has_one_of(&(&intact & &remaining))
            // An active node may never return, and a brief visit ends before a leaving one counts as down.
            || !has_one_of(&usable) && self.wait(elapsed_ms)
        {
            self.reset();
        }
    }

    /// Adds to the time spent on failing nodes that could avert a reset. Returns whether the wait is over.
    fn wait(&mut self, elapsed_ms: u64) -> bool {
        // While the event buffer is full, no call is retried.
        let counted_ms = if self.has_room() { elapsed_ms.min(WAIT_STEP_MS_MAX) } else { 0 };
        let waited_ms = self.head.waited_ms.saturating_add(counted_ms);
        self.token.iter_mut().chain([&mut self.head]).for_each(|token| token.waited_ms = waited_ms);
        waited_ms >= RESET_WAIT_MS
    }

    /// Whether the pass can't end without a node whose last call has failed.
    pub fn is_blocked(&self) -> bool {
        let healthy = self.nodes(|_, source| source.failures == 0);
        !self.current.iter().all(|set| self.has_majority(set, &healthy))
    }

    /// Whether these nodes include a majority of complete owners for each partition that one of them is receiving.
    fn are_complete(&self, read: &BTreeSet<NodeId>) -> bool {
        let lacks = |node: &NodeId| self.sources.get(node).and_then(|it| it.reached.as_deref()).unwrap_or_default();
        read.iter().flat_map(lacks).filter(|partition| **partition < self.layout.partitions()).all(|partition| {
            let set = configuration(&self.layout, *partition);
            let complete = set.owners.iter().filter(|owner| read.contains(owner) && !lacks(owner).contains(partition));
            self.has_majority(&set, &complete.copied().collect())
        })
    }

    fn end_pass(&mut self, now: Tick) {
        let markers = [self.head.is_syncing.then_some(Event::Synced), Some(Event::CaughtUp)];
        let [synced, caught_up] = markers.map(|marker| marker.filter(|_| !self.is_anchoring).map(Output::Event));
        // The other logs have made up for the gaps that were known when the pass began.
        self.sources.values_mut().filter(|source| source.gap_pass < self.passes).for_each(Source::clear_gap);
        self.has_news = self.is_anchoring || self.sources.values().any(|source| source.gap() > 0);
        self.is_wanted &= self.is_anchoring;
        self.has_unread_pass = !self.is_anchoring;
        self.head.is_syncing &= self.is_anchoring;
        self.head.waited_ms = 0;
        (self.is_anchoring, self.is_passing, self.pass_ended) = (false, false, Some(now));
        self.follow_owners();
        let mut token = self.head.clone();
        token.cursors.extend(self.sources.iter().filter_map(|(node, source)| Some((*node, source.done.clone()?))));
        self.output.extend([synced, Some(Output::Token(token)), caught_up].into_iter().flatten());
    }

    /// A partition that can't move yet keeps its force-removed owners. Like a read, a pass does without them.
    fn has_majority(&self, set: &Configuration, nodes: &BTreeSet<NodeId>) -> bool {
        let lost = set.owners.iter().filter(|owner| self.force_removed.contains(owner)).count();
        let majority = quorum::majority(set.owners.len() - lost, lost).max(1);
        let needed = if bug::is_on(Bug::FeedPassReadsOneOwner) { 1 } else { majority };
        set.owners.iter().filter(|owner| nodes.contains(owner)).count() >= needed
    }

    fn configurations(&self) -> impl Iterator<Item = &Configuration> {
        self.current.iter().chain(self.earlier.iter().flatten())
    }

    fn nodes(&self, is_wanted: impl Fn(NodeId, &Source) -> bool) -> BTreeSet<NodeId> {
        self.sources.iter().filter(|(node, source)| is_wanted(**node, source)).map(|(node, _)| *node).collect()
    }
}

fn configuration(layout: &Layout, partition: u32) -> Configuration {
    let mut owners: Vec<NodeId> = layout.owners(partition).filter_map(|owner| Some(layout.member(owner)?.id)).collect();
    owners.sort_unstable();
    Configuration { epoch: layout.spans.of(partition).since, owners }
}
