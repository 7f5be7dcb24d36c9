//! A randomized model test of one replica in a changing ring. Layouts take partitions away, give them back and split
//! them. Requests assume outdated or newer owners, partitions are deleted in batches, transactions abort and the
//! process restarts. A reference model of plain lists tracks each partition's successive sets of owners, which of them
//! include this node, and what is on disk.

// Each test program uses its own part of this.
#![allow(dead_code)]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    layout::{
        Layout, NodeIndex, SLOT_EMPTY, View,
        spans::{Span, Spans},
    },
    operation::Address,
    record,
    replica::{
        Adoption, MergeKind, MoveOperation, PartitionRow, ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation,
        answer_read,
    },
    ring::Ring,
    version::{Actor, Content, Dot},
};
use proptest::prelude::{Just, Strategy, any, prop_oneof};

use super::node::{Node, address, merge, mint, put, put_beside, value, write};

const ME: NodeIndex = NodeIndex(0);

/// The outcomes of a run, so that a test can check its coverage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) splits: u64,
    pub(crate) moved: u64,
    pub(crate) returned: u64,
    pub(crate) stale: u64,
    pub(crate) adopted_by_writes: u64,
    pub(crate) acknowledged: u64,
    pub(crate) aborted: u64,
    pub(crate) dropped: u64,
}

pub(crate) struct World {
    node: Node,
    /// Another node, whose versions are merged.
    source: Node,
    ring: Ring,
    nonce: u64,
    texts: u64,
    dots: BTreeSet<Dot>,
    /// Actors that must not mint any more versions, because some of their records were dropped.
    retired: BTreeSet<Actor>,
    pub(crate) seen: Seen,
}

type Judged = Result<(), String>;

impl World {
    /// Runs the steps, and adds their outcomes to `seen`. Fails with a description of any violation.
    pub(crate) fn run(steps: &[Step], seen: Seen) -> Result<Seen, String> {
        let mut world = Self { seen, ..Self::new() };
        for (number, step) in steps.iter().enumerate() {
            let before: BTreeMap<(u8, u32), PartitionRow> = world.rows();
            world
                .step(step)
                .and_then(|()| world.check(&before))
                .map_err(|why| format!("step {number}, {step:?}: {why}"))?;
        }
        Ok(world.seen)
    }

    fn new() -> Self {
        let layout = Arc::new(first());
        let mut node = Node::new(1);
        node.disk = super::node::Disk::default();
        let (dots, retired) = (BTreeSet::new(), BTreeSet::new());
        let ring = Ring::new(layout);
        let (source, seen) = (Node::new(2), Seen::default());
        let mut world = Self { node, source, ring, nonce: 2, texts: 0, dots, retired, seen };
        world.adopt(false);
        world
    }

    fn step(&mut self, step: &Step) -> Judged {
        match *step {
            Step::Layout { seed, kept, settled, doubles, is_aborted } => {
                let push = |ring: &mut Ring, seed, doubles| {
                    let layout = next_layout(ring.newest(), seed, kept, settled, doubles);
                    ring.push(Arc::new(layout)).map_err(|misfit| format!("{misfit:?}"))
                };
                push(&mut self.ring, seed, doubles)?;
                if is_aborted {
                    // Before it is tried again the ring may change once more.
                    self.adopt(true);
                    push(&mut self.ring, seed.rotate_left(7), false)?;
                }
                self.adopt(false);
                Ok(())
            }
            Step::Write { key, choice, kind, is_aborted } => self.write(key, choice, kind, is_aborted),
            Step::Read { key, choice } => self.read(key, choice),
            Step::Adopt { key, choice } => self.take(MoveOperation::Adopt { view: self.view(key, choice) }, false),
            Step::Fill { key, choice } => {
                let view = self.view(key, choice);
                self.take(MoveOperation::Fill { view, epoch: view.hi }, false)
            }
            Step::Copied { key, choice } => {
                let below = u64::from(choice.lo) << 56;
                self.take(MoveOperation::Copied { view: self.view(key, choice), below }, false)
            }
            Step::Drop { key, choice, records_max, is_aborted } => {
                let (view, records_max) = (self.view(key, choice), u32::from(records_max));
                self.take(MoveOperation::Drop { view, records_max }, is_aborted)
            }
            Step::Leave { key } => self.leave(key),
            Step::Restart => {
                self.restart();
                Ok(())
            }
        }
    }

