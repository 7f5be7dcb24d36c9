//! Byte formats and key arithmetic, without any I/O: blocks of short records, changesets (sets of table changes) and
//! their encoding in the journal, and the mapping of keys to partitions and shards.

pub(crate) mod block;
pub(crate) mod changeset;
mod changeset_codec;
pub(crate) mod compressed;
pub(crate) mod key;
pub(crate) mod partitioning;
mod sorted_entries;
