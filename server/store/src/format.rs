//! Byte formats and key arithmetic, without any I/O: blocks of records, changesets and their journal records, and the
//! division of keys into partitions and shards.

pub(crate) mod block;
pub(crate) mod changeset;
mod changeset_codec;
pub(crate) mod compressed;
pub(crate) mod key;
pub(crate) mod partitioning;
mod sorted_entries;
