//! Encodes and decodes the messages by which nodes fetch committed ring layouts from each other. A layout is sent in
//! chunks, either in its canonical encoding or as a delta from the previous layout. This module also covers the
//! exchange of staged (uncommitted) ring changes, which each node merges with its own.

use bytes::Bytes;
use capnp::dynamic_value::Reader;
use dynamo::{
    departures::{DEPARTURES_BYTES_MAX, Departures},
    operation::Failure,
    rebalance_progress::{RUNS_MAX, RebalanceReport, Run},
};

use super::{
    BATCH_BYTES_MAX, RequestHeader, bounded_data, check_limit, invalid, list_length, malformed,
    mapping::{AtMost, Inline, Mapped, Nullable, Source, Target, map_fields, map_values, map_with},
};
use crate::peer_capnp as wire;

/// Maximum layout bytes per reply. It keeps frames small, so that they do not delay the frames behind them.
pub const LAYOUT_PIECE_BYTES: usize = 1 << 20;

/// The maximum size of a set of staged changes: enough for several thousand.
pub const STAGED_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// A request for a layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LayoutRequest {
    /// The layout's epoch (version number); 0 for the newest.
    pub epoch: u64,
    /// The first byte to send.
    pub offset: u64,
    /// The hash of the previous layout, if the caller has that layout. The reply may then be a delta from it.
    pub parent_hash: Option<[u8; 16]>,
}

/// A piece of a layout, or of its delta to the previous one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LayoutPiece {
    /// The layout's epoch.
    pub epoch: u64,
    /// The newest epoch that the node has.
    pub newest: u64,
    /// The number of bytes of the whole layout or delta.
    pub total: u64,
    /// Whether the bytes are those of a delta ([`super::read_delta`]) and not the layout's canonical bytes.
    pub is_delta: bool,
    /// The bytes from the requested offset on.
    pub bytes: Bytes,
}

/// A node's staged changes, and what planning needs to know of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StageReply {
    /// The merged changes of both nodes.
    pub changes: Bytes,
    /// Which of its partitions are stable, by the newest layout that it has adopted.
    pub rebalance_report: RebalanceReport,
    /// Number of the node's partitions for which more than one set of owners may be active.
    pub unstable: u32,
    /// Records in its store.
    pub records: u64,
    /// The approximate size of these records.
    pub bytes: u64,
    /// The nodes that it knows to have departed.
    pub departures: Departures,
    /// The time by its clock, in milliseconds since 1970; 0 if it gives none.
    pub wall_ms: u64,
    /// Bytes that its store uses.
    pub used_bytes: u64,
    /// Bytes that its store may use; 0 if it gives no number.
    pub capacity_bytes: u64,
}

map_fields! { LayoutRequest: epoch, offset, parent_hash = Nullable("parentHash") }
map_fields! { LayoutPiece: epoch, newest, total, is_delta, bytes = AtMost("bytes", LAYOUT_PIECE_BYTES) }

impl LayoutPiece {
    /// The bytes from `offset` on that fit into one reply.
    pub fn cut(bytes: &Bytes, offset: u64) -> Bytes {
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
        let to = bytes.len().min(from.saturating_add(LAYOUT_PIECE_BYTES));
        bytes.slice(from..to)
    }
}

map_fields! {
    StageReply: records, bytes, departures, wall_ms, used_bytes, capacity_bytes,
    changes = AtMost("changes", STAGED_BYTES_MAX),
    rebalance_report = Inline,
    unstable = "unsettled",
}
map_with! { RebalanceReport: wire::staged_changes_reply::Owned, decode_rebalance_report, encode_rebalance_report }
map_values! {
    Departures: |source| Ok(Self::decode(&source.data(DEPARTURES_BYTES_MAX)?)), |known| Reader::Data(&known.encode());
}

fn encode_rebalance_report(report: &RebalanceReport, mut wire: wire::staged_changes_reply::Builder<'_>) {
    wire.set_epoch(report.epoch);
    wire.set_below(report.below);
    wire.set_leftovers(report.leftovers);
    let mut runs = wire.init_moving(list_length(report.unsettled.len()));
    for (at, run) in (0..).zip(&report.unsettled) {
        let mut wire = runs.reborrow().get(at);
        wire.set_first(run.first);
        wire.set_count(run.count);
    }
}

/// Runs must not overlap and must be in order, or looking up a partition in them could miss it.
fn decode_rebalance_report(wire: wire::staged_changes_reply::Reader<'_>) -> Result<RebalanceReport, Failure> {
    let runs = wire.get_moving().map_err(|error| malformed("moving", error))?;
    check_limit("moving", RUNS_MAX, runs.len() as usize, "runs")?;
    let unsettled: Vec<Run> = runs.iter().map(|run| Run { first: run.get_first(), count: run.get_count() }).collect();
    let end = |run: &Run| run.first.checked_add(run.count).filter(|_| run.count > 0);
    let is_apart = |pair: &[Run]| end(&pair[0]).is_some_and(|end| end < pair[1].first);
    if !unsettled.windows(2).all(is_apart) || unsettled.last().is_some_and(|run| end(run).is_none()) {
        return Err(invalid("moving", "the runs are empty or out of order"));
    }
    Ok(RebalanceReport { epoch: wire.get_epoch(), below: wire.get_below(), unsettled, leftovers: wire.get_leftovers() })
}

/// Writes a request to stage changes, with the nodes that the caller knows to have departed.
pub fn encode_stage(
    header: &RequestHeader,
    changes: &[u8],
    departures: &[u8],
    mut wire: wire::staged_changes_request::Builder<'_>,
) {
    header.encode(wire.reborrow().init_header());
    wire.set_changes(changes);
    wire.set_departures(departures);
}

/// Reads a request to stage changes.
pub fn decode_stage(
    wire: wire::staged_changes_request::Reader<'_>,
) -> Result<(RequestHeader, Bytes, Departures), Failure> {
    let header = RequestHeader::decode(wire.get_header())?;
    let changes = bounded_data("changes", wire.get_changes(), STAGED_BYTES_MAX)?;
    let departures = bounded_data("departures", wire.get_departures(), DEPARTURES_BYTES_MAX)?;
    Ok((header, changes, Departures::decode(&departures)))
}
