//! Integration tests that run nodes inside the test process and call them over TCP.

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
