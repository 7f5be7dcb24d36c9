//! Checks that quorums intersect while the ring changes (invariant I11). It tracks the owners of each key in every
//! decided layout, and the history of each replica's *row* (its metadata for the partition, including which sets of
//! owners are active). Against these, it verifies the conclusions that nodes draw. The state is kept per key, so that
//! partition splits need no special handling.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use dynamo::{
    layout::{Layout, Level, MemberState},
    operation::Consistency,
    replica::PartitionRow,
};

use super::{Dots, KeyNumber, Oracle, losses::majority};
use crate::invariant::Invariant;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    pub epoch: u64,
    /// The owners in this configuration (one set of replicas of the key), in order of preference.
    pub owners: Vec<usize>,
}

/// The epochs of the oldest and the newest active configuration, as a node knows them.
pub(super) type ViewEpochs = (u64, u64);

/// The history of a node's row for a key.
#[derive(Clone, Debug, Default)]
struct Row {
    /// Each view (range of active configurations) that the row has had, with its start time.
    views: Vec<(u64, ViewEpochs)>,
    full: u64,
    is_moved: bool,
    /// By configuration epoch: the dots (version IDs) that the node had when it learned of that configuration.
    fenced: BTreeMap<u64, Rc<Dots>>,
    /// The dots of records that were corrupted later, which the node's Merkle trees still include.
    damaged: Dots,
}

/// The configurations of one key, and what nodes know of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Ownership {
    configurations: Vec<Configuration>,
    rows: Vec<Row>,
    /// All configurations before this epoch were retired by some row.
    pub(super) retired: u64,
    /// When the owners or their order last changed; 0 for never.
    changed_us: u64,
}

/// The quorums that a request asks for, independent of a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    level: Level,
    r: u8,
    w: u8,
    n: u8,
}

/// Selects the read quorum or the write quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The read quorum, R.
    Read,
    /// The write quorum, W.
    Write,
}

impl Demand {
    /// The quorums of a consistency; `level` is the default.
    pub fn of(asked: &Consistency, level: Level) -> Self {
        let r = if asked.is_atomic() { 0 } else { asked.r.into() };
        Self { level: asked.level.unwrap_or(level), r, w: asked.w.into(), n: asked.n }
    }

    pub fn is_strict(&self) -> bool {
        self.level != Level::Available
    }

    fn in_use(&self, owners: usize) -> usize {
        if self.n == 0 { owners } else { owners.min(usize::from(self.n)) }
    }

    /// How many of `owners` owners, of whom `left` are left, must answer while their configuration is the only one.
    fn need(&self, kind: Kind, owners: usize, left: usize) -> usize {
        let in_use = self.in_use(owners).min(left);
        // A request that uses fewer owners than there are accepts that its reads and writes may have none in common.
        let all = if self.in_use(owners) == owners { owners } else { in_use };
        let usual = match self.level {
            Level::One => 1,
            Level::Available | Level::Quorum => majority(all, in_use),
            Level::All => in_use,
        };
        let asked = match kind {
            Kind::Read => self.r,
            Kind::Write => self.w,
        };
        if asked == 0 { usual } else { usize::from(asked).min(in_use) }
    }

    /// Like `need`, while several configurations are active. A strict quorum is then at least a majority.
    fn need_among_several(&self, kind: Kind, owners: usize, left: usize) -> usize {
        let whole = Self { n: 0, ..*self };
        let need = whole.need(kind, owners, left);
        if self.is_strict() { need.max(majority(owners, left)) } else { need }
    }

    /// Whether it asks for a majority of all owners in each of these configurations.
    fn is_majority(&self, kind: Kind, configurations: &[Configuration]) -> bool {
        let of = |configuration: &Configuration| {
            let owners = configuration.owners.len();
            self.in_use(owners) == owners && self.need(kind, owners, owners) > owners / 2
        };
        self.is_strict() && configurations.iter().all(of)
    }
}

