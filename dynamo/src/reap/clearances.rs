//! A table of the partitions that each node may hold data for, as established by earlier audits. When a node is absent
//! from an audit, this table decides which partitions must be skipped.
//!
//! A node is *cleared* when it completes an audit's fence step, which rejects writes sent before the audit. It then
//! holds only the partitions for which it is a *custodian* (an owner or a permitted fallback), plus any others that it
//! has reported having data for (its *strays*). It can acquire further partitions only by becoming their custodian. An
//! outdated table is safe, and merely blocks more partitions.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    vec::Vec,
};

use super::notes::rescale;
use crate::{
    bug::{self, Bug},
    codec::{Buffer, Codec, Malformed, read, structure, write_all},
    custody::Custody,
    layout::{Layout, MemberState, NodeIndex},
    region_role::RegionRole,
    ring::Ring,
    settings::Settings,
};

/// The cluster setting that stores the table. It is not under `reap.`, because regions share those settings.
const SETTING: &str = "audit.cleared";

/// The maximum number of strays in the table, which keeps it below a fifth of the settings' size limit. Beyond it,
/// absent nodes keep their earlier clearances, which need the layouts since then, and other nodes are not cleared.
pub(super) const STRAYS_MAX: usize = 16_384;

/// The capacity that is reserved for the strays that the next audit finds.
const STRAYS_SPARE: usize = STRAYS_MAX / 4;

/// The partitions of which a node may have records; `None` for all.
pub type Held = Option<BTreeSet<u32>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clearances {
    /// The [`custody_term`] under which the clearances are valid.
    term: u64,
    /// The layout that node indexes and partitions refer to.
    pub epoch: u64,
    /// The number of the audit that wrote the table. That audit cleared all active members with no strays, apart from
    /// the listed exceptions.
    pub(super) number: u64,
    exceptions: BTreeMap<NodeIndex, Clearance>,
}

/// The data that one node may hold. The default value describes a node that was never cleared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Clearance {
    /// Calls from the node with a lower mark than this may carry records of any partition.
    pub(super) number: u64,
    /// The node may hold any partition that has been in its custody since the layout with this epoch.
    pub(super) epoch: u64,
    /// The partitions that the node may hold in addition (its strays).
    pub(super) strays: Held,
}

/// Identifies the rules that confine records to custodians. `None` if there are none, so that audits need every node.
pub fn custody_term(layout: &Layout, settings: &Settings, role: RegionRole) -> Option<u64> {
    let term = Custody::term(settings).filter(|_| Custody::of(settings).limits(layout))?;
    let bytes = &mut Vec::new();
    // A node that was cleared in a linked region has an import fence, which holds in later terms too.
    let role_term = if role.is_linked { u64::MAX } else { role.term };
    write_all!(bytes, layout.cluster, layout.generation, role_term, term);
    Some(xxhash_rust::xxh3::xxh3_64(bytes))
}

structure!(Clearances { term, epoch, number, exceptions });

impl Codec for Clearance {
    fn write(&self, bytes: &mut Buffer) {
        write_all!(bytes, self.strays.is_some(), self.number, self.epoch);
        self.strays.iter().for_each(|strays| strays.write(bytes));
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let is_cleared = bool::read(bytes)?;
        Ok(Self { number: read(bytes)?, epoch: read(bytes)?, strays: is_cleared.then(|| read(bytes)).transpose()? })
    }
}

impl Clearances {
    /// `nodes` must include every active member. `held` lists everything that the absent nodes may hold; if it fits, it
    /// replaces their strays and old layouts. Both may include partitions in a node's custody.
    pub(super) fn new(
        (term, number): (u64, u64),
        layout: &Layout,
        custody: Custody,
        mut nodes: BTreeMap<NodeIndex, Clearance>,
        held: &BTreeMap<NodeIndex, Held>,
    ) -> Self {
        let strays = |node: NodeIndex, held: &BTreeSet<u32>| -> BTreeSet<u32> {
            let is_stray = |at: &u32| !custody.includes(layout, *at, node);
            held.iter().copied().filter(is_stray).collect()
        };
        let mut room = STRAYS_MAX;
        // Absent nodes come first, because the next audit can clear the others again.
        for is_absent in [true, false] {
            for (node, clearance) in nodes.iter_mut().filter(|(node, _)| held.contains_key(node) == is_absent) {
                clearance.strays = clearance.strays.as_ref().map(|it| strays(*node, it)).filter(|it| it.len() <= room);
                room -= clearance.strays.as_ref().map_or(0, BTreeSet::len);
            }
        }
        for (node, clearance) in &mut nodes {
            if let (Some(earlier), Some(Some(held))) = (&mut clearance.strays, held.get(node))
                && let all = strays(*node, held)
                && let Some(left) = (room + earlier.len()).checked_sub(all.len())
                && left >= room.min(STRAYS_SPARE)
            {
                (*earlier, clearance.epoch, room) = (all, layout.epoch, left);
            }
        }
        let common = Clearance { number, epoch: layout.epoch, strays: Some(BTreeSet::new()) };
        nodes.retain(|node, clearance| *clearance != common || !layout.is_active(*node));
        Self { term, epoch: layout.epoch, number, exceptions: nodes }
    }

