//! Encodes and decodes `hello`, the handshake that opens every connection. It carries the caller's role and
//! credentials, both sides' identities and versions, and the node's limits.

use bytes::Bytes;
use dynamo::{ident::NodeId, operation::Failure, upgrade::NodeVersions};

use super::{
    ReplyHeader, bounded_data, check_limit, decode_optional_failure, decode_u128, encode_failure, invalid,
    lenient_text, list_length, malformed,
    upgrade::{decode_versions, encode_versions},
};
use crate::node_capnp as wire;

/// The maximum size of credentials, which are only a token or a proof of the cluster secret.
const CREDENTIALS_BYTES_MAX: usize = 4096;

/// Maximum number of store positions (write counts) that a node reports: one for each of its at most 16 shards.
const POSITIONS_MAX: u32 = 16;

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
    /// `None` before release 0.2.0.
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
    /// `None` before release 0.2.0.
    pub versions: Option<NodeVersions>,
}

impl HelloRequest {
    pub fn encode(&self, mut wire: wire::hello_request::Builder<'_>) {
        wire.set_protocol_min(self.protocol_min);
        wire.set_protocol_max(self.protocol_max);
        wire.set_client(&self.client);
        wire.set_role(match self.role {
            Role::Client => wire::Role::Client,
            Role::Peer => wire::Role::Peer,
            Role::PeerBulk => wire::Role::PeerBulk,
            Role::Region => wire::Role::Region,
        });
        wire.set_credentials(&self.credentials);
        if let Some(peer) = &self.peer {
            let mut introduction = wire.init_peer();
            introduction.set_cluster(&peer.cluster.to_be_bytes());
            introduction.set_node(&peer.node.0.to_be_bytes());
            introduction.set_directory(&peer.directory.to_be_bytes());
            introduction.set_epoch(peer.epoch);
            introduction.set_layout_hash(&peer.layout_hash);
            introduction.set_process(&peer.process.to_be_bytes());
            introduction.set_expected(&peer.expected);
            introduction.set_address(&peer.address);
            if let Some(versions) = peer.versions {
                encode_versions(introduction.reborrow().init_versions(), versions);
            }
            encode_positions(introduction.init_positions(list_length(peer.positions.len())), &peer.positions);
        }
    }

    pub fn decode(wire: wire::hello_request::Reader<'_>) -> Result<Self, Failure> {
        let role = match wire.get_role() {
            Ok(wire::Role::Client) => Role::Client,
            Ok(wire::Role::Peer) => Role::Peer,
            Ok(wire::Role::PeerBulk) => Role::PeerBulk,
            Ok(wire::Role::Region) => Role::Region,
            Err(unknown) => return Err(invalid("role", format_args!("{} is unknown to this node", unknown.0))),
        };
        let peer = match wire.has_peer() {
            true => Some(introduction(wire.get_peer().map_err(|error| malformed("peer", error))?)?),
            false => None,
        };
        Ok(Self {
            protocol_min: wire.get_protocol_min(),
            protocol_max: wire.get_protocol_max(),
            client: lenient_text(wire.get_client()),
            role,
            credentials: bounded_data("credentials", wire.get_credentials(), CREDENTIALS_BYTES_MAX)?,
            peer,
        })
    }
}

impl HelloReply {
    pub fn encode(&self, mut wire: wire::hello_reply::Builder<'_>) {
        self.header.encode(wire.reborrow().init_header());
        wire.set_protocol(self.protocol);
        wire.set_server(&self.server);
        wire.set_cluster(&self.cluster.to_be_bytes());
        wire.set_node(&self.node.0.to_be_bytes());
        wire.set_name(&self.name);
        wire.set_directory(&self.directory.to_be_bytes());
        wire.set_process(&self.process.to_be_bytes());
        encode_positions(wire.reborrow().init_positions(list_length(self.positions.len())), &self.positions);
        if let Some(versions) = self.versions {
            encode_versions(wire.reborrow().init_versions(), versions);
        }
        let mut limits = wire.init_limits();
        limits.set_key_bytes_max(self.limits.key_bytes_max);
        limits.set_value_bytes_max(self.limits.value_bytes_max);
        limits.set_batch_operations_max(self.limits.batch_operations_max);
        limits.set_batch_bytes_max(self.limits.batch_bytes_max);
        limits.set_calls_in_flight_max(self.limits.calls_in_flight_max);
    }

    /// Writes an error instead of a reply.
    pub fn encode_refusal(header: &ReplyHeader, failure: &Failure, mut wire: wire::hello_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        encode_failure(wire.init_error(), failure);
    }

    /// Reads a reply without its capabilities; fails with the error that it contains.
    pub fn decode(wire: wire::hello_reply::Reader<'_>) -> Result<Self, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        let limits = wire.get_limits().map_err(|error| malformed("limits", error))?;
        Ok(Self {
            header: ReplyHeader::decode(wire.get_header()),
            protocol: wire.get_protocol(),
            server: lenient_text(wire.get_server()),
            cluster: decode_u128("cluster", wire.get_cluster())?,
            node: NodeId(decode_u128("node", wire.get_node())?),
            name: lenient_text(wire.get_name()),
            limits: NodeLimits {
                key_bytes_max: limits.get_key_bytes_max(),
                value_bytes_max: limits.get_value_bytes_max(),
                batch_operations_max: limits.get_batch_operations_max(),
                batch_bytes_max: limits.get_batch_bytes_max(),
                calls_in_flight_max: limits.get_calls_in_flight_max(),
            },
            directory: decode_u128("directory", wire.get_directory())?,
            positions: decode_positions(wire.get_positions())?,
            process: process(wire.has_process(), wire.get_process())?,
            versions: wire.has_versions().then(|| decode_versions(wire.get_versions())).transpose()?,
        })
    }
}

/// Older nodes do not send this field.
fn process(is_present_field: bool, data: capnp::Result<&[u8]>) -> Result<u128, Failure> {
    if is_present_field { decode_u128("process", data) } else { Ok(0) }
}

fn introduction(wire: wire::peer_introduction::Reader<'_>) -> Result<PeerIntroduction, Failure> {
    Ok(PeerIntroduction {
        cluster: decode_u128("peer.cluster", wire.get_cluster())?,
        node: NodeId(decode_u128("peer.node", wire.get_node())?),
        directory: decode_u128("peer.directory", wire.get_directory())?,
        epoch: wire.get_epoch(),
        layout_hash: super::decode_fixed("peer.layoutHash", wire.get_layout_hash())?,
        positions: decode_positions(wire.get_positions())?,
        process: process(wire.has_process(), wire.get_process())?,
        expected: lenient_text(wire.get_expected()),
        address: lenient_text(wire.get_address()),
        versions: wire.has_versions().then(|| decode_versions(wire.get_versions())).transpose()?,
    })
}

/// Writes positions into a list of the same length.
pub fn encode_positions(mut list: capnp::primitive_list::Builder<'_, u64>, positions: &[u64]) {
    for (at, position) in (0..list.len()).zip(positions) {
        list.set(at, *position);
    }
}

/// Reads positions.
pub fn decode_positions(list: capnp::Result<capnp::primitive_list::Reader<'_, u64>>) -> Result<Vec<u64>, Failure> {
    let list = list.map_err(|error| malformed("positions", error))?;
    check_limit("positions", POSITIONS_MAX as usize, list.len() as usize, "entries")?;
    Ok(list.iter().collect())
}
