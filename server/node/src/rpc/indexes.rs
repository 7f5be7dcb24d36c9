//! Handles `Kv.query`, which returns this node's entries in a range of a secondary index. It reads in chunks, and lets
//! other calls run in between.

use std::sync::Arc;

use control::ClusterState;
use dynamo::{
    group::{self, Detail, OwnerList},
    ident::StoreKey,
    index::{
        Definition,
        query::{Answer, Listing, Query},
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
use crate::{range_reads::FOR_CLIENTS, worker::Driver};

pub(super) async fn answer(driver: &Driver, header: &RequestHeader, query: &Query) -> Result<Answer, Failure> {
    let (membership, deadline) = (&driver.node.membership, driver.deadline(header.budget_ms));
    let catalog = membership.indexes();
    let definition = match catalog.find(&query.range.bucket, &query.index) {
        Ok(definition) => Arc::clone(definition),
        Err(unknown) => return membership.check_enabled(Feature::Indexes).and(Err(unknown)),
    };
    query.check(&definition)?;
    membership.clock.check_undisputed()?;
    check_epoch(driver, header.epoch)?;
    let covered = covered(driver, query);
    let walk = async |range| entries(driver, &definition, range, &covered, deadline).await;
    let (Ok(mut list), Ok(rejects)) = (walk(query.range.clone()).await?, walk(query.rejects()).await?) else {
        report_blockers(driver);
        return Ok(Answer { definition, listing: None });
    };
    describe(driver, &definition, query.range.detail, &mut list, deadline).await?;
    // A partition may have been handed off and removed meanwhile.
    check_epoch(driver, header.epoch)?;
    let rejects = rejects.items.into_iter().map(|item| item.sort_key).collect();
    Ok(Answer { definition, listing: Some(Listing { covered: covered.to_vec(), list, rejects }) })
}

/// Has the damaged records rebuilt that keep an index from being built.
pub fn report_blockers(driver: &Driver) {
    driver.node.store.take_index_blockers().into_iter().for_each(|key| report_damage(driver, key));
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

fn covered(driver: &Driver, query: &Query) -> Arc<[u32]> {
    let known = driver.ring_snapshot();
    let (layout, me) = (known.layout(), known.me.filter(|me| !known.layout().is_force_removed(*me)));
    let owned = query.partitions(layout).filter(|partition| layout.owners(*partition).any(|owner| Some(owner) == me));
    owned.filter(|partition| driver.node.membership.is_complete(&known, *partition)).collect()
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
    definition: &Definition,
    detail: Detail,
    list: &mut OwnerList,
    deadline: Tick,
) -> Result<(), Failure> {
    let (known, store) = (Arc::clone(&driver.ring_snapshot()), &driver.node.store);
    let has_values = detail == Detail::Values && !driver.node.membership.regions.is_closed();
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
                }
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
