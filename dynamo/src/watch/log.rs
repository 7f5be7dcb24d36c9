//! A node's in-memory log of recent writes, which watches read. This module decides which writes are logged, and
//! `history` which are evicted. It is not a write-ahead log: only watches read it, and the other owners log the same
//! writes.

mod history;

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64;

use self::history::{BucketLog, Entry, Eviction, History};
use super::{
    Announcement, Lineage, Notice, StoredChange,
    announcement::{Pending, Subject},
};
use crate::{
    crdt::{codec::for_clients, siblings::JoinedState},
    hint::HintOperation,
    hlc,
    ident::{OpTag, RECORDS_BUCKET, StoreKey, WriteId},
    record,
    replica::{MergeKind, MergeReport, Minted, ReplicaReply, WriteOperation},
    version::{CausalContext, Dot, Object, Version},
};

/// Repairs of writes older than this are not logged, or they would flood the log. The owners that acknowledged the
/// write have logged it, or an [`Announcement`] of it.
pub const LATE_MS: u64 = 60_000;

/// The memory overhead of a log entry, in addition to its record.
const ENTRY_BYTES: usize = 160;

/// The maximum number of writes that are read at once, so that a reader does not hold up the writers.
const READ_MAX: usize = 1_024;

/// The maximum number of entries that are searched for a write that this node confirms as a witness: about 100 ms of a
/// busy bucket. An older write is announced needlessly.
const SEARCH_MAX: usize = 16_384;

/// The maximum number of operations that a log remembers for [`Notice`]s of overwritten retries. They take 1 MB.
const OPERATIONS_MAX: usize = 65_536;

/// A version in a record that a node has stored durably.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedWrite {
    pub(super) store_key: StoreKey,
    record: Bytes,
    /// The version's index in the record; `None` for the one with the highest clock.
    index: Option<u16>,
    /// Whether this is a replicated copy from another node, rather than a new version or a vote.
    is_copy: bool,
    /// See [`MergeReport::is_conflict`].
    is_conflict: bool,
    /// See [`MergeReport::has_siblings`]. Unlike a new conflict, this does not cause an old copy to be logged.
    has_siblings: bool,
    /// Whether the replica already had a write that replaces it.
    is_overwritten: bool,
    /// Set if the entry is not a change but a [`Notice`] for this operation.
    retry: Option<OpTag>,
    /// See [`Notice::logged_clock`]. Not persisted.
    logged_clock: u64,
}

/// Where a reader begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFrom {
    /// After this position.
    After(u64),
    /// At the first write stored at or after this time, in milliseconds since 1970.
    Time(u64),
    /// After the newest write.
    Now,
}

/// A part of the log.
#[derive(Debug)]
pub struct Excerpt<T> {
    pub log: u64,
    /// The excerpt has the writes after this position ...
    pub from: u64,
    /// ... and up to this one.
    pub next: u64,
    /// The position of the newest write.
    pub last: u64,
    /// From this time on the log is complete.
    pub since_ms: u64,
    /// The newest announcement of a write that was not logged, in any bucket.
    pub announcement: Announcement,
    /// See [`super::Page::highest_clock`].
    pub highest_clock: u64,
    /// With their positions.
    pub writes: Vec<(u64, T)>,
}

/// The log. `T` is a [`LoggedWrite`] with whatever its readers share.
#[derive(Debug)]
pub struct WriteLog<T> {
    id: u64,
    last: u64,
    history: History<T>,
    announcements: Pending,
    /// A direct-mapped cache of the logged operations and their clocks. A miss can only cause a needless gap.
    operations: Vec<(u64, u64)>,
    highest_clock: u64,
}

