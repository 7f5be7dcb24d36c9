//! Converts between the generated Cap'n Proto types and the types of the `dynamo` crate, in both directions.
//!
//! All input is untrusted: the limits defined here bound the CPU time and memory of decoding, and an invalid message
//! yields a [`Failure`] that names the field, the limit and the value received. No input causes a panic. Interpreting
//! an operation is left to the coordinator.
//!
//! A batch is copied once: all keys, values and contexts go into one buffer, and every decoded operation holds slices
//! of it. So a batch of 1,024 gets needs only a few allocations, and its memory is freed with the last slice.

mod admin;
mod ballot;
mod batch_buffer;
mod changes;
mod failure;
mod feed;
mod header;
mod hello;
mod json;
mod layout;
mod list;
mod mapping;
mod moves;
mod operation;
mod peer;
mod query;
mod reap;
mod records;
mod reply;
mod ring;
mod status;
mod trace;
mod transaction;
mod tree;
mod upgrade;

use std::fmt::Display;

use bytes::Bytes;
use dynamo::operation::{ErrorCode, Failure};

pub use admin::{
    ABSENT_SETS_MAX, ClientsRequest, ClusterOverview, CommitRequest, CommitResult, ConnectedClient, HOT_KEYS_MAX,
    HintBacklog, HistoryEntry, HotKey, HotKeys, INSPECT_BYTES_MAX, InspectedRecord, Inspection, LoadRange,
    NodeOverview, OverviewRequest, PlanNode, PlanReport, REAP_KEYS_MAX, ReapCheck, ReapManyRequest, RepairRun,
    RepairStatus, RepairTask, SetBucket, StageRequest, StagedPlan, TRANSFERS_MAX, TokenEntry, Transfer, Transfers,
    UserEntry, Users, UsersRequest,
};
pub use ballot::{BALLOT_LAYOUT_BYTES_MAX, BallotRequest, decode_ballot_answer, encode_ballot_answer};
pub use changes::{
    CHANGES_BYTES_MAX, CHANGES_WAIT_MS_MAX, ChangesPage, ChangesRequest, StoredChange, decode_changes_page,
    encode_changes_page,
};
pub use failure::{decode_failure, decode_optional_failure, encode_failure, error_code};
pub use feed::{decode_feed_page, decode_feed_request, encode_feed_page, encode_feed_request};
pub use header::{ReplyHeader, RequestHeader};
pub use hello::{HelloReply, HelloRequest, NodeLimits, PeerIntroduction, Role, decode_positions};
pub use json::{JsonMethod, decode_json_request};
pub use layout::{
    LAYOUT_PIECE_BYTES, LayoutPiece, LayoutRequest, STAGED_BYTES_MAX, StageReply, decode_stage, encode_stage,
};
pub use list::{decode_list_query, decode_owner_list, encode_list_query, encode_owner_list};
pub use mapping::{LIST_MAX, Mapped, read_call, read_reply, read_request, write_call, write_reply, write_request};
pub use moves::{
    MOVE_BYTES_MAX, MOVE_QUESTIONS_MAX, decode_move_answers, decode_move_questions, encode_move_answers,
    encode_move_questions, move_answer_bytes,
};
pub use operation::{
    decode_delete, decode_get, decode_operations, decode_put, encode_attempts, encode_operation, encode_operations,
    operation_bytes,
};
pub use peer::{
    decode_peer_operations, decode_peer_results, encode_peer_operations, encode_peer_results, peer_operation_bytes,
};
pub use query::{decode_index_answer, decode_index_query, encode_index_answer, encode_index_query};
pub use records::{
    ExportPage, ExportRequest, ExportedRecord, ImportRequest, RECORDS_MAX, RecordId, decode_store_keys,
    encode_store_keys,
};
pub use reply::{decode_replies, decode_reply, encode_replies, encode_reply, found_bytes, refusal};
pub use ring::{PartialLayout, decode_delta, encode_delta, encode_ring, read_delta, write_delta};
pub use status::{
    COUNTER_CLUSTER, Counter, PeerCount, PeerStatus, SCAN_LIMIT_MAX, Scan, ScanKey, ScanPage, Status, Warning,
    decode_scan, decode_scan_page, encode_scan, encode_scan_page,
};
pub use trace::TraceContext;
pub use tree::{
    TREE_KEYS_MAX, TREE_QUESTIONS_MAX, TreeQuestions, decode_tree_answers, decode_tree_questions, encode_tree_answers,
    encode_tree_questions,
};
pub use upgrade::{SETTINGS_BYTES_MAX, SettingsReply, SettingsRequest};

