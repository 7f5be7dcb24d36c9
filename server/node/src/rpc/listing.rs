//! Handles `Kv.scan`, which lists the keys that this node stores in one partition. Clients merge the replies of several
//! owners.

use bytes::Bytes;
use control::listing;
pub(super) use control::listing::needs_groups;
use dynamo::{
    group::{Detail, Item},
    hlc,
    ident::StoreKey,
    operation::{Address, ErrorCode, Failure},
};
use schema::convert::{Scan, ScanKey, ScanPage};
use store::{ScanError, Store};

use crate::{process::clock::wall_ms, range_reads::FOR_CLIENTS, worker::Driver};

/// The bytes of records whose values a page includes, for each key of its limit. A client's limits then bound its
/// prefetched values too. It gets larger values itself, which costs little beside their transfer.
const VALUE_BYTES_PER_KEY: usize = 1 << 10;

/// A page of a scan, and the addresses of the keys that have a result. It covers at most one chunk of the store, however
/// few of its keys match.
pub(super) async fn scan_page(driver: &Driver, epoch: u64, scan: &Scan) -> Result<(ScanPage, Vec<Address>), Failure> {
    let check = || {
        driver.node.membership.clock.check_undisputed()?;
        let known = driver.ring_snapshot();
        let is_complete = |partition| driver.node.membership.is_complete(&known, partition);
        listing::check_scan(&known, epoch, scan, is_complete).map(|after| (after, known.layout().partition_bits))
    };
    let ((after, bits), bucket, partition) = (check()?, scan.bucket.clone(), scan.partition);
    let own_view = || driver.node.store.partition_state(bits, partition).map(|status| status.view);
    let view = scan.with_digests.then(own_view).flatten();
    let read = move |store: &Store| store.snapshot().scan_bucket(bucket.as_deref(), (partition, bits), after);
    let chunk = FOR_CLIENTS.read(&driver.node.store, read).await?.map_err(corrupt)?;
    // The partition may have been handed off and removed meanwhile.
    check()?;
    driver.counters.corrupt_records.add(chunk.unreadable.len() as u64);
    let (view, now) = (view.filter(|view| own_view() == Some(*view)), hlc::clock_of(wall_ms()));
    let (mut addresses, mut bytes_left) = (Vec::new(), scan.limit as usize * VALUE_BYTES_PER_KEY);
    let with_values = scan.with_values && !driver.node.membership.regions.is_closed();
    let describe = |key: &mut ScanKey, store_key, record: &Bytes| {
        if view.is_none() {
            return;
        }
        let detail = if with_values && record.len() <= bytes_left { Detail::Values } else { Detail::Digest };
        let (mut item, address) =
            (Item::default(), Address { store_key, bucket: key.bucket.clone(), key: key.key.clone() });
        driver.item_describer(&address, view, now).describe(&mut item, &store_key, record, detail);
        if item.result.is_some() {
            bytes_left -= record.len();
            addresses.push(address);
        }
        (key.digest, key.result) = (item.digest, item.result);
    };
    let page = listing::scan_page(scan, &chunk.records, &chunk.unreadable, chunk.next, now, describe)?;
    Ok((page, addresses))
}

pub(super) fn corrupt(error: ScanError) -> Failure {
    Failure::new(ErrorCode::Corrupt, error.to_string())
}

/// Fails unless this node has a complete copy of the key's partition, and agrees with the caller on its owners. An
/// epoch (layout version) of 0 means that the caller sent none.
pub fn check_owner_of(driver: &Driver, epoch: u64, key: &StoreKey) -> Result<(), Failure> {
    let known = driver.ring_snapshot();
    let (layout, partition) = (known.layout(), known.layout().partition(&key.id()));
    if epoch > layout.epoch {
        driver.node.membership.fetch_layout(epoch, None);
    }
    if epoch != 0 && !layout.has_same_owners_at(partition, epoch) {
        let message = format!(
            "the partition's owners may differ between epoch {} and epoch {epoch}; fetch the ring",
            layout.epoch
        );
        return Err(Failure::new(ErrorCode::StaleView, message));
    }
    listing::check_complete(&known, epoch, partition, |partition| driver.node.membership.is_complete(&known, partition))
}
