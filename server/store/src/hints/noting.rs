//! Records which keys have hints during an *audit*, the cluster-wide check that precedes the purging of tombstones. A
//! hint may hold an older copy of a record that is about to be purged.

use std::ops::ControlFlow;

use dynamo::{hint::HintKey, operation::Failure, reap::Notes};

use super::handle::Hints;

/// Maximum number of hints listed from one snapshot, which keeps it short-lived.
const PAGE_HINTS: usize = 16_384;

impl Hints {
    /// Starts recording the key of every submitted operation, and returns the key set `notes` with the keys of all
    /// existing hints added. Together, the two cover every hint that can be read after this call returns. Blocks.
    pub fn start_key_tracking(&self, mut notes: Notes) -> Result<Notes, Failure> {
        *self.shared.noted.lock() = Some(notes.clone());
        self.shared.queue.wait_for_submitted()?;
        let mut from = self.backlog().iter().map(|(target, _)| HintKey::first_of(*target)).min();
        while let Some(first) = from.take() {
            let mut left = PAGE_HINTS;
            self.walk(&first, &mut |key, _| {
                notes.add_key(&key.store_key);
                left -= 1;
                from = (left == 0).then_some(key);
                if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        Ok(notes)
    }

    /// Stops recording, and returns the keys of the operations that were submitted since [`Hints::start_key_tracking`].
    pub fn stop_noting(&self) -> Notes {
        self.shared.noted.lock().take().unwrap_or_default()
    }
}
