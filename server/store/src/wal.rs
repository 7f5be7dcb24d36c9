//! Write-ahead logging in front of LMDB: commits go to the journal and an overlay in memory, and checkpoints move them
//! into the tables. Reads see the cache, the overlays and the tables as one.

pub(crate) mod abort_reason;
mod checkpoint_policy;
pub(crate) mod commit_log;
pub(crate) mod compaction;
pub(crate) mod edit;
pub(crate) mod overlay;
pub(crate) mod prefetch;
pub(crate) mod read_view;
mod record_cache;
pub(crate) mod recovery;
pub(crate) mod shared_tables;
