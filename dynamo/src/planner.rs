//! The planner: computes the next layout (the assignment of partitions to nodes) from the current one and the desired
//! members (paper, sections 4.2, 4.9 and 6.2).
//!
//! It is a pure function. Any node may run it, and the others validate the result instead of planning again. It assigns
//! *slots*, each of which is one replica of one partition, on two levels. First it chooses the zones that hold a
//! partition, never putting two replicas in one zone if there are at least N zones. Then it chooses a node within each
//! zone. Both levels divide the slots by weight, and move only what is necessary.
//!
//! The planner only decides where data belongs. The Paxos acceptors decide whether its layout becomes the next one, and
//! rebalancing moves the data.

mod apportion;
mod bins;
mod chain;
mod change;
mod concurrent_moves;
mod draft;
mod first_owners;
mod history;
pub mod limits;
mod members;
mod occupants;
mod placement;
mod quorum_coverage;
mod summary;

use alloc::{collections::BTreeMap, string::String, vec, vec::Vec};

pub use change::{plan_change, plan_hash, plan_staged};
pub use first_owners::FirstOwners;
pub use history::RingHistory;
pub use quorum_coverage::{QuorumCoverage, UnavailablePartitions, active_owners, coverage, unavailable};
pub use summary::{Balance, NodeSummary, Summary};

use crate::{
    ident::NodeId,
    layout::{
        BucketProperties, Layout, Member, NodeIndex, PARTITION_BITS_MAX,
        check::{LayoutError, acceptors_max},
        spans::Spans,
        zones::{ZONE_NONE, Zones},
    },
    rebalance_progress::RebalanceProgress,
    staging::StagingError,
};
use draft::{Draft, Targets};
use members::InheritedSlots;
use summary::QuorumLoss;

/// The fewest partition bits that the planner chooses: 256 partitions divide evenly among the first handful of nodes.
pub const PARTITION_BITS_MIN_CHOSEN: u8 = 8;

/// The minimum number of slots of an average node, so that rounding to whole slots costs little balance: 1.3 %, and
/// somewhat more in a zone that holds less than its weight. With four times as many partitions at each step, this gives
/// 2^8 for 5 nodes, 2^10 for 10, 2^12 for 100, 2^16 for 1,000 and 2^18 for 10,000. Splitting partitions moves no data,
/// but every client has to fetch the larger layout, so the steps are large and rare.
pub const SLOTS_PER_NODE_MIN: u64 = 78;

/// The largest store whose partitions are split without an operator's request. A split stalls writes on all nodes at
/// once while each reads its store, which takes about ten seconds at this size and 100 MB/s.
pub const AUTO_SPLIT_BYTES_MAX: u64 = 1 << 30;

/// The desired state of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    /// The cluster ID, which must match the old layout's, if there is one.
    pub cluster: u128,
    /// The nodes. One that is in the old layout and not here is [leaving](crate::layout::MemberState::Leaving) in the
    /// next.
    pub members: Vec<Member>,
    /// Maps each replaced node to the joining node that inherits exactly its partitions, as far as weight and zone
    /// allow.
    pub replacements: BTreeMap<NodeId, NodeId>,
    /// N: replicas of each partition.
    pub replicas: u8,
    /// Sets the number of partitions to 2^`partition_bits`, which must not be fewer than now. With `None`, it depends
    /// on the number of nodes.
    pub partition_bits: Option<u8>,
    /// Properties by bucket name.
    pub buckets: BTreeMap<String, BucketProperties>,
    /// The partitions that are confirmed to be stable under the old layout. This must never be a guess: once a layout
    /// marks a configuration as retired, no node reads from its owners.
    pub progress: RebalanceProgress,
}

impl Desired {
    /// These nodes in cluster 1, with three replicas and no moving partitions. Tests override the fields that they
    /// need.
    pub fn of(members: Vec<Member>) -> Self {
        Self {
            cluster: 1,
            members,
            replacements: BTreeMap::new(),
            replicas: 3,
            partition_bits: None,
            buckets: BTreeMap::new(),
            progress: RebalanceProgress::Complete,
        }
    }
}

