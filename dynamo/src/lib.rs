//! The protocol of Amazon's Dynamo (SOSP 2007) as pure state machines.
//!
//! Each module is one idea of the paper: identifiers, partitions, layouts and their planner (4.2, 6.2), versions (4.4),
//! quorums (4.5), the coordinator and the replica that carry requests out, hints and hinted handoff (4.6), Merkle trees
//! and sync (4.7), changes of the ring (4.8, 4.9), the circuit breaker for peers (4.8.3), and the scheduler of background
//! maintenance. Nothing in this crate performs input or output, reads a clock, or makes random numbers: time comes in as
//! a [`tick::Tick`], entropy as arguments, and whatever is to be done goes out as effects. The server, the client, the
//! simulator and the tests drive the same machines.
//!
//! Imports run one way: identifiers and layouts below, then versions and quorums, then the coordinator and repair, and
//! maintenance above them all. `tests/repo/layers.rs` has the order and checks it.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod acceptor;
pub mod access;
pub mod autopilot;
pub mod bug;
pub mod cluster_time;
pub mod command;
pub mod coordinator;
pub mod crdt;
pub mod custody;
pub mod departures;
pub mod exchange;
pub mod feed;
pub mod group;
pub mod handoff;
pub mod hedging;
pub mod hint;
pub mod hlc;
pub mod ident;
pub mod layout;
pub mod local_partitions;
pub mod maintenance;
pub mod merkle;
pub mod operation;
pub mod peer;
pub mod peer_health;
pub mod planner;
pub mod proposer;
pub mod quorum;
pub mod random;
pub mod range_read;
pub mod reap;
pub mod rebalance;
pub mod rebalance_progress;
pub mod rebuild;
pub mod record;
pub mod region_role;
pub mod released;
pub mod replica;
pub mod ring;
pub mod round;
pub mod segment;
pub mod settings;
pub mod staging;
pub mod tick;
pub mod token;
pub mod upgrade;
pub mod version;
pub mod watch;
