//! Validates a layout. Every layout is checked wherever it arrives: by the planner after planning, by an acceptor
//! before it votes, by a node that reads it from disk, and by a client that receives it.
//!
//! The check decides only whether a layout is *safe* to use. The planner's summary reports how well balanced it is.

use alloc::{
    string::{String, ToString},
    vec::Vec,
};

use super::{
    BUCKETS_MAX, Layout, Member, MemberState, NODES_MAX, NodeIndex, PARTITION_BITS_MAX, REPLICAS_MAX, SLOT_EMPTY,
    zones::Zones,
};
use crate::ident::{NodeId, is_bucket_name};

/// The maximum length of a node or zone name in bytes: enough for a host name label or a short path. Names are printed
/// in tables.
pub const NAME_BYTES_MAX: usize = 64;

/// The maximum number of addresses of a node: a few networks, each with a few protocols.
pub const ADDRESSES_MAX: usize = 8;

/// The maximum length of an address in bytes: a DNS name of 253, brackets or a final dot, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 261;

/// From this many nodes on, a layout may have seven acceptors instead of five. Losing three nodes at once is then no
/// longer unlikely, and two more votes cost little compared with the data that a ring change moves.
pub const NODES_FOR_SEVEN_ACCEPTORS: usize = 1000;

/// The maximum number of acceptors of any layout.
pub const ACCEPTORS_MAX: usize = 7;

/// The start of every [`LayoutError`] message.
const UNUSABLE: &str = "the layout must not be used";

/// A validation rule that a layout violates. Nothing was changed; the layout must not be used, and has to be planned
/// again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    #[error("{UNUSABLE}: its epoch is 0, but epochs start at 1")]
    EpochZero,
    #[error("{UNUSABLE}: it has {0} partition bits, at most {PARTITION_BITS_MAX} are allowed")]
    PartitionBits(u8),
    #[error("{UNUSABLE}: N is {0}, but must be 1 to {REPLICAS_MAX}")]
    Replicas(u8),
    #[error("{UNUSABLE}: it has {0} nodes, at most {NODES_MAX} are allowed")]
    TooManyNodes(usize),
    /// No node can own a partition: there is none, or all are leaving.
    #[error("{UNUSABLE}: no node is active, so no partition can have an owner")]
    NoActiveNode,
    #[error("{UNUSABLE}: node name {0:?} is not 1 to {NAME_BYTES_MAX} printable characters without spaces")]
    NodeName(String),
    #[error("{UNUSABLE}: zone name {0:?} is not 1 to {NAME_BYTES_MAX} printable characters without spaces")]
    ZoneName(String),
    #[error("{UNUSABLE}: two nodes are named {0:?}")]
    DuplicateName(String),
    #[error("{UNUSABLE}: node {0} is listed twice")]
    DuplicateId(NodeId),
    #[error("{UNUSABLE}: node {0:?} has weight 0; mark it as leaving instead")]
    WeightZero(String),
    #[error(
        "{UNUSABLE}: node {0:?} has an address that is not host:port of at most {ADDRESS_BYTES_MAX} bytes, or more \
         than {ADDRESSES_MAX} addresses"
    )]
    Address(String),
    /// The number of acceptors is even, zero or too large for the number of active nodes.
    #[error("{UNUSABLE}: it has {0} acceptors, but needs an odd number that fits the number of active nodes")]
    AcceptorCount(usize),
    #[error("{UNUSABLE}: acceptor {} is not an active node, or is listed twice", .0.0)]
    InvalidAcceptor(NodeIndex),
    #[error("{UNUSABLE}: it has {0} buckets, at most {BUCKETS_MAX} are allowed")]
    TooManyBuckets(usize),
    #[error("{UNUSABLE}: bucket name {0:?} is not 1 to 64 characters from [A-Za-z0-9._-]")]
    BucketName(String),
    #[error("{UNUSABLE}: bucket {0:?} has r or w above N")]
    BucketQuorum(String),
    /// There are not exactly N slots for each partition.
    #[error("{UNUSABLE}: it has {found} slots instead of {expected}")]
    SlotCount {
        /// The number of partitions times N.
        expected: usize,
        found: usize,
    },
    /// A partition has fewer owners than the active nodes allow, or an owner after an empty slot.
    #[error("{UNUSABLE}: partition {0} has too few or too many owners")]
    Owners(u32),
    #[error("{UNUSABLE}: an owner of partition {0} does not exist")]
    UnknownOwner(u32),
    #[error("{UNUSABLE}: an owner of partition {0} is leaving")]
    LeavingOwner(u32),
    #[error("{UNUSABLE}: partition {0} has the same owner twice")]
    OwnerTwice(u32),
    #[error("{UNUSABLE}: partition {0} has more owners in one zone than necessary")]
    ZoneCrowded(u32),
    /// The spans (the epochs since which partitions have had their owners) contradict each other or the layout's epoch.
    #[error("{UNUSABLE}: its partition ownership epochs are inconsistent")]
    Spans,
}

