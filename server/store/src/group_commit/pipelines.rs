//! Keeps a client's pipelined puts to one key in order. Batches in the write queue can overtake each other, so this
//! remembers which queued batch has such puts, and the [`super::queue`] adds the client's further puts of that key to
//! the same batch.

use std::collections::HashMap;

use dynamo::{
    operation::Address,
    replica::{MintBasis, Write},
};

/// Entries are removed in bulk at this size, which is twice what a full queue needs.
const ENTRIES_MAX: usize = 32_768;

/// The number of the latest batch of each pipeline. The writer may have taken that batch since.
#[derive(Default)]
pub(super) struct Pipelines(HashMap<u64, u64>);

/// A hash of the key and the client of a put without a context. A collision only moves a write forward.
pub(super) fn pipeline_of(address: &Address, write: &Write) -> Option<u64> {
    let is_put = write.basis == MintBasis::Local && write.update.is_none() && !write.op_id.is_none();
    is_put.then(|| address.store_key.seed() ^ write.op_id.client)
}

impl Pipelines {
    /// The batch of a pipeline, which is `new` if it has none.
    pub(super) fn batch(&mut self, pipeline: u64, new: u64) -> &mut u64 {
        self.0.entry(pipeline).or_insert(new)
    }

    /// Forgets all batches but the `queued` ones, if there are many.
    pub(super) fn trim(&mut self, queued: impl Iterator<Item = u64>) {
        if self.0.len() >= ENTRIES_MAX {
            let mut queued: Vec<u64> = queued.collect();
            queued.sort_unstable();
            self.0.retain(|_, batch| queued.binary_search(batch).is_ok());
        }
    }
}
