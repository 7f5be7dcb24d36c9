//! The `Admin` messages about a single node: its repair status, and what it stores for a key. The submodules cover the
//! other `Admin` messages, such as ring changes and users. Reports serialize to the JSON that operators see.
//!
//! The names and states of repair tasks are only for display, so an unknown one is shown rather than rejected.

mod access;
mod change;
mod commit;
mod hot_keys;
mod overview;
mod plan;
mod reaping;
mod transfers;

use bytes::Bytes;
use dynamo::{
    ident::{KEY_BYTES_MAX, NodeId, is_stored_name},
    layout::NodeIndex,
    operation::{Address, Failure},
};
use serde::Serialize;

use super::{
    batch_buffer::{BatchBuffer, Span},
    bounded_data, check_limit, decode_u128, invalid, list_length, malformed,
    mapping::{AtMost, Converted, map_fields, map_with},
    strict_text, too_large,
};
use crate::admin_capnp as wire;

pub use access::{ClientsRequest, ConnectedClient, TokenEntry, UserEntry, Users, UsersRequest};
pub use change::{SetBucket, StageRequest};
pub use commit::{CommitRequest, CommitResult, HistoryEntry};
pub use hot_keys::{HOT_KEYS_MAX, HotKey, HotKeys};
pub use overview::{ABSENT_SETS_MAX, ClusterOverview, NodeOverview, OverviewRequest};
pub use plan::{LoadRange, PlanNode, PlanReport, StagedPlan};
pub use reaping::{REAP_KEYS_MAX, ReapCheck, ReapManyRequest};
pub use transfers::{TRANSFERS_MAX, Transfer, Transfers};

/// Maximum number of repair tasks accepted in a reply. A node has four kinds of repair.
const TASKS_MAX: usize = 64;

/// Maximum number of strings accepted in one list of warnings, unreachable nodes or layout changes.
const SENTENCES_MAX: usize = 4096;

/// A fraction of the full speed, which a malformed message may exceed.
const THROTTLE: Converted<f32, f32> = Converted("throttle", |sent| sent.clamp(0.0, 1.0), |throttle| *throttle);

/// Maximum number of hints accepted for one key: one for each owner, in the current ring layout and in earlier ones.
const HINTS_MAX: u32 = 64;

/// Maximum record bytes per reply to `inspect`. This fits into a client frame, which is twice the largest batch.
pub const INSPECT_BYTES_MAX: usize = 2 * super::BATCH_BYTES_MAX;

/// The state of a node's repairs.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct RepairStatus {
    pub tasks: Vec<RepairTask>,
    /// The hints that the node stores for other nodes.
    pub hints: Vec<HintBacklog>,
    /// Number of records that are known to fail verification and have not been rebuilt.
    pub unreadable: u64,
    /// The fraction of its full speed at which background work runs, at most 1.
    pub throttle: f32,
}

/// One kind of repair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RepairTask {
    /// "exchange", "hints", "scrub" or "rebuild".
    pub name: String,
    /// "idle", "running" or "waiting".
    pub state: String,
    /// What has been completed in the current or last run: partitions for "exchange" and "scrub", objects for the
    /// others.
    pub done: u64,
    /// The total of that run.
    pub total: u64,
    /// Objects that were synced or rebuilt since the node started.
    pub repaired: u64,
    /// Failed attempts in the current or last run.
    pub failed: u64,
    /// Milliseconds since the last run ended; `None` if there was none.
    #[serde(rename = "last_ms_ago")]
    pub last_milliseconds_ago: Option<u64>,
}

/// The hints that a node keeps for another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct HintBacklog {
    #[serde(skip)]
    pub target: NodeIndex,
    pub objects: u64,
    pub bytes: u64,
    /// Hints for the node that were refused since this node started.
    pub refused: u64,
}

/// Which repairs to start now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairRun {
    /// Compare every partition with its other owners.
    pub exchange: bool,
    /// Deliver all hints whose owners are reachable.
    pub hints: bool,
    /// Verify every record.
    pub scrub: bool,
    /// Replace each unreadable record with the other owners' copy, or remove it. Acknowledged writes may be lost, so this
    /// is only for records that remain unreadable while every owner is up.
    pub accept_loss: bool,
}

/// What a node has stored under a key, as an owner or as a hint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum InspectedRecord {
    #[default]
    Absent,
    /// An object, encoded as a record.
    Record(Bytes),
    /// A record that can't be verified.
    Corrupt,
}

/// Everything that one node stores for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inspection {
    /// Whether it is an owner of the key.
    pub is_owner: bool,
    /// The record that it stores as an owner.
    pub record: InspectedRecord,
    /// The hints for the key, by the owners they are for.
    pub hints: Vec<(NodeId, InspectedRecord)>,
    /// Operations in flight on the key's partition.
    pub running: u32,
}

