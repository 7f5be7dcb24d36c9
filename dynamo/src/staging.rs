//! Staged changes: ring changes that operators have requested for the next layout (paper, section 4.8.1). Any node
//! accepts them and passes them on, so it does not matter which node an operator talks to.
//!
//! [`StagedChanges`] is a last-writer-wins map from the subject of a change to its latest entry, ordered by timestamps.
//! Joining two maps is commutative, associative and idempotent, so nodes can exchange them in any order and still
//! converge. Staging has no effect by itself: [`crate::planner`] turns the changes into a layout, which applies only
//! once the Paxos acceptors have decided it. A change that the layout already includes stays in the map, but
//! [`StagedChanges::pending`] leaves it out.

mod codec;
mod error;
#[cfg(test)]
mod tests;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

pub use codec::StagedDecodeError;
pub use error::StagingError;

use crate::{
    hlc,
    ident::NodeId,
    layout::{BucketProperties, Layout, Member, MemberState},
};

/// The maximum number of entries, including completed and undone ones: enough to grow the largest cluster by a tenth,
/// with as many changes of other kinds. When two maps together have more, the oldest are dropped.
pub const STAGED_CHANGES_MAX: usize = 4096;

/// A ring change that an operator has requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node joins, or a leaving node is reinstated. For a node that replaces another, an empty zone and weight 0 mean
    /// that it inherits those of the replaced node.
    Join(Member),
    /// The node is decommissioned: it hands over its partitions, and then leaves.
    Leave(NodeId),
    /// The joining node `new` takes over the partitions of the leaving node `old`. No other partitions move.
    Replace {
        old: NodeId,
        /// The node that joins; its [`Change::Join`] is staged too.
        new: NodeId,
    },
    /// The node is force-removed: no quorum waits for its copies any more. The variant keeps its released name, as in
    /// the schema, because Rust has no aliases for variants.
    Lost(NodeId),
    /// Changes the node's weight, which is its share of the data relative to the others.
    Reweight {
        node: NodeId,
        /// Its weight, at least 1.
        weight: u32,
    },
    /// Changes the node's zone.
    Zone { node: NodeId, zone: String },
    /// Changes the node's addresses.
    Addresses {
        node: NodeId,
        /// `host:port`, most preferred first.
        addresses: Vec<String>,
    },
    /// Sets a bucket's properties, which apply unless a request overrides them.
    Bucket { name: String, properties: BucketProperties },
    /// N: the number of replicas of each partition.
    Replicas(u8),
    /// The number of partitions becomes 2^bits.
    PartitionBits(u8),
    /// Cancels what was staged about this subject.
    Undo(Subject),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    Node(NodeId),
    Bucket(String),
    Replicas,
    PartitionBits,
}

/// When an entry was made; the later one wins. Clocks need not be right, because a node's next timestamp is above all
/// that it has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp {
    /// A hybrid logical clock ([`crate::hlc`]).
    pub clock: u64,
    /// The node that accepted the change; breaks ties.
    pub node: NodeId,
}

/// What an entry is about. The derived order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    /// Whether the node is to be a member.
    Membership(NodeId),
    /// Which node it replaces.
    Replaces(NodeId),
    /// Whether it is force-removed.
    Loss(NodeId),
    Weight(NodeId),
    Zone(NodeId),
    Addresses(NodeId),
    Bucket(String),
    Replicas,
    PartitionBits,
}

impl Key {
    /// `None` for an undo, which is stored as the absence of a change.
    fn of(change: &Change) -> Option<Self> {
        Some(match change {
            Change::Join(Member { id: node, .. }) | Change::Leave(node) => Self::Membership(*node),
            Change::Replace { new, .. } => Self::Replaces(*new),
            Change::Lost(node) => Self::Loss(*node),
            Change::Reweight { node, .. } => Self::Weight(*node),
            Change::Zone { node, .. } => Self::Zone(*node),
            Change::Addresses { node, .. } => Self::Addresses(*node),
            Change::Bucket { name, .. } => Self::Bucket(name.clone()),
            Change::Replicas(_) => Self::Replicas,
            Change::PartitionBits(_) => Self::PartitionBits,
            Change::Undo(_) => return None,
        })
    }
}