impl LoggedWrite {
    /// Adds what an operation on records has written to `writes`.
    pub fn of_record(operation: &WriteOperation, outcome: &ReplicaReply, report: &MergeReport, writes: &mut Vec<Self>) {
        match (operation, outcome) {
            (WriteOperation::Mint { address, write, .. }, ReplicaReply::Minted(minted)) => {
                let logged = Self::minted(address.store_key, minted);
                writes.extend(logged.as_notice(minted.kind(write.fencing.tag)));
                writes.push(logged);
            }
            (WriteOperation::Merge { store_key, record, kind, .. }, ReplicaReply::Stored | ReplicaReply::Digest(_)) => {
                let is_copy = matches!(kind, MergeKind::Repair | MergeKind::Touch(_));
                let write = match report.adopted.clone() {
                    Some(adopted) => Self { is_copy, ..Self::new(*store_key, adopted) },
                    None => Self::received(*store_key, record, is_copy),
                };
                writes.extend(write.as_notice(*kind));
                write.split(report, writes);
            }
            // An import that is retried afterwards finds nothing new, yet counts this replica toward its quorum.
            (WriteOperation::Rebuild { store_key, record: Some(record), .. }, ReplicaReply::Stored) => {
                Self::received(*store_key, record, true).split(report, writes);
            }
            // At any age, because regions can be apart for long.
            (WriteOperation::Import { store_key, .. }, ReplicaReply::Record(merged)) => {
                Self::new(*store_key, merged.clone()).split(report, writes);
            }
            (WriteOperation::Import { store_key, record, .. }, ReplicaReply::Stored) if report.is_conflict => {
                Self::received(*store_key, record, true).split(report, writes);
            }
            // A transaction that only sets or drops an intent proposes a version that is already in a majority's logs.
            (WriteOperation::Vote { store_key, record, .. }, ReplicaReply::Stored) if !record::is_accepted(record) => {
                writes.push(Self::received(*store_key, record, false));
            }
            _ => {}
        }
    }

    /// The write that a hint operation has stored, if any.
    pub fn of_hint(operation: &HintOperation, outcome: &ReplicaReply) -> Option<Self> {
        match (operation, outcome) {
            (HintOperation::Mint { address, .. }, ReplicaReply::Minted(minted)) => {
                Some(Self::minted(address.store_key, minted))
            }
            (HintOperation::Keep { store_key, record, .. }, ReplicaReply::Stored) => {
                Some(Self::received(*store_key, record, true))
            }
            _ => None,
        }
    }

    fn new(store_key: StoreKey, record: Bytes) -> Self {
        Self {
            store_key,
            record,
            index: None,
            is_copy: false,
            is_conflict: false,
            has_siblings: false,
            is_overwritten: false,
            retry: None,
            logged_clock: 0,
        }
    }

    fn as_notice(&self, kind: MergeKind) -> Option<Self> {
        let MergeKind::Retry(tag) = kind else { return None };
        Some(Self { retry: Some(tag), ..Self::new(self.store_key, self.record.clone()) })
    }

    /// Its stored bucket name and key, without decoding the record.
    pub fn names(&self) -> Option<(&[u8], &[u8])> {
        record::names(&self.record)
    }

    pub fn store_key(&self) -> StoreKey {
        self.store_key
    }

    /// The notice that it is, if any.
    pub fn notice(&self, position: u64) -> Option<Notice> {
        let (store_key, operation) = (self.store_key, self.operation(self.retry?));
        record::decode(&store_key, &self.record).ok()?;
        Some(Notice { store_key, operation, logged_clock: self.logged_clock, position })
    }

    fn operation(&self, tag: OpTag) -> u64 {
        tag.bits() ^ xxh3_64(&self.store_key.0)
    }

    /// After a retry, or with clock skew, the minted version need not be the newest.
    fn minted(store_key: StoreKey, minted: &Minted) -> Self {
        let mut write = Self::new(store_key, minted.record.clone());
        if (minted.retried || record::newest_clock(&minted.record) != Some(minted.clock))
            && let Ok(record) = record::decode(&store_key, &minted.record)
        {
            let is_minted = |it: &Version| Some(record.object.change_dot(it)) == minted.dot;
            write.index = (0..).zip(&record.object.versions).find(|(_, it)| is_minted(it)).map(|it| it.0);
        }
        write
    }