    fn restart(&mut self) {
        self.nonce += 1;
        self.node.restart(self.nonce);
        self.retired.extend(self.dots.iter().map(|dot| dot.actor));
    }

    fn adopt(&mut self, is_aborted: bool) {
        let (rows, ring) = (self.rows(), self.ring.clone());
        let (bits, partitions) = (ring.newest().partition_bits, ring.newest().partitions());
        // Checks every partition, to detect one that is due but was not reported as such.
        let everything: Vec<(u8, u32)> = rows
            .keys()
            .copied()
            .filter(|(of, _)| *of < bits)
            .chain((0..partitions).map(|prefix| (bits, prefix)))
            .collect();
        let adoption = Adoption::new(ring, ME);
        let due = adoption.due(&rows.values().copied().collect::<Vec<_>>());
        let mut transaction = self.node.disk.begin();
        let mut batch = self.node.replica.begin();
        let Ok(is_whole) = batch.adopt(&mut transaction, &adoption, &everything);
        assert!(is_whole, "nothing is lost in these tests");
        if is_aborted {
            self.seen.aborted += 1;
            return;
        }
        let Ok(staged) = batch.stage(&mut transaction);
        let changes = transaction.finish();
        self.node.disk.apply(&changes);
        staged.committed();
        let after = self.rows();
        assert_eq!(!due.is_empty(), rows != after, "what is due was told wrongly");
        let has_changed = |partition: &(u8, u32)| rows.get(partition) != after.get(partition);
        let partitions: BTreeSet<(u8, u32)> = rows.keys().chain(after.keys()).copied().collect();
        let changed: Vec<&(u8, u32)> = partitions.iter().filter(|partition| has_changed(partition)).collect();
        assert!(
            changed.iter().all(|partition| due.contains(partition)),
            "{changed:?} have changed, and {due:?} were due"
        );
        let splits = rows.keys().filter(|partition| !after.contains_key(partition)).count() as u64;
        self.seen.splits += splits;
        if splits > 0 {
            self.retired.extend(self.dots.iter().map(|dot| dot.actor));
        }
        for (partition, row) in &after {
            if rows.get(partition).is_some_and(|before| before.is_moved) && !row.is_moved {
                self.seen.returned += 1;
            }
        }
    }

    fn rows(&self) -> BTreeMap<(u8, u32), PartitionRow> {
        self.node.disk.decoded_rows().into_iter().map(|row| ((row.view.bits, row.view.prefix), row)).collect()
    }

    /// A view that a sender may have of a key's partition.
    fn view(&self, key: u8, choice: ViewChoice) -> View {
        let store_key = key_of(key).store_key;
        let bits = self.ring.newest().partition_bits.saturating_add_signed(choice.bits);
        let own = self.node.row_of(&store_key).filter(|_| choice.is_own);
        let (lo, hi) = own.map_or_else(
            || {
                let names = self.names(&store_key);
                let [one, other] = [choice.lo, choice.hi].map(|at| names[usize::from(at) % names.len()]);
                (one.min(other), one.max(other))
            },
            |row| (row.view.lo, row.view.hi),
        );
        View { prefix: store_key.id().prefix(bits), bits, lo, hi }
    }

    /// The names of all configurations that a key's partition ever had.
    fn names(&self, store_key: &StoreKey) -> Vec<u64> {
        let since = |layout: &Arc<Layout>| layout.spans.of(layout.partition(&store_key.id())).since;
        let names: BTreeSet<u64> = self.ring.layouts().map(since).collect();
        names.into_iter().collect()
    }

    /// The newest configuration of a key's partition that this node is in, found the long way; 0 for none.
    fn newest_owned(&self, store_key: &StoreKey) -> u64 {
        let mut newest = 0;
        for layout in self.ring.layouts() {
            let partition = layout.partition(&store_key.id());
            if layout.owners(partition).any(|owner| owner == ME) {
                newest = layout.spans.of(partition).since;
            }
        }
        newest
    }

    /// Applies one operation in a transaction of its own, committed or not.
    fn apply(&mut self, operation: WriteOperation, is_aborted: bool) -> Option<ReplicaReply> {
        let mut transaction = self.node.disk.begin();
        let mut batch = self.node.replica.begin();
        let Ok(shown) = batch.apply(&mut transaction, operation);
        let shown = shown.cloned();
        if is_aborted {
            self.seen.aborted += 1;
            if let Some(dot) = shown.and_then(|shown| shown.dot) {
                assert!(self.dots.insert(dot), "a dot came twice: {dot:?}");
                self.retired.insert(dot.actor);
            }
            return None;
        }
        let Ok(staged) = batch.stage(&mut transaction);
        let changes = transaction.finish();
        self.node.disk.apply(&changes);
        Some(staged.committed().remove(0))
    }

