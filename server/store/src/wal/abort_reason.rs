//! The reasons for which a writer aborts a group commit, and the errors that result for the group's writes and for all
//! later ones.

use std::fmt::Display;

use dynamo::replica::ReplicaReply;

use super::{
    read_view::ReadError,
    shared_tables::{SharedTables, has_failed},
};
use crate::{
    disk::health::{Health, SharedHealth},
    error::{self, StorageErrorKind},
    lmdb::{space::Space, traits::Reopen},
};

/// Why a group's transaction was aborted. Unless the commit itself failed, nothing of it was applied.
pub(crate) enum AbortReason {
    /// The disk, or the store's share of it, is full.
    Full,
    /// The store's file is damaged.
    Damage(String),
    /// LMDB failed for another reason.
    Other(String),
    /// The commit failed: whether it took effect is unknown.
    Commit(String),
    /// The commit hit a damaged page. Nothing is stored here, but the group's versions may have been sent to other
    /// nodes.
    DamagedCommit(String),
}

impl AbortReason {
    /// Classifies an error that occurred before the commit.
    pub(crate) fn by(kind: StorageErrorKind, error: &impl Display) -> Self {
        match kind {
            StorageErrorKind::Full => Self::Full,
            StorageErrorKind::Damage => Self::Damage(error.to_string()),
            StorageErrorKind::Other => Self::Other(error.to_string()),
        }
    }

    /// Classifies an LMDB error that occurred before the commit.
    pub(crate) fn by_engine(error: heed::Error) -> Self {
        Self::by(StorageErrorKind::of(&error), &error)
    }

    /// Classifies an error from committing a group for which `space` was prepared. If LMDB has failed permanently, the
    /// tables are reopened for reading.
    pub(crate) fn by_commit<T: Reopen>(
        error: heed::Error,
        part: impl Display,
        tables: &SharedTables<T>,
        space: &Space,
    ) -> Self {
        let is_full = match StorageErrorKind::of(&error) {
            // LMDB ran out of pages while building its free list, before it wrote anything, so nothing was applied.
            StorageErrorKind::Full => true,
            // The disk filled up while LMDB wrote pages; it had not begun to write the header.
            StorageErrorKind::Other => space.is_disk_full(&error) && !has_failed(tables.current().env()),
            StorageErrorKind::Damage => return Self::DamagedCommit(error.to_string()),
        };
        if is_full {
            return Self::Full;
        }
        tables.reopen_if_failed(part);
        Self::Commit(error.to_string())
    }

    /// Returns the reply for each write of the group. Damage and failures are recorded in `health`.
    pub(crate) fn outcome(self, part: impl Display, health: &SharedHealth) -> ReplicaReply {
        match self {
            Self::Full => ReplicaReply::Failed(error::full()),
            Self::Damage(what) => {
                health.damaged(part, what);
                damage_refusal(health)
            }
            Self::Other(what) => {
                health.failed(part, &*what);
                ReplicaReply::Failed(error::stopped(&what))
            }
            Self::DamagedCommit(what) => {
                health.damaged(part, &*what);
                ReplicaReply::Failed(error::unknown(&what))
            }
            Self::Commit(what) => {
                health.failed(part, &*what);
                ReplicaReply::Failed(error::unknown(&what))
            }
        }
    }
}

impl From<ReadError> for AbortReason {
    fn from(error: ReadError) -> Self {
        Self::by(error.kind(), &error)
    }
}

/// The outcome of every write while the store accepts none; `None` if it accepts writes.
pub(crate) fn write_refusal(health: &SharedHealth) -> Option<ReplicaReply> {
    if health.is_sound() {
        return None;
    }
    match health.read() {
        Health::Sound => None,
        Health::Damaged(_) => Some(damage_refusal(health)),
        Health::Failed(why) => Some(ReplicaReply::Failed(error::stopped(&why))),
    }
}

/// `Corrupt` carries no message, so it would hide the loss of a file and its remedy.
fn damage_refusal(health: &SharedHealth) -> ReplicaReply {
    health.loss().map_or(ReplicaReply::Corrupt, |loss| ReplicaReply::Failed(error::stopped(loss)))
}
