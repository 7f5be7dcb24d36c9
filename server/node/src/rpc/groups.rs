//! Handles `Kv.list`, which returns a page of a group or a ranking from this node's replica. It reads in chunks, and
//! lets other calls run in between.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use dynamo::{
    group::{Detail, Item, OwnerList, Query, skip::Skipped},
    hlc,
    ident::StoreKey,
    layout::{ConflictRule, View},
    operation::{ErrorCode, Failure},
    record,
    replica::ReplicaReply,
    tick::Tick,
    version::Object,
};
use schema::convert::RequestHeader;
use store::{GroupWalk, Ranked, Store};
use tokio::{task::yield_now, time::sleep};

use super::listing::{check_owner_of, corrupt};
use crate::{maintenance::prefetch, process::clock::wall_ms, range_reads::FOR_CLIENTS, worker::Driver};

/// Maximum record bytes per list for which values are returned inline. The client fetches the remaining values
/// separately; at that size, an extra round trip matters little.
pub(super) const VALUES_BYTES_MAX: usize = 256 << 10;

/// Number of record bytes to read before yielding.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

/// Number of records to skip before yielding, unless they reach [`CHUNK_BYTES`] first.
const CHUNK_RECORDS: usize = 256;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Maximum number of polls while a ranking read waits for a commit in progress. After that, it returns slightly stale
/// data rather than wait for a stalled disk.
const COMMIT_POLLS_MAX: usize = 50;

/// Returns a page from this node's replica. Records in `index_wait` how long it has waited for a ranking's index to be
/// built.
pub(super) async fn owner_list(
    driver: &Driver,
    header: &RequestHeader,
    query: &Query,
    index_wait: &Cell<Duration>,
) -> Result<OwnerList, Failure> {
    let (deadline, any) = (driver.deadline(header.budget_ms), query.any_address().store_key);
    check_owner_of(driver, header.epoch, &any)?;
    driver.node.membership.clock.check_undisputed()?;
    let mut list = match query.by_score {
        true => by_score(driver, query, &any, deadline, index_wait).await?,
        false if query.skip > 0 && is_settled(driver, &any) => skip(driver, query, deadline).await?,
        false => by_key(driver, query, deadline).await?,
    };
    let (keys, mut done, mut bytes) = (query.store_keys(&list.items), 0, 0);
    loop {
        let is_prefetched = prefetch_items(driver, keys[done..].iter().copied()).await?;
        if describe(driver, query, (&mut list, &keys), &mut done, &mut bytes, is_prefetched)? {
            break;
        }
        check_deadline(driver, deadline)?;
        yield_now().await;
    }
    // The partition may have been handed off and removed meanwhile.
    check_owner_of(driver, header.epoch, &any)?;
    Ok(list)
}

/// Whether a query only serves to compare this replica with that of another owner. A client asks one owner for the
/// items' results. If it needs none, it begins with the first owner.
pub(super) fn is_comparison(driver: &Driver, query: &Query) -> bool {
    let ring = driver.ring_snapshot();
    let first = ring.layout().owners(ring.layout().partition(&query.any_address().store_key.id())).next();
    query.detail == Detail::Digest && first != driver.node.membership.me()
}

async fn by_key(driver: &Driver, query: &Query, deadline: Tick) -> Result<OwnerList, Failure> {
    let mut walk = GroupWalk::new(query.clone(), now());
    loop {
        let step = move |store: &Store| walk.step(&store.snapshot(), now()).map(|is_done| (walk, is_done));
        let is_done;
        (walk, is_done) = FOR_CLIENTS.read(&driver.node.store, step).await?.map_err(corrupt)?;
        if is_done {
            break;
        }
        check_deadline(driver, deadline)?;
        yield_now().await;
    }
    walk.unreadable.iter().for_each(|key| report_damage(driver, *key));
    Ok(walk.finish())
}

/// Counts the first items instead of listing them. It stops early rather than time out, and the owners then disagree.
/// It also stops before an item with intents, which only a get can count.
async fn skip(driver: &Driver, query: &Query, deadline: Tick) -> Result<OwnerList, Failure> {
    let stop_at = driver.now().after(deadline.since(driver.now()) / 2);
    let OwnerList { mut items, mut is_cut, mut unreadable, .. } =
        by_key(driver, &Query { limit: query.skip, ..query.clone() }, deadline).await?;
    let rule = driver.ring_snapshot().layout().bucket(&query.bucket).conflict_rule;
    let needs_record = |item: &Item| !item.is_plain || rule == ConflictRule::Strong;
    let (mut skipped, keys, mut done) = (Skipped::default(), query.store_keys(&items), 0);
    loop {
        let chunk = items[done..].iter().zip(&keys[done..]).take(CHUNK_RECORDS);
        prefetch_items(driver, chunk.clone().filter(|(item, _)| needs_record(item)).map(|(_, key)| *key)).await?;
        let (mut snapshot, now, mut bytes, mut reserved) = (driver.node.store.snapshot(), now(), 0, None);
        for (item, &key) in chunk {
            done += 1;
            if !needs_record(item) {
                skipped.add_plain(&item.sort_key);
                continue;
            }
            let is_readable = match snapshot.record(key) {
                ReplicaReply::Record(record) if record::has_intents(&record) => {
                    reserved = Some(done - 1);
                    break;
                }
                ReplicaReply::Record(record) if query.is_record_of(item, &record) => {
                    bytes += record.len();
                    skipped.add_record(&item.sort_key, &record, rule, now)
                }
                ReplicaReply::Record(_) | ReplicaReply::Absent => {
                    skipped.add(&item.sort_key, &Object::new(), rule, now);
                    true
                }
                ReplicaReply::Failed(failure) => return Err(failure),
                _ => false,
            };
            if !is_readable {
                unreadable += 1;
                report_damage(driver, key);
            }
            if bytes >= CHUNK_BYTES {
                break;
            }
        }
        drop(snapshot);
        match reserved {
            // Without a count, the client lists the items.
            Some(0) => return Ok(OwnerList { unreadable, ..OwnerList::default() }),
            Some(at) => {
                items.truncate(at);
                (done, is_cut) = (at, true);
            }
            None => {}
        }
        if done == items.len() || driver.now() >= stop_at {
            break;
        }
        yield_now().await;
    }
    if let Some(last) = items[..done].last().filter(|_| done < items.len() || is_cut) {
        skipped.last = last.sort_key.clone();
    }
    Ok(OwnerList { skipped: Some(skipped), unreadable, ..OwnerList::default() })
}

