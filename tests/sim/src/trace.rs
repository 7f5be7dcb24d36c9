//! The event log of a run: always hashed, so that two runs can be compared; printed only on request.

use std::fmt;

use crate::documents::id_of;

#[derive(Debug, Default)]
pub struct Trace {
    hash: u64,
    events: u64,
    is_shown: bool,
    prefix: String,
}

impl Trace {
    /// A log that prints its lines, or only hashes events.
    pub fn new(is_shown: bool) -> Self {
        Self { hash: 0x9e37_79b9_7f4a_7c15, events: 0, is_shown, prefix: String::new() }
    }

    pub fn set_prefix(&mut self, prefix: String) {
        self.prefix = prefix;
    }

    /// Adds numbers that describe an event to the hash.
    pub fn mix(&mut self, numbers: &[u64]) {
        self.events += 1;
        for number in numbers {
            self.hash = (self.hash ^ number).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(29);
        }
    }

    pub fn line(&self, now_us: u64, text: impl FnOnce() -> String) {
        if self.is_shown {
            println!("{:>9}.{:03} {}{}", now_us / 1_000, now_us % 1_000, self.prefix, text());
        }
    }

    pub fn hash(&self) -> u64 {
        self.hash
    }

    pub fn events(&self) -> u64 {
        self.events
    }
}

/// Prints the first bytes of a value as text.
pub struct Short<'v>(pub &'v [u8]);

impl fmt::Display for Short<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = id_of(self.0);
        write!(formatter, "{}", String::from_utf8_lossy(&id[..id.len().min(12)]).trim_end_matches('.'))
    }
}
