//! Layout deltas: the difference between a layout and an earlier one, which is all that a client or node with the
//! earlier one needs to receive. A ring change affects few partitions, so the delta stays small however large the
//! layout is.
//!
//! A delta is validated like a layout: the result of [`Delta::apply`] must have the hash that the delta names, and pass
//! [`Layout::check`]. There is no delta between layouts that differ in their cluster, generation, number of partitions
//! or replication factor.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use super::{
    BucketProperties, Layout, Member, NodeIndex,
    check::LayoutError,
    codec::SLOT_BYTES,
    spans::{Span, Spans},
};

/// The approximate size of the fields that every delta and layout has: epochs, hashes and counts.
const HEAD_BYTES: usize = 128;

/// The approximate size of a member, without its strings.
const MEMBER_BYTES: usize = 64;

const PARTITION_BYTES: usize = 4;

/// The size of one entry in the run-length encoded [`Spans`]: its first partition, and an index into the table of
/// distinct values.
const RUN_BYTES: usize = 6;

/// The difference of two layouts of one cluster that have the same number of partitions and replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    /// The epoch of the earlier layout.
    pub from_epoch: u64,
    /// [`Layout::hash`] of the earlier layout.
    pub from_hash: [u8; 16],
    /// The epoch of the later layout.
    pub epoch: u64,
    /// [`Layout::hash`] of the later layout.
    pub hash: [u8; 16],
    pub parent_hash: [u8; 16],
    pub member_count: usize,
    /// Members that are new or changed.
    pub members: Vec<(NodeIndex, Member)>,
    pub acceptors: Vec<NodeIndex>,
    /// All buckets of the later layout, if any of them changed.
    pub buckets: Option<BTreeMap<String, BucketProperties>>,
    /// Partitions whose slots differ, in ascending order.
    pub partitions: Vec<u32>,
    /// Their slots, N for each.
    pub slots: Vec<u16>,
    pub spans: Spans,
}

/// The start of every [`DeltaError`] message.
const NOT_APPLIED: &str = "cannot apply the layout delta; fetch the full layout";

/// A delta could not be applied. Nothing was changed; fetch the layout itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeltaError {
    #[error("{NOT_APPLIED}: it applies to a different layout, at epoch {epoch}")]
    From { epoch: u64 },
    /// The delta names a member or partition that does not exist, or does not have N slots for each partition.
    #[error("{NOT_APPLIED}: it refers to members or partitions that do not exist")]
    Place,
    /// The result failed validation.
    #[error("{NOT_APPLIED}: {0}")]
    Layout(LayoutError),
    #[error("{NOT_APPLIED}: the result does not match the expected layout")]
    Hash,
}

impl Delta {
    /// The delta from `old` to `new`; `None` if a delta can't express their difference.
    pub fn between(old: &Layout, new: &Layout) -> Option<Self> {
        let alike = (old.cluster, old.generation, old.partition_bits, old.replicas)
            == (new.cluster, new.generation, new.partition_bits, new.replicas);
        if !alike || old.slots.len() != new.slots.len() {
            return None;
        }
        let replicas = usize::from(new.replicas.max(1));
        let (mut partitions, mut slots) = (Vec::new(), Vec::new());
        let rows = old.slots.chunks(replicas).zip(new.slots.chunks(replicas));
        for (partition, (_, row)) in (0..).zip(rows).filter(|(_, (before, after))| before != after) {
            partitions.push(partition);
            slots.extend_from_slice(row);
        }
        let indices = (0..=u16::MAX).map(NodeIndex);
        let changed = indices.zip(&new.members).filter(|(at, member)| old.member(*at) != Some(member));
        Some(Self {
            from_epoch: old.epoch,
            from_hash: old.hash(),
            epoch: new.epoch,
            hash: new.hash(),
            parent_hash: new.parent_hash,
            member_count: new.members.len(),
            members: changed.map(|(at, member)| (at, member.clone())).collect(),
            acceptors: new.electors.clone(),
            buckets: (old.buckets != new.buckets).then(|| new.buckets.clone()),
            partitions,
            slots,
            spans: new.spans.clone(),
        })
    }