/// A layout that is ready to be proposed, and what it would do.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The next layout; it has passed [`Layout::check`].
    pub layout: Layout,
    pub summary: Summary,
}

/// Plans the layout that follows `old`, or a first one. The same input gives the same plan everywhere; without a change
/// it moves nothing. Takes milliseconds for a few nodes and about a second for 10,000.
pub fn plan(old: Option<&Layout>, desired: &Desired) -> Result<Plan, PlanError> {
    plan_after(old.map(RingHistory::from), desired)
}

/// The same, given the newest layout and, where partitions still move, those before it.
pub fn plan_after(past: Option<RingHistory<'_>>, desired: &Desired) -> Result<Plan, PlanError> {
    let old = past.map(|past| past.newest());
    if let Some(old) = old {
        check_succession(old, desired)?;
    }
    let mut layout = frame(past.as_ref(), desired)?;
    let zones = Zones::new(&layout.members);
    layout.partition_bits =
        desired.partition_bits.unwrap_or_else(|| choose_partition_bits(old, &zones, desired.replicas));
    let is_moving = |past: &RingHistory<'_>| !desired.progress.are_stable(past.newest());
    let former = past.filter(is_moving).and_then(|past| past.returns_to(&layout));
    let inherited = InheritedSlots::new(old, former, &layout, &desired.replacements);
    let targets = Targets::new(&layout, &zones, &inherited.held(layout.members.len()));
    layout.electors = choose_acceptors(&layout, &zones, &inherited);
    // Where nothing changed that decides which node owns what, nothing moves, even if finer partitions would allow a
    // finer balance.
    layout.slots = inherited
        .carried_over(&layout)
        .unwrap_or_else(|| Draft::new(&layout, &zones, &targets, &inherited).settle(&inherited));
    if let Some(past) = past {
        concurrent_moves::keep(&past, desired, &zones, &mut layout)?;
    }
    if old.is_some_and(Layout::shares_first_owners) {
        layout.share_first_owners();
    }
    let spans = |old| layout.spans_after(old, |partition| desired.progress.is_stable(partition));
    layout.spans = old.map_or_else(|| Spans::stable(layout.epoch), spans);
    layout.check().map_err(PlanError::Desired)?;
    let bereft = past.map_or_else(QuorumLoss::default, |past| QuorumLoss::new(&past, &desired.progress, &layout));
    let summary = Summary::new(&layout, &targets, &inherited, &bereft, old.is_none());
    Ok(Plan { layout, summary })
}

/// The partition bits that a layout's number of nodes calls for, never fewer than it has.
pub fn recommended_partition_bits(layout: &Layout) -> u8 {
    choose_partition_bits(Some(layout), &Zones::new(&layout.members), layout.replicas)
}

fn check_succession(old: &Layout, desired: &Desired) -> Result<(), PlanError> {
    old.check().map_err(PlanError::OldLayout)?;
    if old.cluster != desired.cluster {
        return Err(PlanError::OtherCluster { old: old.cluster, desired: desired.cluster });
    }
    match desired.partition_bits {
        Some(desired) if desired < old.partition_bits => {
            Err(PlanError::PartitionBits { old: old.partition_bits, desired })
        }
        Some(_) | None => Ok(()),
    }
}

/// The next layout without slots and acceptors; everything else has been checked.
fn frame(past: Option<&RingHistory<'_>>, desired: &Desired) -> Result<Layout, PlanError> {
    let old = past.map(RingHistory::newest);
    let layout = Layout {
        cluster: desired.cluster,
        generation: old.map_or(0, |old| old.generation),
        epoch: old.map_or(Some(1), |old| old.epoch.checked_add(1)).ok_or(PlanError::LastEpoch)?,
        parent_hash: old.map_or([0; 16], Layout::hash),
        electors: Vec::new(),
        members: desired.members.clone(),
        partition_bits: desired.partition_bits.unwrap_or_default(),
        replicas: desired.replicas,
        slots: Vec::new(),
        buckets: desired.buckets.clone(),
        spans: Spans::from_runs([]),
    };
    layout
        .check_frame()
        .and_then(|()| layout.check_members())
        .and_then(|()| layout.check_buckets())
        .map_err(PlanError::Desired)?;
    Ok(Layout { members: members::arrange(past, desired), ..layout })
}

