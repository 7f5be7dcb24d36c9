//! The staged changes that this node knows: kept in memory, and durable before this node reports them as staged.

use std::{
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use dynamo::{
    departures::Departures,
    ident::NodeId,
    layout::Member,
    operation::{ErrorCode, Failure},
    rebalance_progress::RebalanceReport,
    staging::{Change, StagedChanges, StagingError},
};
use schema::convert::StageReply;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Membership;
use crate::clock::wall_ms;
use store::OpenError;

/// Read from the store when they are first needed.
#[derive(Debug, Default)]
pub(crate) struct LocalStagedChanges(Mutex<Option<StagedChanges>>);

impl LocalStagedChanges {
    /// Reads the staged changes if they are in memory and not being written: for threads that must not wait for the disk.
    fn peek<T>(&self, look: impl FnOnce(&StagedChanges) -> Option<T>) -> Option<T> {
        self.0.try_lock().ok()?.as_ref().and_then(look)
    }
}

impl Membership {
    pub(crate) fn staged(&self) -> Result<StagedChanges, Failure> {
        Ok(self.loaded()?.clone().unwrap_or_default())
    }

    /// The addresses at which another node may be reached: those in the ring, the staged ones, and those at which it was found. Never this
    /// node's own: the ring may have it for the node that this one was before it lost its data.
    pub(crate) fn addresses_of(&self, member: &Member) -> Vec<String> {
        let mut addresses = member.addresses.clone();
        // If the staged changes can't be read, the callers that depend on them report it.
        let staged = self.staged_here.peek(|staged| staged.addresses(member.id).map(<[String]>::to_vec));
        for address in staged.unwrap_or_default().into_iter().chain(self.peer_addresses.of(member.id)) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        let own = [self.config.own_address(), self.config.listen.to_string()];
        addresses.retain(|address| !own.contains(address));
        addresses
    }

    /// Stages changes in this order. Blocks until they are durable.
    pub(crate) fn stage_changes(&self, changes: Vec<Change>) -> Result<StagedChanges, Failure> {
        // The autopilot commits what a node stamps for itself, so an operator's change must not carry this node's id.
        self.stage_as(NodeId(!self.id.0), changes)
    }

    /// The same with this id in the stamps.
    pub(super) fn stage_as(&self, author: NodeId, changes: Vec<Change>) -> Result<StagedChanges, Failure> {
        let layout = self.layout();
        self.edit_staged("; nothing was staged", |staged| {
            staged.forget_completed(&layout);
            changes.into_iter().try_for_each(|change| {
                let stamp = staged.next_stamp(wall_ms(), author);
                staged.stage(change, stamp).map_err(|error| unsound(&error))
            })
        })
    }

    /// Merges the staged changes of another node. Blocks until they are durable, if any is new.
    pub(crate) fn join_staged(&self, other: &StagedChanges) -> Result<StagedChanges, Failure> {
        self.edit_staged("", |staged| {
            staged.join(other);
            Ok(())
        })
    }

    /// Discards everything that is staged. Blocks until that is durable.
    pub(crate) fn clear_staged(&self) -> Result<StagedChanges, Failure> {
        self.edit_staged("; nothing was discarded", |staged| {
            staged.clear(staged.next_stamp(wall_ms(), self.id));
            Ok(())
        })
    }

    /// Merges a peer's staged changes and departures. Returns this node's report, and whether the merged ones match the peer's
    /// `digest`. They grow with the ring, so the report leaves them out then, and also if the peer only compares. Blocks.
    pub(crate) fn answer_stage(
        &self,
        changes: &[u8],
        departures: &Departures,
        digest: u64,
    ) -> Result<(StageReply, bool), Failure> {
        let only_compares = digest != 0 && changes.is_empty();
        let theirs = match only_compares {
            true => StagedChanges::default(),
            false => StagedChanges::decode(changes).map_err(|error| staging_failure("the caller", &error))?,
        };
        self.join_departures(departures)?;
        let mut reply = self.stage_reply(&self.join_staged(&theirs)?);
        let is_same = staging_digest(&reply.changes, &reply.departures.encode()) == digest;
        if is_same || only_compares {
            (reply.changes, reply.departures) = (StagedChanges::default().encode().into(), Departures::default());
        }
        Ok((reply, is_same))
    }

    /// The report of this node for a plan: its staged changes, its partitions and its disk space.
    pub(crate) fn stage_reply(&self, staged: &StagedChanges) -> StageReply {
        let store = self.store.status();
        let known = self.ring_snapshot();
        let has_hints = self.store.hints().backlog().iter().any(|(_, usage)| usage.records > 0);
        // From the durable partition statuses, not from the maintenance thread's copy of them: this report counts as confirmation.
        let report = RebalanceReport::new(known.me, known.layout(), &self.partition_statuses(), has_hints);
        let disk = self.store.disk_usage();
        StageReply {
            changes: Bytes::from(staged.encode()),
            rebalance_report: report,
            unstable: self.moving_partitions(),
            records: store.records(),
            bytes: self.store.record_bytes(),
            departures: self.departures(),
            wall_ms: wall_ms(),
            used_bytes: disk.used_bytes,
            capacity_bytes: disk.capacity_bytes,
        }
    }

    /// Changes what is staged, durably. `undone` ends the error: what did not happen for the caller's request.
    fn edit_staged(
        &self,
        undone: &str,
        edit: impl FnOnce(&mut StagedChanges) -> Result<(), Failure>,
    ) -> Result<StagedChanges, Failure> {
        let mut here = self.loaded()?;
        let before = here.clone().unwrap_or_default();
        let mut staged = before.clone();
        // On a copy: of several changes all are staged, or none.
        edit(&mut staged)?;
        if staged != before {
            self.store.put_staged(&staged.encode()).map_err(|error| unsaved(&error, undone))?;
            *here = Some(staged.clone());
        }
        Ok(staged)
    }

    fn loaded(&self) -> Result<MutexGuard<'_, Option<StagedChanges>>, Failure> {
        let mut here = self.staged_here.0.lock().unwrap_or_else(PoisonError::into_inner);
        if here.is_none() {
            let stored = self.store.staged().map_err(|error| staging_failure("this node", &error))?;
            let staged = stored.map_or_else(|| Ok(StagedChanges::default()), |bytes| StagedChanges::decode(&bytes));
            *here = Some(staged.map_err(|error| staging_failure("this node", &error))?);
        }
        Ok(here)
    }
}

