//! Keeps a client's pipelined puts to one key in order. Batches in the write queue can overtake each other, so this
//! remembers which queued batch has such puts, and the [`super::queue`] adds the client's further puts of that key to
//! the same batch.

use std::collections::HashMap;

use dynamo::{
    operation::Address,
    replica::{MintBasis, Write},
};

/// Number of stale entries that are not worth removing. With so few, the map stays in the CPU's cache.
const STALE_MIN: usize = 1_024;

/// Maps each pipeline (a client and a key) to the number of its latest batch, which the writer may have dequeued since.
#[derive(Default)]
pub(super) struct Pipelines(HashMap<u64, u64>);

/// Returns a hash of the key and the client, for a put without a causal context. A collision only moves a write forward
/// in the queue.
pub(super) fn pipeline_of(address: &Address, write: &Write) -> Option<u64> {
    let is_put = write.basis == MintBasis::Local && write.update.is_none() && !write.op_id.is_none();
    is_put.then(|| address.store_key.seed() ^ write.op_id.client)
}

impl Pipelines {
    /// Returns the batch number of a pipeline, after setting it to `new` if there is none.
    pub(super) fn batch(&mut self, pipeline: u64, new: u64) -> &mut u64 {
        self.0.entry(pipeline).or_insert(new)
    }

    /// Removes all entries except those of the `queued` batches, if they far outnumber the queued `writes`.
    pub(super) fn trim(&mut self, queued: impl Iterator<Item = u64>, writes: usize) {
        if self.0.len() >= 2 * writes + STALE_MIN {
            let mut queued: Vec<u64> = queued.collect();
            queued.sort_unstable();
            self.0.retain(|_, batch| queued.binary_search(batch).is_ok());
        }
    }
}
