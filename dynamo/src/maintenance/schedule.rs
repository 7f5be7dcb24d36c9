//! The anti-entropy schedule, which chooses the next partition to sync and the owner to sync it with. Requested syncs
//! come first; otherwise each partition is synced once per period.

use alloc::collections::BTreeSet;

use super::{MaintenanceConfig, sync_peers::SyncPeers};
use crate::{layout::NodeIndex, local_partitions::LocalPartitions, random::Random, tick::Tick};

/// The time at which each partition's periodic sync is due.
#[derive(Debug)]
pub(super) struct Schedule {
    every_ms: u64,
    retry_ms: u64,
    due: BTreeSet<(Tick, u32)>,
    random: Random,
}

impl Schedule {
    pub(super) fn new(config: &MaintenanceConfig, holdings: &LocalPartitions, now: Tick) -> Self {
        let (every_ms, retry_ms, random) = (config.exchange_every_ms, config.retry_max_ms, Random::new(config.seed));
        let mut schedule = Self { every_ms, retry_ms, due: BTreeSet::new(), random };
        schedule.follow(holdings, now);
        schedule
    }

    /// Applies a ring change. The first syncs of partitions that are new to this node are spread evenly over one
    /// period.
    pub(super) fn follow(&mut self, holdings: &LocalPartitions, now: Tick) {
        if self.every_ms == 0 {
            return;
        }
        self.due.retain(|(_, partition)| holdings.holds(*partition));
        let known: BTreeSet<u32> = self.due.iter().map(|(_, partition)| *partition).collect();
        let new = holdings.rows().filter(|(partition, row)| !row.is_moved && !known.contains(partition));
        for (partition, _) in new {
            self.due.insert((now.after(self.random.next_u64() % self.every_ms), partition));
        }
    }

    /// The earliest time at which the next sync can begin.
    pub(super) fn next_due(&self, sync_peers: &SyncPeers) -> Option<Tick> {
        let turn = self.due.first().map(|(due, _)| *due);
        [turn, sync_peers.next_request()].into_iter().flatten().min()
    }

    /// The sync to begin, if one is due: the partition, the other owner, and whether it was not requested already.
    pub(super) fn take(&mut self, now: Tick, sync_peers: &mut SyncPeers) -> Option<(u32, NodeIndex, bool)> {
        if let Some((partition, peer)) = sync_peers.take_request(now) {
            return Some((partition, peer, false));
        }
        while let Some(&(due, partition)) = self.due.first()
            && due <= now
        {
            self.due.remove(&(due, partition));
            let any = self.random.next_u64();
            if let Some((peer, is_new)) = sync_peers.take_owner(now, partition, any) {
                self.due.insert((now.after(self.every_ms), partition));
                return Some((partition, peer, is_new));
            }
            // No owner is available to sync with, so retry soon.
            self.due.insert((now.after(self.retry_ms.clamp(1, self.every_ms)), partition));
        }
        None
    }
}
