//! Simulates the change logs from which a node serves the change feed. The logic is that of [`dynamo::feed::log`]; only
//! the storage is a model.

use std::collections::VecDeque;

use bytes::Bytes;
use dynamo::{
    feed::log::{self, Bounds, Entry, Page, Position, Request},
    ident::StoreKey,
    record,
    replica::WriteOperation,
};

use crate::world::World;

/// Number of shards per node: more than one, so that a cursor has several positions.
pub(super) const SHARDS: usize = 2;

#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    bounds: Bounds,
    /// The log entries, each with the node's layout epoch when it was logged.
    entries: VecDeque<(Entry, u64)>,
    lost_epoch: u64,
    lost_key_index: u64,
}

/// An entry whose commit has yet to reach the disk.
#[derive(Debug)]
pub(in crate::world) struct PendingEntry {
    entry: Entry,
    loses_key: bool,
    /// The highest clock of a delete or an expiring value in the record.
    removal: Option<u64>,
}

impl Log {
    pub(super) fn end(&self) -> Position {
        self.bounds.last
    }

    fn after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.iter().skip(index.saturating_sub(self.bounds.trimmed.index) as usize).map(|(entry, _)| entry)
    }
}

impl World {
    pub(in crate::world) fn feed_entry(
        &self,
        operation: &WriteOperation,
        before: Option<&Bytes>,
        after: Option<&Bytes>,
    ) -> Option<PendingEntry> {
        self.plan.feed.filter(|_| log::is_logged(operation))?;
        let store_key = Some(operation.store_key()).filter(|key| self.oracle.find(key).is_some())?;
        let bytes = [before, after].map(|record| record.map(AsRef::as_ref));
        let loses_key = log::loses_key(&store_key, bytes[0], bytes[1]);
        let entry = self.entry_of(&store_key, log::logged_digest(bytes[0], bytes[1]).or(loses_key.then_some(0))?);
        let record = after.and_then(|after| record::decode(&store_key, after).ok());
        let versions = record.iter().flat_map(|record| &record.object.versions);
        let removal = versions.filter(|it| it.content.bytes().is_none() || it.expires > 0).map(|it| it.clock).max();
        Some(PendingEntry { entry, loses_key, removal })
    }

    fn entry_of(&self, store_key: &StoreKey, digest: u64) -> Entry {
        let key = self.oracle.number(store_key);
        let (address, shard) = (self.oracle.address(key).clone(), (key % SHARDS) as u8);
        Entry { bucket: address.bucket, key: address.key, digest, shard, ..Entry::default() }
    }

    /// Adds the entries of a commit that has reached the disk.
    pub(in crate::world) fn log_for_feeds(&mut self, node: usize, entries: Vec<PendingEntry>) {
        for PendingEntry { entry, loses_key, removal } in entries {
            if let Some(clock) = removal {
                let highest = self.feeds.removals.entry(StoreKey::of(&entry.bucket, &entry.key)).or_default();
                *highest = clock.max(*highest);
            }
            self.feeds.logged_us = self.now_us;
            let log = &mut self.feeds.logs[node][usize::from(entry.shard)];
            log.bounds.last = Position { index: log.bounds.last.index + 1, run: self.incarnations };
            if loses_key {
                log.lost_key_index = log.bounds.last.index;
            }
            log.entries.push_back((Entry { position: log.bounds.last, ..entry }, self.nodes[node].ring.epoch()));
            while self.plan.feed.is_some_and(|feed| loses_key || log.entries.len() > feed.entries_max)
                && let Some((trimmed, epoch)) = log.entries.pop_front()
            {
                (log.bounds.trimmed, log.lost_epoch) = (trimmed.position, epoch);
            }
        }
    }

    /// `None` if a scan meets a damaged record.
    pub(super) fn feed_page(&self, node: usize, request: &Request) -> Option<Page> {
        let (ring, logs, me) = (&self.nodes[node].ring, &self.feeds.logs[node], self.position(node, node));
        let (layout, statuses, segment) = (ring.newest(), self.partition_statuses(node), request.segment);
        let is_owned = |partition: &u32| layout.owners(*partition).any(|owner| Some(owner) == me);
        let is_complete = |partition: &u32| {
            let status =
                statuses.iter().find(|it| (it.view.bits, it.view.prefix) == (layout.partition_bits, *partition));
            layout.spans.of(*partition).is_stable() || status.zip(me).is_some_and(|(it, me)| it.is_complete(me, ring))
        };
        let mut page = Page {
            epoch: layout.epoch,
            incomplete: segment
                .partitions(layout.partition_bits)
                .filter(|it| is_owned(it) && !is_complete(it))
                .collect(),
            history: log::history(ring, segment, request.since_epoch),
            next: request.after.clone(),
            end: logs.iter().map(Log::end).collect(),
            ..Page::default()
        };
        page.next.resize(SHARDS, Position::default());
        let limit = request.limit as usize;
        if let Some(after) = request.scan {
            let is_listed =
                |key: &StoreKey| *key > after && segment.contains(&key.id()) && is_owned(&layout.partition(&key.id()));
            let listed = self.nodes[node].disk.records.iter().filter(|(key, _)| is_listed(key));
            let listed = listed.filter(|(key, _)| self.oracle.find(key).is_some());
            for (count, (store_key, bytes)) in (1..=limit).zip(listed) {
                record::verify(store_key, bytes).ok()?;
                page.entries.extend(log::logged_digest(None, Some(bytes)).map(|it| self.entry_of(store_key, it)));
                page.scan = (count == limit).then_some(*store_key);
            }
            return Some(page);
        }
        for (log, next) in logs.iter().zip(&mut page.next).filter(|_| limit > 0) {
            if !log.bounds.continues(*next, |index| Some(log.after(index - 1).next()?.position.run)) {
                page.has_lost_key |= log::skips_lost_key(*next, log.lost_key_index);
                (page.gap, *next) = (page.gap.max(Some(log.lost_epoch)), log.bounds.trimmed);
            }
        }
        for (log, next) in logs.iter().zip(&mut page.next).filter(|_| page.gap.is_none()) {
            for entry in log.after(next.index).take(limit.div_ceil(SHARDS)) {
                page.entries.extend(segment.contains_key(&entry.bucket, &entry.key).then(|| entry.clone()));
                *next = entry.position;
            }
        }
        Some(page)
    }
}
