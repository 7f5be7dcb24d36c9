//! Generates the parameters of *extended* simulation runs, whose clients also use counters, sets, maps, touches (TTL
//! extensions) and groups (keys stored together in sorted order). They come from a separate random stream, so they
//! don't affect other runs.

use dynamo::crdt::retention::Bounds;

use super::{Fault, Plan};
use crate::random::Random;

const STREAM: u64 = 0xe87e;
const EXPIRE_STREAM: u64 = 0xe87f;
const COLD_STREAM: u64 = 0xe880;

/// The number of operations. It is lower than in other runs, because every update rewrites a whole state.
const OPERATIONS: u32 = 300;

/// The workload of an extended run. Rates are per thousand operations.
#[derive(Clone, Copy, Debug)]
pub struct Extended {
    /// Number of keys, starting with the first, that hold counters, sets and maps in rotation.
    pub typed_keys: usize,
    /// Number of keys after the typed ones that are items of groups.
    pub items: usize,
    /// Rate of operations on counters, sets and maps (*typed* operations).
    pub typed: u32,
    /// Share of typed updates that remove or replace something.
    pub removals: u32,
    /// Share of typed writes that are plain deletes.
    pub deletes: u32,
    /// Share of typed updates that set a TTL.
    pub expiring: u32,
    pub touches: u32,
    /// Rate at which a client lists a group concurrently with an operation.
    pub listings: u32,
    pub bounds: Bounds,
}

impl Plan {
    /// Adds calls of `expire` to half of the extended plans.
    #[must_use]
    pub fn with_expires(self) -> Self {
        let expires = *Random::new(self.seed ^ EXPIRE_STREAM).pick(&[0, 0, 100, 400]);
        Self { expires: self.extended.map_or(0, |_| expires), ..self }
    }

    /// Delays local reads in half of the extended plans.
    #[must_use]
    pub fn with_cold_reads(self) -> Self {
        let cold_reads = *Random::new(self.seed ^ COLD_STREAM).pick(&[0, 0, 50, 500]);
        Self { cold_reads: self.extended.map_or(0, |_| cold_reads), ..self }
    }

    /// Adds the extended operations to this plan. A strong bucket gains only touches.
    #[must_use]
    pub fn extend(mut self) -> Self {
        let random = &mut Random::new(self.seed ^ STREAM);
        let mut bound = |usual| if random.chance(250) { random.between(1, 4) as usize } else { usual };
        let usual = Bounds::DEFAULT;
        let [marks, retries, notes, duplicates] =
            [usual.marks, usual.retries, usual.notes, usual.duplicates].map(&mut bound);
        // Runs last only seconds, so most get a deduplication window short enough to end during the run.
        let window_ms = [0, 100, 1_000, usual.window_ms][self.seed as usize % 4];
        let attempts_max = if retries < usual.retries { 4 * retries } else { usual.attempts_max };
        let settled_notes = notes.min(marks).min(usual.settled_notes);
        let bounds = Bounds { window_ms, marks, settled_notes, notes, attempts_max, retries, duplicates, ..usual };
        let mut extended = Extended {
            typed_keys: random.between(1, 3) as usize,
            items: *random.pick(&[0, 8, 20]),
            typed: *random.pick(&[200, 600, 900]),
            removals: *random.pick(&[0, 30, 200]),
            deletes: *random.pick(&[0, 0, 20, 60]),
            expiring: *random.pick(&[0, 0, 100, 1_000]),
            touches: *random.pick(&[0, 50, 200]),
            listings: 100,
            bounds,
        };
        if self.is_strong {
            extended = Extended { typed_keys: 0, items: 0, typed: 0, touches: 200, ..extended };
            (self.strong.has_numbers, self.expiring) = (true, 600);
        } else {
            self.keys = extended.typed_keys + extended.items + self.keys.min(4);
            // Updates are combined only while one of their key is in flight.
            self.strong.overlaps = random.chance(300);
            // A state needs more space than a plain value. Tiny limits still refuse some updates.
            self.limits.value_bytes_max *= 10;
            self.limits.hint_bytes_max *= 4;
            if extended.touches > 0 {
                self.expiring = self.expiring.max(*random.pick(&[200, 800]));
            }
            if random.chance(300) {
                self.faults.set(Fault::Stall, random.between(5, 100) as u32);
            }
        }
        Self { extended: Some(extended), operations: OPERATIONS, ..self }
    }
}
