//! The limits on the rounds of all users together: on their number, and on the values that they hold until their writes
//! end.
//!
//! A value's size is known only after its read. A round that finds no room for it drops it, waits for that much room,
//! and reads again.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum number of rounds in flight.
const ROUNDS_MAX: usize = 256;

/// The memory for rounds that write. Small ones are limited by their number, and never wait behind large ones.
const BYTES_MAX: usize = 128 << 20;
const SMALL_BYTES_MAX: usize = 128 << 10;

pub(crate) struct Rounds {
    turns: Semaphore,
    bytes: Semaphore,
}

/// The right to run one round.
pub(crate) struct Room<'a> {
    rounds: &'a Rounds,
    _turn: Option<SemaphorePermit<'a>>,
    bytes: Option<SemaphorePermit<'a>>,
    /// What the round has asked for in vain.
    pub(crate) lacked_bytes: usize,
}

impl Rounds {
    pub(crate) fn new() -> Self {
        Self { turns: Semaphore::new(ROUNDS_MAX), bytes: Semaphore::new(BYTES_MAX) }
    }

    /// Waits for a turn, with room for this many bytes.
    pub(crate) async fn enter(&self, bytes: usize) -> Room<'_> {
        let bytes = if bytes > 0 { self.bytes.acquire_many(permits(bytes)).await.ok() } else { None };
        Room { rounds: self, _turn: self.turns.acquire().await.ok(), bytes, lacked_bytes: 0 }
    }
}

impl Room<'_> {
    /// Returns whether the round may hold this many bytes.
    pub(crate) fn hold(&mut self, bytes: usize) -> bool {
        // A value may grow while its round waits, and must not lose its turn for that again and again.
        let reserved = self.bytes.as_ref().map_or(0, SemaphorePermit::num_permits);
        if bytes > SMALL_BYTES_MAX && permits(bytes) as usize > 2 * reserved {
            self.bytes = self.rounds.bytes.try_acquire_many(permits(bytes)).ok();
            self.lacked_bytes = if self.bytes.is_some() { 0 } else { bytes };
        }
        self.lacked_bytes == 0
    }
}

fn permits(bytes: usize) -> u32 {
    bytes.min(BYTES_MAX) as u32
}
