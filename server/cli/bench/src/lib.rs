//! Benchmarks Quorate: a load generator, and baselines of the same machine for comparison.
//!
//! A result alone means little, because the bottleneck may be the network, the disk or the load generator. So a run can
//! also measure, on the same machine and with the same batch sizes, the throughput of the transport without a store and
//! of LMDB without a node ([`limits`]), and report the ratios.
//!
//! This crate measures and reports; the command `quorate bench` starts nodes and prints tables.
//!
//! Reading order: [`workload`] (the parameters), [`keys`] (the choice of keys), [`slots`] (a thousand requests in
//! flight on one thread), [`load`] (closed and open loop), [`measure`] (the counters), [`report`] (the result).

pub mod cpu;
pub mod keys;
pub mod limits;
pub mod load;
pub mod measure;
pub mod report;
pub mod slots;
pub mod target;
pub mod workload;
