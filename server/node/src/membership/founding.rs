//! Bootstraps a new ring: derives its first layout and its cryptographic keys from the configuration. The derivations
//! are deterministic, so nodes with the same `[cluster]` section get the same results without contacting each other.

use std::{collections::BTreeMap, io};

use dynamo::{
    ident::{Id, NodeId},
    layout::{Layout, Member, MemberState},
    planner::{Desired, PlanError, plan},
    rebalance_progress::RebalanceProgress,
    token::TokenKey,
    upgrade::{ClusterVersion, Feature},
};

use crate::config::{ClusterMember, Config, Secret};

/// Context strings for deriving keys from the cluster secret. They must never change, because that would change the
/// keys.
const TOKEN_KEY_CONTEXT: &str = "quorate 2026-11 context token key, version 1";
const PEER_KEY_CONTEXT: &str = "quorate 2026-11 peer introduction key, version 1";

/// Derives a cluster's id from its name. The id is stored in every data directory, and a node that does not know its
/// ring yet sends it in handshakes.
pub fn cluster_id(name: &str) -> u128 {
    u128::from_be_bytes(Id::of(b"quorate cluster", name.as_bytes()).0)
}

/// Whether a ring belongs to the cluster with this name, which is true if the upper halves of their ids are equal.
pub fn is_of_name(ring: u128, name: &str) -> bool {
    ring >> 64 == cluster_id(name) >> 64
}

/// Derives the id of a new ring. The upper half comes from the cluster's name. The lower half distinguishes rings of
/// the same name: it comes from the random node id of a single initial member (founder), or from the addresses of
/// several. In rings created by early releases, it also comes from the name.
fn ring_id(name: &str, founders: &[Member]) -> u128 {
    let mut said = Vec::new();
    for founder in founders {
        said.extend_from_slice(&founder.id.0.to_be_bytes());
        said.extend(founder.addresses.iter().flat_map(|address| address.bytes().chain([0])));
    }
    let own = u128::from_be_bytes(Id::of(b"quorate ring", &said).0) >> 64;
    (cluster_id(name) >> 64) << 64 | own
}

/// Derives the node id of a founder in a ring that has several.
pub(crate) fn node_id(cluster: &str, member: &str) -> NodeId {
    NodeId(u128::from_be_bytes(Id::of(cluster.as_bytes(), member.as_bytes()).0))
}

/// Derives the key that encrypts the causal context tokens which clients receive.
pub(crate) fn token_key(secret: &Secret) -> TokenKey {
    TokenKey(blake3::derive_key(TOKEN_KEY_CONTEXT, secret.bytes()))
}

/// The proof that a node is `node` on `directory`: a keyed hash under the cluster's secret. Without TLS it keeps out other clusters and
/// misconfigured nodes, but not an attacker who listens on the wire.
pub fn peer_proof(secret: &Secret, cluster: u128, node: NodeId, directory: u128) -> blake3::Hash {
    let key = blake3::derive_key(PEER_KEY_CONTEXT, secret.bytes());
    let mut introduction = [0; 48];
    introduction[..16].copy_from_slice(&cluster.to_be_bytes());
    introduction[16..32].copy_from_slice(&node.0.to_be_bytes());
    introduction[32..].copy_from_slice(&directory.to_be_bytes());
    blake3::keyed_hash(&key, &introduction)
}

/// The first layout of the cluster that `config` describes; `me` is the identity of this node.
pub fn first_layout(config: &Config, me: NodeId) -> Result<Layout, PlanError> {
    let member = |member: ClusterMember| Member {
        id: if member.name == config.name { me } else { node_id(&config.cluster.name, &member.name) },
        name: member.name,
        zone: member.zone,
        weight: member.weight,
        addresses: vec![member.address],
        state: MemberState::Active,
    };
    // Unless the version is set, the other founders may have planned the ring with an earlier release.
    let version = config.cluster.version.unwrap_or(ClusterVersion::OLDEST);
    layout_of_founders(config, config.members().into_iter().map(member).collect(), version)
}

/// The first layout of a ring with these members, all of which support `version`.
pub fn layout_of_founders(config: &Config, members: Vec<Member>, version: ClusterVersion) -> Result<Layout, PlanError> {
    let is_shared = version >= Feature::SharedFirstOwners.since();
    let desired = Desired {
        // Founders that plan different layouts must not take them for the same ring.
        cluster: ring_id(&config.cluster.name, &members) ^ u128::from(is_shared),
        members,
        replacements: BTreeMap::new(),
        replicas: config.cluster.replicas,
        partition_bits: None,
        buckets: config.buckets.clone(),
        progress: RebalanceProgress::Complete,
    };
    let mut layout = plan(None, &desired)?.layout;
    if is_shared {
        layout.share_first_owners();
    }
    Ok(layout)
}

/// The identity for a new data directory. In a cluster with listed members it comes from the name, because all of them must plan the same
/// first layout. Otherwise it is random, so that a node which lost its directory never returns under its old identity.
pub fn new_id(config: &Config) -> io::Result<NodeId> {
    if config.join.through.is_empty() && !config.cluster.members.is_empty() {
        return Ok(node_id(&config.cluster.name, &config.name));
    }
    random_id()
}

/// A random identity.
pub fn random_id() -> io::Result<NodeId> {
    let mut drawn = [0; 16];
    getrandom::fill(&mut drawn).map_err(io::Error::other)?;
    Ok(NodeId(u128::from_be_bytes(drawn)))
}