/// A hash of encoded staged changes and departures; never 0. It skips the epoch that the departures begin with, or every node would
/// differ just after a commit, and exchange the whole list.
pub(crate) fn staging_digest(changes: &[u8], departures: &[u8]) -> u64 {
    let entries = departures.get(size_of::<u64>()..).unwrap_or_default();
    xxh3_64_with_seed(changes, xxh3_64(entries)).max(1)
}

/// The error when a node's staged changes can't be read.
pub(crate) fn staging_failure(whose: &str, error: &impl fmt::Display) -> Failure {
    Failure::with_message(ErrorCode::Internal, format!("the staged changes of {whose} can't be read: {error}"))
}

fn unsound(error: &StagingError) -> Failure {
    Failure::with_message(ErrorCode::InvalidRequest, format!("{error}; nothing was staged"))
}

fn unsaved(error: &OpenError, undone: &str) -> Failure {
    let message = format!("could not persist the staged changes on this node: {error}{undone}");
    Failure::with_message(ErrorCode::Internal, message)
}

#[cfg(test)]
mod tests {
    use dynamo::departures::Departure;

    use super::{Departures, NodeId, staging_digest};

    #[test]
    fn the_digest_covers_changes_and_departures_but_not_the_epoch() {
        let digest = |changes: &[u8], epoch: u64, departure| {
            let mut departures = Departures::decode(&epoch.to_be_bytes());
            departures.note(NodeId(1), departure);
            staging_digest(changes, &departures.encode())
        };
        let first = digest(b"a", 1, Departure::Left);
        assert_eq!(first, digest(b"a", 2, Departure::Left));
        assert_ne!(first, digest(b"b", 1, Departure::Left));
        assert_ne!(first, digest(b"a", 1, Departure::Rejected));
    }
}