/// The latest entry about something.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StagedEntry {
    timestamp: Timestamp,
    /// `None`: it stays as the layout has it.
    change: Option<Change>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StagedChanges {
    entries: BTreeMap<Key, StagedEntry>,
    /// Entries up to this timestamp are dropped, here and on every node that joins this map.
    cleared: Option<Timestamp>,
}

impl StagedChanges {
    /// A timestamp above all in the map, for a change that a node accepts at this time.
    pub fn next_timestamp(&self, wall_ms: u64, node: NodeId) -> Timestamp {
        let highest = self.entries.values().map(|entry| entry.timestamp).chain(self.cleared).max();
        let above = highest.map_or(0, |timestamp| timestamp.clock.saturating_add(1));
        Timestamp { clock: hlc::clock_of(wall_ms).max(above), node }
    }

    /// Stages a change. Each gets its own timestamp, in the order in which they were requested.
    ///
    /// Only a change that is invalid for any layout is refused here. [`crate::planner::plan_change`] reports those that
    /// do not fit the current one.
    pub fn stage(&mut self, change: Change, timestamp: Timestamp) -> Result<(), StagingError> {
        change.check()?;
        match &change {
            Change::Undo(subject) => self.undo(subject, timestamp),
            Change::Replace { old, .. } | Change::Lost(old) => {
                self.put(Key::Membership(*old), timestamp, Some(Change::Leave(*old)))
            }
            _ => {}
        }
        if let Some(key) = Key::of(&change) {
            self.put(key, timestamp, Some(change));
        }
        self.drop_oldest();
        Ok(())
    }

    /// Joins the changes of another node. Returns whether anything was new.
    pub fn join(&mut self, other: &Self) -> bool {
        let before = self.clone();
        for (key, entry) in &other.entries {
            self.put(key.clone(), entry.timestamp, entry.change.clone());
        }
        if let Some(cleared) = other.cleared {
            self.clear(cleared);
        }
        self.drop_oldest();
        *self != before
    }

    /// Drops everything that was staged up to a timestamp.
    pub fn clear(&mut self, timestamp: Timestamp) {
        self.cleared = self.cleared.max(Some(timestamp));
        let cleared = self.cleared;
        self.entries.retain(|_, entry| Some(entry.timestamp) > cleared);
    }

    /// When the map is half full, drops the oldest changes as far as the layout has them. Called before a change is
    /// staged; a change that another node took meanwhile and has not sent yet may be dropped with them.
    pub fn forget_completed(&mut self, layout: &Layout) {
        if self.entries.len() < STAGED_CHANGES_MAX / 2 {
            return;
        }
        let oldest_pending = self.pending_entries(layout).iter().map(|entry| entry.timestamp).min();
        let is_done = |timestamp: &Timestamp| oldest_pending.is_none_or(|oldest| *timestamp < oldest);
        if let Some(last) = self.entries.values().map(|entry| entry.timestamp).filter(is_done).max() {
            self.clear(last);
        }
    }

    /// The addresses that were last staged for a node, whether the layout has them already or not.
    pub fn addresses(&self, node: NodeId) -> Option<&[String]> {
        match self.entries.get(&Key::Addresses(node)).map(|entry| &entry.change) {
            Some(Some(Change::Addresses { addresses, .. })) => Some(addresses),
            Some(_) | None => None,
        }
    }

