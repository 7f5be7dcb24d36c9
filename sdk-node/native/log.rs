//! Forwards the Rust client's log records to JavaScript. Each Node.js environment that subscribes (the main thread or a
//! worker) has its own queue of records to drain.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, Once, PoisonError, Weak},
    time::UNIX_EPOCH,
};

use napi::{Status, bindgen_prelude::Function, threadsafe_function::ThreadsafeFunctionCallMode};
use napi_derive::napi;
use quorate::bridge::log::{self, Level, Record};

/// The lowest level that is recorded.
const LEVEL: Level = Level::DEBUG;

/// Maximum number of records queued per environment. A flood of records is repetitive, so the excess is dropped.
const RECORDS_MAX: usize = 4096;

static LISTENERS: Mutex<Vec<Weak<Listener>>> = Mutex::new(Vec::new());
static BEGUN: Once = Once::new();

/// The log subscription of one environment, until it is garbage-collected.
#[napi]
pub struct NativeLog(Arc<Listener>);

/// A log record of the client.
#[napi(object, object_from_js = false)]
pub struct LogRecord {
    /// Its level: `error`, `warn`, `info` or `debug`.
    pub level: String,
    /// The module that logged it: `quorate::driver`.
    pub target: &'static str,
    /// The message, with its fields as `key=value`.
    pub message: String,
    /// When it was logged, in milliseconds since 1970.
    pub time_ms: f64,
}

struct Listener {
    records: Mutex<Vec<Record>>,
    wake: Box<dyn Fn() + Send + Sync>,
}

#[napi]
impl NativeLog {
    /// Subscribes. `wake` is called when there are records to drain.
    #[napi(constructor, catch_unwind)]
    pub fn new(wake: Function<'_, (), ()>) -> napi::Result<Self> {
        let wake = wake.build_threadsafe_function::<()>().weak::<true>().build()?;
        let wake = Box::new(move || {
            // This fails only while the environment is torn down, when no code reads records.
            let _: Status = wake.call((), ThreadsafeFunctionCallMode::NonBlocking);
        });
        let listener = Arc::new(Listener { records: Mutex::default(), wake });
        BEGUN.call_once(|| log::on_records(tell));
        let mut listeners = lock(&LISTENERS);
        listeners.push(Arc::downgrade(&listener));
        log::install(LEVEL);
        drop(listeners);
        Ok(Self(listener))
    }

    /// Unsubscribes. Without any subscription nothing is recorded.
    #[napi(catch_unwind)]
    pub fn stop(&self) {
        let mut listeners = lock(&LISTENERS);
        listeners.retain(|listener| listener.strong_count() > 0 && listener.as_ptr() != Arc::as_ptr(&self.0));
        if listeners.is_empty() {
            log::silence();
        }
    }

    /// The records since the last call.
    #[napi(catch_unwind)]
    pub fn drain(&self) -> Vec<LogRecord> {
        mem::take(&mut *lock(&self.0.records)).into_iter().map(LogRecord::from).collect()
    }
}

impl Drop for NativeLog {
    /// An environment that is torn down does not unsubscribe.
    fn drop(&mut self) {
        self.stop();
    }
}

impl From<Record> for LogRecord {
    fn from(record: Record) -> Self {
        Self {
            level: record.level.as_str().to_lowercase(),
            target: record.target,
            message: record.message,
            time_ms: record.at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64() * 1e3,
        }
    }
}

/// Passes new records to all subscribers.
fn tell() {
    let mut said = Vec::new();
    log::drain(&mut said);
    let listeners: Vec<Arc<Listener>> = {
        let mut listeners = lock(&LISTENERS);
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.iter().filter_map(Weak::upgrade).collect()
    };
    for listener in listeners {
        let mut records = lock(&listener.records);
        let nobody_was_woken = records.is_empty();
        let room = RECORDS_MAX - records.len();
        records.extend(said.iter().take(room).cloned());
        drop(records);
        if nobody_was_woken {
            (listener.wake)();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