    fn write(&mut self, key: u8, choice: ViewChoice, kind: u8, is_aborted: bool) -> Judged {
        let address = key_of(key);
        let view = self.view(key, choice);
        let before = self.node.row_of(&address.store_key);
        self.texts += 1;
        let text = format!("text {}", self.texts);
        let operation = match kind % 5 {
            0 => put(&address, &text),
            1 => put_beside(&address, &text),
            2 => mint(&address, write(Content::Tombstone, dynamo::replica::MintBasis::Local)),
            3 => merge(&address, &self.source.mint(put_beside(&address, &text)).record),
            _ => merge(
                &address,
                &self.source.mint(mint(&address, write(value(&text), dynamo::replica::MintBasis::Local))).record,
            ),
        };
        let operation = under(view, operation);
        let Some(outcome) = self.apply(operation.clone(), is_aborted) else { return Ok(()) };
        let after = self.node.row_of(&address.store_key);
        match outcome {
            ReplicaReply::Minted(minted) => {
                let dot = minted.dot.ok_or("a mint without a dot")?;
                if !self.dots.insert(dot) {
                    return Err(format!("{dot:?} came twice"));
                }
                if self.retired.contains(&dot.actor) {
                    return Err(format!("{dot:?} is of an actor that forgot something"));
                }
                self.acknowledged(&view, before.as_ref(), after.as_ref())
            }
            ReplicaReply::Stored => {
                let WriteOperation::Merge { record, store_key, .. } = &operation else {
                    return Err("stored, and not a merge".into());
                };
                self.is_merged(store_key, record)?;
                self.acknowledged(&view, before.as_ref(), after.as_ref())
            }
            ReplicaReply::Stale(mine) => self.refused(&view, &mine, after.as_ref()),
            ReplicaReply::Failed(_) => self.check_refusal(&view, after.as_ref()),
            other => Err(format!("{other:?}")),
        }
    }

    /// Whether what is stored holds all of a record that was merged.
    fn is_merged(&self, store_key: &StoreKey, bytes: &Bytes) -> Judged {
        let stored = self.node.disk.records.get(store_key).ok_or("nothing is stored")?;
        let stored = record::decode(store_key, stored).map_err(|error| format!("{error:?}"))?.object;
        let mut both = stored.clone();
        both.merge(&record::decode(store_key, bytes).map_err(|error| format!("{error:?}"))?.object);
        if both == stored { Ok(()) } else { Err("an acknowledged merge is missing".into()) }
    }

    /// An acknowledgement counts only under the very view of the row, of a partition that was not moved.
    fn acknowledged(&mut self, view: &View, before: Option<&PartitionRow>, after: Option<&PartitionRow>) -> Judged {
        self.seen.acknowledged += 1;
        let after = after.ok_or("acknowledged without a row")?;
        self.seen.adopted_by_writes += u64::from(before.is_some_and(|before| before.view != after.view));
        if after.is_moved || after.view != *view {
            return Err(format!("acknowledged under {view:?}, and the row is {after:?}"));
        }
        Ok(())
    }

    /// Stale says the row's view, which must know something the sender does not, be a child's, or be of a partition
    /// that was moved.
    fn refused(&mut self, view: &View, mine: &View, row: Option<&PartitionRow>) -> Judged {
        self.seen.stale += 1;
        let row = row.ok_or("stale without a row")?;
        let is_news = mine.hi > view.hi || mine.lo > view.lo || mine.bits > view.bits || row.is_moved;
        if *mine != row.view || !is_news {
            return Err(format!("{mine:?} was said to {view:?}, and the row is {row:?}"));
        }
        Ok(())
    }

    /// Refused for any other reason than an old view: there is no row, or this node's partitions are larger than the
    /// sender's.
    fn check_refusal(&self, view: &View, row: Option<&PartitionRow>) -> Judged {
        match row {
            Some(row) if row.view.bits >= view.bits => Err(format!("{view:?} was refused, and the row is {row:?}")),
            Some(_) | None => Ok(()),
        }
    }

