//! The replica-side logic of scanning and emptying a bucket. It checks that this node may answer for a partition, and
//! selects the keys to list or delete. The caller reads the records and checks permissions.

use bytes::Bytes;
use dynamo::{
    bug::{self, Bug},
    ident::{OpId, RECORDS_BUCKET, StoreKey, is_items_name, user_key},
    layout::{ConflictRule, Layout, Level, bucket_of},
    operation::{Action, Address, Basis, Consistency, ErrorCode, Failure, Operation, Outcome, WriteQuorum},
    record::{self, Record, Summary},
};
use schema::{
    bucket_report::{Cursor, PARTITIONS_MAX},
    convert::{Scan, ScanKey, ScanPage},
};

use crate::members::Members;

/// Deletes the versions that a read at the operation's consistency level finds. Its operation ID is assigned when it
/// starts.
const DELETE: Action = Action::Delete { basis: Basis::Local, op_id: OpId::NONE, seen_clock: 0 };

/// Fails unless this node owns a partition and has received all of it, and the owners have not changed since the
/// caller's `epoch`: a majority of the earlier owners can miss a write. Epoch 0 means that the caller sent none.
pub fn check_complete(
    known: &Members,
    epoch: u64,
    partition: u32,
    is_complete: impl Fn(u32) -> bool,
) -> Result<(), Failure> {
    let mut owners: Vec<_> = known.layout().owners(partition).collect();
    let (code, message) = if !known.me.is_some_and(|me| owners.contains(&me)) {
        (ErrorCode::StaleView, "this node does not own the partition; ask one of its owners")
    } else if (1..known.layout().spans.of(partition).since).contains(&epoch) {
        (ErrorCode::StaleView, "the partition's owners have changed; fetch the ring")
    } else if known.me.is_some_and(|me| known.layout().is_force_removed(me)) {
        owners.retain(|owner| !known.layout().is_force_removed(*owner));
        (ErrorCode::Unavailable, "this node was force-removed; ask another owner")
    } else if !is_complete(partition) {
        owners.retain(|owner| Some(*owner) != known.me);
        (ErrorCode::Unavailable, "this node is still receiving the partition; ask another owner")
    } else {
        return Ok(());
    };
    Err(Failure { owners, retryable: true, ..Failure::new(code, message) })
}

