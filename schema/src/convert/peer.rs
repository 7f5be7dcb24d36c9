//! Encodes and decodes the batched requests that a coordinator sends to replicas on other nodes, and their replies.

use dynamo::{
    ident::{NodeId, OpTag, StoreKey},
    layout::View,
    operation::{ErrorCode, Failure},
    replica::{MergeKind, ReplicaAction, ReplicaReply, ReplicaRequest},
};

use super::{
    BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX,
    batch_buffer::{BatchBuffer, Span},
    check_limit, decode_failure, decode_fixed, decode_u128, encode_failure, invalid, malformed,
    operation::{halves, whole},
    too_large,
};
use crate::peer_capnp as wire;

/// The size of an operation excluding its record: the store key and the view (the layout epochs that it assumes).
const OPERATION_BYTES: usize = 64;

/// Reads a batch. As with clients' batches, an invalid operation gets an error of its own, and a batch that is too
/// large is refused as a whole.
pub fn decode_peer_operations(
    operations: capnp::struct_list::Reader<'_, wire::peer_operation::Owned>,
    record_bytes_max: usize,
) -> Result<Vec<Result<ReplicaRequest, Failure>>, Failure> {
    let count = operations.len() as usize;
    check_limit("operations", BATCH_OPERATIONS_MAX, count, "operations")?;
    let bytes_max = if count <= 1 { record_bytes_max } else { BATCH_BYTES_MAX };
    let mut gather = BatchBuffer::new(bytes_max, 0);
    let mut drafts = Vec::with_capacity(count);
    for operation in operations.iter() {
        drafts.push(peer_operation(&mut gather, operation, record_bytes_max));
        if let Some(got) = gather.refused() {
            return Err(too_large("operations", bytes_max, got, "bytes"));
        }
    }
    let bytes = gather.finish();
    let finish = |(view, store_key, action): (View, StoreKey, DraftAction)| ReplicaRequest {
        view,
        store_key,
        action: match action {
            DraftAction::Read => ReplicaAction::Read,
            DraftAction::Digest => ReplicaAction::Digest,
            DraftAction::Merge(record, kind) => ReplicaAction::Merge { record: bytes.slice(record), kind },
            DraftAction::Vote(record) => ReplicaAction::Vote(bytes.slice(record)),
            DraftAction::ReadHint => ReplicaAction::ReadHint,
            DraftAction::Hint(target, record) => ReplicaAction::Hint { target, record: bytes.slice(record) },
        },
    };
    Ok(drafts.into_iter().map(|draft| draft.map(finish)).collect())
}

/// Reads the results of `expected` operations, which must be as many and in the same order. As with clients, a single
/// error for several operations applies to all of them.
pub fn decode_peer_results(
    results: capnp::struct_list::Reader<'_, wire::peer_result::Owned>,
    expected: usize,
    record_bytes_max: usize,
) -> Result<Vec<ReplicaReply>, Failure> {
    let count = results.len() as usize;
    if count != expected {
        if count == 1
            && let Ok(wire::peer_result::Error(Ok(error))) = results.get(0).which()
        {
            return Err(decode_failure(error));
        }
        return Err(malformed_reply(format!("received {count} results for {expected} operations")));
    }
    // The size of a reply is limited by the size of its frame.
    let mut gather = BatchBuffer::new(count.saturating_mul(record_bytes_max), 0);
    let drafts: Vec<Draft> = results
        .iter()
        .map(|result| peer_result(&mut gather, result, record_bytes_max))
        .map(|draft| draft.unwrap_or_else(|failure| Draft::Whole(ReplicaReply::Failed(failure))))
        .collect();
    let bytes = gather.finish();
    let finish = |draft| match draft {
        Draft::Record(span) => ReplicaReply::Record(bytes.slice(span)),
        Draft::Whole(result) => result,
    };
    Ok(drafts.into_iter().map(finish).collect())
}

