//! Encodes and decodes the `Admin` messages about a single node: its repair status, what it stores for a key, and
//! purging (*reaping*) a tombstone. The submodules cover the other `Admin` messages, such as ring changes and users.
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

use super::{
    ReplyHeader,
    batch_buffer::{BatchBuffer, Span},
    check_limit, decode_optional_failure, decode_u128, encode_failure, invalid, lenient_text, list_length, malformed,
    operation::{halves, whole},
    strict_text, too_large,
};
use crate::admin_capnp as wire;

pub use access::{ClientsRequest, ConnectedClient, TokenEntry, TokenOnly, UserEntry, Users, UsersRequest};
pub use change::{SetBucket, decode_changes, encode_changes};
pub use commit::{CommitRequest, CommitResult, HistoryEntry, decode_history, encode_history};
pub use hot_keys::{HOT_KEYS_MAX, HotKey, HotKeys};
pub use overview::{
    ABSENT_SETS_MAX, ClusterOverview, NodeOverview, decode_absent, decode_forget, decode_forgotten, encode_absent,
    encode_forgotten,
};
pub use plan::{LoadRange, PlanNode, PlanReport, StagedPlan};
pub use reaping::{REAP_KEYS_MAX, ReapCheck, ReapManyRequest, decode_reapable, encode_reapable};
pub use transfers::{TRANSFERS_MAX, Transfer, Transfers, decode_drained, encode_drained};

/// Maximum number of repair tasks accepted in a reply. A node has four kinds of repair.
const TASKS_MAX: usize = 64;

/// Maximum number of hint backlogs accepted in a reply: one for each other node.
const BACKLOGS_MAX: usize = 65_536;

/// Maximum number of hints accepted for one key: one for each owner, in the current ring layout and in earlier ones.
const HINTS_MAX: u32 = 64;

/// Maximum record bytes per reply to `inspect`. This fits into a client frame, which is twice the largest batch.
pub const INSPECT_BYTES_MAX: usize = 2 * super::BATCH_BYTES_MAX;

/// The state of a node's repairs.
#[derive(Clone, Debug, Default, PartialEq)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    pub last_milliseconds_ago: Option<u64>,
}

/// The hints that a node keeps for another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintBacklog {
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

/// A tombstone to remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reap {
    pub address: Address,
    /// The checksum of the record: no other record is removed.
    pub digest: u128,
}

impl RepairStatus {
    pub fn encode(&self, header: &ReplyHeader, mut wire: wire::repair_status_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        wire.set_unreadable(self.unreadable);
        wire.set_throttle(self.throttle);
        let mut tasks = wire.reborrow().init_tasks(list_length(self.tasks.len()));
        for (at, task) in (0..).zip(&self.tasks) {
            let mut entry = tasks.reborrow().get(at);
            entry.set_name(&task.name);
            entry.set_state(&task.state);
            entry.set_done(task.done);
            entry.set_total(task.total);
            entry.set_repaired(task.repaired);
            entry.set_failed(task.failed);
            entry.set_last_milliseconds_ago(task.last_milliseconds_ago.unwrap_or(u64::MAX));
        }
        let mut hints = wire.init_hints(list_length(self.hints.len()));
        for (at, backlog) in (0..).zip(&self.hints) {
            let mut entry = hints.reborrow().get(at);
            entry.set_target(backlog.target.0);
            entry.set_objects(backlog.objects);
            entry.set_bytes(backlog.bytes);
            entry.set_refused(backlog.refused);
        }
    }

    pub fn encode_failure(header: &ReplyHeader, failure: &Failure, mut wire: wire::repair_status_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        encode_failure(wire.init_error(), failure);
    }

    pub fn decode(wire: wire::repair_status_reply::Reader<'_>) -> Result<Self, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        let tasks = wire.get_tasks().map_err(|error| malformed("tasks", error))?;
        let hints = wire.get_hints().map_err(|error| malformed("hints", error))?;
        let task = |task: wire::task::Reader<'_>| RepairTask {
            name: lenient_text(task.get_name()),
            state: lenient_text(task.get_state()),
            done: task.get_done(),
            total: task.get_total(),
            repaired: task.get_repaired(),
            failed: task.get_failed(),
            last_milliseconds_ago: Some(task.get_last_milliseconds_ago()).filter(|ago| *ago != u64::MAX),
        };
        let backlog = |backlog: wire::hint_backlog::Reader<'_>| HintBacklog {
            target: NodeIndex(backlog.get_target()),
            objects: backlog.get_objects(),
            bytes: backlog.get_bytes(),
            refused: backlog.get_refused(),
        };
        let throttle = wire.get_throttle();
        Ok(Self {
            tasks: tasks.iter().take(TASKS_MAX).map(task).collect(),
            hints: hints.iter().take(BACKLOGS_MAX).map(backlog).collect(),
            unreadable: wire.get_unreadable(),
            // The fraction may be infinite or not a number in a malformed message; then it is 0.
            throttle: if throttle.is_finite() { throttle.clamp(0.0, 1.0) } else { 0.0 },
        })
    }
}