    /// Whether a pending join, replacement or address was staged on the node that it is about.
    pub fn is_staged_by_its_node(&self, change: &Change) -> bool {
        let (key, node) = match *change {
            Change::Join(Member { id, .. }) => (Key::Membership(id), id),
            Change::Replace { new, .. } => (Key::Replaces(new), new),
            Change::Addresses { node, .. } => (Key::Addresses(node), node),
            _ => return false,
        };
        self.entries.get(&key).is_some_and(|entry| entry.timestamp.node == node)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn undo(&mut self, subject: &Subject, timestamp: Timestamp) {
        match subject {
            Subject::Node(node) => self.undo_node(*node, timestamp),
            Subject::Bucket(name) => self.put(Key::Bucket(name.clone()), timestamp, None),
            Subject::Replicas => self.put(Key::Replicas, timestamp, None),
            Subject::PartitionBits => self.put(Key::PartitionBits, timestamp, None),
        }
    }

    fn undo_node(&mut self, node: NodeId, timestamp: Timestamp) {
        // Without the replacement, the node that was to be replaced stays.
        if let Some(StagedEntry { timestamp: replaced_at, change: Some(Change::Replace { old, .. }) }) =
            self.entries.get(&Key::Replaces(node))
        {
            let (replaced_at, old) = (*replaced_at, *old);
            if self.entries.get(&Key::Membership(old)).is_some_and(|entry| entry.timestamp == replaced_at) {
                self.put(Key::Membership(old), timestamp, None);
            }
        }
        for key in [Key::Membership, Key::Replaces, Key::Loss, Key::Weight, Key::Zone, Key::Addresses] {
            self.put(key(node), timestamp, None);
        }
    }

    /// The later entry wins. Two with the same timestamp, which only a faulty node makes, are ordered by their content.
    fn put(&mut self, key: Key, timestamp: Timestamp, change: Option<Change>) {
        if Some(timestamp) <= self.cleared {
            return;
        }
        let entry = StagedEntry { timestamp, change };
        let counts = self.entries.get(&key).is_none_or(|known| {
            (known.timestamp, codec::change_bytes(known.change.as_ref()))
                < (entry.timestamp, codec::change_bytes(entry.change.as_ref()))
        });
        if counts {
            self.entries.insert(key, entry);
        }
    }

    /// Keeps the latest [`STAGED_CHANGES_MAX`]. A join only pushes older entries out, so the order of joins does not
    /// matter.
    fn drop_oldest(&mut self) {
        if self.entries.len() <= STAGED_CHANGES_MAX {
            return;
        }
        let mut order: Vec<(Timestamp, &Key)> =
            self.entries.iter().map(|(key, entry)| (entry.timestamp, key)).collect();
        order.sort_unstable();
        let excess: Vec<Key> = order[..order.len() - STAGED_CHANGES_MAX].iter().map(|&(_, key)| key.clone()).collect();
        for key in excess {
            self.entries.remove(&key);
        }
    }
}

/// The changes that take a ring from `after` back to what `before` was, as far as that is possible: an abort is an
/// ordinary change, staged and decided like every other. While partitions still move, the planner takes them back to
/// the very owners they come from.
///
/// Four things stay: more partitions, because they are never joined; addresses, which say where nodes are; that a node
/// was force-removed; and that a node has left and is gone.
pub fn changes_to_revert(before: &Layout, after: &Layout) -> Vec<Change> {
    let mut changes = Vec::new();
    for member in active(before) {
        if let Some(now) = after.members.iter().find(|now| now.id == member.id) {
            stay(member, now, &mut changes);
        }
    }
    let stayed: BTreeSet<NodeId> = active(before).map(|member| member.id).collect();
    changes.extend(active(after).map(|member| member.id).filter(|id| !stayed.contains(id)).map(Change::Leave));
    if before.replicas != after.replicas {
        changes.push(Change::Replicas(before.replicas));
    }
    let names: BTreeSet<_> = before.buckets.keys().chain(after.buckets.keys()).collect();
    let changed = names.into_iter().filter(|name| before.bucket(name) != after.bucket(name));
    changes.extend(changed.map(|name| Change::Bucket { name: name.clone(), properties: before.bucket(name) }));
    changes
}

/// The changes that give a member the state, weight and zone that it had while it was active.
fn stay(member: &Member, now: &Member, changes: &mut Vec<Change>) {
    let node = member.id;
    match now.state {
        MemberState::Leaving => {
            changes.push(Change::Join(Member { addresses: now.addresses.clone(), ..member.clone() }))
        }
        MemberState::Active => {
            if now.weight != member.weight {
                changes.push(Change::Reweight { node, weight: member.weight });
            }
            if now.zone != member.zone {
                changes.push(Change::Zone { node, zone: member.zone.clone() });
            }
        }
        MemberState::Lost | MemberState::Gone => {}
    }
}

pub(crate) fn active(layout: &Layout) -> impl Iterator<Item = &Member> {
    layout.members.iter().filter(|member| member.state == MemberState::Active)
}

/// The members of a layout by identity.
type Present<'a> = BTreeMap<NodeId, &'a Member>;

impl StagedChanges {
    /// The changes that the layout does not have yet, in the order in which they were staged.
    pub fn pending(&self, layout: &Layout) -> Vec<Change> {
        let mut entries = self.pending_entries(layout);
        entries.sort_by_key(|entry| entry.timestamp);
        // The departure of a node that is replaced or force-removed is part of that change, and not listed by itself.
        let implied: BTreeSet<(Timestamp, NodeId)> = entries
            .iter()
            .filter_map(|entry| match entry.change {
                Some(Change::Replace { old, .. } | Change::Lost(old)) => Some((entry.timestamp, old)),
                Some(_) | None => None,
            })
            .collect();
        let is_implied = |entry: &StagedEntry| match entry.change {
            Some(Change::Leave(node)) => implied.contains(&(entry.timestamp, node)),
            Some(_) | None => false,
        };
        entries.into_iter().filter(|entry| !is_implied(entry)).filter_map(|entry| entry.change.clone()).collect()
    }