    fn read(&mut self, key: u8, choice: ViewChoice) -> Judged {
        let store_key = key_of(key).store_key;
        let (view, row) = (self.view(key, choice), self.node.row_of(&store_key));
        let operation = ReplicaRequest { view, store_key, action: ReplicaAction::Read };
        match answer_read(&operation, self.node.disk.records.get(&store_key), row.as_ref()) {
            ReplicaReply::Record(_) | ReplicaReply::Absent => self.acknowledged(&view, row.as_ref(), row.as_ref()),
            ReplicaReply::Stale(mine) => self.refused(&view, &mine, row.as_ref()),
            ReplicaReply::Failed(_) => {
                let is_behind =
                    |row: PartitionRow| row.view.hi < view.hi || row.view.lo < view.lo || row.view.bits < view.bits;
                if row.is_none_or(is_behind) { Ok(()) } else { Err(format!("{view:?} failed, and the row is {row:?}")) }
            }
            other => Err(format!("{other:?}")),
        }
    }

    fn take(&mut self, operation: MoveOperation, is_aborted: bool) -> Judged {
        let view = *operation.view();
        let first = view.first_key();
        let before = self.node.row_of(&first);
        let records = self.node.disk.records.len();
        let Some(outcome) = self.apply(WriteOperation::Move(operation), is_aborted) else { return Ok(()) };
        let after = self.node.row_of(&first);
        let dropped = records - self.node.disk.records.len();
        let is_drop = matches!(operation, MoveOperation::Drop { .. });
        if dropped > 0 {
            let row = before.ok_or("deleted without a row")?;
            let owned = self.newest_owned(&first);
            if !is_drop || row.view != view || owned >= row.view.lo || row.is_moved {
                return Err(format!("{dropped} records were deleted under {view:?} of {row:?}, owned {owned}"));
            }
            self.seen.dropped += dropped as u64;
            let last = self.dots.iter().map(|dot| dot.actor);
            // The model does not know which actor was the partition's. Those of others may continue, so only the one in
            // its own row is checked.
            let own: Option<Actor> = row.last.map(|dot| dot.actor);
            self.retired.extend(last.filter(|actor| Some(*actor) == own));
        }
        match outcome {
            ReplicaReply::Moved { status, more } => {
                let after = after.ok_or("a partition was moved, and nothing remembers it")?;
                let is_known = !matches!(operation, MoveOperation::Adopt { .. }) || status.view.covers(&view);
                if after.status() != status || !is_known {
                    return Err(format!("{status:?} was said, and the row is {after:?}"));
                }
                let is_full = matches!(operation, MoveOperation::Fill { .. })
                    && (after.view != view || after.full_epoch < view.hi);
                if is_full || is_drop && more == after.is_moved {
                    return Err(format!("{operation:?} left {after:?}"));
                }
                self.seen.moved +=
                    u64::from(is_drop && after.is_moved && before.is_some_and(|before| !before.is_moved));
                Ok(())
            }
            ReplicaReply::Stale(mine) => {
                // These two count only under the very view of the row.
                let is_exact = matches!(operation, MoveOperation::Fill { .. } | MoveOperation::Drop { .. });
                if is_exact && after.is_some_and(|row| row.view == mine && row.view != view) {
                    return Ok(());
                }
                self.refused(&view, &mine, after.as_ref())
            }
            ReplicaReply::Failed(_) if is_drop && after.is_some_and(|row| row.owned >= view.lo) => Ok(()),
            ReplicaReply::Failed(_) => self.check_refusal(&view, after.as_ref()),
            other => Err(format!("{other:?}")),
        }
    }

    /// What a leaver does when it has learned that all configurations with it are retired.
    fn leave(&mut self, key: u8) -> Judged {
        let store_key = key_of(key).store_key;
        let Some(row) = self.node.row_of(&store_key) else { return Ok(()) };
        let since = self.ring.newest().spans.of(self.ring.newest().partition(&store_key.id())).since;
        if self.newest_owned(&store_key) >= since {
            return Ok(());
        }
        let view = row.view.join(&View { lo: since, hi: since, ..row.view });
        self.take(MoveOperation::Adopt { view }, false)?;
        for _ in 0..=KEYS {
            self.take(MoveOperation::Drop { view, records_max: 2 }, false)?;
        }
        let row = self.node.row_of(&store_key).ok_or("a partition was moved, and nothing remembers it")?;
        if row.is_moved { Ok(()) } else { Err(format!("{row:?} was to be moved")) }
    }
}

