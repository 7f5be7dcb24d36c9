//! A shard's change logs, which list changed keys for change feeds ([`dynamo::feed::log`]): their format, and how they
//! are appended to, read and trimmed.
//!
//! A commit appends its entries in blocks, so a write costs a few bytes instead of an LMDB entry of its own. The blocks
//! are stored in the `trees` table, which is discarded when a damaged shard is salvaged. A missing or damaged block is
//! reported to readers as a gap. A *run*, below, is a random ID of one start of the shard's writer.
//!
//! ```text
//! head       a metadata entry `feed/NAME` with the fields of `Head`, each u64; the last is omitted if 0
//! block key  FEEDS u8 | name | 0 u8 | index of its last entry u64, big-endian
//! block      index and run before it | run | epoch | time in ms, each u64 | entries | checksum of key and block u64
//! entry      digest u64 | bytes of the key u16 | bytes of the bucket u8, 0 if it is the log's name | bucket | key
//! ```

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    sync::{Arc, atomic::AtomicBool},
};

use dynamo::{
    feed::log::{ALL_BUCKETS, Bounds, Position, logged_digest, loses_key},
    ident::StoreKey,
    layout::bucket_of,
    record,
};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::watch;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    format::changeset::Changeset,
    lmdb::{
        metadata::{encode_metadata, metadata_content},
        schema::{FEEDS, METADATA, TREES},
        tables::Tables,
    },
    wal::read_view::{ReadError, View},
    wall_clock::wall_ms,
};

const METADATA_PREFIX: &str = "feed/";

/// Target size of a block's entries, chosen so that about three blocks share a page.
const BLOCK_BYTES: usize = 1_152;

/// The head (bounds and totals) of each log, by the log's name.
pub(crate) type Heads = BTreeMap<Vec<u8>, Head>;

/// The state of the logs that a shard's writer and readers share.
#[derive(Default)]
pub(crate) struct FeedLogs {
    /// The committed heads. Only the writer changes them.
    pub(crate) heads: RwLock<Heads>,
    /// The logs that the node wants.
    pub(crate) retentions_ms: Mutex<Arc<BTreeMap<String, u64>>>,
    /// True if the retention settings have changed and the writer has not applied them yet.
    pub(crate) is_outdated: AtomicBool,
}

/// Wakes the readers of a log when it changes in any shard, and none of another log.
#[derive(Default)]
pub(crate) struct FeedSignals(Mutex<BTreeMap<Vec<u8>, watch::Sender<()>>>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) bounds: Bounds,
    /// The newest ring epoch under which a trimmed entry was stored. `epoch` is the newest for any entry.
    pub(crate) trimmed_epoch: u64,
    pub(crate) epoch: u64,
    /// Retention time; 0 for a disabled log whose blocks are still to be deleted.
    pub(crate) retention_ms: u64,
    /// No block is older than this.
    pub(crate) oldest_ms: u64,
    pub(crate) bytes: u64,
    /// The log index that marks the latest removal of a damaged record, or 0.
    pub(crate) lost_key_index: u64,
}

/// Changes of logs that are committed together.
#[derive(Default)]
pub(crate) struct LogEdit {
    pub(crate) changes: Changeset,
    pub(crate) heads: Heads,
}

/// Collects the entries of a group of writes.
pub(crate) struct Appender<'s> {
    heads: RwLockReadGuard<'s, Heads>,
    /// The number and the bytes of the entries of each new block, by log.
    blocks: BTreeMap<Vec<u8>, Vec<(u64, Vec<u8>)>>,
    has_lost_key: bool,
    pub(crate) is_paused: bool,
}

/// An entry within its block.
pub(crate) struct RawEntry<'b> {
    pub(crate) bucket: &'b [u8],
    pub(crate) key: &'b [u8],
    pub(crate) digest: u64,
    pub(crate) position: Position,
}

struct Block<'b> {
    after: Position,
    last: Position,
    epoch: u64,
    wall_ms: u64,
    entries: &'b [u8],
}

