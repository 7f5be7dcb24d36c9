//! Detects that a watch has missed a retried write, and ends the watch. If a write has already been overwritten when
//! its retry is acknowledged, the owners log only a [`Notice`], which identifies the write but has no value. This
//! module checks whether the watch has delivered the write that a notice refers to.

use alloc::{collections::BTreeSet, vec::Vec};

use super::Merger;
use crate::{ident::StoreKey, watch::Notice};

/// The notices for an operation that the watch is not known to have delivered. No resume token advances past them.
#[derive(Debug)]
pub(super) struct PendingNotices {
    store_key: StoreKey,
    /// The highest [`Notice::logged_clock`].
    logged_clock: u64,
    /// The turn in which the first notice was received.
    pub(super) received: u64,
    /// The turn in which the last notice was received, and a turn by which its retry had completed.
    renewed: u64,
    ended: Option<u64>,
    /// The nodes that have logged the notices, with their log positions.
    holders: Vec<(u64, u64)>,
}

impl Merger {
    pub(super) fn receive_notice(&mut self, node: u64, notice: Notice) {
        let Notice { store_key, operation, logged_clock, position } = notice;
        if !self.segment.contains(&store_key.id()) {
            return;
        }
        let first = PendingNotices {
            store_key,
            logged_clock,
            received: self.turn,
            renewed: 0,
            ended: None,
            holders: Vec::new(),
        };
        let owed = self.owed.entry(operation).or_insert(first);
        owed.logged_clock = owed.logged_clock.max(logged_clock);
        owed.holders.push((node, position));
        (owed.renewed, owed.ended, self.quiet_wanted) = (self.turn, None, self.turn);
        if let Some(cursor) = self.cursors.get_mut(&node) {
            cursor.open.insert(position, (0, operation));
        }
    }

    pub(super) fn release_notices(&mut self, operation: u64) {
        for (node, position) in self.owed.remove(&operation).into_iter().flat_map(|owed| owed.holders) {
            self.cursors.entry(node).and_modify(|cursor| cursor.close(position, &(0, operation)));
        }
    }

    /// Once a retry has completed and the logs have been read again, its write is either held, delivered or missed.
    pub(super) fn check_notices(&mut self) {
        if self.owed.is_empty() {
            return;
        }
        let held: BTreeSet<u64> =
            self.held.values().filter(|it| !it.is_decided).map(|it| it.change.operation()).collect();
        for operation in self.owed.keys().copied().filter(|it| !held.contains(it)).collect::<Vec<u64>>() {
            let owed = &self.owed[&operation];
            match owed.ended {
                // It was delivered, perhaps before a resume, or is older than the watch.
                _ if owed.logged_clock > self.skipped => self.release_notices(operation),
                None if self.reachable().all(|(_, cursor)| cursor.quiet_until > owed.renewed) => {
                    let turn = self.read_again();
                    self.owed.entry(operation).and_modify(|owed| owed.ended = Some(turn));
                }
                Some(turn) if self.read_since(turn).is_some() => {
                    if self.may_be_acknowledged(&owed.store_key, owed.holders.iter().map(|(node, _)| *node))
                        && !self.delivered.has_operation(operation)
                    {
                        self.is_incomplete = true;
                    } else {
                        self.release_notices(operation);
                    }
                }
                _ => {}
            }
        }
    }
}
