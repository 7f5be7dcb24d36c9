//! The `Admin` messages that commit a planned ring change and list the committed ones.

use serde::Serialize;

use super::SENTENCES_MAX;
use crate::convert::mapping::{AtMost, Converted, hexadecimal, map_fields, null_if_default};

/// A plan to commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitRequest {
    /// The epoch (version number) of the planned ring layout.
    pub epoch: u64,
    /// The hash of the planned layout.
    pub plan: [u8; 16],
    /// Commit even if partitions lose the majority of their replicas.
    pub accept_loss: bool,
    /// Commit although a majority of the acceptors was destroyed. If they still run, this splits the ring.
    pub without_acceptors: bool,
}

/// The result of a commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CommitResult {
    /// The epoch of the decided layout.
    pub epoch: u64,
    /// The hash of the decided layout.
    #[serde(serialize_with = "hexadecimal")]
    pub hash: [u8; 16],
    /// Another change was decided first, and the requested one was not applied.
    #[serde(rename = "conflict")]
    pub is_conflict: bool,
    /// What the decided layout changed, in words.
    pub changes: Vec<String>,
}

/// A decided layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct HistoryEntry {
    pub epoch: u64,
    #[serde(serialize_with = "hexadecimal")]
    pub hash: [u8; 16],
    /// When the node received it, in milliseconds since 1970; `None` if that is unknown.
    pub learned_ms: Option<u64>,
    /// The number of nodes that have not left.
    pub nodes: u32,
    /// There are 2^`partition_bits` partitions.
    pub partition_bits: u8,
    /// The number of replicas, N.
    pub replicas: u8,
    pub changes: Vec<String>,
    /// Partitions whose owners changed.
    pub changed_partitions: u32,
    /// The user who committed it; empty if that is unknown.
    #[serde(serialize_with = "null_if_default")]
    pub author: String,
}

map_fields! { CommitRequest: epoch, plan, accept_loss, without_acceptors }
map_fields! { CommitResult: epoch, hash, is_conflict = "conflict", changes = AtMost("changes", SENTENCES_MAX) }
map_fields! {
    HistoryEntry: epoch, hash, nodes, partition_bits, replicas, changed_partitions, author,
    learned_ms = Converted("learnedMs", |ms: u64| (ms > 0).then_some(ms), |ms| ms.unwrap_or(0)),
    changes = AtMost("changes", SENTENCES_MAX),
}