impl FeedLogs {
    /// To be called before the first write. A log with a damaged head counts as disabled.
    pub(crate) fn load(&self, view: &View<'_, Tables>) -> Result<(), ReadError> {
        view.walk(METADATA, METADATA_PREFIX.as_bytes(), &mut |key, metadata_entry| {
            let Some(name) = key.strip_prefix(METADATA_PREFIX.as_bytes()) else { return ControlFlow::Break(()) };
            let head = metadata_content(&metadata_name(name), metadata_entry).and_then(Head::decode);
            self.heads.write().insert(name.to_vec(), head.unwrap_or(Head { bytes: 1, ..Head::default() }));
            ControlFlow::Continue(())
        })
    }

    /// `None` without logs.
    pub(crate) fn appender(&self) -> Option<Appender<'_>> {
        let heads = Some(self.heads.read()).filter(|heads| !heads.is_empty())?;
        Some(Appender { heads, blocks: BTreeMap::new(), has_lost_key: false, is_paused: false })
    }

    /// To be called after their commit, and before it is acknowledged.
    pub(crate) fn publish(&self, committed: &Heads) {
        let mut heads = self.heads.write();
        for (name, head) in committed {
            match head.is_needed() {
                true => heads.insert(name.clone(), *head),
                false => heads.remove(name),
            };
        }
    }
}

impl FeedSignals {
    /// `choose_log` runs under the lock, so that a change of the settings which it reads can't be missed.
    pub(crate) fn subscribe<'n>(&self, choose_log: impl FnOnce() -> &'n str) -> watch::Receiver<()> {
        self.0.lock().entry(choose_log().into()).or_default().subscribe()
    }

    pub(crate) fn notify(&self, changed: &Heads) {
        let signals = self.0.lock();
        changed.keys().filter_map(|name| signals.get(name)).for_each(|signal| signal.send_replace(()));
    }

    /// Wakes all readers, because their buckets may now have other logs.
    pub(crate) fn close_all(&self) {
        self.0.lock().clear();
    }
}

