//! Write-ahead logging in front of LMDB. Commits go to the journal and to an *overlay* (a memtable), and *checkpoints*
//! move them into the LMDB tables. Reads see a merged view of the record cache, the overlays and the tables.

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
