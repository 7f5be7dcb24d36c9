//! A shard, one part of the node's store with its own data file: its writer thread, and the state that the writer
//! shares with readers.

mod adoption;
mod bucket_count;
pub(crate) mod bucket_sizes;
mod compaction;
mod drop_cursors;
mod expiry_upkeep;
mod feed_upkeep;
mod idle_work;
mod index_jobs;
mod index_settling;
mod index_updates;
mod indexing;
mod rows;
pub(crate) mod state;
pub(crate) mod view_feed;
mod writer;
pub(crate) mod writer_loop;
