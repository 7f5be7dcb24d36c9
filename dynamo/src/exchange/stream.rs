//! Streams a key range in which two replicas mostly differ, which is cheaper than comparing its keys first. Both
//! replicas are read page by page in key order, and each record that differs is merged into the replica that lacks it.
//! At most one page of each replica is buffered.
//!
//! A stream does not guarantee that the range is in sync: its reads do not check the partition's ownership and skip
//! unreadable records, and it stops as soon as most records turn out to be equal. The range must be compared again
//! afterward.

use alloc::{collections::VecDeque, vec::Vec};
use core::mem;

use bytes::Bytes;

use super::ExchangeReport;
use crate::{
    ident::StoreKey,
    layout::{NodeIndex, View},
    peer::{MoveAnswer, MoveQuery, MoveRequest, TreePath},
    record,
    replica::{MergeKind, ReplicaAction, ReplicaRequest, WriteOperation},
    round::{
        MergeResult, PageSizer, ROUND_ASKS_MAX, RoundAnswer, RoundRequest, RoundSize, TaskResult, TaskStep,
        merge_result,
    },
};

/// The stream continues while at least one in this many records differs. Below that, listing keys sends fewer bytes.
pub(super) const RECORDS_PER_DIFFERENCE_MAX: i64 = 4;

/// The longest run of equal records that is read at the start, and after many differences.
const CREDIT_INITIAL: i64 = 16;
const CREDIT_MAX: i64 = 512;

/// One failed sample is not enough to stop: an interrupted stream leaves a child range whose first records are equal.
const FAILED_SAMPLES_MAX: u32 = 3;

#[derive(Debug)]
pub(super) struct Stream {
    view: View,
    peer: NodeIndex,
    path: TreePath,
    /// All keys up to this one have been compared.
    cursor: Option<StoreKey>,
    /// The merges of all keys up to this one have completed.
    merged: Option<StoreKey>,
    here: Page,
    there: Page,
    /// The requests of the current round.
    pending: Vec<Request>,
    /// Rises with differences and falls with equal records. A sample fails below zero.
    credit: i64,
    /// The number of failed samples since the credit was last at its maximum.
    failed_samples: u32,
    /// The first 64 bits of each child that differs, in ascending order.
    starts: Vec<u64>,
    is_finished: bool,
}

#[derive(Debug)]
struct Page {
    records: VecDeque<(StoreKey, Bytes)>,
    /// Whether the range may have records after these.
    more: bool,
    sizer: PageSizer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    ReadHere,
    ReadThere,
    Pull,
    Push,
}

impl Stream {
    /// Streams the identifiers of `path` from the first of its differing children, which begin at `starts`.
    pub(super) fn new(view: View, peer: NodeIndex, path: TreePath, starts: Vec<u64>) -> Self {
        let from = starts.first().copied().unwrap_or(path.prefix);
        let page = || Page { records: VecDeque::new(), more: true, sizer: PageSizer::new() };
        Self {
            view,
            peer,
            path,
            cursor: (from > view.first_key().first_bits()).then(|| key_before(from)),
            merged: None,
            here: page(),
            there: page(),
            pending: Vec::new(),
            credit: CREDIT_INITIAL,
            failed_samples: 0,
            starts,
            is_finished: false,
        }
    }

    pub(super) fn path(&self) -> TreePath {
        self.path
    }

    /// The width of the part that has not been merged, in 64-bit identifier prefixes.
    pub(super) fn width_left(&self) -> u64 {
        self.path.last_key().first_bits() - self.merged.as_ref().map_or(self.path.prefix, StoreKey::first_bits)
    }

    /// Continues after a round with its answers, or starts with none.
    pub(super) fn next(&mut self, answers: Vec<RoundAnswer>, size: RoundSize, report: &mut ExchangeReport) -> TaskStep {
        // The first page is only a sample.
        let size = if answers.is_empty() { RoundSize::MIN } else { size.min(RoundSize::STREAM_MAX) };
        for (request, answer) in mem::take(&mut self.pending).into_iter().zip(answers) {
            if !self.receive(request, answer, report) {
                return TaskStep::End(TaskResult::Failed);
            }
        }
        self.merged = self.cursor;
        let mut round = Vec::new();
        // A key adds up to two merges, and two reads follow.
        while round.len() + 4 <= ROUND_ASKS_MAX
            && let Some(store_key) = self.next_key()
        {
            self.compare(store_key, &mut round);
        }
        if round.is_empty() {
            self.merged = self.cursor;
        }
        if !self.is_finished {
            self.read(size, &mut round);
        }
        let (pending, requests): (_, Vec<_>) = round.into_iter().unzip();
        self.pending = pending;
        if requests.is_empty() { TaskStep::End(TaskResult::Complete) } else { TaskStep::Ask(requests) }
    }

    /// Returns `false` if the exchange has failed. Refusals are left to the comparison that follows, which reports
    /// them.
    fn receive(&mut self, request: Request, answer: RoundAnswer, report: &mut ExchangeReport) -> bool {
        match (request, answer) {
            (Request::ReadHere, RoundAnswer::Move(page)) => {
                self.is_finished |= !self.here.fill(page, self.cursor, self.path);
            }
            (Request::ReadThere, RoundAnswer::Move(page)) => {
                self.is_finished |= !self.there.fill(page, self.cursor, self.path);
            }
            (Request::ReadHere | Request::ReadThere, _) => return false,
            (Request::Pull | Request::Push, answer) => match merge_result(&answer) {
                MergeResult::Stored if request == Request::Pull => report.pulled += 1,
                MergeResult::Stored => report.pushed += 1,
                MergeResult::Refused => {}
                MergeResult::Full => self.is_finished = true,
                MergeResult::Failed => return false,
            },
        }
        true
    }

