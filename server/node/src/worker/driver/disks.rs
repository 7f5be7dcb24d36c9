//! Passes the disk write latencies of this node and its peers to the coordinator, which avoids a slow disk for writes.
//! `status` also warns about such a disk.

use dynamo::{coordinator::Input, layout::NodeIndex};

use super::{Driver, State};

impl Driver {
    /// Reports this node's disk write latency to the coordinator, if it has changed.
    pub(super) fn report_disk_wait(&self, state: &mut State) {
        let wait_ms = self.node.store.disk_wait_ms();
        let me = self.ring_snapshot().me;
        if let Some(me) = me.filter(|_| self.disk_told_ms.replace(wait_ms) != wait_ms) {
            self.pass_disk_wait(state, me, wait_ms);
        }
    }

    /// Reports a node's disk write latency to the coordinator.
    pub(super) fn pass_disk_wait(&self, state: &mut State, node: NodeIndex, wait_ms: u32) {
        let mut none = Vec::new();
        state.coordinator.step(self.now(), Input::Disk { node, wait_ms }, &mut none);
        debug_assert!(none.is_empty(), "it only takes note of it");
    }
}
