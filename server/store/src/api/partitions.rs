//! Manages the store's per-partition metadata. Each partition has a metadata *row* with its record counts, its
//! rebalancing progress and its *view*: which replica sets are active for it (normally one, and both the old and the
//! new while it moves). This module updates the rows when the ring's layout changes, and serves the reads of a
//! rebalance (`docs/design/membership.md`, "Rebalancing").

use std::sync::{Arc, mpsc};

use dynamo::{
    ident::StoreKey,
    layout::{NodeIndex, View},
    operation::{ErrorCode, Failure},
    peer::{MoveAnswer, PartitionStatus},
    replica::{Adoption, PartitionRow, Refusal, check_read},
    ring::Ring,
};

use super::store::Store;
use crate::{
    error,
    format::partitioning::{first_key_of, last_key_of, row_of, shards_of},
    group_commit::queue::{RequiredRows, RowsRequest},
    scrub::full::read_row,
    shard::view_feed::ViewFeed,
};

impl Store {
    /// Durably updates the rows to match the ring, for the node with index `me` ([`dynamo::replica::Adoption`]):
    /// creates rows for partitions that the node is about to receive, and splits all rows after the number of
    /// partitions was doubled. To be called before serving and for every new layout; writes nothing if no row has to
    /// change. Returns the state of all partitions. Blocks.
    pub fn adopt(&self, ring: &Ring, me: NodeIndex) -> Result<Vec<PartitionStatus>, Failure> {
        let count = self.identity().shards;
        self.adjust_rows(|number| {
            let keys = first_key_of(number, count)..=last_key_of(number, count);
            RequiredRows::OfRing(Adoption { ring: ring.clone(), me, keys })
        })?;
        Ok(self.partition_statuses())
    }

    /// Creates rows for partitions where there are none, durably and regardless of the layout. For tests and
    /// measurements without a ring. Blocks.
    pub fn create_partitions(&self, views: impl IntoIterator<Item = View>) -> Result<(), Failure> {
        let count = self.identity().shards;
        let mut by_shard: Vec<Vec<View>> = vec![Vec::new(); self.shards.len()];
        for view in views {
            for number in shards_of(view.prefix, view.bits, count) {
                by_shard[number].push(view);
            }
        }
        self.adjust_rows(|number| RequiredRows::OfViews(std::mem::take(&mut by_shard[usize::from(number)])))
    }

    /// The state of every partition that the node has or had, in order. Records are counted as of the last commit that
    /// changed a view.
    pub fn partition_statuses(&self) -> Vec<PartitionStatus> {
        let mut statuses: Vec<PartitionStatus> = Vec::new();
        for shard in self.shards() {
            statuses.extend(shard.views.read().values().map(PartitionRow::status));
        }
        statuses.sort_unstable_by_key(|status| (status.view.bits, status.view.prefix));
        // With fewer partitions than shards, several shards have a part of one partition.
        statuses.dedup_by(|part, all| {
            let is_same = (part.view.bits, part.view.prefix) == (all.view.bits, all.view.prefix);
            if is_same {
                all.records += part.records;
            }
            is_same
        });
        statuses
    }

    /// The state of one partition; `None` if the node never had it, or has it split or merged.
    pub fn partition_status(&self, bits: u8, prefix: u32) -> Option<PartitionStatus> {
        let mut statuses = shards_of(prefix, bits, self.identity().shards).filter_map(|number| {
            let shard = self.shard(number);
            let known = shard.views.read().get(&(bits, prefix)).copied()?;
            // Only the row on disk has the current count. If it can't be read, the shard is recorded as damaged.
            Some(read_row(&shard.tables, (bits, prefix)).unwrap_or(known).status())
        });
        let first = statuses.next()?;
        Some(statuses.fold(first, |all, part| PartitionStatus {
            records: all.records + part.records,
            floor_clock: all.floor_clock.max(part.floor_clock),
            ..all
        }))
    }

    /// Like [`Self::partition_status`], without reading a table. Its number of records may be outdated.
    pub fn partition_state(&self, bits: u8, prefix: u32) -> Option<PartitionStatus> {
        let mut shards = shards_of(prefix, bits, self.identity().shards);
        shards.find_map(|number| self.shard(number).views.read().get(&(bits, prefix)).map(PartitionRow::status))
    }

    /// Whether the node still has records of a partition that it has not transferred. A node that is no longer an owner
    /// must give the owners what they lack before it deletes them.
    pub fn has_leftover_records(&self, view: &View) -> bool {
        self.partition_status(view.bits, view.prefix).is_some_and(|status| !status.is_moved && status.records > 0)
    }

    /// Whether this node would accept an operation under this view now. Views only grow, so after any answer but
    /// [`Refusal::Behind`] the caller may go on and read. After `Behind` it must first make this node adopt the view;
    /// and before that, if the view has more bits than the rows here or names a layout that the node lacks, fetch the
    /// layouts and make the rows follow them.
    pub fn check(&self, view: &View, store_key: &StoreKey) -> Result<(), Refusal> {
        let views = self.shard(self.shard_of(store_key)).views.read();
        check_read(row_of(&views, store_key, view.bits), store_key, view)
    }

    /// The records of a partition after `after` in the order of their keys, for a replica's first copy. No quorum
    /// relies on that copy, so any view and any number of bits will do. At most `bytes_max` bytes, unless the first
    /// record alone is longer.
    pub fn read_range(&self, view: &View, after: Option<StoreKey>, bytes_max: u32) -> MoveAnswer {
        let first = view.first_key();
        let is_moved = match row_of(&self.shard(self.shard_of(&first)).views.read(), &first, view.bits) {
            None => return MoveAnswer::Unknown,
            Some(row) => row.is_moved,
        };
        if is_moved {
            let message = "this node has handed off and deleted the partition; use one of its owners";
            return MoveAnswer::Failed(Failure::new(ErrorCode::StaleView, message));
        }
        let mut after = after;
        loop {
            let chunk = match self.snapshot().scan_bytes(view.prefix, view.bits, after, bytes_max as usize) {
                Ok(chunk) => chunk,
                Err(error) => return MoveAnswer::Failed(error::unreadable(&error.what)),
            };
            // After an empty page the reader would ask for the same one again, so pages of unreadable records only are
            // skipped.
            if chunk.records.is_empty() && chunk.next.is_some() {
                after = chunk.next;
                continue;
            }
            return MoveAnswer::Range { records: chunk.records, more: chunk.next.is_some() };
        }
    }

    /// A feed of the views of this node's rows: first all of them, then every change that is committed.
    pub fn view_feed(&self) -> Arc<ViewFeed> {
        let feed = self.feeds.open();
        for shard in self.shards() {
            feed.publish(shard.views.read().values().map(|row| row.view));
        }
        feed
    }

    /// Makes every shard's writer create or change rows, and waits for all of them.
    fn adjust_rows(&self, mut rows: impl FnMut(u8) -> RequiredRows) -> Result<(), Failure> {
        let mut waiting = Vec::new();
        for shard in &self.shards {
            let (answer, answered) = mpsc::sync_channel(1);
            shard.queue.adopt(RowsRequest { rows: rows(shard.number), answer })?;
            waiting.push(answered);
        }
        for answered in waiting {
            answered.recv().unwrap_or_else(|_| Err(error::unknown("its writer exited")))?;
        }
        Ok(())
    }
}
