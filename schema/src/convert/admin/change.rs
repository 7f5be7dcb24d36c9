//! Encodes and decodes ring changes, such as joins, leaves and new bucket properties, which an operator stages before
//! committing them.

use dynamo::{
    ident::{NodeId, is_bucket_name},
    layout::{BucketProperties, check::ADDRESSES_MAX},
    operation::Failure,
    staging::{Change, STAGED_CHANGES_MAX, Subject},
};

use super::super::{
    check_limit, decode_u128, invalid, list_length, malformed,
    mapping::{AtMost, map_fields, map_with},
    ring::{decode_bucket, decode_member, encode_bucket, encode_member},
    strict_text,
};
use crate::admin_capnp as wire;

/// Changes to stage. If one is unknown, all are rejected, because applying only some could be unsafe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StageRequest {
    pub changes: Vec<Change>,
}

/// New properties of a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SetBucket {
    pub bucket: String,
    pub properties: BucketProperties,
    /// The properties that the caller expects to replace. If the bucket's properties have changed meanwhile, the
    /// request is rejected as a conflict.
    pub before: BucketProperties,
}

map_fields! { StageRequest: changes = AtMost("changes", STAGED_CHANGES_MAX) }
map_with! { SetBucket: wire::set_bucket_request::Owned, Self::decode, Self::encode }
map_with! { Change: wire::ring_change::Owned, decode_change, encode_change }

impl SetBucket {
    fn encode(&self, mut wire: wire::set_bucket_request::Builder<'_>) {
        encode_bucket(wire.reborrow().init_bucket(), &self.bucket, &self.properties);
        encode_bucket(wire.init_before(), &self.bucket, &self.before);
    }

    fn decode(wire: wire::set_bucket_request::Reader<'_>) -> Result<Self, Failure> {
        let (bucket, properties) = decode_bucket(wire.get_bucket().map_err(|error| malformed("bucket", error))?)?;
        let (_, before) = decode_bucket(wire.get_before().map_err(|error| malformed("before", error))?)?;
        Ok(Self { bucket, properties, before })
    }
}

fn encode_change(change: &Change, mut wire: wire::ring_change::Builder<'_>) {
    if let Some(node) = node_of(change) {
        wire.set_node(&node.0.to_be_bytes());
    }
    match change {
        Change::Join(member) => encode_member(wire.init_join(), member),
        Change::Leave(_) => wire.set_leave(()),
        Change::Replace { old, .. } => wire.set_replace(&old.0.to_be_bytes()),
        Change::Lost(_) => wire.set_lost(()),
        Change::Reweight { weight, .. } => wire.set_reweight(*weight),
        Change::Zone { zone, .. } => wire.set_zone(zone),
        Change::Addresses { addresses, .. } => {
            let mut list = wire.init_addresses(list_length(addresses.len()));
            for (at, address) in (0..).zip(addresses) {
                list.set(at, address);
            }
        }
        Change::Bucket { name, properties } => encode_bucket(wire.init_bucket(), name, properties),
        Change::Replicas(replicas) => wire.set_replicas(*replicas),
        Change::PartitionBits(bits) => wire.set_partition_bits(*bits),
        Change::Undo(subject) => {
            let mut undo = wire.init_undo();
            match subject {
                Subject::Node(_) => undo.set_node(()),
                Subject::Bucket(name) => undo.set_bucket(name),
                Subject::Replicas => undo.set_replicas(()),
                Subject::PartitionBits => undo.set_partition_bits(()),
            }
        }
    }
}

/// The node that a change is about.
fn node_of(change: &Change) -> Option<NodeId> {
    match change {
        Change::Join(member) => Some(member.id),
        Change::Leave(node) | Change::Lost(node) | Change::Undo(Subject::Node(node)) => Some(*node),
        Change::Replace { new, .. } => Some(*new),
        Change::Reweight { node, .. } | Change::Zone { node, .. } | Change::Addresses { node, .. } => Some(*node),
        Change::Bucket { .. }
        | Change::Replicas(_)
        | Change::PartitionBits(_)
        | Change::Undo(Subject::Bucket(_) | Subject::Replicas | Subject::PartitionBits) => None,
    }
}

fn decode_change(wire: wire::ring_change::Reader<'_>) -> Result<Change, Failure> {
    use wire::ring_change::Which;
    let node = || decode_u128("changes.node", wire.get_node()).map(NodeId);
    let unknown = |number: u16| invalid("changes", format_args!("kind {number} is unknown to this node"));
    Ok(match wire.which().map_err(|error| unknown(error.0))? {
        Which::Join(member) => {
            let member = decode_member(member.map_err(|error| malformed("changes.join", error))?)?;
            if member.id != node()? {
                return Err(invalid("changes.join", "it refers to a different node than the change does"));
            }
            Change::Join(member)
        }
        Which::Leave(()) => Change::Leave(node()?),
        Which::Replace(old) => Change::Replace { old: NodeId(decode_u128("changes.replace", old)?), new: node()? },
        Which::Lost(()) => Change::Lost(node()?),
        Which::Reweight(weight) => Change::Reweight { node: node()?, weight },
        Which::Zone(zone) => Change::Zone { node: node()?, zone: strict_text("changes.zone", zone)? },
        Which::Addresses(addresses) => {
            let list = addresses.map_err(|error| malformed("changes.addresses", error))?;
            check_limit("changes.addresses", ADDRESSES_MAX, list.len() as usize, "addresses")?;
            let addresses = list.iter().map(|address| strict_text("changes.addresses", address));
            Change::Addresses { node: node()?, addresses: addresses.collect::<Result<_, _>>()? }
        }
        Which::Bucket(bucket) => {
            let bucket = bucket.map_err(|error| malformed("changes.bucket", error))?;
            let (name, properties) = decode_bucket(bucket)?;
            Change::Bucket { name, properties }
        }
        Which::Replicas(replicas) => Change::Replicas(replicas),
        Which::PartitionBits(bits) => Change::PartitionBits(bits),
        Which::Undo(undo) => {
            let undo = undo.map_err(|error| malformed("changes.undo", error))?;
            Change::Undo(decode_subject(undo, node)?)
        }
    })
}

fn decode_subject(
    wire: wire::undo_change::Reader<'_>,
    node: impl Fn() -> Result<NodeId, Failure>,
) -> Result<Subject, Failure> {
    use wire::undo_change::Which;
    let unknown = |number: u16| invalid("changes.undo", format_args!("kind {number} is unknown to this node"));
    Ok(match wire.which().map_err(|error| unknown(error.0))? {
        Which::Node(()) => Subject::Node(node()?),
        Which::Bucket(name) => {
            let name = strict_text("changes.undo.bucket", name)?;
            if !is_bucket_name(name.as_bytes()) {
                return Err(invalid("changes.undo.bucket", "a name must be 1 to 64 bytes from [A-Za-z0-9._-]"));
            }
            Subject::Bucket(name)
        }
        Which::Replicas(()) => Subject::Replicas,
        Which::PartitionBits(()) => Subject::PartitionBits,
    })
}
