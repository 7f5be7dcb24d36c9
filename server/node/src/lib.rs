//! The request path of a node, and replica repair. The protocol is in [`dynamo`]; startup and administration are in
//! the daemon.
//!
//! Modules import only lower layers (`SERVER_RANKS` in `tests/repo/layers.rs`). From the top:
//! * `rpc` decodes `Kv` and `Peer` requests, and encodes the replies.
//! * `worker` coordinates client requests, and serves this node's replica.
//! * `maintenance` runs hinted handoff, anti-entropy, rebalancing and scrubs.
//! * `peer` connects to other nodes, and `gossip` detects their failures.
//! * `membership` is this node's view of the ring.
//! * `range_reads` keeps the disk reads of scans, lists and repair off the workers.

pub mod access;
pub mod config;
pub mod gossip;
pub mod maintenance;
pub mod membership;
pub mod peer;
pub mod process;
mod range_reads;
pub mod rpc;
pub mod worker;

pub use membership::founding::first_layout;
pub use process::traces::TraceSpan;
pub use worker::{LocalCall, LocalCaller, WorkerHandle};
