//! Validates a ring change before it is staged, and defines the errors of staging and of planning staged changes.

use alloc::{
    borrow::ToOwned,
    string::{String, ToString},
    vec::Vec,
};

use super::Change;
use crate::{
    ident::{NodeId, is_bucket_name},
    layout::{
        Member, MemberState, PARTITION_BITS_MAX, REPLICAS_MAX,
        check::{LayoutError, check_member},
    },
};

/// Why a change can't be staged, or the staged changes can't be planned. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StagingError {
    /// The change is invalid for any layout.
    #[error("the change is not possible and was not staged: {0}")]
    Unsound(LayoutError),
    /// A node that has left or was force-removed can't rejoin: quorums did not include it, so its data may be silently
    /// stale.
    #[error(
        "node {0} was permanently removed and its data is stale; start it with an empty data directory to give it a \
         new identity, or undo its staged change"
    )]
    NodeRemoved(NodeId),
    #[error("two nodes are staged to replace node {old}; undo one of them, or have it join without replacing a node")]
    TwoReplacements { old: NodeId },
    #[error("node {new} is staged to replace node {old} but not to join; stage its join, or undo the replacement")]
    ReplacementMissing { old: NodeId, new: NodeId },
    #[error(
        "node {old} can't be replaced, because it is not a member or is already leaving; have the new node join \
         without replacing it"
    )]
    NothingToReplace { old: NodeId },
    /// The change would alter the conflict rule of a strong bucket.
    #[error(
        "bucket {0} is strong, and a strong bucket cannot be changed to another conflict rule. Undo the change and \
         use another bucket"
    )]
    StrongBucket(String),
}

impl Change {
    pub fn check(&self) -> Result<(), StagingError> {
        let unsound = |error| Err(StagingError::Unsound(error));
        match self {
            Self::Join(member) => check_joining(member).map_err(StagingError::Unsound),
            Self::Reweight { node, weight: 0 } => unsound(LayoutError::WeightZero(node.to_string())),
            Self::Zone { zone, .. } => {
                check_member(&placeholder_member(zone.clone(), Vec::new())).map_err(StagingError::Unsound)
            }
            Self::Addresses { addresses, .. } => {
                check_member(&placeholder_member(ANY_NAME.to_owned(), addresses.clone())).map_err(StagingError::Unsound)
            }
            Self::Bucket { name, .. } if !is_bucket_name(name.as_bytes()) => {
                unsound(LayoutError::BucketName(name.clone()))
            }
            Self::Replicas(replicas) if !(1..=REPLICAS_MAX).contains(replicas) => {
                unsound(LayoutError::Replicas(*replicas))
            }
            Self::PartitionBits(bits) if *bits > PARTITION_BITS_MAX => unsound(LayoutError::PartitionBits(*bits)),
            Self::Leave(_)
            | Self::Replace { .. }
            | Self::Lost(_)
            | Self::Reweight { .. }
            | Self::Bucket { .. }
            | Self::Replicas(_)
            | Self::PartitionBits(_)
            | Self::Undo(_) => Ok(()),
        }
    }
}

/// A valid placeholder for a node name or zone that is not known.
const ANY_NAME: &str = "any";

/// A placeholder member, for validating only some properties.
fn placeholder_member(zone: String, addresses: Vec<String>) -> Member {
    Member { id: NodeId(0), name: ANY_NAME.to_owned(), zone, weight: 1, addresses, state: MemberState::Active }
}

/// Checks a member that joins; zone and weight may be left to the node that it replaces.
fn check_joining(member: &Member) -> Result<(), LayoutError> {
    let zone = if member.zone.is_empty() { ANY_NAME.to_owned() } else { member.zone.clone() };
    check_member(&Member { zone, weight: member.weight.max(1), ..member.clone() })
}
