//! Measures this machine's limits: the throughput that its network stack and disk would allow if Quorate had no
//! overhead.
//!
//! Each limit is measured with the parameters of the load (batch sizes, value size, number of stores). It is measured
//! after the load and never during it, because both need the same cores and the same disk.

pub mod echo;
pub mod lmdb;