/// The quorums under which answers counted.
pub(super) struct Counted {
    /// The nodes that answered and are in no configuration.
    pub(super) fallbacks: BTreeSet<usize>,
    /// The highest number that one of the configurations needs.
    pub(super) need: usize,
    pub(super) view: ViewEpochs,
}

impl Ownership {
    /// Whether a record with any of these dots was damaged on some node.
    pub(super) fn was_damaged(&self, dots: &Dots) -> bool {
        self.rows.iter().any(|row| row.damaged.meets(dots))
    }

    pub(super) fn new(nodes: usize) -> Self {
        Self { rows: vec![Row::default(); nodes], ..Self::default() }
    }

    pub(super) fn newest(&self) -> &[usize] {
        self.configurations.last().map_or(&[], |newest| &newest.owners)
    }

    /// The owners of every configuration that may be active.
    pub(super) fn active_owners(&self) -> BTreeSet<usize> {
        let active = self.configurations.iter().filter(|one| one.epoch >= self.retired);
        active.flat_map(|one| one.owners.iter().copied()).collect()
    }

    pub(super) fn has_changed(&self) -> bool {
        self.changed_us > 0
    }

    pub(super) fn between(&self, (lo, hi): ViewEpochs) -> &[Configuration] {
        let from = self.configurations.partition_point(|one| one.epoch < lo);
        let to = self.configurations.partition_point(|one| one.epoch <= hi);
        self.configurations.get(from..to).unwrap_or(&[])
    }

    fn learn(&mut self, epoch: u64, since: u64, owners: Vec<usize>, now_us: u64) {
        match self.configurations.last_mut() {
            Some(newest) if newest.epoch == since && newest.owners == owners => return,
            Some(newest) if newest.epoch == since => newest.owners = owners,
            Some(_) | None => self.configurations.push(Configuration { epoch: since, owners }),
        }
        self.changed_us = if epoch == 1 { 0 } else { now_us.max(1) };
    }

    /// The views of these nodes since then, as text.
    pub(super) fn told(&self, nodes: &BTreeSet<usize>, since_us: u64) -> String {
        let views = |node: &usize| (*node, self.rows[*node].views_since(since_us).collect::<Vec<ViewEpochs>>());
        format!("{:?} under {:?}", nodes.iter().map(views).collect::<Vec<_>>(), self.configurations)
    }

    /// The quorums under which these answers were enough, if all were given under the same view since then, to a node
    /// that knew of the force-removal of `lost`; `None` if under no view.
    pub(super) fn counted(
        &self,
        answered: &BTreeSet<usize>,
        (demand, kind): (&Demand, Kind),
        since_us: u64,
        lost: &BTreeSet<usize>,
    ) -> Vec<Counted> {
        let mut views: BTreeSet<ViewEpochs> = BTreeSet::new();
        for row in answered.iter().filter_map(|node| self.rows.get(*node)) {
            views.extend(row.views_since(since_us));
        }
        if views.is_empty() || !demand.is_strict() {
            // Only fallbacks answered, and they keep hints under any view.
            views.extend(self.rows.iter().flat_map(|row| row.views_since(0)));
        }
        let counted = |view| self.counted_under(view, answered, (demand, kind), since_us, lost);
        views.into_iter().filter_map(counted).collect()
    }