/// Writes a batch into a list of the same length.
pub fn encode_peer_operations<'a>(
    mut list: capnp::struct_list::Builder<'_, wire::peer_operation::Owned>,
    operations: impl IntoIterator<Item = &'a ReplicaRequest>,
) {
    for (at, operation) in (0..list.len()).zip(operations) {
        let mut wire = list.reborrow().get(at);
        encode_view(wire.reborrow().init_view(), &operation.view);
        wire.set_store_key(&operation.store_key.0);
        match &operation.action {
            ReplicaAction::Read | ReplicaAction::Witness(_) => wire.set_read(()),
            ReplicaAction::Digest => wire.set_digest(()),
            ReplicaAction::Merge { record, kind } => {
                wire.set_is_write(*kind != MergeKind::Repair);
                if let MergeKind::Retry(tag) = kind {
                    wire.set_retry_of(tag.bits());
                }
                wire.set_merge(record);
            }
            ReplicaAction::Vote(record) => wire.set_vote(record),
            ReplicaAction::ReadHint => wire.set_read_hint(()),
            ReplicaAction::Hint { target, record } => {
                let mut hint = wire.init_hint();
                hint.set_target(&target.0.to_be_bytes());
                hint.set_record(record);
            }
        }
    }
}

/// Writes results into a list of the same length.
pub fn encode_peer_results<'a>(
    mut list: capnp::struct_list::Builder<'_, wire::peer_result::Owned>,
    results: impl IntoIterator<Item = &'a ReplicaReply>,
) {
    let mut bytes = 0;
    for (at, result) in (0..list.len()).zip(results) {
        let mut wire = list.reborrow().get(at);
        bytes += result.record_bytes();
        match result {
            // Short votes can return long records, and an oversized frame would end the connection.
            ReplicaReply::Record(record) if bytes > RESULTS_BYTES_MAX.max(record.len()) => {
                let failure = Failure::new(ErrorCode::TooLarge, "the batch's records do not fit in one response");
                encode_failure(wire.init_error(), &Failure { retryable: true, ..failure });
            }
            ReplicaReply::Record(record) => wire.set_record(record),
            ReplicaReply::Digest(digest) => {
                let (high, low) = halves(*digest);
                let mut digest = wire.init_digest();
                digest.set_high(high);
                digest.set_low(low);
            }
            ReplicaReply::Absent => wire.set_absent(()),
            ReplicaReply::Stored => wire.set_stored(()),
            ReplicaReply::Stale(view) => encode_view(wire.init_stale(), view),
            ReplicaReply::Corrupt => wire.set_corrupt(()),
            ReplicaReply::Failed(failure) => encode_failure(wire.init_error(), failure),
            ReplicaReply::Minted(_) | ReplicaReply::NeedsQuorumRead | ReplicaReply::Moved { .. } => {
                encode_failure(wire.init_error(), &misplaced())
            }
        }
    }
}

/// Maximum record bytes per reply, unless the first record is larger. A frame holds two batches, including all other
/// results.
const RESULTS_BYTES_MAX: usize = BATCH_BYTES_MAX + BATCH_BYTES_MAX * 3 / 4;

/// The error in place of a reply that a replica gives only to its own node.
fn misplaced() -> Failure {
    Failure {
        maybe_applied: true,
        ..Failure::new(
            ErrorCode::Internal,
            "the replica returned the result of a different operation; this one may have been applied. Please \
             report this bug",
        )
    }
}

/// The size of an operation, for keeping within [`BATCH_BYTES_MAX`].
pub fn peer_operation_bytes(operation: &ReplicaRequest) -> usize {
    OPERATION_BYTES
        + match &operation.action {
            ReplicaAction::Read | ReplicaAction::Witness(_) | ReplicaAction::Digest | ReplicaAction::ReadHint => 0,
            ReplicaAction::Merge { record, .. } | ReplicaAction::Vote(record) | ReplicaAction::Hint { record, .. } => {
                record.len()
            }
        }
}

enum DraftAction {
    Read,
    Digest,
    Merge(Span, MergeKind),
    Vote(Span),
    ReadHint,
    Hint(NodeId, Span),
}

enum Draft {
    Record(Span),
    Whole(ReplicaReply),
}