impl Layout {
    /// Checks every rule; the first one that is broken is the error. Costs a few milliseconds for 10,000 nodes.
    pub fn check(&self) -> Result<(), LayoutError> {
        self.check_frame()?;
        self.check_members()?;
        self.check_acceptors()?;
        self.check_buckets()?;
        if !self.spans.check(self.partitions(), self.epoch) {
            return Err(LayoutError::Spans);
        }
        self.check_slots()
    }

    /// Checks the numbers that the other checks rely on.
    pub(crate) fn check_frame(&self) -> Result<(), LayoutError> {
        if self.epoch == 0 {
            return Err(LayoutError::EpochZero);
        }
        if self.partition_bits > PARTITION_BITS_MAX {
            return Err(LayoutError::PartitionBits(self.partition_bits));
        }
        if !(1..=REPLICAS_MAX).contains(&self.replicas) {
            return Err(LayoutError::Replicas(self.replicas));
        }
        Ok(())
    }

    pub(crate) fn check_members(&self) -> Result<(), LayoutError> {
        if self.members.len() > NODES_MAX {
            return Err(LayoutError::TooManyNodes(self.members.len()));
        }
        if self.active_members() == 0 {
            return Err(LayoutError::NoActiveNode);
        }
        self.members.iter().try_for_each(check_member)?;
        let present = self.members.iter().filter(|member| member.state != MemberState::Gone);
        let mut names: Vec<&str> = present.map(|member| member.name.as_str()).collect();
        if let Some(name) = first_twice(&mut names) {
            return Err(LayoutError::DuplicateName(name.to_string()));
        }
        let mut ids: Vec<NodeId> = self.members.iter().map(|member| member.id).collect();
        first_twice(&mut ids).map_or(Ok(()), |id| Err(LayoutError::DuplicateId(id)))
    }

    pub(crate) fn check_buckets(&self) -> Result<(), LayoutError> {
        if self.buckets.len() > BUCKETS_MAX {
            return Err(LayoutError::TooManyBuckets(self.buckets.len()));
        }
        self.buckets.iter().try_for_each(|(name, properties)| {
            if !is_bucket_name(name.as_bytes()) {
                Err(LayoutError::BucketName(name.clone()))
            } else if properties.r > self.replicas || properties.w > self.replicas {
                Err(LayoutError::BucketQuorum(name.clone()))
            } else {
                Ok(())
            }
        })
    }

    fn check_acceptors(&self) -> Result<(), LayoutError> {
        let count = self.electors.len();
        if count.is_multiple_of(2) || count > acceptors_max(self.active_members()) {
            return Err(LayoutError::AcceptorCount(count));
        }
        for (position, &acceptor) in self.electors.iter().enumerate() {
            let active = self.member(acceptor).is_some_and(|member| member.state == MemberState::Active);
            if !active || self.electors[..position].contains(&acceptor) {
                return Err(LayoutError::InvalidAcceptor(acceptor));
            }
        }
        Ok(())
    }

    fn check_slots(&self) -> Result<(), LayoutError> {
        let expected = self.partitions() as usize * usize::from(self.replicas);
        if self.slots.len() != expected {
            return Err(LayoutError::SlotCount { expected, found: self.slots.len() });
        }
        let zones = Zones::new(&self.members);
        let mut rows = (0..).zip(self.slots.chunks_exact(usize::from(self.replicas)));
        rows.try_for_each(|(partition, slots)| {
            let is_moving = !self.spans.of(partition).is_stable();
            self.check_partition(partition, slots, &zones, is_moving)
        })
    }

