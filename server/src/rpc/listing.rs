//! `Kv.scan`: the keys that this node stores of a partition. Clients merge the replies of several owners.

use bytes::Bytes;
use dynamo::{
    hlc,
    ident::{StoreKey, is_items_name, user_key},
    layout::bucket_of,
    operation::{ErrorCode, Failure},
    record,
    ring::Ring,
};
use schema::convert::{Scan, ScanKey, ScanPage};
use store::{ScanChunk, ScanError};

use crate::{process::clock::wall_ms, worker::Driver};

/// A page of a scan. It covers at most one chunk of the store, however few of its keys match.
pub(super) fn scan_page(driver: &Driver, epoch: u64, scan: &Scan) -> Result<ScanPage, Failure> {
    let known = driver.ring_snapshot();
    let layout = known.layout();
    check_numbering(&known.ring, epoch)?;
    if scan.partition >= layout.partitions() {
        return Err(Failure::with_message(
            ErrorCode::InvalidRequest,
            format!("partition: {} of {}; fetch the ring", scan.partition, layout.partitions()),
        ));
    }
    check_complete(driver, scan.partition)?;
    let after = match scan.cursor.len() {
        0 => None,
        _ => Some(StoreKey(
            scan.cursor[..]
                .try_into()
                .map_err(|_| Failure::new(ErrorCode::InvalidRequest, "cursor: not issued by this node"))?,
        )),
    };
    let partition = (scan.partition, layout.partition_bits);
    let chunk = driver.node.store.snapshot().scan_bucket(scan.bucket.as_deref(), partition, after).map_err(corrupt)?;
    driver.counters.corrupt_records.add(chunk.unreadable.len() as u64);
    let mut page = ScanPage::default();
    let mut last = StoreKey([0; 32]);
    let now = hlc::clock_of(wall_ms());
    for (key, record) in &chunk.records {
        let Ok(summary) = record::summary(key, record) else { continue };
        let live = summary.live_at(now);
        let name = if scan.with_groups { bucket_of(summary.bucket) } else { summary.bucket };
        let is_wanted = scan.bucket.as_ref().is_none_or(|bucket| bucket.as_bytes() == name)
            && (scan.with_tombstones || live > 0)
            && user_key(summary.bucket, summary.key).starts_with(&scan.prefix);
        if !is_wanted {
            continue;
        }
        if !scan.with_groups && is_items_name(summary.bucket) {
            return Err(needs_groups("scan"));
        }
        if page.keys.len() >= scan.limit as usize {
            page.unreadable = unreadable_until(&chunk, Some(last));
            return Ok(page);
        }
        last = *key;
        page.keys.push(ScanKey {
            bucket: record.slice_ref(summary.bucket),
            key: record.slice_ref(summary.key),
            siblings: u16::try_from(live).unwrap_or(u16::MAX),
            value_bytes: summary.value_bytes,
        });
        page.cursor = Bytes::copy_from_slice(&key.0);
    }
    page.unreadable = unreadable_until(&chunk, None);
    page.cursor = chunk.next.map_or_else(Bytes::new, |next| Bytes::copy_from_slice(&next.0));
    Ok(page)
}

/// The error for a client that would compute a wrong id for an item, and could then skip other keys.
pub(super) fn needs_groups(what: &str) -> Failure {
    let message = format!(
        "the cluster has ordered groups, which this client does not support; upgrade the client, or {what} one bucket \
         at a time"
    );
    Failure::with_message(ErrorCode::Unsupported, message)
}

pub(super) fn corrupt(error: ScanError) -> Failure {
    Failure::with_message(ErrorCode::Corrupt, error.to_string())
}

/// Fails unless this node has all of a key's partition, and the caller counts its quorum among the same owners as this
/// node. Epoch 0 means that the caller does not say.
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
        return Err(Failure::with_message(ErrorCode::StaleView, message));
    }
    check_complete(driver, partition)
}

/// Fails unless this node owns a partition and has received all of it.
fn check_complete(driver: &Driver, partition: u32) -> Result<(), Failure> {
    let known = driver.ring_snapshot();
    let owners: Vec<_> = known.layout().owners(partition).collect();
    if !known.me.is_some_and(|me| owners.contains(&me)) {
        let message = "this node does not own the partition; ask one of its owners";
        return Err(Failure { owners, retryable: true, ..Failure::new(ErrorCode::StaleView, message) });
    }
    if !driver.node.membership.is_complete(&known, partition) {
        let message = "this node is still receiving the partition; ask another owner";
        let owners = owners.into_iter().filter(|owner| Some(*owner) != known.me).collect();
        return Err(Failure { owners, retryable: true, ..Failure::new(ErrorCode::Unavailable, message) });
    }
    Ok(())
}

/// Checks that partitions have the same numbers in the caller's layout as in the newest one; epoch 0 means that the caller does not say.
/// With other numbers a scan would silently miss a part of the keys.
fn check_numbering(ring: &Ring, epoch: u64) -> Result<(), Failure> {
    let bits = ring.layout(epoch).map(|layout| layout.partition_bits);
    if epoch == 0 || epoch == ring.epoch() || bits == Some(ring.newest().partition_bits) {
        return Ok(());
    }
    let message = format!(
        "the number of partitions may differ between epoch {} and epoch {epoch}; fetch the ring and start the scan again",
        ring.epoch()
    );
    Err(Failure { retryable: true, ..Failure::with_message(ErrorCode::StaleView, message) })
}

/// The number of keys of a chunk (up to `last`, or all) that are left out because their records are damaged. Their buckets can't be read
/// either, so they count for every bucket.
fn unreadable_until(chunk: &ScanChunk, last: Option<StoreKey>) -> u32 {
    let unreadable = chunk.unreadable.iter().filter(|key| last.is_none_or(|last| **key <= last));
    u32::try_from(unreadable.count()).unwrap_or(u32::MAX)
}
