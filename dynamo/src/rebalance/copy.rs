//! The first step of rebalancing: a new owner copies a partition from an existing owner, page by page in key order. No
//! quorum counts this copy. It only reduces what remains to be merged in the next step ([`super::fill`]).
//!
//! When a source fails, the copy resumes from another one. Its progress is stored in the partition's metadata row, so
//! it also resumes after a restart. While the local store is full, fetched records wait in memory: nothing is sent
//! twice, and no further page is requested.

use alloc::{collections::VecDeque, vec::Vec};
use core::mem;

use bytes::Bytes;

use super::{ActiveConfigurations, MoveActivity, MoveError, status_of, write};
use crate::{
    ident::StoreKey,
    layout::{NodeIndex, View},
    local_partitions::LocalPartitions,
    peer::{MoveAnswer, MoveQuery, MoveRequest, PartitionStatus, TreePath},
    replica::{MergeKind, MoveOperation, ReplicaReply, WriteOperation},
    round::{MergeResult, PageSizer, RoundAnswer, RoundRequest, RoundSize, TaskResult, TaskStep, merge_result},
    tick::Tick,
};

/// The maximum number of records merged in one round: a few of the store's group commits.
const MERGES_MAX: usize = 1024;

/// The interval at which a full store is retried, with one record. Disk space is not freed more quickly than that, and
/// a refusal costs almost nothing.
const SPACE_PAUSE_MS: u64 = 1_000;

/// The first copy of one partition.
#[derive(Debug)]
pub struct CopyStep {
    pub(crate) active: ActiveConfigurations,
    /// The owners to copy from, the best first.
    sources: Vec<NodeIndex>,
    /// Everything up to this key is merged here.
    cursor: Option<StoreKey>,
    /// Everything up to this key was fetched.
    fetched: Option<StoreKey>,
    /// Fetched and not yet merged.
    waiting: VecDeque<(StoreKey, Bytes)>,
    /// The source has more records than were fetched.
    more: bool,
    size: RoundSize,
    sizer: PageSizer,
    phase: Phase,
    pub(crate) report: Report,
    pub(crate) error: Option<MoveError>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of local records, including those from earlier attempts.
    pub records: u64,
    /// The approximate number of records at the source; 0 while unknown.
    pub records_total: u64,
    pub bytes: u64,
    /// Local records that failed verification and must be rebuilt.
    pub corrupt: Vec<StoreKey>,
}

#[derive(Debug)]
enum Phase {
    /// No request is outstanding.
    Idle,
    /// Asking the sources which of them have the partition.
    Locating,
    /// Merging these records while fetching the next page.
    Moving { merging: Vec<(StoreKey, Bytes)>, remarks: bool, fetches: bool },
    /// The store is full; records wait in memory.
    Full,
    /// The row is being marked as copied in full.
    Ending,
}

impl CopyStep {
    /// Starts a copy from any of these sources, resuming at the position stored in this node's row.
    pub fn new(active: ActiveConfigurations, row: &PartitionStatus, sources: Vec<NodeIndex>) -> Self {
        Self {
            active,
            sources,
            cursor: resumed(row.copied),
            fetched: resumed(row.copied),
            waiting: VecDeque::new(),
            more: true,
            size: RoundSize::MIN,
            sizer: PageSizer::new(),
            phase: Phase::Idle,
            report: Report { records: row.records, ..Report::default() },
            error: None,
        }
    }

    pub fn doing(&self) -> MoveActivity {
        MoveActivity::Copying(self.sources.first().copied())
    }

    /// Whether it waits for space in this node's store.
    pub fn is_waiting_for_space(&self) -> bool {
        self.error == Some(MoveError::StoreFull)
    }