    /// Copies the record, which would keep its whole message in memory.
    fn received(store_key: StoreKey, record: &[u8], is_copy: bool) -> Self {
        Self { is_copy, ..Self::new(store_key, Bytes::copy_from_slice(record)) }
    }

    /// Adds one write for the newest version of a merge, and one for each other version that has arrived with it.
    fn split(self, report: &MergeReport, writes: &mut Vec<Self>) {
        if report.is_plain() {
            return writes.push(self);
        }
        let Ok(record) = record::decode(&self.store_key, &self.record) else { return };
        let versions = &record.object.versions;
        let newest = versions.iter().map(|version| (version.clock, version.dot)).max();
        for (index, version) in (0..).zip(versions) {
            let is_newest = newest == Some((version.clock, version.dot));
            // A plain write over a counter, set or map mints a second version, which records what it has removed.
            let next = (version.clock, Dot { seq: version.dot.seq + 1, ..version.dot });
            let is_write = || !version.is_state() || versions.iter().all(|other| (other.clock, other.dot) != next);
            if is_newest || report.arrived.contains(&version.dot) && is_write() {
                let is_overwritten = report.overwritten.contains(&version.dot);
                // No log in this region has a write that expired in transit, yet it replaces older values.
                let is_unseen = version.is_stripped() && !self.is_copy && report.arrived.contains(&version.dot);
                writes.push(Self {
                    index: Some(index),
                    is_conflict: report.is_conflict || is_unseen,
                    has_siblings: report.has_siblings,
                    is_overwritten,
                    ..self.clone()
                });
            }
        }
    }

    /// Whether it is logged without an announcement. A vote on an old value is: it may make the value take effect.
    fn is_news(&self, now_ms: u64) -> bool {
        match record::newest_clock(&self.record) {
            None | Some(0) => self.retry.is_some(),
            Some(clock) => !self.is_copy || self.is_conflict || now_ms <= hlc::wall_ms_of(clock) + LATE_MS,
        }
    }

    /// The version, without a position. `None` for a notice, and if the record is damaged, is a copy of a register,
    /// which is no vote, or has expired and was stripped, and has no [`Self::survivor`].
    pub fn change(&self) -> Option<StoredChange> {
        let record = record::decode(&self.store_key, &self.record).ok()?;
        let is_register = record.object.register.is_some();
        if is_register && self.is_copy || self.retry.is_some() {
            return None;
        }
        let (object, versions) = (&record.object, &record.object.versions);
        let newest = versions.iter().max_by_key(|version| (version.clock, version.dot))?;
        let version = self.index.map_or(Some(newest), |index| versions.get(usize::from(index)))?;
        let version = if version.is_stripped() { self.survivor(object, version)? } else { version };
        if version.is_demoted() {
            return None;
        }
        let value = version.content.bytes().filter(|_| !version.is_emptied());
        // Concurrent updates are shown joined, as a read shows them.
        let joined =
            (versions.len() > 1 && version.is_state()).then(|| JoinedState::of(object, newest.clock).sibling());
        let (value, expires) = match (joined.flatten(), value) {
            (Some(joined), _) => (Some(joined.value), joined.expires),
            (None, Some(value)) => (Some(for_clients(value).unwrap_or_else(|| value.clone())), version.expires),
            (None, None) => (None, 0),
        };
        Some(StoredChange {
            bucket: record.bucket.clone(),
            key: record.key.clone(),
            value,
            clock: version.clock,
            expires,
            id: hash_of(object.change_dot(version)) ^ xxh3_64(&self.store_key.0),
            ballot: if is_register { hash_of(object.ballot().dot()) } else { 0 },
            position: 0,
            lineage: (!is_register).then(|| Lineage {
                dot: object.change_dot(version),
                operation: OpTag::of(version.op_id)
                    .filter(|_| !version.is_stripped())
                    .map_or(0, |tag| self.operation(tag)),
                replaced: replaced(object),
                is_conflict: self.is_conflict || self.has_siblings || versions.len() > 1,
                is_overwritten: self.is_overwritten,
            }),
        })
    }

