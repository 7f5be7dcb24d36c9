//! Encodes and decodes the `Admin` calls whose payloads are JSON. This module handles only the bytes. The payload types
//! are in the crate at `schema/reports`, except those that the client library also uses, such as
//! [`crate::bucket_report`].

use dynamo::operation::Failure;

use super::{ReplyHeader, bounded_data, decode_optional_failure, encode_failure, malformed};
use crate::admin_capnp::{json_reply, json_request};

/// Maximum size of a JSON request: enough for a key encoded as an array of numbers.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// The methods of `Admin` that take and return JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonMethod {
    Backups,
    Reaping,
    Settings,
    BucketUsage,
    DropBucket,
    Compact,
    Autopilot,
    Load,
    Regions,
    BucketOptions,
    Diagnose,
}

pub fn decode_json_request(wire: json_request::Reader<'_>) -> Result<bytes::Bytes, Failure> {
    bounded_data("json", wire.get_json(), REQUEST_BYTES_MAX)
}

/// Reads an operator's request that may contain the whole user table. Only the frame size limits its length.
pub fn decode_long_json_request(wire: json_request::Reader<'_>) -> Result<bytes::Bytes, Failure> {
    bounded_data("json", wire.get_json(), usize::MAX)
}

pub fn encode_json_reply(result: &Result<Vec<u8>, Failure>, header: &ReplyHeader, mut wire: json_reply::Builder<'_>) {
    header.encode(wire.reborrow().init_header());
    match result {
        Ok(json) => wire.set_json(json),
        Err(failure) => encode_failure(wire.init_error(), failure),
    }
}

pub fn decode_json_reply(wire: json_reply::Reader<'_>) -> Result<Vec<u8>, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    wire.get_json().map(<[u8]>::to_vec).map_err(|error| malformed("json", error))
}
