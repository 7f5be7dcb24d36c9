//! The file system: its properties, the lock on a data directory, reserved space, and the marker that records damage.

pub(crate) mod ballast;
pub(crate) mod directory_lock;
pub(crate) mod filesystem;
pub(crate) mod health;
