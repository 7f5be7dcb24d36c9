//! The control plane: the procedures that change the ring, upgrade the cluster, purge tombstones and expired values,
//! replicate between regions, and coordinate transactions.
//!
//! They are `async` functions over a [`Host`], which supplies time, randomness, storage and the network. Given a
//! deterministic host, they are deterministic. The rules that they apply are in [`dynamo`].
//!
//! Log events have explicit `server::` targets, because operators filter on them.

pub mod autopilot;
mod host;
pub mod indexes;
pub mod listing;
pub mod lock_out;
pub mod members;
pub mod reaper;
pub mod regions;
pub mod ring;
pub mod state;
mod survey;
mod sync;
pub mod tables;
pub mod transactions;
pub mod upgrade;

pub use host::{Cache, Event, Host, Peers, Replica, Tuning};
pub use state::ClusterState;
