//! Encodes and decodes a delta, the difference between two ring layouts.
//!
//! The encoding is compact: lists are flat, and each run of partitions refers by index to a small table of the distinct
//! *spans* (the epochs since which partitions have had their owners). In a large ring, a delta therefore consists
//! mostly of the numbers of the changed partitions.

use std::collections::BTreeMap;

use bytes::Bytes;
use capnp::{
    message::{Builder, ReaderOptions},
    serialize,
};
use dynamo::{
    layout::{
        BUCKETS_MAX, NODES_MAX, NodeIndex, PARTITION_BITS_MAX, REPLICAS_MAX,
        delta::{Delta, span_kinds},
        spans::{Span, SpanRun, Spans},
    },
    operation::Failure,
};

use super::{
    super::{check_limit, decode_fixed, invalid, list_length, malformed},
    decode_bucket, decode_member, encode_bucket, encode_member,
};
use crate::kv_capnp as wire;

/// Maximum number of partitions in a ring.
const PARTITIONS_MAX: usize = 1 << PARTITION_BITS_MAX;

/// Nesting depth of a delta's message: the delta, its list of changes, a change, its node, the node's addresses, their
/// texts.
const NESTING: i32 = 8;

/// Encodes a delta as a message of its own, to be sent in pieces. `None` if [`encode_delta`] can't write it.
pub fn write_delta(delta: &Delta) -> Option<Bytes> {
    let mut message = Builder::new_default();
    let is_told = encode_delta(message.init_root(), delta);
    is_told.then(|| serialize::write_message_to_words(&message).into())
}

pub fn read_delta(bytes: &[u8]) -> Result<Delta, Failure> {
    let mut options = ReaderOptions::new();
    // Everything in the message is read once. This limit stops a message that refers to the same objects many times.
    options.traversal_limit_in_words(Some(2 * bytes.len() / size_of::<u64>())).nesting_limit(NESTING);
    let message = serialize::read_message(&mut &bytes[..], options).map_err(|error| malformed("delta", error))?;
    decode_delta(message.get_root().map_err(|error| malformed("delta", error))?)
}

/// Writes a delta. With more different spans than the format allows, it writes nothing and returns `false`: then the
/// layout itself must be sent.
pub fn encode_delta(mut wire: wire::ring_delta::Builder<'_>, delta: &Delta) -> bool {
    let (kinds, runs) = span_kinds(&delta.spans);
    if kinds.len() > usize::from(u16::MAX) {
        return false;
    }
    wire.set_from_epoch(delta.from_epoch);
    wire.set_from_hash(&delta.from_hash);
    wire.set_epoch(delta.epoch);
    wire.set_hash(&delta.hash);
    wire.set_parent_hash(&delta.parent_hash);
    wire.set_node_count(list_length(delta.member_count));
    let mut nodes = wire.reborrow().init_nodes(list_length(delta.members.len()));
    for (at, (position, member)) in (0..).zip(&delta.members) {
        let mut change = nodes.reborrow().get(at);
        change.set_position(position.0);
        encode_member(change.init_node(), member);
    }
    let mut electors = wire.reborrow().init_electors(list_length(delta.acceptors.len()));
    (0..).zip(&delta.acceptors).for_each(|(at, acceptor)| electors.set(at, acceptor.0));
    wire.set_buckets_changed(delta.buckets.is_some());
    if let Some(changed) = &delta.buckets {
        let mut buckets = wire.reborrow().init_buckets(list_length(changed.len()));
        for (at, (name, properties)) in (0..).zip(changed) {
            encode_bucket(buckets.reborrow().get(at), name, properties);
        }
    }
    let mut partitions = wire.reborrow().init_partitions(list_length(delta.partitions.len()));
    (0..).zip(&delta.partitions).for_each(|(at, partition)| partitions.set(at, *partition));
    let mut slots = wire.reborrow().init_slots(list_length(delta.slots.len()));
    (0..).zip(&delta.slots).for_each(|(at, slot)| slots.set(at, *slot));
    let mut firsts = wire.reborrow().init_span_firsts(list_length(runs.len()));
    (0..).zip(&runs).for_each(|(at, (first, _))| firsts.set(at, *first));
    let mut numbers = wire.reborrow().init_span_kinds(list_length(runs.len()));
    (0..).zip(&runs).for_each(|(at, (_, kind))| numbers.set(at, u16::try_from(*kind).unwrap_or(u16::MAX)));
    let mut table = wire.init_spans(list_length(kinds.len()));
    for (at, kind) in (0..).zip(&kinds) {
        let mut entry = table.reborrow().get(at);
        entry.set_since(kind.since);
        entry.set_oldest(kind.oldest);
    }
    true
}

