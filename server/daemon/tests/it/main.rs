//! Nodes inside the test process, through their ports.

mod background;
mod fallbacks;
mod five_nodes;
mod joining;
mod one_node;
mod rights;
mod three_nodes;
mod upgrades;

#[path = "../support/cluster.rs"]
#[allow(dead_code, unreachable_pub)]
mod cluster;
