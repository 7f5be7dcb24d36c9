//! Reads and writes the autopilot's entries in the cluster settings. Values are decimal numbers separated by spaces, or
//! `off`. A *mark* is an operator's instruction about one node: that it is to leave, or is under maintenance.
//!
//! | entry | value |
//! |---|---|
//! | `autopilot.min_nodes` | a count; without one the autopilot is off |
//! | `autopilot.join_delay`, `autopilot.remove_dead_after` | milliseconds |
//! | `autopilot.paused` | 1 |
//! | `autopilot.leave.INDEX`, `autopilot.maintenance.INDEX` | node id, epoch at which the mark was set |
//! | `autopilot.removal.SLOT` | node id, wall time of its removal |
//! | `autopilot.commit.SLOT` | hash of a layout that the autopilot committed |
//!
//! Settings can't be deleted, so entry names use node indexes and slot numbers, which are reused, rather than node ids.

use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use super::{Observation, Wait, dead_max};
use crate::{
    ident::NodeId,
    layout::{Layout, Member, NodeIndex},
    ring::Ring,
    settings::Settings,
};

/// Long enough for nodes that are started together to join in one plan.
pub const JOIN_DELAY_MS_DEFAULT: u64 = 30_000;

/// The period of the rate limit on removals: an operator gets a day to notice a fault that kills one node after
/// another.
pub(super) const REMOVAL_PERIOD_MS: u64 = 86_400_000;

/// A removal is reserved against the daily limit before it is proposed. A reservation older than this is renewed first,
/// so that the period counts from the removal. Longer than a round.
pub(super) const RESERVATION_MS: u64 = 60_000;

/// The minimum number of epochs for which a layout's author is remembered; a few kilobytes of settings.
pub(super) const COMMITS_KEPT: u64 = 64;

const MIN_NODES: &str = "autopilot.min_nodes";
const JOIN_DELAY: &str = "autopilot.join_delay";
const REMOVE_DEAD_AFTER: &str = "autopilot.remove_dead_after";
const PAUSED: &str = "autopilot.paused";

/// An entry to write with [`Settings::set`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub name: String,
    pub value: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The ring never shrinks below this many active nodes, nor below N.
    pub min_nodes: u32,
    /// How long newcomers must answer before they join, and a node must be absent before it is replaced.
    pub join_delay_ms: u64,
    /// `None` if only operators remove dead nodes.
    pub remove_dead_after_ms: Option<u64>,
}

/// An operator's instruction about one active member. It ends when that member starts to leave, and never applies to a
/// later node with the same name or index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The node is to leave the ring.
    Leave,
    /// The node is not removed, however long it is down.
    Maintenance,
}

impl Policy {
    /// The names of the policy's settings. The last one turns the autopilot on.
    pub const SETTINGS: [&str; 4] = [PAUSED, JOIN_DELAY, REMOVE_DEAD_AFTER, MIN_NODES];

    /// Reads the policy, even if it is paused. `None` if the autopilot is off.
    pub fn of(settings: &Settings) -> Option<Self> {
        let number = |name| read(settings, name).and_then(|[number]| u64::try_from(number).ok());
        Some(Self {
            min_nodes: number(MIN_NODES)?.try_into().ok()?,
            join_delay_ms: number(JOIN_DELAY).unwrap_or(JOIN_DELAY_MS_DEFAULT),
            remove_dead_after_ms: number(REMOVE_DEAD_AFTER).filter(|ms| *ms > 0),
        })
    }

    /// The policy, or [`Wait::Off`] or [`Wait::Paused`].
    pub fn in_force(settings: &Settings) -> Result<Self, Wait> {
        let policy = Self::of(settings).ok_or(Wait::Off)?;
        if read(settings, PAUSED) == Some([1]) { Err(Wait::Paused) } else { Ok(policy) }
    }

    /// The entries that set this policy; the last one turns the autopilot on. They do not end a pause.
    pub fn entries(&self) -> [Entry; 3] {
        [
            Entry::new(JOIN_DELAY, Some([self.join_delay_ms.into()])),
            Entry::new(REMOVE_DEAD_AFTER, self.remove_dead_after_ms.map(|ms| [ms.into()])),
            Entry::new(MIN_NODES, Some([self.min_nodes.into()])),
        ]
    }

    /// The entry that pauses or resumes the autopilot.
    pub fn pause(is_paused: bool) -> Entry {
        Entry::new(PAUSED, is_paused.then_some([1]))
    }
}

impl Mark {
    /// The entry that sets or clears the mark; `None` if the node is not an active member.
    pub fn entry(self, layout: &Layout, node: NodeId, is_set: bool) -> Option<Entry> {
        let index = layout.index_of(node).filter(|index| layout.is_active(*index))?;
        Some(Entry::new(&self.name(index), is_set.then_some([node.0, layout.epoch.into()])))
    }

