//! The listener, the handshake and the administrative RPC interfaces. `Kv` and `Peer` are in [`server::rpc`].

pub(crate) mod accepting;
mod admin;
mod finalize;
mod hello;
mod other_rings;
pub(crate) mod peer_report;
mod regions;
pub(crate) mod status;
