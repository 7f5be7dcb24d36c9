//! The public API: [`crate::Store`] and its methods, with one module per subject. The methods span all shards, the
//! hints and the data directory.

pub(crate) mod cluster_state;
pub(crate) mod cold_reads;
mod compaction_schedule;
pub(crate) mod compactor;
mod compression;
pub(crate) mod disk_contents;
pub(crate) mod disk_usage;
mod feed;
pub(crate) mod listing;
mod partitions;
mod rankings;
mod sampling;
pub(crate) mod scan;
mod scrub;
pub(crate) mod secondary;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod store;
pub(crate) mod sweep;
mod tree_queries;
mod watchdog;