    /// Bounds the version's clock without decoding the record.
    pub(super) fn possible_clocks(&self) -> RangeInclusive<u64> {
        let newest = record::newest_clock(&self.record).unwrap_or(0);
        if self.index.is_some() { 0..=newest } else { newest..=newest }
    }

    /// The announcements that it closes. Decodes the record.
    pub(super) fn subjects(&self) -> Vec<Subject> {
        let subjects = self.change().and_then(|change| {
            let (dot, object) = (change.lineage?.dot, record::decode(&self.store_key, &self.record).ok()?.object);
            let version = object.versions.iter().find(|it| object.change_dot(it) == dot)?;
            Some([Subject::Import(dot), Subject::Witnessed(WriteId::new(version.clock, version.op_id))])
        });
        subjects.into_iter().flatten().collect()
    }

    /// The version to report for a stripped version that may have removed other values: the newest value, or else the
    /// stripped version as a delete. A copy that may lack the replica's values reports no delete: the key may still
    /// have one.
    fn survivor<'o>(&self, object: &'o Object, stripped: &'o Version) -> Option<&'o Version> {
        let values = object.versions.iter().filter(|it| it.content.bytes().is_some() && !it.is_emptied());
        let is_partial = self.is_overwritten || self.is_copy && self.has_siblings;
        let delete = (!is_partial).then_some(stripped);
        values.max_by_key(|it| (it.clock, it.dot)).or(delete).filter(|_| self.is_conflict)
    }

    /// The fields besides the record, as one number.
    fn flags(&self) -> u64 {
        let index = self.index.map_or(0, |index| u64::from(index) + 1);
        u64::from(self.is_copy)
            | u64::from(self.is_conflict) << 1
            | u64::from(self.is_overwritten) << 2
            | u64::from(self.has_siblings) << 3
            | index << 4
            | self.retry.map_or(0, OpTag::bits) << (u64::BITS - OpTag::BITS)
    }

    fn with_flags(self, flags: u64) -> Self {
        let index = ((flags & u64::MAX >> OpTag::BITS) >> 4).checked_sub(1).map(|index| index as u16);
        Self {
            index,
            is_copy: flags & 1 != 0,
            is_conflict: flags & 2 != 0,
            is_overwritten: flags & 4 != 0,
            has_siblings: flags & 8 != 0,
            retry: OpTag::from_bits(flags >> (u64::BITS - OpTag::BITS)),
            ..self
        }
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.record.len()
    }
}

impl AsRef<Self> for LoggedWrite {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl ReadFrom {
    /// Where the log `own` is read for a request that continues `log` after a position, or begins at `since_ms`.
    pub fn of_request(own: u64, log: u64, after: u64, since_ms: u64) -> Self {
        match log {
            0 if since_ms > 0 => Self::Time(since_ms),
            0 => Self::Now,
            _ if log == own => Self::After(after),
            _ => Self::After(0),
        }
    }
}

impl<T: Clone + AsRef<LoggedWrite> + From<LoggedWrite>> WriteLog<T> {
    /// An empty log; `id` distinguishes it from the node's other logs. Unless it is the node's first, position 1
    /// represents the writes of earlier logs and counts as evicted, so that a reader that needs all of the node's
    /// writes sees a gap.
    pub fn new(id: u64, bytes_max: usize, is_first: bool, now_ms: u64) -> Self {
        let last = u64::from(!is_first);
        let forgotten = Eviction { position: last, since_ms: now_ms };
        Self {
            id: id.max(1),
            last,
            history: History::new(bytes_max, forgotten),
            announcements: Pending::default(),
            operations: alloc::vec![(0, 0); (bytes_max / ENTRY_BYTES).clamp(1, OPERATIONS_MAX)],
            highest_clock: 0,
        }
    }

