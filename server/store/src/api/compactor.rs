//! The thread that compacts the data files ([`crate::wal::compaction`]), one at a time: on request, and automatically
//! when [`super::compaction_schedule`] finds one due.

use std::{
    io,
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant, SystemTime},
};

use parking_lot::{Condvar, Mutex};

use super::compaction_schedule::{Schedule, is_mostly_free};
use crate::wal::compaction::{Control, DataFile};

/// How often the sizes of the files are measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum amount of live data that [`CompactionScope::Quick`] copies in total: a few seconds of work.
const QUICK_BYTES_MAX: u64 = 256 << 20;

/// Shrinks the data files of a store while it serves.
#[derive(Default)]
pub struct Compactor {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

/// The files that a request covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionScope {
    All,
    /// Only files that are mostly free space and have little live data to copy.
    Quick,
}

/// The progress or the result of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactionStatus {
    /// Identifies the request, even across restarts; 0 before the first.
    pub id: u64,
    pub is_running: bool,
    pub copied_bytes: u64,
    /// Estimated number of bytes to copy.
    pub total_bytes: u64,
    /// Total number of bytes by which the files have shrunk.
    pub freed_bytes: u64,
    /// Why files were not compacted, one message for each.
    pub errors: Vec<String>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    control: Control,
    freed_bytes: AtomicU64,
}

#[derive(Default)]
struct State {
    /// A request that the thread has not taken yet.
    requested: Option<CompactionScope>,
    status: CompactionStatus,
}

struct ScheduledFile {
    file: Arc<dyn DataFile>,
    schedule: Schedule,
}

impl Compactor {
    /// Starts a compaction in the background, unless a requested one is running. Does not block.
    pub fn request(&self, scope: CompactionScope) -> CompactionStatus {
        let mut state = self.shared.state.lock();
        if !state.status.is_running {
            let now_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
            let id = now_ms.max(state.status.id + 1);
            state.status = CompactionStatus { id, is_running: true, ..CompactionStatus::default() };
            state.requested = Some(scope);
            self.shared.changed.notify_all();
        }
        self.shared.status(&state)
    }

    /// The status of the latest request. Does not block.
    pub fn status(&self) -> CompactionStatus {
        self.shared.status(&self.shared.state.lock())
    }

    /// Waits until the latest request has finished or the timeout has passed, and returns its status.
    pub fn wait(&self, timeout: Duration) -> CompactionStatus {
        let mut state = self.shared.state.lock();
        self.shared.changed.wait_while_for(&mut state, |state| state.status.is_running, timeout);
        self.shared.status(&state)
    }

    /// What all compactions have freed since the store was opened.
    pub fn freed_bytes(&self) -> u64 {
        self.shared.freed_bytes.load(Ordering::Relaxed)
    }

    /// Starts the thread. Without `after`, it compacts only on request.
    pub(super) fn start(&mut self, files: Vec<Arc<dyn DataFile>>, after: Option<Duration>) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        self.thread =
            Some(thread::Builder::new().name("compaction".to_owned()).spawn(move || shared.run(files, after))?);
        Ok(())
    }

    /// Cancels a running compaction, and waits for the thread.
    pub(super) fn stop(&mut self) {
        // Under the lock, so that the thread can't miss the notification.
        let state = self.shared.state.lock();
        self.shared.control.is_cancelled.store(true, Ordering::Relaxed);
        drop(state);
        self.shared.changed.notify_all();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the compaction thread panicked");
        }
    }
}

impl Shared {
    fn run(&self, files: Vec<Arc<dyn DataFile>>, after: Option<Duration>) {
        let wait = after.unwrap_or_default();
        let mut files: Vec<_> =
            files.into_iter().map(|file| ScheduledFile { file, schedule: Schedule::new(wait) }).collect();
        while !self.is_cancelled() {
            let is_idle = |state: &mut State| state.requested.is_none() && !self.is_cancelled();
            let mut state = self.state.lock();
            self.changed.wait_while_for(&mut state, is_idle, MEASURE_INTERVAL);
            let requested = state.requested.take();
            drop(state);
            match requested {
                Some(scope) => self.serve(&mut files, scope),
                None if after.is_some() => files.iter_mut().for_each(|file| self.compact_if_due(file)),
                None => {}
            }
        }
    }

    fn serve(&self, files: &mut [ScheduledFile], scope: CompactionScope) {
        let (mut chosen, mut total_bytes) = (Vec::new(), 0);
        for file in files {
            if scope == CompactionScope::All {
                // Recent deletes free their pages only now.
                file.file.checkpoint();
            }
            let size = file.file.size();
            let live_bytes = size.map_or(0, |size| size.live_bytes);
            let is_quick = size.is_some_and(is_mostly_free) && total_bytes + live_bytes <= QUICK_BYTES_MAX;
            if is_quick || scope == CompactionScope::All {
                total_bytes += live_bytes;
                chosen.push(file);
            }
        }
        self.control.copied_bytes.store(0, Ordering::Relaxed);
        self.state.lock().status.total_bytes = total_bytes;
        let mut net_bytes = 0;
        for file in chosen {
            match self.compact(file) {
                Ok(freed_bytes) => {
                    net_bytes += freed_bytes;
                    self.state.lock().status.freed_bytes = u64::try_from(net_bytes).unwrap_or(0);
                }
                Err(error) => self.state.lock().status.errors.push(format!("{}: {error}", file.file.label())),
            }
        }
        self.state.lock().status.is_running = false;
        self.changed.notify_all();
    }

    fn compact_if_due(&self, file: &mut ScheduledFile) {
        if !self.is_cancelled() && file.file.size().is_some_and(|size| file.schedule.is_due(size, Instant::now())) {
            // A failure is logged, and tried again later.
            let _ = self.compact(file);
            file.schedule.back_off(Instant::now());
        }
    }

    fn compact(&self, file: &mut ScheduledFile) -> Result<i64, String> {
        let (part, began) = (file.file.label(), Instant::now());
        // A panic is a bug. It must not leave a request running forever.
        let compacted = panic::catch_unwind(AssertUnwindSafe(|| file.file.compact(&self.control)))
            .unwrap_or_else(|_| Err("the compaction panicked".to_owned()));
        match &compacted {
            Ok(freed_bytes) => {
                file.schedule.compacted();
                self.freed_bytes.fetch_add(u64::try_from(*freed_bytes).unwrap_or(0), Ordering::Relaxed);
                let took_ms = began.elapsed().as_millis() as u64;
                tracing::info!(%part, freed_bytes = *freed_bytes, took_ms, "compacted a data file");
            }
            Err(_) if self.is_cancelled() => {}
            Err(error) => tracing::warn!(%part, %error, "could not compact a data file"),
        }
        compacted
    }

    fn status(&self, state: &State) -> CompactionStatus {
        let CompactionStatus { is_running, total_bytes, .. } = state.status;
        let copied_bytes = if is_running { self.control.copied_bytes.load(Ordering::Relaxed) } else { total_bytes };
        CompactionStatus { copied_bytes: copied_bytes.min(total_bytes), ..state.status.clone() }
    }

    fn is_cancelled(&self) -> bool {
        self.control.is_cancelled.load(Ordering::Relaxed)
    }
}
