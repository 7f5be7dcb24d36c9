//! The client against nodes with injected faults: real connections, real frames, and a map in memory in the place of
//! the store.

mod batching;
mod bridge;
mod close;
mod endpoints;
mod groups;
mod lazy;
mod operations;
mod order;
mod retries;
mod ring;
mod scans;
mod support;
mod updates;
mod waking;