    /// The epochs from which on an audit needs the layouts.
    pub fn epochs(&self) -> impl Iterator<Item = u64> {
        self.exceptions.values().filter(|it| it.strays.is_some()).map(|it| it.epoch).chain([self.epoch])
    }

    pub fn of(settings: &Settings) -> Option<Self> {
        Self::decode(settings.get(SETTING)?).ok()
    }

    /// Of two tables, that of the later audit stays.
    pub fn store(&self, settings: &mut Settings) {
        settings.set_versioned(SETTING, self.encode(), self.number);
    }

    /// Whether a node may have records of a partition although none of the ring's layouts makes it a custodian.
    pub fn may_have_strays(&self, term: u64, ring: &Ring, node: NodeIndex, partition: u32) -> bool {
        self.get(term, ring, node).and_then(|it| it.strays).is_none_or(|strays| strays.contains(&partition))
    }

    /// A node's clearance, in the indexes and partitions of the newest layout.
    pub(super) fn get(&self, term: u64, ring: &Ring, node: NodeIndex) -> Option<Clearance> {
        let newest = ring.newest();
        let layout = ring.layout(self.epoch)?;
        let id = newest.member(node)?.id;
        let member = layout.member(node).filter(|member| member.id == id && term == self.term)?;
        let common = Clearance { number: self.number, epoch: self.epoch, strays: Some(BTreeSet::new()) };
        let found = self.exceptions.get(&node).or((member.state == MemberState::Active).then_some(&common))?;
        let has_layouts = found.epoch == self.epoch || ring.layout(found.epoch).is_some();
        let strays = found.strays.as_ref().filter(|_| has_layouts)?.iter().filter(|at| **at < layout.partitions());
        let strays = strays.flat_map(|at| rescale(*at, layout.partition_bits, newest.partition_bits));
        Some(Clearance { strays: Some(strays.collect()), ..*found })
    }

    /// Adds to the strays of these nodes what has been in their custody since they were cleared.
    pub(super) fn add_custody(&self, ring: &Ring, custody: Custody, nodes: &mut BTreeMap<NodeIndex, Held>) {
        let since = self.epoch.min(ring.epoch());
        // Of the layouts before the table, only those matter in which such a node is an owner, as every custodian is.
        let earlier = self.exceptions.iter().filter(|(node, _)| nodes.get(node).is_some_and(Option::is_some));
        let is_needed = |layout: &&Arc<Layout>| {
            layout.epoch >= since
                || earlier.clone().any(|(node, it)| {
                    it.epoch <= layout.epoch && it.epoch < self.epoch && layout.slots.contains(&node.0)
                })
        };
        let mut layouts: Vec<_> = ring.layouts().filter(is_needed).collect();
        layouts.dedup_by(|one, other| (&one.slots, &one.members) == (&other.slots, &other.members));
        for layout in layouts {
            for partition in 0..layout.partitions() {
                let Some(mut custodians) = custody.custodians(layout, partition) else {
                    return nodes.values_mut().for_each(|held| *held = None);
                };
                if bug::is_on(Bug::AbsentFallbackIgnored) {
                    custodians.truncate(layout.replicas.into());
                }
                for node in custodians {
                    if let Some(Some(held)) = nodes.get_mut(&node) {
                        held.extend(rescale(partition, layout.partition_bits, ring.newest().partition_bits));
                    }
                }
            }
        }
    }
}

#[cfg(test)]
impl Clearances {
    /// A table in which all nodes are cleared, and one may also hold a partition.
    pub(crate) fn with_stray(term: u64, epoch: u64, node: NodeIndex, partition: u32) -> Self {
        let clearance = Clearance { number: 1, epoch, strays: Some([partition].into()) };
        Self { term, epoch, number: 2, exceptions: [(node, clearance)].into() }
    }
}
