//! A simulated disk, for the simulator and the tests of replicas: the durable state, and a transaction on top of it that
//! becomes durable when it is applied. A crash loses exactly the changes that were not applied.

use std::{collections::BTreeMap, convert::Infallible};

use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    layout::View,
    merkle::{self, Change, KEYS_MAX, Listing, MerkleTree, TreeEvent},
    operation::{ErrorCode, Failure},
    peer::{TreeAnswer, TreePath, TreeQuery, TreeRequest, TreeSum},
    record,
    replica::{
        PartitionRow, RecordOutline, Refusal, ReplicaReply, ReplicaRequest, Rows, SplitCounts, answer_read, find_row,
    },
};

type Row = Vec<u8>;

#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub records: BTreeMap<StoreKey, Bytes>,
    pub rows: BTreeMap<(u8, u32), Row>,
    /// The hash trees, updated only by the changes that the replica reports.
    pub trees: BTreeMap<(u8, u32), MerkleTree>,
    /// How many changes were ever made durable: the position by which peers notice that a disk was rolled back.
    pub position: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// Written records; `None` for a removed one.
    pub records: BTreeMap<StoreKey, Option<Bytes>>,
    /// The same in the order of the writes, including records that a later one has replaced.
    pub history: Vec<(StoreKey, Option<Bytes>)>,
    /// Written rows; `None` for those of partitions that were split.
    rows: BTreeMap<(u8, u32), Option<Row>>,
    /// Trees of partitions that were created by a split.
    planted: BTreeMap<(u8, u32), MerkleTree>,
    log: Vec<Change>,
}

#[derive(Debug)]
pub struct Transaction<'d> {
    disk: &'d Disk,
    changes: Changes,
}

