//! Collects the confirmed progress of a rebalance, as input for planning the next layout: which partitions are *stable*
//! (their old owners are retired), and which leaving nodes have handed over all their data. Each partition and node is
//! confirmed separately, so one that can't finish does not hold up the others.
//!
//! Each node reports what it knows durably ([`RebalanceReport`]), and the planner uses what the reports confirm
//! ([`RebalanceProgress`]). [`crate::rebalance`] moves the partitions.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use crate::{
    layout::{Layout, NodeIndex},
    peer::PartitionStatus,
};

/// The maximum number of runs in a report, which exceeds a node's partitions in any balanced ring. Further runs are
/// omitted.
pub const RUNS_MAX: usize = 4_096;

/// A range of consecutive partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub first: u32,
    /// The number of partitions, at least 1.
    pub count: u32,
}

/// A node's report: which of the partitions that it owns under its newest layout are stable, and what it has yet to
/// hand over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RebalanceReport {
    pub epoch: u64,
    /// The report covers the partitions below this number.
    pub below: u32,
    /// The node's own partitions that it can't confirm as stable, in order.
    pub unsettled: Vec<Run>,
    /// The number of partitions that the node holds records of but does not own. If it owns nothing, its hints count as
    /// one.
    pub leftovers: u32,
}

impl RebalanceReport {
    /// The report of the node `me`, given all its rows and whether it keeps hints.
    pub fn new(me: Option<NodeIndex>, layout: &Layout, rows: &[PartitionStatus], has_hints: bool) -> Self {
        let held = rows.iter().filter(|row| !row.is_moved);
        // A partition may have several rows, where a store is divided into more shards than there are partitions.
        let mut lows: BTreeMap<u32, u64> = BTreeMap::new();
        for row in held.clone().filter(|row| row.view.bits == layout.partition_bits) {
            lows.entry(row.view.prefix).and_modify(|lo| *lo = row.view.lo.min(*lo)).or_insert(row.view.lo);
        }
        let owns = |partition: u32| me.is_some_and(|me| layout.owners(partition).any(|owner| owner == me));
        // A node that is not in the layout covers no partition.
        let below = if me.is_some() { layout.partitions() } else { 0 };
        let mut report = Self { epoch: layout.epoch, below, ..Self::default() };
        let mut owned = 0_u32;
        for partition in (0..layout.partitions()).filter(|partition| owns(*partition)) {
            owned += 1;
            let is_settled = lows.get(&partition).is_some_and(|lo| *lo >= layout.spans.of(partition).since);
            if !is_settled && !report.add(partition) {
                report.below = partition;
                break;
            }
        }
        let is_left = |row: &&PartitionStatus| row.view.bits != layout.partition_bits || !owns(row.view.prefix);
        let left = held.filter(is_left).count() + usize::from(owned == 0 && has_hints);
        report.leftovers = u32::try_from(left).unwrap_or(u32::MAX);
        report
    }

    fn add(&mut self, partition: u32) -> bool {
        let is_full = self.unsettled.len() == RUNS_MAX;
        match self.unsettled.last_mut() {
            Some(run) if run.first + run.count == partition => run.count += 1,
            Some(_) | None if is_full => return false,
            Some(_) | None => self.unsettled.push(Run { first: partition, count: 1 }),
        }
        true
    }

    /// Whether it confirms that a partition is stable, should the node own it.
    fn confirms_stable(&self, partition: u32) -> bool {
        let after = self.unsettled.partition_point(|run| run.first <= partition);
        let run = after.checked_sub(1).and_then(|at| self.unsettled.get(at));
        partition < self.below && run.is_none_or(|run| partition - run.first >= run.count)
    }
}

/// The confirmed progress of the rebalance to a layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebalanceProgress {
    /// Nothing beyond what the layout says.
    Unknown,
    /// Every partition is stable, and every leaving node has handed over everything.
    Complete,
    Reported(ReportedProgress),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedProgress {
    epoch: u64,
    /// By partition: whether only its newest configuration is active.
    settled: Vec<bool>,
    /// By owner: the partitions that the layout itself does not show as stable.
    moving: BTreeMap<NodeIndex, Vec<u32>>,
    /// The nodes that sent a report.
    present: BTreeSet<NodeIndex>,
    /// The nodes that have handed over everything.
    empty: BTreeSet<NodeIndex>,
}

impl ReportedProgress {
    /// No reports yet: what the layout itself says.
    pub fn new(layout: &Layout) -> Self {
        let settled: Vec<bool> =
            (0..layout.partitions()).map(|partition| layout.spans.of(partition).is_stable()).collect();
        let mut moving: BTreeMap<NodeIndex, Vec<u32>> = BTreeMap::new();
        for (partition, _) in (0..).zip(&settled).filter(|(_, settled)| !**settled) {
            layout.owners(partition).for_each(|owner| moving.entry(owner).or_default().push(partition));
        }
        Self { epoch: layout.epoch, settled, moving, present: BTreeSet::new(), empty: BTreeSet::new() }
    }

    /// Takes the report of a node under the same layout.
    ///
    /// For a partition the report of one owner is enough: it calls the partition stable when its row durably says that
    /// the older configurations are retired, and a row says so only after it was confirmed. A node that has another
    /// layout confirms nothing under this one.
    pub fn add_report(&mut self, layout: &Layout, node: NodeIndex, report: &RebalanceReport) {
        self.present.insert(node);
        if report.epoch != self.epoch || layout.epoch != self.epoch {
            return;
        }
        for &partition in self.moving.get(&node).into_iter().flatten() {
            self.settled[partition as usize] |= report.confirms_stable(partition);
        }
        if report.leftovers == 0 {
            self.empty.insert(node);
        }
    }