/// How many partition bits a cluster of this size gets, never fewer than it has; see [`SLOTS_PER_NODE_MIN`].
fn choose_partition_bits(old: Option<&Layout>, zones: &Zones, replicas: u8) -> u8 {
    let slots_wanted = SLOTS_PER_NODE_MIN * zones.active() as u64;
    let mut bits = old.map_or(PARTITION_BITS_MIN_CHOSEN, |old| old.partition_bits);
    while bits < PARTITION_BITS_MAX && (zones.owners(replicas) as u64) << bits < slots_wanted {
        bits = (bits + 2).min(PARTITION_BITS_MAX);
    }
    bits
}

/// The start of every [`PlanError`] message.
const NOT_PLANNED: &str = "nothing was planned";

/// Why there is no plan. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("{NOT_PLANNED}: the current layout is invalid; fetch it again: {0}")]
    OldLayout(LayoutError),
    #[error("{NOT_PLANNED}: the requested layout is not possible: {0}")]
    Desired(LayoutError),
    #[error("{NOT_PLANNED}: the current layout belongs to cluster {old:032x}, not {desired:032x}")]
    OtherCluster { old: u128, desired: u128 },
    #[error(
        "{NOT_PLANNED}: the ring has 2^{old} partitions, which can be split but not merged into 2^{desired}; use \
         {old} or more"
    )]
    PartitionBits { old: u8, desired: u8 },
    /// The staged changes contradict each other or the layout.
    #[error("{NOT_PLANNED}: {0}")]
    Staging(StagingError),
    #[error("{NOT_PLANNED}: no staged change affects the layout; stage a change first")]
    NothingStaged,
    /// A partition that is still moving would have to be moved again, and has too many active configurations already. A
    /// force-removal ([`crate::staging::Change::Lost`]) reduces them, and is always planned.
    #[error(
        "{NOT_PLANNED}: {partitions} partitions, including {partition}, have too many unfinished moves. Wait until \
         `quorate ring transfers` is empty, then plan again. If a move is blocked by a permanently lost node, remove \
         it with `quorate ring stage force-remove NODE`, which is never refused"
    )]
    StillMoving {
        /// One such partition, under the old layout.
        partition: u32,
        partitions: u32,
    },
    #[error("{NOT_PLANNED}: the current layout has reached the maximum epoch")]
    LastEpoch,
    /// The next layout would exceed what one ring supports.
    #[error("{NOT_PLANNED}: {0}")]
    Limit(limits::Limit),
}

/// The acceptors of a layout, ascending: as many as it may have, in as many zones as possible. Acceptors of the layout
/// before come first, then its other members, then new nodes, each by index.
fn choose_acceptors(new: &Layout, zones: &Zones, inherited: &InheritedSlots<'_>) -> Vec<NodeIndex> {
    let seniority = |node: &usize| {
        let was_acceptor = inherited.acceptors().contains(&NodeIndex(*node as u16));
        (!was_acceptor, !inherited.was_member(*node))
    };
    let mut candidates: Vec<usize> =
        (0..new.members.len()).filter(|&node| zones.of_member[node] != ZONE_NONE).collect();
    candidates.sort_by_key(seniority);
    let count = acceptors_max(candidates.len());
    let mut in_zone = vec![0_usize; zones.nodes.len()];
    let mut acceptors = Vec::with_capacity(count);
    for most_in_zone in 1..=count {
        for &node in &candidates {
            let zone = usize::from(zones.of_member[node]);
            let acceptor = NodeIndex(node as u16);
            if acceptors.len() < count && in_zone[zone] < most_in_zone && !acceptors.contains(&acceptor) {
                in_zone[zone] += 1;
                acceptors.push(acceptor);
            }
        }
    }
    acceptors.sort_unstable();
    acceptors
}
