//! The file system: its properties, the lock on a data directory, reserved space, the marker that records damage, and
//! waiting for the disk.

pub(crate) mod ballast;
pub(crate) mod directory_lock;
pub(crate) mod filesystem;
pub(crate) mod health;
pub(crate) mod read_pool;
pub(crate) mod waits;
