//! Limits which nodes may hold a partition's records, so that purging its tombstones need not wait for any other node.
//! These nodes are the partition's *custodians*: its owners and its first few fallbacks, computed from the layout
//! alone.
//!
//! Only a custodian stores a hint or coordinates as a fallback. A former owner needs no such check. *Audits*, the
//! cluster-wide checks that precede a purge, see its copy until it is handed over, and the owners reject anything that
//! it sends later, because those requests assume an outdated set of owners.
//!
//! The number of fallbacks is a setting that changes in two phases. Otherwise a node that an audit skips could learn of
//! a higher number first, and store hints that the audit never sees. In the first phase, a node that has stored the
//! requested value no longer lets audits skip nodes. Requests use the new value only once an owner of every partition
//! has stored it.

use alloc::{string::ToString, vec::Vec};

use crate::{
    ident::StoreKey,
    layout::{Layout, MemberState, NodeIndex, fallbacks::FALLBACKS_MAX},
    operation::{ErrorCode, Failure},
    ring::Ring,
    settings::Settings,
};

/// The requested number of fallbacks per partition, in decimal, or `off`.
pub const SETTING_FALLBACKS: &str = "ring.fallbacks";

/// A copy of that entry once it is in effect.
const SETTING_ENFORCED: &str = "ring.fallbacks.enforced";

/// The number of fallbacks that one operation tries, so this is also the maximum.
pub const FALLBACKS_DEFAULT: u8 = FALLBACKS_MAX as u8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Custody {
    /// Custodians per partition besides its owners; `None` if every node is one.
    pub fallbacks: Option<u8>,
}

impl Custody {
    pub const OFF: Self = Self { fallbacks: None };
    pub const DEFAULT: Self = Self { fallbacks: Some(FALLBACKS_DEFAULT) };

    /// The value in effect, which requests must obey.
    pub fn of(settings: &Settings) -> Self {
        settings.get(SETTING_ENFORCED).map_or(Self::OFF, Self::parse)
    }

    /// The requested value, while it is not in effect.
    pub fn pending(settings: &Settings) -> Option<Self> {
        let is_pending = settings.timestamp(SETTING_FALLBACKS) > settings.timestamp(SETTING_ENFORCED);
        settings.get(SETTING_FALLBACKS).filter(|_| is_pending).map(Self::parse)
    }

    /// Identifies the period since the last change. `None` while audits must not rely on custodians.
    pub fn term(settings: &Settings) -> Option<u64> {
        let fallbacks = Self::of(settings).fallbacks.filter(|_| Self::pending(settings).is_none())?;
        // Concurrent changes can have the same clock.
        Some((Self::changed_at(settings) << 4) | u64::from(fallbacks))
    }

    /// The clock of the last change that took effect; 0 for none. A node refuses hints that were sent before it, for
    /// the same reason as in [`Self::check_hint`].
    pub fn changed_at(settings: &Settings) -> u64 {
        settings.timestamp(SETTING_ENFORCED).map_or(0, |timestamp| timestamp.clock)
    }

    /// Sets the initial value of a new ring. Any change overrides it.
    pub fn found(self, settings: &mut Settings) {
        if let Some(fallbacks) = self.fallbacks {
            settings.set_versioned(SETTING_ENFORCED, fallbacks.to_string().into(), 0);
        }
    }

    /// Puts the requested value into effect if an owner of every partition `has_stored` it. Returns whether it did.
    pub fn enforce(settings: &mut Settings, layout: &Layout, has_stored: impl Fn(NodeIndex) -> bool) -> bool {
        let is_known = (0..layout.partitions()).all(|partition| layout.owners(partition).any(&has_stored));
        if is_known {
            settings.copy(SETTING_FALLBACKS, SETTING_ENFORCED);
        }
        is_known
    }

    /// Whether the ring has more active nodes than a partition has custodians.
    pub fn limits(self, layout: &Layout) -> bool {
        let mut active = layout.members.iter().filter(|member| member.state == MemberState::Active);
        self.fallbacks.is_some_and(|count| active.nth(usize::from(layout.replicas) + usize::from(count)).is_some())
    }

    /// The custodians of a partition, owners first; `None` if every node is one. The fallbacks are the owners of a few
    /// other partitions, so they span the zones, and change only when those partitions move.
    pub fn custodians(self, layout: &Layout, partition: u32) -> Option<Vec<NodeIndex>> {
        let count = usize::from(layout.replicas) + usize::from(self.fallbacks.filter(|_| self.limits(layout))?);
        let mut custodians = Vec::with_capacity(count);
        for node in layout.owners(partition).chain(layout.walk_from(partition)) {
            if !custodians.contains(&node) {
                custodians.push(node);
            }
            if custodians.len() == count {
                break;
            }
        }
        Some(custodians)
    }

    pub fn includes(self, layout: &Layout, partition: u32, node: NodeIndex) -> bool {
        self.custodians(layout, partition).is_none_or(|custodians| custodians.contains(&node))
    }

    /// [`Layout::fallbacks`], among the custodians.
    pub fn live_fallbacks(
        self,
        layout: &Layout,
        partition: u32,
        alive: impl Fn(NodeIndex) -> bool,
    ) -> impl Iterator<Item = NodeIndex> {
        let custodians = self.custodians(layout, partition);
        // A search for one more would walk the whole layout.
        let count = custodians.as_ref().map_or(FALLBACKS_MAX, |all| {
            all.iter().skip(layout.owners(partition).count()).filter(|node| alive(**node)).count()
        });
        let fits = move |node| custodians.as_ref().is_none_or(|all| all.contains(&node)) && alive(node);
        layout.fallbacks(partition, fits).take(count)
    }

