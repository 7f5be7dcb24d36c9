//! A node's queue of pending repair work: corrupt records to rebuild, and nodes to which it must deliver hints.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use super::MaintenanceConfig;
use crate::{
    handoff::HandoffReport,
    ident::{NodeId, StoreKey},
    round::{HintTarget, TaskResult},
    tick::Tick,
};

/// The maximum number of unreadable records that are remembered: 8 MB of keys. The next scrub finds any others.
pub const UNREADABLE_MAX: usize = 100_000;

#[derive(Debug)]
pub(super) struct Backlog {
    unreadable: BTreeMap<StoreKey, Unreadable>,
    /// When the rebuild of each unreadable record is due. Rebuilds in progress are not listed.
    rebuilds: BTreeSet<(Tick, StoreKey)>,
    /// The latest time at which any record's first attempt is due.
    delayed_until: Tick,
    forgotten: u64,
    targets: BTreeMap<NodeId, Target>,
    /// When to check for hints again; `None` while a task does so.
    look_at: Option<Tick>,
    /// The interval between checks for hints.
    looks_every_ms: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Unreadable {
    failures: u32,
    /// Whether an operator accepts losing the data that only this record has.
    accepts_loss: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Target {
    is_served: bool,
    /// The number of hints at the last check.
    objects: u64,
    /// After some hints were refused, delivery backs off until this time.
    rests_until: Tick,
}

impl Backlog {
    pub(super) fn new(config: &MaintenanceConfig, now: Tick) -> Self {
        Self {
            unreadable: BTreeMap::new(),
            rebuilds: BTreeSet::new(),
            delayed_until: now,
            forgotten: 0,
            targets: BTreeMap::new(),
            look_at: Some(now),
            looks_every_ms: config.hints_every_ms,
        }
    }

    pub(super) fn unreadable(&self) -> usize {
        self.unreadable.len()
    }

    /// The number of unreadable records that were not tracked because the list was full.
    pub(super) fn forgotten(&self) -> u64 {
        self.forgotten
    }

    /// Remembers an unreadable record, to be rebuilt no earlier than `due`; `false` if it is known already.
    pub(super) fn add_unreadable(&mut self, due: Tick, store_key: StoreKey) -> bool {
        if self.unreadable.contains_key(&store_key) {
            return false;
        }
        if self.unreadable.len() >= UNREADABLE_MAX {
            self.forgotten += 1;
            return false;
        }
        self.unreadable.insert(store_key, Unreadable::default());
        self.delayed_until = self.delayed_until.max(due);
        self.rebuilds.insert((due, store_key))
    }

    /// Whether a record's first attempt is not due yet.
    pub(super) fn has_delayed_rebuild(&self, now: Tick) -> bool {
        now < self.delayed_until
    }

    pub(super) fn next_rebuild(&self) -> Option<Tick> {
        self.rebuilds.first().map(|(due, _)| *due)
    }

    /// A rebuild that is due and whether its loss is accepted, to be followed by [`Backlog::rebuilt`] or
    /// [`Backlog::rebuild_failed`].
    pub(super) fn take_rebuild(&mut self, now: Tick) -> Option<(StoreKey, bool)> {
        self.next_rebuild().filter(|due| *due <= now)?;
        let (_, store_key) = self.rebuilds.pop_first()?;
        Some((store_key, self.unreadable.get(&store_key).is_some_and(|record| record.accepts_loss)))
    }

    /// An operator accepts the loss of what only the records have that are known to be unreadable at this time; it does
    /// not apply to records that are found later.
    pub(super) fn accept_loss(&mut self, now: Tick) {
        self.unreadable.values_mut().for_each(|record| record.accepts_loss = true);
        self.retry_now(now);
    }

    pub(super) fn rebuilt(&mut self, store_key: &StoreKey) {
        self.unreadable.remove(store_key);
    }

    /// Schedules the retry of a failed rebuild, with backoff.
    pub(super) fn rebuild_failed(&mut self, now: Tick, store_key: StoreKey, config: &MaintenanceConfig) {
        let Some(Unreadable { failures, .. }) = self.unreadable.get_mut(&store_key) else { return };
        let wait_ms = (config.retry_min_ms << (*failures).min(16)).min(config.retry_max_ms);
        *failures += 1;
        self.rebuilds.insert((now.after(wait_ms), store_key));
    }

    /// A node came back: what failed may succeed. First attempts keep their delay.
    pub(super) fn retry_now(&mut self, now: Tick) {
        let waiting = core::mem::take(&mut self.rebuilds);
        for (due, store_key) in waiting {
            let has_failed = self.unreadable.get(&store_key).is_some_and(|record| record.failures > 0);
            self.rebuilds.insert((if has_failed { due.min(now) } else { due }, store_key));
        }
        self.look_now(now);
    }

    /// Checks for hints at once, unless a task does so already.
    pub(super) fn look_now(&mut self, now: Tick) {
        self.look_at = self.look_at.map(|look_at| look_at.min(now));
    }

    pub(super) fn next_look(&self) -> Option<Tick> {
        self.look_at
    }

    /// Whether to check for hints now; to be followed by [`Backlog::looked`].
    pub(super) fn take_hint_check(&mut self, now: Tick) -> bool {
        self.look_at.take_if(|look_at| *look_at <= now).is_some()
    }

    /// A search for hints has ended; `targets` are the nodes that it found, `None` if it failed.
    pub(super) fn looked(&mut self, now: Tick, targets: Option<Vec<HintTarget>>) {
        self.look_at = Some(now.after(self.looks_every_ms));
        let Some(targets) = targets else { return };
        let before = core::mem::take(&mut self.targets);
        self.targets.extend(before.iter().filter(|(_, target)| target.is_served));
        for HintTarget { target, objects } in targets {
            if objects > 0 {
                self.targets.insert(target, Target { objects, ..before.get(&target).copied().unwrap_or_default() });
            }
        }
    }

    /// Whether hints are known to be kept for any node.
    pub(super) fn has_hints(&self) -> bool {
        !self.targets.is_empty()
    }

    pub(super) fn hints_in_delivery(&self) -> u64 {
        self.targets.values().filter(|target| target.is_served).map(|target| target.objects).sum()
    }

    /// The nodes whose hints can be delivered and are not being delivered; to be followed by
    /// [`Backlog::handoff_ended`].
    pub(super) fn take_targets(&mut self, now: Tick, can: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let mut taken = Vec::new();
        for (id, target) in &mut self.targets {
            if !target.is_served && target.rests_until <= now && can(*id) {
                target.is_served = true;
                taken.push(*id);
            }
        }
        taken
    }

    pub(super) fn forgive(&mut self) {
        self.targets.values_mut().for_each(|target| target.rests_until = Tick(0));
    }

    /// A delivery has ended. When some hints were refused for reasons of their own, or none could be delivered because
    /// none can be read, another delivery at once would end in the same way.
    pub(super) fn handoff_ended(
        &mut self,
        now: Tick,
        target: NodeId,
        end: TaskResult,
        report: HandoffReport,
        config: &MaintenanceConfig,
    ) {
        if end == TaskResult::Failed {
            // The node has a delay already; the next search for hints lists it again.
            self.targets.remove(&target);
        } else if report.refused == 0 && report.delivered > 0 {
            // Hints that were added meanwhile are found by the next search.
            self.targets.remove(&target);
            self.look_now(now);
        } else if let Some(target) = self.targets.get_mut(&target) {
            *target = Target { is_served: false, rests_until: now.after(config.retry_max_ms), ..*target };
        }
    }
}
