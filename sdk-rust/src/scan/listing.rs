//! Lists the keys of one partition for a scan, by merging pages from several owners.
//!
//! All owners list keys in the same order, so any of them can continue where another stopped. That is needed when an
//! owner fails, and when it has records that fail their checksums. Such a *gap* may hide a key that no other owner has,
//! so an owner counts toward the consistency level only for pages without gaps.
//!
//! A majority of the owners can hold no value of a strong key that still has one ([`dynamo::group::Query::with_dead`]).
//! So strong keys are listed by all owners, or if one of them fails, together with the deleted keys.
//!
//! Pages may be prefetched long before they are needed. A failed prefetch only changes which owners are preferred,
//! because the owner may have recovered by the time the scan needs the page.

use std::{collections::VecDeque, future::ready, iter, mem};

use bytes::Bytes;
use dynamo::{
    ident::{NodeId, StoreKey},
    layout::View,
    operation::Address,
    range_read::{Cause, RangeRead, Required},
    segment::Segment,
};
use futures_util::{FutureExt, future::BoxFuture};
use schema::convert::{SCAN_LIMIT_MAX, ScanPage};
use tokio::task::unconstrained;

use super::{Interrupted, ListedKey, Plan, reading::is_usable};
use crate::{
    Error,
    driver::jobs::{ScanPageError, ScanPageErrorReason},
};

/// Page sizes to try, one after another, where every owner has gaps: the smaller the page, the less likely it is that
/// all owners have a gap in it.
const PAGE_SIZES: [u32; 3] = [SCAN_LIMIT_MAX, 16, 1];

/// The merged listing of one partition.
pub(super) struct PartitionListing {
    number: u32,
    bits: u8,
    owners: RangeRead<NodeId>,
    /// Whether all owners are asked although the level needs fewer.
    asks_all: bool,
    /// Whether the owners also list deleted and expired keys.
    with_dead: bool,
    /// One key list for each owner that is being queried.
    lists: Vec<OwnerList>,
    /// Owners that have failed to send a page without gaps. No pages are prefetched from them.
    avoided: Vec<NodeId>,
    /// The last key that was returned.
    after: Option<StoreKey>,
}

type Reply = Result<ScanPage, ScanPageError>;

/// See [`dynamo::group::Item::digest`].
type Digest = u128;

/// The keys that have been fetched from one owner but not yet returned.
struct OwnerList {
    node: NodeId,
    keys: VecDeque<(ListedKey, Digest)>,
    /// The position up to which this list is complete. Any owner can continue from it.
    cursor: Bytes,
    finished: bool,
    pages: usize,
    /// The in-flight request to `node` for the page after `cursor`.
    request: Option<BoxFuture<'static, Reply>>,
}

/// Why no owner could send the next page of a list.
struct NoOwner {
    /// Owners that answered, but with unreadable records.
    with_gaps: Vec<NodeId>,
    /// Why the remaining owners could not answer.
    reasons: Vec<ScanPageErrorReason>,
    /// The last error from those remaining owners.
    error: Option<Error>,
}

impl PartitionListing {
    /// Creates the listing of a partition, starting at its first key in the plan's segment.
    pub(super) fn new(plan: &Plan, number: u32) -> Self {
        let before = plan.segment.key_before().filter(|key| plan.reading.layout.partition(&key.id()) == number);
        Self::open(plan, number, before, Vec::new())
    }

    /// The listing of a key's partition after that key.
    pub(super) fn after(plan: &Plan, key: StoreKey) -> Self {
        Self::open(plan, plan.reading.layout.partition(&key.id()), Some(key), Vec::new())
    }

    fn open(plan: &Plan, number: u32, after: Option<StoreKey>, avoided: Vec<NodeId>) -> Self {
        let layout = &plan.reading.layout;
        let nodes: Vec<_> = layout.owners(number).filter_map(|node| Some(layout.member(node)?.id)).collect();
        let removed =
            || layout.owners(number).filter(|it| layout.is_force_removed(*it)).filter_map(|it| layout.member(it));
        let read = |required| {
            RangeRead::new(nodes.iter().copied(), required, |node| (plan.failed.contains(node), avoided.contains(node)))
                .without(|node| removed().any(|member| member.id == *node))
        };
        let is_sound = |node: NodeId| !plan.failed.contains(&node) && !avoided.contains(&node);
        let asks_all = plan.reads_strong_keys() && read(Required::All).spares().all(is_sound);
        let with_dead = plan.reads_strong_keys() && !asks_all;
        let mut owners = read(if asks_all { Required::All } else { plan.reading.required() });
        let lists = iter::from_fn(|| owners.next_needed()).map(|node| OwnerList::new(node, after)).collect();
        Self { number, bits: layout.partition_bits, owners, asks_all, with_dead, lists, avoided, after }
    }

