//! A deterministic simulation of a whole cluster in one thread. The protocol code of `dynamo` and the engine of the
//! client run against a simulated network, simulated disks and simulated clocks, with faults that a seed determines; an
//! oracle checks every mint, commit and reply against named invariants. The same seed gives the same run, to the last
//! event.
//!
//! It does not simulate the server: sockets, threads and LMDB are tested with real processes. A refinement test checks
//! that the simulated disk behaves like LMDB.

pub mod bank;
pub mod campaign;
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