impl Disk {
    pub fn begin(&self) -> Transaction<'_> {
        Transaction { disk: self, changes: Changes::default() }
    }

    pub fn apply(&mut self, changes: &Changes) {
        for (key, record) in &changes.history {
            match record {
                Some(record) => self.records.insert(*key, record.clone()),
                None => self.records.remove(key),
            };
        }
        for (partition, row) in &changes.rows {
            match row {
                Some(row) => drop(self.rows.insert(*partition, row.clone())),
                None => {
                    self.rows.remove(partition);
                    self.trees.remove(partition);
                }
            }
        }
        self.trees.extend(changes.planted.iter().map(|(partition, tree)| (*partition, tree.clone())));
        let unknown: Vec<TreePath> = changes.log.iter().flat_map(|change| self.feed(change)).collect();
        // Not earlier: the listed records must include all changes of the transaction.
        for range in unknown {
            let partition = self.partition_of(range.prefix);
            let within = self.records.range(range.first_key()..=range.last_key());
            let keys: Vec<_> = within.map(|(key, bytes)| (*key, record::verify(key, bytes).ok())).collect();
            if let Some(tree) = partition.and_then(|partition| self.trees.get_mut(&partition)) {
                let _ = tree.recount(&range, &keys, self.position, &mut |_| {});
            }
        }
    }

    /// Applies a change to its tree, as a store does after its commit. Returns the ranges that must be counted again.
    fn feed(&mut self, change: &Change) -> Vec<TreePath> {
        self.position += 1;
        let mut unknown = Vec::new();
        if let Some((bits, prefix)) = self.partition_of(change.at) {
            let tree = self.trees.entry((bits, prefix)).or_insert_with(|| MerkleTree::new(prefix, bits));
            tree.apply(change, self.position, &mut |notice| {
                if let TreeEvent::SumUnknown(range) = notice {
                    unknown.push(range);
                }
            });
        }
        unknown
    }

    /// The partition of hashes that begin with these bits.
    fn partition_of(&self, first_bits: u64) -> Option<(u8, u32)> {
        self.rows.keys().copied().find(|&(bits, prefix)| (first_bits >> (64 - u32::from(bits))) as u32 == prefix)
    }

    pub fn answer_tree(&self, question: &TreeRequest) -> TreeAnswer {
        let partition = (question.view.bits, question.view.prefix);
        let row = self.row_of(&question.path.first_key(), partition.0);
        match merkle::check(row.as_ref(), question) {
            Ok(()) => {}
            Err(Refusal::Stale(view)) => return TreeAnswer::Stale(view),
            Err(Refusal::Behind(_)) => {
                return TreeAnswer::Failed(Failure::new(ErrorCode::StaleView, "this node knows less than the sender"));
            }
            Err(Refusal::Failed(failure)) => return TreeAnswer::Failed(failure),
        }
        let empty = MerkleTree::new(partition.1, partition.0);
        let tree = self.trees.get(&partition).unwrap_or(&empty);
        tree.answer(&question.path, question.ask).unwrap_or_else(|| {
            let most = if let TreeQuery::Keys(most) = question.ask { most.min(KEYS_MAX) } else { KEYS_MAX } as usize;
            let path = &question.path;
            let within = self.records.range(path.first_key()..=path.last_key());
            let mut keys: Vec<_> = within
                .map(|(key, bytes)| (*key, record::verify(key, bytes).unwrap_or(merkle::UNREADABLE)))
                .take(most + 1)
                .collect();
            let more = keys.len() > most;
            keys.truncate(most);
            merkle::answer_of(path, question.ask, Listing { keys, more })
        })
    }

    /// Whether the trees match the records.
    pub fn has_true_trees(&self) -> bool {
        let mut sums: BTreeMap<(u8, u32), TreeSum> = BTreeMap::new();
        for (key, bytes) in &self.records {
            let partition = self.rows.keys().copied().find(|&(bits, prefix)| key.id().prefix(bits) == prefix);
            let sum = sums.entry(partition.unwrap_or_default()).or_default();
            sum.count += 1;
            sum.sum = sum.sum.wrapping_add(record::verify(key, bytes).map_or(0, |digest| merkle::term(key, digest)));
        }
        let totals = self.trees.iter().map(|(partition, tree)| (*partition, tree.total()));
        let totals: BTreeMap<_, _> = totals.filter(|(_, total)| *total != TreeSum::default()).collect();
        sums == totals
    }

    pub fn decoded_rows(&self) -> Vec<PartitionRow> {
        self.rows.iter().map(|(&(bits, prefix), row)| decoded(bits, prefix, row)).collect()
    }

    pub fn views(&self) -> BTreeMap<(u8, u32), View> {
        self.decoded_rows().iter().map(|row| ((row.view.bits, row.view.prefix), row.view)).collect()
    }

    /// Valid records of a partition in their order; and whether there are more.
    pub fn range(&self, view: &View, after: Option<StoreKey>, bytes_max: u32) -> (Vec<(StoreKey, Bytes)>, bool) {
        let path = TreePath::of_partition(view.prefix, view.bits);
        let (mut records, mut bytes) = (Vec::new(), 0);
        for (key, record) in self.records.range(path.first_key()..=path.last_key()) {
            if after.is_some_and(|after| *key <= after) {
                continue;
            }
            bytes += record.len();
            if bytes > bytes_max as usize && !records.is_empty() {
                return (records, true);
            }
            if record::verify(key, record).is_ok() {
                records.push((*key, record.clone()));
            }
        }
        (records, false)
    }

    pub fn read(&self, operation: &ReplicaRequest) -> ReplicaReply {
        let record = self.records.get(&operation.store_key);
        answer_read(operation, record, self.row_of(&operation.store_key, operation.view.bits).as_ref())
    }

    /// The row of a key's partition; `bits` is the probable size of the partition.
    pub fn row_of(&self, store_key: &StoreKey, bits: u8) -> Option<PartitionRow> {
        find_row(store_key, bits, |bits, prefix| {
            self.rows.get(&(bits, prefix)).and_then(|row| PartitionRow::decode(prefix, bits, row).ok())
        })
    }
}

