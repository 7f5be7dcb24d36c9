//! Maintains a shard's Merkle trees for anti-entropy: keeps them in memory, logs their changes, and rebuilds them from
//! the records. The tree structure itself is in [`dynamo::merkle`].

pub(crate) mod change_log;
pub(crate) mod forest;
pub(crate) mod listing;
pub(crate) mod recount;
pub(crate) mod recovery;
