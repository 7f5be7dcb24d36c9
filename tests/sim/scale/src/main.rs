//! Prints the scalability tables of this crate's README.md, in order and separated by blank lines, for `bench/figures`
//! to publish.
//!
//!     cargo run --release -p quorate-scale -- NODES GOSSIP_NODES
//!
//! The arguments are the largest cluster sizes to measure. Gossip has a separate limit, because each member tracks all
//! others, so time and memory grow at least quadratically.

use std::process::ExitCode;

use scale::{
    balance::{self, Requests},
    gossip, maps, rings,
};

const SIZES: [usize; 7] = [10, 30, 100, 300, 1_000, 3_000, 10_000];

/// Maximum ring size for the connection estimates, because counting gossip hops takes quadratic time.
const RING_NODES_MAX: usize = 3_000;

fn main() -> ExitCode {
    let arguments: Result<Vec<usize>, _> = std::env::args().skip(1).map(|argument| argument.parse()).collect();
    let Ok(&[nodes, gossip_nodes]) = arguments.as_deref() else {
        eprintln!("usage: quorate-scale NODES GOSSIP_NODES");
        return ExitCode::FAILURE;
    };
    let up_to = |largest: usize| SIZES.into_iter().filter(move |size| *size <= largest);
    for requests in [Requests::skewed(), Requests::even()] {
        print_table(balance::HEAD, balance::figure(&requests).iter().map(balance::row));
    }
    print_table(maps::HEAD, up_to(nodes).map(|size| maps::measure(size).line()));
    print_table(rings::HEAD, up_to(nodes.min(RING_NODES_MAX)).map(|size| rings::measure(size).line()));
    print_table(gossip::HEAD, up_to(gossip_nodes).map(|size| gossip::measure(size).line()));
    ExitCode::SUCCESS
}

fn print_table(head: &str, rows: impl Iterator<Item = String>) {
    println!("{head}\n|{}", "---|".repeat(head.matches('|').count() - 1));
    rows.for_each(|row| println!("{row}"));
    println!();
}