pub(crate) fn under(view: View, operation: WriteOperation) -> WriteOperation {
    match operation {
        WriteOperation::Merge { store_key, record, .. } => {
            WriteOperation::Merge { view, store_key, record, kind: MergeKind::Repair }
        }
        WriteOperation::Import { store_key, record, .. } => WriteOperation::Import { view, store_key, record },
        WriteOperation::Vote { store_key, record, .. } => WriteOperation::Vote { view, store_key, record },
        WriteOperation::Mint { address, write, .. } => WriteOperation::Mint { view, address, write },
        other @ (WriteOperation::Rebuild { .. }
        | WriteOperation::Reap { .. }
        | WriteOperation::Strip { .. }
        | WriteOperation::Move(_)) => other,
    }
}

fn key_of(key: u8) -> Address {
    address(&format!("key {key}"))
}

const MEMBERS: u16 = 4;
const REPLICAS: u8 = 2;
const FIRST_BITS: u8 = 1;
const LAST_BITS: u8 = 4;

fn first() -> Layout {
    Layout { slots: [0, 1].repeat(1 << FIRST_BITS), ..Layout::round_robin(MEMBERS, FIRST_BITS, REPLICAS) }
}

/// A layout behind another, in which partitions have other owners.
fn next_layout(old: &Layout, seed: u64, kept: u64, settled: u64, doubles: bool) -> Layout {
    let epoch = old.epoch + 1;
    let bits = if doubles { (old.partition_bits + 1).min(LAST_BITS) } else { old.partition_bits };
    let (mut slots, mut spans) = (Vec::new(), Vec::new());
    for partition in 0..1_u32 << bits {
        let parent = partition >> (bits - old.partition_bits);
        let before: Vec<u16> = old.owners(parent).map(|owner| owner.0).collect();
        let first = (seed >> (2 * partition % 64) & 3) as u16;
        let others = [first, (first + 1 + (seed >> (partition % 61) & 1) as u16) % MEMBERS];
        let now = if kept >> (partition % 64) & 1 == 1 { before.clone() } else { others.to_vec() };
        let mut is_same = [before, now.clone()];
        is_same.iter_mut().for_each(|owners| owners.sort_unstable());
        let span = old.spans.of(parent);
        let oldest = if settled >> (partition % 64) & 1 == 1 { span.since } else { span.oldest };
        let since = if is_same[0] == is_same[1] { span.since } else { epoch };
        spans.push(Span { since, oldest });
        slots.extend(now.into_iter().chain([SLOT_EMPTY; REPLICAS as usize]).take(usize::from(REPLICAS)));
    }
    let spans = Spans::from_partitions(spans);
    Layout { epoch, parent_hash: old.hash(), partition_bits: bits, slots, spans, ..old.clone() }
}

impl World {
    /// What must be true whatever has happened, found out the long way.
    fn check(&mut self, before: &BTreeMap<(u8, u32), PartitionRow>) -> Judged {
        let rows = self.rows();
        for (partition, row) in &rows {
            self.check_counts(*partition, row)?;
            let owned = self.newest_owned(&row.view.first_key());
            if row.owned != owned && row.owned < owned {
                return Err(format!("{row:?} does not know of {owned}"));
            }
            let ancestor = before
                .iter()
                .find(|((bits, prefix), _)| *bits <= partition.0 && partition.1 >> (partition.0 - bits) == *prefix);
            let Some((_, ancestor)) = ancestor else { continue };
            let has_grown =
                row.view.lo >= ancestor.view.lo && row.view.hi >= ancestor.view.hi && row.owned >= ancestor.owned;
            let has_returned = ancestor.is_moved && !row.is_moved && owned < row.view.lo;
            if !has_grown || has_returned {
                return Err(format!("{ancestor:?} became {row:?}"));
            }
        }
        for partition in before.keys() {
            let is_held =
                |(bits, prefix): &(u8, u32)| *bits >= partition.0 && prefix >> (bits - partition.0) == partition.1;
            if !rows.keys().any(is_held) {
                return Err(format!("the row of {partition:?} is gone"));
            }
        }
        for (one, other) in rows.keys().zip(rows.keys().skip(1)) {
            if one.0 != other.0 {
                return Err(format!("rows of {one:?} and {other:?} beside each other"));
            }
        }
        self.check_owned()?;
        if self.node.disk.has_true_trees() { Ok(()) } else { Err("the trees do not match the records".to_owned()) }
    }

