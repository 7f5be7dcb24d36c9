//! Evicts entries from cache buckets to keep them below their quotas on this node. The entries are chosen by sampling
//! ([`dynamo::reap::Sample`]).
//!
//! An eviction is a read and a delete at `quorum`, like those of any client. Removing a record locally would let repair
//! bring it back, or an older value from another replica.

use std::{collections::BTreeMap, time::Duration};

use dynamo::{
    hlc,
    ident::{OpId, StoreKey},
    layout::{ConflictRule, Level, View, bucket_of},
    operation::{Action, Basis, Consistency, Operation, Outcome},
    reap::{Claim, Entry, ReadCoverage, Sample, overflows},
    record,
    region_role::RegionRole,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
};
use futures_util::future::join_all;

use super::{
    backlog::Backlog,
    tasks::{BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, PAUSE_MIN, is_first},
    warm_up::WarmUp,
};
use crate::{Cache, ClusterState, Host};

/// How long a cache may overflow before it is reported as full, which makes cache adapters skip their writes. Until
/// then, clients are asked to retry. A write that times out meanwhile fails as `unavailable`.
const OVERFLOW_WAIT: Duration = Duration::from_secs(3);

/// A node that is warming up leaves an overflowing cache to the other owners for this long.
const WARM_OVERFLOW_WAIT: Duration = Duration::from_secs(2);

/// While the store is nearly full, a cache's limit is lowered to its current size at this interval, since freed space
/// shows only after a checkpoint. Afterward, the limit grows by the fraction below at each interval.
const RESIZE_INTERVAL: Duration = Duration::from_secs(1);
const GROWTH_DIVISOR: u64 = 32;

/// The minimum to which low disk space shrinks a cache's limit. From there it can recover within minutes.
const LIMIT_BYTES_MIN: u64 = 256 << 10;

/// Bounds on the wait for other owners' deletes to arrive. Within them, the wait is as long as a local batch takes.
const PEER_WAIT: Duration = Duration::from_millis(10);
const PEER_WAIT_MAX: Duration = Duration::from_millis(200);
const UNTIMED_PEER_WAIT: Duration = Duration::from_millis(100);

/// The pause after a pass that evicted nothing: a multiple of the time spent sampling, and its minimum.
const IDLE_FACTOR: u32 = 4;
const IDLE_MIN: Duration = Duration::from_millis(50);

/// The eviction state of one cache.
#[derive(Default)]
struct Evictor {
    /// Where the next sample begins: a partition, and a key in it.
    cursor: (u32, Option<StoreKey>),
    overflowing_since: Option<Duration>,
    /// Whether the last pass needed to evict entries, but could not.
    has_failed: bool,
    /// The read coverage of the last sample.
    coverage: ReadCoverage,
    /// When the cache's limit was last lowered, and last raised.
    shrunk_at: Duration,
    grown_at: Duration,
    next_pass: Duration,
    warm_up: Option<WarmUp>,
    /// The claim as last read, which applies while its owners are unreachable.
    claim: Option<Option<Claim>>,
}

/// Never returns.
pub(super) async fn evict(host: &impl Host) {
    let (mut backlog, mut checked_at) = (Backlog::default(), host.uptime());
    let has_peers = host.members().others().next().is_some();
    let stored = host.caches().into_iter().filter(|cache| has_peers && cache.size.entry_bytes > 0);
    let warming = |size| Evictor { warm_up: Some(WarmUp::new(checked_at, size)), ..Evictor::default() };
    let mut evictors: BTreeMap<String, Evictor> = stored.map(|cache| (cache.name, warming(cache.size))).collect();
    loop {
        let caches = host.caches();
        evictors = caches.iter().map(|it| (it.name.clone(), evictors.remove(&it.name).unwrap_or_default())).collect();
        host.reaping().progress().caches.retain(|name, _| evictors.contains_key(name));
        if caches.is_empty() {
            host.reaping().progress().tombstone_backlog = None;
        } else if host.elapsed(checked_at) >= IDLE_MIN {
            backlog.update(host, &caches);
            let is_crowded = host.is_store_crowded();
            evictors.values_mut().zip(&caches).for_each(|(evictor, cache)| evictor.resize(host, cache, is_crowded));
            checked_at = host.uptime();
        }
        let passes = evictors.values_mut().zip(caches).map(|(evictor, cache)| evictor.pass(host, cache));
        if !join_all(passes).await.contains(&true) {
            host.sleep(PAUSE_MIN).await;
            host.timeout(host.tuning().reaper_poll, host.reaping().cache_filled.notified()).await;
        }
    }
}

