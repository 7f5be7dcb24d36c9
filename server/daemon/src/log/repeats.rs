//! Suppresses repeated warnings and errors, such as those of a node that is out of file descriptors: the first is logged, equal ones are
//! counted for a while and then logged as one line.

use std::{
    collections::HashMap,
    fmt::{self, Write},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{Layer, layer::Context};

const LOG: &str = "server::log::repeats";

/// How long equal lines are counted: a few lines a minute are readable.
const COUNTED_FOR: Duration = Duration::from_secs(10);

/// Most different lines that are remembered; beyond them every line is logged.
const REMEMBERED_MAX: usize = 1_024;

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
        let mut said = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(repeat) = said.get_mut(&line) {
            repeat.more += 1;
            return false;
        }
        if said.len() < REMEMBERED_MAX {
            said.insert(line, Repeat { since: now, level, more: 0 });
        }
        true
    }

    /// Removes the lines whose time is over, and returns those that were repeated.
    fn over(&self, now: Instant) -> Vec<(String, Repeat)> {
        let mut said = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let over = said.extract_if(|_, repeat| now.saturating_duration_since(repeat.since) >= COUNTED_FOR);
        over.filter(|(_, repeat)| repeat.more > 0).collect()
    }

    /// Logs the repeated lines.
    pub(super) fn tell(&self) {
        let seconds = COUNTED_FOR.as_secs();
        for (line, Repeat { level, more, .. }) in self.over(Instant::now()) {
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
        // Writing to a text does not fail.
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

    use super::{COUNTED_FOR, REMEMBERED_MAX, Repeats};

    #[test]
    fn equal_lines_become_one_with_a_count() {
        let (repeats, start) = (Repeats::default(), Instant::now());
        let admitted = (0..1_000).filter(|_| repeats.admit(Level::WARN, "full".into(), start)).count();
        assert_eq!(admitted, 1);
        assert!(repeats.admit(Level::WARN, "something else".into(), start));
        assert!(repeats.over(start).is_empty(), "they are counted for a while");
        let over = repeats.over(start + COUNTED_FOR);
        assert_eq!((over.len(), over[0].0.as_str(), over[0].1.more), (1, "full", 999));
        assert!(repeats.admit(Level::WARN, "full".into(), start + COUNTED_FOR));
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let (repeats, start) = (Repeats::default(), Instant::now());
        assert!((0..2 * REMEMBERED_MAX).all(|number| repeats.admit(Level::WARN, number.to_string(), start)));
        assert_eq!(repeats.0.lock().unwrap().len(), REMEMBERED_MAX);
    }
}
