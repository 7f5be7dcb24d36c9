//! Routes writes away from coordinators with slow disks. A coordinator creates a write's version in a transaction of
//! its own store, so the write waits for that node's disk, however fast the other owners are. One slow disk out of
//! three would slow down every third write. A node whose disk is slow therefore forwards its clients' writes to an
//! owner with a faster disk, and takes part as an ordinary replica (Dynamo paper, section 5: the fastest node should
//! coordinate).

use alloc::vec::Vec;

use crate::{
    layout::{Layout, NodeIndex},
    tick::Tick,
};

/// A disk is slow if writes wait for it at least this long, in milliseconds. A hard disk takes ten to thirty for a
/// flush, and an additional hop costs less than one.
const SLOW_MS: u32 = 50;

/// How many times faster the other disk must be: when all disks are busy, forwarding writes gains nothing.
const TIMES_QUICKER: u32 = 4;

/// For this long after a node forwarded a write because of its slow disk, other nodes may have acknowledged writes that
/// have not reached it yet: the time that such a disk needs to work off its queue.
const BEHIND_MS: u64 = 10_000;

/// Whether a disk with write latency `wait_ms` is slow compared with one with latency `other_ms`.
pub fn is_disk_slower(wait_ms: u32, other_ms: u32) -> bool {
    wait_ms >= SLOW_MS && wait_ms / TIMES_QUICKER >= other_ms
}

#[derive(Debug)]
pub(in crate::coordinator) struct Disks {
    /// The last reported disk write latencies in milliseconds, by node index.
    waits_ms: Vec<u32>,
    /// When this node last forwarded a write because its disk was slow.
    avoided: Option<Tick>,
}

impl Disks {
    pub(in crate::coordinator) fn new(layout: &Layout) -> Self {
        Self { waits_ms: layout.members.iter().map(|_| 0).collect(), avoided: None }
    }

    /// Sets a node's disk write latency.
    pub(in crate::coordinator) fn set(&mut self, node: NodeIndex, wait_ms: u32) {
        if let Some(known) = self.waits_ms.get_mut(usize::from(node.0)) {
            *known = wait_ms;
        }
    }

    /// Whether a write would complete sooner if `other` coordinated it, despite the extra hop of `detour_ms`.
    pub(in crate::coordinator) fn is_slow_beside(&self, node: NodeIndex, other: NodeIndex, detour_ms: u32) -> bool {
        is_disk_slower(self.of(node).saturating_sub(detour_ms), self.of(other))
    }

    /// Whether writes wait for the disk of `node` at least twice as long as for that of `other`, and noticeably so.
    pub(in crate::coordinator) fn lags(&self, node: NodeIndex, other: NodeIndex) -> bool {
        self.of(node) > self.of(other).saturating_mul(2).saturating_add(1)
    }

    /// Adjusts to a new layout, in which a new node may have the index of a removed one.
    pub(in crate::coordinator) fn follow(&mut self, before: &Layout, after: &Layout) {
        self.waits_ms.resize(after.members.len(), 0);
        for ((wait_ms, before), after) in self.waits_ms.iter_mut().zip(&before.members).zip(&after.members) {
            if before.id != after.id {
                *wait_ms = 0;
            }
        }
    }

    /// Notes that this node forwards a write because its disk is slow.
    pub(in crate::coordinator) fn avoid(&mut self, now: Tick) {
        self.avoided = Some(now);
    }

    /// Whether other nodes may recently have coordinated writes that this node usually coordinates.
    pub(in crate::coordinator) fn was_avoided(&self, now: Tick) -> bool {
        self.avoided.is_some_and(|avoided| now.since(avoided) < BEHIND_MS)
    }

    fn of(&self, node: NodeIndex) -> u32 {
        self.waits_ms.get(usize::from(node.0)).copied().unwrap_or(0)
    }
}
