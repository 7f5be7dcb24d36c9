//! Integration tests of the client against fake nodes with fault injection. The connections and the wire protocol are
//! real, and an in-memory map replaces the store.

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