/// The settings that differ from the ring, as sentences. The ring decides: `[cluster]` and `[buckets]` are read when a ring is founded, and
/// later changes are in the ring only.
pub fn differences(layout: &Layout, me: NodeId, config: &Config) -> Vec<String> {
    let mut found = Vec::new();
    if layout.replicas != config.cluster.replicas {
        found.push(format!(
            "cluster.replicas: {} in the configuration, {} in the ring",
            config.cluster.replicas, layout.replicas
        ));
    }
    let present = |member: &&Member| member.id == me && member.state != MemberState::Gone;
    let listed = config.cluster.members.iter().find(|member| member.name == config.name);
    if let (Some(here), Some(listed)) = (layout.members.iter().find(present), listed) {
        let name = &here.name;
        if here.zone != listed.zone {
            let (there, here) = (&listed.zone, &here.zone);
            found.push(format!(
                "cluster.members: {name} is in zone {there} in the configuration, in {here} in the ring"
            ));
        }
        if here.weight != listed.weight {
            let (there, here) = (listed.weight, here.weight);
            found.push(format!("cluster.members: {name} has weight {there} in the configuration, {here} in the ring"));
        }
    }
    let differing = config.buckets.iter().filter(|(name, properties)| layout.bucket(name) != **properties);
    found.extend(differing.map(|(name, _)| format!("buckets.{name}: its properties differ from those in the ring")));
    found
}

#[cfg(test)]
mod tests {
    use super::{cluster_id, differences, first_layout, is_of_name, new_id, peer_proof};
    use crate::config::{ClusterMember, Config, Secret};

    fn config(names: &[&str]) -> Config {
        let mut config = Config::default();
        config.cluster.members = names
            .iter()
            .enumerate()
            .map(|(at, name)| ClusterMember {
                name: (*name).to_owned(),
                address: format!("127.0.0.1:{}", 7601 + at),
                zone: "z".into(),
                weight: 100,
            })
            .collect();
        config
    }

    #[test]
    fn every_node_plans_the_same_first_layout() {
        let mut elsewhere = config(&["n1", "n2", "n3"]);
        elsewhere.name = "n3".into();
        elsewhere.listen.set_port(7603);
        let layouts = [config(&["n1", "n2", "n3"]), elsewhere]
            .map(|config| first_layout(&config, new_id(&config).unwrap()).unwrap());
        assert_eq!(layouts[0].hash(), layouts[1].hash());
        assert_eq!((layouts[0].epoch, layouts[0].replicas), (1, 3));
    }

    #[test]
    fn every_ring_has_an_identity_of_its_own_and_shows_its_name() {
        let founded = |config: &Config| first_layout(config, new_id(config).unwrap()).unwrap().cluster;
        let mut elsewhere = config(&["n1", "n2"]);
        elsewhere.cluster.members[1].address = "127.0.0.1:1".into();
        let alone = config(&[]);
        let rings = [founded(&alone), founded(&alone), founded(&config(&["n1", "n2"])), founded(&elsewhere)];
        for (at, ring) in rings.iter().enumerate() {
            assert!(is_of_name(*ring, "quorate") && !is_of_name(*ring, "shop"));
            assert!(!rings[..at].contains(ring), "{rings:x?}");
        }
        assert!(is_of_name(cluster_id("shop"), "shop"), "rings of before have the name's identity");
    }

    #[test]
    fn what_the_configuration_says_otherwise_than_the_ring_is_named() {
        let before = config(&["n1", "n2", "n3"]);
        let me = new_id(&before).unwrap();
        let layout = first_layout(&before, me).unwrap();
        assert!(differences(&layout, me, &before).is_empty());
        let mut changed = config(&["n1", "n2", "n4"]);
        changed.cluster.replicas = 5;
        changed.cluster.members[0].zone = "other".into();
        changed.buckets.insert("b".into(), dynamo::layout::BucketProperties { r: 2, ..Default::default() });
        let found = differences(&layout, me, &changed);
        for expected in ["cluster.replicas: 5", "n1 is in zone other", "buckets.b"] {
            assert!(found.iter().any(|sentence| sentence.contains(expected)), "{expected} is missing: {found:?}");
        }
    }

    #[test]
    fn a_node_alone_or_one_that_joins_draws_by_lot_who_it_is() {
        let alone = config(&[]);
        assert_ne!(new_id(&alone).unwrap(), new_id(&alone).unwrap());
        let mut joining = config(&["n1", "n2"]);
        assert_eq!(new_id(&joining).unwrap(), super::node_id("quorate", "n1"));
        joining.join.through = vec!["127.0.0.1:1".into()];
        assert_ne!(new_id(&joining).unwrap(), super::node_id("quorate", "n1"));
    }

    #[test]
    fn a_proof_is_bound_to_node_and_directory_and_secret() {
        let node = super::node_id("c", "n1");
        let proof = peer_proof(&Secret::new("one"), 1, node, 7);
        assert_eq!(proof, peer_proof(&Secret::new("one"), 1, node, 7));
        for other in [
            peer_proof(&Secret::new("two"), 1, node, 7),
            peer_proof(&Secret::new("one"), 2, node, 7),
            peer_proof(&Secret::new("one"), 1, super::node_id("c", "n2"), 7),
            peer_proof(&Secret::new("one"), 1, node, 8),
        ] {
            assert_ne!(proof, other);
        }
    }
}
