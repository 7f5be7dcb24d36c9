//! The node's log of its latest writes ([`dynamo::watch::log`]), which the writer threads append to and watches read.
//!
//! The log is in memory. Closing the store saves it to a file, and the next start continues it, so that a graceful
//! restart leaves no gap. After a crash there is no file, and a new log begins.

use std::{
    fs,
    io::{self, Read, Write},
    path::Path,
    sync::{Arc, OnceLock},
    time::Instant,
};

use dynamo::{
    hint::HintOperation,
    ident::{StoreKey, WriteId},
    replica::{MergeReport, ReplicaReply, WriteOperation},
    version::Dot,
    watch::{
        StoredChange,
        log::{Excerpt, LoggedWrite, ReadFrom, WriteLog},
    },
};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    disk::filesystem,
    error::OpenError,
    wall_clock::wall_ms,
    watch_waiters::{Waiter, Waiters, WatchedKeys},
};

/// Name of the file in the store's folder that holds the saved log: the encoded log, then its checksum.
const FILE: &str = "recent-writes";

/// Format version of the file. Must change whenever the log's encoding does. A file of another format fails its
/// checksum.
const FORMAT: u64 = 1;

/// A log keeps its newest write whatever its size. With default limits, that write, the header and the empty buckets
/// exceed twice the log's limit by less than this.
const FILE_OVERHEAD_BYTES: u64 = 5 << 20;

/// A write that is durable on this node.
#[derive(Clone, Debug)]
pub struct RecentWrite(Arc<(LoggedWrite, OnceLock<Option<StoredChange>>)>);

#[derive(Debug)]
pub struct RecentWrites {
    bytes_max: usize,
    log: Mutex<WriteLog<RecentWrite>>,
    /// Locked after `log`, if both are.
    waiters: Mutex<Waiters>,
    /// The log's start time by the monotonic clock and by the system clock.
    unconfirmed_start: Mutex<Option<(Instant, u64)>>,
}

/// Waits for the next write of some keys. Other writes cost it nothing.
#[derive(Debug)]
pub struct Subscription<'r> {
    recent: &'r RecentWrites,
    waiter: Arc<Waiter>,
}

impl Subscription<'_> {
    /// Returns once one of its keys has been written.
    pub async fn written(&self) {
        self.waiter.wake.notified().await;
    }

    /// The position up to which none of its keys has been written since it began. A reader can skip to there, even if
    /// the writes in between were evicted.
    pub fn quiet_until(&self) -> u64 {
        let log = self.recent.log.lock();
        self.waiter.first.get().map_or(log.last(), |first| first - 1)
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        self.recent.waiters.lock().remove(&self.waiter);
    }
}

impl RecentWrite {
    /// See [`LoggedWrite::change`]. The first reader decodes it, and the result is cached.
    pub fn change(&self) -> Option<&StoredChange> {
        let (write, change) = &*self.0;
        change.get_or_init(|| write.change()).as_ref()
    }
}

impl From<LoggedWrite> for RecentWrite {
    fn from(write: LoggedWrite) -> Self {
        Self(Arc::new((write, OnceLock::new())))
    }
}

impl AsRef<LoggedWrite> for RecentWrite {
    fn as_ref(&self) -> &LoggedWrite {
        &self.0.0
    }
}

impl RecentWrites {
    /// Creates an empty log with a size limit. `id` distinguishes it from the logs of other runs of the node.
    /// `is_first` is true if the store is new.
    pub(crate) fn new(id: u64, bytes_max: u64, is_first: bool) -> Self {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let now_ms = wall_ms();
        Self {
            bytes_max,
            log: Mutex::new(WriteLog::new(id, bytes_max, is_first, now_ms)),
            waiters: Mutex::default(),
            unconfirmed_start: Mutex::new(Some((Instant::now(), now_ms))),
        }
    }

    /// Dates the start of the log again, once peers have confirmed or corrected the time.
    pub fn correct_start(&self) {
        let start = self.unconfirmed_start.lock().take();
        if let Some((started, assumed_ms)) = start {
            self.log.lock().correct_start(assumed_ms, wall_ms().saturating_sub(started.elapsed().as_millis() as u64));
        }
    }

    /// Continues the log that was saved in `folder`, if the shards are still at these positions: a release that does
    /// not know the file may have run since. To be called before the first write, because it deletes the file durably.
    pub(crate) fn load(&self, folder: &Path, positions: impl Iterator<Item = u64>) -> Result<(), OpenError> {
        let path = folder.join(FILE);
        // A log from a run with more memory could exhaust this one's. It is cut short here, and so fails its checksum.
        let file_bytes_max = (self.bytes_max as u64).saturating_mul(2).saturating_add(FILE_OVERHEAD_BYTES);
        let mut bytes = Vec::new();
        let saved = fs::File::open(&path).and_then(|file| file.take(file_bytes_max).read_to_end(&mut bytes));
        match fs::remove_file(&path) {
            Ok(()) => filesystem::sync_directory(folder)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(OpenError::io(path, "could not delete the saved watch log")(error)),
        }
        let log = saved.ok().and_then(|_| {
            let (content, sum) = bytes.split_last_chunk::<8>()?;
            (checksum(content, positions) == *sum).then(|| WriteLog::decode(content, self.bytes_max))?
        });
        match log {
            Some(log) if self.is_on() => *self.log.lock() = log,
            Some(_) => {}
            None => tracing::info!("the saved watch log is outdated, damaged or too large; starting a new one"),
        }
        Ok(())
    }