    /// Never 0.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The position of the newest write.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Replaces the time that was given to [`Self::new`], which a node must do before it has compared its clock.
    pub fn correct_start(&mut self, assumed_ms: u64, actual_ms: u64) {
        self.history.correct_time(assumed_ms, actual_ms);
    }

    /// Whether a write belongs in the log. An announced one does at any age, however long its import has taken.
    pub fn accepts(&self, write: &LoggedWrite, now_ms: u64) -> bool {
        let is_internal = write.names().is_some_and(|(bucket, _)| bucket == RECORDS_BUCKET.as_bytes());
        !is_internal && (write.is_news(now_ms) || self.announcements.contains(write))
    }

    /// Adds a write. To be called before it is acknowledged: then a write that W nodes have acknowledged is in W logs.
    pub fn append(&mut self, mut write: LoggedWrite, now_ms: u64) {
        if let Some(operation) = write.retry.map(|tag| write.operation(tag)) {
            let (cached, clock) = *self.slot(operation);
            write.logged_clock = if cached == operation { clock } else { 0 };
        } else if let Some((op_id, clock)) = record::origin(&write.record, write.index)
            && let Some(operation) = OpTag::of(op_id).map(|tag| write.operation(tag))
        {
            *self.slot(operation) = (operation, clock);
            self.highest_clock = self.highest_clock.max(clock);
        }
        self.announcements.remove(&write);
        self.last += 1;
        self.insert(self.last, now_ms, write);
        self.history.evict(self.last);
    }

    fn slot(&mut self, operation: u64) -> &mut (u64, u64) {
        // The lowest bit of a tag is constant.
        let index = (operation >> 1) as usize % self.operations.len();
        &mut self.operations[index]
    }

    /// Notes that other owners may import a write that this node lacks.
    pub fn announce(&mut self, store_key: StoreKey, dot: Dot, now_ms: u64) {
        self.add_announcement(store_key, Subject::Import(dot), now_ms);
    }

    /// Announces a write that the stored `record` has replaced, unless it is in the log.
    pub fn witness(&mut self, store_key: StoreKey, record: &[u8], id: WriteId, now_ms: u64) {
        let bucket = self.history.bucket(bucket_hash(record));
        let latest = bucket.into_iter().flat_map(|bucket| bucket.entries.iter().rev().take(SEARCH_MAX));
        let is_logged = latest.map(|entry| entry.write.as_ref()).any(|write| {
            write.store_key == store_key
                && write.possible_clocks().contains(&id.clock)
                && write.subjects().contains(&Subject::Witnessed(id))
        });
        if !is_logged {
            self.add_announcement(store_key, Subject::Witnessed(id), now_ms);
        }
    }

    fn add_announcement(&mut self, store_key: StoreKey, subject: Subject, now_ms: u64) {
        self.last += 1;
        self.announcements.add(store_key, subject, Announcement { position: self.last, at_ms: now_ms });
    }

    fn insert(&mut self, position: u64, at_ms: u64, write: LoggedWrite) {
        self.history.push(bucket_hash(&write.record), Entry { position, at_ms, write: write.into() });
    }

    /// The next writes of a bucket, or of all. There may be writes of other buckets among them.
    pub fn read(&self, bucket: Option<&[u8]>, from: ReadFrom) -> Excerpt<T> {
        let bucket = bucket.map(xxh3_64);
        let evicted = self.history.last_eviction(bucket);
        let wanted = match from {
            ReadFrom::After(position) => position.min(self.last),
            ReadFrom::Time(since_ms) => self.history.first_since(bucket, since_ms).map_or(self.last, |first| first - 1),
            ReadFrom::Now => self.last,
        };
        let from = wanted.max(evicted.position);
        let entries = self.history.after(bucket, from, READ_MAX + 1);
        let next = entries.get(READ_MAX).map_or(self.last, |unread| unread.position - 1);
        let writes = entries.iter().take(READ_MAX).map(|entry| (entry.position, entry.write.clone())).collect();
        let announcement = self.announcements.newest();
        Excerpt {
            log: self.id,
            from,
            next,
            last: self.last,
            since_ms: evicted.since_ms,
            announcement,
            highest_clock: self.highest_clock,
            writes,
        }
    }

