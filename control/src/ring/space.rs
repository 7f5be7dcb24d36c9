//! Estimates whether the nodes that receive data in a planned ring change have enough disk space for it. Keys spread
//! evenly over partitions, so all partition replicas are about the same size. That size is derived from the reports of
//! the nodes that store data.

use std::collections::BTreeMap;

use dynamo::{
    ident::NodeId,
    layout::Layout,
    planner::Plan,
    replica::{HARD_PERCENT, SOFT_PERCENT},
};
use reports::units;
use schema::convert::StageReply;

use crate::survey::MemberReports;

/// The size of a partition replica, and the disk space of each node.
#[derive(Debug)]
pub(super) struct SpaceEstimate<'r> {
    /// The total record bytes of all partition replicas on the nodes that responded.
    bytes: u64,
    /// The disk overhead of records: bytes of pages, and bytes of the records in them, on the nodes that reported both.
    pages: (u64, u64),
    /// The number of those replicas, counted in the plan's partitions.
    copies: u64,
    /// What each node reported about its store.
    nodes: BTreeMap<NodeId, &'r StageReply>,
}

impl<'r> SpaceEstimate<'r> {
    /// Builds the estimate from the reports of members and new nodes, for a plan that follows `old`.
    pub(super) fn new(
        old: &Layout,
        survey: &'r MemberReports,
        newcomers: &'r [(NodeId, StageReply)],
        plan: &Plan,
    ) -> Self {
        let mut answered = vec![false; old.members.len()];
        for index in survey.answers.iter().filter_map(|(id, _)| old.index_of(*id)) {
            answered[usize::from(index.0)] = true;
        }
        let held = old.slots.iter().filter(|slot| answered.get(usize::from(**slot)).copied().unwrap_or(false)).count();
        let doublings = plan.layout.partition_bits.saturating_sub(old.partition_bits);
        let with_capacity =
            || survey.answers.iter().map(|(_, answer)| answer).filter(|answer| answer.capacity_bytes > 0);
        let sum = |count: fn(&StageReply) -> u64| with_capacity().map(count).sum::<u64>();
        let all = survey.answers.iter().chain(newcomers).filter(|(_, answer)| answer.capacity_bytes > 0);
        Self {
            bytes: survey.bytes(),
            pages: (sum(|answer| answer.used_bytes), sum(|answer| answer.bytes)),
            copies: (held as u64) << doublings,
            nodes: all.map(|(id, answer)| (*id, answer)).collect(),
        }
    }

    /// Estimates the record bytes in this many partition replicas.
    pub(super) fn records(&self, copies: u64) -> u64 {
        share(self.bytes, copies, self.copies)
    }

    /// The bytes that a node's store uses and may use; zeros if the node did not report them.
    pub(super) fn usage(&self, node: NodeId) -> (u64, u64) {
        self.nodes.get(&node).map_or((0, 0), |space| (space.used_bytes, space.capacity_bytes))
    }

    /// Warns of nodes that would get more data than they have space for.
    pub(super) fn warnings(&self, plan: &Plan) -> Vec<String> {
        let nodes = plan.layout.members.iter().zip(&plan.summary.nodes);
        let warnings = nodes.filter_map(|(member, node)| {
            let space = self.nodes.get(&member.id)?;
            // Include the data that an earlier change is still moving to the node.
            let owed = if space.unstable > 0 { self.records(u64::from(node.partitions)) } else { 0 };
            let incoming = self.records(u64::from(node.gained)).max(owed.saturating_sub(space.bytes));
            // Add the overhead of Merkle trees, partition statuses and half-empty pages.
            let pages = share(self.pages.0.max(self.pages.1), incoming, self.pages.1);
            if pages > 0 { space_warning(&member.name, pages, space.used_bytes, space.capacity_bytes) } else { None }
        });
        warnings.collect()
    }
}

/// The warning for a node whose store can't take the `incoming` bytes, or would refuse clients' values afterward.
fn space_warning(name: &str, incoming: u64, used: u64, capacity: u64) -> Option<String> {
    let left = |percent: u64| share(capacity, percent, 100).saturating_sub(used);
    let begin = format!("{name} would get about {}, but its store has space for only", units::bytes(incoming));
    let help = "free disk space there, raise its max_bytes, or lower its weight";
    if incoming > left(HARD_PERCENT) {
        let left = units::bytes(left(HARD_PERCENT));
        return Some(format!("{begin} {left}: its partitions will stop moving until there is more space; {help}"));
    }
    (incoming > left(SOFT_PERCENT)).then(|| {
        let left = units::bytes(left(SOFT_PERCENT));
        format!("{begin} {left} before it refuses values from clients; {help}")
    })
}

/// `part` of `whole` from a sum; 0 of nothing.
fn share(sum: u64, part: u64, whole: u64) -> u64 {
    let share = (u128::from(sum) * u128::from(part)).checked_div(u128::from(whole)).unwrap_or(0);
    u64::try_from(share).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::space_warning;

    #[test]
    fn a_node_without_enough_space_gets_a_warning() {
        let warning =
            |incoming: u64, used: u64| space_warning("n3", incoming << 20, used << 20, 1000 << 20).unwrap_or_default();
        assert_eq!(warning(100, 700), "");
        let soft = warning(200, 700);
        assert!(
            soft.contains("n3 would get about 200.0 MiB") && soft.contains("150.0 MiB before it refuses values"),
            "{soft}"
        );
        let hard = warning(300, 700);
        assert!(hard.contains("has space for only 250.0 MiB: its partitions will stop moving"), "{hard}");
        assert!(warning(1, 990).contains("has space for only 0 B"), "one that is full has none");
    }
}
