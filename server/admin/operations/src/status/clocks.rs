//! Finds the nodes whose system clocks are wrong. Such a node uses its peers' time instead if it has at least two peers
//! ([`dynamo::cluster_time`]), but a second wrong clock may outvote the correct ones.

use std::{cmp::Reverse, fmt};

use dynamo::{hlc::AHEAD_MS_MAX, layout::Layout};

use crate::{client::ClusterOverview, format};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockOffset {
    pub name: String,
    /// How far it is ahead of most other clocks; negative if it is behind.
    pub ahead_ms: i64,
}

/// Returns the nodes whose clocks differ from most other clocks. `here_ms` is this machine's time when the nodes' clock
/// readings (`overview`) arrived.
pub(super) fn deviations(layout: &Layout, overview: &ClusterOverview, here_ms: u64) -> Vec<ClockOffset> {
    let mine = i64::try_from(i128::from(here_ms) - i128::from(overview.wall_ms)).unwrap_or(i64::MAX);
    let answered = overview.nodes.iter().filter(|node| node.answered);
    let answered: Vec<_> =
        answered.map(|node| (node.id, node.clock_ahead_ms, i64::from(node.clock_uncertainty_ms))).collect();
    let readings: Vec<i64> = answered.iter().map(|(_, ahead_ms, _)| *ahead_ms).collect();
    let is_near = |one: i64, other: i64| one.abs_diff(other) <= 2 * AHEAD_MS_MAX;
    let supporters = |reading: &i64| readings.iter().filter(|other| is_near(*reading, **other)).count();
    // This machine only breaks ties, because it may be the wrong node itself. A single node is compared with it.
    let usual = readings.iter().copied().max_by_key(|it| (supporters(it), Reverse(it.abs_diff(mine))));
    let usual = usual.filter(|usual| supporters(usual) > 1).unwrap_or(mine);
    let is_off = |(_, ahead_ms, blur_ms): &&(_, i64, i64)| {
        ahead_ms.abs_diff(usual) > AHEAD_MS_MAX.saturating_add(blur_ms.unsigned_abs()).saturating_add(AHEAD_MS_MAX)
    };
    let name = |id| layout.index_of(id).and_then(|index| layout.member(index)).map(|member| member.name.clone());
    let off = answered.iter().filter(is_off);
    off.filter_map(|(id, ahead_ms, _)| Some(ClockOffset { name: name(*id)?, ahead_ms: ahead_ms.saturating_sub(usual) }))
        .collect()
}

impl fmt::Display for ClockOffset {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let way = if self.ahead_ms > 0 { "ahead of" } else { "behind" };
        let off = format::duration(self.ahead_ms.unsigned_abs().div_ceil(1_000));
        write!(
            formatter,
            "{}: its clock is {off} {way} the other nodes. Synchronize it with NTP: TTLs and locks need a majority \
             of correct clocks",
            self.name
        )
    }
}

#[cfg(test)]
mod tests {
    use dynamo::{ident::NodeId, layout::Layout};

    use super::deviations;
    use crate::client::{ClusterOverview, NodeOverview};

    /// Which of three nodes have a wrong clock, and by how much, when the first is asked.
    fn off(ahead_ms: [i64; 3], here_ms: u64) -> Vec<(String, i64)> {
        let mut layout = Layout::round_robin(1, 8, 3);
        let member = layout.members.remove(0);
        let named = |id: u128| dynamo::layout::Member { id: NodeId(id), name: format!("n{id}"), ..member.clone() };
        layout.members = (0..3).map(named).collect();
        let node = |(id, ahead_ms)| NodeOverview {
            id: NodeId(id),
            answered: true,
            departure: None,
            is_needed: true,
            clock_ahead_ms: ahead_ms,
            clock_uncertainty_ms: 20,
        };
        let nodes = (0..).zip(ahead_ms).map(node).collect();
        let overview = ClusterOverview { wall_ms: 10_000_000, nodes, ..ClusterOverview::default() };
        deviations(&layout, &overview, here_ms).into_iter().map(|one| (one.name, one.ahead_ms)).collect()
    }

    #[test]
    fn the_clock_that_differs_from_most_is_named_whoever_was_asked() {
        assert_eq!(off([0, 3, -2], 10_000_050), []);
        assert_eq!(off([0, 3_600_000, 5], 10_000_000), [("n1".to_owned(), 3_600_000)]);
        // The clock of the node that was asked is wrong itself.
        assert_eq!(off([0, -3_600_000, -3_600_000], 6_400_000), [("n0".to_owned(), 3_600_000)]);
        // So is that of the operator, who is logged in there.
        assert_eq!(off([0, -3_600_000, -3_600_000], 10_000_000), [("n0".to_owned(), 3_600_000)]);
        assert_eq!(off([0, 0, -60_000], 10_000_000), [("n2".to_owned(), -60_000)]);
    }
}
