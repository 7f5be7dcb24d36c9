//! A thread that fails the whole store when a part of its directory is deleted, replaced or unmounted, because a start
//! needs every part. Each writer checks its own files before it commits ([`crate::wal::commit_log`]); this covers idle
//! writers, the files without one, and symbolic links.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::PathBuf,
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
};

use crate::{
    error,
    wal::{commit_log::FILE_CHECK_INTERVAL, compaction::DataFile},
};

/// Stops the thread when it is dropped.
pub(super) struct Watchdog {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

/// The paths to watch.
struct Paths {
    /// With the device and inode that each had when the store was opened.
    fixed: Vec<(PathBuf, (u64, u64))>,
    /// A file that the store itself replaces.
    format: PathBuf,
}

impl Watchdog {
    pub(super) fn start(fixed: Vec<PathBuf>, format: PathBuf, parts: Vec<Arc<dyn DataFile>>) -> io::Result<Self> {
        let fixed = fixed.into_iter().map(|path| fs::metadata(&path).map(|found| (path, (found.dev(), found.ino()))));
        let paths = Paths { fixed: fixed.collect::<io::Result<_>>()?, format };
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            while stopped.recv_timeout(FILE_CHECK_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                let reported = parts.iter().find_map(|part| part.shared_health().loss());
                if let Some(what) = reported.map(str::to_owned).or_else(|| paths.check().err()) {
                    return parts.iter().for_each(|part| part.shared_health().lost(part.label(), &what));
                }
            }
        };
        Ok(Self { stop, thread: Some(thread::Builder::new().name("watchdog".to_owned()).spawn(run)?) })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // The thread has ended by itself if it does not receive this.
        let _ = self.stop.send(());
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the store's watchdog panicked");
        }
    }
}

impl Paths {
    fn check(&self) -> Result<(), String> {
        for (path, inode) in &self.fixed {
            let found = fs::metadata(path).map_err(|cause| error::lost(path, &cause))?;
            if (found.dev(), found.ino()) != *inode {
                return Err(error::lost(path, &"another file is in its place"));
            }
        }
        fs::metadata(&self.format).map(drop).map_err(|cause| error::lost(&self.format, &cause))
    }
}
