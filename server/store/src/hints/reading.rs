//! Reads hints: all hints of one key, to serve a read, or the hints for one owner in order, for hinted handoff. It runs
//! on the calling thread and waits for no other.

use std::{fmt::Display, ops::ControlFlow};

use bytes::Bytes;
use dynamo::{
    hint::{HintKey, HintOperation, answer_read},
    ident::{NodeId, StoreKey},
    layout::View,
    operation::{ErrorCode, Failure},
    record,
    replica::ReplicaReply,
};

use super::{
    environment::HINTS,
    handle::{HintSubmission, Hints},
};
use crate::{
    error::StorageErrorKind,
    limits::{SCAN_BYTES_MAX, SCAN_RECORDS_MAX},
    wal::read_view::ReadError,
};

impl Hints {
    /// Answers a `ReadHint` of a peer or of this node: the hints of the key, merged over all owners.
    pub fn read(&self, view: &View, store_key: &StoreKey) -> ReplicaReply {
        let hints = match self.hints_of(store_key) {
            Ok(hints) => hints,
            Err(Unread::Corrupt) => return ReplicaReply::Corrupt,
            Err(Unread::Failed(failure)) => return ReplicaReply::Failed(failure),
        };
        let names: Vec<HintKey> = hints.iter().map(|(name, _)| *name).collect();
        let is_aside = self.shared.is_aside(store_key);
        let answer = answer_read(view, store_key, hints.into_iter().map(|(_, hint)| hint), is_aside);
        match answer {
            // If hints were lost to corruption, neither "absent" nor the hints found can be trusted to be complete.
            ReplicaReply::Absent | ReplicaReply::Record(_) if self.shared.health.is_damaged() => ReplicaReply::Corrupt,
            ReplicaReply::Corrupt => {
                self.set_aside(names);
                ReplicaReply::Corrupt
            }
            other => other,
        }
    }

    /// Returns the hints of a key for each owner, verified or not; an owner may have several if the partition was split
    /// meanwhile.
    pub fn hints_for_key(&self, store_key: &StoreKey) -> Result<Vec<(NodeId, Bytes)>, Failure> {
        match self.hints_of(store_key) {
            Ok(hints) => Ok(hints.into_iter().map(|(name, hint)| (name.target, hint)).collect()),
            Err(Unread::Corrupt) => Err(damaged()),
            Err(Unread::Failed(failure)) => Err(failure),
        }
    }

    /// Returns the next hints for an owner after `after`, or from the first: at most `records_max`, and at most
    /// `bytes_max` bytes unless the first hint alone is longer. Empty only if there are no more. Hints that can't be
    /// verified are skipped and quarantined.
    pub fn scan(
        &self,
        target: NodeId,
        after: Option<HintKey>,
        records_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<(HintKey, Bytes)>, Failure> {
        let (records_max, bytes_max) = (records_max.clamp(1, SCAN_RECORDS_MAX), bytes_max.min(SCAN_BYTES_MAX));
        let (mut found, mut unreadable, mut bytes) = (Vec::new(), Vec::new(), 0);
        let from = after.unwrap_or(HintKey::first_of(target));
        self.walk(&from, &mut |key, hint| {
            if key.target != target || found.len() >= records_max {
                return ControlFlow::Break(());
            }
            if Some(key) == after {
                return ControlFlow::Continue(());
            }
            if record::verify(&key.store_key, hint).is_err() {
                unreadable.push(key);
                return ControlFlow::Continue(());
            }
            bytes += hint.len();
            if !found.is_empty() && bytes > bytes_max {
                return ControlFlow::Break(());
            }
            found.push((key, Bytes::copy_from_slice(hint)));
            ControlFlow::Continue(())
        })?;
        self.set_aside(unreadable);
        Ok(found)
    }

    fn hints_of(&self, store_key: &StoreKey) -> Result<Vec<(HintKey, Bytes)>, Unread> {
        let targets = self.shared.backlog();
        let look_up = || -> Result<Vec<(HintKey, Bytes)>, ReadError> {
            let (view, mut hints) = (self.shared.tables.view()?, Vec::new());
            for (target, _) in &targets {
                // Skip the partitions for which this owner has no hint.
                let mut bits_min = 0;
                for name in HintKey::names(*target, *store_key) {
                    if name.bits < bits_min {
                        continue;
                    }
                    let sought = name.encode();
                    match view.first_from(HINTS, &sought)? {
                        Some((key, hint)) if key == sought => hints.push((name, hint)),
                        Some((key, _)) => match HintKey::decode(&key) {
                            Some(next) if next.target == *target => bits_min = next.bits,
                            Some(_) => break,
                            None => {}
                        },
                        None => break,
                    }
                }
            }
            Ok(hints)
        };
        look_up().map_err(|error| match error.kind() {
            StorageErrorKind::Damage => {
                self.shared.damaged(error.to_string());
                Unread::Corrupt
            }
            StorageErrorKind::Full | StorageErrorKind::Other => Unread::Failed(unreadable(&error)),
        })
    }

    /// Visits hints in the order of their names, beginning with `from`, until `visit` stops.
    pub(super) fn walk(
        &self,
        from: &HintKey,
        visit: &mut dyn FnMut(HintKey, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Failure> {
        let pages = self.shared.tables.pages().map_err(|error| unreadable(&error))?;
        let mut is_malformed = false;
        let walked = pages.walk(HINTS, Some(&from.encode()), &mut |key, hint| match HintKey::decode(key) {
            Some(key) => visit(key, hint),
            None => {
                is_malformed = true;
                ControlFlow::Break(())
            }
        });
        let what = match walked {
            Ok(_) if !is_malformed => return Ok(()),
            Ok(_) => "a hint has a malformed key".to_owned(),
            Err(error) => error.to_string(),
        };
        self.shared.damaged(what);
        Err(damaged())
    }

    /// Makes the writer check hints that can't be verified: they match no delivery, so it sets them aside. If the queue
    /// is full, the next read finds them again.
    pub(super) fn set_aside(&self, names: Vec<HintKey>) {
        let order = |HintKey { target, bits, prefix, store_key }| HintSubmission {
            token: None,
            operation: HintOperation::Drop { target, view: View { prefix, bits, lo: 0, hi: 0 }, store_key, digest: 0 },
        };
        if !names.is_empty() {
            let _ = self.submit(&self.shared.ignored_completions, names.into_iter().map(order).collect());
        }
    }
}

enum Unread {
    Corrupt,
    Failed(Failure),
}

fn damaged() -> Failure {
    let message = "this node's hints are damaged and can't be listed; nothing was done";
    Failure::new(ErrorCode::Corrupt, message)
}

fn unreadable(error: &impl Display) -> Failure {
    let message = format!("this node's hints could not be read ({error}); nothing was done. Try again later");
    Failure::new(ErrorCode::Unavailable, message)
}
