//! The JSON messages of the `Node.init` RPC, by which `quorate init` creates a new ring. A node without a ring has no
//! users yet, so requests are signed with the cluster secret.

use dynamo::{
    ident::NodeId,
    layout::{Member, MemberState},
    operation::{ErrorCode, Failure},
};
use reports::autopilot::AutopilotAction;
use schema::{
    admin_capnp::json_reply,
    convert::{ReplyHeader, write_reply},
};
use serde::{Deserialize, Serialize};
use server::config::Secret;

const KEY_CONTEXT: &str = "quorate 2026-12 init key, version 1";

/// A request from `quorate init`. One that changes state includes its receiver's random node id, so it can't be
/// replayed against another data directory.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    Probe,
    /// Persist this node id across restarts, because the first ring layout will contain it.
    Reserve {
        id: u128,
    },
    /// Create the ring.
    Found {
        id: u128,
        founders: Vec<Founder>,
        autopilot: Option<AutopilotAction>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reply {
    Waiting(Candidate),
    InRing { is_ready: bool },
}

/// A node that has no data and waits for a ring.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Candidate {
    pub(crate) founder: Founder,
    /// Its `--join` list.
    pub(crate) through: Vec<String>,
    pub(crate) cluster: ClusterOptions,
    /// Whether it will refuse remote clients until the cluster has users.
    #[serde(default)]
    pub(crate) needs_users: bool,
}

/// The settings on which all initial members (founders) must agree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterOptions {
    pub(crate) name: String,
    pub(crate) replicas: u8,
    pub(crate) version: u16,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Founder {
    pub(crate) id: u128,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) zone: String,
    pub(crate) weight: u32,
}

#[derive(Serialize, Deserialize)]
struct Envelope {
    request: String,
    signature: [u8; 32],
}

impl Request {
    pub(crate) fn sign(&self, secret: &Secret) -> Result<Vec<u8>, Failure> {
        let request = serde_json::to_string(self).map_err(malformed)?;
        serde_json::to_vec(&Envelope { signature: signature(secret, &request).into(), request }).map_err(malformed)
    }

    pub(crate) fn verify(json: &[u8], secret: &Secret) -> Result<Self, Failure> {
        let envelope: Envelope = serde_json::from_slice(json).map_err(malformed)?;
        // `Hash` compares in constant time.
        if signature(secret, &envelope.request) != envelope.signature {
            let message = "the cluster secret differs from this node's; pass it with --secret-file or --config";
            return Err(Failure::new(ErrorCode::Unauthenticated, message));
        }
        serde_json::from_str(&envelope.request).map_err(malformed)
    }
}

impl Reply {
    pub(crate) fn encode(reply: Result<Self, Failure>, wire: json_reply::Builder<'_>) {
        let json = reply.and_then(|reply| serde_json::to_vec(&reply).map_err(malformed));
        write_reply(&json.map(bytes::Bytes::from), &ReplyHeader::default(), wire);
    }
}

impl From<Founder> for Member {
    fn from(Founder { id, name, address, zone, weight }: Founder) -> Self {
        Self { id: NodeId(id), name, zone, weight, addresses: vec![address], state: MemberState::Active }
    }
}

pub(crate) fn malformed(error: impl std::fmt::Display) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, format!("json: {error}"))
}

fn signature(secret: &Secret, request: &str) -> blake3::Hash {
    blake3::keyed_hash(&blake3::derive_key(KEY_CONTEXT, secret.bytes()), request.as_bytes())
}
