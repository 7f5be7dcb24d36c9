//! Encodes and decodes `hello`, the handshake that opens every connection. It carries the caller's role and
//! credentials, both sides' identities and versions, and the node's limits.

use bytes::Bytes;
use dynamo::{ident::NodeId, operation::Failure, upgrade::NodeVersions};

use super::{
    ReplyHeader, check_limit, invalid, malformed,
    mapping::{
        AtMost, Displayed, Mapped, Nullable, OrDefault, Source, Target, map_fields, map_values, read_reply,
        read_request, write_reply, write_request,
    },
};
use crate::node_capnp as wire;

/// The maximum size of credentials, which are only a token or a proof of the cluster secret.
const CREDENTIALS_BYTES_MAX: usize = 4096;

/// Maximum number of store positions (write counts) that a node reports: one for each of its at most 16 shards.
const POSITIONS_MAX: usize = 16;

/// What kind of client the caller is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// An application.
    #[default]
    Client,
    /// Another node, for foreground work.
    Peer,
    /// Another node, for background work.
    PeerBulk,
    /// A node of another region.
    Region,
}

/// The caller's half of the handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HelloRequest {
    /// The lowest protocol version it speaks.
    pub protocol_min: u16,
    /// The highest protocol version it speaks.
    pub protocol_max: u16,
    /// Its name and version, for logs.
    pub client: String,
    pub role: Role,
    /// Proof of the role.
    pub credentials: Bytes,
    /// Its identity, if it is a node.
    pub peer: Option<PeerIntroduction>,
}

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIntroduction {
    pub cluster: u128,
    pub node: NodeId,
    /// The id of its data directory.
    pub directory: u128,
    pub epoch: u64,
    pub layout_hash: [u8; 16],
    /// The number of changes that each shard of its store has ever made durable, as of the start of its process.
    pub positions: Vec<u64>,
    /// The id of its process; 0 if it gives none.
    pub process: u128,
    /// The name that its ring has for the node at the called address; empty if it gives none.
    pub expected: String,
    /// The address at which the caller itself can be reached; empty if it gives none.
    pub address: String,
    /// Optional, so that an unsupported release gets a clear refusal.
    pub versions: Option<NodeVersions>,
}

/// The limits of a node. A request beyond them gets the error `tooLarge`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLimits {
    /// Maximum key size.
    pub key_bytes_max: u32,
    /// Maximum value size.
    pub value_bytes_max: u32,
    /// Maximum number of operations per batch.
    pub batch_operations_max: u32,
    /// Maximum bytes per batch.
    pub batch_bytes_max: u32,
    /// Maximum number of calls in flight per connection.
    pub calls_in_flight_max: u32,
}

/// The node's half of the handshake. The caller of `encode` adds the capabilities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HelloReply {
    pub header: ReplyHeader,
    /// The protocol version of this connection.
    pub protocol: u16,
    /// Its software and version.
    pub server: String,
    pub cluster: u128,
    pub node: NodeId,
    pub name: String,
    pub limits: NodeLimits,
    /// The id of its data directory.
    pub directory: u128,
    /// The number of changes that each shard of its store has ever made durable, as of the start of its process. Only
    /// sent to peers.
    pub positions: Vec<u64>,
    /// The id of its process; 0 if it gives none.
    pub process: u128,
    /// Optional, so that an unsupported release gets a clear refusal.
    pub versions: Option<NodeVersions>,
}

map_values! { Role: |source| read_role(source.enumerant()), |role| wire_role(*role); }
map_fields! {
    HelloRequest: protocol_min, protocol_max, client = Displayed("client"), role,
    credentials = AtMost("credentials", CREDENTIALS_BYTES_MAX),
    peer = Nullable("peer"),
}
map_fields! {
    PeerIntroduction: cluster = "peer.cluster", node = "peer.node", directory = "peer.directory", epoch,
    layout_hash = "peer.layoutHash",
    process = OrDefault("process"),
    expected = Displayed("expected"),
    address = Displayed("address"),
    versions = Nullable("versions"),
    positions = AtMost("positions", POSITIONS_MAX),
}
map_fields! { NodeLimits: key_bytes_max, value_bytes_max, batch_operations_max, batch_bytes_max, calls_in_flight_max }
map_fields! {
    HelloReply: header, protocol, server, cluster, node, name, directory, limits,
    process = OrDefault("process"),
    positions = AtMost("positions", POSITIONS_MAX),
    versions = Nullable("versions"),
}

impl HelloRequest {
    pub fn encode(&self, wire: wire::hello_request::Builder<'_>) {
        write_request(self, wire);
    }

    pub fn decode(wire: wire::hello_request::Reader<'_>) -> Result<Self, Failure> {
        read_request(wire)
    }
}

impl HelloReply {
    pub fn encode(&self, wire: wire::hello_reply::Builder<'_>) {
        write_request(self, wire);
    }

    /// Writes an error instead of a reply.
    pub fn encode_refusal(header: &ReplyHeader, failure: &Failure, wire: wire::hello_reply::Builder<'_>) {
        write_reply::<Self>(&Err(failure.clone()), header, wire);
    }

    /// Reads a reply without its capabilities; fails with the error that it contains.
    pub fn decode(wire: wire::hello_reply::Reader<'_>) -> Result<Self, Failure> {
        read_reply(wire)
    }
}

fn wire_role(role: Role) -> wire::Role {
    match role {
        Role::Client => wire::Role::Client,
        Role::Peer => wire::Role::Peer,
        Role::PeerBulk => wire::Role::PeerBulk,
        Role::Region => wire::Role::Region,
    }
}

fn read_role(number: u16) -> Result<Role, Failure> {
    match number.try_into() {
        Ok(wire::Role::Client) => Ok(Role::Client),
        Ok(wire::Role::Peer) => Ok(Role::Peer),
        Ok(wire::Role::PeerBulk) => Ok(Role::PeerBulk),
        Ok(wire::Role::Region) => Ok(Role::Region),
        Err(_) => Err(invalid("role", format_args!("{number} is unknown to this node"))),
    }
}

/// Reads positions.
pub fn decode_positions(list: capnp::Result<capnp::primitive_list::Reader<'_, u64>>) -> Result<Vec<u64>, Failure> {
    let list = list.map_err(|error| malformed("positions", error))?;
    check_limit("positions", POSITIONS_MAX, list.len() as usize, "entries")?;
    Ok(list.iter().collect())
}