    /// Appends the log to `bytes`, for [`Self::decode`]. The format has no checksum of its own.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        let Eviction { position, since_ms } = self.history.forgotten();
        put_numbers(bytes, [self.id, self.last, position, since_ms, self.history.buckets().len() as u64]);
        for BucketLog { name, entries, evicted, .. } in self.history.buckets() {
            put_numbers(bytes, [*name, evicted.position, evicted.since_ms, entries.len() as u64]);
            for Entry { position, at_ms, write } in entries {
                let LoggedWrite { store_key, record, .. } = write.as_ref();
                put_numbers(bytes, [*position, *at_ms, write.as_ref().flags(), record.len() as u64]);
                bytes.put_slice(&store_key.0);
                bytes.put_slice(record);
            }
        }
        // Only under cluster version 4, so a release that can't read this never has to.
        if let Announcement { position: position @ 1.., at_ms } = self.announcements.newest() {
            put_numbers(bytes, [position, at_ms]);
        }
    }

    /// The log that was encoded, cut to `bytes_max`; `None` if the bytes are malformed.
    pub fn decode(mut bytes: &[u8], bytes_max: usize) -> Option<Self> {
        let [id, last, position, since_ms, buckets] = take_numbers(&mut bytes)?;
        let history = History::new(bytes_max, Eviction { position, since_ms });
        let mut log = Self { last, history, ..Self::new(id, bytes_max, true, 0) };
        for _ in 0..buckets {
            let [name, position, since_ms, entries] = take_numbers(&mut bytes)?;
            log.history.restore_bucket(name, Eviction { position, since_ms });
            for _ in 0..entries {
                let [position, at_ms, flags, length] = take_numbers(&mut bytes)?;
                let (store_key, rest) = bytes.split_first_chunk()?;
                let (record, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
                log.insert(
                    position,
                    at_ms,
                    LoggedWrite::received(StoreKey(*store_key), record, false).with_flags(flags),
                );
                bytes = rest;
            }
        }
        if let Some([position, at_ms]) = take_numbers(&mut bytes) {
            log.announcements = Pending::up_to(Announcement { position, at_ms });
        }
        log.history.finish_restoring();
        log.history.evict(last);
        bytes.is_empty().then_some(log)
    }
}

fn bucket_hash(record: &[u8]) -> u64 {
    xxh3_64(record::bucket(record).unwrap_or_default())
}

/// The part of an object's context that covers none of its versions.
fn replaced(object: &Object) -> CausalContext {
    let below_versions = |(actor, seq)| {
        let first = object.versions.iter().map(|it| object.change_dot(it)).filter(|dot| dot.actor == actor).min();
        Dot { actor, seq: first.map_or(seq, |dot| dot.seq - 1) }
    };
    object.context.iter().map(below_versions).filter(|dot| dot.seq > 0).collect()
}

fn put_numbers<const N: usize>(bytes: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| bytes.put_u64_le(number));
}

fn take_numbers<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    (bytes.len() >= 8 * N).then(|| core::array::from_fn(|_| bytes.get_u64_le()))
}

/// A number that identifies a dot, never 0.
fn hash_of(dot: Dot) -> u64 {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&dot.actor.0.to_le_bytes());
    bytes[8..].copy_from_slice(&dot.seq.to_le_bytes());
    xxh3_64(&bytes).max(1)
}

#[cfg(test)]
mod tests;
