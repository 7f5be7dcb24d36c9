//! The keys of one partition, merged page by page from the lists of several owners.
//!
//! All owners list keys in the same order, so any of them can continue where another one stopped. That is needed when
//! an owner fails, and also where an owner has records that fail their checksums: such a gap may hide a key that no
//! other owner has, so an owner counts only for pages without gaps.

use std::{collections::VecDeque, mem};

use bytes::Bytes;
use dynamo::{
    ident::{NodeId, StoreKey, user_key},
    layout::View,
    operation::Address,
};
use schema::convert::{SCAN_LIMIT_MAX, ScanPage};

use super::{Interrupted, ListedKey, Plan};
use crate::{
    Error,
    driver::jobs::{ScanPageError, ScanPageErrorReason},
};

/// Most keys that are read together.
const READ_TOGETHER: usize = 256;

/// Page sizes to try, one after another, where every owner has gaps: the smaller the page, the less likely it is that
/// all owners have a gap in it.
const PIECES: [u32; 3] = [SCAN_LIMIT_MAX, 16, 1];

/// The merged listing of one partition.
pub(super) struct PartitionListing {
    number: u32,
    bits: u8,
    owners: usize,
    lists: Vec<OwnerList>,
    /// Owners that can replace one that fails.
    spare: VecDeque<NodeId>,
    /// The last key that was returned.
    after: Option<StoreKey>,
}

/// With two owners, a majority is both.
const TWO: usize = 2;

/// The list of one owner, as far as it was fetched and not returned.
struct OwnerList {
    node: NodeId,
    keys: VecDeque<ListedKey>,
    /// Up to where this list is complete, whichever owner sent it.
    cursor: Bytes,
    finished: bool,
}

/// Why no owner could send the next page of a list.
struct NoOwner {
    /// Owners that answered, but with unreadable records.
    with_gaps: Vec<NodeId>,
    /// Why the others could not answer.
    reasons: Vec<ScanPageErrorReason>,
    /// The last error of the others.
    error: Option<Error>,
}

impl PartitionListing {
    /// The listing of a partition from its first key on.
    pub(super) fn new(plan: &Plan, number: u32) -> Self {
        let owners = plan.reading.layout.owners(number);
        let owners = owners.filter_map(|node| plan.reading.layout.member(node)).map(|member| member.id);
        let (failed, sound): (Vec<NodeId>, Vec<NodeId>) = owners.partition(|node| plan.failed.contains(node));
        let mut owners: VecDeque<NodeId> = sound.into_iter().chain(failed).collect();
        let count = owners.len();
        let needed = plan.reading.owners_needed(count).min(count);
        let lists = owners.drain(..needed).map(OwnerList::new).collect();
        Self { number, bits: plan.reading.layout.partition_bits, owners: count, lists, spare: owners, after: None }
    }

    /// The listing of a key's partition after that key.
    pub(super) fn after(plan: &Plan, key: StoreKey) -> Self {
        let mut listing = Self { after: Some(key), ..Self::new(plan, plan.reading.layout.partition(&key.id())) };
        listing.lists.iter_mut().for_each(|list| list.cursor = Bytes::copy_from_slice(&key.0));
        listing
    }

    /// The same listing after the last key that was returned, with the plan's current layout.
    pub(super) fn again(&self, plan: &Plan) -> Self {
        let first = View { prefix: self.number, bits: self.bits, lo: 0, hi: 0 }.first_key();
        match self.after {
            Some(key) => Self::after(plan, key),
            None => Self::new(plan, plan.reading.layout.partition(&first.id())),
        }
    }

    pub(super) fn number(&self) -> u32 {
        self.number
    }

    /// The next keys of the partition, merged; none at its end.
    pub(super) async fn next(&mut self, plan: &mut Plan) -> Result<Vec<ListedKey>, Interrupted> {
        let mut keys: Vec<ListedKey> = Vec::new();
        while keys.len() < READ_TOGETHER.min(plan.left) {
            self.refill(plan).await?;
            let first = self.lists.iter().filter_map(OwnerList::next_key).min();
            let Some(first) = first else { break };
            let mut merged: Option<ListedKey> = None;
            for list in self.lists.iter_mut().filter(|list| list.next_key() == Some(first)) {
                if let Some(key) = list.keys.pop_front() {
                    merged = Some(match merged {
                        Some(earlier) if earlier.siblings >= key.siblings => earlier,
                        _ => key,
                    });
                }
            }
            keys.extend(merged);
        }
        self.after = keys.last().map(|key| key.address.store_key).or(self.after);
        Ok(keys)
    }

