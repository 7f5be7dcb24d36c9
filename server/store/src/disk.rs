//! File system helpers: file system type and free space, the lock on a data directory, reserved space, the marker file
//! that records corruption, and the handling of reads that block on the disk.

pub(crate) mod ballast;
pub(crate) mod directory_lock;
pub(crate) mod filesystem;
pub(crate) mod health;
pub(crate) mod read_pool;
pub(crate) mod waits;
