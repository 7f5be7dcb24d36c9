//! Measures the cost of planning layouts (assignments of partitions to nodes) and of the layouts themselves, for 10 to
//! 10,000 nodes with mixed weights in five zones of unequal size.

use std::time::Instant;

use dynamo::{
    layout::{Layout, Member, delta::Delta, spans::CONFIGURATIONS_MAX},
    planner::{Desired, Plan, plan},
};

use crate::zone;

pub const HEAD: &str = "| nodes | partitions | max load | first plan ms | +1 plan ms | layout B | +1 B | +10 % B | \
                        client B | node B | +1 moves | +1 / bound | +10 % / bound |";

/// Number of layouts that a node holds when a moving partition has the maximum number of active owner sets.
const LAYOUTS: usize = CONFIGURATIONS_MAX;

#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub nodes: usize,
    /// There are 2^partition_bits partitions.
    pub partition_bits: u8,
    /// The load of the fullest node relative to its weight; 1 is ideal.
    pub fullest: f64,
    /// Time to plan the initial layout, best of three.
    pub full_ms: f64,
    /// Time to plan adding one node, best of three.
    pub one_ms: f64,
    pub map_bytes: usize,
    /// Size of the layout delta for adding one node.
    pub one_bytes: usize,
    /// Size of the layout delta for adding 10% more nodes.
    pub tenth_bytes: usize,
    pub client_bytes: usize,
    /// A node's memory for layouts while it holds the maximum number of them.
    pub node_bytes: usize,
    /// Fraction of all partition replicas that move when one node is added.
    pub one_moves: f64,
    /// Replicas moved when one node is added, relative to the minimum that achieves the same balance.
    pub one_excess: f64,
    /// Like `one_excess`, for adding 10% more nodes.
    pub tenth_excess: f64,
}

pub fn measure(nodes: usize) -> Row {
    let (first, full_ms) = best_of_three(|| planned(None, (0..nodes).map(member).collect()));
    let more = |before: &Layout, count: usize| {
        let mut members = before.members.clone();
        members.extend((members.len()..members.len() + count).map(member));
        planned(Some(before), members)
    };
    let (one, one_ms) = best_of_three(|| more(&first.layout, 1));
    let tenth = more(&first.layout, nodes / 10);
    // Where the number of partitions doubles there is no delta, and the whole layout is sent.
    let told =
        |next: &Layout| Delta::between(&first.layout, next).map_or_else(|| next.encode().len(), |delta| delta.bytes());
    let excess = |plan: &Plan| plan.summary.moved as f64 / plan.summary.moved_lower_bound.max(1) as f64;
    let mut layouts = vec![first.layout.clone(), one.layout.clone()];
    while layouts.len() < LAYOUTS {
        let next = more(&layouts[layouts.len() - 1], 1).layout;
        layouts.push(next);
    }
    Row {
        nodes,
        partition_bits: first.layout.partition_bits,
        fullest: first.summary.balance.max,
        full_ms,
        one_ms,
        map_bytes: first.layout.encode().len(),
        one_bytes: told(&one.layout),
        tenth_bytes: told(&tenth.layout),
        client_bytes: memory_bytes(&first.layout),
        node_bytes: layouts.iter().map(memory_bytes).sum(),
        one_moves: one.summary.moved as f64 / one.summary.slots as f64,
        one_excess: excess(&one),
        tenth_excess: excess(&tenth),
    }
}

impl Row {
    pub fn line(&self) -> String {
        format!(
            "| {} | 2^{} | {:.3} | {:.1} | {:.1} | {} | {} | {} | {} | {} | {:.4} % | {:.2} | {:.2} |",
            self.nodes,
            self.partition_bits,
            self.fullest,
            self.full_ms,
            self.one_ms,
            self.map_bytes,
            self.one_bytes,
            self.tenth_bytes,
            self.client_bytes,
            self.node_bytes,
            100.0 * self.one_moves,
            self.one_excess,
            self.tenth_excess,
        )
    }
}

/// A result, and the shortest time in milliseconds that it took: other load on the machine can only make it longer.
fn best_of_three<T>(work: impl Fn() -> T) -> (T, f64) {
    let timed = || {
        let start = Instant::now();
        let result = work();
        (result, start.elapsed().as_secs_f64() * 1e3)
    };
    let (result, first) = timed();
    (result, first.min(timed().1).min(timed().1))
}

/// The memory of a layout: slots, members, their texts, and the runs of spans.
fn memory_bytes(layout: &Layout) -> usize {
    let texts = |member: &Member| {
        let addresses: usize = member.addresses.iter().map(|address| size_of::<String>() + address.len()).sum();
        size_of::<Member>() + member.name.len() + member.zone.len() + addresses
    };
    size_of::<Layout>()
        + size_of_val(layout.slots.as_slice())
        + layout.members.iter().map(texts).sum::<usize>()
        + size_of_val(layout.spans.runs())
}

fn member(number: usize) -> Member {
    Member {
        name: format!("node-{number}"),
        zone: format!("zone-{}", zone(number)),
        weight: [1, 2, 4][number / 3 % 3],
        addresses: vec![format!("10.{}.{}.{}:7000", number >> 16, number >> 8 & 255, number & 255)],
        ..Member::numbered(number as u16)
    }
}

fn planned(old: Option<&Layout>, members: Vec<Member>) -> Plan {
    plan(old, &Desired::of(members)).expect("the nodes keep every rule")
}