    /// Fetches pages until every list has a key or is finished. A page may be empty without being the last.
    async fn refill(&mut self, plan: &mut Plan) -> Result<(), Interrupted> {
        let mut at = 0;
        while at < self.lists.len() {
            let list = &self.lists[at];
            if !list.keys.is_empty() || list.finished {
                at += 1;
                continue;
            }
            match self.fetch_page(plan, at).await {
                Ok(page) => self.lists[at].take(page, &plan.prefix),
                Err(_) if plan.reading.accepts_fewer_owners() && self.lists.len() > 1 => drop(self.lists.remove(at)),
                // With two owners, a majority is both, so each of them has every write that a majority has
                // acknowledged. While one of them still receives the partition it does not count, and the other has
                // been an owner all along.
                Err(failure) if self.owners == TWO && self.lists.len() == TWO && failure.is_arriving() => {
                    drop(self.lists.remove(at));
                }
                Err(failure) => {
                    let may_pass = failure.may_pass();
                    return Err(Interrupted { may_pass, error: failure.error(plan, self.number) });
                }
            }
        }
        Ok(())
    }

    /// The next page of a list, from any owner that sends it without gaps.
    async fn fetch_page(&mut self, plan: &mut Plan, at: usize) -> Result<ScanPage, NoOwner> {
        let mut failure = NoOwner { with_gaps: Vec::new(), reasons: Vec::new(), error: None };
        for limit in PIECES {
            // First all owners that are left; with smaller pages those that answered.
            let mut candidates = mem::take(&mut failure.with_gaps);
            if limit == PIECES[0] {
                candidates = vec![self.lists[at].node];
                candidates.extend(mem::take(&mut self.spare));
            }
            let mut candidates = VecDeque::from(candidates);
            while let Some(node) = candidates.pop_front() {
                match plan.ask(node, self.number, self.lists[at].cursor.clone(), limit).await {
                    Ok(page) if page.unreadable == 0 => {
                        self.lists[at].node = node;
                        // An owner with gaps here may have none elsewhere; it is asked after those that were not asked
                        // yet.
                        self.spare.extend(candidates);
                        self.spare.extend(failure.with_gaps);
                        return Ok(page);
                    }
                    Ok(_) => failure.with_gaps.push(node),
                    Err(ScanPageError { reason, error }) => {
                        if reason == ScanPageErrorReason::Other && !plan.failed.contains(&node) {
                            plan.failed.push(node);
                        }
                        failure.reasons.push(reason);
                        failure.error = Some(error);
                    }
                }
            }
        }
        self.spare.extend(&failure.with_gaps);
        Err(failure)
    }
}

impl NoOwner {
    /// Whether the only reason is that the others are still receiving the partition.
    fn is_arriving(&self) -> bool {
        self.with_gaps.is_empty() && self.reasons.iter().all(|reason| *reason == ScanPageErrorReason::StillReceiving)
    }

    /// Whether the page may be available after a change of the ring, or with a newer layout.
    fn may_pass(&self) -> bool {
        self.reasons.iter().any(|reason| match reason {
            ScanPageErrorReason::StillReceiving | ScanPageErrorReason::StaleLayout => true,
            ScanPageErrorReason::Other => false,
        })
    }

    fn error(self, plan: &Plan, partition: u32) -> Error {
        let name = |node: &NodeId| {
            let member = plan.reading.layout.members.iter().find(|member| member.id == *node);
            member.map_or("?", |member| &member.name)
        };
        match (&self.with_gaps[..], self.error) {
            ([], Some(error)) => error,
            ([], None) => Error::internal("a partition without owners was scanned; please report this"),
            (with_gaps, error) => Error::corrupt(format!(
                "partition {partition} cannot be listed completely: {} has damaged records in it{}. The scan \
                 stopped instead of skipping keys; run `quorate repair run --scrub --wait`, then scan again",
                with_gaps.iter().map(name).collect::<Vec<_>>().join(", "),
                error.map_or_else(String::new, |error| format!(", and another owner failed ({})", error.message())),
            )),
        }
    }
}

impl OwnerList {
    fn new(node: NodeId) -> Self {
        Self { node, keys: VecDeque::new(), cursor: Bytes::new(), finished: false }
    }

    fn next_key(&self) -> Option<StoreKey> {
        self.keys.front().map(|key| key.address.store_key)
    }

    fn take(&mut self, mut page: ScanPage, prefix: &[u8]) {
        // Nodes before release 0.2.0 ignore the prefix.
        page.keys.retain(|key| user_key(&key.bucket, &key.key).starts_with(prefix));
        self.finished = page.cursor.is_empty();
        self.cursor = page.cursor;
        self.keys.extend(page.keys.into_iter().map(|key| ListedKey {
            address: Address::new(key.bucket, key.key),
            siblings: key.siblings,
            value_bytes: key.value_bytes,
        }));
    }
}
