//! Exports records in the older encoding that the backup command of release 0.2.0 can read.
//!
//! That encoding lacks a record's *guard*, the metadata that keeps a retried write from undoing later writes. The
//! command reads a quorum and merges the replies, so without this metadata a stale replica could undo a shortened TTL.
//! Each node therefore does the quorum read and the merge itself, and only then converts the result.
//!
//! Linearizable keys, and keys that this node does not have, are not merged here. The command's own quorum read covers
//! them.

use std::{cell::RefCell, collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use control::Host;
use dynamo::{
    ident::{NodeId, StoreKey},
    layout::MemberState,
    operation::{Address, ErrorCode, Failure},
    record::{self, Record, RecordError},
};
use schema::convert::{ExportRequest, RecordId};
use server::worker::NodeParts;
use store::SCAN_BYTES_MAX;
use tokio::time::Instant;

use crate::host::NodeHost;

/// How long a page waits for other owners. The command queues four requests at a node, and gives each ten seconds.
const PAGE_WAIT: Duration = Duration::from_secs(2);

/// The timeout for one owner, short enough to leave time to ask another.
const OWNER_WAIT: Duration = Duration::from_secs(1);

/// Records in ascending key order, and the last key that the page covers.
type Page = (Vec<(StoreKey, Bytes)>, StoreKey);

/// Merges pages with other owners' records, and keeps its connections open between the pages of a backup.
pub(in crate::rpc::admin) struct PageMerger {
    host: NodeHost,
    /// The owners whose last request failed. They are asked last.
    suspects: RefCell<BTreeSet<NodeId>>,
}

impl PageMerger {
    pub(in crate::rpc::admin) fn new(node: &Arc<NodeParts>) -> Self {
        Self { host: NodeHost::new(node), suspects: RefCell::default() }
    }

    /// Merges a page with the records of a majority, which may shorten the page. Fails without a majority; the backup
    /// command then asks another owner, or retries.
    pub(super) async fn merge(
        &self,
        &ExportRequest { epoch, after, .. }: &ExportRequest,
        mut page: Page,
    ) -> Result<Page, Failure> {
        let plain = page.0.iter().filter(|(_, record)| record::is_settled(record).is_none());
        let (keys, mut known): (Vec<_>, Vec<_>) = plain.map(|(key, record)| (*key, RecordId::of(key, record))).unzip();
        known.sort_unstable();
        let (membership, deadline) = (&self.host.node.membership, Instant::now() + PAGE_WAIT);
        let layout = membership.layout();
        let Some(partition) = keys.first().map(|key| layout.partition(&key.id())) else { return Ok(page) };
        let mut owners: Vec<_> = layout.owners(partition).filter_map(|owner| layout.member(owner)).collect();
        let mut missing = owners.len() / 2;
        owners.retain(|owner| owner.id != membership.id && owner.state != MemberState::Lost);
        missing = missing.min(owners.len());
        // The command uses the same order, so the owners that it asks usually merge the same copies.
        owners.sort_by_key(|owner| (self.host.is_down(owner.id), self.suspects.borrow().contains(&owner.id)));
        let request = ExportRequest { epoch, after, last: page.1, known, keys, with_guards: true };
        for owner in owners {
            let wait = OWNER_WAIT.min(deadline.saturating_duration_since(Instant::now()));
            if missing == 0 || wait.is_zero() {
                break;
            }
            let Ok(theirs) = self.host.export(owner, &request, wait).await else {
                self.suspects.borrow_mut().insert(owner.id);
                continue;
            };
            self.suspects.borrow_mut().remove(&owner.id);
            let differing = theirs.records.into_iter().filter_map(|copy| Some((copy.key, copy.bytes?))).collect();
            page = merge_pages(page, &(differing, theirs.last), membership.record_bytes_max())?;
            missing -= 1;
        }
        if missing > 0 {
            return Err(Failure::new(
                ErrorCode::Unavailable,
                "this node can't compare its records with a majority of their owners; try again, or use the backup \
                 command of 0.3.0 or later",
            ));
        }
        for (key, record) in &mut page.0 {
            forget_overwritten(*key, record)?;
        }
        Ok(page)
    }
}

/// Records can grow in a merge, but the result must still fit into one response.
fn merge_pages((ours, our_last): Page, (theirs, their_last): &Page, record_bytes_max: usize) -> Result<Page, Failure> {
    let (mut records, mut bytes, last) = (Vec::new(), 0, our_last.min(*their_last));
    for (key, own) in ours.into_iter().take_while(|(key, _)| *key <= last) {
        let record = match theirs.binary_search_by_key(&key, |(key, _)| *key) {
            Ok(at) => merge_records(key, own, &theirs[at].1, record_bytes_max)?,
            Err(_) => own,
        };
        bytes += record.len();
        if let Some(&(previous, _)) = records.last().filter(|_| bytes > SCAN_BYTES_MAX) {
            return Ok((records, previous));
        }
        records.push((key, record));
    }
    Ok((records, last))
}

fn merge_records(store_key: StoreKey, ours: Bytes, theirs: &Bytes, bytes_max: usize) -> Result<Bytes, Failure> {
    let Record { bucket, key, mut object, .. } = record::decode(&store_key, &ours).map_err(RecordError::failure)?;
    let address = Address { store_key, bucket, key };
    object.merge(&record::decode_of(&address, theirs).map_err(RecordError::failure)?);
    if object.register.is_some() {
        return Ok(ours);
    }
    let merged = record::encode(&address, &object);
    if merged.len() > bytes_max {
        return Err(Failure::new(
            ErrorCode::TooLarge,
            "the merged copies of a key are too large to export; use the backup command of 0.3.0 or later",
        ));
    }
    Ok(merged.into())
}

/// The merge has already dropped the duplicates of writes that a majority has overwritten. Owners that merged different
/// majorities can still each list the other's value as overwritten, and the command would drop both.
fn forget_overwritten(store_key: StoreKey, bytes: &mut Bytes) -> Result<(), Failure> {
    let Record { bucket, key, mut object, .. } = record::decode(&store_key, bytes).map_err(RecordError::failure)?;
    if object.register.is_none() && !object.spent.is_empty() {
        object.spent.clear();
        *bytes = record::encode(&Address { store_key, bucket, key }, &object).into();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dynamo::{
        ident::OpId,
        version::{Actor, Content, Dot, Object, Version},
    };

    use super::{Address, Bytes, ErrorCode, Page, SCAN_BYTES_MAX, forget_overwritten, merge_pages, record};

    /// Three keys, each with the value of one actor's write number `seq`.
    fn page(seq: u64, value_bytes: usize) -> Page {
        let (mut object, dot) = (Object::new(), Dot { actor: Actor(1), seq });
        let content = Content::Value { bytes: vec![0; value_bytes].into(), hash: 1 };
        object.add(Version { dot, op_id: OpId::NONE, clock: seq, expires: 0, content });
        let addresses = ["a", "b", "c"].map(|key| Address::new(Bytes::from("carts"), Bytes::from(key)));
        let mut records = addresses.map(|it| (it.store_key, Bytes::from(record::encode(&it, &object))));
        records.sort();
        (records.to_vec(), records[2].0)
    }

    #[test]
    fn a_merged_page_ends_with_the_shorter_page_or_when_it_is_full() {
        let first_two = |(records, _): Page| (records[..2].to_vec(), records[1].0);
        let (short, large) = (first_two(page(2, 1)), page(2, SCAN_BYTES_MAX / 3));
        assert_eq!(merge_pages(page(1, 1), &short, usize::MAX), Ok(short));
        assert!(merge_pages(page(1, 1), &large, usize::MAX) == Ok(first_two(large)));
    }

    #[test]
    fn a_copy_that_cannot_be_merged_fails_the_page() {
        let mut theirs = page(2, 1_000);
        assert_eq!(merge_pages(page(1, 1), &theirs, 1_000).unwrap_err().code, ErrorCode::TooLarge);
        theirs.0[1].1.truncate(500);
        assert_eq!(merge_pages(page(1, 1), &theirs, usize::MAX).unwrap_err().code, ErrorCode::Corrupt);
    }

    #[test]
    fn one_of_two_retried_writes_survives_exports_from_different_majorities() {
        let [first, mut second] = [(1, [1, 2]), (2, [2, 1])].map(|(actor, operations)| {
            let mut object = Object::new();
            for (seq, sequence) in (1..).zip(operations) {
                let (dot, op_id) = (Dot { actor: Actor(actor), seq }, OpId { client: 1, sequence });
                let content = Content::Value { bytes: Bytes::from("value"), hash: 1 };
                object.put(&object.seen(), Version { dot, op_id, clock: seq, expires: 0, content });
            }
            object
        });
        second.merge(&first);
        assert!(second.fingerprints().all(|hash| first.is_spent(hash)));
        let (address, mut backup) = (Address::new(Bytes::from("carts"), Bytes::from("key")), Object::new());
        for object in [first, second] {
            let mut bytes = record::encode(&address, &object).into();
            forget_overwritten(address.store_key, &mut bytes).unwrap();
            backup.join(&record::decode_of(&address, &bytes).unwrap());
        }
        assert_eq!(backup.fingerprints().filter(|hash| !backup.is_spent(*hash)).count(), 1);
    }
}