    /// Fails unless this node has been a custodian ever since a peer sent a hint. Otherwise an audit may have continued
    /// without this node, and so without an audit fence here, while the hint was in flight.
    pub fn check_hint(
        self,
        ring: &Ring,
        me: NodeIndex,
        store_key: &StoreKey,
        caller_epoch: u64,
    ) -> Result<(), Failure> {
        let is_custodian = |epoch| {
            ring.layout(epoch).is_some_and(|layout| self.includes(layout, layout.partition(&store_key.id()), me))
        };
        let mut epochs = caller_epoch.min(ring.epoch())..=ring.epoch();
        if self == Self::OFF || epochs.all(is_custodian) {
            return Ok(());
        }
        Err(Failure::new(
            ErrorCode::StaleView,
            "this node is not a custodian of the key; nothing was done. Fetch the ring",
        ))
    }

    /// Whether a node must fetch its caller's layout before it serves a request. The caller may have become a custodian
    /// in that layout, and an audit under an older one would not wait for it.
    ///
    /// An owner that is one epoch ahead is a custodian either way, so a ring change does not delay the usual requests.
    pub fn needs_layout(
        self,
        layout: &Layout,
        caller: Option<NodeIndex>,
        caller_epoch: u64,
        store_key: &StoreKey,
    ) -> bool {
        if caller_epoch <= layout.epoch || !self.limits(layout) {
            return false;
        }
        let is_owner = layout.owners(layout.partition(&store_key.id())).any(|owner| Some(owner) == caller);
        !is_owner || caller_epoch > layout.epoch + 1
    }

    fn parse(value: &[u8]) -> Self {
        let fallbacks = core::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        Self { fallbacks: fallbacks.filter(|count| *count <= FALLBACKS_DEFAULT) }
    }
}

#[cfg(test)]
mod tests {
    use alloc::{sync::Arc, vec::Vec};

    use super::{Custody, SETTING_FALLBACKS};
    use crate::{
        ident::{NodeId, StoreKey},
        layout::{Layout, NodeIndex},
        ring::Ring,
        settings::Settings,
    };

    /// In partition 0, which nodes 0, 1 and 2 own.
    const KEY: StoreKey = StoreKey([0; 32]);

    #[test]
    fn only_custodians_keep_hints() {
        for (custody, nodes, expected) in [(Custody::DEFAULT, 40, 17), (Custody::DEFAULT, 9, 9), (Custody::OFF, 40, 40)]
        {
            let ring = Ring::new(Arc::new(Layout::round_robin(nodes, 8, 3)));
            let keeps = |node: &u16| custody.check_hint(&ring, NodeIndex(*node), &KEY, 1).is_ok();
            assert_eq!((0..nodes).filter(keeps).count(), expected);
        }
    }

    #[test]
    fn a_hint_is_refused_if_custody_was_interrupted_while_it_was_in_flight() {
        let (custody, first) = (Custody::DEFAULT, Layout::round_robin(40, 8, 3));
        let me = custody.custodians(&first, 0).unwrap()[3];
        let without_me = first.slots.iter().map(|slot| if *slot == me.0 { 0 } else { *slot }).collect();
        let mut ring = Ring::new(Arc::new(first.clone()));
        for (epoch, slots) in [(2, without_me), (3, first.slots.clone()), (4, first.slots.clone())] {
            ring.push(Arc::new(Layout { epoch, slots, parent_hash: ring.newest().hash(), ..first.clone() })).unwrap();
        }
        assert_eq!([1, 3].map(|sent| custody.check_hint(&ring, me, &KEY, sent).is_ok()), [false, true]);
    }

    #[test]
    fn a_caller_that_may_be_a_new_custodian_waits_until_its_layout_is_here() {
        let layout = Layout::round_robin(40, 8, 3);
        let waits =
            |caller| [0, 1, 2].map(|ahead| Custody::DEFAULT.needs_layout(&layout, caller, layout.epoch + ahead, &KEY));
        assert_eq!(waits(Some(NodeIndex(1))), [false, false, true]);
        assert_eq!([waits(Some(NodeIndex(9))), waits(None)], [[false, true, true]; 2]);
    }

    #[test]
    fn audits_stop_relying_on_custodians_before_requests_ignore_them() {
        let (layout, mut settings) = (Layout::round_robin(40, 8, 3), Settings::default());
        Custody::DEFAULT.found(&mut settings);
        let mut terms = Vec::from([Custody::term(&settings)]);
        for (value, before, after) in [("off", Custody::DEFAULT, Custody::OFF), ("14", Custody::OFF, Custody::DEFAULT)]
        {
            settings.set(SETTING_FALLBACKS, value.as_bytes(), 1_000, NodeId(1));
            assert!(!Custody::enforce(&mut settings, &layout, |node| node.0 > 2));
            assert_eq!((Custody::of(&settings), Custody::term(&settings)), (before, None));
            assert!(Custody::enforce(&mut settings, &layout, |node| node.0 > 1));
            Custody::DEFAULT.found(&mut settings);
            assert_eq!((Custody::of(&settings), Custody::pending(&settings)), (after, None));
            terms.push(Custody::term(&settings));
        }
        assert!(matches!(terms[..], [Some(first), None, Some(last)] if first < last), "{terms:?}");
    }
}
