//! Counts the partitions that lack a quorum before or during a ring change, given the nodes that are unresponsive
//! (*silent*).
//!
//! While a partition moves, an operation at `quorum` needs a majority of every set of owners that may be active: the
//! old ones until they are retired, and the new one. An unresponsive node still counts toward the size of a set; a
//! force-removed node does not.

use alloc::{collections::BTreeSet, vec::Vec};

use super::RingHistory;
use crate::{
    layout::{Layout, Member, MemberState, NodeIndex},
    quorum::majority,
    rebalance_progress::RebalanceProgress,
};

/// The number of partitions, counted in the next layout, where operations at `quorum` fail while the silent nodes are
/// unresponsive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnavailablePartitions {
    /// Before the change.
    pub now: u32,
    /// At some point during or after the change. This excludes a partition that the change makes available by
    /// force-removing its silent owners.
    pub on_the_way: u32,
}

/// Counts the partitions that silent nodes leave without a majority, before the change and during it.
pub fn unavailable<'a>(
    past: impl Into<RingHistory<'a>>,
    proven: &RebalanceProgress,
    next: &Layout,
    is_silent: impl Fn(&Member) -> bool,
) -> UnavailablePartitions {
    let past = past.into();
    let old = past.newest();
    let (now, then) = (NodeAvailability::new(old, &is_silent), NodeAvailability::new(next, &is_silent));
    let mut unavailable = UnavailablePartitions::default();
    if !now.is_anyone_silent() && !then.is_anyone_silent() {
        return unavailable;
    }
    for partition in 0..next.partitions() {
        let before = partition >> (next.partition_bits - old.partition_bits);
        let active: Vec<Vec<NodeIndex>> = past.configurations(before, past.oldest(before, proven)).flatten().collect();
        let lacks = |roll: &NodeAvailability| active.iter().any(|owners| !roll.has_majority(owners.iter().copied()));
        unavailable.now += u32::from(lacks(&now));
        unavailable.on_the_way += u32::from(lacks(&then) || !then.has_majority(next.owners(partition)));
    }
    unavailable
}

/// How many partitions of a layout lack responsive owners, in any configuration that may be active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuorumCoverage {
    /// Partitions without a majority: operations at `quorum` fail there.
    pub unavailable: u32,
    /// The unavailable partitions that have no responsive owner at all.
    pub deserted: u32,
    /// Partitions that would lose their majority if one more owner failed.
    pub bare: u32,
}

/// Counts the partitions of the newest layout that lack owners while the silent nodes do not answer.
pub fn coverage<'a>(
    past: impl Into<RingHistory<'a>>,
    proven: &RebalanceProgress,
    is_silent: impl Fn(&Member) -> bool,
) -> QuorumCoverage {
    let past = past.into();
    let layout = past.newest();
    let roll = NodeAvailability::new(layout, is_silent);
    let mut coverage = QuorumCoverage::default();
    for partition in 0..layout.partitions() {
        let (mut spare, mut is_deserted) = (usize::MAX, false);
        for owners in past.configurations(partition, past.oldest(partition, proven)).flatten() {
            let (answering, needed) = roll.count(owners.into_iter());
            if needed == 0 {
                // All of them were force-removed: no quorum waits for them.
                continue;
            }
            is_deserted |= answering == 0;
            spare = spare.min((answering + 1).saturating_sub(needed));
        }
        coverage.unavailable += u32::from(spare == 0);
        coverage.deserted += u32::from(is_deserted);
        coverage.bare += u32::from(spare == 1);
    }
    coverage
}

/// The nodes that belong to a configuration that may be active; `None` where layouts are missing to know them.
pub fn active_owners<'a>(past: impl Into<RingHistory<'a>>, proven: &RebalanceProgress) -> Option<BTreeSet<NodeIndex>> {
    past.into().owners(proven)
}

/// Whether each node can answer for a quorum, by node index.
struct NodeAvailability(Vec<Availability>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Availability {
    Answers,
    Silent,
    /// Force-removed or gone: no quorum waits for it.
    Lost,
}

impl NodeAvailability {
    fn new(layout: &Layout, is_silent: impl Fn(&Member) -> bool) -> Self {
        let availability = |member: &Member| match member.state {
            MemberState::Active | MemberState::Leaving if is_silent(member) => Availability::Silent,
            MemberState::Active | MemberState::Leaving => Availability::Answers,
            MemberState::Lost | MemberState::Gone => Availability::Lost,
        };
        Self(layout.members.iter().map(availability).collect())
    }

    fn is_anyone_silent(&self) -> bool {
        self.0.contains(&Availability::Silent)
    }

    fn has_majority(&self, owners: impl Iterator<Item = NodeIndex>) -> bool {
        let (answering, needed) = self.count(owners);
        answering >= needed
    }

    /// How many of these owners answer, and how many a majority needs.
    fn count(&self, owners: impl Iterator<Item = NodeIndex>) -> (usize, usize) {
        let (mut answering, mut silent, mut lost) = (0, 0, 0);
        for owner in owners {
            // A node beyond the end of the list is gone.
            match self.0.get(usize::from(owner.0)).copied().unwrap_or(Availability::Lost) {
                Availability::Answers => answering += 1,
                Availability::Silent => silent += 1,
                Availability::Lost => lost += 1,
            }
        }
        (answering, majority(answering + silent, lost))
    }
}
