//! Group commit, shared by the writer threads of the shards and of the hints: the queue of writes in front of a writer,
//! and the delivery of results back to the worker threads.

pub(crate) mod completion;
pub(crate) mod latency;
mod pipelines;
pub(crate) mod polling;
pub(crate) mod queue;
pub(crate) mod replies;
