//! Administration of a cluster as a library: status, ring changes, repair, upgrades, buckets, users, clients, hot keys,
//! slow requests, disk use and key inspection. Operations take a [`client::ClusterConnection`] and return typed reports
//! or an [`AdminError`].
//!
//! The command and the HTTP interface both render these reports. Their JSON forms are defined here, so that the two
//! agree. Nothing here prints, parses a command line or chooses an exit code.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod autopilot;
pub mod backup;
pub mod bucket;
pub mod client;
pub mod clients;
pub mod coverage;
pub mod disk_use;
pub mod drain;
pub mod encoding;
mod error;
pub mod fields;
pub mod format;
pub mod hot_keys;
pub mod indexes;
pub mod key_inspection;
pub mod kv;
pub mod limits;
pub mod load;
pub mod reap;
pub mod regions;
pub mod repair;
pub mod ring;
pub mod settings;
pub mod slow_requests;
pub mod status;
pub mod transaction;
pub mod upgrade;
pub mod users;

pub use error::{AdminError, ErrorKind};
