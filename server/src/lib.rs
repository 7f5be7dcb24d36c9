//! One Quorate node: everything that touches a socket, a disk or a clock. The protocol itself is in the crate `dynamo`, which does no I/O.
//!
//! Its modules import downwards only (`SERVER_RANKS` in `tests/repo/layers.rs`). From above:
//! * `node` makes the parts of a node, starts their threads, and stops them.
//! * `metrics` measures them.
//! * `rpc` decodes requests, hands them on, and encodes the answers.
//! * `worker` carries out the requests of clients, and those of other nodes to this one's replica.
//! * `maintenance` does what no request waits for: hinted handoff, sync, rebalance, scrub.
//! * `peer` has the connections to other nodes, `gossip` tells which of them are alive.
//! * `membership` is what this node knows of its ring and the other members.

mod access;
mod background;
mod buckets;
pub mod certificates;
mod clock;
pub mod config;
mod counters;
pub mod gossip;
mod host;
pub mod init;
mod lifecycle;
pub mod log;
mod maintenance;
mod membership;
pub mod metrics;
mod node;
mod peer;
mod region_handle;
mod regions;
mod rpc;
pub mod signals;
mod traces;
mod worker;

pub use membership::founding::first_layout;
pub use node::{NodeView, RunningNode, ServeError, run, run_with};
pub use traces::TraceSpan;
pub use worker::{LocalCall, LocalCaller, WorkerHandle};
