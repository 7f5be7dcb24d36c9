//! A node's history of the ring (paper, sections 4.8 and 4.9): the newest decided layout and its predecessors, back to
//! the oldest one whose owners may still be active for some partition.
//!
//! A node index means the same node in all of these layouts. It is reused only when no active set of owners
//! (*configuration*) refers to it any more ([`crate::layout::MemberState::Gone`]).

pub mod topology;

use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};

use crate::{
    ident::Id,
    layout::{Layout, MemberState, NodeIndex, View},
};

/// The layouts of a ring, without a gap. There is always at least one.
#[derive(Clone, Debug)]
pub struct Ring {
    layouts: BTreeMap<u64, Arc<Layout>>,
    newest: Arc<Layout>,
    /// The nodes of the newest layout that were force-removed; nearly always none.
    force_removed: Vec<NodeIndex>,
}

/// A configuration: the owners of a partition as of one epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerSet {
    /// The epoch of the layout that introduced it.
    pub epoch: u64,
    /// Its nodes in order of preference, force-removed ones included.
    pub owners: Vec<NodeIndex>,
}

/// Why a layout can't be added to the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutMismatch {
    /// It is of another cluster, or the hash of one layout's parent is not that of the other.
    OtherHistory,
    /// Layouts between the newest here and this one are missing.
    Gap {
        /// The first that is missing.
        wanted: u64,
    },
    /// It is not newer than the newest layout ([`Ring::push`]), or not older than the oldest ([`Ring::prepend`]).
    Old,
}

impl Ring {
    pub fn new(layout: Arc<Layout>) -> Self {
        let force_removed = find_force_removed(&layout);
        Self { layouts: BTreeMap::from([(layout.epoch, Arc::clone(&layout))]), newest: layout, force_removed }
    }

    pub fn newest(&self) -> &Arc<Layout> {
        &self.newest
    }

    pub fn epoch(&self) -> u64 {
        self.newest.epoch
    }

    pub fn layout(&self, epoch: u64) -> Option<&Arc<Layout>> {
        self.layouts.get(&epoch)
    }

    /// All layouts, the oldest first.
    pub fn layouts(&self) -> impl DoubleEndedIterator<Item = &Arc<Layout>> {
        self.layouts.values()
    }

    pub fn push(&mut self, layout: Arc<Layout>) -> Result<(), LayoutMismatch> {
        let newest = &self.newest;
        if layout.cluster != newest.cluster || layout.generation != newest.generation {
            return Err(LayoutMismatch::OtherHistory);
        }
        if layout.epoch <= newest.epoch {
            return Err(LayoutMismatch::Old);
        }
        if layout.epoch > newest.epoch + 1 {
            return Err(LayoutMismatch::Gap { wanted: newest.epoch + 1 });
        }
        if layout.parent_hash != newest.hash() {
            return Err(LayoutMismatch::OtherHistory);
        }
        self.force_removed = find_force_removed(&layout);
        self.newest = Arc::clone(&layout);
        self.layouts.insert(layout.epoch, layout);
        Ok(())
    }

    /// Adds the layout before the oldest one, for a node that joined later and has to know earlier configurations.
    pub fn prepend(&mut self, layout: Arc<Layout>) -> Result<(), LayoutMismatch> {
        let Some((&oldest, first)) = self.layouts.first_key_value() else { return Err(LayoutMismatch::OtherHistory) };
        if layout.epoch >= oldest {
            return Err(LayoutMismatch::Old);
        }
        if layout.epoch + 1 < oldest {
            return Err(LayoutMismatch::Gap { wanted: oldest - 1 });
        }
        if layout.cluster != first.cluster || layout.hash() != first.parent_hash {
            return Err(LayoutMismatch::OtherHistory);
        }
        self.layouts.insert(layout.epoch, layout);
        Ok(())
    }

    /// The oldest epoch that must be known to find every configuration that may be active. For a stable partition the
    /// newest layout is enough, however long ago it got its owners.
    pub fn oldest_wanted(&self) -> u64 {
        let moving = self.newest.spans.runs().iter().filter(|run| !run.span.is_stable());
        moving.map(|run| run.span.oldest).min().unwrap_or(self.newest.epoch)
    }

    /// Forgets layouts older than an epoch; never the newest.
    pub fn forget_before(&mut self, epoch: u64) {
        self.layouts = self.layouts.split_off(&epoch.min(self.newest.epoch));
    }