    /// Returns a new listing that resumes after the last returned key, with the plan's current layout.
    pub(super) fn again(&self, plan: &Plan) -> Self {
        let first = View { prefix: self.number, bits: self.bits, lo: 0, hi: 0 }.first_key();
        let layout = &plan.reading.layout;
        match self.after.or_else(|| key_before(self.number, self.bits, layout.partition_bits)) {
            Some(key) => Self::after(plan, key),
            None => Self::new(plan, layout.partition(&first.id())),
        }
    }

    pub(super) fn number(&self) -> u32 {
        self.number
    }

    /// Whether an owner has sent several pages.
    pub(super) fn is_large(&self) -> bool {
        self.lists.iter().any(|list| list.pages > 1)
    }

    /// Whether the next key, or the end of the partition, is known.
    pub(super) fn is_ready(&self) -> bool {
        let first = self.lists.iter().filter_map(OwnerList::next_key).min();
        self.lists.iter().all(|list| !list.needs_page() || first.is_some_and(|key| key.0[..] <= list.cursor[..]))
    }

    /// The next key of a listing that is ready; `None` at its end. It has a result only if a quorum has the same record.
    pub(super) fn pop(&mut self) -> Option<ListedKey> {
        let first = self.lists.iter().filter_map(OwnerList::next_key).min()?;
        self.after = Some(first);
        let holders = self.lists.iter_mut().filter(|list| list.next_key() == Some(first));
        let mut copies = holders.filter_map(|list| list.keys.pop_front());
        let ((mut key, digest), mut equal) = (copies.next()?, 1);
        for (other, other_digest) in copies {
            equal += usize::from(other_digest == digest);
            if other.siblings > key.siblings {
                key = other;
            }
        }
        key.result.take_if(|_| digest == 0 || equal < self.lists.len().max(self.owners.needed()));
        Some(key)
    }

    /// Requests a page of up to `limit` keys for each list that needs one, without waiting.
    pub(super) fn request_pages(&mut self, plan: &Plan, limit: u32) {
        let is_sound = |node: NodeId| !plan.failed.contains(&node) && !self.avoided.contains(&node);
        if self.lists.iter().any(|list| list.needs_page() && !is_sound(list.node))
            && (self.asks_all || self.owners.spares().any(is_sound))
        {
            // All lists start again, so that no owner counts twice for the same keys.
            *self = Self::open(plan, self.number, self.after, mem::take(&mut self.avoided));
        }
        for (at, list) in self.lists.iter_mut().enumerate() {
            if list.needs_page() && list.request.is_none() && !self.avoided.contains(&list.node) {
                let mut request = plan.ask(
                    list.node,
                    self.number,
                    (list.cursor.clone(), limit),
                    at == 0,
                    self.with_dead,
                    self.asks_all,
                );
                // The first poll hands it to the I/O thread.
                list.request = Some(poll_once(&mut request).map_or(request, |reply| ready(reply).boxed()));
            }
        }
    }

    /// Processes the replies that have arrived.
    pub(super) fn collect_replies(&mut self, plan: &mut Plan) {
        for list in &mut self.lists {
            let Some(reply) = list.request.as_mut().and_then(poll_once) else { continue };
            list.request = None;
            plan.note_reply(list.node, &reply);
            match reply {
                Ok(page) if page.unreadable == 0 => list.take(page, plan),
                Ok(_) | Err(_) => self.avoided.push(list.node),
            }
        }
    }

