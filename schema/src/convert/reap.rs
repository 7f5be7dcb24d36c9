//! Encodes and decodes the messages of an *audit*, the cluster-wide check that precedes the purging of tombstones.
//! Their payloads use the encoding of [`dynamo::reap`].

use dynamo::{
    codec::Codec,
    operation::Failure,
    reap::{MESSAGE_BYTES_MAX, Reply, Request},
};

use super::{ReplyHeader, RequestHeader, bounded_data, decode_optional_failure, encode_failure, malformed};
use crate::peer_capnp::{audit_reply, audit_request};

pub fn encode_audit_request(header: &RequestHeader, request: &Request, mut wire: audit_request::Builder<'_>) {
    header.encode(wire.reborrow().init_header());
    wire.set_body(&request.encode());
}

pub fn decode_audit_request(wire: audit_request::Reader<'_>) -> Result<(RequestHeader, Request), Failure> {
    let body = bounded_data("body", wire.get_body(), MESSAGE_BYTES_MAX)?;
    Ok((RequestHeader::decode(wire.get_header())?, Request::decode(&body).map_err(|error| malformed("body", error))?))
}

pub fn encode_audit_reply(result: &Result<Reply, Failure>, header: &ReplyHeader, mut wire: audit_reply::Builder<'_>) {
    header.encode(wire.reborrow().init_header());
    match result {
        Ok(reply) => wire.set_body(&reply.encode()),
        Err(failure) => encode_failure(wire.init_error(), failure),
    }
}

pub fn decode_audit_reply(wire: audit_reply::Reader<'_>) -> Result<Reply, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    Reply::decode(&bounded_data("body", wire.get_body(), MESSAGE_BYTES_MAX)?).map_err(|error| malformed("body", error))
}
