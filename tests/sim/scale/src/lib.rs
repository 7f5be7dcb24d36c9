//! How the ring scales, measured with its own parts: the planner and the encoding and deltas of layouts ([`maps`]), the
//! gossip of thousands of nodes in simulated time ([`gossip`]), and the balance of load compared with the strategies of
//! the paper ([`balance`]); also connections and commands ([`rings`]). There are no processes and no data:
//! the cost of a running cluster is measured in `bench`.

pub mod balance;
pub mod gossip;
pub mod maps;
pub mod rings;

/// Nodes out of a hundred in each zone.
const ZONES: [usize; 5] = [40, 25, 15, 12, 8];

fn zone(node: usize) -> usize {
    // The stride has no divisor in common with a hundred, so every run of nodes has every zone.
    let percent = node * 47 % 100;
    let sums = ZONES.iter().scan(0, |sum, zone| {
        *sum += zone;
        Some(*sum)
    });
    sums.take_while(|&sum| sum <= percent).count()
}
