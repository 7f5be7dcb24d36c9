//! Finds damage in a shard by comparing its records with its partition rows and Merkle trees, and repairs it where no
//! record is lost.

pub(crate) mod full;
pub(crate) mod incremental;
pub(crate) mod progress;
pub(crate) mod salvage;