    /// A node has announced that it handed over everything and accepts nothing since, before it was switched off; or
    /// its records are rejected.
    pub fn trust_empty(&mut self, node: NodeIndex) {
        self.empty.insert(node);
    }
}

impl RebalanceProgress {
    /// Whether all configurations of a partition but the newest are known to be retired.
    pub fn is_stable(&self, partition: u32) -> bool {
        match self {
            Self::Unknown => false,
            Self::Complete => true,
            Self::Reported(reported) => reported.settled.get(partition as usize).copied().unwrap_or(false),
        }
    }

    /// Whether every partition of a layout is known to be stable.
    pub fn are_stable(&self, layout: &Layout) -> bool {
        (0..layout.partitions()).all(|partition| self.is_stable(partition))
    }

    /// Whether reports were collected, and this node sent none.
    pub fn is_unreported(&self, node: NodeIndex) -> bool {
        match self {
            Self::Unknown | Self::Complete => false,
            Self::Reported(reported) => !reported.present.contains(&node),
        }
    }

    /// Whether a node is known to have handed over everything.
    pub fn has_handed_over(&self, node: NodeIndex) -> bool {
        match self {
            Self::Unknown => false,
            Self::Complete => true,
            Self::Reported(reported) => reported.empty.contains(&node),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::{sync::Arc, vec, vec::Vec};

    use super::{RUNS_MAX, RebalanceProgress, RebalanceReport, ReportedProgress, Run};
    use crate::{
        layout::{
            Layout, NodeIndex, View,
            spans::{Span, Spans},
        },
        peer::PartitionStatus,
    };

    fn layout(bits: u8, owner: impl Fn(u32) -> u16) -> Arc<Layout> {
        Arc::new(Layout {
            epoch: 5,
            slots: (0..1 << bits).map(owner).collect(),
            spans: Spans::uniform(Span { since: 4, oldest: 2 }),
            ..Layout::round_robin(2, bits, 1)
        })
    }

    fn row(prefix: u32, bits: u8, lo: u64) -> PartitionStatus {
        PartitionStatus::new(View { prefix, bits, lo, hi: 4 })
    }

    #[test]
    fn an_owner_vouches_for_what_its_row_knows_and_for_nothing_else() {
        let layout = layout(2, |partition| u16::from(partition == 3));
        let rows = [row(0, 2, 4), row(1, 2, 2), row(3, 2, 4)];
        let report = RebalanceReport::new(Some(NodeIndex(0)), &layout, &rows, true);
        // Partition 2 has no row here, and 3 belongs to another node: its records are to be handed over.
        assert_eq!(report.unsettled, [Run { first: 1, count: 2 }]);
        assert_eq!((report.leftovers, report.below), (1, 4));
        let mut reported = ReportedProgress::new(&layout);
        reported.add_report(&layout, NodeIndex(0), &report);
        let proven = RebalanceProgress::Reported(reported.clone());
        let settled: Vec<bool> = (0..4).map(|partition| proven.is_stable(partition)).collect();
        assert_eq!(settled, [true, false, false, false]);
        assert!(!proven.has_handed_over(NodeIndex(0)) && !proven.are_stable(&layout));
        reported.add_report(
            &layout,
            NodeIndex(1),
            &RebalanceReport { epoch: 4, below: 4, ..RebalanceReport::default() },
        );
        let more = RebalanceProgress::Reported(reported);
        assert!((0..4).all(|partition| proven.is_stable(partition) == more.is_stable(partition)));
        assert!(!more.has_handed_over(NodeIndex(1)), "a node with an older layout confirms nothing");
        assert!(proven.is_unreported(NodeIndex(1)) && !more.is_unreported(NodeIndex(1)));
    }

    #[test]
    fn one_that_owns_nothing_is_empty_only_without_records_and_hints() {
        let layout = layout(1, |_| 0);
        let leftovers = |rows: &[PartitionStatus], has_hints| {
            RebalanceReport::new(Some(NodeIndex(1)), &layout, rows, has_hints).leftovers
        };
        let moved = PartitionStatus { is_moved: true, ..row(0, 1, 4) };
        assert_eq!(leftovers(&[moved], false), 0);
        assert_eq!(leftovers(&[moved], true), 1);
        assert_eq!(leftovers(&[moved, row(1, 1, 4)], false), 1);
        // A row that still has the number of its partition before the division belongs to no partition of this layout.
        assert_eq!(leftovers(&[row(0, 0, 4)], false), 1);
    }

    #[test]
    fn what_does_not_fit_is_not_testified_to() {
        let layout = layout(14, |_| 0);
        let rows: Vec<PartitionStatus> = (0..1 << 14).step_by(2).map(|prefix| row(prefix, 14, 4)).collect();
        let report = RebalanceReport::new(Some(NodeIndex(0)), &layout, &rows, false);
        assert_eq!((report.unsettled.len(), report.below), (RUNS_MAX, 2 * RUNS_MAX as u32 + 1));
        assert!(report.confirms_stable(0) && !report.confirms_stable(1) && !report.confirms_stable(1 << 13 | 2));
        assert_eq!(vec![report.unsettled[1]], [Run { first: 3, count: 1 }]);
    }
}
