//! Records which keys have hints during an *audit*, the cluster-wide check that precedes the purging of tombstones. A
//! hint may hold an older copy of a record that is about to be purged.

use std::{ops::ControlFlow, sync::PoisonError};

use dynamo::{hint::HintKey, operation::Failure, reap::Notes};

use super::handle::Hints;

/// The most hints listed from one snapshot, which keeps it short-lived.
const PAGE_HINTS: usize = 16_384;

impl Hints {
    /// Starts to note the key of every operation that is submitted, and returns `notes` with the keys of the hints that
    /// exist. Together they cover every hint that can be read from the return of this call on. Blocks.
    pub fn start_key_tracking(&self, mut notes: Notes) -> Result<Notes, Failure> {
        *self.shared.noted.lock().unwrap_or_else(PoisonError::into_inner) = Some(notes.clone());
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

    /// The keys of the operations that were submitted since [`Hints::start_key_tracking`].
    pub fn stop_noting(&self) -> Notes {
        self.shared.noted.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or_default()
    }
}
