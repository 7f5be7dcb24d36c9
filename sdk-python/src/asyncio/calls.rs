//! A table of the pending calls of one asyncio event loop. A call is looked up by its token (a sequence number) when
//! its result arrives, and by its future when a task is cancelled.

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
};

use pyo3::{Bound, Py, PyAny, PyTraverseError, PyVisit};
use quorate::bridge::{Ended, Ticket};

use super::poller::CallLatency;
use crate::{answer::Shape, bucket::AsyncBucket};

/// A pending call.
pub(super) struct Open {
    pub(super) future: Py<PyAny>,
    pub(super) purpose: Purpose,
}

/// The kind of a pending call, which determines how its answer is converted.
pub(super) enum Purpose {
    Call { caller: Py<AsyncBucket>, ticket: Ticket, shape: Shape },
    Connection,
}

/// The pending calls of one event loop.
#[derive(Default)]
pub(super) struct Calls {
    last_token: u64,
    by_token: HashMap<u64, Open, FastHasher>,
    /// Maps the memory address of each future to its token. The entry in `by_token` keeps the future alive.
    tokens: HashMap<u64, u64, FastHasher>,
    /// A buffer for completed calls, reused to avoid allocations.
    buffer: Vec<Ended>,
    /// Whether another call was pending when the latest call was made.
    was_concurrent: bool,
    pub(super) habit: CallLatency,
}

/// A fast hasher. It is safe here because an attacker can choose neither the sequential tokens nor the addresses.
type FastHasher = BuildHasherDefault<MultiplyHasher>;

#[derive(Default)]
struct MultiplyHasher(u64);

impl Calls {
    /// Returns a new token.
    pub(super) fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }

    pub(super) fn insert(&mut self, token: u64, open: Open) {
        self.tokens.insert(address(&open.future), token);
        self.by_token.insert(token, open);
        self.was_concurrent = self.by_token.len() > 1;
        if !self.was_concurrent {
            self.habit.asked();
        }
    }

    /// Whether exactly one call is pending, and its answer is expected so soon that polling costs less than sleeping.
    pub(super) fn is_worth_looking(&self) -> bool {
        self.by_token.len() == 1 && self.habit.looking_pays()
    }

    /// Whether the next call is likely to be the only one, and the loop is not polling.
    pub(super) fn is_sequential(&self) -> bool {
        self.by_token.is_empty() && !self.was_concurrent && !self.habit.looking
    }

    /// Records that answers have arrived.
    pub(super) fn note_answers(&mut self) {
        self.habit.answered();
    }

    /// The number of pending calls.
    pub(super) fn count(&self) -> usize {
        self.by_token.len()
    }

    pub(super) fn remove(&mut self, token: u64) -> Option<Open> {
        let open = self.by_token.remove(&token)?;
        self.tokens.remove(&address(&open.future));
        Some(open)
    }

    pub(super) fn remove_future(&mut self, future: &Bound<'_, PyAny>) -> Option<Open> {
        let token = self.tokens.remove(&(future.as_ptr() as u64))?;
        self.by_token.remove(&token)
    }

    pub(super) fn take_buffer(&mut self) -> Vec<Ended> {
        std::mem::take(&mut self.buffer)
    }

    pub(super) fn return_buffer(&mut self, buffer: Vec<Ended>) {
        self.buffer = buffer;
    }

    pub(super) fn traverse(&self, visit: &PyVisit<'_>) -> Result<(), PyTraverseError> {
        for open in self.by_token.values() {
            visit.call(&open.future)?;
            match &open.purpose {
                Purpose::Call { caller, .. } => visit.call(caller)?,
                Purpose::Connection => {}
            }
        }
        Ok(())
    }
}

impl Hasher for MultiplyHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64((self.0 << 8) ^ u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        // Fibonacci hashing (2^64 divided by the golden ratio) spreads numbers that differ in few bits. The rotation
        // moves the best-mixed bits to both ends.
        self.0 = number.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(26);
    }
}

fn address(object: &Py<PyAny>) -> u64 {
    object.as_ptr() as u64
}
