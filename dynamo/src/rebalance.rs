//! Rebalancing: moves a partition to new owners while it serves requests (paper, sections 4.8 and 4.9). This file
//! chooses a node's next step for a partition, and the submodules execute the steps (`docs/design/membership.md`,
//! "Rebalancing").
//!
//! A *configuration* is a partition's set of owners. During a move, both the old and the new one are active. A new
//! owner first copies the partition ([`copy`]). It then sets a *view fence*, which makes the old owners reject requests
//! that ignore the new configuration, and merges the records of a majority of each old configuration ([`fill`]). It is
//! then complete, or "FULL" in the code. Any node that sees that each new owner is FULL, or belongs to every active
//! configuration, retires the old configurations ([`retire`]). A node that is no longer in any active configuration
//! hands over the data that only it has, and deletes the partition ([`hand_over`]).
//!
//! The next step follows from the ring and from the partition's stored metadata (its *row*) alone ([`step`]). So a
//! crash loses no progress, and there are no special cases: a join, the replacement of a dead node, an abort,
//! overlapping changes and a change of the replication factor all take the same steps.
//! [`maintenance`](crate::maintenance) decides when each step runs.

mod active;
pub mod copy;
pub mod fill;
pub mod hand_over;
pub mod retire;

pub use active::ActiveConfigurations;

use alloc::vec::Vec;

use crate::{
    bug::{Bug, is_on},
    layout::{NodeIndex, View},
    local_partitions::LocalPartitions,
    peer::{MoveAnswer, PartitionStatus},
    replica::{MoveOperation, ReplicaReply, WriteOperation},
    round::{RoundAnswer, RoundRequest},
};

/// A node's next step for a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebalanceStep {
    /// Nothing to do: the node belongs to the only active configuration, has no part in the partition, or was
    /// force-removed.
    Nothing,
    /// A layout must be fetched to know the next step.
    FetchLayout { epoch: u64 },
    /// The node has handed the partition over, but is an owner again, so its row must be recreated.
    RecreateRow,
    /// Copy the partition from an owner.
    Copy(ActiveConfigurations),
    /// Set the view fence on the older configurations, and become FULL.
    Fill(ActiveConfigurations),
    /// Retire the older configurations, if all new owners are ready.
    Retire(ActiveConfigurations),
    /// Hand over the data that only this node may have, and delete the partition.
    HandOver(ActiveConfigurations),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveActivity {
    /// Copying from the given node.
    Copying(Option<NodeIndex>),
    /// Setting the view fence: all owners store the view with the newest configuration.
    ViewFencing,
    /// Merging this peer's records.
    Merging(NodeIndex),
    /// Asking the new owners whether they are FULL.
    Asking,
    /// Notifying all owners that the older configurations are retired.
    Retiring,
    /// Sending this peer the data that only this node may have.
    HandingOver(NodeIndex),
    Deleting,
}

/// Why a step failed or waits. The next attempt may succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveError {
    /// No owner that has the partition answers, or reading from all of them has failed.
    NoSource,
    /// This node's store is full.
    StoreFull,
    /// These owners must receive the data that only this node may have, but their stores are full.
    PeerStoresFull(Vec<NodeIndex>),
    /// This node's row has changed since the step began: the next attempt starts from the new row.
    Changed,
    /// This node's store did not execute a write of the step.
    Refused,
    /// Too few owners of a configuration could be reached, or read completely.
    NoMajority { epoch: u64, missing: Vec<NodeIndex> },
    /// These owners have corrupt records whose data the step needs.
    Unreadable(Vec<NodeIndex>),
    /// These owners are not FULL yet, or did not answer.
    NotFull(Vec<NodeIndex>),
    /// This layout is missing on this node.
    NoLayout(u64),
}

pub fn next_step(holdings: &LocalPartitions, partition: u32) -> RebalanceStep {
    let (Some(me), Some(row)) = (holdings.me(), holdings.row(partition)) else { return RebalanceStep::Nothing };
    if holdings.is_force_removed() {
        return RebalanceStep::Nothing;
    }
    let layout = holdings.layout();
    let span = layout.spans.of(partition);
    let owns = layout.owners(partition).any(|owner| owner == me);
    match (row.is_moved, owns) {
        (true, true) => return RebalanceStep::RecreateRow,
        (true, false) => return RebalanceStep::Nothing,
        (false, _) => {}
    }
    // That the configurations before `oldest` are retired was confirmed before the layout was decided.
    let view = row.view.join(&View { lo: span.oldest, hi: span.since, ..row.view });
    let active = match ActiveConfigurations::new(holdings, view) {
        Ok(active) => active,
        Err(missing) => return RebalanceStep::FetchLayout { epoch: missing.epoch },
    };
    if !owns {
        let is_owner_still = active.includes(me) && !is_on(Bug::EarlyDeletion);
        return if is_owner_still { RebalanceStep::Retire(active) } else { RebalanceStep::HandOver(active) };
    }
    if row.view == view && view.lo == view.hi {
        return RebalanceStep::Nothing;
    }
    if active.is_full(row) || active.was_always_owner(me) {
        return RebalanceStep::Retire(active);
    }
    let has_none = active.oldest().is_some_and(|set| !set.owners.contains(&me));
    // If all former owners were force-removed, there is nothing to copy, and no node to wait for.
    let has_source = active.older().iter().any(|set| set.owners.iter().any(|owner| *owner != me));
    if has_none && has_source && row.copied < u64::MAX {
        RebalanceStep::Copy(active)
    } else {
        RebalanceStep::Fill(active)
    }
}

/// Has this node's own row take a step.
fn write(operation: MoveOperation) -> RoundRequest {
    RoundRequest::LocalWrite { operation: WriteOperation::Move(operation) }
}

/// The state of a node's partition, if the answer has it.
fn status_of(answer: &RoundAnswer) -> Option<PartitionStatus> {
    match answer {
        RoundAnswer::Move(MoveAnswer::Status(status)) | RoundAnswer::Written(ReplicaReply::Moved { status, .. }) => {
            Some(*status)
        }
        _ => None,
    }
}