    fn pending_entries(&self, layout: &Layout) -> Vec<&StagedEntry> {
        let present: Present<'_> = layout.members.iter().map(|member| (member.id, member)).collect();
        let is_pending = |entry: &&StagedEntry| {
            entry.change.as_ref().is_some_and(|change| !self.is_done(change, entry.timestamp, layout, &present))
        };
        self.entries.values().filter(is_pending).collect()
    }

    /// Whether a change would change nothing, or is about a node that is no member.
    fn is_done(&self, change: &Change, timestamp: Timestamp, layout: &Layout, present: &Present<'_>) -> bool {
        let state = |node: &NodeId| present.get(node).map(|member| member.state);
        match change {
            Change::Join(member) => state(&member.id) == Some(MemberState::Active),
            Change::Leave(node) => state(node) != Some(MemberState::Active),
            // Once the new node is a member it replaces no other any more, whatever becomes of it.
            Change::Replace { new, .. } => state(new).is_some() || self.was_dismissed(*new, timestamp),
            Change::Lost(node) => matches!(state(node), None | Some(MemberState::Lost | MemberState::Gone)),
            Change::Reweight { node, weight } => {
                self.is_idle(*node, timestamp, present, |member| member.weight == *weight)
            }
            Change::Zone { node, zone } => self.is_idle(*node, timestamp, present, |member| member.zone == *zone),
            Change::Addresses { node, addresses } => {
                self.is_idle(*node, timestamp, present, |member| member.addresses == *addresses)
            }
            Change::Bucket { name, properties } => layout.bucket(name) == *properties,
            Change::Replicas(replicas) => layout.replicas == *replicas,
            // Partitions are never joined, and the planner may have made more of them meanwhile.
            Change::PartitionBits(bits) => *bits <= layout.partition_bits,
            Change::Undo(_) => true,
        }
    }

    /// Whether an entry about a property of a node has no effect: the node has the property, or is no member and does
    /// not join, or the entry is older than the one by which it joins, which has all its properties.
    fn is_idle(
        &self,
        node: NodeId,
        timestamp: Timestamp,
        present: &Present<'_>,
        has: impl Fn(&Member) -> bool,
    ) -> bool {
        let member = present.get(&node).filter(|member| member.state != MemberState::Gone);
        match self.entries.get(&Key::Membership(node)) {
            Some(StagedEntry { timestamp: joined_at, change: Some(Change::Join(joining)) }) => {
                let is_active = member.filter(|member| member.state == MemberState::Active);
                timestamp < *joined_at || is_active.map_or_else(|| has(joining), |member| has(member))
            }
            Some(_) | None => member.is_none_or(|member| has(member)),
        }
    }

    /// Whether a later entry made the node leave before it had joined.
    fn was_dismissed(&self, node: NodeId, timestamp: Timestamp) -> bool {
        let entry = self.entries.get(&Key::Membership(node));
        entry.is_some_and(|entry| entry.timestamp > timestamp && matches!(entry.change, Some(Change::Leave(_))))
    }
}
