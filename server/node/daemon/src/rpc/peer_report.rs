//! Collects this node's view of its peers' health, for `status` and metrics. With more than [`LISTED_PEERS_MAX`] peers,
//! most are only counted instead of listed.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use control::ClusterState;
use dynamo::{
    hint::HintUsage,
    layout::{Member, MemberState, NodeIndex},
    ring::topology::LISTED_PEERS_MAX,
};
use schema::convert::{PeerCount, PeerStatus};
use server::{
    gossip::Liveness,
    membership::{PeerGauge, PeerHealth, RingSnapshot},
    worker::NodeParts,
};
use store::HintStatus;

pub(crate) struct PeerReport<'k> {
    /// The peers that are listed individually. Includes every peer that this node has hints for, because scans and
    /// backups rely on that information.
    pub(crate) listed: Vec<PeerView<'k>>,
    pub(crate) omitted: Vec<PeerView<'k>>,
}

pub(crate) struct PeerView<'k> {
    pub(crate) index: NodeIndex,
    pub(crate) member: &'k Member,
    /// The worst state that any worker sees.
    pub(crate) health: PeerHealth,
    pub(crate) round_trip_micros: u32,
    pub(crate) hints: HintUsage,
    pub(crate) has_departed: bool,
    liveness: Option<Liveness>,
}

impl<'k> PeerReport<'k> {
    /// Builds the report. Omits former members that are unreachable and have no hints here.
    pub(crate) fn new(node: &NodeParts, known: &'k RingSnapshot, hints: &HintStatus) -> Self {
        let hints: BTreeMap<_, _> = hints.backlog.iter().copied().collect();
        let peers = known.others().map(|(index, member)| PeerView {
            index,
            member,
            health: known.gauges(index).map(PeerGauge::health).max().unwrap_or(PeerHealth::Unknown),
            round_trip_micros: known.gauges(index).map(PeerGauge::round_trip_micros).max().unwrap_or_default(),
            hints: hints.get(&member.id).copied().unwrap_or_default(),
            has_departed: node.membership.departure_of(member.id).is_some(),
            liveness: node.gossip.liveness(member.id),
        });
        let peers: Vec<_> =
            peers.filter(|peer| !peer.has_departed || peer.health.is_reached() || peer.hints.records > 0).collect();
        let lists_all = peers.len() <= LISTED_PEERS_MAX;
        let problems = peers.iter().filter(|peer| peer.hints.records == 0 && peer.has_problem());
        let worst = least_healthy(problems.map(|peer| (peer.index, peer.health)).collect());
        let (listed, omitted) =
            peers.into_iter().partition(|peer| lists_all || peer.hints.records > 0 || worst.contains(&peer.index));
        Self { listed, omitted }
    }

    pub(super) fn omitted_counts(&self) -> Vec<PeerCount> {
        let mut counts = BTreeMap::new();
        for peer in &self.omitted {
            *counts.entry((peer.health, peer.gossip())).or_default() += 1;
        }
        counts
            .into_iter()
            .map(|((health, gossip), count)| PeerCount {
                state: health.word().to_owned(),
                gossip: gossip.to_owned(),
                count,
            })
            .collect()
    }

    pub(super) fn omitted_down(&self) -> impl Iterator<Item = NodeIndex> {
        self.omitted.iter().filter(|peer| peer.health == PeerHealth::Down).map(|peer| peer.index)
    }
}

impl PeerView<'_> {
    pub(super) fn status(&self) -> PeerStatus {
        PeerStatus {
            node: self.index,
            state: self.health.word().to_owned(),
            round_trip_micros: self.round_trip_micros,
            gossip: self.gossip().to_owned(),
            hints: self.hints.records,
            hint_bytes: self.hints.bytes,
        }
    }

    fn gossip(&self) -> &'static str {
        self.liveness.map_or("", Liveness::word)
    }

    fn has_problem(&self) -> bool {
        self.health != PeerHealth::Up
            || self.liveness == Some(Liveness::Down)
            || self.member.state != MemberState::Active
    }
}

/// The peers to list. Those that are merely leaving must not displace one that is down, which warnings and alerts depend on.
fn least_healthy(mut peers: Vec<(NodeIndex, PeerHealth)>) -> BTreeSet<NodeIndex> {
    peers.sort_by_key(|(_, health)| Reverse(*health));
    peers.into_iter().take(LISTED_PEERS_MAX).map(|(index, _)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::{LISTED_PEERS_MAX, NodeIndex, PeerHealth, least_healthy};

    #[test]
    fn a_peer_that_is_down_is_listed_however_many_are_leaving() {
        let leaving = (0..).map(|index| (NodeIndex(index), PeerHealth::Up)).take(LISTED_PEERS_MAX);
        let listed = least_healthy(leaving.chain([(NodeIndex(99), PeerHealth::Down)]).collect());
        assert_eq!(listed.len(), LISTED_PEERS_MAX);
        assert!(listed.contains(&NodeIndex(99)));
    }
}
