//! Encodes and decodes two kinds of `Admin` messages: the cluster overview, which one node collects from all others,
//! and the *lock-out*, which permanently rejects the data of a replaced node.

use bytes::Bytes;
use dynamo::{departures::Departure, ident::NodeId, operation::Failure, planner::QuorumCoverage};

use super::super::{
    ReplyHeader, bounded_data, check_limit, decode_optional_failure, decode_u128, encode_failure, lenient_text,
    list_length, malformed,
};
use crate::admin_capnp as wire;

/// Maximum number of sets of hypothetically down nodes that one request can ask about. A command needs only a few.
pub const ABSENT_SETS_MAX: usize = 16;

/// Maximum encoded size of one set of down nodes: all nodes of the largest ring.
const ABSENT_BYTES_MAX: usize = 16 * dynamo::layout::NODES_MAX;

/// The state of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterOverview {
    /// The epoch (version) of the ring layout that the overview refers to.
    pub epoch: u64,
    /// The nodes of that layout that have not left.
    pub nodes: Vec<NodeOverview>,
    /// For each requested set of absent nodes, how many partitions still have a quorum without them.
    pub coverage: Vec<QuorumCoverage>,
    /// The time by the node's clock, in milliseconds since 1970.
    pub wall_ms: u64,
}

/// A node's state, as seen by the node that collected the overview.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeOverview {
    pub id: NodeId,
    /// Whether it replied.
    pub answered: bool,
    /// How it departed, if it did.
    pub departure: Option<Departure>,
    /// Whether the node owns partitions, counting both old and new owners of partitions that may still be moving.
    pub is_needed: bool,
    /// How far the node's clock is ahead of the collecting node's clock.
    pub clock_ahead_ms: i64,
    /// The error bound of `clock_ahead_ms`.
    pub clock_uncertainty_ms: u32,
}

impl NodeOverview {
    /// Whether the node does not reply, and has either left or been replaced and is no longer needed.
    pub fn is_gone(&self) -> bool {
        let is_done = match self.departure {
            Some(Departure::Left | Departure::Rejected) => true,
            Some(Departure::Replaced) => !self.is_needed,
            None => false,
        };
        is_done && !self.answered
    }
}

impl ClusterOverview {
    /// Writes the overview, or the error if there is none, with its header.
    pub fn encode(result: &Result<Self, Failure>, header: &ReplyHeader, mut wire: wire::overview_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        let overview = match result {
            Ok(overview) => overview,
            Err(failure) => return encode_failure(wire.init_error(), failure),
        };
        wire.set_epoch(overview.epoch);
        wire.set_wall_ms(overview.wall_ms);
        let mut nodes = wire.reborrow().init_nodes(list_length(overview.nodes.len()));
        for (at, node) in (0..).zip(&overview.nodes) {
            let mut entry = nodes.reborrow().get(at);
            entry.set_node(&node.id.0.to_be_bytes());
            entry.set_answered(node.answered);
            entry.set_departure(node.departure.map_or("", word));
            entry.set_needed(node.is_needed);
            entry.set_ahead_ms(node.clock_ahead_ms);
            entry.set_blur_ms(node.clock_uncertainty_ms);
        }
        let mut coverage = wire.init_coverage(list_length(overview.coverage.len()));
        for (at, one) in (0..).zip(&overview.coverage) {
            let mut entry = coverage.reborrow().get(at);
            entry.set_unavailable(one.unavailable);
            entry.set_deserted(one.deserted);
            entry.set_bare(one.bare);
        }
    }

    pub fn decode(wire: wire::overview_reply::Reader<'_>) -> Result<Self, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        let nodes = wire.get_nodes().map_err(|error| malformed("nodes", error))?;
        let coverage = wire.get_coverage().map_err(|error| malformed("coverage", error))?;
        let node = |node: wire::node_overview::Reader<'_>| {
            Ok(NodeOverview {
                id: NodeId(decode_u128("nodes.node", node.get_node())?),
                answered: node.get_answered(),
                departure: departure(&lenient_text(node.get_departure())),
                is_needed: node.get_needed(),
                clock_ahead_ms: node.get_ahead_ms(),
                clock_uncertainty_ms: node.get_blur_ms(),
            })
        };
        let decode_coverage = |entry: wire::coverage::Reader<'_>| QuorumCoverage {
            unavailable: entry.get_unavailable(),
            deserted: entry.get_deserted(),
            bare: entry.get_bare(),
        };
        Ok(Self {
            epoch: wire.get_epoch(),
            nodes: nodes.iter().take(dynamo::layout::NODES_MAX).map(node).collect::<Result<_, Failure>>()?,
            coverage: coverage.iter().take(ABSENT_SETS_MAX).map(decode_coverage).collect(),
            wall_ms: wire.get_wall_ms(),
        })
    }
}

/// Writes the sets of nodes for which to report what fails while they are down; the header is written separately.
pub fn encode_absent(wire: wire::overview_request::Builder<'_>, absent: &[Vec<NodeId>]) {
    let mut list = wire.init_absent(list_length(absent.len()));
    for (at, nodes) in (0..).zip(absent) {
        list.set(at, &nodes.iter().flat_map(|node| node.0.to_be_bytes()).collect::<Vec<u8>>());
    }
}

pub fn decode_absent(wire: wire::overview_request::Reader<'_>) -> Result<Vec<Vec<NodeId>>, Failure> {
    let sets = wire.get_absent().map_err(|error| malformed("absent", error))?;
    check_limit("absent", ABSENT_SETS_MAX, sets.len() as usize, "sets")?;
    let nodes = |bytes: Bytes| {
        let ids = bytes.as_chunks().0.iter();
        ids.map(|id: &[u8; 16]| NodeId(u128::from_be_bytes(*id))).collect()
    };
    sets.iter().map(|set| Ok(nodes(bounded_data("absent", set, ABSENT_BYTES_MAX)?))).collect()
}

/// Writes the result of a lock-out, with the header.
pub fn encode_forgotten(result: &Result<(), Failure>, header: &ReplyHeader, mut wire: wire::forget_reply::Builder<'_>) {
    header.encode(wire.reborrow().init_header());
    if let Err(failure) = result {
        encode_failure(wire.init_error(), failure);
    }
}

/// Reads which node to lock out.
pub fn decode_forget(wire: wire::forget_request::Reader<'_>) -> Result<NodeId, Failure> {
    decode_u128("node", wire.get_node()).map(NodeId)
}

/// Reads the result of a lock-out.
pub fn decode_forgotten(wire: wire::forget_reply::Reader<'_>) -> Result<(), Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())
}

fn word(departure: Departure) -> &'static str {
    match departure {
        Departure::Replaced => "replaced",
        Departure::Left => "left",
        Departure::Rejected => "forgotten",
    }
}

/// A newer node may send an unknown value. The member then counts as not departed, and is queried like all others.
fn departure(word: &str) -> Option<Departure> {
    match word {
        "replaced" => Some(Departure::Replaced),
        "left" => Some(Departure::Left),
        "forgotten" => Some(Departure::Rejected),
        _ => None,
    }
}