/// Checks the request for a page of a scan, and returns the key after which it begins.
pub fn check_scan(
    known: &Members,
    epoch: u64,
    scan: &Scan,
    is_complete: impl Fn(u32) -> bool,
) -> Result<Option<StoreKey>, Failure> {
    let layout = known.layout();
    // If the partitions have been renumbered, a scan would silently miss keys.
    if epoch != 0 && known.ring.layout(epoch).is_none_or(|theirs| theirs.partition_bits != layout.partition_bits) {
        let message = format!(
            "the number of partitions may differ between epoch {} and epoch {epoch}; fetch the ring and start the scan again",
            layout.epoch
        );
        return Err(Failure::new(ErrorCode::StaleView, message));
    }
    if scan.partition >= layout.partitions() {
        let message = format!("partition: {} of {}; fetch the ring", scan.partition, layout.partitions());
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    check_complete(known, epoch, scan.partition, is_complete)?;
    let after = (!scan.cursor.is_empty()).then(|| scan.cursor[..].try_into().map(StoreKey)).transpose();
    after.map_err(|_| Failure::new(ErrorCode::InvalidRequest, "cursor: not issued by this node"))
}

/// Checks the request for a page of a count or a deletion. `name` is this node's name.
pub fn check_cursor(
    known: &Members,
    name: &str,
    cursor: &Cursor,
    is_complete: impl Fn(u32) -> bool,
) -> Result<(), Failure> {
    let (layout, Cursor { epoch, bits, partitions, after }) = (known.layout(), cursor);
    if *bits != layout.partition_bits {
        let message = format!("node {name} has a layout with a different number of partitions");
        return Err(Failure::new(ErrorCode::StaleView, message));
    }
    if !(1..=PARTITIONS_MAX).contains(&partitions.len())
        || partitions.iter().any(|partition| *partition >= layout.partitions())
        || after.is_some_and(|after| layout.partition(&StoreKey(after).id()) != partitions[0])
    {
        let message = format!("cursor: expected 1 to {PARTITIONS_MAX} partitions, and a key in the first of them");
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    partitions.iter().try_for_each(|&partition| {
        check_complete(known, *epoch, partition, &is_complete).map_err(|Failure { message, .. }| {
            Failure::new(ErrorCode::StaleView, format!("partition {partition} on node {name}: {message}"))
        })
    })
}

/// A page of a scan, from a chunk of the store that ends at `next`. Unreadable records count for every bucket.
/// `records` must be verified. `describe` may add to each listed key.
pub fn scan_page(
    scan: &Scan,
    records: &[(StoreKey, Bytes)],
    unreadable: &[StoreKey],
    next: Option<StoreKey>,
    now: u64,
    mut describe: impl FnMut(&mut ScanKey, StoreKey, &Bytes),
) -> Result<ScanPage, Failure> {
    let mut page = ScanPage::default();
    let mut last = StoreKey([0; 32]);
    for (key, record) in records {
        let Ok(summary) = record::summary_of_verified(record) else { continue };
        let live = summary.live_at(now);
        let name = if scan.with_groups { bucket_of(summary.bucket) } else { summary.bucket };
        let is_wanted = scan.bucket.as_ref().is_none_or(|bucket| bucket.as_bytes() == name)
            && name != RECORDS_BUCKET.as_bytes()
            && (scan.with_tombstones || live > 0)
            && user_key(summary.bucket, summary.key).starts_with(&scan.prefix);
        if !is_wanted {
            continue;
        }
        if !scan.with_groups && is_items_name(summary.bucket) {
            return Err(needs_groups("scan"));
        }
        if page.keys.len() >= scan.limit as usize {
            page.unreadable = unreadable.iter().filter(|key| **key <= last).count() as u32;
            page.cursor = Bytes::copy_from_slice(&last.0);
            return Ok(page);
        }
        last = *key;
        // A scan at level `one` trusts this count without a read, so an intent must not add to it. Among tombstones it
        // does, because its key may not be deleted.
        let live = Summary { has_intents: summary.has_intents && scan.with_tombstones, ..summary }.live_at(now);
        let mut listed = ScanKey {
            bucket: record.slice_ref(summary.bucket),
            key: record.slice_ref(summary.key),
            siblings: u16::try_from(live).unwrap_or(u16::MAX),
            value_bytes: summary.value_bytes,
            ..ScanKey::default()
        };
        describe(&mut listed, *key, record);
        page.keys.push(listed);
    }
    page.unreadable = unreadable.len() as u32;
    page.cursor = next.map_or_else(Bytes::new, |next| Bytes::copy_from_slice(&next.0));
    Ok(page)
}

/// The error for a client that would compute a wrong id for an item, and could then skip other keys.
pub fn needs_groups(what: &str) -> Failure {
    let message = format!(
        "the cluster has ordered groups, which this client does not support; upgrade the client, or {what} one bucket \
         at a time"
    );
    Failure::new(ErrorCode::Unsupported, message)
}

/// How an owner deletes the keys of a bucket.
#[derive(Clone, Copy, Debug)]
pub struct Deletion {
    consistency: Consistency,
    /// A key that has no value here may have one: in another region, or behind a strong delete that was never chosen.
    selects_dead: bool,
    /// A key that a read does not find may still have a value: behind a later write, or in another region.
    deletes_absent: bool,
}

impl Deletion {
    pub fn new(layout: &Layout, bucket: &str, needs_all: bool, is_each_quorum: bool) -> Self {
        let level = Some(if needs_all { Level::All } else { Level::Quorum });
        let w = if is_each_quorum { WriteQuorum::EachQuorum } else { WriteQuorum::OfLevel };
        let consistency = Consistency { level, w, ..Consistency::default() }.in_bucket(bucket.as_bytes(), layout);
        let deletes_absent = is_each_quorum || layout.bucket(bucket).conflict_rule == ConflictRule::LastWriterWins;
        Self { consistency, selects_dead: is_each_quorum || layout.is_strong(bucket), deletes_absent }
    }

    /// The delete that a stored record needs, if any.
    pub fn select(self, bucket: &str, record: &Record, now: u64) -> Option<Operation> {
        if bug::is_on(Bug::EmptyingSkipsSiblings) && record.object.versions.len() > 1 {
            return None;
        }
        let has_value = record.object.live().any(|version| !version.is_expired(now));
        (bucket_of(&record.bucket) == bucket.as_bytes() && (has_value || self.selects_dead)).then(|| {
            // Copies, so that the value is not kept in memory.
            let address = Address::new(Bytes::copy_from_slice(&record.bucket), Bytes::copy_from_slice(&record.key));
            Operation { address, consistency: self.consistency, action: DELETE }
        })
    }

    /// Executes selected deletes, and returns how many keys existed.
    pub async fn run<E, F>(self, deletes: Vec<Operation>, execute: impl Fn(Vec<Operation>) -> F) -> Result<u64, E>
    where
        F: Future<Output = Result<Vec<(Operation, Outcome)>, E>>,
    {
        // This replica may lag behind another owner's deletes. Reading first counts every key once.
        let reads =
            deletes.into_iter().map(|delete| Operation { action: Action::Get { without_values: true }, ..delete });
        let outcomes = execute(reads.collect()).await?;
        let is_found = |outcome: &Outcome| matches!(outcome, Outcome::Found { .. });
        let deleted = outcomes.iter().filter(|(_, outcome)| is_found(outcome)).count() as u64;
        let due = outcomes.into_iter().filter(|(_, outcome)| self.deletes_absent || is_found(outcome));
        execute(due.map(|(read, _)| Operation { action: DELETE, ..read }).collect()).await?;
        Ok(deleted)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dynamo::{
        layout::{MemberState, spans::Spans},
        ring::Ring,
    };

    use super::{ErrorCode, Layout, Members, check_complete};

    #[test]
    fn a_force_removed_owner_lists_nothing() {
        let mut layout = Layout::round_robin(3, 1, 3);
        layout.members[0].state = MemberState::Lost;
        let ring = Arc::new(Ring::new(Arc::new(layout.clone())));
        let lists =
            |at: usize| check_complete(&Members::new(Arc::clone(&ring), layout.members[at].id), 0, 0, |_| true).is_ok();
        assert!(!lists(0) && lists(1));
    }

    #[test]
    fn an_owner_does_not_count_toward_a_majority_of_former_owners() {
        let layout = Layout { epoch: 4, spans: Spans::stable(3), ..Layout::round_robin(3, 1, 3) };
        let me = layout.members[0].id;
        let known = Members::new(Arc::new(Ring::new(Arc::new(layout))), me);
        let refusals = [0, 2, 3, 4].map(|epoch| check_complete(&known, epoch, 0, |_| true).err().map(|it| it.code));
        assert_eq!(refusals, [None, Some(ErrorCode::StaleView), None, None]);
    }
}
