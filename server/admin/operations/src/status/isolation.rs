//! Detects nodes that respond to the status command but can't reach each other, because of a network partition or stale
//! addresses in the ring. Each node then looks healthy by itself, but operations fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dynamo::{
    layout::{Layout, MemberState, NodeIndex},
    quorum::majority,
};
use reports::names::list;

use crate::client::NodeStatus;

/// The delay before the check is repeated, because nodes that have just started may still be connecting.
pub(super) const CONFIRM_AFTER: Duration = Duration::from_secs(1);

/// The nodes that are cut off from the others, and what fails because of that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Isolation {
    /// The nodes that most others do not reach.
    names: Vec<String>,
    /// Partitions for which no node reaches a majority of the owners.
    pub(super) partitions: u32,
}

impl Isolation {
    /// Compares the responding nodes' reports about each other. Returns `None` if they can all reach each other.
    pub(super) fn of(layout: &Layout, nodes: &[NodeStatus]) -> Option<Self> {
        let answering = nodes.iter().filter_map(|node| Some((node.index, node.answer.as_ref().ok()?)));
        let unreached: BTreeMap<NodeIndex, BTreeSet<NodeIndex>> = answering
            .clone()
            .map(|(index, answer)| {
                let down = answer.peers.iter().filter(|peer| peer.state == "down");
                (index, down.map(|peer| peer.node).chain(answer.omitted_down_partners.iter().copied()).collect())
            })
            .collect();
        let mut missed: BTreeMap<NodeIndex, usize> = BTreeMap::new();
        for node in unreached.values().flatten().filter(|node| unreached.contains_key(node)) {
            *missed.entry(*node).or_default() += 1;
        }
        let most = missed.values().copied().max()?;
        let is_apart = |node: &&NodeStatus| missed.get(&node.index) == Some(&most);
        let names = nodes.iter().filter(is_apart).map(|node| node.name.clone()).collect();
        // A node may omit unreachable peers from its status, but always lists those that share a partition with it. So
        // its report still counts for the partitions that it owns.
        let complete = answering.filter(|(_, answer)| answer.omitted_peers.iter().all(|peers| peers.state != "down"));
        let complete: BTreeSet<_> = complete.map(|(index, _)| &unreached[&index]).collect();
        let is_served = |partition| {
            let of_owners = layout.owners(partition).filter_map(|owner| unreached.get(&owner));
            of_owners.chain(complete.iter().copied()).any(|down| {
                let is_reached = |owner| unreached.contains_key(&owner) && !down.contains(&owner);
                has_majority(layout, partition, is_reached)
            })
        };
        let unserved = (0..layout.partitions()).filter(|partition| !is_served(*partition)).count();
        Some(Self { names, partitions: u32::try_from(unserved).unwrap_or(u32::MAX) })
    }

    pub(super) fn describe(&self) -> String {
        let who = list(&self.names);
        let what = match self.names.len() {
            1 => format!("{who} responds to this command, but the other nodes can't reach it"),
            _ => format!("{who} respond to this command, but can't reach each other"),
        };
        format!(
            "{what}. Check the network between them. If their addresses have changed, restart them with --join and \
             the new addresses"
        )
    }
}

fn has_majority(layout: &Layout, partition: u32, is_reached: impl Fn(NodeIndex) -> bool) -> bool {
    let (mut present, mut lost, mut reached) = (0, 0, 0);
    for owner in layout.owners(partition) {
        match layout.member(owner).map(|member| member.state) {
            Some(MemberState::Active | MemberState::Leaving) => present += 1,
            Some(MemberState::Lost | MemberState::Gone) | None => lost += 1,
        }
        reached += usize::from(is_reached(owner));
    }
    reached >= majority(present, lost)
}

#[cfg(test)]
mod tests {
    use dynamo::layout::{Layout, NodeIndex};

    use super::Isolation;
    use crate::client::{NodeStatus, PeerStatus, StatusAnswer};

    /// What is found when each of three nodes does not reach these.
    fn found(unreached: [&[u16]; 3]) -> Option<(String, u32)> {
        let layout = Layout::round_robin(3, 8, 3);
        let peer = |state: &str, node: u16| PeerStatus {
            node: NodeIndex(node),
            state: state.to_owned(),
            round_trip_micros: 0,
            gossip: String::new(),
            hints: 0,
            hint_bytes: 0,
        };
        let node = |(number, down): (u16, &[u16])| {
            let state = |other: u16| if down.contains(&other) { "down" } else { "up" };
            let peers = (0..3).filter(|other| *other != number).map(|other| peer(state(other), other)).collect();
            let answer = Ok(StatusAnswer { peers, ..StatusAnswer::default() });
            let index = NodeIndex(number);
            NodeStatus {
                index,
                name: format!("n{number}"),
                address: String::new(),
                answer,
                warnings: Vec::new(),
                repair: None,
            }
        };
        let nodes: Vec<NodeStatus> = (0..).zip(unreached).map(node).collect();
        Isolation::of(&layout, &nodes).map(|found| (found.describe(), found.partitions))
    }

    #[test]
    fn nodes_that_are_apart_are_named_with_what_fails_by_it() {
        assert_eq!(found([&[], &[], &[]]), None);
        let (text, partitions) = found([&[2], &[2], &[0, 1]]).unwrap();
        assert!(text.starts_with("n2 responds to this command, but the other nodes can't reach it"), "{text}");
        assert_eq!(partitions, 0, "the other two go on");
        let (text, partitions) = found([&[1, 2], &[0, 2], &[0, 1]]).unwrap();
        assert!(text.starts_with("n0, n1 and n2 respond to this command, but can't reach each other"), "{text}");
        assert_eq!(partitions, 256);
    }
}
