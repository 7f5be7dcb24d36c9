//! Errors from opening a data directory, and the failures with which an open store rejects requests. Each message
//! states what happened, whether anything was changed, and what to do. The store never handles an error by starting
//! empty.

use std::{
    fmt::Display,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use dynamo::operation::{ErrorCode, Failure};
use journal::JournalError;
use rustix::io::Errno;

/// Why a data directory can't be opened. Files may have been created in it, but nothing that was acknowledged was
/// changed. Never delete files to clear the error without knowing what data that loses.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(
        "{path}: the data directory is in use by process {owner}. Two nodes sharing a directory would corrupt it; \
         stop that process, or give this node its own directory"
    )]
    Locked {
        path: PathBuf,
        /// The process that holds the lock, according to its lock file.
        owner: String,
    },
    /// The directory holds files that are not a store's.
    #[error(
        "{path}: not a quorate data directory, and not empty (it contains {found:?}). Use an existing data \
         directory, or an empty or new directory to create a store"
    )]
    ForeignFiles {
        path: PathBuf,
        /// One of these files.
        found: String,
    },
    /// There is no store, and the caller did not allow creating one.
    #[error("{path}: no store found, and creating one is not allowed. Is the disk mounted?")]
    Absent { path: PathBuf },
    #[error(
        "{path}: format {found}, but this version supports {known}. Use the version that wrote it; nothing was \
         changed"
    )]
    OtherFormat { path: PathBuf, found: String, known: String },
    #[error("{path}: belongs to {what} {found}, but {expected} was expected. Point the node at its own directory")]
    WrongIdentity {
        path: PathBuf,
        /// "cluster", "node", or "shard".
        what: &'static str,
        found: String,
        expected: String,
    },
    #[error(
        "{path}: missing. The store has lost data that this node acknowledged. Restore the file from a backup of \
         this same directory, or rejoin the cluster as a replacement node with an empty directory"
    )]
    Missing { path: PathBuf },
    #[error(
        "{path}: damaged ({detail}). It was left unchanged. Keep a copy, check the disk, and rejoin the cluster as \
         a replacement node with an empty directory; the other owners hold its data"
    )]
    Damaged { path: PathBuf, detail: String },
    #[error(
        "{path}: the file system is {kind}, which can silently corrupt a memory-mapped store. Use a local disk (in \
         a container, a volume), or set `any_filesystem = true` if the data is disposable"
    )]
    UnsafeFilesystem { path: PathBuf, kind: &'static str },
    #[error(
        "{path}: {action}: {source}. Files may have been created here, but no acknowledged data was changed; check \
         ownership, permissions and disk space"
    )]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    #[error("{path}: LMDB could not {action}: {source}. No acknowledged data was changed")]
    Engine { path: PathBuf, action: &'static str, source: heed::Error },
    #[error("store configuration: {0}")]
    Configuration(String),
}

impl OpenError {
    /// Converts errors of the operating system.
    pub(crate) fn io(path: impl Into<PathBuf>, action: &'static str) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { source: with_owner(&path, source), path, action }
    }

    /// Whether the disk was full.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Io { source, .. } | Self::Engine { source: heed::Error::Io(source), .. } => {
                is_out_of_space(source) || source.kind() == io::ErrorKind::StorageFull
            }
            _ => false,
        }
    }

    /// Whether the process or the system ran out of file descriptors, which says nothing about the directory.
    pub fn is_out_of_descriptors(&self) -> bool {
        match self {
            Self::Io { source, .. } | Self::Engine { source: heed::Error::Io(source), .. } => {
                matches!(Errno::from_io_error(source), Some(Errno::MFILE | Errno::NFILE))
            }
            _ => false,
        }
    }

    /// Converts errors of a journal that is being opened or created.
    pub(crate) fn journal(error: JournalError) -> Self {
        match error {
            JournalError::Absent { path } | JournalError::Missing { path } => Self::Missing { path },
            JournalError::Damaged { path, offset } => {
                let detail = format!("byte {offset} of the journal, in flushed data: acknowledged writes are lost");
                Self::Damaged { path, detail }
            }
            JournalError::OtherFormat { path, found, expected } => Self::OtherFormat { path, found, known: expected },
            JournalError::NoSpace { path, source } => Self::Io { path, action: "could not allocate a segment", source },
            JournalError::Io { path, action, source } | JournalError::Unsure { path, action, source } => {
                Self::Io { path, action, source }
            }
            error => Self::Configuration(format!("the journal: {error}")),
        }
    }

    /// Converts damage of pages.
    pub(crate) fn page(path: impl Into<PathBuf>) -> impl FnOnce(PageError) -> Self {
        let path = path.into();
        move |error| Self::Damaged { path, detail: error.to_string() }
    }

    /// Converts errors of LMDB; those that mean damage become [`OpenError::Damaged`].
    pub(crate) fn engine(path: impl Into<PathBuf>, action: &'static str) -> impl FnOnce(heed::Error) -> Self {
        let path = path.into();
        move |source| match StorageErrorKind::of(&source) {
            StorageErrorKind::Damage => Self::Damaged { path, detail: format!("LMDB could not {action}: {source}") },
            StorageErrorKind::Full | StorageErrorKind::Other => Self::Engine { path, action, source },
        }
    }
}