impl Head {
    /// Visits the entries after a position until `visit` stops. Returns false if the log does not have them all.
    pub(crate) fn read(
        &self,
        view: &View<'_, Tables>,
        name: &[u8],
        mut after: Position,
        mut visit: impl FnMut(RawEntry<'_>) -> ControlFlow<()>,
    ) -> Result<bool, ReadError> {
        let (from, mut is_done) = (block_key(name, after.index.saturating_add(1)), false);
        view.walk(TREES, &from, &mut |key, value| {
            let continues = |block: &Block<'_>| {
                let run = if block.after.index == after.index { block.after.run } else { block.last.run };
                let is_next = block.after.index <= after.index;
                is_same_log(key, &from) && is_next && self.bounds.continues(after, |_| Some(run))
            };
            let Some(block) = Block::decode(key, value).filter(continues) else { return ControlFlow::Break(()) };
            let mut unread = block.entries(name).filter(move |entry| entry.position.index > after.index);
            is_done = unread.try_for_each(&mut visit).is_break() || block.last == self.bounds.last;
            after = block.last;
            if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(is_done)
    }

    pub(crate) fn may_have_expired(&self, now_ms: u64) -> bool {
        self.bytes > 0 && (self.retention_ms == 0 || now_ms.saturating_sub(self.oldest_ms) > self.retention_ms)
    }

    fn is_needed(&self) -> bool {
        self.retention_ms > 0 || self.bytes > 0
    }

    fn encode(self) -> Vec<u8> {
        let Self { bounds: Bounds { trimmed, last }, trimmed_epoch, epoch, retention_ms, oldest_ms, bytes, .. } = self;
        let fields =
            [trimmed.index, trimmed.run, last.index, last.run, trimmed_epoch, epoch, retention_ms, oldest_ms, bytes];
        let optional = Some(self.lost_key_index).filter(|index| *index > 0);
        fields.into_iter().chain(optional).flat_map(u64::to_le_bytes).collect()
    }

    fn decode(mut content: &[u8]) -> Option<Self> {
        let mut position = || take_numbers(&mut content).map(|[index, run]| Position { index, run });
        let bounds = Bounds { trimmed: position()?, last: position()? };
        let [trimmed_epoch, epoch, retention_ms, oldest_ms, bytes] = take_numbers(&mut content)?;
        let [lost_key_index] = take_numbers(&mut content).unwrap_or_default();
        Some(Self { bounds, trimmed_epoch, epoch, retention_ms, oldest_ms, bytes, lost_key_index })
    }
}

impl LogEdit {
    pub(crate) fn put_head(&mut self, name: &[u8], head: Head) {
        let key = metadata_name(name);
        let metadata_entry = head.is_needed().then(|| encode_metadata(&key, &head.encode()).into());
        self.changes.put(METADATA, key.as_bytes().into(), metadata_entry);
        self.heads.insert(name.to_vec(), head);
    }

    /// Deletes the oldest blocks of a log while it `is_excessive`, until the edit has `changes_max` changes.
    pub(crate) fn trim(
        &mut self,
        view: &View<'_, Tables>,
        (name, mut head): (&[u8], Head),
        changes_max: usize,
        is_excessive: impl Fn(&Head) -> bool,
    ) -> Result<(), ReadError> {
        let (from, mut has_more) = (block_key(name, 0), false);
        view.walk(TREES, &from, &mut |key, value| {
            if !is_same_log(key, &from) {
                return ControlFlow::Break(());
            }
            // Blocks from before the log was enabled again are as useless as damaged ones.
            let block = Block::decode(key, value).filter(|block| block.last.index > head.bounds.trimmed.index);
            let bytes = (key.len() + value.len()) as u64;
            // The count is too low after damage to the head.
            (head.oldest_ms, head.bytes) = (block.as_ref().map_or(0, |block| block.wall_ms), head.bytes.max(bytes));
            has_more = self.changes.len() >= changes_max || !is_excessive(&head);
            if has_more {
                return ControlFlow::Break(());
            }
            if let Some(block) = block {
                (head.bounds.trimmed, head.trimmed_epoch) = (block.last, block.epoch);
            }
            head.bytes -= bytes;
            self.changes.put(TREES, key.into(), None);
            ControlFlow::Continue(())
        })?;
        if !has_more {
            (head.bounds.trimmed, head.trimmed_epoch, head.bytes) = (head.bounds.last, head.epoch, 0);
        }
        self.put_head(name, head);
        Ok(())
    }
}

impl Appender<'_> {
    pub(crate) fn note(&mut self, store_key: &StoreKey, before: Option<&[u8]>, after: Option<&[u8]>) {
        self.has_lost_key |= !self.is_paused && loses_key(store_key, before, after);
        if self.is_paused || self.has_lost_key {
            return;
        }
        let Some((bucket, key)) = after.or(before).and_then(record::names) else { return };
        for name in [bucket_of(bucket), ALL_BUCKETS.as_bytes()] {
            if self.heads.get(name).is_none_or(|head| head.retention_ms == 0) {
                continue;
            }
            let Some(digest) = logged_digest(before, after) else { return };
            let blocks = match self.blocks.get_mut(name) {
                Some(blocks) => blocks,
                None => self.blocks.entry(name.to_vec()).or_default(),
            };
            let open = blocks.pop_if(|(_, bytes)| bytes.len() < BLOCK_BYTES);
            let (count, mut bytes) = open.unwrap_or_else(|| (0, Vec::with_capacity(2 * BLOCK_BYTES)));
            let bucket = if bucket == name { &[][..] } else { bucket };
            for part in
                [&digest.to_le_bytes()[..], &(key.len() as u16).to_le_bytes(), &[bucket.len() as u8], bucket, key]
            {
                bytes.extend_from_slice(part);
            }
            blocks.push((count + 1, bytes));
        }
    }

    /// `epoch` is the newest configuration of the changed partitions.
    pub(crate) fn finish(self, run: u64, epoch: u64) -> LogEdit {
        let (mut edit, wall_ms) = (LogEdit::default(), wall_ms());
        if self.has_lost_key {
            for (name, head) in self.heads.iter().filter(|(_, head)| head.retention_ms > 0) {
                let end = Position { index: head.bounds.last.index + 1, run: run_of(name, run) };
                let (bounds, epoch) = (Bounds { trimmed: end, last: end }, head.epoch.max(epoch));
                edit.put_head(name, Head { bounds, trimmed_epoch: epoch, epoch, lost_key_index: end.index, ..*head });
            }
            return edit;
        }
        for (name, blocks) in self.blocks {
            let (mut head, run) = (self.heads[&name], run_of(&name, run));
            head.epoch = head.epoch.max(epoch);
            head.oldest_ms = if head.bytes == 0 { wall_ms } else { head.oldest_ms };
            for (count, entries) in blocks {
                let after = head.bounds.last;
                head.bounds.last = Position { index: after.index + count, run };
                let key = block_key(&name, head.bounds.last.index);
                let numbers = [after.index, after.run, run, head.epoch, wall_ms].map(u64::to_le_bytes);
                let content = [numbers.as_flattened(), &entries[..]].concat();
                let block = [&content[..], &checksum(&key, &content)].concat();
                head.bytes += (key.len() + block.len()) as u64;
                edit.changes.put(TREES, key[..].into(), Some(block.into()));
            }
            edit.put_head(&name, head);
        }
        edit
    }
}

impl<'b> Block<'b> {
    /// `None` if it is damaged.
    fn decode(key: &[u8], value: &'b [u8]) -> Option<Self> {
        let (mut entries, _) =
            value.split_last_chunk::<8>().filter(|(content, sum)| **sum == checksum(key, content))?;
        let [index, previous_run, run, epoch, wall_ms] = take_numbers(&mut entries)?;
        let last = Position { index: u64::from_be_bytes(*key.last_chunk()?), run };
        Some(Self { after: Position { index, run: previous_run }, last, epoch, wall_ms, entries })
    }

