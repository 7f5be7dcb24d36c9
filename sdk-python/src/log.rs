//! Passes the client's log records to Python's `logging`, in the next Python thread that makes a call.

use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::{Py, PyAny, PyResult, Python, exceptions::PyKeyboardInterrupt, sync::PyOnceLock, types::PyAnyMethods};
use quorate::bridge::log::{self, Level, Record};

/// Whether there are records to forward.
static WAITING: AtomicBool = AtomicBool::new(false);

/// The numeric values of Python's log levels.
const DEBUG: u8 = 10;
const INFO: u8 = 20;
const WARNING: u8 = 30;
const ERROR: u8 = 40;
/// A trace level below Python's standard levels, following the convention of other libraries.
const TRACE: u8 = 5;

/// Starts recording at the current level of the logger `quorate` and above.
pub(crate) fn install(py: Python<'_>) -> PyResult<()> {
    static LEVEL: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let level = match LEVEL.import(py, "quorate._logging", "level")?.call0()?.extract::<u32>()? {
        0..=9 => Level::TRACE,
        10..=19 => Level::DEBUG,
        20..=29 => Level::INFO,
        30..=39 => Level::WARN,
        40.. => Level::ERROR,
    };
    log::install(level);
    log::on_records(|| WAITING.store(true, Ordering::Release));
    Ok(())
}

/// Forwards all records to `logging`. For each record, an exception from a handler or filter goes to
/// `sys.unraisablehook`: it must not replace the result of the call that happens to forward the records.
pub(crate) fn pass_on(py: Python<'_>) {
    if !WAITING.load(Ordering::Relaxed) || !WAITING.swap(false, Ordering::AcqRel) {
        return;
    }
    let mut records = Vec::new();
    let forgotten = log::drain(&mut records);
    for Record { level, target, message, at } in records {
        let at = at.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        emit(py, number(level), target, &message, Some(at));
    }
    if forgotten > 0 {
        let message = format!("{forgotten} earlier log records were dropped because the buffer was full");
        emit(py, WARNING, "quorate", &message, None);
    }
}

fn emit(py: Python<'_>, number: u8, target: &str, message: &str, at: Option<f64>) {
    static EMIT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let emit = EMIT.import(py, "quorate._logging", "emit");
    let Err(raised) = emit.and_then(|emit| emit.call1((number, target, message, at))) else { return };
    if raised.is_instance_of::<PyKeyboardInterrupt>(py) {
        // Ctrl-C arrived while a log handler ran. It is meant for the program, so raise it again afterward.
        let again = py.import("_thread").and_then(|thread| thread.call_method0("interrupt_main"));
        if again.is_ok() {
            return;
        }
    }
    raised.write_unraisable(py, None);
}

fn number(level: Level) -> u8 {
    match level {
        Level::TRACE => TRACE,
        Level::DEBUG => DEBUG,
        Level::INFO => INFO,
        Level::WARN => WARNING,
        Level::ERROR => ERROR,
    }
}