    fn counted_under(
        &self,
        view: ViewEpochs,
        answered: &BTreeSet<usize>,
        (demand, kind): (&Demand, Kind),
        since_us: u64,
        lost: &BTreeSet<usize>,
    ) -> Option<Counted> {
        let sets = self.between(view);
        let is_named = sets.first()?.epoch == view.0 && sets.last()?.epoch == view.1;
        let is_alone = sets.len() == 1;
        let owners_in_use = |one: &Configuration| {
            // The order of preference may have changed since.
            let in_use =
                if is_alone && self.changed_us == 0 { demand.in_use(one.owners.len()) } else { one.owners.len() };
            one.left(lost).take(in_use).collect::<BTreeSet<usize>>()
        };
        let owners: BTreeSet<usize> = sets.iter().flat_map(owners_in_use).collect();
        let fallbacks: BTreeSet<usize> = answered.difference(&owners).copied().collect();
        let had_view = |node: &usize| self.rows[*node].had(view, since_us);
        let are_under_view = answered.intersection(&owners).all(had_view);
        let mut most = 0;
        // A configuration without remaining owners is not asked; but one must be.
        let mut asked = sets.iter().filter(|one| one.left(lost).next().is_some()).peekable();
        let is_asked = asked.peek().is_some();
        let are_enough = asked.all(|one| {
            let (count, left) = (one.owners.len(), one.left(lost).count());
            let need = match is_alone {
                true => demand.need(kind, count, left),
                false => demand.need_among_several(kind, count, left),
            };
            most = most.max(need);
            owners_in_use(one).intersection(answered).count() + fallbacks.len() >= need
        });
        // Force-removed nodes do not count, not even as fallbacks.
        let is_fit = (!demand.is_strict() || fallbacks.is_empty()) && answered.is_disjoint(lost);
        let is_counted = is_named && are_under_view && is_asked && are_enough && is_fit;
        is_counted.then_some(Counted { fallbacks, need: most, view })
    }

    /// Whether a write that uses fewer owners than there are left one unused that the newest layout has replaced. That
    /// one is then among the nodes that could be its fallbacks.
    pub(super) fn has_replaced_unused_owner(&self, view: ViewEpochs, write: &Demand) -> bool {
        let [only] = self.between(view) else { return false };
        let mut unused = only.owners.iter().skip(write.in_use(only.owners.len()));
        unused.any(|owner| !self.newest().contains(owner))
    }

    /// The quorum with which a put without a context reads what it replaces: a majority, if it writes to one.
    pub(super) fn levels(&self, put: &Demand) -> Option<Demand> {
        let is_majority = put.is_strict() && put.is_majority(Kind::Write, &self.configurations);
        is_majority.then_some(Demand { level: Level::Quorum, r: 0, w: 0, n: put.n })
    }

    pub(super) fn is_majority(&self, demand: &Demand, kind: Kind) -> bool {
        demand.is_majority(kind, &self.configurations)
    }

    /// Whether a read must return a write that ended before it began.
    pub(super) fn must_meet(&self, write: &Demand, read: &Demand) -> bool {
        if self.changed_us > 0 {
            // Quorums of other sizes guarantee nothing across configurations.
            let all = &self.configurations;
            return write.is_majority(Kind::Write, all) && read.is_majority(Kind::Read, all);
        }
        let count = self.newest().len();
        let owners = write.in_use(count).max(read.in_use(count));
        let together = write.need(Kind::Write, count, count) + read.need(Kind::Read, count, count);
        write.is_strict() && read.is_strict() && together > owners
    }
}

impl Row {
    /// Whether the row may have had a view since then: one transaction can take it through several views, of which only
    /// the last is seen here.
    fn had(&self, view: ViewEpochs, since_us: u64) -> bool {
        let known: Vec<ViewEpochs> = self.views_since(since_us).collect();
        let is_before = |one: ViewEpochs, other: ViewEpochs| one.0 <= other.0 && one.1 <= other.1;
        let is_passed = |pair: &[ViewEpochs]| is_before(pair[0], view) && is_before(view, pair[1]);
        known.contains(&view) || known.windows(2).any(is_passed)
    }

    /// The views that the row has had since then, including all at that instant: a node that resumes from a freeze
    /// handles many events in one.
    fn views_since(&self, since_us: u64) -> impl Iterator<Item = ViewEpochs> + '_ {
        let first = self.views.partition_point(|(from, _)| *from < since_us).saturating_sub(1);
        self.views[first.min(self.views.len())..].iter().map(|(_, view)| *view)
    }
}

