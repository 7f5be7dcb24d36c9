//! Fuzz target for the decoders of Cap'n Proto messages. Cap'n Proto accepts any sequence of words as a message, so
//! each input is decoded as every struct that can be received from another process.

use capnp::{
    Word,
    message::{Reader, ReaderOptions, SegmentArray},
};
use schema::{admin_capnp, convert, kv_capnp, node_capnp, peer_capnp};

/// The size limit of values and records. It is small, so that inputs reach it.
const BYTES_MAX: usize = 4096;

/// The nesting limit of pointers, as in a node.
const NESTING: i32 = 32;

/// A decoder of one struct. Its result does not matter, only that it returns.
type Decoder = fn(&Message<'_>) -> capnp::Result<()>;

type Message<'m> = Reader<SegmentArray<'m>>;

macro_rules! request {
    ($wire:ident, $type:ty) => {
        |message| tried(convert::read_request::<$type>(message.get_root::<admin_capnp::$wire::Reader<'_>>()?))
    };
}

macro_rules! reply {
    ($wire:ident, $type:ty) => {
        |message| tried(convert::read_reply::<$type>(message.get_root::<admin_capnp::$wire::Reader<'_>>()?))
    };
}

/// Every struct that is received from another process.
const DECODERS: &[Decoder] = &[
    |message| tried(convert::HelloRequest::decode(message.get_root::<node_capnp::hello_request::Reader<'_>>()?)),
    |message| tried(convert::HelloReply::decode(message.get_root::<node_capnp::hello_reply::Reader<'_>>()?)),
    |message| {
        let request = message.get_root::<kv_capnp::execute_request::Reader<'_>>()?;
        drop(convert::RequestHeader::decode(request.get_header()));
        tried(convert::decode_operations(request.get_operations()?, BYTES_MAX))
    },
    |message| tried(convert::decode_get(message.get_root::<kv_capnp::get::Reader<'_>>()?)),
    |message| tried(convert::decode_put(message.get_root::<kv_capnp::put::Reader<'_>>()?, BYTES_MAX)),
    |message| tried(convert::decode_delete(message.get_root::<kv_capnp::delete::Reader<'_>>()?)),
    |message| {
        let reply = message.get_root::<kv_capnp::execute_reply::Reader<'_>>()?;
        let results = reply.get_results()?;
        convert::ReplyHeader::decode(reply.get_header());
        let expected = (results.len() as usize).min(convert::BATCH_OPERATIONS_MAX);
        tried(convert::decode_replies(results, expected))
    },
    |message| {
        let ring = message.get_root::<kv_capnp::ring::Reader<'_>>()?;
        let Ok(partial) = convert::PartialLayout::decode(ring) else { return Ok(()) };
        partial.missing();
        tried(partial.complete())
    },
    |message| tried(convert::decode_scan(message.get_root::<kv_capnp::scan_request::Reader<'_>>()?)),
    |message| tried(convert::decode_scan_page(message.get_root::<kv_capnp::scan_reply::Reader<'_>>()?)),
    |message| tried(convert::decode_list_query(message.get_root::<kv_capnp::list_request::Reader<'_>>()?)),
    |message| tried(convert::decode_owner_list(message.get_root::<kv_capnp::list_reply::Reader<'_>>()?)),
    |message| tried(convert::read_reply::<convert::Status>(message.get_root::<kv_capnp::status_reply::Reader<'_>>()?)),
    |message| {
        let request = message.get_root::<peer_capnp::peer_request::Reader<'_>>()?;
        tried(convert::decode_peer_operations(request.get_operations()?, BYTES_MAX))
    },
    |message| {
        let reply = message.get_root::<peer_capnp::peer_reply::Reader<'_>>()?;
        let results = reply.get_results()?;
        let expected = (results.len() as usize).min(convert::BATCH_OPERATIONS_MAX);
        drop(convert::decode_positions(reply.get_positions()));
        tried(convert::decode_peer_results(results, expected, BYTES_MAX))
    },
    |message| {
        let request = message.get_root::<peer_capnp::tree_request::Reader<'_>>()?;
        tried(convert::decode_tree_questions(request.get_questions()?))
    },
    |message| {
        let reply = message.get_root::<peer_capnp::tree_reply::Reader<'_>>()?;
        let answers = reply.get_answers()?;
        let expected = (answers.len() as usize).min(convert::TREE_QUESTIONS_MAX);
        tried(convert::decode_tree_answers(answers, expected))
    },
    request!(repair_run_request, convert::RepairRun),
    reply!(repair_status_reply, convert::RepairStatus),
    request!(inspect_request, dynamo::operation::Address),
    reply!(inspect_reply, convert::Inspection),
    request!(reap_many_request, convert::ReapManyRequest),
    reply!(reap_many_reply, Vec<convert::ReapCheck>),
    request!(stage_request, convert::StageRequest),
    reply!(plan_reply, convert::StagedPlan),
    request!(commit_request, convert::CommitRequest),
    request!(set_bucket_request, convert::SetBucket),
    reply!(commit_reply, convert::CommitResult),
    reply!(history_reply, Vec<convert::HistoryEntry>),
    reply!(transfers_reply, convert::Transfers),
    reply!(drain_reply, u64),
    request!(users_request, convert::UsersRequest),
    reply!(users_reply, convert::Users),
    request!(clients_request, convert::ClientsRequest),
    reply!(clients_reply, Vec<convert::ConnectedClient>),
    reply!(hot_keys_reply, convert::HotKeys),
    |message| tried(convert::decode_delta(message.get_root::<kv_capnp::ring_delta::Reader<'_>>()?)),
    |message| {
        let request = message.get_root::<peer_capnp::move_request::Reader<'_>>()?;
        tried(convert::decode_move_questions(request.get_questions()?))
    },
    |message| {
        let answers = message.get_root::<peer_capnp::move_reply::Reader<'_>>()?.get_answers()?;
        let expected = (answers.len() as usize).min(convert::BATCH_OPERATIONS_MAX);
        tried(convert::decode_move_answers(answers, expected, BYTES_MAX))
    },
    |message| {
        tried(convert::BallotRequest::decode_prepare(message.get_root::<peer_capnp::prepare_request::Reader<'_>>()?))
    },
    |message| {
        tried(convert::BallotRequest::decode_accept(message.get_root::<peer_capnp::accept_request::Reader<'_>>()?))
    },
    |message| tried(convert::decode_ballot_answer(message.get_root::<peer_capnp::ballot_reply::Reader<'_>>()?)),
    |message| {
        tried(convert::read_call::<convert::LayoutRequest>(
            message.get_root::<peer_capnp::layout_request::Reader<'_>>()?,
        ))
    },
    |message| {
        tried(convert::read_reply::<convert::LayoutPiece>(message.get_root::<peer_capnp::layout_reply::Reader<'_>>()?))
    },
    |message| tried(convert::decode_stage(message.get_root::<peer_capnp::staged_changes_request::Reader<'_>>()?)),
    |message| {
        tried(convert::read_reply::<convert::StageReply>(
            message.get_root::<peer_capnp::staged_changes_reply::Reader<'_>>()?,
        ))
    },
    |message| {
        tried(convert::read_call::<convert::SettingsRequest>(
            message.get_root::<peer_capnp::settings_request::Reader<'_>>()?,
        ))
    },
    |message| {
        tried(convert::read_reply::<convert::SettingsReply>(
            message.get_root::<peer_capnp::settings_reply::Reader<'_>>()?,
        ))
    },
    reply!(finalize_reply, dynamo::upgrade::ClusterVersion),
    request!(overview_request, convert::OverviewRequest),
    reply!(overview_reply, convert::ClusterOverview),
    request!(forget_request, dynamo::ident::NodeId),
    |message| {
        tried(convert::read_call::<dynamo::reap::Request>(message.get_root::<peer_capnp::audit_request::Reader<'_>>()?))
    },
    |message| {
        tried(convert::read_reply::<dynamo::reap::Reply>(message.get_root::<peer_capnp::audit_reply::Reader<'_>>()?))
    },
    |message| tried(convert::decode_json_request(message.get_root::<admin_capnp::json_request::Reader<'_>>()?)),
    reply!(json_reply, bytes::Bytes),
];

fn tried<T>(_: T) -> capnp::Result<()> {
    Ok(())
}

/// Decodes a message as every struct. The first byte is the position at which it is split into two segments, if at all.
pub fn structs(bytes: &[u8]) {
    let Some((&cut, bytes)) = bytes.split_first() else { return };
    let mut words = Word::allocate_zeroed_vec(bytes.len().div_ceil(8));
    Word::words_to_bytes_mut(&mut words)[..bytes.len()].copy_from_slice(bytes);
    let bytes = Word::words_to_bytes(&words);
    let (first, second) = bytes.split_at((usize::from(cut) * 8).min(bytes.len()));
    let segments: &[&[u8]] = if first.is_empty() { &[bytes] } else { &[first, second] };
    let mut options = ReaderOptions::new();
    options.nesting_limit(NESTING);
    for decoder in DECODERS {
        // Each with its own limits, as if it were the only one.
        let message = Reader::new(SegmentArray::new(segments), options);
        let _ = decoder(&message);
    }
}
