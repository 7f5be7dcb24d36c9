//! Encodes and decodes the `Admin` messages that commit a planned ring change and list the committed ones.

use dynamo::operation::Failure;

use super::{
    super::{
        ReplyHeader, check_limit, decode_fixed, decode_optional_failure, encode_failure, lenient_text, list_length,
        malformed,
    },
    lenient_texts, set_texts,
};
use crate::admin_capnp as wire;

/// Maximum number of history entries accepted in a reply: enough for one ring change a day for eleven years.
const HISTORY_MAX: u32 = 4096;

/// A plan to commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitRequest {
    /// The epoch (version number) of the planned ring layout.
    pub epoch: u64,
    /// The hash of the planned layout.
    pub plan: [u8; 16],
    /// Commit even if partitions lose the majority of their replicas.
    pub accept_loss: bool,
}

/// The result of a commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitResult {
    /// The epoch of the decided layout.
    pub epoch: u64,
    /// The hash of the decided layout.
    pub hash: [u8; 16],
    /// Another change was decided first, and the requested one was not applied.
    pub is_conflict: bool,
    /// What the decided layout changed, in words.
    pub changes: Vec<String>,
}

/// A decided layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryEntry {
    pub epoch: u64,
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
    pub author: String,
}

impl CommitRequest {
    pub fn encode(&self, mut wire: wire::commit_request::Builder<'_>) {
        wire.set_epoch(self.epoch);
        wire.set_plan(&self.plan);
        wire.set_accept_loss(self.accept_loss);
    }

    pub fn decode(wire: wire::commit_request::Reader<'_>) -> Result<Self, Failure> {
        Ok(Self {
            epoch: wire.get_epoch(),
            plan: decode_fixed("plan", wire.get_plan())?,
            accept_loss: wire.get_accept_loss(),
        })
    }
}

impl CommitResult {
    /// Writes the result, or the error if there is none, with the header.
    pub fn encode(decision: &Result<Self, Failure>, header: &ReplyHeader, mut wire: wire::commit_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        match decision {
            Ok(decision) => {
                wire.set_epoch(decision.epoch);
                wire.set_hash(&decision.hash);
                wire.set_conflict(decision.is_conflict);
                set_texts(wire.init_changes(list_length(decision.changes.len())), &decision.changes);
            }
            Err(failure) => encode_failure(wire.init_error(), failure),
        }
    }

    pub fn decode(wire: wire::commit_reply::Reader<'_>) -> Result<Self, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        Ok(Self {
            epoch: wire.get_epoch(),
            hash: decode_fixed("hash", wire.get_hash())?,
            is_conflict: wire.get_conflict(),
            changes: lenient_texts("changes", wire.get_changes())?,
        })
    }
}

/// Writes a history, the oldest entry first, or the error if there is none, with the header.
pub fn encode_history(
    history: &Result<Vec<HistoryEntry>, Failure>,
    header: &ReplyHeader,
    mut wire: wire::history_reply::Builder<'_>,
) {
    header.encode(wire.reborrow().init_header());
    let entries = match history {
        Ok(entries) => entries,
        Err(failure) => return encode_failure(wire.init_error(), failure),
    };
    let mut list = wire.init_entries(list_length(entries.len()));
    for (at, entry) in (0..).zip(entries) {
        let mut wire = list.reborrow().get(at);
        wire.set_epoch(entry.epoch);
        wire.set_hash(&entry.hash);
        wire.set_learned_ms(entry.learned_ms.unwrap_or(0));
        wire.set_nodes(entry.nodes);
        wire.set_partition_bits(entry.partition_bits);
        wire.set_replicas(entry.replicas);
        wire.set_changed_partitions(entry.changed_partitions);
        wire.set_author(&entry.author);
        set_texts(wire.init_changes(list_length(entry.changes.len())), &entry.changes);
    }
}

pub fn decode_history(wire: wire::history_reply::Reader<'_>) -> Result<Vec<HistoryEntry>, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    let entries = wire.get_entries().map_err(|error| malformed("entries", error))?;
    check_limit("entries", HISTORY_MAX as usize, entries.len() as usize, "layouts")?;
    let entry = |entry: wire::history_entry::Reader<'_>| {
        Ok(HistoryEntry {
            epoch: entry.get_epoch(),
            hash: decode_fixed("entries.hash", entry.get_hash())?,
            learned_ms: Some(entry.get_learned_ms()).filter(|learned_ms| *learned_ms > 0),
            nodes: entry.get_nodes(),
            partition_bits: entry.get_partition_bits(),
            replicas: entry.get_replicas(),
            changes: lenient_texts("entries.changes", entry.get_changes())?,
            changed_partitions: entry.get_changed_partitions(),
            author: lenient_text(entry.get_author()),
        })
    };
    entries.iter().map(entry).collect()
}