impl Changes {
    /// The rows that it writes, or the partition of a deleted one.
    pub fn rows(&self) -> Vec<Result<PartitionRow, (u8, u32)>> {
        let row = |(&(bits, prefix), row): (&(u8, u32), &Option<Row>)| {
            row.as_ref().map(|row| decoded(bits, prefix, row)).ok_or((bits, prefix))
        };
        self.rows.iter().map(row).collect()
    }
}

fn decoded(bits: u8, prefix: u32, row: &Row) -> PartitionRow {
    PartitionRow::decode(prefix, bits, row).expect("nothing damages rows in this simulation")
}

impl Transaction<'_> {
    /// The records from one key to another, including the changes of the transaction.
    fn within(&self, first: &StoreKey, last: &StoreKey) -> impl Iterator<Item = (&StoreKey, &Bytes)> {
        let mut records: BTreeMap<&StoreKey, &Bytes> = self.disk.records.range(*first..=*last).collect();
        for (key, record) in self.changes.records.range(*first..=*last) {
            match record {
                Some(record) => drop(records.insert(key, record)),
                None => drop(records.remove(key)),
            }
        }
        records.into_iter()
    }

    /// The changes, to be applied when the commit has returned.
    pub fn finish(self) -> Changes {
        self.changes
    }
}

impl Rows for Transaction<'_> {
    type Error = Infallible;

    fn record(&mut self, key: &StoreKey) -> Result<Option<Bytes>, Infallible> {
        Ok(match self.changes.records.get(key) {
            Some(record) => record.clone(),
            None => self.disk.records.get(key).cloned(),
        })
    }

    fn put_record(&mut self, key: &StoreKey, record: Bytes) -> Result<(), Infallible> {
        self.changes.history.push((*key, Some(record.clone())));
        self.changes.records.insert(*key, Some(record));
        Ok(())
    }

    fn remove_record(&mut self, key: &StoreKey) -> Result<(), Infallible> {
        self.changes.history.push((*key, None));
        self.changes.records.insert(*key, None);
        Ok(())
    }

    fn changed(&mut self, key: &StoreKey, before: Option<u128>, after: Option<u128>) -> Result<(), Infallible> {
        self.changes.log.push(Change::of(key, before, after));
        Ok(())
    }

    fn replaced_unknown(&mut self, key: &StoreKey, after: Option<u128>) -> Result<(), Infallible> {
        self.changes.log.push(Change::of_unknown(key, after));
        Ok(())
    }

    fn partition(&mut self, prefix: u32, bits: u8) -> Result<Option<PartitionRow>, Infallible> {
        let written = self.changes.rows.get(&(bits, prefix)).map(Option::as_ref);
        let row = written.unwrap_or_else(|| self.disk.rows.get(&(bits, prefix)));
        Ok(row.map(|row| PartitionRow::decode(prefix, bits, row).expect("nothing damages rows in this simulation")))
    }

    fn put_partition(&mut self, row: &PartitionRow) -> Result<(), Infallible> {
        self.changes.rows.insert((row.view.bits, row.view.prefix), Some(row.encode()));
        Ok(())
    }

    fn listed(&mut self, first: &StoreKey, last: &StoreKey, most: usize) -> Result<Vec<RecordOutline>, Infallible> {
        Ok(self.within(first, last).map(|(key, record)| RecordOutline::verified(*key, record)).take(most).collect())
    }

    fn create_tree(&mut self, prefix: u32, bits: u8) -> Result<SplitCounts, Infallible> {
        let range = TreePath::of_partition(prefix, bits);
        let (mut planted, mut tree) = (SplitCounts::default(), MerkleTree::new(prefix, bits));
        for (key, record) in self.within(&range.first_key(), &range.last_key()) {
            let listed = RecordOutline::outlined(*key, record);
            planted.add(&listed);
            tree.apply(&Change::planted(&listed), self.disk.position.max(1), &mut |_| {});
        }
        self.changes.planted.insert((bits, prefix), tree);
        Ok(planted)
    }

    fn drop_partition(&mut self, prefix: u32, bits: u8) -> Result<(), Infallible> {
        self.changes.rows.insert((bits, prefix), None);
        Ok(())
    }
}
