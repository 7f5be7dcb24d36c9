//! Group commit, for the writers of shards and of hints alike: the queue of writes in front of a writer, and the way of
//! the results back to the workers.

pub(crate) mod completion;
pub(crate) mod latency;
mod pipelines;
pub(crate) mod polling;
pub(crate) mod queue;
pub(crate) mod replies;