    /// Continues after a round of requests, given the answers in order; or begins, or wakes up, given none.
    pub fn next(
        &mut self,
        now: Tick,
        answers: Vec<RoundAnswer>,
        size: RoundSize,
        holdings: &LocalPartitions,
    ) -> TaskStep {
        self.size = size;
        match mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle => self.locate(),
            Phase::Locating => {
                self.located(&answers);
                self.go_on(holdings)
            }
            Phase::Moving { merging, remarks, fetches } => {
                self.moved(now, merging, (remarks, fetches), answers, holdings)
            }
            Phase::Full => self.go_on(holdings),
            Phase::Ending if answers.iter().all(|answer| status_of(answer).is_some()) => {
                TaskStep::End(TaskResult::Complete)
            }
            Phase::Ending => self.fail(MoveError::Refused),
        }
    }

    fn locate(&mut self) -> TaskStep {
        if self.sources.is_empty() {
            return self.fail(MoveError::NoSource);
        }
        self.phase = Phase::Locating;
        let ask = |&to: &NodeIndex| self.ask(to, MoveQuery::Status);
        TaskStep::Ask(self.sources.iter().map(ask).collect())
    }

    /// Keeps those that have the partition.
    fn located(&mut self, answers: &[RoundAnswer]) {
        let has_it = |answer| status_of(answer).filter(|status| !status.is_moved).map(|status| status.records);
        let found = self.sources.iter().zip(answers).filter_map(|(source, answer)| Some((*source, has_it(answer)?)));
        let found: Vec<(NodeIndex, u64)> = found.collect();
        self.report.records_total = found.iter().map(|(_, records)| *records).max().unwrap_or(0);
        self.sources = found.into_iter().map(|(source, _)| source).collect();
    }

    /// Merges what has come and fetches what comes after it.
    fn go_on(&mut self, holdings: &LocalPartitions) -> TaskStep {
        let View { prefix: partition, bits, .. } = self.active.view;
        let Some(row) = holdings.row(partition).filter(|row| row.view.bits == bits) else {
            return self.fail(MoveError::Changed);
        };
        let merges_max = if self.is_waiting_for_space() { 1 } else { MERGES_MAX };
        let merging: Vec<_> = self.waiting.drain(..self.waiting.len().min(merges_max)).collect();
        let below = self.cursor.as_ref().map_or(0, StoreKey::first_bits);
        if merging.is_empty() && !self.more {
            return self.end(row.view);
        }
        let merge = |(store_key, record): &(StoreKey, Bytes)| {
            let operation = WriteOperation::Merge {
                view: row.view,
                store_key: *store_key,
                record: record.clone(),
                kind: MergeKind::Repair,
            };
            RoundRequest::LocalWrite { operation }
        };
        let mut asks: Vec<RoundRequest> = merging.iter().map(merge).collect();
        let remarks = below > row.copied;
        if remarks {
            asks.push(write(MoveOperation::Copied { view: row.view, below }));
        }
        let fetches = self.waiting.is_empty() && self.more && !self.is_waiting_for_space();
        if fetches {
            let Some(&source) = self.sources.first() else { return self.fail(MoveError::NoSource) };
            let bytes_max = self.sizer.bytes_max(self.size);
            asks.push(self.ask(source, MoveQuery::Range { after: self.fetched, bytes_max }));
        }
        self.phase = Phase::Moving { merging, remarks, fetches };
        TaskStep::Ask(asks)
    }

    /// Takes in what was merged and what was fetched.
    fn moved(
        &mut self,
        now: Tick,
        merging: Vec<(StoreKey, Bytes)>,
        (remarks, fetches): (bool, bool),
        answers: Vec<RoundAnswer>,
        holdings: &LocalPartitions,
    ) -> TaskStep {
        let (mut answers, mut left) = (answers.into_iter(), Vec::new());
        for (store_key, record) in merging {
            let answer = answers.next().unwrap_or(RoundAnswer::Unanswered);
            match merge_result(&answer) {
                MergeResult::Stored => self.report.records += 1,
                MergeResult::Refused if answer == RoundAnswer::Written(ReplicaReply::Corrupt) => {
                    self.report.corrupt.push(store_key);
                }
                // The store rejects this record as invalid; the sync after the view fence asks for it again.
                MergeResult::Refused => {}
                MergeResult::Full => left.push((store_key, record)),
                // The row's view may have changed. The next attempt resumes from here.
                MergeResult::Failed => return self.fail(MoveError::Changed),
            }
            if left.is_empty() {
                self.cursor = Some(store_key);
            }
        }
        if remarks {
            answers.next();
        }
        if fetches && !self.take_page(answers.next()) {
            self.sources.remove(0);
            if self.sources.is_empty() {
                return self.fail(MoveError::NoSource);
            }
        }
        if left.is_empty() {
            self.error = None;
            return self.go_on(holdings);
        }
        left.into_iter().rev().for_each(|record| self.waiting.push_front(record));
        (self.error, self.phase) = (Some(MoveError::StoreFull), Phase::Full);
        TaskStep::Wait(now.after(SPACE_PAUSE_MS))
    }

    /// Takes in a page; `false` if it is none.
    fn take_page(&mut self, answer: Option<RoundAnswer>) -> bool {
        let Some(RoundAnswer::Move(MoveAnswer::Range { records, more })) = answer else { return false };
        let View { prefix, bits, .. } = self.active.view;
        let mut before = self.fetched;
        for (key, _) in &records {
            if Some(*key) <= before || key.id().prefix(bits) != prefix {
                return false;
            }
            before = Some(*key);
        }
        if more && records.is_empty() {
            return false;
        }
        self.report.bytes += records.iter().map(|(_, record)| record.len() as u64).sum::<u64>();
        self.sizer.observe(&records);
        self.waiting.extend(records);
        (self.fetched, self.more) = (before, more);
        true
    }

    fn end(&mut self, row: View) -> TaskStep {
        self.phase = Phase::Ending;
        let operation = MoveOperation::Copied { view: row, below: u64::MAX };
        TaskStep::Ask(alloc::vec![write(operation)])
    }

    fn ask(&self, to: NodeIndex, ask: MoveQuery) -> RoundRequest {
        RoundRequest::Move { to, question: MoveRequest { view: self.active.view, ask } }
    }

    fn fail(&mut self, error: MoveError) -> TaskStep {
        self.error = Some(error);
        TaskStep::End(TaskResult::Failed)
    }
}

/// The key to continue after when everything below these first bits of an identifier has been copied.
fn resumed(copied: u64) -> Option<StoreKey> {
    copied.checked_sub(1).map(|last| TreePath { prefix: last, bits: 64 }.last_key())
}
