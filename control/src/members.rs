//! An immutable snapshot of the ring as one node sees it, with lookups of members by id.

use std::{collections::BTreeMap, sync::Arc};

use dynamo::{
    ident::NodeId,
    layout::{Layout, Member, MemberState, NodeIndex},
    ring::{Ring, topology},
};

#[derive(Debug)]
pub struct Members {
    pub ring: Arc<Ring>,
    /// This node's index in the newest layout; `None` before it has joined, and after it has left.
    pub me: Option<NodeIndex>,
    /// The members that have not left.
    indexes: BTreeMap<NodeId, NodeIndex>,
    is_large: bool,
}

impl Members {
    pub fn new(ring: Arc<Ring>, me: NodeId) -> Self {
        let members = (0..).map(NodeIndex).zip(&ring.newest().members);
        let present = members.filter(|(_, member)| member.state != MemberState::Gone);
        let indexes: BTreeMap<_, _> = present.map(|(index, member)| (member.id, index)).collect();
        Self { me: indexes.get(&me).copied(), indexes, is_large: topology::is_large(ring.newest()), ring }
    }

    /// Lowers the threshold for a large ring, so that small simulated rings exercise the same code paths.
    #[must_use]
    pub fn large_from(self, nodes: usize) -> Self {
        Self { is_large: self.is_large || self.nodes() >= nodes, ..self }
    }

    /// The number of members that have not left.
    pub fn nodes(&self) -> usize {
        self.indexes.len()
    }

    /// See [`topology::is_large`].
    pub fn is_large(&self) -> bool {
        self.is_large
    }

    pub fn is_acceptor(&self, node: NodeId) -> bool {
        self.index_of(node).is_some_and(|index| self.layout().electors.contains(&index))
    }

    #[inline]
    pub fn layout(&self) -> &Arc<Layout> {
        self.ring.newest()
    }

    /// All other members of the ring.
    pub fn others(&self) -> impl Iterator<Item = (NodeIndex, &Member)> {
        let members = (0..).map(NodeIndex).zip(&self.layout().members);
        members.filter(|(index, member)| Some(*index) != self.me && member.state != MemberState::Gone)
    }

    /// The index of a member in the newest layout.
    pub fn index_of(&self, node: NodeId) -> Option<NodeIndex> {
        self.indexes.get(&node).copied()
    }

    pub fn name_of(&self, node: NodeId) -> &str {
        self.layout().member_with_id(node).map_or("?", |member| &member.name)
    }
}

/// Whether a node in this state takes part in ring changes.
pub fn is_present(state: MemberState) -> bool {
    matches!(state, MemberState::Active | MemberState::Leaving)
}
