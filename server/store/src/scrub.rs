//! Finds corruption in a shard by comparing its records with the per-partition totals and the Merkle trees, and repairs
//! it if no record was lost.

pub(crate) mod full;
pub(crate) mod incremental;
pub(crate) mod progress;
pub(crate) mod salvage;