impl Oracle {
    /// A layout was decided and is seen for the first time. Returns the nodes that it force-removes.
    pub fn decided(&mut self, layout: &Layout) -> Vec<usize> {
        let now_us = self.now_us;
        for truth in &mut self.keys {
            let partition = layout.partition(&truth.address.store_key.id());
            let number = |owner| layout.member(owner).map_or(usize::MAX, |member| member.id.0 as usize - 1);
            let owners = layout.owners(partition).map(number).collect();
            truth.ownership.learn(layout.epoch, layout.spans.of(partition).since, owners, now_us);
        }
        let lost = layout.members.iter().filter(|member| member.state == MemberState::Lost);
        self.force_remove(layout.epoch, lost.map(|member| member.id.0 as usize - 1))
    }

    /// The epoch by whose layout a node was last in sync with the owners of a key; 0 for never.
    pub fn full_epoch(&self, node: usize, key: KeyNumber) -> u64 {
        self.keys[key].ownership.rows[node].full
    }

    /// Checks the durable row of a key's partition at a node that has the layouts up to `epoch`; `None` if it was
    /// deleted without a successor.
    pub fn row(&mut self, node: usize, key: KeyNumber, row: Option<&PartitionRow>, epoch: u64) {
        let held = Rc::clone(&self.keys[key].held[node]);
        let now_us = self.now_us;
        let known = &mut self.keys[key].ownership.rows[node];
        let Some(row) = row else {
            let forgotten = known.views.last().copied();
            *known = Row { full: known.full, ..Row::default() };
            return self.broken(Invariant::I11, || {
                format!("n{node} has no row of key {key} any more, and knows nothing of {forgotten:?}")
            });
        };
        let (view, before) = ((row.view.lo, row.view.hi), known.views.last().map(|(_, view)| *view));
        let (full, was_moved) = (known.full, known.is_moved);
        (known.full, known.is_moved) = (row.full_epoch.max(full), row.is_moved);
        if before == Some(view) && full == known.full && was_moved == known.is_moved {
            return;
        }
        if before != Some(view) {
            self.seen.views_skipped += u64::from(before.is_some_and(|(lo, hi)| lo < view.0 && hi < view.1));
            known.views.push((now_us, view));
            known.fenced.entry(view.1).or_insert(held);
        }
        if let Some(before) = before.filter(|before| before.0 > view.0 || before.1 > view.1) {
            self.broken(Invariant::I11, || format!("n{node} knew {before:?} of key {key}, and knows {view:?} now"));
        }
        if row.full_epoch > full {
            self.check_full(node, key, view, row.full_epoch, epoch);
        }
        if view.0 > self.keys[key].ownership.retired {
            self.check_retired(node, key, view.0, epoch);
            self.retired(key, epoch);
        }
        if row.is_moved && !was_moved {
            self.check_deleted(node, key, view);
        }
    }

    /// FULL means that a majority of every older active configuration was merged, each record as it was after its view
    /// fence or later. Force-removed nodes do not count, as far as the node knew of them.
    fn check_full(&mut self, node: usize, key: KeyNumber, (lo, _): ViewEpochs, full: u64, epoch: u64) {
        let truth = &self.keys[key];
        let ownership = &truth.ownership;
        // A row names the layout by which it is FULL: the newest configuration at that time.
        let full = ownership.between((lo, full)).last().map_or(full, |newest| newest.epoch);
        let is_merged = |owner: &usize| {
            let fenced = ownership.rows[*owner].fenced.range(full..).next();
            let known = |(_, known): (_, &Rc<Dots>)| {
                let damaged = &ownership.rows[node].damaged;
                let has =
                    |dot| truth.held[node].contains(dot) || truth.forgotten.contains(dot) || damaged.contains(dot);
                known.iter().all(has)
            };
            *owner == node || fenced.is_some_and(known)
        };
        let older = || ownership.between((lo, full)).iter().filter(|one| one.epoch < full);
        let lacks = |one: &&Configuration, lost: &BTreeSet<usize>| {
            one.left(lost).filter(is_merged).count() < majority(one.owners.len(), one.left(lost).count())
        };
        let lacking = self.losses.known_until(epoch).into_iter().map(|lost| older().find(|one| lacks(one, &lost)));
        let lacking: Option<Vec<_>> = lacking.collect();
        if let Some(lacking) = lacking.and_then(|lacking| lacking.first().map(|one| Configuration::clone(one))) {
            self.broken(Invariant::I11, || {
                format!("n{node} is FULL for {full} of key {key} without a majority of {lacking:?}")
            });
        }
    }

