//! Encodes and decodes the `Admin` calls whose payloads are JSON. This module handles only the bytes. The payload types
//! are in the crate at `schema/reports`, except those that the client library also uses, such as
//! [`crate::bucket_report`].

use dynamo::operation::Failure;

use super::bounded_data;
use crate::admin_capnp::json_request;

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
    Indexes,
}

pub fn decode_json_request(wire: json_request::Reader<'_>) -> Result<bytes::Bytes, Failure> {
    bounded_data("json", wire.get_json(), REQUEST_BYTES_MAX)
}
