//! Keeps a node with a new data directory from serving clients until it knows whether the cluster has users. Its empty
//! table of users is ambiguous: the cluster may be new, or only this disk. Until the node has found out from its peers,
//! the table is *pending* (`docs/design/security.md`).

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use dynamo::operation::{ErrorCode, Failure};
use store::{OpenError, Store};
use tokio::{sync::Notify, time::timeout};

use super::Access;
use crate::{config::Config, membership::Membership};

/// How long a refused client should wait: about as long as the node takes to ask its peers again.
const RETRY_AFTER_MS: u32 = 250;

pub(super) struct Pending {
    is_pending: AtomicBool,
    /// Whether only all members together can tell that the ring is new.
    needs_all: bool,
    ended: Notify,
}

impl Pending {
    /// Determines the state at startup and makes it durable, so that a restart does not make an empty table
    /// authoritative.
    pub(super) fn open(
        store: &Store,
        membership: &Membership,
        config: &Config,
        is_open: bool,
    ) -> Result<Self, OpenError> {
        let stored = store.is_access_pending()?;
        // A directory without a stored pending flag is new, unless it was already in a ring under an older release.
        let was_pending = is_open && stored.unwrap_or_else(|| membership.known_peers.is_empty());
        let is_alone = membership.ring_snapshot().others().next().is_none();
        let is_declared_new = config.join.found && !config.cluster.members.is_empty();
        let is_unknown = was_pending && !is_alone && !is_declared_new;
        if stored != Some(is_unknown) {
            store.put_access_pending(is_unknown)?;
        }
        // No users can be added while the secret is the public default, but a node on the network may have lost data. The
        // stored flag is kept, because the secret may have been omitted by mistake.
        let is_pending = is_unknown && (config.is_on_network() || !config.cluster.secret.is_default());
        // Listed members found the same ring again whenever their disks are empty. `init` has already asked everyone.
        let needs_all = config.is_on_network() && config.join.through.is_empty();
        Ok(Self { is_pending: AtomicBool::new(is_pending), needs_all, ended: Notify::new() })
    }
}

impl Access {
    /// Whether this node does not know yet if the cluster has users.
    pub fn is_pending(&self) -> bool {
        self.pending.is_pending.load(Ordering::Acquire)
    }

    /// Refuses every client while the table is pending.
    pub(super) fn check_not_pending(&self) -> Result<(), Failure> {
        if !self.is_pending() {
            return Ok(());
        }
        let message = "this node started on an empty disk and does not know yet whether its cluster has users or \
             data; nothing was done. Start the other nodes, or use one of them";
        Err(Failure { retry_after_ms: RETRY_AFTER_MS, ..Failure::new(ErrorCode::Unavailable, message) })
    }

    /// Waits until the table is no longer pending, for `limit` at most.
    pub async fn wait_while_pending(&self, limit: Duration) {
        let ended = self.pending.ended.notified();
        if self.is_pending() {
            let _ = timeout(limit, ended).await;
        }
    }

    /// Takes the table as the cluster's from now on. Blocks until that is durable.
    pub fn end_pending(&self) -> Result<(), Failure> {
        if self.is_pending() {
            self.store.put_access_pending(false).map_err(|error| {
                let message = format!("could not record that this node has loaded the cluster's users: {error}");
                Failure::new(ErrorCode::Internal, message)
            })?;
            self.pending.is_pending.store(false, Ordering::Release);
            self.pending.ended.notify_waiters();
        }
        Ok(())
    }

    /// Whether one round of comparisons with all other members settles a pending table. Each answer is whether that
    /// member's table is pending too; `None` stands for no answer.
    pub fn is_settled_by(&self, answers: &[Option<bool>], is_member: bool) -> bool {
        ends_pending(answers, is_member, self.pending.needs_all)
    }
}

/// A table is settled by a member that knows, or by enough new members: all of them, or a majority.
fn ends_pending(answers: &[Option<bool>], is_member: bool, needs_all: bool) -> bool {
    let (members, new) = (answers.len() + 1, answers.iter().flatten().count() + 1);
    let needed = if needs_all { members } else { members / 2 + 1 };
    answers.contains(&Some(false)) || is_member && new >= needed
}

#[cfg(test)]
mod tests {
    use super::ends_pending;

    #[test]
    fn one_member_that_knows_or_a_majority_of_new_ones_is_enough() {
        let (knows, new, away) = (Some(false), Some(true), None);
        let ends_pending = |answers: &[Option<bool>], is_member| ends_pending(answers, is_member, false);
        assert!(ends_pending(&[knows, away, away, away], false));
        assert!(ends_pending(&[new, away], true) && ends_pending(&[new, new, away, away], true));
        assert!(!ends_pending(&[away], true) && !ends_pending(&[away, away], true));
        assert!(!ends_pending(&[new, away, away], true) && !ends_pending(&[new, away, away, away], true));
        assert!(!ends_pending(&[new, new], false), "a node that joins founds nothing");
    }

    #[test]
    fn listed_members_on_the_network_wait_for_one_that_may_have_data() {
        assert!(!ends_pending(&[Some(true), None], true, true));
        assert!(ends_pending(&[Some(true), Some(true)], true, true) && ends_pending(&[Some(false), None], true, true));
    }
}