/// Reads a delta. [`Delta::apply`] checks whether it fits the receiver's layout.
pub fn decode_delta(wire: wire::ring_delta::Reader<'_>) -> Result<Delta, Failure> {
    let nodes = wire.get_nodes().map_err(|error| malformed("delta.nodes", error))?;
    bounded("delta.nodes", nodes.len(), NODES_MAX, "nodes")?;
    bounded("delta.nodeCount", wire.get_node_count(), NODES_MAX, "nodes")?;
    let members = nodes.iter().map(|change| {
        let node = change.get_node().map_err(|error| malformed("delta.nodes.node", error))?;
        Ok((NodeIndex(change.get_position()), decode_member(node)?))
    });
    let members = members.collect::<Result<Vec<_>, Failure>>()?;
    let electors = wire.get_electors().map_err(|error| malformed("delta.electors", error))?;
    bounded("delta.electors", electors.len(), NODES_MAX, "acceptors")?;
    let partitions = wire.get_partitions().map_err(|error| malformed("delta.partitions", error))?;
    bounded("delta.partitions", partitions.len(), PARTITIONS_MAX, "partitions")?;
    let slots = wire.get_slots().map_err(|error| malformed("delta.slots", error))?;
    bounded("delta.slots", slots.len(), PARTITIONS_MAX * usize::from(REPLICAS_MAX), "slots")?;
    Ok(Delta {
        from_epoch: wire.get_from_epoch(),
        from_hash: decode_fixed("delta.fromHash", wire.get_from_hash())?,
        epoch: wire.get_epoch(),
        hash: decode_fixed("delta.hash", wire.get_hash())?,
        parent_hash: decode_fixed("delta.parentHash", wire.get_parent_hash())?,
        member_count: wire.get_node_count() as usize,
        members,
        acceptors: electors.iter().map(NodeIndex).collect(),
        buckets: decode_buckets(wire)?,
        partitions: partitions.iter().collect(),
        slots: slots.iter().collect(),
        spans: decode_spans(wire)?,
    })
}

fn decode_buckets(
    wire: wire::ring_delta::Reader<'_>,
) -> Result<Option<BTreeMap<String, dynamo::layout::BucketProperties>>, Failure> {
    if !wire.get_buckets_changed() {
        return Ok(None);
    }
    let buckets = wire.get_buckets().map_err(|error| malformed("delta.buckets", error))?;
    bounded("delta.buckets", buckets.len(), BUCKETS_MAX, "buckets")?;
    buckets.iter().map(decode_bucket).collect::<Result<_, _>>().map(Some)
}

fn decode_spans(wire: wire::ring_delta::Reader<'_>) -> Result<Spans, Failure> {
    let firsts = wire.get_span_firsts().map_err(|error| malformed("delta.spanFirsts", error))?;
    let numbers = wire.get_span_kinds().map_err(|error| malformed("delta.spanKinds", error))?;
    let table = wire.get_spans().map_err(|error| malformed("delta.spans", error))?;
    bounded("delta.spanFirsts", firsts.len(), PARTITIONS_MAX, "runs")?;
    bounded("delta.spans", table.len(), usize::from(u16::MAX), "kinds of spans")?;
    if firsts.len() != numbers.len() {
        return Err(invalid("delta.spanKinds", "expected one per run"));
    }
    let kinds: Vec<Span> =
        table.iter().map(|kind| Span { since: kind.get_since(), oldest: kind.get_oldest() }).collect();
    let runs = firsts.iter().zip(numbers.iter()).map(|(first, number)| {
        let span = kinds.get(usize::from(number)).copied();
        span.map(|span| SpanRun { first, span }).ok_or_else(|| invalid("delta.spanKinds", "unknown kind"))
    });
    runs.collect::<Result<Vec<_>, _>>().map(Spans::from_runs)
}

fn bounded(field: &'static str, length: u32, most: usize, unit: &'static str) -> Result<(), Failure> {
    check_limit(field, most, length as usize, unit)
}
