//! A Jepsen-style fault injection suite, which tests real server processes under real faults.
//!
//! A [`proxied::Proxied`] cluster consists of real nodes with a proxy on every link ([`cli::local::links`]).
//! [`workload`] runs clients while a [`nemesis`] injects faults. Their operations are recorded as a history,
//! [`replicas`] adds the final contents of every node's disk, and the checker of `quorate_history` decides whether all
//! guarantees held. The binary `quorate-proof` runs the functions of [`scenario`], and prints a results table with one
//! row for each.

pub mod changing;
pub mod damage;
pub mod figures;
pub mod load;
pub mod nemesis;
pub mod network;
pub mod programs;
pub mod proxied;
pub mod recorder;
pub mod replicas;
pub mod scenario;
pub mod values;
pub mod workload;