/// Whether an error means that the disk, or this user's quota, is full.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOSPC | Errno::DQUOT))
}

/// Adds the owner of a file that this process may not use.
fn with_owner(path: &Path, source: io::Error) -> io::Error {
    let found = path.ancestors().find_map(|path| Some((path, path.symlink_metadata().ok()?.uid())));
    match found {
        Some((path, owner)) if source.kind() == io::ErrorKind::PermissionDenied => {
            let user = rustix::process::geteuid().as_raw();
            let whose = format!("{} belongs to user {owner}, and this process runs as user {user}", path.display());
            io::Error::new(source.kind(), format!("{source}: {whose}"))
        }
        Some(_) | None => source,
    }
}

/// Damage that was found while reading LMDB's pages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PageError {
    #[error("page {page}: {what}")]
    Page { page: u64, what: &'static str },
    /// The pages are sound, and what they hold is not.
    #[error("{0}")]
    Content(&'static str),
}

impl PageError {
    /// The page damage that an error wraps, if any.
    pub(crate) fn within(error: &heed::Error) -> Option<&Self> {
        let heed::Error::Io(error) = error else { return None };
        error.get_ref()?.downcast_ref()
    }
}

impl From<PageError> for heed::Error {
    fn from(error: PageError) -> Self {
        Self::Io(io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

/// What an error of LMDB means for the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StorageErrorKind {
    /// No space: the transaction must be aborted, the environment remains usable.
    Full,
    /// The file holds something that LMDB never wrote.
    Damage,
    Other,
}

impl StorageErrorKind {
    /// For an error outside of a commit.
    pub(crate) fn of(error: &heed::Error) -> Self {
        match error {
            heed::Error::Mdb(heed::MdbError::MapFull) => Self::Full,
            heed::Error::Mdb(
                heed::MdbError::Corrupted
                | heed::MdbError::PageNotFound
                | heed::MdbError::Invalid
                | heed::MdbError::MapResized
                | heed::MdbError::VersionMismatch
                | heed::MdbError::Incompatible
                | heed::MdbError::BadTxn
                | heed::MdbError::BadValSize
                | heed::MdbError::CursorFull
                | heed::MdbError::PageFull
                | heed::MdbError::Problem,
            ) => Self::Damage,
            _ if PageError::within(error).is_some() => Self::Damage,
            _ => Self::Other,
        }
    }
}

/// Describes a file or folder of an open store that is no longer at its path.
pub(crate) fn lost(path: &Path, cause: &dyn Display) -> String {
    format!(
        "{} was deleted, replaced or unmounted: {cause}. New writes would not survive a restart. Put the original back \
         and restart the node. If it is gone, replace the node; if no other node has its data, run `quorate kv dump` \
         first, because reads work until it stops",
        path.display()
    )
}

/// The disk is full; nothing was applied.
pub(crate) fn full() -> Failure {
    let mut failure = Failure::new(
        ErrorCode::StorageFull,
        "this node's storage is full; nothing was done. Reads and deletes still work. Delete keys, add disk space, or add nodes",
    );
    failure.retry_after_ms = FULL_RETRY_MS;
    failure
}

/// The disk was full at the commit, after the versions of the transaction had been sent to other nodes: nothing is
/// stored here, but they may have stored any of its writes.
pub(crate) fn full_after_sending() -> Failure {
    let mut failure = Failure {
        message:
            "this node's storage is full; nothing is stored here, but other nodes may have stored the write. Reads \
             and deletes still work. Delete keys, add disk space, or add nodes"
                .into(),
        ..full()
    };
    failure.maybe_applied = true;
    failure
}

/// A page can't be read.
pub(crate) fn unreadable(what: &str) -> Failure {
    let message = format!("this node's store could not be read ({what}); other owners hold the records");
    Failure::new(ErrorCode::Corrupt, message)
}

/// Too many writes are queued; nothing was applied.
pub(crate) fn overloaded() -> Failure {
    let mut failure = Failure::new(
        ErrorCode::Overloaded,
        "more writes are queued than this node's disk can complete in time; nothing was done. Try again later",
    );
    failure.retry_after_ms = OVERLOADED_RETRY_MS;
    failure
}

/// The writer has stopped, or stopped before it tried the write; nothing was applied.
pub(crate) fn stopped(why: &str) -> Failure {
    Failure::new(
        ErrorCode::Unavailable,
        format!(
            "this node's store accepts no writes ({why}); nothing was done here, but other replicas may accept the \
             write"
        ),
    )
}

/// The store is being closed; nothing was applied.
pub(crate) fn closing() -> Failure {
    Failure::new(ErrorCode::ShuttingDown, "this node is shutting down; nothing was done. Use another node")
}

/// The commit failed: whether the write is stored is unknown.
pub(crate) fn unknown(why: &str) -> Failure {
    let mut failure = Failure::new(
        ErrorCode::Unavailable,
        format!("this node's store failed while the write was being committed ({why}); it may or may not be stored"),
    );
    failure.maybe_applied = true;
    failure
}

/// A full disk is not emptied within milliseconds.
const FULL_RETRY_MS: u32 = 1_000;

/// About the time one large group needs to commit.
const OVERLOADED_RETRY_MS: u32 = 50;
