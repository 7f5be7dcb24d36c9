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
};

use server::config::{Log, LogFormat};
use tracing_subscriber::{
    EnvFilter,
    fmt::{self, writer::BoxMakeWriter},
    layer::SubscriberExt,
    registry,
    util::SubscriberInitExt,
};

use self::{escaping::EscapingWriter, lines::Lines, repeats::Repeats};

/// The log targets of the first release, each with the current targets that a filter on it must also match.
const RELEASED_MODULES: [(&str, &[&str]); 7] = [
    ("store", &["store"]),
    ("cli", &["cli"]),
    ("node", &["server::lifecycle", "server::membership"]),
    ("ring", &["server::membership", "server::peer::discovery"]),
    ("service", &["server::rpc"]),
    ("steward", &["server::maintenance"]),
    ("worker", &["server::peer", "server::rpc"]),
];

/// The store's released log targets, and their current paths.
const MOVED_STORE_MODULES: [(&str, &str); 10] = [
    ("commit_log", "wal::commit_log"),
    ("filesystem", "disk::filesystem"),
    ("health", "disk::health"),
    ("idle_work", "shard::idle_work"),
    ("readable", "wal::shared_tables"),
    ("reader_table", "lmdb::lock_file"),
    ("replay", "merkle::recovery"),
    ("salvage", "scrub::salvage"),
    ("space", "disk::ballast"),
    ("verify", "scrub::full"),
];

/// A guard that flushes the log when it is dropped, with a timeout.
#[derive(Debug)]
#[must_use = "what was logged last is written when this is dropped"]
pub struct Logging(Option<Lines>);

/// Starts logging for this process; a second call changes nothing, so tests may run several nodes in one process.
pub fn start(log: &Log) -> Logging {
    // The configuration was checked, so the filter is valid.
    let filter = EnvFilter::try_new(with_released_modules(&log.level)).unwrap_or_else(|_| EnvFilter::new("info"));
    let repeats = Repeats::default();
    let lines = Lines::start(stderr(), {
        let repeats = repeats.clone();
        move || repeats.log_summaries()
    });
    let has_colours = stderr().is_terminal();
    // Without the writer thread, logging is synchronous.
    let (lines, writer) = match lines {
        Ok(lines) => {
            (Some(lines.clone()), BoxMakeWriter::new(move || EscapingWriter { out: lines.clone(), has_colours }))
        }
        Err(_) => (None, BoxMakeWriter::new(move || EscapingWriter { out: stderr(), has_colours })),
    };
    let layer = fmt::layer().with_writer(writer).with_ansi(has_colours);
    let started = match log.format {
        LogFormat::Text => registry().with(filter).with(repeats).with(layer.with_target(false)).try_init(),
        LogFormat::Json => registry().with(filter).with(repeats).with(layer.json().flatten_event(true)).try_init(),
    };
    if started.is_ok() && lines.is_some() {
        // By default the panicking thread writes to standard error itself, and would wait for the reader.
        panic::set_hook(Box::new(|info| {
            let (thread, trace) = (thread::current(), Backtrace::capture());
            let trace = if trace.status() == BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
            tracing::error!(target: "server::log", thread = thread.name(), "{info}{trace}");
        }));
    }
    Logging(lines)
}

impl Drop for Logging {
    fn drop(&mut self) {
        if let Some(lines) = &self.0 {
            lines.flush();
        }
    }
}

/// Expands directives for released targets, and for `server`, to the current targets. The original directives come
/// last, and so take precedence.
fn with_released_modules(filter: &str) -> String {
    let expand = |directive: &str| -> Option<Vec<String>> {
        let rest = directive.trim().strip_prefix("server")?;
        let Some(path) = rest.strip_prefix("::") else {
            let is_server = rest.is_empty() || rest.starts_with(['=', '[']);
            return is_server.then(|| ["store", "cli"].map(|name| format!("{name}{rest}")).into());
        };
        let (module, rest) = path.split_at(path.find([':', '=', '[']).unwrap_or(path.len()));
        let (_, places) = RELEASED_MODULES.iter().find(|(name, _)| *name == module)?;
        Some(places.iter().map(|place| format!("{place}{rest}")).collect())
    };
    let mut directives: Vec<String> = filter.split(',').filter_map(expand).flatten().collect();
    directives.push(filter.to_owned());
    let filter = directives.join(",");
    let mut directives: Vec<String> = filter.split(',').filter_map(for_moved_store_module).collect();
    directives.push(filter);
    directives.join(",")
}

/// Rewrites a directive for a store module that has moved.
fn for_moved_store_module(directive: &str) -> Option<String> {
    let path = directive.trim().strip_prefix("store::")?;
    let (module, rest) = path.split_at(path.find([':', '=', '[']).unwrap_or(path.len()));
    let (_, place) = MOVED_STORE_MODULES.iter().find(|(name, _)| *name == module)?;
    Some(format!("store::{place}{rest}"))
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::EnvFilter;

    use super::with_released_modules;

    #[test]
    fn a_filter_for_a_released_module_reaches_what_was_in_it() {
        for (filter, whole) in [
            ("info", "info"),
            ("warn,server=debug", "store=debug,cli=debug,warn,server=debug"),
            ("server", "store,cli,server"),
            ("info,store::health=off", "store::disk::health=off,info,store::health=off"),
            ("server::store::replay=off", "store::merkle::recovery=off,store::replay=off,server::store::replay=off"),
            ("info,server::store::writer=trace", "store::writer=trace,info,server::store::writer=trace"),
            ("info,server::gossip=debug,server::stores=debug", "info,server::gossip=debug,server::stores=debug"),
            ("server::worker=trace", "server::peer=trace,server::rpc=trace,server::worker=trace"),
            ("server=info,store=warn", "store=info,cli=info,server=info,store=warn"),
        ] {
            assert_eq!(with_released_modules(filter), whole);
            assert!(EnvFilter::try_new(whole).is_ok(), "{whole}");
        }
    }
}
