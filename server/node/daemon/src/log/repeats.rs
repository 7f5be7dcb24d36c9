//! Deduplicates warnings and errors, such as those of a node that is out of file descriptors. The first occurrence is
//! logged, and repeats within a window are summarized in one line.

use std::{
    collections::HashMap,
    fmt::{self, Write},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{Layer, layer::Context};

const LOG: &str = "server::log::repeats";

/// The deduplication window: a few lines a minute are readable.
const WINDOW: Duration = Duration::from_secs(10);

/// Maximum number of distinct lines to track. Further ones are not deduplicated.
const TRACKED_MAX: usize = 1_024;

/// The lines that were logged recently.
#[derive(Clone, Debug, Default)]
pub(super) struct Repeats(Arc<Mutex<HashMap<String, Repeat>>>);

/// The repetitions of a line.
#[derive(Debug)]
struct Repeat {
    since: Instant,
    level: Level,
    more: u64,
}

impl Repeats {
    /// Whether a line is to be logged now.
    fn admit(&self, level: Level, line: String, now: Instant) -> bool {
        let mut recent = self.0.lock();
        if let Some(repeat) = recent.get_mut(&line) {
            repeat.more += 1;
            return false;
        }
        if recent.len() < TRACKED_MAX {
            recent.insert(line, Repeat { since: now, level, more: 0 });
        }
        true
    }

    /// Removes expired entries, and returns those with repeats.
    fn expired(&self, now: Instant) -> Vec<(String, Repeat)> {
        let mut recent = self.0.lock();
        let expired = recent.extract_if(|_, repeat| now.saturating_duration_since(repeat.since) >= WINDOW);
        expired.filter(|(_, repeat)| repeat.more > 0).collect()
    }

    /// Logs the repeated lines.
    pub(super) fn log_summaries(&self) {
        let seconds = WINDOW.as_secs();
        for (line, Repeat { level, more, .. }) in self.expired(Instant::now()) {
            if level == Level::ERROR {
                tracing::error!(target: LOG, times = more, "repeated within {seconds} s: {line}");
            } else {
                tracing::warn!(target: LOG, times = more, "repeated within {seconds} s: {line}");
            }
        }
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _context: Context<'_, S>) -> bool {
        let level = *event.metadata().level();
        if level > Level::WARN {
            return true;
        }
        let mut line = Line::default();
        event.record(&mut line);
        self.admit(level, line.0, Instant::now())
    }
}

/// An event as text, without its time.
#[derive(Default)]
struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let space = if self.0.is_empty() { "" } else { " " };
        // Writing to a `String` cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, "{space}{value:?}"),
            name => write!(self.0, "{space}{name}={value:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tracing::Level;

    use super::{Repeats, TRACKED_MAX, WINDOW};

    #[test]
    fn equal_lines_become_one_with_a_count() {
        let (repeats, start) = (Repeats::default(), Instant::now());
        let admitted = (0..1_000).filter(|_| repeats.admit(Level::WARN, "full".into(), start)).count();
        assert_eq!(admitted, 1);
        assert!(repeats.admit(Level::WARN, "something else".into(), start));
        assert!(repeats.expired(start).is_empty(), "they are counted for a while");
        let expired = repeats.expired(start + WINDOW);
        assert_eq!((expired.len(), expired[0].0.as_str(), expired[0].1.more), (1, "full", 999));
        assert!(repeats.admit(Level::WARN, "full".into(), start + WINDOW));
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let (repeats, start) = (Repeats::default(), Instant::now());
        assert!((0..2 * TRACKED_MAX).all(|number| repeats.admit(Level::WARN, number.to_string(), start)));
        assert_eq!(repeats.0.lock().len(), TRACKED_MAX);
    }
}