impl Evictor {
    /// Lowers the limit of a cache whose quota exceeds the store's disk space.
    fn resize(&mut self, host: &impl Host, cache: &Cache, is_crowded: bool) {
        let (now, mut progress) = (host.uptime(), host.reaping().progress());
        let limit = &mut progress.cache(&cache.name).limit;
        if is_crowded && (limit.is_none() || now >= self.shrunk_at + RESIZE_INTERVAL) {
            *limit = Some(cache.size.entry_bytes.min(limit.unwrap_or(u64::MAX)).max(LIMIT_BYTES_MIN));
            (self.shrunk_at, self.grown_at) = (now, now);
        } else if !is_crowded && now >= self.grown_at + RESIZE_INTERVAL {
            *limit = limit.map(|bytes| bytes + bytes / GROWTH_DIVISOR).filter(|bytes| *bytes < cache.bytes_max);
            self.grown_at = now;
        }
    }

    /// Returns whether it has deleted anything.
    async fn pass(&mut self, host: &impl Host, Cache { name, size, bytes_max: quota }: Cache) -> bool {
        let (began, reaping) = (host.uptime(), host.reaping());
        let (limit, counted, can_reap) =
            (reaping.cache_limit(&name, quota), reaping.counted_bytes(size), reaping.can_reap());
        let is_out_of_room = reaping.progress().lacks_room_for_tombstones && size.has_many_tombstones(limit);
        if is_out_of_room || size.needs_audit(limit) {
            reaping.hurry(Vec::new());
        }
        let is_due = self.coverage.is_due(size, limit);
        self.has_failed &= is_due;
        self.overflowing_since = self.overflowing_since.or(Some(began)).filter(|_| overflows(counted, limit, quota));
        let overflowed = self.overflowing_since.map_or(Duration::ZERO, |since| began - since);
        let is_urgent = limit < quota || overflowed >= WARM_OVERFLOW_WAIT;
        self.warm_up.take_if(|warm_up| is_urgent || !warm_up.continues(began, size, quota));
        {
            let mut progress = reaping.progress();
            let cache = progress.cache(&name);
            cache.is_exhausted = overflowed >= OVERFLOW_WAIT || !can_reap && self.has_failed;
            cache.refuses_new_keys = is_out_of_room && !can_reap;
            cache.is_warming_up = self.warm_up.is_some();
        }
        if !is_due || began < self.next_pass || self.warm_up.is_some() {
            return false;
        }
        self.claim = host.claim(&name, &host.layout()).await.ok().or(self.claim.take());
        let Some(claim) = self.claim.clone() else {
            (self.has_failed, self.next_pass) = (true, host.uptime() + IDLE_MIN);
            return false;
        };
        let rows = host.partition_statuses();
        let views = rows.iter().filter(|row| !row.is_moved).map(|row| (row.view.prefix, row.view)).collect();
        let sampled_at = host.uptime();
        let (mut sample, took) = (self.sample(host, &name, claim, &views).await, host.elapsed(sampled_at));
        self.coverage = sample.coverage();
        // Other owners may have evicted meanwhile, and the sample then lacks their victims.
        let Some(Cache { size, .. }) = host.cache(&name).filter(|it| self.coverage.is_due(it.size, limit)) else {
            return false;
        };
        // The store is short of space, and their tombstones would stay.
        if limit < quota && !can_reap {
            sample.spare_short_values();
        }
        let victims = sample.victims(size, limit, host.wall_ms(), dating_ms(host, &name));
        self.has_failed = !evict_all(host, &name, victims, &views).await;
        if self.has_failed {
            self.next_pass = host.uptime() + IDLE_MIN.max(took * IDLE_FACTOR);
        }
        !self.has_failed
    }

    /// Reads on from the cursor, at most once around the node's partitions.
    async fn sample(
        &mut self,
        host: &impl Host,
        name: &str,
        claim: Option<Claim>,
        views: &BTreeMap<u32, View>,
    ) -> Sample {
        let (mut sample, (first, resumed), mut yielded_at) = (Sample::new(claim), self.cursor, host.uptime());
        for (&partition, view) in views.range(first..).chain(views.range(..first)) {
            let mut after = resumed.filter(|_| partition == first);
            loop {
                after = host.scan_cache(name, view, after, |store_key, stored| {
                    let is_own = record::bucket(stored).map(bucket_of) == Some(name.as_bytes());
                    if is_own {
                        sample.add(store_key, stored, || host.recent_reads(store_key, stored));
                    }
                });
                self.cursor = (partition + u32::from(after.is_none()), after);
                if sample.is_complete() {
                    return sample;
                }
                if host.elapsed(yielded_at) >= PAUSE_MIN {
                    host.sleep(Duration::ZERO).await;
                    yielded_at = host.uptime();
                }
                if after.is_none() {
                    break;
                }
            }
        }
        sample
    }
}

