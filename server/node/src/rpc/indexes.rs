//! Handles `Kv.query`, which returns this node's entries in a range of a secondary index. It reads in chunks, and lets
//! other calls run in between.

use std::{rc::Rc, sync::Arc};

use control::{
    ClusterState,
    indexes::{self, IndexOwner},
};
use dynamo::{
    group::{self, Detail, OwnerList},
    ident::StoreKey,
    index::{
        Definition,
        query::{Answer, Listing, Query},
        upkeep::{Leftover, keeps_leftovers},
    },
    operation::{ErrorCode, Failure},
    record,
    replica::ReplicaReply,
    tick::Tick,
    upgrade::Feature,
};
use schema::convert::RequestHeader;
use store::{EntryWalk, IndexIncomplete, Store};
use tokio::task::yield_now;

use super::groups::{CHUNK_BYTES, VALUES_BYTES_MAX, check_deadline, now, own_view, prefetch_items, report_damage};
use crate::{
    range_reads::FOR_CLIENTS,
    worker::{Driver, NodeIndexes},
};

pub(super) async fn answer(driver: &Rc<Driver>, header: &RequestHeader, query: &Query) -> Result<Answer, Failure> {
    let (membership, deadline) = (&driver.node.membership, driver.deadline(header.budget_ms));
    let catalog = membership.indexes();
    let definition = match catalog.find(&query.range.bucket, &query.index) {
        Ok(definition) => Arc::clone(definition),
        Err(unknown) => return membership.check_enabled(Feature::Indexes).and(Err(unknown)),
    };
    query.check(&definition)?;
    membership.clock.check_undisputed()?;
    check_epoch(driver, header.epoch)?;
    let (owner, known) = (NodeIndexes(driver), membership.members());
    let building = Answer { definition: Arc::clone(&definition), listing: None };
    let Some(build) = owner.build(&definition) else { return Ok(building) };
    let covered = indexes::covered(&owner, &known, (&definition, build), query.partitions(known.layout()));
    let is_new = build.confirmed_epoch <= membership.region_role().ballot_base;
    if is_new && covered.is_empty() && known.layout().is_strong(&definition.bucket) {
        return Ok(building);
    }
    let covered: Arc<[u32]> = covered.into();
    let walk = async |range| entries(driver, &definition, range, &covered, deadline).await;
    let (Ok(mut list), Ok(rejects)) = (walk(query.range.clone()).await?, walk(query.rejects()).await?) else {
        return Ok(building);
    };
    // An index that was built again in the meantime has lost its leftovers.
    if known.layout().is_strong(&definition.bucket) && owner.build(&definition).is_none_or(|it| it.id != build.id) {
        return Ok(building);
    }
    describe(driver, &definition, query.range.detail, &mut list, deadline).await?;
    // A partition may have been handed off and removed meanwhile.
    check_epoch(driver, header.epoch)?;
    let rejects = rejects.items.into_iter().map(|item| item.sort_key).collect();
    Ok(Answer { definition, listing: Some(Listing { covered: covered.to_vec(), list, rejects }) })
}

/// Whether another node counts the same query. That is the first owner of its first partition.
pub(super) fn is_comparison(driver: &Driver, query: &Query) -> bool {
    let ring = driver.ring_snapshot();
    ring.layout().owners(query.partitions(ring.layout()).start).next() != ring.me
}

/// The client counts each partition's majority among the owners in its own layout.
fn check_epoch(driver: &Driver, epoch: u64) -> Result<(), Failure> {
    let own = driver.node.membership.epoch();
    if epoch > own {
        driver.node.membership.fetch_layout(epoch, None);
    }
    if epoch == own && driver.ring_snapshot().ring.epoch() == own {
        return Ok(());
    }
    Err(Failure::new(ErrorCode::StaleView, format!("this node has epoch {own}, not {epoch}; fetch the ring")))
}

async fn entries(
    driver: &Driver,
    definition: &Arc<Definition>,
    range: group::Query,
    covered: &Arc<[u32]>,
    deadline: Tick,
) -> Result<Result<OwnerList, IndexIncomplete>, Failure> {
    let bits = driver.ring_snapshot().layout().partition_bits;
    let mut walk = EntryWalk::new(&driver.node.store, definition, &range, now());
    loop {
        let covered = Arc::clone(covered);
        let is_covered = move |key: &StoreKey| covered.binary_search(&key.id().prefix(bits)).is_ok();
        let step = move |store: &Store| (walk.step(store, &is_covered), walk);
        let stepped;
        (stepped, walk) = FOR_CLIENTS.read(&driver.node.store, step).await?;
        if stepped != Ok(false) {
            return Ok(stepped.map(|_| walk.finish()));
        }
        check_deadline(driver, deadline)?;
        yield_now().await;
    }
}

/// Reads the records of the entries. Only a key's first owner adds its values.
async fn describe(
    driver: &Driver,
    definition: &Arc<Definition>,
    detail: Detail,
    list: &mut OwnerList,
    deadline: Tick,
) -> Result<(), Failure> {
    let (known, store) = (Arc::clone(&driver.ring_snapshot()), &driver.node.store);
    let has_values = detail == Detail::Values && !driver.node.membership.regions.is_closed();
    let is_strong = known.layout().is_strong(&definition.bucket);
    let leftover = |entry: &[u8]| Leftover { definition: Arc::clone(definition), entry: entry.to_vec() };
    let (mut done, mut bytes, mut value_bytes) = (0, 0, 0);
    loop {
        let is_prefetched = prefetch_items(driver, list.items[done..].iter().filter_map(|item| item.store_key)).await?;
        let (mut snapshot, pause_at, now) = (store.snapshot().noting_reads(), bytes + CHUNK_BYTES, now());
        while let Some(item) = list.items.get_mut(done).filter(|_| bytes < pause_at) {
            let address = definition.address(&item.sort_key);
            let address = address.ok_or_else(|| Failure::new(ErrorCode::Corrupt, "an index entry is malformed"))?;
            let key = address.store_key;
            if !is_prefetched && store.is_cold(&key) {
                break;
            }
            match snapshot.record(key) {
                ReplicaReply::Record(record) if record::names(&record) == Some((&address.bucket, &address.key)) => {
                    let is_first = known.layout().owners(known.layout().partition(&key.id())).next() == known.me;
                    bytes += record.len();
                    value_bytes += if is_first { record.len() } else { 0 };
                    let adds_values = has_values && is_first && value_bytes <= VALUES_BYTES_MAX;
                    let detail = if adds_values { Detail::Values } else { Detail::Digest };
                    let describer = driver.item_describer(&address, own_view(driver, &key), now);
                    describer.describe_entry(item, (definition, &key), &record, detail);
                    let expires = || definition.entries_of_record(&record).remove(&item.sort_key[..]);
                    if keeps_leftovers(&record) && expires().is_none() {
                        store.recall_leftover(&key, leftover(&item.sort_key));
                    }
                }
                ReplicaReply::Absent if is_strong => store.recall_leftover(&key, leftover(&item.sort_key)),
                ReplicaReply::Record(_) | ReplicaReply::Absent => {}
                ReplicaReply::Failed(failure) => return Err(failure),
                _ => {
                    list.unreadable += 1;
                    report_damage(driver, key);
                }
            }
            done += 1;
        }
        drop(snapshot);
        if done == list.items.len() {
            return Ok(());
        }
        check_deadline(driver, deadline)?;
        yield_now().await;
    }
}