impl RepairRun {
    pub fn encode(&self, mut wire: wire::repair_run_request::Builder<'_>) {
        wire.set_exchange(self.exchange);
        wire.set_hints(self.hints);
        wire.set_scrub(self.scrub);
    }

    /// Also asks the node to discard records that no owner can read.
    pub fn encode_accepting_loss(&self, mut wire: wire::repair_run_request::Builder<'_>) {
        wire.set_accept_loss(true);
        self.encode(wire);
    }

    pub fn decode(wire: wire::repair_run_request::Reader<'_>) -> Self {
        Self { exchange: wire.get_exchange(), hints: wire.get_hints(), scrub: wire.get_scrub() }
    }
}

impl Inspection {
    /// The size of its records; a reply may have at most [`INSPECT_BYTES_MAX`].
    pub fn record_bytes(&self) -> usize {
        self.hints.iter().map(|(_, held)| held).chain([&self.record]).map(InspectedRecord::record_bytes).sum()
    }

    pub fn encode(&self, header: &ReplyHeader, mut wire: wire::inspect_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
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

    pub fn encode_failure(header: &ReplyHeader, failure: &Failure, mut wire: wire::inspect_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        encode_failure(wire.init_error(), failure);
    }

    /// Even if a malicious reply refers to the same bytes many times, the records together stay within
    /// [`INSPECT_BYTES_MAX`].
    pub fn decode(wire: wire::inspect_reply::Reader<'_>) -> Result<Self, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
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

pub fn encode_inspect(mut wire: wire::inspect_request::Builder<'_>, address: &Address) {
    wire.set_bucket(capnp::text::Reader::from(&*address.bucket));
    wire.set_key(&address.key);
}

pub fn decode_inspect(wire: wire::inspect_request::Reader<'_>) -> Result<Address, Failure> {
    address(wire.get_bucket(), wire.get_key())
}

pub fn encode_reap(mut wire: wire::reap_request::Builder<'_>, reap: &Reap) {
    wire.set_bucket(capnp::text::Reader::from(&*reap.address.bucket));
    wire.set_key(&reap.address.key);
    let (high, low) = halves(reap.digest);
    wire.set_digest_high(high);
    wire.set_digest_low(low);
}

pub fn decode_reap(wire: wire::reap_request::Reader<'_>) -> Result<Reap, Failure> {
    Ok(Reap {
        address: address(wire.get_bucket(), wire.get_key())?,
        digest: whole(wire.get_digest_high(), wire.get_digest_low()),
    })
}

pub fn encode_reaped(header: &ReplyHeader, reaped: &Result<bool, Failure>, mut wire: wire::reap_reply::Builder<'_>) {
    header.encode(wire.reborrow().init_header());
    match reaped {
        Ok(reaped) => wire.set_reaped(*reaped),
        Err(failure) => encode_failure(wire.init_error(), failure),
    }
}

pub fn decode_reaped(wire: wire::reap_reply::Reader<'_>) -> Result<bool, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    Ok(wire.get_reaped())
}

enum DraftInspectedRecord {
    Absent,
    Record(Span),
    Corrupt,
}

impl DraftInspectedRecord {
    fn read(gather: &mut BatchBuffer, field: &'static str, held: wire::held::Reader<'_>) -> Result<Self, Failure> {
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
    let key = super::bounded_data("key", key, KEY_BYTES_MAX)?;
    if key.is_empty() {
        return Err(invalid("key", "0 bytes, but a key must have 1 to 1024"));
    }
    Ok(Address::new(Bytes::from(bucket), key))
}

/// Decodes human-readable messages. A list that is too long is rejected rather than truncated, so that no warning is
/// silently lost.
fn lenient_texts(
    field: &'static str,
    list: capnp::Result<capnp::text_list::Reader<'_>>,
) -> Result<Vec<String>, Failure> {
    let list = list.map_err(|error| malformed(field, error))?;
    check_limit(field, plan::SENTENCES_MAX, list.len() as usize, "sentences")?;
    Ok(list.iter().map(lenient_text).collect())
}

fn set_texts(mut list: capnp::text_list::Builder<'_>, texts: &[String]) {
    for (at, text) in (0..).zip(texts) {
        list.set(at, text);
    }
}
