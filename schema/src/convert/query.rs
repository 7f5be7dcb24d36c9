//! Encodes and decodes the messages that query a secondary index on one node.

use std::sync::Arc;

use dynamo::{
    codec::Codec,
    group,
    index::{
        Definition,
        entry::ENTRY_BYTES_MAX,
        query::{Answer, Listing, Query, REJECTS_MAX},
    },
    operation::Failure,
};

use super::{
    bounded_data, check_limit, decode_optional_failure, encode_failure, invalid,
    list::{decode_items, decode_range, encode_items, encode_list_query},
    list_length, malformed, strict_text,
};
use crate::kv_capnp as wire;

pub fn encode_index_query(mut wire: wire::query_request::Builder<'_>, query: &Query) {
    wire.set_index(&query.index);
    wire.set_fields(u8::try_from(query.fields).unwrap_or(u8::MAX));
    encode_list_query(wire.init_range(), &query.range);
}

pub fn decode_index_query(wire: wire::query_request::Reader<'_>) -> Result<Query, Failure> {
    // A page continues at an entry with one more byte.
    let range = decode_range(wire.get_range().map_err(|error| malformed("range", error))?, ENTRY_BYTES_MAX + 1)?;
    if !range.group.is_empty() {
        range.check()?;
    }
    let range = group::Query { by_score: false, skip: 0, with_dead: false, ..range };
    Ok(Query { index: strict_text("index", wire.get_index())?, fields: wire.get_fields().into(), range })
}

/// Writes an answer, or the error if there is none; the header is written separately.
pub fn encode_index_answer(mut wire: wire::query_reply::Builder<'_>, answer: &Result<Answer, Failure>) {
    let Answer { definition, listing } = match answer {
        Ok(answer) => answer,
        Err(failure) => return encode_failure(wire.init_error(), failure),
    };
    wire.set_definition(&Definition::encode(definition));
    let Some(Listing { covered, list, rejects }) = listing else { return };
    encode_items(wire.reborrow().init_list(), list);
    let mut partitions = wire.reborrow().init_covered(list_length(covered.len()));
    (0..).zip(covered).for_each(|(at, partition)| partitions.set(at, *partition));
    let mut entries = wire.init_rejects(list_length(rejects.len()));
    (0..).zip(rejects).for_each(|(at, entry)| entries.set(at, entry));
}

pub fn decode_index_answer(wire: wire::query_reply::Reader<'_>) -> Result<Answer, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    let definition = wire.get_definition().map_err(|error| malformed("definition", error))?;
    let definition = Definition::decode(definition).map_err(|error| malformed("definition", error))?;
    definition.check()?;
    let listing = wire.has_list().then(|| decode_listing(wire)).transpose()?;
    Ok(Answer { definition: Arc::new(definition), listing })
}

fn decode_listing(wire: wire::query_reply::Reader<'_>) -> Result<Listing, Failure> {
    let list = decode_items(wire.get_list().map_err(|error| malformed("list", error))?, ENTRY_BYTES_MAX)?;
    let covered = wire.get_covered().map_err(|error| malformed("covered", error))?;
    if !covered.iter().is_sorted_by(|one, other| one < other) {
        return Err(invalid("covered", "the partitions must be in order"));
    }
    let rejects = wire.get_rejects().map_err(|error| malformed("rejects", error))?;
    check_limit("rejects", REJECTS_MAX + 1, rejects.len() as usize, "entries")?;
    let rejects = rejects.iter().map(|entry| bounded_data("rejects", entry, ENTRY_BYTES_MAX));
    Ok(Listing { covered: covered.iter().collect(), list, rejects: rejects.collect::<Result<_, _>>()? })
}
