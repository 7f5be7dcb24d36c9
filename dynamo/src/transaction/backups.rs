//! The list of running backups, by which each transaction falls wholly inside or outside of each backup.
//!
//! Several registers hold the list. A backup adds itself to all of them, and waits for [`LEASE_MS`] before it reads.
//! A coordinator reads any one, at most that long before its last intent was set. If a backup is missing there, it will
//! find all of the intents or their results. Otherwise it *excludes* the transaction, whose keys then save their old
//! values for it.

use alloc::vec::Vec;

use crate::{
    bug::{self, Bug},
    codec::{structure, variants},
};

/// The number of registers with the list. Transactions need only one of them, so they survive the loss of a partition.
pub const COPIES: u8 = 4;

/// How long a coordinator may rely on a list that it has read.
pub const LEASE_MS: u64 = 1_000;

/// A backup that is not renewed for this long is removed from the list, and fails.
pub const RUNNING_MS: u64 = 60_000;

/// Each running backup may make a key store one more value.
const RUNNING_MAX: usize = 2;

/// The bound before the cluster's first transaction, when backups cost the keys nothing.
const RUNNING_UNUSED_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupList {
    /// Whether a coordinator has ever read this register. Until then, a backup need not wait for leases.
    pub is_used: bool,
    /// The highest ID that was ever listed. No lower one can be added, so a backup that has ended stays ended.
    pub latest: u64,
    /// The ID of each backup, and the time at which it was last renewed.
    running: Vec<(u64, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListChange {
    Read,
    /// A read by a coordinator.
    Use,
    /// Does nothing if the ID is too low, or the list is full.
    Begin(u64),
    Renew(u64),
    End(u64),
}

/// The backups that exclude a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exclusions {
    /// Every other backup up to this ID has ended.
    latest: u64,
    backups: Vec<u64>,
}

structure!(BackupList { is_used, latest, running });
variants!(ListChange { 0 Read, 1 Use, 2 Begin(id), 3 Renew(id), 4 End(id) });
structure!(Exclusions { latest, backups });

impl BackupList {
    /// A wrong clock can only end a backup early, which its next renewal reveals.
    pub fn apply(&mut self, change: ListChange, wall_ms: u64) {
        self.running.retain(|(_, renewed_ms)| wall_ms.abs_diff(*renewed_ms) < RUNNING_MS);
        match change {
            ListChange::Read => {}
            ListChange::Use => {
                self.is_used = true;
                self.running.truncate(RUNNING_MAX);
            }
            ListChange::Begin(id) if id > self.latest && !self.is_full() => {
                self.latest = id;
                self.running.push((id, wall_ms));
            }
            ListChange::Begin(id) | ListChange::Renew(id) => {
                self.running.iter_mut().filter(|(running, _)| *running == id).for_each(|entry| entry.1 = wall_ms);
            }
            ListChange::End(id) => self.running.retain(|(running, _)| *running != id),
        }
    }

    pub fn is_full(&self) -> bool {
        self.running.len() >= if self.is_used { RUNNING_MAX } else { RUNNING_UNUSED_MAX }
    }

    pub fn is_running(&self, id: u64) -> bool {
        self.running.iter().any(|(running, _)| *running == id)
    }

    pub fn exclusions(&self) -> Exclusions {
        Exclusions { latest: self.latest, backups: self.running.iter().map(|(id, _)| *id).collect() }
    }
}

impl Exclusions {
    /// Adds a backup for which one of the transaction's keys has saved a value. The transaction may depend on a write
    /// that the backup excludes, even if the coordinator's list is too old to show that backup.
    pub fn inherit(&mut self, id: u64) {
        if id > self.latest && !self.backups.contains(&id) && !bug::is_on(Bug::TxnBackupNotInherited) {
            self.backups.push(id);
        }
    }

    pub fn backups(&self) -> &[u64] {
        &self.backups
    }

    pub fn has_ended(&self, id: u64) -> bool {
        id <= self.latest && !self.backups.contains(&id)
    }
}