/// Maximum number of operations per batch. Beyond a thousand, a larger batch adds latency without lowering the cost per
/// operation.
pub const BATCH_OPERATIONS_MAX: usize = 1024;

/// Maximum total size of the keys, values, contexts and bucket names in a batch of several operations. It keeps frames
/// small, so that they do not delay the frames behind them. A single operation may be as large as its own limits allow.
pub const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum size of a causal context: 256 entries of 16 bytes, 128 hashes of 8 bytes and the checksum, plus space for
/// extensions.
pub const CONTEXT_BYTES_MAX: usize = 8 * 1024;

/// Maximum number of bytes kept of a received message, name or address.
pub const TEXT_BYTES_MAX: usize = 1024;

fn malformed(field: &'static str, problem: impl Display) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, format!("{field}: malformed ({problem}); nothing was done"))
}

fn invalid(field: &'static str, problem: impl Display) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, format!("{field}: {problem}; nothing was done"))
}

fn check_limit(field: &'static str, limit: usize, got: usize, unit: &'static str) -> Result<(), Failure> {
    if got > limit { Err(too_large(field, limit, got, unit)) } else { Ok(()) }
}

fn too_large(field: &'static str, limit: usize, got: usize, unit: &'static str) -> Failure {
    Failure::new(
        ErrorCode::TooLarge,
        format!("{field}: {got} {unit}, but at most {limit} are allowed; nothing was done"),
    )
}

/// Exactly 16 bytes, as a big-endian number.
fn decode_u128(field: &'static str, data: capnp::Result<&[u8]>) -> Result<u128, Failure> {
    decode_fixed(field, data).map(u128::from_be_bytes)
}

/// Exactly `LENGTH` bytes.
fn decode_fixed<const LENGTH: usize>(field: &'static str, data: capnp::Result<&[u8]>) -> Result<[u8; LENGTH], Failure> {
    let data = data.map_err(|error| malformed(field, error))?;
    data.try_into().map_err(|_| invalid(field, format_args!("{} bytes instead of {LENGTH}", data.len())))
}

/// Decodes human-readable text: replaces invalid UTF-8, and truncates text that is too long.
fn lenient_text(text: capnp::Result<capnp::text::Reader<'_>>) -> String {
    match text {
        Ok(text) => String::from_utf8_lossy(&text.as_bytes()[..text.len().min(TEXT_BYTES_MAX)]).into_owned(),
        Err(_) => String::new(),
    }
}

/// Text that identifies something: it must be UTF-8 and short.
fn strict_text(field: &'static str, text: capnp::Result<capnp::text::Reader<'_>>) -> Result<String, Failure> {
    let text = text.map_err(|error| malformed(field, error))?;
    check_limit(field, TEXT_BYTES_MAX, text.len(), "bytes")?;
    text.to_string().map_err(|error| malformed(field, error))
}

/// Data of limited length, copied.
fn bounded_data(field: &'static str, data: capnp::Result<&[u8]>, bytes_max: usize) -> Result<Bytes, Failure> {
    let data = data.map_err(|error| malformed(field, error))?;
    check_limit(field, bytes_max, data.len(), "bytes")?;
    Ok(Bytes::copy_from_slice(data))
}

/// The length of a list to write. Cap'n Proto counts in 32 bits, and all lists here are much shorter.
pub fn list_length(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}
