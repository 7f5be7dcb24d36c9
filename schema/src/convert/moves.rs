//! Encodes and decodes the batched requests and replies that nodes exchange while partitions move to new owners
//! (rebalancing).
//!
//! The size of a reply is limited by the record bytes that the caller asks for, and by the frame size.

use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    operation::Failure,
    peer::{MoveAnswer, MoveQuery, MoveRequest, PartitionStatus},
};

use super::{
    check_limit, decode_failure, decode_fixed, encode_failure, invalid, list_length, malformed,
    peer::{decode_view, encode_view, malformed_reply},
};
use crate::peer_capnp as wire;

/// Maximum number of requests per call.
pub const MOVE_QUESTIONS_MAX: usize = 1024;

/// Maximum record bytes that all requests of one call may ask for together, unless a single record is larger. It equals
/// the limit of a batch.
pub const MOVE_BYTES_MAX: u32 = super::BATCH_BYTES_MAX as u32;

/// Reads the requests of a call. An invalid one gets an error of its own; if there are too many, the whole call is
/// refused.
pub fn decode_move_questions(
    questions: capnp::struct_list::Reader<'_, wire::move_question::Owned>,
) -> Result<Vec<Result<MoveRequest, Failure>>, Failure> {
    check_limit("questions", MOVE_QUESTIONS_MAX, questions.len() as usize, "questions")?;
    Ok(questions.iter().map(question).collect())
}

/// Writes requests into a list of the same length.
pub fn encode_move_questions<'a>(
    mut list: capnp::struct_list::Builder<'_, wire::move_question::Owned>,
    questions: impl IntoIterator<Item = &'a MoveRequest>,
) {
    for (at, MoveRequest { view, ask }) in (0..list.len()).zip(questions) {
        let mut wire = list.reborrow().get(at);
        encode_view(wire.reborrow().init_view(), view);
        match ask {
            MoveQuery::Status => wire.set_standing(()),
            MoveQuery::Adopt => wire.set_adopt(()),
            MoveQuery::Range { after, bytes_max } => {
                let mut range = wire.init_range();
                range.set_after(after.as_ref().map_or(&[], |after| &after.0));
                range.set_bytes_max(*bytes_max);
            }
        }
    }
}

/// Reads the replies to `expected` requests, which must be as many and in the same order. A single error for several
/// requests applies to all of them. Records longer than `record_bytes_max` are refused.
pub fn decode_move_answers(
    answers: capnp::struct_list::Reader<'_, wire::move_answer::Owned>,
    expected: usize,
    record_bytes_max: usize,
) -> Result<Vec<MoveAnswer>, Failure> {
    let count = answers.len() as usize;
    if count != expected {
        if count == 1
            && let Ok(wire::move_answer::Error(Ok(error))) = answers.get(0).which()
        {
            return Err(decode_failure(error));
        }
        return Err(malformed_reply(format!("received {count} responses to {expected} queries")));
    }
    // A message may refer to the same records many times, so this limits the bytes that are copied for all replies
    // together.
    let mut bytes_left = super::BATCH_BYTES_MAX + record_bytes_max;
    let read = |wire| answer(wire, record_bytes_max, &mut bytes_left).unwrap_or_else(MoveAnswer::Failed);
    Ok(answers.iter().map(read).collect())
}

/// Writes replies into a list of the same length.
pub fn encode_move_answers<'a>(
    mut list: capnp::struct_list::Builder<'_, wire::move_answer::Owned>,
    answers: impl IntoIterator<Item = &'a MoveAnswer>,
) {
    for (at, answer) in (0..list.len()).zip(answers) {
        let mut wire = list.reborrow().get(at);
        match answer {
            MoveAnswer::Status(status) => encode_partition_status(wire.init_standing(), status),
            MoveAnswer::Unknown => wire.set_unknown(()),
            MoveAnswer::Range { records, more } => {
                let mut range = wire.init_range();
                range.set_more(*more);
                let mut list = range.init_records(list_length(records.len()));
                for (at, (store_key, record)) in (0..list.len()).zip(records) {
                    let mut entry = list.reborrow().get(at);
                    entry.set_store_key(&store_key.0);
                    entry.set_record(record);
                }
            }
            MoveAnswer::Failed(failure) => encode_failure(wire.init_error(), failure),
        }
    }
}

