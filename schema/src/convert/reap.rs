//! Encodes and decodes the messages of an *audit*, the cluster-wide check that precedes the purging of tombstones.
//! Their payloads use the encoding of [`dynamo::reap`].

use capnp::dynamic_value::Reader;
use dynamo::{
    codec::Codec,
    operation::Failure,
    reap::{MESSAGE_BYTES_MAX, Reply, Request},
};

use super::{
    malformed,
    mapping::{Mapped, Source, Target, map_values},
};

map_values! {
    Request: |source| read_body(source), |request| Reader::Data(&request.encode());
    Reply: |source| read_body(source), |reply| Reader::Data(&reply.encode());
}

fn read_body<T: Codec>(source: Source<'_>) -> Result<T, Failure> {
    T::decode(&source.data(MESSAGE_BYTES_MAX)?).map_err(|error| malformed("body", error))
}
