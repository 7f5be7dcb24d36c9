//! The read-ahead window of a scan: the partitions that it is listing concurrently. Keys and errors are returned only
//! from the first one. The others are prefetched, so that the scan does not wait a round trip for each partition.
//!
//! The window starts with one partition and grows as partitions are finished, but only to as many as are expected to
//! hold the keys that the scan needs next.

use std::collections::VecDeque;

use dynamo::layout::MemberState;
use schema::convert::SCAN_LIMIT_MAX;

use super::{Interrupted, ListedKey, Plan, listing::PartitionListing};

/// Maximum number of keys that are read in one batch.
const BATCH_KEYS_MAX: usize = 256;

/// A batch also ends once its values have this size, which is enough to fill a connection.
const BATCH_BYTES_MAX: u64 = 4 << 20;

/// Each finished partition widens the window by this many, so it quadruples with every round trip.
const GROWTH: usize = 3;

/// Maximum number of open partitions per node, if each fits into one page. A node then has a few dozen short calls
/// waiting.
const SMALL_PARTITIONS_PER_NODE: usize = 16;

/// Maximum number of open partitions per node for larger partitions, whose pages may each take a worker milliseconds.
const LARGE_PARTITIONS_PER_NODE: usize = 2;

/// Maximum number of open partitions in total, however large the ring is.
const WIDTH_MAX: usize = 1_024;

/// How many keys the window is sized for: enough for the next few batches.
const KEYS_AHEAD: usize = 8 * BATCH_KEYS_MAX;

/// Limits prefetching: the n-th open partition requests 1/n of this many keys. That bounds memory to under 50,000 keys
/// per replica, even if partitions turn out to be much fuller than the earlier ones.
const PAGE_KEYS_AHEAD: usize = 4 * KEYS_AHEAD;

pub(super) struct Window {
    /// The consecutive partitions that are being listed; empty at the end of the scan.
    open: VecDeque<PartitionListing>,
    /// The first partition that has not been opened.
    next: u32,
    sizing: Sizing,
}

/// The measurements that determine the window's width.
#[derive(Clone, Copy, Default)]
struct Sizing {
    nodes: usize,
    finished_partitions: usize,
    listed_keys: usize,
    /// Whether the last finished partition took several pages.
    are_partitions_large: bool,
}

impl Window {
    pub(super) fn new(plan: &Plan, first: PartitionListing) -> Self {
        let nodes = plan.reading.layout.members.iter().filter(|member| member.state == MemberState::Active).count();
        Self { next: first.number() + 1, open: VecDeque::from([first]), sizing: Sizing { nodes, ..Sizing::default() } }
    }

    /// Starts again after the last key that was returned, with the plan's current layout.
    pub(super) fn reopen(&mut self, plan: &Plan) {
        if let Some(first) = self.open.front() {
            *self = Self::new(plan, first.again(plan));
        }
    }

    /// Returns the next batch of keys, which is empty at the end of the scan. It waits only for the batch's first key.
    pub(super) async fn next(&mut self, plan: &mut Plan) -> Result<Vec<ListedKey>, Interrupted> {
        loop {
            self.open.iter_mut().for_each(|listing| listing.collect_replies(plan));
            let keys = self.take_ready(plan);
            self.read_ahead(plan, plan.left - keys.len());
            match self.open.front_mut() {
                Some(first) if keys.is_empty() && plan.left > 0 => first.fetch(plan).await?,
                Some(_) | None => return Ok(keys),
            }
        }
    }

    fn take_ready(&mut self, plan: &mut Plan) -> Vec<ListedKey> {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while keys.len() < BATCH_KEYS_MAX.min(plan.left)
            && (bytes < BATCH_BYTES_MAX || !plan.reading.values)
            && let Some(first) = self.open.front_mut().filter(|first| first.is_ready())
        {
            plan.waits_until = None;
            if let Some(key) = first.pop() {
                bytes += key.value_bytes;
                keys.push(key);
            } else {
                self.sizing.finished_partitions += 1;
                self.sizing.are_partitions_large = first.is_large();
                self.open.pop_front();
                self.widen(plan, 1);
            }
        }
        self.sizing.listed_keys += keys.len();
        keys
    }

    fn read_ahead(&mut self, plan: &Plan, wanted_keys: usize) {
        let width = self.sizing.width(wanted_keys);
        self.widen(plan, width);
        for (place, listing) in (1..=width).zip(&mut self.open) {
            listing.request_pages(plan, SCAN_LIMIT_MAX.min((PAGE_KEYS_AHEAD / place) as u32));
        }
    }

    fn widen(&mut self, plan: &Plan, width: usize) {
        while self.open.len() < width && self.next < plan.partitions().end {
            self.open.push_back(PartitionListing::new(plan, self.next));
            self.next += 1;
        }
    }
}

impl Sizing {
    /// How many partitions to read at a time.
    fn width(self, wanted_keys: usize) -> usize {
        if wanted_keys == 0 {
            return 0;
        }
        let per_node = if self.are_partitions_large { LARGE_PARTITIONS_PER_NODE } else { SMALL_PARTITIONS_PER_NODE };
        let needed = (wanted_keys.min(KEYS_AHEAD) * self.finished_partitions).div_ceil(self.listed_keys.max(1));
        needed.min(1 + GROWTH * self.finished_partitions).min(per_node * self.nodes).clamp(1, WIDTH_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::{KEYS_AHEAD, Sizing, WIDTH_MAX};

    #[test]
    fn the_width_is_limited_by_progress_nodes_and_the_keys_that_are_needed() {
        let empty = Sizing { nodes: 3, finished_partitions: 1_000, ..Sizing::default() };
        assert_eq!(Sizing { finished_partitions: 0, ..empty }.width(usize::MAX), 1);
        assert_eq!(Sizing { finished_partitions: 5, ..empty }.width(usize::MAX), 16);
        assert_eq!(empty.width(usize::MAX), 48);
        assert_eq!(Sizing { are_partitions_large: true, ..empty }.width(usize::MAX), 6);
        assert_eq!(Sizing { nodes: 65, ..empty }.width(usize::MAX), WIDTH_MAX);
        assert_eq!(Sizing { listed_keys: 2_000, ..empty }.width(10), 5);
        assert_eq!(Sizing { listed_keys: 1_000 * KEYS_AHEAD, ..empty }.width(usize::MAX), 1);
        assert_eq!(empty.width(0), 0);
    }
}
