//! The Merkle trees of a shard: in memory, in its change log, and rebuilt from its records. The trees themselves are
//! [`dynamo::merkle`].

pub(crate) mod change_log;
pub(crate) mod forest;
pub(crate) mod listing;
pub(crate) mod recount;
pub(crate) mod recovery;