    /// Waits for a page for each list that is furthest behind. A page may be empty without being the last.
    ///
    /// Only those lists may change owners. A list that is ahead would free its owner to take over one that is behind,
    /// and to count twice for the keys in between.
    pub(super) async fn fetch(&mut self, plan: &mut Plan) -> Result<(), Interrupted> {
        let lowest = self.lists.iter().filter(|list| list.needs_page()).map(|list| &list.cursor).min().cloned();
        let mut at = 0;
        while at < self.lists.len() {
            if !self.lists[at].needs_page() || Some(&self.lists[at].cursor) != lowest.as_ref() {
                at += 1;
                continue;
            }
            match self.fetch_page(plan, at).await {
                Ok(page) => {
                    self.lists[at].take(page, plan);
                    at += 1;
                }
                Err(_) if self.asks_all => {
                    *self = Self::open(plan, self.number, self.after, mem::take(&mut self.avoided));
                    break;
                }
                Err(failure) if self.owners.can_complete() => {
                    if self.owners.needs_fallbacks() {
                        let may_pass = failure.may_pass();
                        plan.confirm_fallbacks(self.number).await.map_err(|error| Interrupted { may_pass, error })?;
                    }
                    self.lists.remove(at);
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
        let list = &mut self.lists[at];
        let mut current = Some(list.node);
        for limit in PAGE_SIZES {
            // The first round tries all remaining owners. Rounds with smaller pages try only those that responded.
            failure.with_gaps.clear();
            while let Some(node) = current.take().or_else(|| self.owners.next_needed()) {
                list.node = node;
                let request = list.request.take().unwrap_or_else(|| {
                    plan.ask(node, self.number, (list.cursor.clone(), limit), at == 0, self.with_dead, self.asks_all)
                });
                let reply = request.await;
                plan.note_reply(node, &reply);
                if !reply.as_ref().is_ok_and(|page| page.unreadable == 0) && !self.avoided.contains(&node) {
                    self.avoided.push(node);
                }
                let is_receiving = matches!(&reply, Err(error) if error.reason == ScanPageErrorReason::StillReceiving);
                match reply {
                    Ok(page) if page.unreadable == 0 => {
                        // An owner with gaps here may have none elsewhere.
                        failure.with_gaps.iter().for_each(|node| self.owners.requeue(*node));
                        return Ok(page);
                    }
                    Ok(_) => failure.with_gaps.push(node),
                    Err(ScanPageError { reason, error }) => {
                        failure.reasons.push(reason);
                        failure.error = Some(error);
                    }
                }
                self.owners.on_failure(node, if is_receiving { Cause::Receiving } else { Cause::Unavailable });
            }
            failure.with_gaps.iter().for_each(|node| self.owners.requeue(*node));
        }
        Err(failure)
    }
}

impl NoOwner {
    /// Whether the page may become available after a ring change, or with a newer layout.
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
    fn new(node: NodeId, after: Option<StoreKey>) -> Self {
        let cursor = after.map_or_else(Bytes::new, |key| Bytes::copy_from_slice(&key.0));
        Self { node, keys: VecDeque::new(), cursor, finished: false, pages: 0, request: None }
    }

    fn needs_page(&self) -> bool {
        self.keys.is_empty() && !self.finished
    }

    fn next_key(&self) -> Option<StoreKey> {
        self.keys.front().map(|(key, _)| key.address.store_key)
    }

    fn take(&mut self, mut page: ScanPage, plan: &Plan) {
        let is_strong = |bucket: &[u8]| str::from_utf8(bucket).is_ok_and(|name| plan.reading.layout.is_strong(name));
        page.keys.retain(|key| key.siblings > 0 || plan.deleted || is_strong(&key.bucket));
        let is_past_segment = page.cursor[..].try_into().is_ok_and(|key| !plan.segment.contains(&StoreKey(key).id()));
        self.finished = page.cursor.is_empty() || is_past_segment;
        self.cursor = page.cursor;
        self.pages += 1;
        let keys = page.keys.into_iter().map(|key| {
            let listed = ListedKey {
                result: key.result.filter(|result| is_usable(&result.outcome, true)),
                address: Address::new(key.bucket, key.key),
                siblings: key.siblings,
                value_bytes: key.value_bytes,
            };
            (listed, key.digest)
        });
        self.keys.extend(keys.filter(|(key, _)| plan.segment.contains(&key.address.store_key.id())));
    }
}

/// The last key before a partition, if that begins inside a partition of a ring with `new_bits`. Another region's ring
/// may have fewer partitions.
fn key_before(partition: u32, bits: u8, new_bits: u8) -> Option<StoreKey> {
    let begins_inside = partition.trailing_zeros() < u32::from(bits.saturating_sub(new_bits));
    Segment::new(partition, 1 << bits).ok()?.key_before().filter(|_| begins_inside)
}

fn poll_once(request: &mut BoxFuture<'static, Reply>) -> Option<Reply> {
    // Tokio's cooperative scheduling would hide replies once a task has taken many.
    unconstrained(request).now_or_never()
}

#[cfg(test)]
mod tests {
    use super::{StoreKey, key_before};

    #[test]
    fn a_ring_with_fewer_partitions_resumes_after_the_finished_ones() {
        let mut last = [0xff; 32];
        last[0] = 5;
        assert_eq!(key_before(6, 8, 6), Some(StoreKey(last)));
        for (partition, new_bits) in [(0, 6), (4, 6), (6, 7), (5, 8), (5, 9)] {
            assert_eq!(key_before(partition, 8, new_bits), None);
        }
    }
}
