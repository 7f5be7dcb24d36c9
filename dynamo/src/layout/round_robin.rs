//! Sample members and round-robin layouts for tests and fake clusters, whose owners are predictable without planning.
//! Real rings get their layouts from [`crate::planner`].

use alloc::{collections::BTreeMap, format, vec, vec::Vec};

use super::{Layout, Member, MemberState, NodeIndex, SLOT_EMPTY, spans::Spans};
use crate::ident::NodeId;

impl Member {
    /// An active node with this number in its name, and in a zone of its own. Its identity is the number plus one.
    pub fn numbered(number: u16) -> Self {
        Self {
            id: NodeId(u128::from(number) + 1),
            name: format!("n{number}"),
            zone: format!("z{number}"),
            weight: 1,
            addresses: vec![format!("10.0.0.{number}:7601")],
            state: MemberState::Active,
        }
    }
}

/// A ring of five nodes after `before`, in which these own the partition, and these were force-removed.
#[cfg(test)]
pub(crate) fn one_partition(
    epoch: u64,
    before: Option<&Layout>,
    owners: &[u16],
    removed: &[u16],
    span: super::spans::Span,
) -> Layout {
    let member = |node: u16| Member {
        zone: "z".into(),
        state: if removed.contains(&node) { MemberState::Lost } else { MemberState::Active },
        ..Member::numbered(node)
    };
    Layout {
        epoch,
        parent_hash: before.map_or([0; 16], Layout::hash),
        members: (0..5).map(member).collect(),
        slots: owners.to_vec(),
        spans: Spans::uniform(span),
        ..Layout::round_robin(5, 0, owners.len() as u8)
    }
}

impl Layout {
    /// The first layout of `nodes` nodes, at least one, each in a zone of its own: partition p belongs to the nodes p,
    /// p + 1 and so on, modulo their number.
    pub fn round_robin(nodes: u16, partition_bits: u8, replicas: u8) -> Self {
        let owner = |partition: u32, slot: u16| ((partition + u32::from(slot)) % u32::from(nodes)) as u16;
        let owners = |partition: u32| {
            (0..u16::from(replicas)).map(move |slot| if slot < nodes { owner(partition, slot) } else { SLOT_EMPTY })
        };
        Self {
            cluster: 1,
            generation: 0,
            epoch: 1,
            parent_hash: [0; 16],
            electors: vec![NodeIndex(0)],
            members: (0..nodes).map(Member::numbered).collect(),
            partition_bits,
            replicas,
            slots: (0..1 << partition_bits).flat_map(owners).collect::<Vec<_>>(),
            buckets: BTreeMap::new(),
            spans: Spans::stable(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Layout, SLOT_EMPTY};

    #[test]
    fn it_keeps_the_rules_of_layouts_with_any_number_of_nodes() {
        for nodes in [1, 2, 3, 5, 300] {
            let layout = Layout::round_robin(nodes, 9, 3);
            assert_eq!(layout.check(), Ok(()), "{nodes} nodes");
            assert_eq!(layout.slots.contains(&SLOT_EMPTY), nodes < 3);
        }
    }
}