    fn entries(&self, name: &'b [u8]) -> impl Iterator<Item = RawEntry<'b>> {
        let (mut rest, run) = (self.entries, self.last.run);
        (self.after.index + 1..).map_while(move |index| {
            let [digest] = take_numbers(&mut rest)?;
            let &[low, high, bucket_bytes] = rest.split_off(..3)? else { return None };
            let bucket = if bucket_bytes == 0 { name } else { rest.split_off(..usize::from(bucket_bytes))? };
            let key = rest.split_off(..usize::from(u16::from_le_bytes([low, high])))?;
            Some(RawEntry { bucket, key, digest, position: Position { index, run } })
        })
    }
}

/// The run of a process in one log. It differs among logs, so that none accepts a position of another.
pub(crate) fn run_of(name: &[u8], run: u64) -> u64 {
    xxh3_64_with_seed(name, run)
}

fn metadata_name(name: &[u8]) -> String {
    format!("{METADATA_PREFIX}{}", String::from_utf8_lossy(name))
}

fn block_key(name: &[u8], index: u64) -> Vec<u8> {
    [&[FEEDS][..], name, &[0], &index.to_be_bytes()].concat()
}

fn is_same_log(key: &[u8], block_key: &[u8]) -> bool {
    key.starts_with(&block_key[..block_key.len() - size_of::<u64>()])
}

fn checksum(key: &[u8], content: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(content, xxh3_64(key)).to_le_bytes()
}

fn take_numbers<const COUNT: usize>(rest: &mut &[u8]) -> Option<[u64; COUNT]> {
    let words: &[[u8; 8]; COUNT] = rest.split_off(..8 * COUNT)?.as_chunks().0.first_chunk()?;
    Some(words.map(u64::from_le_bytes))
}
