//! The hint store: the writes that this node keeps as a fallback for unresponsive owners (hinted handoff; Dynamo paper,
//! section 4.6). Hints have their own LMDB environment and writer thread.
//!
//! The protocol code in [`dynamo::hint`] decides what an operation on hints does, and runs inside the writer's
//! transaction. The store's guarantees hold here too: a hint is acknowledged only once it is on disk; corruption is
//! detected and never mistaken for absent hints; a full store rejects new hints and loses none; and after a failed
//! commit the writer never commits again. Hints never expire: one is deleted only after its owner has acknowledged it.
//! This module stores hints, but does not deliver them.

mod compaction;
mod environment;
pub(crate) mod handle;
mod noting;
mod reading;
mod rows;
pub(crate) mod scrub;
mod shared;
mod writer;
