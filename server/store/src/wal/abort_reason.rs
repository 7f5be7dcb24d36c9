//! The reasons for which a writer aborts a group commit, and the errors that result for the group's writes and for all
//! later ones.

use std::fmt::Display;

use dynamo::replica::ReplicaReply;

use super::shared_tables::{SharedTables, has_failed};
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
    /// The commit met a damaged page. Nothing is stored here, but the group's versions may have been sent to other
    /// nodes.
    DamagedCommit(String),
}

impl AbortReason {
    /// For an error before the commit.
    pub(crate) fn by(kind: StorageErrorKind, error: &impl Display) -> Self {
        match kind {
            StorageErrorKind::Full => Self::Full,
            StorageErrorKind::Damage => Self::Damage(error.to_string()),
            StorageErrorKind::Other => Self::Other(error.to_string()),
        }
    }

    /// For an error of LMDB before the commit.
    pub(crate) fn by_engine(error: heed::Error) -> Self {
        Self::by(StorageErrorKind::of(&error), &error)
    }

    /// For an error of the commit of a group that `space` was prepared for. If LMDB has failed for good, the tables are
    /// opened again for reading.
    pub(crate) fn by_commit<T: Reopen>(
        error: heed::Error,
        part: impl Display,
        tables: &SharedTables<T>,
        space: &Space,
    ) -> Self {
        let is_full = match StorageErrorKind::of(&error) {
            // LMDB ran out of pages while it built its list of free ones, before it wrote anything: nothing was
            // applied.
            StorageErrorKind::Full => true,
            // The disk ran full while LMDB wrote pages; it had not begun to write the header.
            StorageErrorKind::Other => space.is_disk_full(&error) && !has_failed(tables.current().env()),
            StorageErrorKind::Damage => return Self::DamagedCommit(error.to_string()),
        };
        if is_full {
            return Self::Full;
        }
        tables.reopen_if_failed(part);
        Self::Commit(error.to_string())
    }

    /// The outcome of each write of the group. Damage and failures are recorded in `health`.
    pub(crate) fn outcome(self, part: impl Display, health: &SharedHealth) -> ReplicaReply {
        match self {
            Self::Full => ReplicaReply::Failed(error::full()),
            Self::Damage(what) => {
                health.damaged(part, what);
                ReplicaReply::Corrupt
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

/// The outcome of every write while the store accepts none; `None` if it accepts writes.
pub(crate) fn write_refusal(health: &SharedHealth) -> Option<ReplicaReply> {
    if health.is_sound() {
        return None;
    }
    match health.read() {
        Health::Sound => None,
        Health::Damaged(_) => Some(ReplicaReply::Corrupt),
        Health::Failed(why) => Some(ReplicaReply::Failed(error::stopped(&why))),
    }
}