/// The time by which entries count as [misdated](Entry::is_misdated). None does in an `lww` bucket that has other
/// copies: its tombstone would get a lower clock, and reveal the values that have lost to it. This node's clock may be
/// the wrong one.
fn dating_ms(host: &impl Host, name: &str) -> u64 {
    let is_lww = host.layout().bucket(name).conflict_rule == ConflictRule::LastWriterWins;
    let is_alone = host.members().others().next().is_none() && host.region_role() == RegionRole::STANDALONE;
    if is_lww && !is_alone { u64::MAX } else { host.wall_ms() }
}

/// Evicts victims until the cache is small enough. Returns whether it is, or any of them is gone here. The first owner
/// of a partition sees most of its reads, so this node starts with its own, and leaves the others alone while they
/// shrink.
async fn evict_all(host: &impl Host, name: &str, victims: Vec<Entry>, views: &BTreeMap<u32, View>) -> bool {
    let layout = host.layout();
    let partition = |entry: &Entry| layout.partition(&entry.address.store_key.id());
    let (own, others): (Vec<_>, Vec<_>) =
        victims.into_iter().partition(|entry| is_first(host, layout.owners(partition(entry))));
    let is_gone = |entry: &Entry| {
        let (store_key, Some(&view)) = (entry.address.store_key, views.get(&partition(entry))) else { return false };
        let read = |action| host.reader()(&ReplicaRequest { view, store_key, action });
        // A round of consensus changes the digest even if it keeps the value.
        read(ReplicaAction::Digest) != ReplicaReply::Digest(entry.digest)
            && match read(ReplicaAction::Read) {
                ReplicaReply::Record(stored) => record::newest_clock(&stored) != Some(entry.clock),
                reply => reply == ReplicaReply::Absent,
            }
    };
    let Some(batch_time) = evict_share(host, name, own.iter(), is_gone).await else { return true };
    let (sleep, entry_bytes) = (|wait| host.sleep(wait), || host.cache(name).map(|cache| cache.size.entry_bytes));
    let batch_time = (!own.is_empty()).then_some(batch_time);
    let left = wait_for_first_owners(others.iter().collect(), batch_time, sleep, is_gone, entry_bytes).await;
    if evict_share(host, name, left.into_iter(), is_gone).await.is_none() {
        return true;
    }
    host.sleep(PEER_WAIT).await;
    own.iter().chain(&others).any(is_gone)
}

/// Waits while other owners make progress with these victims, and returns those that they have left. A node that is
/// first for no victim has no `batch_time`. The first owner's victims need not be among its own, so for such a node a
/// shrinking cache is progress too.
async fn wait_for_first_owners<E, Sleep: Future>(
    mut left: Vec<&E>,
    batch_time: Option<Duration>,
    sleep: impl Fn(Duration) -> Sleep,
    is_gone: impl Fn(&E) -> bool,
    entry_bytes: impl Fn() -> Option<u64>,
) -> Vec<&E> {
    let wait = batch_time.map_or(UNTIMED_PEER_WAIT, |batch_time| PEER_WAIT.max(batch_time));
    while !left.is_empty() {
        let (before, bytes_before) = (left.len(), entry_bytes());
        sleep(wait).await;
        left.retain(|entry| !is_gone(entry));
        let has_shrunk = batch_time.is_none() && entry_bytes() < bytes_before;
        if left.len() == before && !has_shrunk {
            break;
        }
    }
    left
}

/// Returns the time that its slowest successful batch took, or `None` if the cache has nothing more to evict.
async fn evict_share<'e>(
    host: &impl Host,
    name: &str,
    victims: impl Iterator<Item = &'e Entry>,
    is_gone: impl Fn(&Entry) -> bool + Copy,
) -> Option<Duration> {
    let (mut left, mut slowest) = (victims.filter(|entry| !is_gone(entry)).peekable(), Duration::ZERO);
    while left.peek().is_some() {
        let (bytes_max, began) = (next_batch_bytes(host, name)?, host.uptime());
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = left.next_if(|_| batch.len() < BATCH_OPERATIONS_MAX && bytes <= bytes_max) {
            bytes += entry.bytes;
            batch.push(entry);
        }
        // Without a majority, every batch would wait for its timeout. The next pass takes another sample.
        if !evict_batch(host, name, batch, is_gone).await {
            break;
        }
        slowest = slowest.max(host.elapsed(began));
    }
    Some(slowest.min(PEER_WAIT_MAX))
}

