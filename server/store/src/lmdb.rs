//! The LMDB layer: the tables, a page reader that validates what it reads, the page checks that precede a write, and
//! disk space accounting. Nothing here depends on the journal or its overlays (memtables).

mod audit;
pub(crate) mod carving;
pub(crate) mod compression;
mod compression_state;
pub(crate) mod cursor;
pub(crate) mod dictionaries;
mod file_state;
mod free_list;
pub(crate) mod guard;
mod header;
mod lock_file;
pub(crate) mod mapping;
pub(crate) mod metadata;
mod outline;
pub(crate) mod packing;
pub(crate) mod packing_writer;
mod page;
pub(crate) mod pages;
pub(crate) mod prefetch;
pub(crate) mod schema;
pub(crate) mod space;
pub(crate) mod tables;
pub(crate) mod traits;
