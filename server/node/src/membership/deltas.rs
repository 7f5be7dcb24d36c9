//! A cache of the deltas from earlier ring layouts to the newest one, for clients that have an earlier one. Each delta
//! is computed once for all clients, and dropped when the ring changes.

use std::{collections::BTreeMap, sync::Arc};

use dynamo::layout::delta::Delta;
use parking_lot::Mutex;

use super::RingSnapshot;

/// Deltas to the newest layout, keyed by their base epoch (layout version); `None` if the delta is not much smaller
/// than the layout. There is at most one per retained layout.
#[derive(Debug, Default)]
pub(super) struct Deltas(Mutex<BTreeMap<u64, Option<Arc<Delta>>>>);

impl RingSnapshot {
    /// Returns the delta from a client's layout to the newest one, if this node still has the client's layout and the
    /// delta is at most a quarter of the newest layout's size.
    pub(crate) fn delta_from(&self, epoch: u64, hash: &[u8]) -> Option<Arc<Delta>> {
        let old = self.ring.layout(epoch).filter(|old| old.epoch < self.layout().epoch)?;
        // Hold the lock while computing, because concurrent clients need the same delta.
        let mut deltas = self.deltas.0.lock();
        let make = || Delta::between(old, self.layout()).filter(|delta| delta.is_worth_it(self.layout())).map(Arc::new);
        let delta = deltas.entry(epoch).or_insert_with(make).clone();
        delta.filter(|delta| *hash == delta.from_hash)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use dynamo::{
        ident::NodeId,
        layout::{Layout, Member, MemberState},
        planner::{Desired, plan},
        rebalance_progress::RebalanceProgress,
        ring::Ring,
    };

    use super::RingSnapshot;

    fn member(number: u16) -> Member {
        Member {
            id: NodeId(u128::from(number) + 1),
            name: format!("n{number}"),
            zone: format!("z{number}"),
            weight: 100,
            addresses: vec![format!("10.0.0.{number}:1")],
            state: MemberState::Active,
        }
    }

    fn layouts() -> (Arc<Layout>, Arc<Layout>) {
        let mut desired = Desired {
            cluster: 1,
            members: (0..12).map(member).collect(),
            replacements: BTreeMap::new(),
            replicas: 3,
            partition_bits: Some(10),
            buckets: BTreeMap::new(),
            progress: RebalanceProgress::Complete,
        };
        let old = plan(None, &desired).unwrap().layout;
        desired.members[3].addresses = vec!["10.0.1.3:1".to_owned()];
        let new = plan(Some(&old), &desired).unwrap().layout;
        (Arc::new(old), Arc::new(new))
    }

    #[test]
    fn a_client_with_the_layout_before_is_told_the_difference_and_nobody_else() {
        let (old, new) = layouts();
        let mut ring = Ring::new(Arc::clone(&old));
        ring.push(Arc::clone(&new)).unwrap();
        let known = RingSnapshot::first(Arc::new(ring), NodeId(1), 1);
        let delta = known.delta_from(1, &old.hash()).unwrap();
        assert_eq!(delta.apply(&old).unwrap(), *new);
        assert!(Arc::ptr_eq(&delta, &known.delta_from(1, &old.hash()).unwrap()), "it is worked out once");
        assert!(known.delta_from(1, &[9; 16]).is_none(), "another layout of that epoch");
        assert!(known.delta_from(1, &[]).is_none());
        assert!(known.delta_from(2, &new.hash()).is_none(), "nothing has changed since");
        assert!(known.delta_from(0, &old.hash()).is_none() && known.delta_from(7, &old.hash()).is_none());
    }
}
