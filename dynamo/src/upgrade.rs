//! The rules for rolling upgrades. A single *cluster version* determines what nodes may store and send, and a node that
//! does not support it is refused.
//!
//! Each node *supports* the versions up to that of its binary, and its data directory is *prepared* for one of them:
//! binaries that lack this version refuse to open the directory. The cluster version is the lowest that the members are
//! prepared for. It rises as soon as a node has received the versions of all members, and never falls. Starting a newer
//! binary prepares nothing, so a rollback is possible until an operator finalizes the upgrade, which asks every member
//! to prepare. With regions, only finalization raises the version, after it has prepared the members of all rings.
//!
//! This module keeps no state: the version is stored in [`crate::settings`].

#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::fmt;

use crate::bug::{self, Bug};

/// The feature level that all nodes of a cluster support. `docs/guides/upgrading.md` lists the versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion(pub u16);

/// A feature that needs a minimum cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Absolute deadlines for the operations that regions forward: older nodes refuse the message.
    Deadlines,
    /// Idempotency keys of native clients and of strong increments: older nodes refuse the operation, and can't read a
    /// register that has them.
    IdempotencyKeys,
    /// One first owner for partitions with the same owners: older nodes would leave all background work to it.
    SharedFirstOwners,
    /// Sketches in a sync's listings: older nodes ignore them.
    Sketches,
    /// Secondary indexes: older nodes would not maintain them.
    Indexes,
    /// Transactions: older nodes can't read a register with intents.
    Transactions,
}

/// What a node reports about itself: `cluster <= prepared <= supported`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeVersions {
    /// The newest version that its binary supports.
    pub supported: ClusterVersion,
    /// The version that a binary must support to open its data directory. It never decreases.
    pub prepared: ClusterVersion,
    /// The cluster version, as far as the node knows.
    pub cluster: ClusterVersion,
}

/// One durable write of a node that raises its cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaiseStep {
    PrepareDirectory,
    StoreSettings,
}

/// The steps of a finalization. Every region completes one before any region begins the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalizeStep {
    /// Verifies that every member responds and supports the version. Changes nothing.
    Check,
    Prepare,
    Raise,
}

/// Why the cluster can't be raised to a version, with the members that block it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle<Member> {
    /// Their binaries don't support the version.
    TooOld(Vec<Member>),
    /// Their supported version is unknown.
    Absent(Vec<Member>),
    /// They support it, but their directories are not prepared: the upgrade is not finalized.
    Unprepared(Vec<Member>),
}

impl ClusterVersion {
    /// Stands for any version below [`Self::OLDEST`], and for none. A node replaces it before it serves.
    pub const UNSET: Self = Self(1);
    /// Release 0.4.0. The oldest version that a node runs.
    pub const OLDEST: Self = Self(4);
    /// Release 0.5.0: conditional writes outside strong buckets, and absolute deadlines for forwarded writes.
    pub const CONDITIONS: Self = Self(5);
    /// The newest that this program supports.
    pub const NEWEST: Self = Self::CONDITIONS;

    /// Whether a node of a cluster with this version talks to a program that supports versions up to `supported`.
    pub fn admits(self, supported: Self) -> bool {
        supported >= self
    }
}

impl Feature {
    /// The version that brings it.
    pub fn since(self) -> ClusterVersion {
        match self {
            Self::Deadlines
            | Self::IdempotencyKeys
            | Self::SharedFirstOwners
            | Self::Sketches
            | Self::Indexes
            | Self::Transactions => ClusterVersion::CONDITIONS,
        }
    }
}

impl NodeVersions {
    /// Of a node that reports none. No cluster admits it.
    pub const UNSET: Self =
        Self { supported: ClusterVersion::UNSET, prepared: ClusterVersion::UNSET, cluster: ClusterVersion::UNSET };

    /// The version that a peer must be prepared for before this node exchanges data with it. Members are prepared
    /// before the cluster version rises. Other nodes are not asked, and this node may receive data of a version before
    /// it learns of the version.
    pub fn required_of(self, is_member: bool) -> ClusterVersion {
        if is_member { self.cluster } else { self.prepared }
    }

    /// Whether this node may exchange records with a node of another ring. Linked rings differ only during a
    /// finalization, which prepares all of them first.
    pub fn can_replicate_with(self, other: Self, is_linked: bool) -> bool {
        self.cluster == other.cluster || is_linked && self.cluster <= other.prepared && other.cluster <= self.prepared
    }

    /// The writes that raise the node's cluster version, in their order. A crash between them must not leave a node
    /// that uses a version in a directory that an older program opens.
    pub fn steps_to(self, version: ClusterVersion) -> &'static [RaiseStep] {
        match version > self.prepared {
            true if bug::is_on(Bug::EnableBeforeFormat) => &[RaiseStep::StoreSettings, RaiseStep::PrepareDirectory],
            true => &[RaiseStep::PrepareDirectory, RaiseStep::StoreSettings],
            false => &[RaiseStep::StoreSettings],
        }
    }
}

/// The version that all members are prepared for. An item is `None` if that member has not reported its versions.
pub fn agreed(members: impl IntoIterator<Item = Option<NodeVersions>>) -> ClusterVersion {
    let counted = members.into_iter().filter(|member| member.is_some() || !bug::is_on(Bug::FinalizeSkipsAbsentNode));
    let prepared = counted.map(|member| member.map_or(ClusterVersion::OLDEST, |versions| versions.prepared));
    prepared.min().unwrap_or(ClusterVersion::OLDEST)
}

/// What keeps these members from a version; the obstacle that an operator must remove first.
pub fn obstacle<Member: Clone>(
    version: ClusterVersion,
    members: &[(Member, Option<NodeVersions>)],
) -> Option<Obstacle<Member>> {
    let those = |is_one: &dyn Fn(Option<NodeVersions>) -> bool| {
        let found = members.iter().filter(|(_, versions)| is_one(*versions));
        Some(found.map(|(member, _)| member.clone()).collect::<Vec<_>>()).filter(|found| !found.is_empty())
    };
    (those(&|versions| versions.is_some_and(|versions| versions.supported < version)).map(Obstacle::TooOld))
        .or_else(|| those(&|versions| versions.is_none()).map(Obstacle::Absent))
        .or_else(|| those(&|versions| versions.is_some_and(|known| known.prepared < version)).map(Obstacle::Unprepared))
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::SharedFirstOwners => "shared first owners",
            Self::Sketches => "sketches",
            Self::Indexes => "secondary indexes",
            Self::Transactions => "transactions",
            Self::Deadlines => "absolute deadlines",
            Self::IdempotencyKeys => "idempotency keys",
        })
    }
}
