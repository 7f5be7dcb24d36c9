//! Converts the cluster layout (its nodes, partition count and replication factor) into objects for TypeScript.

use napi::bindgen_prelude::BigInt;
use napi_derive::napi;
use quorate::{Layout, MemberState};

/// The layout that the client follows.
#[napi(object, object_from_js = false)]
pub struct Ring {
    /// Raised when a whole cluster is restored from a backup.
    pub generation: BigInt,
    /// The number of the layout; a newer layout has a higher one.
    pub epoch: BigInt,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of owners of a partition.
    pub replicas: u32,
    /// The nodes.
    pub nodes: Vec<RingNode>,
}

/// A node of the ring.
#[napi(object, object_from_js = false)]
pub struct RingNode {
    /// Its name.
    pub name: String,
    /// Its failure domain.
    pub zone: String,
    /// Its addresses, the preferred one first.
    pub addresses: Vec<String>,
    /// Its share of the data relative to the others.
    pub weight: u32,
    /// Whether it is leaving the ring and handing over its data.
    pub leaving: bool,
}

impl From<&Layout> for Ring {
    fn from(layout: &Layout) -> Self {
        let node = |member: &quorate::Member| RingNode {
            name: member.name.clone(),
            zone: member.zone.clone(),
            addresses: member.addresses.clone(),
            weight: member.weight,
            leaving: member.state == MemberState::Leaving,
        };
        Self {
            generation: layout.generation.into(),
            epoch: layout.epoch.into(),
            partitions: layout.partitions(),
            replicas: layout.replicas.into(),
            nodes: layout.members.iter().map(node).collect(),
        }
    }
}
