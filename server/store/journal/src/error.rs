//! Errors from opening a journal and from appending to it. Each message states what happened, whether records may have
//! been stored, and what to do. No error is ever handled by starting with an empty journal.

use std::{io, path::PathBuf};

use rustix::io::Errno;

use super::record::RECORD_BYTES_MAX;

#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error(
        "{path}: the journal is already open in this or another process. Nothing was changed; close it there first"
    )]
    Locked { path: PathBuf },
    #[error(
        "{path}: no journal found. If one existed, acknowledged records are lost. Nothing was changed; check that \
         the disk is mounted, or restore the directory from a backup"
    )]
    Absent { path: PathBuf },
    #[error(
        "{path}: a journal already exists and was left unchanged. Open it, or create the new one in another \
         directory"
    )]
    Exists { path: PathBuf },
    #[error(
        "{path}: the header is {found:?} instead of {expected:?}: it is damaged, or was written by another version, \
         with other settings or for another journal. Nothing was changed; open it with the version and settings \
         that wrote it"
    )]
    OtherFormat { path: PathBuf, found: String, expected: String },
    #[error(
        "{path}: missing, and it contained acknowledged records. Nothing was changed; restore the file, or treat \
         all data covered by this journal as lost"
    )]
    Missing { path: PathBuf },
    #[error(
        "{path}: damaged at byte {offset}. A crash cannot damage flushed records, so acknowledged records are lost. \
         Nothing was changed; keep a copy, check the disk, and treat all data covered by this journal as lost"
    )]
    Damaged { path: PathBuf, offset: u64 },
    #[error(
        "{path} was deleted, replaced or unmounted while it was open ({source}). Records in it would not be found \
         again; put the original back, and reopen the journal"
    )]
    Lost { path: PathBuf, source: io::Error },
    #[error("journal settings: {0}. Nothing was changed")]
    Settings(&'static str),
    #[error(
        "a record of {bytes} bytes exceeds the journal's limit of {most}. Nothing was stored; split the record",
        most = RECORD_BYTES_MAX
    )]
    TooLong { bytes: usize },
    #[error(
        "the journal is full: all {segments_max} segments are in use. The record was not stored; release segments \
         after a checkpoint and try again"
    )]
    Full { segments_max: usize },
    #[error(
        "{path}: could not allocate another segment: {source}. The record was not stored, but the journal is still \
         usable; release records after a checkpoint or free disk space, then try again"
    )]
    NoSpace { path: PathBuf, source: io::Error },
    #[error(
        "{path}: could not {action}: {source}. Nothing that was acknowledged was changed: check the disk and try again"
    )]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    /// A write or flush failed. It is not retried, because the kernel may have dropped the unwritten pages, and would
    /// report the next flush as a success.
    #[error(
        "{path}: could not {action}: {source}. Records since the last flush may or may not be stored. The journal \
         rejects writes until it is opened again and replayed"
    )]
    Unsure { path: PathBuf, action: &'static str, source: io::Error },
    #[error(
        "the journal stopped after an earlier error and did nothing. Reopen it to recover its contents. The error \
         was: {0}"
    )]
    Stopped(String),
}

/// An operating system error, with the file that it concerns.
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

    pub(super) fn lost(FileError { path, source }: FileError) -> Self {
        Self::Lost { path, source }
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
