//! Measures how the ring scales, using the production code in a single process. It covers the layout planner and the
//! encodings and deltas of layouts ([`maps`]), gossip among thousands of nodes on simulated time ([`gossip`]), load
//! balance compared with the strategies of the Dynamo paper ([`balance`]), and connections and commands ([`rings`]). No
//! servers run and no data is stored; `bench` measures the cost of a running cluster.

pub mod balance;
pub mod gossip;
pub mod maps;
pub mod rings;

/// The percentage of nodes in each zone.
const ZONES: [usize; 5] = [40, 25, 15, 12, 8];

fn zone(node: usize) -> usize {
    // The stride 47 is coprime with 100, so the zones are mixed throughout any range of nodes.
    let percent = node * 47 % 100;
    let sums = ZONES.iter().scan(0, |sum, zone| {
        *sum += zone;
        Some(*sum)
    });
    sums.take_while(|&sum| sum <= percent).count()
}
