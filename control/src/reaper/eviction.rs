//! Keeps cache buckets below their quotas on this node ([`dynamo::reap::Sample`]).
//!
//! An eviction is a read and a delete at `quorum`, like those of any client. Removing a record locally would let repair
//! bring it back, or an older value from another replica.

use std::{collections::BTreeMap, mem, time::Duration};

use dynamo::{
    bug::{self, Bug},
    hlc,
    ident::{OpId, StoreKey},
    layout::{ConflictRule, Level, View, bucket_of},
    operation::{Action, Basis, Consistency, Operation, Outcome},
    reap::{Entry, Sample, needs_eviction, overflows},
    record,
    region_role::RegionRole,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
};
use futures_util::future::join_all;

use super::tasks::{BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, PAUSE_MIN, is_first};
use crate::{Cache, ClusterState, Host};

/// How long a cache that the store has no room for waits for an audit before it gives up its remaining entries. Other
/// caches wait without a limit: a slow disk or region can prolong a successful audit to minutes.
const AUDIT_WAIT: Duration = Duration::from_secs(30);

/// How long clients retry at an overflowing cache before it is full. Less than their default timeout, so that cache
/// adapters get the error on which they skip a write.
const OVERFLOW_WAIT: Duration = Duration::from_secs(3);

/// While the store is nearly full, a cache's limit falls to its size at this interval: it takes a checkpoint to show the
/// freed space. Afterward, the limit grows by this fraction at each interval.
const RESIZE_INTERVAL: Duration = Duration::from_secs(1);
const GROWTH_DIVISOR: u64 = 32;

/// The lowest limit for lack of space, from which it can grow again in minutes.
const LIMIT_BYTES_MIN: u64 = 256 << 10;

/// Time for the deletes of other owners to arrive.
const PEER_WAIT: Duration = Duration::from_millis(10);

/// The pause after a pass that evicted nothing: a multiple of the time spent sampling, and its minimum.
const IDLE_FACTOR: u32 = 4;
const IDLE_MIN: Duration = Duration::from_millis(50);

/// What the evictor remembers of one cache.
#[derive(Default)]
struct Evictor {
    /// Where the next sample begins: a partition, and a key in it.
    cursor: (u32, Option<StoreKey>),
    /// This node's mark at the last pass. Each audit that removes records raises it.
    mark: u64,
    overflowing_since: Option<Duration>,
    /// When its [`AUDIT_WAIT`] began.
    stalled_since: Option<Duration>,
    /// When its limit last fell and grew.
    shrunk_at: Duration,
    grown_at: Duration,
    next_pass: Duration,
}

