//! Why a journal can't be opened, and why an open one refuses records. Each error says what happened, whether records
//! may have been stored, and what to do. No error is answered by starting with an empty journal.

use std::{io, path::PathBuf};

use rustix::io::Errno;

use super::record::RECORD_BYTES_MAX;

#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error(
        "{path}: the journal is already open, in this process or another. Nothing was changed: close it there first"
    )]
    Locked { path: PathBuf },
    #[error(
        "{path}: there is no journal here. If there was one, records that were acknowledged are lost: check that the disk \
         is mounted, or bring the folder back from a backup. Nothing was changed"
    )]
    Absent { path: PathBuf },
    #[error("{path}: there is a journal already, and it was left as it is. Open it, or create one in another folder")]
    Exists { path: PathBuf },
    #[error(
        "{path}: begins with {found:?} instead of {expected:?}: another version, other settings or another journal wrote \
         it, or it is damaged. Nothing was changed: open it with what wrote it"
    )]
    OtherFormat { path: PathBuf, found: String, expected: String },
    #[error(
        "{path}: missing, and records that were acknowledged are in it. Nothing was changed: bring the file back, or \
         treat all data that the journal belongs to as lost"
    )]
    Missing { path: PathBuf },
    #[error(
        "{path}: damaged at byte {offset}. A crash does not do that to records that were flushed, so acknowledged ones are \
         lost. Nothing was changed: keep a copy, check the disk, and treat all data that the journal belongs to as lost"
    )]
    Damaged { path: PathBuf, offset: u64 },
    #[error("journal settings: {0}. Nothing was changed")]
    Settings(&'static str),
    #[error(
        "a record of {bytes} bytes is longer than the {most} that a journal takes. Nothing was stored: divide it",
        most = RECORD_BYTES_MAX
    )]
    TooLong { bytes: usize },
    #[error(
        "the journal is full: it may have {segments_max} segments, and none is released. The record was not \
         stored: release some after a checkpoint, and try again"
    )]
    Full { segments_max: usize },
    #[error(
        "{path}: no further segment could be allocated: {source}. The record was not stored, and the journal goes \
         on: release records after a checkpoint, or free disk space, and try again"
    )]
    NoSpace { path: PathBuf, source: io::Error },
    #[error(
        "{path}: could not {action}: {source}. Nothing that was acknowledged was changed: check the disk and try again"
    )]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    /// The kernel may have dropped what it could not write, and would report the next flush as a success.
    #[error(
        "{path}: could not {action}: {source}. Records since the last flush may or may not be stored. The journal takes no \
         more until it is opened again, which shows what it has"
    )]
    Unsure { path: PathBuf, action: &'static str, source: io::Error },
    #[error(
        "the journal stopped at an earlier error, and did nothing now. Open it again to see what it has. The error was: {0}"
    )]
    Stopped(String),
}

/// An error of the operating system, with the file it is about.
#[derive(Debug)]
pub(super) struct FileError {
    pub(super) path: PathBuf,
    pub(super) source: io::Error,
}

impl JournalError {
    /// Whether there was no space for a record. It was not stored, and the journal goes on.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Full { .. } => true,
            Self::NoSpace { source, .. } => {
                matches!(Errno::from_io_error(source), Some(Errno::NOSPC | Errno::DQUOT))
            }
            _ => false,
        }
    }

    /// An error while nothing depends on the journal yet.
    pub(super) fn io(action: &'static str) -> impl FnOnce(FileError) -> Self {
        move |FileError { path, source }| Self::Io { path, action, source }
    }

    /// An error after which it is unknown what the disk has.
    pub(super) fn unsure(action: &'static str) -> impl FnOnce(FileError) -> Self {
        move |FileError { path, source }| Self::Unsure { path, action, source }
    }
}