    /// Saves the log after the last write. It is not flushed: a file that is lost or incomplete costs only a gap.
    pub(crate) fn save(&self, folder: &Path, positions: impl Iterator<Item = u64>) {
        if !self.is_on() {
            return;
        }
        let (path, mut bytes) = (folder.join(FILE), Vec::new());
        self.log.lock().encode(&mut bytes);
        let sum = checksum(&bytes, positions);
        bytes.extend(sum);
        if let Err(error) =
            filesystem::private_file().truncate(true).open(&path).and_then(|mut file| file.write_all(&bytes))
        {
            tracing::warn!(%error, "could not save the watch log; watches will treat this shutdown as a crash");
            // A part of it would only take up space, and the next start deletes it if this fails.
            let _ = fs::remove_file(&path);
        }
    }

    fn is_on(&self) -> bool {
        self.bytes_max > 0
    }

    /// The id of this log, never 0.
    pub fn id(&self) -> u64 {
        self.log.lock().id()
    }

    /// To be called before the log is read, so that each write is either read or noticed.
    pub fn subscribe(&self, keys: WatchedKeys) -> Subscription<'_> {
        Subscription { recent: self, waiter: self.waiters.lock().add(keys) }
    }

    /// Adds what an operation on records has written to `writes`.
    pub(crate) fn written(
        &self,
        operation: &WriteOperation,
        outcome: &ReplicaReply,
        report: &MergeReport,
        writes: &mut Vec<LoggedWrite>,
    ) {
        if self.is_on() {
            LoggedWrite::of_record(operation, outcome, report, writes);
        }
    }

    /// What an operation on hints has written.
    pub(crate) fn kept(&self, operation: &HintOperation, outcome: &ReplicaReply) -> Option<LoggedWrite> {
        self.is_on().then(|| LoggedWrite::of_hint(operation, outcome))?
    }

    /// Adds writes that are durable, before they are acknowledged.
    pub(crate) fn append(&self, written: Vec<LoggedWrite>) {
        if written.is_empty() {
            return;
        }
        let (now_ms, mut log) = (wall_ms(), self.log.lock());
        let (mut waiters, mut woken) = (self.waiters.lock(), Vec::new());
        for write in written {
            if log.accepts(&write, now_ms) {
                waiters.take(&write, log.last() + 1, &mut woken);
                log.append(write, now_ms);
            }
        }
        drop((waiters, log));
        woken.iter().for_each(|waiter| waiter.wake.notify_one());
    }

    /// See [`WriteLog::announce`]. It wakes no reader: after a gap, a watch reads all logs again anyway.
    pub fn announce(&self, store_key: StoreKey, dot: Dot) {
        if self.is_on() {
            self.log.lock().announce(store_key, dot, wall_ms());
        }
    }

    /// See [`WriteLog::witness`].
    pub(crate) fn witness(&self, store_key: StoreKey, record: &[u8], id: WriteId) {
        if self.is_on() {
            self.log.lock().witness(store_key, record, id, wall_ms());
        }
    }

    /// See [`WriteLog::read`].
    pub fn read(&self, bucket: Option<&[u8]>, from: ReadFrom) -> Excerpt<RecentWrite> {
        self.log.lock().read(bucket, from)
    }
}