    /// Checks the owners of one partition. `is_moving` if older configurations of it may be active.
    pub(crate) fn check_partition(
        &self,
        partition: u32,
        slots: &[u16],
        zones: &Zones,
        is_moving: bool,
    ) -> Result<(), LayoutError> {
        let is_lost = |slot: &u16| {
            *slot != SLOT_EMPTY && self.member(NodeIndex(*slot)).is_some_and(|member| member.state == MemberState::Lost)
        };
        // A partition that has been moved too often to be moved again keeps its force-removed owners until it can be.
        // No quorum counts them, so neither the number of the others nor their zones are checked.
        let is_bereft = is_moving && slots.iter().any(is_lost);
        let expected = if is_bereft {
            slots.iter().position(|slot| *slot == SLOT_EMPTY).unwrap_or(slots.len())
        } else {
            zones.owners(self.replicas)
        };
        let (filled, empty) = slots.split_at(expected);
        if filled.contains(&SLOT_EMPTY) || empty.iter().any(|&slot| slot != SLOT_EMPTY) {
            return Err(LayoutError::Owners(partition));
        }
        for (position, &slot) in filled.iter().enumerate() {
            match self.member(NodeIndex(slot)).map(|member| member.state) {
                None => return Err(LayoutError::UnknownOwner(partition)),
                Some(MemberState::Lost) if is_bereft => {}
                Some(MemberState::Leaving | MemberState::Lost | MemberState::Gone) => {
                    return Err(LayoutError::LeavingOwner(partition));
                }
                Some(MemberState::Active) => {}
            }
            if filled[..position].contains(&slot) {
                return Err(LayoutError::OwnerTwice(partition));
            }
        }
        let zone = |slot: &u16| zones.of_member[usize::from(*slot)];
        let crowd = |slot: &u16| filled.iter().filter(|other| zone(other) == zone(slot)).count();
        let limit = zones.limit(self.replicas);
        match filled.iter().any(|slot| crowd(slot) > limit) {
            true if !is_bereft => Err(LayoutError::ZoneCrowded(partition)),
            _ if filled.iter().all(is_lost) => Err(LayoutError::LeavingOwner(partition)),
            true | false => Ok(()),
        }
    }

    fn active_members(&self) -> usize {
        self.members.iter().filter(|member| member.state == MemberState::Active).count()
    }
}

/// How many acceptors a layout may have: the largest odd number up to five, or seven in a large cluster, that there are
/// active nodes for. An odd number, because one more would add a node to wait for and none that may fail.
pub fn acceptors_max(active_nodes: usize) -> usize {
    let most = if active_nodes >= NODES_FOR_SEVEN_ACCEPTORS { ACCEPTORS_MAX } else { 5 };
    most.min(active_nodes.saturating_sub(1) | 1)
}

pub(crate) fn check_member(member: &Member) -> Result<(), LayoutError> {
    if !is_plain(&member.name, NAME_BYTES_MAX) {
        return Err(LayoutError::NodeName(member.name.clone()));
    }
    if !is_plain(&member.zone, NAME_BYTES_MAX) {
        return Err(LayoutError::ZoneName(member.zone.clone()));
    }
    if member.weight == 0 {
        return Err(LayoutError::WeightZero(member.name.clone()));
    }
    if member.addresses.len() > ADDRESSES_MAX || !member.addresses.iter().all(|address| is_address(address)) {
        return Err(LayoutError::Address(member.name.clone()));
    }
    Ok(())
}

/// Whether `name` is 1 to `bytes_max` printable ASCII characters without spaces: names are used in tables, logs and
/// shells.
fn is_plain(name: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic())
}

fn is_address(address: &str) -> bool {
    let port = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok();
    is_plain(address, ADDRESS_BYTES_MAX) && address.rsplit_once(':').is_some_and(port)
}

/// The smallest value that `values` has more than once.
fn first_twice<T: Ord + Copy>(values: &mut [T]) -> Option<T> {
    values.sort_unstable();
    values.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0])
}
