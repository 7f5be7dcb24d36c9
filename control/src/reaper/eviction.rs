//! Keeps cache buckets below their quotas on this node ([`dynamo::reap::Sample`]).
//!
//! An eviction is a read and a delete at `quorum`, like those of any client. Removing a record locally would let repair
//! bring it back, or an older value from another replica.

use std::{collections::BTreeMap, mem, time::Duration};

use dynamo::{
    bug::{self, Bug},
    ident::{OpId, StoreKey},
    layout::{Level, View, bucket_of},
    operation::{Action, Basis, Consistency, ErrorCode, Operation, Outcome},
    reap::{Entry, Sample, needs_eviction},
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
};
use futures_util::future::join_all;

use super::tasks::{BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, PAUSE_MIN, is_first};
use crate::{Cache, ClusterState, Host};

/// How long a full cache waits for an audit to remove its tombstones. Ring changes and hints can prevent that.
const AUDIT_WAIT: Duration = Duration::from_secs(8);

/// While the store is nearly full, caches shrink at this interval. It takes a checkpoint to show the freed space.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a pass that evicted nothing: a multiple of the time spent sampling, and its minimum.
const IDLE_FACTOR: u32 = 4;
const IDLE_MIN: Duration = Duration::from_millis(50);

/// What the evictor remembers of one cache.
#[derive(Default)]
struct Evictor {
    /// Where the next sample begins: a partition, and a key in it.
    cursor: (u32, Option<StoreKey>),
    /// Since when the cache has needed eviction and no audit has helped.
    waiting_since: Option<Duration>,
    /// Its size at the last pass, if that evicted nothing.
    idle_bytes: u64,
    next_pass: Duration,
}

/// Never returns.
pub(super) async fn evict(host: &impl Host) {
    let (mut evictors, mut shrunk_at) = (BTreeMap::<String, Evictor>::new(), host.uptime());
    loop {
        let mut caches = host.caches();
        if !caches.is_empty() && host.elapsed(shrunk_at) >= SHRINK_INTERVAL {
            shrunk_at = host.uptime();
            if host.is_store_crowded() {
                caches.iter_mut().for_each(|cache| cache.bytes_max = cache.bytes_max.min(cache.bytes));
            }
        }
        evictors = caches.iter().map(|it| (it.name.clone(), evictors.remove(&it.name).unwrap_or_default())).collect();
        host.reaping().progress().caches.retain(|name, _| evictors.contains_key(name));
        let passes = evictors.values_mut().zip(&caches).map(|(evictor, cache)| evictor.pass(host, cache));
        if !join_all(passes).await.contains(&true) {
            host.timeout(host.tuning().reaper_poll, host.reaping().cache_filled.notified()).await;
        }
    }
}

impl Evictor {
    /// Returns whether it has deleted anything.
    async fn pass(&mut self, host: &impl Host, cache: &Cache) -> bool {
        let (began, is_due) = (host.uptime(), needs_eviction(cache.bytes, cache.bytes_max));
        // It has room, or something else is making some.
        if !is_due || cache.bytes < self.idle_bytes {
            (self.waiting_since, self.idle_bytes) = (None, 0);
            host.reaping().progress().cache(&cache.name).is_exhausted = false;
        }
        if !is_due || began < self.next_pass {
            return false;
        }
        let can_reap = host.reaping().can_audit() && began - *self.waiting_since.get_or_insert(began) < AUDIT_WAIT;
        let rows = host.partition_statuses();
        let views = rows.iter().filter(|row| !row.is_moved).map(|row| (row.view.prefix, row.view)).collect();
        let (sample, took) = (self.sample(host, &cache.name, &views).await, host.elapsed(began));
        if sample.needs_audit() {
            host.reaping().hurry(false);
        }
        let victims = sample.victims(cache.bytes, cache.bytes_max, can_reap);
        let has_evicted = evict_all(host, &cache.name, victims, &views).await;
        host.reaping().progress().cache(&cache.name).is_exhausted = !has_evicted && !can_reap;
        (self.idle_bytes, self.next_pass) = match has_evicted {
            true => (0, began),
            false => (cache.bytes, host.uptime() + IDLE_MIN.max(took * IDLE_FACTOR)),
        };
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

/// Returns whether any of the entries is gone. The other owners tend to choose the same ones at the same time, so this
/// node takes its own share first, and then what they have left.
async fn evict_all(host: &impl Host, name: &str, victims: Vec<Entry>, views: &BTreeMap<u32, View>) -> bool {
    let layout = host.layout();
    let partition = |entry: &Entry| layout.partition(&entry.address.store_key.id());
    let (own, others): (Vec<_>, Vec<_>) = victims.into_iter().partition(|entry| is_first(host, partition(entry)));
    let mut is_any_gone = false;
    for share in [own, others] {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for entry in share {
            let Some(&view) = views.get(&partition(&entry)) else { continue };
            let request = ReplicaRequest { view, store_key: entry.address.store_key, action: ReplicaAction::Digest };
            if matches!(host.reader()(&request), ReplicaReply::Digest(digest) if digest != entry.digest) {
                is_any_gone = true;
                continue;
            }
            bytes += entry.bytes;
            batch.push(entry);
            if batch.len() >= BATCH_OPERATIONS_MAX || bytes >= BATCH_BYTES_MAX {
                // Without a majority, every batch would wait for its timeout. The next pass takes another sample.
                if !evict_batch(host, name, mem::take(&mut batch)).await {
                    return is_any_gone;
                }
                (is_any_gone, bytes) = (true, 0);
            }
        }
        is_any_gone |= evict_batch(host, name, batch).await;
    }
    is_any_gone
}

async fn evict_batch(host: &impl Host, name: &str, entries: Vec<Entry>) -> bool {
    let quorum = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
    let consistency = quorum.in_bucket(name.as_bytes(), &host.layout());
    let of = |entry: &Entry, action| Operation { address: entry.address.clone(), consistency, action };
    let reads = entries.iter().map(|entry| of(entry, Action::Get { without_values: true })).collect();
    let (mut deletes, mut sizes) = (Vec::new(), Vec::new());
    for (entry, read) in entries.iter().zip(host.execute(reads).await) {
        let (context, size) = match read {
            Outcome::Found { siblings, context } if entry.covers(&siblings) => (context, Some(entry.bytes)),
            // It has expired, which is no eviction, but still takes space.
            Outcome::NotFound { context } => (context, None),
            Outcome::Found { .. } | Outcome::Stored { .. } | Outcome::Failed(_) => continue,
        };
        deletes.push(of(entry, Action::Delete { basis: Basis::Context(context), op_id: OpId::NONE, seen_clock: 0 }));
        sizes.push(size);
    }
    // An operator may have turned eviction off meanwhile.
    if !host.caches().iter().any(|cache| cache.name == name) {
        return false;
    }
    let outcomes = host.execute(deletes).await;
    let (mut progress, mut is_any_gone) = (host.reaping().progress(), false);
    let cache = progress.cache(name);
    for (outcome, size) in outcomes.into_iter().zip(sizes) {
        // After a conflict, another owner has evicted it, or a client has replaced it.
        is_any_gone |= !matches!(&outcome, Outcome::Failed(failure) if failure.code != ErrorCode::Conflict);
        if let (Outcome::Stored { .. }, Some(bytes)) = (outcome, size) {
            cache.evicted += 1;
            cache.evicted_bytes += bytes;
        }
    }
    is_any_gone
}