/// Whether the group's partition is not moving. Otherwise agreement among its owners proves nothing.
fn is_settled(driver: &Driver, any: &StoreKey) -> bool {
    let ring = driver.ring_snapshot();
    own_view(driver, any) == Some(ring.layout().settled_view(ring.layout().partition(&any.id())))
}

pub(super) fn own_view(driver: &Driver, any: &StoreKey) -> Option<View> {
    let bits = driver.ring_snapshot().layout().partition_bits;
    driver.node.store.partition_state(bits, any.id().prefix(bits)).map(|status| status.view)
}

async fn by_score(
    driver: &Driver,
    query: &Query,
    any: &StoreKey,
    deadline: Tick,
    index_wait: &Cell<Duration>,
) -> Result<OwnerList, Failure> {
    if driver.ring_snapshot().layout().bucket(&query.bucket).conflict_rule != ConflictRule::default() {
        let message = "a ranking consists of counters, which need a bucket with the conflict rule `siblings`";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    let (store, began) = (&driver.node.store, now());
    let commit = store.running_commit(any);
    for _ in (0..COMMIT_POLLS_MAX).take_while(|_| commit.is_some() && store.running_commit(any) == commit) {
        sleep(POLL_INTERVAL).await;
    }
    let named = (!query.start.is_empty()).then(|| query.addresses()(&Item::new(query.start.clone())).store_key);
    prefetch(store, named.into_iter()).await?;
    let waiting_since = Instant::now();
    loop {
        let record = named.and_then(|key| match store.snapshot().record(key) {
            ReplicaReply::Record(bytes) => record::decode(&key, &bytes).ok(),
            _ => None,
        });
        match store.rank(query, record.as_ref(), began..=now())? {
            Ranked::List(list) => return Ok(list),
            Ranked::Unreadable(key) => {
                report_damage(driver, key);
                return Ok(OwnerList { unreadable: 1, ..OwnerList::default() });
            }
            Ranked::Pending => index_wait.set(waiting_since.elapsed()),
        }
        check_deadline(driver, deadline)?;
        sleep(POLL_INTERVAL).await;
    }
}

/// Brings the records of the next chunk into memory. Returns whether the store was cold.
pub(super) async fn prefetch_items(driver: &Driver, keys: impl Iterator<Item = StoreKey>) -> Result<bool, Failure> {
    // A warm store does not ask for the keys.
    let mut is_cold = false;
    prefetch(&driver.node.store, keys.inspect(|_| is_cold = true)).await?;
    Ok(is_cold)
}

/// Reads the records of the next items, up to a cold one unless they were prefetched. Returns whether it has reached
/// the last.
fn describe(
    driver: &Driver,
    query: &Query,
    (list, keys): (&mut OwnerList, &[StoreKey]),
    done: &mut usize,
    bytes: &mut usize,
    is_prefetched: bool,
) -> Result<bool, Failure> {
    let any = query.any_address();
    let describer = driver.item_describer(&any, own_view(driver, &any.store_key), now());
    let detail = if driver.node.membership.regions.is_closed() { Detail::Digest } else { query.detail };
    let (mut snapshot, pause_at) = (driver.node.store.snapshot().noting_reads(), *bytes + CHUNK_BYTES);
    while let Some(item) = list.items.get_mut(*done).filter(|_| *bytes < pause_at) {
        let key = keys[*done];
        if !is_prefetched && driver.node.store.is_cold(&key) {
            break;
        }
        match snapshot.record(key) {
            ReplicaReply::Record(record) if query.is_record_of(item, &record) => {
                *bytes += record.len();
                let is_full = detail == Detail::Values && *bytes > VALUES_BYTES_MAX;
                describer.describe(item, &key, &record, if is_full { Detail::Digest } else { detail });
            }
            ReplicaReply::Record(_) | ReplicaReply::Absent => {}
            ReplicaReply::Failed(failure) => return Err(failure),
            _ => {
                list.unreadable += 1;
                report_damage(driver, key);
            }
        }
        *done += 1;
    }
    Ok(*done == list.items.len())
}

pub(super) fn report_damage(driver: &Driver, key: StoreKey) {
    driver.counters.corrupt_records.one();
    driver.node.maintenance.corrupt(key);
}

pub(super) fn check_deadline(driver: &Driver, deadline: Tick) -> Result<(), Failure> {
    let message = "the request timed out while the group or index was being read; try again, or increase the timeout";
    if driver.now() < deadline { Ok(()) } else { Err(Failure::new(ErrorCode::Unavailable, message)) }
}

pub(super) fn now() -> u64 {
    hlc::clock_of(wall_ms())
}
