//! Tests with real processes and real faults.
//!
//! A [`proxied::Proxied`] cluster consists of real nodes with a proxy on every link ([`cli::local::links`]).
//! [`workload`] runs clients while a [`nemesis`] injects faults; their operations become a history, [`replicas`] adds
//! the contents of every node's disk at the end, and the checker of `quorate_history` decides whether all guarantees
//! were kept. Each row of the table of figures is a function of [`scenario`]; the binary `quorate-proof` prints the
//! table.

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
