//! Structured logs on standard error, as text or JSON. Keys are logged only as hashes, and values and secrets never.
//!
//! Logging never blocks ([`lines`]), duplicates are suppressed ([`repeats`]), and an event is always one line
//! ([`escaping`]).

mod escaping;
mod lines;
mod repeats;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{IsTerminal, stderr},
    panic, thread,
    time::Duration,
};

use server::config::{Log, LogFormat};
use tracing_appender::non_blocking::{ErrorCounter, WorkerGuard};
use tracing_subscriber::{EnvFilter, fmt, layer::SubscriberExt, registry, util::SubscriberInitExt};

use self::{escaping::EscapingWriter, repeats::Repeats};

/// How often repeated and dropped lines are reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A guard that flushes the log when it is dropped, with a timeout.
#[derive(Debug)]
#[must_use = "what was logged last is written when this is dropped"]
pub struct Logging(Option<WorkerGuard>);

/// Starts logging for this process; a second call changes nothing, so tests may run several nodes in one process.
pub fn start(log: &Log) -> Logging {
    // The configuration was checked, so the filter is valid.
    let filter = EnvFilter::try_new(&log.level).unwrap_or_else(|_| EnvFilter::new("info"));
    let repeats = Repeats::default();
    let (queue, guard) = lines::start(stderr());
    let dropped = queue.error_counter();
    let has_colours = stderr().is_terminal();
    let is_json = matches!(log.format, LogFormat::Json);
    let writer = move || EscapingWriter { out: queue.clone(), has_colours, is_json };
    let layer = fmt::layer().with_writer(writer).with_ansi(has_colours);
    let subscriber = registry().with(filter).with(repeats.clone());
    let started = match log.format {
        LogFormat::Text => subscriber.with(layer.with_target(false)).try_init(),
        LogFormat::Json => subscriber.with(layer.json().flatten_event(true)).try_init(),
    };
    if started.is_ok() {
        thread::spawn(move || report_omissions(&repeats, &dropped));
        // By default the panicking thread writes to standard error itself, and would wait for the reader.
        panic::set_hook(Box::new(|info| {
            let (thread, trace) = (thread::current(), Backtrace::capture());
            let trace = if trace.status() == BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
            tracing::error!(target: "server::log", thread = thread.name(), "{info}{trace}");
        }));
    }
    Logging(Some(guard))
}

impl Drop for Logging {
    fn drop(&mut self) {
        if let Some(guard) = self.0.take() {
            lines::flush(guard);
        }
    }
}

fn report_omissions(repeats: &Repeats, dropped: &ErrorCounter) {
    let mut reported = 0;
    loop {
        thread::sleep(REPORT_INTERVAL);
        repeats.log_summaries();
        // A report that is dropped itself raises the count, and so is repeated.
        let lines = dropped.dropped_lines();
        if lines > reported {
            reported = lines;
            tracing::warn!(
                target: "server::log::lines",
                lines,
                "log lines have been dropped since startup because the log was not read fast enough"
            );
        }
    }
}