    fn check_counts(&self, (bits, prefix): (u8, u32), row: &PartitionRow) -> Judged {
        let (mut records, mut deleted, mut sum) = (0, 0, 0_u128);
        for (key, bytes) in self.node.disk.records.iter().filter(|(key, _)| key.id().prefix(bits) == prefix) {
            let record = record::decode(key, bytes).map_err(|error| format!("{error:?}"))?;
            records += 1;
            deleted += u64::from(record.object.live().next().is_none());
            sum = sum.wrapping_add(record.digest);
        }
        if (row.records, row.deleted, row.sum, row.inexact) != (records, deleted, sum, 0) {
            return Err(format!("{row:?} counts other than {records} records, {deleted} deleted"));
        }
        if row.is_moved && records > 0 { Err(format!("{row:?} was moved and is not empty")) } else { Ok(()) }
    }

    /// Every partition with a configuration that may be active and has this node in it has a row that was not moved.
    fn check_owned(&self) -> Judged {
        let newest = self.ring.newest();
        for partition in 0..newest.partitions() {
            let view = newest.view(partition);
            let row = self.node.row_of(&view.first_key());
            let owned = self.newest_owned(&view.first_key());
            let is_wanted = owned >= row.map_or(view.lo, |row| row.view.lo);
            if is_wanted && row.is_none_or(|row| row.is_moved) {
                return Err(format!("partition {partition} is this node's by {owned}, and its row is {row:?}"));
            }
        }
        Ok(())
    }
}

const KEYS: u8 = 24;

/// How a view is chosen among those a sender may have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ViewChoice {
    /// Among the configurations that the partition has had.
    pub(crate) lo: u8,
    pub(crate) hi: u8,
    /// The row's own view instead.
    pub(crate) is_own: bool,
    /// Of a layout with fewer or more bits.
    pub(crate) bits: i8,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// The next layout: a partition keeps its owners where a bit of `kept` is set, and all of them are proven retired
    /// but the newest where one of `settled` is.
    Layout {
        seed: u64,
        kept: u64,
        settled: u64,
        doubles: bool,
        is_aborted: bool,
    },
    /// An operation on a key.
    Write {
        key: u8,
        choice: ViewChoice,
        kind: u8,
        is_aborted: bool,
    },
    Read {
        key: u8,
        choice: ViewChoice,
    },
    /// A step of a key's partition.
    Adopt {
        key: u8,
        choice: ViewChoice,
    },
    Fill {
        key: u8,
        choice: ViewChoice,
    },
    Copied {
        key: u8,
        choice: ViewChoice,
    },
    Drop {
        key: u8,
        choice: ViewChoice,
        records_max: u8,
        is_aborted: bool,
    },
    /// The whole conversation of a partition that was handed over: the view is what the layout says, and everything is
    /// dropped.
    Leave {
        key: u8,
    },
    Restart,
}

fn choice() -> impl Strategy<Value = ViewChoice> {
    let bits = prop_oneof![8 => Just(0_i8), 1 => Just(-1), 1 => Just(1)];
    (any::<u8>(), any::<u8>(), prop_oneof![3 => Just(true), 2 => Just(false)], bits)
        .prop_map(|(lo, hi, is_own, bits)| ViewChoice { lo, hi, is_own, bits })
}

pub(crate) fn step() -> impl Strategy<Value = Step> {
    let key = || 0..KEYS;
    let rarely = || prop_oneof![6 => Just(false), 1 => Just(true)];
    prop_oneof![
        3 => (any::<u64>(), any::<u64>(), any::<u64>(), rarely(), rarely()).prop_map(
            |(seed, kept, settled, doubles, is_aborted)| Step::Layout { seed, kept, settled, doubles, is_aborted }
        ),
        8 => (key(), choice(), any::<u8>(), rarely())
            .prop_map(|(key, choice, kind, is_aborted)| Step::Write { key, choice, kind, is_aborted }),
        2 => (key(), choice()).prop_map(|(key, choice)| Step::Read { key, choice }),
        3 => (key(), choice()).prop_map(|(key, choice)| Step::Adopt { key, choice }),
        1 => (key(), choice()).prop_map(|(key, choice)| Step::Fill { key, choice }),
        1 => (key(), choice()).prop_map(|(key, choice)| Step::Copied { key, choice }),
        3 => (key(), choice(), 0_u8..4, rarely())
            .prop_map(|(key, choice, records_max, is_aborted)| Step::Drop { key, choice, records_max, is_aborted }),
        2 => key().prop_map(|key| Step::Leave { key }),
        1 => Just(Step::Restart),
    ]
}