    pub fn is_set(self, settings: &Settings, ring: &Ring, node: NodeId) -> bool {
        let Some(index) = ring.newest().index_of(node) else { return false };
        read(settings, &self.name(index)).is_some_and(|[id, epoch]| id == node.0 && !has_left_since(ring, index, epoch))
    }

    fn name(self, NodeIndex(index): NodeIndex) -> String {
        match self {
            Self::Leave => format!("autopilot.leave.{index}"),
            Self::Maintenance => format!("autopilot.maintenance.{index}"),
        }
    }
}

impl Entry {
    fn new<const COUNT: usize>(name: &str, numbers: Option<[u128; COUNT]>) -> Self {
        let value = numbers.map_or_else(|| "off".into(), |numbers| numbers.map(|number| number.to_string()).join(" "));
        Self { name: name.into(), value }
    }

    pub fn write(&self, settings: &mut Settings, wall_ms: u64, node: NodeId) {
        settings.set(&self.name, self.value.as_bytes(), wall_ms, node);
    }
}

/// The entry that names the autopilot as the author of a decided layout, whose own format has no field for that.
pub fn authorship(layout: &Layout) -> Entry {
    let name = format!("autopilot.commit.{}", layout.epoch % COMMITS_KEPT);
    Entry::new(&name, Some([u128::from_be_bytes(layout.hash())]))
}

/// Whether the autopilot is known to have committed a layout.
pub fn is_author(settings: &Settings, layout: &Layout) -> bool {
    let Entry { name, value } = authorship(layout);
    settings.get(&name) == Some(value.as_bytes())
}

/// The entries that clear served leave requests. If an operator takes such a node back, its request would otherwise
/// apply again once the ring has dropped the layout in which it was leaving.
pub(super) fn served_leaves(seen: &Observation<'_>) -> impl Iterator<Item = Entry> {
    seen.layout().members.iter().zip(0..=u16::MAX).filter_map(|(member, index)| {
        let name = Mark::Leave.name(NodeIndex(index));
        let [id, epoch] = read(seen.settings, &name)?;
        (id == member.id.0 && has_left_since(seen.ring, NodeIndex(index), epoch)).then(|| Entry::new::<0>(&name, None))
    })
}

/// The entry that charges a removal to the daily limit; `None` if it is stored already. It precedes the proposal and
/// counts even if that fails, because a proposal with an unknown outcome may be decided later.
pub(super) fn reserve_removal(seen: &Observation<'_>, node: &Member) -> Result<Option<Entry>, Wait> {
    let removals: Vec<(NodeId, u64)> = removals(seen).collect();
    let own = removals.iter().position(|(id, _)| *id == node.id);
    let others = removals.iter().filter(|(id, age_ms)| *id != node.id && *age_ms < REMOVAL_PERIOD_MS);
    if others.clone().count() >= dead_max(seen.layout()) {
        let remaining_ms = others.map(|(_, age_ms)| REMOVAL_PERIOD_MS - age_ms).min().unwrap_or(0);
        return Err(Wait::RemovalLimit { node: node.name.clone(), remaining_ms });
    }
    if own.is_some_and(|slot| removals[slot].1 <= RESERVATION_MS) {
        return Ok(None);
    }
    let expired = removals.iter().position(|(_, age_ms)| *age_ms >= REMOVAL_PERIOD_MS);
    let name = removal_name(own.or(expired).unwrap_or(removals.len()));
    Ok(Some(Entry::new(&name, Some([node.id.0, seen.wall_ms.into()]))))
}

/// Whether the autopilot has just proposed to remove this node as dead.
pub(super) fn is_removed(seen: &Observation<'_>, node: NodeId) -> bool {
    removals(seen).any(|(id, age_ms)| id == node && age_ms <= RESERVATION_MS)
}

/// The node and the age in milliseconds of each recorded removal, by slot.
fn removals(seen: &Observation<'_>) -> impl Iterator<Item = (NodeId, u64)> {
    let entries = (0..).map_while(|slot| read(seen.settings, &removal_name(slot)));
    entries.map(|[id, at_ms]| (NodeId(id), seen.wall_ms.saturating_sub(at_ms.try_into().unwrap_or(u64::MAX))))
}

fn removal_name(slot: usize) -> String {
    format!("autopilot.removal.{slot}")
}

fn has_left_since(ring: &Ring, node: NodeIndex, epoch: u128) -> bool {
    ring.layouts().any(|layout| u128::from(layout.epoch) > epoch && !layout.is_active(node))
}

/// `None` for a missing entry, for `off`, and for a value that only a later release understands.
fn read<const COUNT: usize>(settings: &Settings, name: &str) -> Option<[u128; COUNT]> {
    let words = core::str::from_utf8(settings.get(name)?).ok()?.split(' ');
    words.map(|word| word.parse().ok()).collect::<Option<Vec<u128>>>()?.try_into().ok()
}