    /// `lo` may only advance when every owner is FULL, or has been an owner all along while their number did not change
    /// and a quorum of them still intersects every earlier majority. Force-removed nodes do not count, as far as the
    /// node knew of them.
    fn check_retired(&mut self, node: usize, key: KeyNumber, lo: u64, epoch: u64) {
        let believed = self.losses.known_until(epoch);
        let ownership = &mut self.keys[key].ownership;
        let before = std::mem::replace(&mut ownership.retired, lo);
        let sets = ownership.between((before, lo));
        let Some(newest) = sets.last().filter(|newest| newest.epoch == lo) else {
            return self.broken(Invariant::I11, || {
                format!("n{node} retires key {key} up to {lo}, which no layout introduced")
            });
        };
        let is_constant = sets.iter().all(|one| one.owners.len() == newest.owners.len());
        let is_ready = |owner: &usize, lost: &BTreeSet<usize>| {
            let was_always = is_constant && sets.iter().all(|one| one.owners.contains(owner));
            (was_always && !newest.has_lost_owner_majority(lost))
                || ownership.rows[*owner].full >= self.losses.full_since(sets, lost)
        };
        let unready = |lost: &BTreeSet<usize>| newest.left(lost).find(|owner| !is_ready(owner, lost));
        let unready: Option<Vec<usize>> = believed.iter().map(unready).collect();
        let unready = unready.and_then(|unready| unready.first().copied());
        if let Some(unready) = unready.filter(|_| sets.len() > 1) {
            self.broken(Invariant::I11, || {
                format!("n{node} retires what is before {lo} of key {key}, and n{unready} is not FULL")
            });
        }
    }

    /// Data may only be deleted when `lo` is past every configuration that has the node as an owner.
    fn check_deleted(&mut self, node: usize, key: KeyNumber, view: ViewEpochs) {
        let active = self.keys[key].ownership.between(view);
        if active.iter().any(|one| one.owners.contains(&node)) {
            self.broken(Invariant::I11, || format!("n{node} deletes key {key} while it owns it under {view:?}"));
        }
    }

    /// The data that a node had when it was fenced is gone: no other node can have read it.
    pub(super) fn unfence(&mut self, node: usize, key: KeyNumber) {
        let held = Rc::clone(&self.keys[key].held[node]);
        let row = &mut self.keys[key].ownership.rows[node];
        row.damaged.unite(&held);
        row.fenced.values_mut().for_each(|known| *known = Rc::default());
    }

    /// Whether these nodes are a majority of each configuration of a key that may be active.
    pub fn is_joint_majority(&self, key: KeyNumber, nodes: &BTreeSet<usize>) -> bool {
        let ownership = &self.keys[key].ownership;
        let mut active = ownership.configurations.iter().filter(|one| one.epoch >= ownership.retired);
        active.all(|one| 2 * one.owners.iter().filter(|owner| nodes.contains(owner)).count() > one.owners.len())
    }

    /// The owners of a key in every configuration that may be active.
    pub fn active_owners(&self, key: KeyNumber) -> BTreeSet<usize> {
        self.keys[key].ownership.active_owners()
    }

    /// The owners of a key in the oldest configuration that may be active.
    pub fn oldest_owners(&self, key: KeyNumber) -> &[usize] {
        let Ownership { configurations, retired, .. } = &self.keys[key].ownership;
        configurations.iter().find(|one| one.epoch >= *retired).map_or(&[], |oldest| &oldest.owners)
    }
}