    /// The later layout, made of the earlier one and verified.
    pub fn apply(&self, old: &Layout) -> Result<Layout, DeltaError> {
        if old.epoch != self.from_epoch || old.hash() != self.from_hash {
            return Err(DeltaError::From { epoch: self.from_epoch });
        }
        let replicas = usize::from(old.replicas);
        if self.slots.len() != self.partitions.len() * replicas {
            return Err(DeltaError::Place);
        }
        let mut slots = old.slots.clone();
        for (partition, row) in self.partitions.iter().zip(self.slots.chunks(replicas.max(1))) {
            let first = *partition as usize * replicas;
            slots.get_mut(first..first + replicas).ok_or(DeltaError::Place)?.copy_from_slice(row);
        }
        let layout = Layout {
            cluster: old.cluster,
            generation: old.generation,
            epoch: self.epoch,
            parent_hash: self.parent_hash,
            electors: self.acceptors.clone(),
            members: self.apply_members(&old.members)?,
            partition_bits: old.partition_bits,
            replicas: old.replicas,
            slots,
            buckets: self.buckets.clone().unwrap_or_else(|| old.buckets.clone()),
            spans: self.spans.clone(),
        };
        layout.check().map_err(DeltaError::Layout)?;
        if layout.hash() == self.hash { Ok(layout) } else { Err(DeltaError::Hash) }
    }

    /// About how many bytes it has on the wire.
    pub fn bytes(&self) -> usize {
        let buckets = self.buckets.as_ref().map_or(0, bucket_bytes);
        let slots = self.partitions.len() * PARTITION_BYTES + self.slots.len() * SLOT_BYTES;
        HEAD_BYTES
            + self.members.iter().map(|(_, member)| member_bytes(member)).sum::<usize>()
            + buckets
            + slots
            + self.spans.runs().len() * RUN_BYTES
    }

    /// Whether it is worth sending: the whole layout is at least four times as large.
    pub fn is_worth_it(&self, new: &Layout) -> bool {
        self.bytes() * 4 <= layout_bytes(new)
    }

    fn apply_members(&self, old: &[Member]) -> Result<Vec<Member>, DeltaError> {
        // Members are added and removed at the end only, and each new one must be listed: the count alone allocates
        // nothing.
        if self.member_count > old.len() + self.members.len() {
            return Err(DeltaError::Place);
        }
        let mut members = old[..self.member_count.min(old.len())].to_vec();
        for (at, member) in &self.members {
            let at = usize::from(at.0);
            if at == members.len() {
                members.push(member.clone());
            } else {
                members.get_mut(at).ok_or(DeltaError::Place)?.clone_from(member);
            }
        }
        if members.len() == self.member_count { Ok(members) } else { Err(DeltaError::Place) }
    }
}

/// The kinds of spans that occur, and for each run which of them it is: many runs share few kinds.
pub fn span_kinds(spans: &Spans) -> (Vec<Span>, Vec<(u32, usize)>) {
    let mut numbers = BTreeMap::new();
    let mut kinds = Vec::new();
    let runs = spans.runs().iter().map(|run| {
        let number = *numbers.entry(run.span).or_insert_with(|| {
            kinds.push(run.span);
            kinds.len() - 1
        });
        (run.first, number)
    });
    let runs = runs.collect();
    (kinds, runs)
}

/// About how many bytes a whole layout has on the wire.
pub fn layout_bytes(layout: &Layout) -> usize {
    HEAD_BYTES
        + layout.members.iter().map(member_bytes).sum::<usize>()
        + bucket_bytes(&layout.buckets)
        + layout.slots.len() * SLOT_BYTES
        + layout.spans.runs().len() * RUN_BYTES
}

fn member_bytes(member: &Member) -> usize {
    let addresses: usize = member.addresses.iter().map(String::len).sum();
    MEMBER_BYTES + member.name.len() + member.zone.len() + addresses
}

fn bucket_bytes(buckets: &BTreeMap<String, BucketProperties>) -> usize {
    buckets.keys().map(|name| name.len() + PARTITION_BYTES).sum()
}