/// `None` if the cache has nothing more to evict.
fn next_batch_bytes(host: &impl Host, name: &str) -> Option<u64> {
    let Cache { size, bytes_max, .. } = host.cache(name)?;
    let (limit, owners) = (host.reaping().cache_limit(name, bytes_max), host.layout().owners(0).count() as u64);
    (size.excess(limit) > 0).then(|| size.batch_bytes(limit, owners).min(BATCH_BYTES_MAX))
}

/// Returns whether to go on.
async fn evict_batch(host: &impl Host, name: &str, entries: Vec<&Entry>, is_gone: impl Fn(&Entry) -> bool) -> bool {
    let quorum = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
    let consistency = quorum.in_bucket(name.as_bytes(), &host.layout());
    let of = |entry: &Entry, action| Operation { address: entry.address.clone(), consistency, action };
    let reads = entries.iter().map(|entry| of(entry, Action::Get { without_values: true })).collect();
    let (mut deletes, mut sizes) = (Vec::new(), Vec::new());
    let reads = host.execute(reads).await;
    let is_answered = reads.iter().any(|read| !matches!(read, Outcome::Failed(_)));
    // The replies may have put the time in doubt, and the deletes will use the corrected one.
    host.wait_for_cluster_time().await;
    let (wall_ms, is_lww) = (host.wall_ms(), host.layout().bucket(name).conflict_rule == ConflictRule::LastWriterWins);
    let dating_ms = dating_ms(host, name);
    for (entry, read) in entries.iter().zip(reads) {
        let (context, size) = match read {
            Outcome::Found { siblings, context } if entry.covers(&siblings) => (context, Some(entry.bytes)),
            // It has expired, which is no eviction, but still takes space.
            Outcome::NotFound { context } if !is_gone(entry) => (context, None),
            Outcome::Found { .. } | Outcome::NotFound { .. } | Outcome::Stored { .. } | Outcome::Failed(_) => continue,
        };
        // A tombstone below the entry's clock would let a value win that has lost to the entry.
        let seen_clock = if is_lww && !entry.is_misdated(dating_ms) { entry.clock } else { 0 };
        if hlc::next(wall_ms, [seen_clock]) <= seen_clock {
            continue;
        }
        deletes.push(of(entry, Action::Delete { basis: Basis::Context(context), op_id: OpId::NONE, seen_clock }));
        sizes.push(size);
    }
    // An operator may have turned eviction off meanwhile.
    if host.cache(name).is_none() {
        return false;
    }
    let outcomes = host.execute(deletes).await;
    let mut progress = host.reaping().progress();
    let cache = progress.cache(name);
    for (outcome, size) in outcomes.into_iter().zip(sizes) {
        if let (Outcome::Stored { .. }, Some(bytes)) = (outcome, size) {
            cache.evicted += 1;
            cache.evicted_bytes += bytes;
        }
    }
    is_answered
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready, time::Duration};

    use futures_util::FutureExt;

    use super::wait_for_first_owners;

    /// The first owner evicts the entries 0 to 9, one every 50 ms. Returns after how many milliseconds another owner
    /// steps in, and for which of its own victims.
    fn step_in(victims: &[u64], batch_ms: Option<u64>) -> (u64, Vec<u64>) {
        let now_ms = Cell::new(0);
        let sleep = |wait: Duration| ready(now_ms.replace(now_ms.get() + wait.as_millis() as u64));
        let evicted = || (now_ms.get() / 50).min(10);
        let (is_gone, entry_bytes) = (|entry: &u64| *entry < evicted(), || Some(100 - evicted()));
        let batch_time = batch_ms.map(Duration::from_millis);
        let waiting = wait_for_first_owners(victims.iter().collect(), batch_time, sleep, is_gone, entry_bytes);
        let left = waiting.now_or_never().expect("no sleep is pending");
        (now_ms.get(), left.into_iter().copied().collect())
    }

    #[test]
    fn an_owner_without_a_share_waits_until_the_cache_stops_shrinking() {
        assert_eq!(step_in(&[20, 21], None), (600, vec![20, 21]));
        assert_eq!(step_in(&[2, 3], None), (200, vec![]));
    }

    #[test]
    fn an_owner_with_a_share_waits_only_while_its_victims_disappear() {
        assert_eq!(step_in(&[0, 1, 20], Some(50)), (150, vec![20]));
        assert_eq!(step_in(&[20], Some(1)), (10, vec![20]));
    }
}
