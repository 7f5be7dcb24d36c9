//! Records the operations of all clients in one history for the checker, with timestamps from a single clock.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use quorate_history::{Basis, Event, Kind, Stage};

#[derive(Debug)]
pub struct Recorder {
    started: Instant,
    next_id: AtomicU64,
    events: Mutex<Vec<Event>>,
}

#[derive(Clone, Debug)]
pub struct Begun(Event);

impl Default for Recorder {
    fn default() -> Self {
        Self { started: Instant::now(), next_id: AtomicU64::new(1), events: Mutex::default() }
    }
}

impl Recorder {
    /// Returns a new write id that is unique in the history.
    pub fn id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub fn read(&self, process: u32, key: &str, strict: bool) -> Begun {
        self.begin(Event { strict, ..Event::new(self.next(), process, Kind::Get, key, Stage::Invoke) })
    }

    pub fn write(&self, process: u32, op: Kind, key: &str, strict: bool, id: u64, basis: Basis) -> Begun {
        let event = Event::new(self.next(), process, op, key, Stage::Invoke);
        self.begin(Event { strict, id: Some(id), basis: Some(basis), ..event })
    }

    /// Records the end of an operation, with the `values` and `context` of its response.
    pub fn end(&self, begun: Begun, stage: Stage, mut values: Vec<u64>, context: Option<String>) {
        let mut event = Event::new(self.now(), begun.0.process, begun.0.op, begun.0.key, stage);
        values.sort_unstable();
        (event.strict, event.id, event.values, event.context) = (begun.0.strict, begun.0.id, values, context);
        self.events().push(event);
    }

    pub fn add(&self, events: impl IntoIterator<Item = Event>) {
        self.events().extend(events);
    }

    pub fn history(&self) -> Vec<Event> {
        self.events().clone()
    }

    pub fn len(&self) -> usize {
        self.events().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the microseconds since the history began.
    pub fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// The next microsecond: an operation must not seem to begin at the instant in which the one before it ended, because the order of
    /// lines does not count.
    fn next(&self) -> u64 {
        let before = self.now();
        loop {
            let now = self.now();
            if now > before {
                return now;
            }
            std::hint::spin_loop();
        }
    }

    fn begin(&self, event: Event) -> Begun {
        self.events().push(event.clone());
        Begun(event)
    }

    fn events(&self) -> MutexGuard<'_, Vec<Event>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
