//! The limits on the rounds of all users together: on their number, and on the values that they hold until their writes
//! end.
//!
//! A value's size is known only after its read. A round that finds no room for it drops it, waits for that much room,
//! and reads again.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum number of rounds in flight that may hold a value of any size.
pub(crate) const ROUNDS_MAX: usize = 256;

/// How many further rounds may wait for the write of a tiny value. With as many as a client has in flight by default,
/// they share the nodes' flushes as well as a native batch does.
pub(crate) const TINY_WRITES_MAX: usize = 1_024;
pub(crate) const TINY_BYTES_MAX: usize = 8 << 10;

/// The memory for rounds that write. Small ones are limited by their number, and never wait behind large ones.
const BYTES_MAX: usize = 128 << 20;
const SMALL_BYTES_MAX: usize = 128 << 10;

pub(crate) struct Rounds {
    turns: Semaphore,
    tiny_writes: Semaphore,
    bytes: Semaphore,
}

/// The right to run one round.
pub(crate) struct Room<'a> {
    rounds: &'a Rounds,
    turn: Option<SemaphorePermit<'a>>,
    bytes: Option<SemaphorePermit<'a>>,
    /// What the round has asked for in vain.
    pub(crate) lacked_bytes: usize,
}

impl Rounds {
    pub(crate) fn new() -> Self {
        Self {
            turns: Semaphore::new(ROUNDS_MAX),
            tiny_writes: Semaphore::new(TINY_WRITES_MAX),
            bytes: Semaphore::new(BYTES_MAX),
        }
    }

    /// Waits for a turn, with room for this many bytes.
    pub(crate) async fn enter(&self, bytes: usize) -> Room<'_> {
        let bytes = if bytes > 0 { self.bytes.acquire_many(permits(bytes)).await.ok() } else { None };
        Room { rounds: self, turn: self.turns.acquire().await.ok(), bytes, lacked_bytes: 0 }
    }

    /// Takes a turn if one is free, and so nobody waits for it.
    pub(crate) fn try_enter(&self) -> Option<Room<'_>> {
        Some(Room { rounds: self, turn: Some(self.turns.try_acquire().ok()?), bytes: None, lacked_bytes: 0 })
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

    /// Passes the turn to another round if this one holds few enough bytes, and there is room among the tiny writes.
    pub(crate) fn step_aside(&mut self, bytes: usize) {
        if bytes <= TINY_BYTES_MAX
            && let Ok(turn) = self.rounds.tiny_writes.try_acquire()
        {
            drop(self.turn.replace(turn));
        }
    }
}

fn permits(bytes: usize) -> u32 {
    bytes.min(BYTES_MAX) as u32
}

#[cfg(test)]
mod tests {
    use std::iter;

    use futures_util::FutureExt;

    use super::{ROUNDS_MAX, Rounds, TINY_BYTES_MAX, TINY_WRITES_MAX};

    #[test]
    fn only_tiny_writes_make_room_for_further_rounds() {
        for (bytes, count) in [(TINY_BYTES_MAX, ROUNDS_MAX + TINY_WRITES_MAX), (TINY_BYTES_MAX + 1, ROUNDS_MAX)] {
            let (rounds, mut rooms) = (Rounds::new(), Vec::new());
            for mut room in iter::from_fn(|| rounds.enter(0).now_or_never()) {
                room.step_aside(bytes);
                rooms.push(room);
            }
            assert_eq!(rooms.len(), count);
        }
    }
}
