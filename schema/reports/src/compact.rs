//! The JSON requests and reports of the `Admin.compact` RPC, with which an operator shrinks a node's data files and
//! polls the progress.

use serde::{Deserialize, Serialize};

/// Both requests are answered at once, by a [`CompactReport`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum CompactRequest {
    /// Starts to compact all data files, unless that is in progress.
    Start,
    Status,
}

/// The progress or the result of the latest request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CompactReport {
    /// The id of the compaction. It changes with every request that starts one, and when the node restarts.
    pub id: u64,
    pub is_running: bool,
    pub copied_bytes: u64,
    /// The estimated number of bytes to copy.
    pub total_bytes: u64,
    pub freed_bytes: u64,
    /// Why files were not compacted, one message for each.
    pub errors: Vec<String>,
}
