//! The ballast file: disk space that is held in reserve, and released when the disk is full so that deletes can
//! proceed.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::filesystem;
use crate::error::OpenError;

/// The name of the ballast file inside a data directory.
pub(crate) const BALLAST_FILE: &str = "ballast";

/// The size of the ballast on a large disk: space for a few thousand deletes, which free more.
const BALLAST_BYTES_MAX: u64 = 32 << 20;

/// How long to wait before trying to restore the ballast.
const BALLAST_PAUSE: Duration = Duration::from_secs(10);

/// A file that only takes up space. It is deleted when the disk is so full that not even deletes could be written.
#[derive(Debug)]
pub(crate) struct Ballast {
    path: PathBuf,
    state: Mutex<BallastState>,
}

#[derive(Debug, Default)]
struct BallastState {
    held_bytes: u64,
    tried: Option<Instant>,
}

impl Ballast {
    /// The ballast of a data directory, created if there is enough space.
    pub(crate) fn take(path: PathBuf) -> Self {
        let ballast = Self { path, state: Mutex::default() };
        ballast.restore();
        ballast
    }

    /// Deletes the ballast. Returns whether that freed any space.
    pub(crate) fn release(&self) -> bool {
        let mut state = self.state.lock();
        if state.held_bytes == 0 {
            return false;
        }
        *state = BallastState { held_bytes: 0, tried: Some(Instant::now()) };
        delete_ballast(&self.path)
    }

    /// Creates the ballast again if it was deleted or is too small, and the disk has several times as much free space.
    pub(crate) fn restore(&self) {
        let mut state = self.state.lock();
        if state.held_bytes >= BALLAST_BYTES_MAX || state.tried.is_some_and(|tried| tried.elapsed() < BALLAST_PAUSE) {
            return;
        }
        state.tried = Some(Instant::now());
        let take = || {
            let file = filesystem::private_file().open(&self.path)?;
            let held = filesystem::occupied_bytes(&file);
            let bytes = (filesystem::available_bytes(&file).saturating_add(held) / 16).min(BALLAST_BYTES_MAX);
            if held < bytes {
                filesystem::allocate(&file, 0, bytes)?;
            }
            std::io::Result::Ok(filesystem::occupied_bytes(&file))
        };
        match take() {
            Ok(held_bytes) => state.held_bytes = held_bytes,
            Err(error) => tracing::warn!(%error, "not enough disk space for the ballast file yet"),
        }
    }
}

/// Runs an action in a data directory; if the disk is full, deletes the ballast and tries again. For callers that are
/// opening the directory and have no [`Ballast`] yet.
pub(crate) fn with_ballast_released<T>(
    directory: &Path,
    act: impl Fn() -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    match act() {
        Err(error) if error.is_full() && delete_ballast(&directory.join(BALLAST_FILE)) => act(),
        result => result,
    }
}

fn delete_ballast(path: &Path) -> bool {
    let is_freed = fs::remove_file(path).is_ok();
    if is_freed {
        tracing::warn!("the disk is full; deleted the ballast file so that deletes can still be written");
    }
    is_freed
}