    /// The configurations that a view calls active for an id, the oldest first. `None` when a layout that is needed for
    /// this is missing: it must be fetched.
    pub fn configurations(&self, id: &Id, view: &View) -> Option<Vec<OwnerSet>> {
        let set = |named: ActiveConfiguration<'_>| OwnerSet { epoch: named.epoch, owners: named.owners().collect() };
        let mut found: Vec<OwnerSet> =
            self.active(id, view).map(|named| named.map(set)).collect::<Result<_, LookupError>>().ok()?;
        found.reverse();
        Some(found)
    }

    /// The same one by one and the newest first, without allocating a list. It ends after the first error.
    pub fn active<'r>(&'r self, id: &'r Id, view: &View) -> ConfigurationIter<'r> {
        ConfigurationIter { ring: self, id, lo: view.lo, next: Next::Newest(view.hi) }
    }

    /// Whether a node was force-removed: no quorum waits for it.
    pub fn is_force_removed(&self, node: NodeIndex) -> bool {
        self.force_removed.contains(&node)
    }
}

fn find_force_removed(layout: &Layout) -> Vec<NodeIndex> {
    let members = layout.members.iter().zip((0..).map(NodeIndex));
    members.filter(|(member, _)| member.state == MemberState::Lost).map(|(_, node)| node).collect()
}

/// A configuration: its name, and a layout under which the partition has exactly these owners. It keeps its name until
/// they change.
#[derive(Clone, Copy, Debug)]
pub struct ActiveConfiguration<'r> {
    /// The epoch of the layout that introduced it.
    pub epoch: u64,
    /// A layout under which it is the partition's configuration.
    pub layout: &'r Layout,
    /// The partition's number under that layout.
    pub partition: u32,
}

impl<'r> ActiveConfiguration<'r> {
    /// Its nodes in order of preference.
    pub fn owners(&self) -> impl DoubleEndedIterator<Item = NodeIndex> + Clone + use<'r> {
        self.layout.owners(self.partition)
    }
}

/// Why the configurations of a view can't be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupError {
    /// A layout is missing on this node.
    MissingLayout { epoch: u64 },
    /// The layouts are known, and the partition never had configurations of these epochs.
    UnknownConfiguration,
}

/// The active configurations of a view; see [`Ring::active`].
#[derive(Clone, Debug)]
pub struct ConfigurationIter<'r> {
    ring: &'r Ring,
    id: &'r Id,
    lo: u64,
    next: Next,
}

#[derive(Clone, Copy, Debug)]
enum Next {
    Newest(u64),
    Before(u64),
    Nothing,
}

impl<'r> Iterator for ConfigurationIter<'r> {
    type Item = Result<ActiveConfiguration<'r>, LookupError>;

    fn next(&mut self) -> Option<Self::Item> {
        let found = match self.next {
            Next::Newest(epoch) => self.newest(epoch),
            Next::Before(epoch) => self.before(epoch),
            Next::Nothing => return None,
        };
        self.next = match found {
            Ok(ActiveConfiguration { epoch, .. }) if epoch > self.lo => Next::Before(epoch),
            Ok(_) | Err(_) => Next::Nothing,
        };
        Some(found)
    }
}

impl<'r> ConfigurationIter<'r> {
    /// The configuration of this epoch: from the newest layout if it is still the newest configuration, else from the
    /// layout that introduced it.
    fn newest(&self, epoch: u64) -> Result<ActiveConfiguration<'r>, LookupError> {
        let newest = self.named(&self.ring.newest);
        if newest.epoch == epoch {
            return Ok(newest);
        }
        let layout = self.ring.layouts.get(&epoch).ok_or(LookupError::MissingLayout { epoch })?;
        // A view takes its epochs from spans, so this very layout must have introduced the configuration.
        Some(self.named(layout)).filter(|named| named.epoch == epoch).ok_or(LookupError::UnknownConfiguration)
    }

    fn before(&self, epoch: u64) -> Result<ActiveConfiguration<'r>, LookupError> {
        let epoch = epoch.checked_sub(1).ok_or(LookupError::UnknownConfiguration)?;
        let layout = self.ring.layouts.get(&epoch).ok_or(LookupError::MissingLayout { epoch })?;
        Some(self.named(layout)).filter(|named| named.epoch >= self.lo).ok_or(LookupError::UnknownConfiguration)
    }

    fn named(&self, layout: &'r Layout) -> ActiveConfiguration<'r> {
        let partition = layout.partition(self.id);
        ActiveConfiguration { epoch: layout.spans.of(partition).since, layout, partition }
    }
}