    /// The lowest key of both pages, unless the stream has finished or a page must be read first.
    fn next_key(&mut self) -> Option<StoreKey> {
        let pages = [&self.here, &self.there];
        if self.is_finished || pages.iter().any(|page| page.records.is_empty() && page.more) {
            return None;
        }
        let next = pages.iter().filter_map(|page| Some(page.records.front()?.0)).min();
        if next.is_none() {
            self.is_finished = true;
            self.cursor = Some(self.path.last_key());
        }
        next
    }

    fn compare(&mut self, store_key: StoreKey, round: &mut Vec<(Request, RoundRequest)>) {
        let (mut here, mut there) = (self.here.take(store_key), self.there.take(store_key));
        if let (Some(ours), Some(theirs)) = (&here, &there) {
            let (pushes, pulls) = directions(&store_key, ours, theirs);
            (here, there) = (here.filter(|_| pushes), there.filter(|_| pulls));
        }
        let earned = if here.is_some() || there.is_some() { RECORDS_PER_DIFFERENCE_MAX } else { 0 };
        self.credit = (self.credit + earned - 1).min(CREDIT_MAX);
        self.cursor = Some(store_key);
        if self.credit == CREDIT_MAX {
            self.failed_samples = 0;
        } else if self.credit < 0 {
            self.skip_child(store_key);
        }
        let (view, kind) = (self.view, MergeKind::Repair);
        if let Some(record) = there {
            let operation = WriteOperation::Merge { view, store_key, record, kind };
            round.push((Request::Pull, RoundRequest::LocalWrite { operation }));
        }
        if let Some(record) = here {
            let operation = ReplicaRequest { view, store_key, action: ReplicaAction::Merge { record, kind } };
            round.push((Request::Push, RoundRequest::Peer { to: self.peer, operation }));
        }
    }

    /// After a sample has failed at this key, continues with the next child that differs, or gives up.
    fn skip_child(&mut self, store_key: StoreKey) {
        self.failed_samples += 1;
        let next = self.starts.iter().copied().find(|start| *start > store_key.first_bits());
        let Some(start) = next.filter(|_| self.failed_samples < FAILED_SAMPLES_MAX) else {
            self.is_finished = true;
            return;
        };
        self.cursor = Some(key_before(start));
        self.credit = CREDIT_INITIAL;
        for page in [&mut self.here, &mut self.there] {
            page.records.retain(|(key, _)| key.first_bits() >= start);
        }
    }

    /// Refills the empty pages, even of a replica that had no more records: another owner may be repairing it too.
    fn read(&self, size: RoundSize, round: &mut Vec<(Request, RoundRequest)>) {
        let (view, after) = (self.view, self.cursor);
        let limit = |page: &Page| page.sizer.bytes_max(size);
        if self.here.records.is_empty() {
            round.push((Request::ReadHere, RoundRequest::LocalRange { view, after, bytes_max: limit(&self.here) }));
        }
        if self.there.records.is_empty() {
            let question = MoveRequest { view, ask: MoveQuery::Range { after, bytes_max: limit(&self.there) } };
            round.push((Request::ReadThere, RoundRequest::Move { to: self.peer, question }));
        }
    }
}

impl Page {
    /// Returns `false` unless the answer is a page that follows `after`.
    fn fill(&mut self, answer: MoveAnswer, after: Option<StoreKey>, path: TreePath) -> bool {
        let MoveAnswer::Range { mut records, more } = answer else { return false };
        let advances = records.first().map_or(!more, |(first, _)| Some(*first) > after);
        if !advances || !records.is_sorted_by(|(one, _), (next, _)| one < next) {
            return false;
        }
        self.sizer.observe(&records);
        let within = records.partition_point(|(store_key, _)| path.contains(store_key));
        self.more = more && within == records.len();
        records.truncate(within);
        self.records = records.into();
        true
    }

    fn take(&mut self, store_key: StoreKey) -> Option<Bytes> {
        self.records.front().filter(|(first, _)| *first == store_key)?;
        self.records.pop_front().map(|(_, record)| record)
    }
}

/// The last key whose first 64 bits are below `prefix`, which must not be 0.
fn key_before(prefix: u64) -> StoreKey {
    TreePath { prefix: prefix - 1, bits: 64 }.last_key()
}

/// Whether to push our record of a key, and whether to pull theirs. A record with a strictly older context is not sent.
fn directions(store_key: &StoreKey, ours: &Bytes, theirs: &Bytes) -> (bool, bool) {
    if ours == theirs {
        return (false, false);
    }
    match (record::decode(store_key, ours), record::decode(store_key, theirs)) {
        (Ok(here), Ok(there)) if record::digest(ours) != record::digest(theirs) => {
            let (here, there) = (&here.object.context, &there.object.context);
            (here == there || !there.includes(here), here == there || !here.includes(there))
        }
        _ => (false, false),
    }
}
