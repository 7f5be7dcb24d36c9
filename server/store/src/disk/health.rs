//! Tracks the health (sound, damaged or failed) of a part of the store, such as a shard. Health only gets worse while
//! the process runs, because a retry undoes neither corruption nor a failed commit.

use std::{
    fmt::Display,
    fs,
    path::PathBuf,
    sync::{
        OnceLock,
        atomic::{AtomicU8, Ordering},
    },
};

use parking_lot::Mutex;

use super::filesystem;

/// The marker file beside a shard's tables that records that corruption was found in them.
pub(crate) const DAMAGE_MARKER: &str = "DAMAGED";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// No problem is known.
    #[default]
    Sound,
    /// The file may have lost records, and it is unknown which. Valid records are still read, so that they can be
    /// copied; missing keys count as unreadable, and nothing is written. The next start repairs a shard if it finds all
    /// its records; otherwise the node should be replaced.
    Damaged(String),
    /// A commit failed or a file was lost, so this process does not know what the disk holds. Nothing more is written;
    /// committed data is read until the process is started again.
    Failed(String),
}

/// The health of a part of the store, shared between threads and cheap to read.
#[derive(Debug, Default)]
pub(crate) struct SharedHealth {
    level: AtomicU8,
    health: Mutex<Health>,
    /// A file that is created when damage is found, so that a restart does not forget it.
    marker: Option<PathBuf>,
    loss: OnceLock<String>,
}

const SOUND: u8 = 0;
const DAMAGED: u8 = 1;
const FAILED: u8 = 2;

const FAILURE_MESSAGE: &str = "the store failed: it is read-only until the node restarts";

impl SharedHealth {
    pub(crate) fn with_marker(marker: PathBuf) -> Self {
        Self { marker: Some(marker), ..Self::default() }
    }

    /// Whether this process or an earlier one has found damage.
    pub(crate) fn is_marked(&self) -> bool {
        self.marker.as_ref().is_some_and(|marker| marker.exists())
    }

    /// Deletes the marker file once the damage that an earlier process found is repaired. If the deletion fails, the
    /// next start checks again.
    pub(crate) fn unmark(&self) {
        if let Some(marker) = &self.marker {
            let _ = fs::remove_file(marker);
        }
    }

    pub(crate) fn is_sound(&self) -> bool {
        self.level.load(Ordering::Acquire) == SOUND
    }

    /// True if records may have been lost, so that a missing key is not proof of absence.
    pub(crate) fn is_damaged(&self) -> bool {
        self.level.load(Ordering::Acquire) == DAMAGED
    }

    pub(crate) fn read(&self) -> Health {
        self.health.lock().clone()
    }

    /// Records damage; `part` names the part of the store in the log. A failed part that turns out to be damaged counts
    /// as damaged, which is the stricter of the two. A known loss stays the description, because it explains the damage.
    pub(crate) fn damaged(&self, part: impl Display, what: impl Into<String>) {
        let mut health = self.health.lock();
        let what = self.loss().map_or_else(|| what.into(), str::to_owned);
        if !matches!(*health, Health::Damaged(_)) {
            tracing::error!(%part, what, "the store is damaged: it is read-only now; restart the node to repair it, and replace the node if \
                 the damage persists");
            self.level.store(DAMAGED, Ordering::Release);
            if let Some(Err(error)) = self.marker.as_ref().map(|marker| filesystem::write_durably(marker, &what)) {
                tracing::warn!(%part, %error, "the damage could not be recorded for the next start");
            }
            *health = Health::Damaged(what);
        }
    }

    /// Records that a file is no longer at its path, as [`crate::error::lost`] describes it. This replaces the
    /// description of an earlier problem, which may have been a symptom.
    pub(crate) fn lost(&self, part: impl Display, what: &str) {
        let mut health = self.health.lock();
        if self.loss().is_some() {
            return;
        }
        tracing::error!(%part, what, "{FAILURE_MESSAGE}");
        if matches!(*health, Health::Damaged(_)) {
            *health = Health::Damaged(what.to_owned());
        } else {
            *health = Health::Failed(what.to_owned());
            self.level.store(FAILED, Ordering::Release);
        }
        // Last, so that whoever reports the loss also finds the part unsound.
        self.loss.get_or_init(|| what.to_owned());
    }

    /// What [`Self::lost`] has recorded.
    pub(crate) fn loss(&self) -> Option<&str> {
        self.loss.get().map(String::as_str)
    }

    /// Records a failed commit.
    pub(crate) fn failed(&self, part: impl Display, what: impl Into<String>) {
        let what = what.into();
        let mut health = self.health.lock();
        if matches!(*health, Health::Sound) {
            tracing::error!(%part, what, "{FAILURE_MESSAGE}");
            *health = Health::Failed(what);
            self.level.store(FAILED, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Health, SharedHealth};

    #[test]
    fn health_only_gets_worse() {
        let watch = SharedHealth::default();
        assert!(watch.is_sound());
        watch.failed(0, "EIO");
        watch.failed(0, "later");
        assert_eq!(watch.read(), Health::Failed("EIO".to_owned()));
        watch.damaged(0, "page");
        watch.failed(0, "again");
        assert_eq!(watch.read(), Health::Damaged("page".to_owned()));
        assert!(!watch.is_sound() && watch.is_damaged());
    }
}