/// Covers the positions of the shards too, so that the file is valid only for the state of the store that it was saved
/// in.
fn checksum(content: &[u8], positions: impl Iterator<Item = u64>) -> [u8; 8] {
    let seed = positions.fold(FORMAT, |seed, position| xxh3_64_with_seed(&position.to_le_bytes(), seed));
    xxh3_64_with_seed(content, seed).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use bytes::Bytes;
    use dynamo::{
        hlc,
        ident::OpId,
        layout::View,
        operation::Address,
        random::Random,
        record,
        replica::{MergeKind, MergeReport, ReplicaReply, WriteOperation},
        segment::Segment,
        version::{Actor, Content, Dot, Object, Version},
    };

    use super::{FILE, LoggedWrite, ReadFrom, RecentWrites, WatchedKeys};

    fn written(log: &RecentWrites, address: &Address) -> Vec<LoggedWrite> {
        let (mut object, mut writes) = (Object::new(), Vec::new());
        let (dot, clock) = (Dot { actor: Actor(1), seq: 1 }, hlc::clock_of(1));
        object.add(Version { dot, op_id: OpId::NONE, clock, expires: 0, content: Content::Tombstone });
        let (view, record) = (View { bits: 0, prefix: 0, lo: 1, hi: 1 }, record::encode(address, &object).into());
        let merge = WriteOperation::Merge { view, store_key: address.store_key, record, kind: MergeKind::Write };
        log.written(&merge, &ReplicaReply::Stored, &MergeReport::default(), &mut writes);
        writes
    }

    #[test]
    fn a_write_wakes_exactly_the_subscriptions_of_its_key() {
        let (log, mut random, mut woken) = (RecentWrites::new(1, 1_000, true), Random::new(1), 0);
        let word = |random: &mut Random, least: u64| -> Bytes {
            (0..least + random.below(4)).map(|_| *random.choose(b"ab")).collect()
        };
        for position in 1..200 {
            let group = (random.below(3) == 0).then(|| word(&mut random, 1));
            let address = Address::named("one", group.as_deref(), word(&mut random, 1));
            let keys = |_| WatchedKeys {
                bucket: random.choose(&[None, Some(address.bucket.clone()), Some("two".into())]).clone(),
                prefix: word(&mut random, 0),
                segment: *random.choose(&[Segment::WHOLE, Segment::new(1, 2).unwrap()]),
            };
            let subscriptions: Vec<_> = (0..30).map(keys).map(|keys| (log.subscribe(keys.clone()), keys)).collect();
            let writes = written(&log, &address);
            log.append(writes.clone());
            for (subscription, keys) in subscriptions {
                let is_wanted = keys.contains(&writes[0]);
                assert_eq!(std::pin::pin!(subscription.waiter.wake.notified()).enable(), is_wanted, "{keys:?}");
                assert_eq!(subscription.quiet_until(), position - u64::from(is_wanted));
                woken += usize::from(is_wanted);
            }
            assert!(log.waiters.lock().is_empty());
        }
        assert!((500..2_500).contains(&woken), "{woken}");
    }

    #[test]
    fn a_subscription_skips_evicted_writes_of_other_keys_but_none_of_its_own() {
        let log = RecentWrites::new(1, 1_000, true);
        let put = |key: &'static str| log.append(written(&log, &Address::new("inbox".into(), key.into())));
        let keys = WatchedKeys { bucket: Some("inbox".into()), prefix: "ann/".into(), ..WatchedKeys::default() };
        let subscription = log.subscribe(keys);
        let resumed = || log.read(Some(b"inbox"), ReadFrom::After(subscription.quiet_until()));
        (0..100).for_each(|_| put("bob/1"));
        assert_eq!((subscription.quiet_until(), resumed().from, resumed().writes.len()), (100, 100, 0));
        ["ann/1", "ann/2"].into_iter().for_each(put);
        assert_eq!((subscription.quiet_until(), resumed().from, resumed().writes.len()), (100, 100, 2));
        (0..100).for_each(|_| put("bob/1"));
        assert!(subscription.quiet_until() == 100 && resumed().from > 102, "a gap");
    }

    /// The id of the log after a start at these positions: 7 is the saved one, 8 a new one.
    fn id_after_start(folder: &Path, positions: [u64; 2]) -> u64 {
        let log = RecentWrites::new(8, 1_000, false);
        log.load(folder, positions.into_iter()).unwrap();
        assert!(!folder.join(FILE).exists());
        log.id()
    }

    #[test]
    fn a_saved_log_is_continued_once_and_only_if_the_store_is_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path();
        let save = || RecentWrites::new(7, 1_000, true).save(folder, [3, 4].into_iter());
        save();
        assert_eq!(id_after_start(folder, [3, 4]), 7);
        assert_eq!(id_after_start(folder, [3, 4]), 8, "after a crash");
        save();
        assert_eq!(id_after_start(folder, [3, 5]), 8, "another release has written since");
        save();
        let mut bytes = fs::read(folder.join(FILE)).unwrap();
        bytes[9] ^= 1;
        fs::write(folder.join(FILE), bytes).unwrap();
        assert_eq!(id_after_start(folder, [3, 4]), 8, "the file is damaged");
    }

    #[test]
    fn a_full_log_is_continued_unless_the_limit_is_far_lower_now() {
        let (directory, full) = (tempfile::tempdir().unwrap(), RecentWrites::new(7, 12 << 20, true));
        for number in 0..12_000 {
            full.append(written(&full, &Address::new("inbox".into(), format!("{number:01000}").into())));
        }
        for (bytes_max, id) in [(12 << 20, 7), (4 << 20, 7), (2 << 20, 8)] {
            full.save(directory.path(), [3].into_iter());
            let log = RecentWrites::new(8, bytes_max, false);
            log.load(directory.path(), [3].into_iter()).unwrap();
            assert_eq!(log.id(), id);
        }
    }
}