/// Never returns.
pub(super) async fn evict(host: &impl Host) {
    let (mut evictors, mut checked_at) = (BTreeMap::<String, Evictor>::new(), host.uptime());
    loop {
        let caches = host.caches();
        evictors = caches.iter().map(|it| (it.name.clone(), evictors.remove(&it.name).unwrap_or_default())).collect();
        host.reaping().progress().caches.retain(|name, _| evictors.contains_key(name));
        if !caches.is_empty() && host.elapsed(checked_at) >= IDLE_MIN {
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
    /// Lowers the limit of a cache whose quota is more than the store has room for.
    fn resize(&mut self, host: &impl Host, cache: &Cache, is_crowded: bool) {
        let (now, mut progress) = (host.uptime(), host.reaping().progress());
        let limit = &mut progress.cache(&cache.name).limit;
        if is_crowded && (limit.is_none() || now >= self.shrunk_at + RESIZE_INTERVAL) {
            *limit = Some(cache.bytes.min(limit.unwrap_or(u64::MAX)).max(LIMIT_BYTES_MIN));
            (self.shrunk_at, self.grown_at) = (now, now);
        } else if !is_crowded && now >= self.grown_at + RESIZE_INTERVAL {
            *limit = limit.map(|bytes| bytes + bytes / GROWTH_DIVISOR).filter(|bytes| *bytes < cache.bytes_max);
            self.grown_at = now;
        }
    }

    /// Returns whether it has deleted anything.
    async fn pass(&mut self, host: &impl Host, mut cache: Cache) -> bool {
        let (began, mark, quota) = (host.uptime(), host.reaping().mark(), cache.bytes_max);
        cache.bytes_max = host.reaping().cache_limit(&cache.name, quota);
        let is_due = needs_eviction(cache.bytes, cache.bytes_max);
        if mem::replace(&mut self.mark, mark) != mark || !is_due {
            host.reaping().progress().cache(&cache.name).is_exhausted = false;
            self.stalled_since = None;
        }
        self.overflowing_since =
            self.overflowing_since.or(Some(began)).filter(|_| overflows(cache.bytes, cache.bytes_max, quota));
        let is_full = self.overflowing_since.is_some_and(|since| began >= since + OVERFLOW_WAIT);
        if is_full {
            host.reaping().progress().cache(&cache.name).is_exhausted = true;
        }
        if !is_due || began < self.next_pass {
            return false;
        }
        let can_audit = host.reaping().can_audit();
        let can_audit = can_audit && !host.reaping().progress().is_mostly_blocked;
        let rows = host.partition_statuses();
        let views = rows.iter().filter(|row| !row.is_moved).map(|row| (row.view.prefix, row.view)).collect();
        let (sample, took) = (self.sample(host, &cache.name, &views).await, host.elapsed(began));
        if sample.needs_audit() {
            host.reaping().hurry(Vec::new());
        }
        let lacks_room = cache.bytes_max < quota && self.overflowing_since.is_some();
        // Without tombstones, no audit would end the stall, and short values would never be evicted.
        let is_stalled = can_audit && lacks_room && sample.has_many_tombstones();
        self.stalled_since = self.stalled_since.or(Some(began)).filter(|_| is_stalled);
        let can_reap = can_audit && self.stalled_since.is_none_or(|since| began < since + AUDIT_WAIT);
        let is_hopeless = sample.is_full_of_tombstones(cache.bytes, cache.bytes_max);
        let victims = sample.victims(cache.bytes, cache.bytes_max, can_reap, dating_ms(host, &cache.name));
        let has_evicted = evict_all(host, &cache.name, victims, &views).await;
        let is_stuck = !can_reap && (is_hopeless || !has_evicted);
        host.reaping().progress().cache(&cache.name).is_exhausted = is_full || is_stuck;
        if !has_evicted {
            self.next_pass = host.uptime() + IDLE_MIN.max(took * IDLE_FACTOR);
        }
        has_evicted
    }

    /// Reads on from the cursor, at most once around the node's partitions.
    async fn sample(&mut self, host: &impl Host, name: &str, views: &BTreeMap<u32, View>) -> Sample {
        let (mut sample, (first, resumed), mut yielded_at) = (Sample::default(), self.cursor, host.uptime());
        for (&partition, view) in views.range(first..).chain(views.range(..first)) {
            let mut after = resumed.filter(|_| partition == first);
            loop {
                after = host.scan_bucket(name, view, after, |store_key, stored| {
                    let is_own = record::bucket(stored).map(bucket_of) == Some(name.as_bytes());
                    if is_own || bug::is_on(Bug::EvictOtherBuckets) {
                        sample.add(store_key, stored);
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

/// The time by which entries count as [misdated](Entry::is_misdated). None does in an `lww` bucket that has other copies:
/// its tombstone would get a lower clock, and reveal the values that have lost to it. This node's clock may be the wrong one.
fn dating_ms(host: &impl Host, name: &str) -> u64 {
    let is_lww = host.layout().bucket(name).conflict_rule == ConflictRule::LastWriterWins;
    let is_alone = host.members().others().next().is_none() && host.region_role() == RegionRole::STANDALONE;
    if is_lww && !is_alone { u64::MAX } else { host.wall_ms() }
}

/// Returns whether any of the entries is gone here. The other owners tend to choose the same ones at the same time, so
/// this node takes its own share first, and then what they have left.
async fn evict_all(host: &impl Host, name: &str, victims: Vec<Entry>, views: &BTreeMap<u32, View>) -> bool {
    let layout = host.layout();
    let partition = |entry: &Entry| layout.partition(&entry.address.store_key.id());
    let (own, others): (Vec<_>, Vec<_>) = victims.into_iter().partition(|entry| is_first(host, partition(entry)));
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
    for share in [&own, &others].into_iter().filter(|share| !share.is_empty()) {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for entry in share.iter().filter(|entry| !is_gone(entry)) {
            bytes += entry.bytes;
            batch.push(entry);
            if batch.len() >= BATCH_OPERATIONS_MAX || bytes >= BATCH_BYTES_MAX {
                // Without a majority, every batch would wait for its timeout. The next pass takes another sample.
                if !evict_batch(host, name, mem::take(&mut batch), is_gone).await {
                    break;
                }
                bytes = 0;
            }
        }
        evict_batch(host, name, batch, is_gone).await;
        host.sleep(PEER_WAIT).await;
    }
    own.iter().chain(&others).any(is_gone)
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
    if !host.caches().iter().any(|cache| cache.name == name) {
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