map_fields! { RepairStatus: tasks = AtMost("tasks", TASKS_MAX), hints, unreadable, throttle = THROTTLE }
map_fields! {
    RepairTask: name, state, done, total, repaired, failed,
    last_milliseconds_ago =
        Converted("lastMillisecondsAgo", |ago: u64| (ago != u64::MAX).then_some(ago), |ago| ago.unwrap_or(u64::MAX)),
}
map_fields! { HintBacklog: target, objects, bytes, refused }
map_fields! { RepairRun: exchange, hints, scrub, accept_loss }
map_with! { Inspection: wire::inspect_reply::Owned, Self::decode, Self::encode }
map_with! { Address: wire::inspect_request::Owned, decode_address, encode_address }

impl Inspection {
    /// The size of its records; a reply may have at most [`INSPECT_BYTES_MAX`].
    pub fn record_bytes(&self) -> usize {
        self.hints.iter().map(|(_, held)| held).chain([&self.record]).map(InspectedRecord::record_bytes).sum()
    }

    fn encode(&self, mut wire: wire::inspect_reply::Builder<'_>) {
        wire.set_is_owner(self.is_owner);
        wire.set_running(self.running);
        encode_held(wire.reborrow().init_held(), &self.record);
        let mut hints = wire.init_hints(list_length(self.hints.len()));
        for (at, (target, held)) in (0..).zip(&self.hints) {
            let mut entry = hints.reborrow().get(at);
            entry.set_target(&target.0.to_be_bytes());
            encode_held(entry, held);
        }
    }

    /// Even if a malicious reply refers to the same bytes many times, the records together stay within
    /// [`INSPECT_BYTES_MAX`].
    fn decode(wire: wire::inspect_reply::Reader<'_>) -> Result<Self, Failure> {
        let mut gather = BatchBuffer::new(INSPECT_BYTES_MAX, 0);
        let held = wire.get_held().map_err(|error| malformed("held", error))?;
        let held = DraftInspectedRecord::read(&mut gather, "held.record", held)?;
        let list = wire.get_hints().map_err(|error| malformed("hints", error))?;
        check_limit("hints", HINTS_MAX as usize, list.len() as usize, "entries")?;
        let mut hints = Vec::with_capacity(list.len() as usize);
        for hint in list.iter() {
            let target = NodeId(decode_u128("hints.target", hint.get_target())?);
            hints.push((target, DraftInspectedRecord::read(&mut gather, "hints.record", hint)?));
        }
        let bytes = gather.finish();
        let finish = |draft| match draft {
            DraftInspectedRecord::Absent => InspectedRecord::Absent,
            DraftInspectedRecord::Corrupt => InspectedRecord::Corrupt,
            DraftInspectedRecord::Record(span) => InspectedRecord::Record(bytes.slice(span)),
        };
        Ok(Self {
            is_owner: wire.get_is_owner(),
            record: finish(held),
            hints: hints.into_iter().map(|(target, draft)| (target, finish(draft))).collect(),
            running: wire.get_running(),
        })
    }
}

impl InspectedRecord {
    fn record_bytes(&self) -> usize {
        match self {
            Self::Record(record) => record.len(),
            Self::Absent | Self::Corrupt => 0,
        }
    }
}

enum DraftInspectedRecord {
    Absent,
    Record(Span),
    Corrupt,
}

impl DraftInspectedRecord {
    fn read<'m>(
        gather: &mut BatchBuffer<'m>,
        field: &'static str,
        held: wire::held::Reader<'m>,
    ) -> Result<Self, Failure> {
        if held.get_corrupt() {
            return Ok(Self::Corrupt);
        }
        let record = held.get_record().map_err(|error| malformed(field, error))?;
        if record.is_empty() {
            return Ok(Self::Absent);
        }
        gather.add(record).map(Self::Record).map_err(|got| too_large(field, INSPECT_BYTES_MAX, got, "bytes"))
    }
}

fn encode_held(mut wire: wire::held::Builder<'_>, held: &InspectedRecord) {
    match held {
        InspectedRecord::Absent => {}
        InspectedRecord::Record(record) => wire.set_record(record),
        InspectedRecord::Corrupt => wire.set_corrupt(true),
    }
}

fn encode_address(address: &Address, mut wire: wire::inspect_request::Builder<'_>) {
    wire.set_bucket(capnp::text::Reader::from(&*address.bucket));
    wire.set_key(&address.key);
}

fn decode_address(wire: wire::inspect_request::Reader<'_>) -> Result<Address, Failure> {
    address(wire.get_bucket(), wire.get_key())
}

fn address(
    bucket: capnp::Result<capnp::text::Reader<'_>>,
    key: capnp::Result<capnp::data::Reader<'_>>,
) -> Result<Address, Failure> {
    let mut bucket = strict_text("bucket", bucket)?;
    if bucket.is_empty() {
        dynamo::ident::BUCKET_DEFAULT.clone_into(&mut bucket);
    }
    if !is_stored_name(bucket.as_bytes()) {
        return Err(invalid("bucket", "a name must be 1 to 64 bytes from [A-Za-z0-9._-]"));
    }
    let key = bounded_data("key", key, KEY_BYTES_MAX)?;
    if key.is_empty() {
        return Err(invalid("key", "0 bytes, but a key must have 1 to 1024"));
    }
    Ok(Address::new(Bytes::from(bucket), key))
}