/// The bytes of records in a reply, for keeping within [`MOVE_BYTES_MAX`].
pub fn move_answer_bytes(answer: &MoveAnswer) -> usize {
    match answer {
        MoveAnswer::Range { records, .. } => records.iter().map(|(_, record)| ENTRY_BYTES + record.len()).sum(),
        MoveAnswer::Status(_) | MoveAnswer::Unknown | MoveAnswer::Failed(_) => 0,
    }
}

/// What a record adds to a message: its store key, and the pointers to both.
const ENTRY_BYTES: usize = 32 + 16;

fn question(question: wire::move_question::Reader<'_>) -> Result<MoveRequest, Failure> {
    let view = decode_view(question.get_view())?;
    let ask = match question.which() {
        Ok(wire::move_question::Standing(())) => MoveQuery::Status,
        Ok(wire::move_question::Adopt(())) => MoveQuery::Adopt,
        Ok(wire::move_question::Range(range)) => {
            let range = range.map_err(|error| malformed("range", error))?;
            let after = range.get_after().map_err(|error| malformed("range.after", error))?;
            let after = match after.len() {
                0 => None,
                _ => Some(StoreKey(decode_fixed("range.after", Ok(after))?)),
            };
            MoveQuery::Range { after, bytes_max: range.get_bytes_max().min(MOVE_BYTES_MAX) }
        }
        Err(unknown) => return Err(invalid("question", format_args!("kind {} is unknown to this node", unknown.0))),
    };
    Ok(MoveRequest { view, ask })
}

fn answer(
    wire: wire::move_answer::Reader<'_>,
    record_bytes_max: usize,
    bytes_left: &mut usize,
) -> Result<MoveAnswer, Failure> {
    let unreadable = |error: capnp::Error| malformed_reply(error.to_string());
    match wire.which() {
        Ok(wire::move_answer::Standing(status)) => {
            decode_partition_status(status.map_err(unreadable)?).map(MoveAnswer::Status)
        }
        Ok(wire::move_answer::Unknown(())) => Ok(MoveAnswer::Unknown),
        Ok(wire::move_answer::Range(range)) => {
            let range = range.map_err(unreadable)?;
            let list = range.get_records().map_err(unreadable)?;
            let mut records: Vec<(StoreKey, Bytes)> = Vec::new();
            for entry in list.iter() {
                let store_key = StoreKey(
                    decode_fixed("storeKey", entry.get_store_key())
                        .map_err(|failure| malformed_reply(failure.message.into_owned()))?,
                );
                if records.last().is_some_and(|(last, _)| *last >= store_key) {
                    return Err(malformed_reply("keys are not in ascending order".to_owned()));
                }
                let record = entry.get_record().map_err(unreadable)?;
                if record.is_empty() || record.len() > record_bytes_max {
                    return Err(malformed_reply(format!(
                        "record: {} bytes, expected 1 to {record_bytes_max}",
                        record.len()
                    )));
                }
                *bytes_left = bytes_left
                    .checked_sub(record.len())
                    .ok_or_else(|| malformed_reply("more record bytes than requested".to_owned()))?;
                records.push((store_key, Bytes::copy_from_slice(record)));
            }
            Ok(MoveAnswer::Range { records, more: range.get_more() })
        }
        Ok(wire::move_answer::Error(error)) => Ok(MoveAnswer::Failed(error.map_or_else(unreadable, decode_failure))),
        Err(unknown) => Err(malformed_reply(format!("unknown response kind {}", unknown.0))),
    }
}

fn encode_partition_status(mut wire: wire::standing::Builder<'_>, status: &PartitionStatus) {
    encode_view(wire.reborrow().init_view(), &status.view);
    wire.set_full(status.full_epoch);
    wire.set_is_moved(status.is_moved);
    wire.set_records(status.records);
    wire.set_copied(status.copied);
    wire.set_floor_clock(status.floor_clock);
}

fn decode_partition_status(wire: wire::standing::Reader<'_>) -> Result<PartitionStatus, Failure> {
    let view = decode_view(wire.get_view()).map_err(|failure| malformed_reply(failure.message.into_owned()))?;
    Ok(PartitionStatus {
        view,
        full_epoch: wire.get_full(),
        is_moved: wire.get_is_moved(),
        records: wire.get_records(),
        copied: wire.get_copied(),
        floor_clock: wire.get_floor_clock(),
    })
}
