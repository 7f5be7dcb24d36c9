//! A size-limited cache of the client's recent read replies, which serves bounded-staleness reads (`max_staleness`).

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    operation::{Outcome, Reply},
};
use quick_cache::{Weighter, unsync::Cache};

/// The cache's capacity in bytes.
const BYTES_MAX: u64 = 32 << 20;

/// The memory overhead of one cache entry, in bytes.
const READ_BYTES: usize = 200;

/// The cache of a client's recent reads.
pub(crate) struct RecentReads {
    reads: Mutex<Cache<StoreKey, Read, ByBytes>>,
    /// The number of unfinished writes of each key.
    writes: Mutex<HashMap<StoreKey, usize>>,
}

struct Read {
    /// When the read started, or when the write that invalidated the entry completed.
    at: Instant,
    /// The cached reply; `None` after a write by this client, which invalidates earlier reads.
    reply: Option<Reply>,
}

#[derive(Clone)]
struct ByBytes;

impl RecentReads {
    pub(crate) fn new() -> Self {
        Self { reads: Mutex::new(Cache::with_weighter(BYTES_MAX, ByBytes)), writes: Mutex::default() }
    }

    pub(crate) fn find(&self, key: &StoreKey, limit: Duration) -> Option<Reply> {
        if self.writes().contains_key(key) {
            return None;
        }
        self.lock().get(key).filter(|read| read.at.elapsed() <= limit).and_then(|read| read.reply.clone())
    }

    /// Caches the reply to a read that started at `at`, unless the cache has a newer entry.
    pub(crate) fn keep(&self, key: StoreKey, at: Instant, reply: &Reply) {
        copied(reply).into_iter().for_each(|copy| self.note(key, at, Some(copy)));
    }

    /// Makes lookups of the key miss until [`RecentReads::end_write`].
    pub(crate) fn begin_write(&self, key: StoreKey) {
        *self.writes().entry(key).or_default() += 1;
    }

    pub(crate) fn end_write(&self, key: StoreKey) {
        match self.writes().entry(key) {
            Entry::Occupied(count) if *count.get() == 1 => _ = count.remove(),
            count => _ = count.and_modify(|count| *count -= 1),
        }
    }

    /// Invalidates all earlier reads of a key that the client has written.
    pub(crate) fn forget(&self, key: StoreKey) {
        self.note(key, Instant::now(), None);
    }

    /// Invalidates the whole cache, after the client has deleted keys without knowing their names.
    pub(crate) fn forget_all(&self) {
        let mut reads = self.lock();
        let keys: Vec<StoreKey> = reads.iter().map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| reads.insert(key, Read { at: Instant::now(), reply: None }));
    }

    fn note(&self, key: StoreKey, at: Instant, reply: Option<Reply>) {
        let mut reads = self.lock();
        if reads.peek(&key).is_none_or(|known| known.at < at) {
            reads.insert(key, Read { at, reply });
        }
    }

    fn lock(&self) -> MutexGuard<'_, Cache<StoreKey, Read, ByBytes>> {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn writes(&self) -> MutexGuard<'_, HashMap<StoreKey, usize>> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Weighter<StoreKey, Read> for ByBytes {
    fn weight(&self, _key: &StoreKey, read: &Read) -> u64 {
        let bytes = match read.reply.as_ref().map(|reply| &reply.outcome) {
            Some(Outcome::Found { siblings, .. }) => siblings.iter().map(|one| one.value.len() + READ_BYTES).sum(),
            _ => 0,
        };
        (bytes + READ_BYTES) as u64
    }
}

/// Deep-copies the reply to a read. The original shares its buffer with all replies that arrived with it.
fn copied(Reply { outcome, receipt }: &Reply) -> Option<Reply> {
    let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    let outcome = match outcome {
        Outcome::Found { siblings, context } => {
            let mut siblings = siblings.clone();
            siblings.iter_mut().for_each(|sibling| sibling.value = copy(&sibling.value));
            Outcome::Found { siblings, context: copy(context) }
        }
        Outcome::NotFound { context } => Outcome::NotFound { context: copy(context) },
        Outcome::Stored { .. } | Outcome::Failed(_) => return None,
    };
    Some(Reply { outcome, receipt: receipt.clone() })
}

#[cfg(test)]
mod tests {
    use dynamo::operation::Sibling;

    use super::{Bytes, Duration, Instant, Outcome, RecentReads, Reply, StoreKey};

    fn reply(value: &'static str) -> Reply {
        Reply { outcome: Outcome::NotFound { context: value.into() }, receipt: dynamo::operation::Receipt::default() }
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let (reads, value) = (RecentReads::new(), Bytes::from(vec![0; 1 << 20]));
        let sibling = Sibling { value_bytes: 1 << 20, value, clock: 1, hash: 1, expires: 0 };
        let outcome = Outcome::Found { siblings: vec![sibling], context: Bytes::new() };
        let reply = Reply { outcome, receipt: dynamo::operation::Receipt::default() };
        let keys: Vec<StoreKey> = (0..100_u32).map(|key| StoreKey::of(b"b", &key.to_le_bytes())).collect();
        keys.iter().for_each(|key| reads.keep(*key, Instant::now(), &reply));
        let kept = keys.iter().filter(|key| reads.find(key, Duration::from_secs(60)).is_some()).count();
        assert!((16..=32).contains(&kept), "{kept} megabytes are kept");
    }

    #[test]
    fn a_read_counts_until_it_is_too_old_or_this_client_has_written() {
        let (reads, key, now) = (RecentReads::new(), StoreKey::of(b"b", b"k"), Instant::now());
        let old = now.checked_sub(Duration::from_secs(5)).unwrap();
        reads.note(key, old, Some(reply("old")));
        assert_eq!(reads.find(&key, Duration::from_secs(60)), Some(reply("old")));
        assert_eq!(reads.find(&key, Duration::from_secs(4)), None);
        reads.note(key, now, Some(reply("new")));
        reads.note(key, old, Some(reply("late")));
        assert_eq!(reads.find(&key, Duration::from_secs(60)), Some(reply("new")));
        reads.note(key, Instant::now(), None);
        reads.note(key, now, Some(reply("from before the write")));
        assert_eq!(reads.find(&key, Duration::from_secs(60)), None);
    }
}
