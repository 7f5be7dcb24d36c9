//! A scripted test in which a region restarts from old disk snapshots. They were taken while it was running, before a
//! key was deleted and its tombstone purged.

use std::rc::Rc;

use dynamo::{
    ident::OpId,
    operation::{Action, Basis, Consistency},
    reap::Scope,
};

use super::{MultiRegionWorld, Place, hooks::Stored};
use crate::invariant::Invariant;

/// An upper bound on the duration of an audit (the cluster-wide check that precedes a tombstone purge).
const AUDIT_MS: u64 = 4_000;

impl MultiRegionWorld {
    /// The seed chooses the region, and how often it restarts before it can reach the others.
    pub(super) async fn start_from_old_copies(self: &Rc<Self>) {
        let settle = async || self.sleep(12 * self.regions.config.tick_ms).await;
        let write = async |action| self.attempt(0, 0, Consistency::EACH_QUORUM, action).await;
        let op_id = |sequence| OpId { client: 1, sequence };
        settle().await;
        write(super::clients::put("old".into(), Basis::Local, op_id(1), 0)).await;
        settle().await;

        let ring = self.below(self.rings.len() as u64) as usize;
        let all = (0..self.rings.len()).flat_map(|ring| self.members(ring));
        let (restored, healthy): (Vec<Place>, Vec<Place>) = all.partition(|place| place.ring == ring);
        let disks: Vec<_> =
            self.ring(ring).nodes.iter().map(|node| (node.disk.clone(), node.tables.settings())).collect();
        let stored = self.ring(ring).region.stored.clone();
        write(Action::Delete { basis: Basis::Local, op_id: op_id(2), seen_clock: 0 }).await;
        self.sleep(AUDIT_MS).await;
        self.ring(0).request_audit_at(0, Scope::All, false);
        self.sleep(AUDIT_MS).await;
        let has_key = || healthy.iter().any(|place| self.ring(place.ring).records(place.node) > 0);
        if has_key() {
            return self.oracle().broken(Invariant::I12, "the deleted key was not reaped".to_owned());
        }

        let stop = |places: &[Place]| places.iter().for_each(|place| self.ring(place.ring).stop(place.node));
        let start = |places: &[Place]| places.iter().for_each(|place| self.ring(place.ring).start(place.node));
        stop(&restored);
        for (node, ((disk, settings), stored)) in disks.into_iter().zip(stored).enumerate() {
            self.ring(ring).nodes[node].disk = disk;
            self.ring(ring).edit_settings(node, |own| *own = settings);
            self.ring(ring).region.stored[node] = Stored { is_old_copy: true, ..stored };
        }
        for _ in 0..self.below(3) {
            stop(&healthy);
            start(&restored);
            settle().await;
            stop(&restored);
        }
        start(&healthy);
        start(&restored);
        settle().await;
        if has_key() {
            self.oracle().broken(Invariant::I3, format!("old copies of r{ring} have revived a reaped key"));
        } else if let Some(place) = restored.iter().find(|place| self.replicator(**place).is_some()) {
            self.oracle().broken(Invariant::I12, format!("{place} keeps running on an old copy"));
        }
    }
}
