//! The messages of `Admin.overview`: the state of the cluster, which one node collects from all others.

use bytes::Bytes;
use dynamo::{departures::Departure, ident::NodeId, layout::NODES_MAX, operation::Failure, planner::QuorumCoverage};

use crate::{
    admin_capnp::overview_request,
    convert::{
        bounded_data, check_limit, list_length, malformed,
        mapping::{AtMost, Converted, map_fields, map_with},
    },
};

/// Maximum number of sets of hypothetically down nodes that one request can ask about. A command needs only a few.
pub const ABSENT_SETS_MAX: usize = 16;

/// Maximum encoded size of one set of down nodes: all nodes of the largest ring.
const ABSENT_BYTES_MAX: usize = 16 * NODES_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverviewRequest {
    /// The sets of nodes for which to report what fails while they are down.
    pub absent: Vec<Vec<NodeId>>,
}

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

map_with! { OverviewRequest: overview_request::Owned, Self::decode, Self::encode }
map_fields! {
    ClusterOverview: epoch, wall_ms,
    nodes = AtMost("nodes", NODES_MAX),
    coverage = AtMost("coverage", ABSENT_SETS_MAX),
}
map_fields! {
    NodeOverview: id = "node", answered, is_needed = "needed", clock_ahead_ms = "aheadMs",
    clock_uncertainty_ms = "blurMs",
    departure = Converted("departure", |sent: String| departure(&sent), |known| known.map_or("", word).to_owned()),
}
map_fields! { QuorumCoverage: unavailable, deserted, bare }

impl OverviewRequest {
    fn encode(&self, wire: overview_request::Builder<'_>) {
        let mut list = wire.init_absent(list_length(self.absent.len()));
        for (at, nodes) in (0..).zip(&self.absent) {
            list.set(at, &nodes.iter().flat_map(|node| node.0.to_be_bytes()).collect::<Vec<u8>>());
        }
    }

    fn decode(wire: overview_request::Reader<'_>) -> Result<Self, Failure> {
        let sets = wire.get_absent().map_err(|error| malformed("absent", error))?;
        check_limit("absent", ABSENT_SETS_MAX, sets.len() as usize, "sets")?;
        let nodes = |bytes: Bytes| bytes.as_chunks().0.iter().map(|id| NodeId(u128::from_be_bytes(*id))).collect();
        let absent = sets.iter().map(|set| bounded_data("absent", set, ABSENT_BYTES_MAX).map(nodes));
        Ok(Self { absent: absent.collect::<Result<_, _>>()? })
    }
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
