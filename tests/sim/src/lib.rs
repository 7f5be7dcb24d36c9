//! A deterministic simulation of a whole cluster in one thread. The protocol code of `dynamo` and the client's engine
//! run against a simulated network, disks and clocks, with faults that a seed determines. An *oracle*, a checker that
//! sees everything, tests every new version, commit and reply against named invariants. The same seed gives the same
//! run, to the last event.
//!
//! It does not simulate the server: sockets, threads and LMDB are tested with real processes. A refinement test checks
//! that the simulated disk behaves like LMDB.

pub mod bank;
pub mod campaign;
pub mod documents;
pub mod exemption;
pub mod figures;
pub mod invariant;
pub mod options;
pub mod oracle;
pub mod plan;
pub mod random;
pub mod report;
pub mod runs;
pub mod trace;
pub mod world;
