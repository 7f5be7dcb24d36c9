//! The parts of a node that are off the request hot path: configuration, startup and shutdown, the handshake, the
//! `Admin` RPC, metrics, logging, and the adapters that run the control plane ([`control`]) on a real node.
//!
//! It is separate from [`server`] so that it can be compiled with less optimization. Generic code is compiled in the
//! crate that instantiates it, so call the request path only through non-generic functions.
//!
//! Log events have explicit `server::` targets, because operators filter on them.

mod background;
mod buckets;
pub mod certificates;
pub mod config;
mod host;
mod identity;
pub mod init;
pub mod log;
pub mod metrics;
mod node;
mod regions;
mod rpc;
pub mod signals;

pub use node::{NodeView, RunningNode, ServeError, run};