fn peer_operation<'m>(
    gather: &mut BatchBuffer<'m>,
    operation: wire::peer_operation::Reader<'m>,
    record_bytes_max: usize,
) -> Result<(View, StoreKey, DraftAction), Failure> {
    let view = decode_view(operation.get_view())?;
    let store_key = StoreKey(decode_fixed("storeKey", operation.get_store_key())?);
    let action = match operation.which() {
        Ok(wire::peer_operation::Read(())) => DraftAction::Read,
        Ok(wire::peer_operation::Digest(())) => DraftAction::Digest,
        Ok(wire::peer_operation::Merge(record)) => {
            let record = record.map_err(|error| malformed("merge", error))?;
            let kind = match operation.get_is_write() {
                true => OpTag::from_bits(operation.get_retry_of()).map_or(MergeKind::Write, MergeKind::Retry),
                false => MergeKind::Repair,
            };
            DraftAction::Merge(gather_record(gather, "merge", record, record_bytes_max)?, kind)
        }
        Ok(wire::peer_operation::Vote(record)) => {
            let record = record.map_err(|error| malformed("vote", error))?;
            DraftAction::Vote(gather_record(gather, "vote", record, record_bytes_max)?)
        }
        Ok(wire::peer_operation::ReadHint(())) => DraftAction::ReadHint,
        Ok(wire::peer_operation::Hint(hint)) => {
            let hint = hint.map_err(|error| malformed("hint", error))?;
            let target = NodeId(decode_u128("hint.target", hint.get_target())?);
            let record = hint.get_record().map_err(|error| malformed("hint.record", error))?;
            DraftAction::Hint(target, gather_record(gather, "hint.record", record, record_bytes_max)?)
        }
        Err(unknown) => return Err(invalid("operation", format_args!("kind {} is unknown to this node", unknown.0))),
    };
    Ok((view, store_key, action))
}

/// Copies the record of an operation, if its length is possible.
fn gather_record<'m>(
    gather: &mut BatchBuffer<'m>,
    field: &'static str,
    record: &'m [u8],
    record_bytes_max: usize,
) -> Result<Span, Failure> {
    if record.is_empty() {
        return Err(invalid(field, "the record is empty"));
    }
    check_limit(field, record_bytes_max, record.len(), "bytes")?;
    gather.add(record).map_err(|got| too_large("operations", BATCH_BYTES_MAX, got, "bytes"))
}

fn peer_result<'m>(
    gather: &mut BatchBuffer<'m>,
    result: wire::peer_result::Reader<'m>,
    record_bytes_max: usize,
) -> Result<Draft, Failure> {
    let unreadable = |error: capnp::Error| malformed_reply(error.to_string());
    let whole_result = match result.which() {
        Ok(wire::peer_result::Record(record)) => {
            let record = record.map_err(unreadable)?;
            if record.len() > record_bytes_max {
                return Err(malformed_reply(format!(
                    "record: {} bytes, but the limit is {record_bytes_max}",
                    record.len()
                )));
            }
            let span = gather.add(record).map_err(|got| malformed_reply(format!("{got} bytes of records")))?;
            return Ok(Draft::Record(span));
        }
        Ok(wire::peer_result::Digest(digest)) => {
            let digest = digest.map_err(unreadable)?;
            ReplicaReply::Digest(whole(digest.get_high(), digest.get_low()))
        }
        Ok(wire::peer_result::Absent(())) => ReplicaReply::Absent,
        Ok(wire::peer_result::Stored(())) => ReplicaReply::Stored,
        Ok(wire::peer_result::Stale(view)) => ReplicaReply::Stale(decode_view(view)?),
        Ok(wire::peer_result::Corrupt(())) => ReplicaReply::Corrupt,
        Ok(wire::peer_result::Error(error)) => ReplicaReply::Failed(error.map_or_else(unreadable, decode_failure)),
        Err(unknown) => return Err(malformed_reply(format!("unknown result kind {}", unknown.0))),
    };
    Ok(Draft::Whole(whole_result))
}

pub(super) fn encode_view(mut wire: wire::view::Builder<'_>, view: &View) {
    wire.set_prefix(view.prefix);
    wire.set_bits(view.bits);
    wire.set_lo(view.lo);
    wire.set_hi(view.hi);
}

/// Rejects a view whose prefix has more bits than declared, or whose first configuration is newer than its last.
pub(super) fn decode_view(view: capnp::Result<wire::view::Reader<'_>>) -> Result<View, Failure> {
    let view = view.map_err(|error| malformed("view", error))?;
    let view = View { prefix: view.get_prefix(), bits: view.get_bits(), lo: view.get_lo(), hi: view.get_hi() };
    if view.bits > 32 || u64::from(view.prefix) >> view.bits != 0 {
        return Err(invalid("view", format_args!("prefix {} does not fit into {} bits", view.prefix, view.bits)));
    }
    if view.lo > view.hi {
        return Err(invalid("view", format_args!("it runs backward, from {} to {}", view.lo, view.hi)));
    }
    Ok(view)
}

pub(super) fn malformed_reply(problem: String) -> Failure {
    Failure {
        maybe_applied: true,
        ..Failure::new(ErrorCode::Internal, format!("cannot decode the peer's reply: {problem}"))
    }
}
