//! Anti-entropy repair: syncs one partition with one other owner by comparing Merkle trees (paper, section 4.7).
//!
//! The trees' hashes, called *sums*, are compared from the top down: first the partition's, then those of its 256 child
//! ranges, then those below each child that differs, and, at a leaf, the keys with their digests, of which a
//! [`Sketch`](crate::merkle::Sketch) saves sending the equal ones. So a partition in sync costs one sum, and a
//! difference costs one path down the tree. Differences are checked again a moment later, because a write may have been
//! in flight. Then the peer's records are read and merged here, and the records that it lacks are sent to it and merged
//! there. Nothing is ever overwritten or deleted: a key that only one side has was not deleted on the other, or the
//! other would have its tombstone.
//!
//! A range that mostly differs is streamed first ([`Exchange::streaming`]), and then compared again.
//!
//! A node that hands a partition over only sends ([`Exchange::push`]), because it will delete its own copy. A new owner
//! only receives ([`Exchange::pull`]), so that it does not depend on the other side being able to store anything.
//!
//! [`maintenance`](crate::maintenance) decides when to sync which partitions with which nodes.

use alloc::{boxed::Box, vec::Vec};
use core::mem;

use crate::{
    ident::StoreKey,
    layout::{NodeIndex, View},
    operation::ErrorCode,
    peer::{MoveAnswer, MoveQuery, MoveRequest, TreeAnswer, TreePath},
    replica::{MoveOperation, ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    round::{RoundAnswer, RoundRequest, RoundSize, TaskResult, TaskStep},
    tick::Tick,
};

mod compare;
mod stream;
mod transfer;

use compare::{Comparison, Range};
use stream::Stream;
use transfer::{Difference, Transfer};

/// The value of [`Exchange::uncovered`] at the start.
pub(crate) const WHOLE_PARTITION: u64 = 1 << 24;

/// The maximum number of ranges compared in one round.
const RANGES_PER_ROUND: usize = 64;

/// A round lists this many keys for each record of its [`RoundSize`].
const KEYS_PER_RECORD: usize = 4;

/// After this many differing keys, they are checked and merged before the comparison continues. This bounds the memory
/// of an exchange.
const DIFFERING_MAX: usize = 1024;

/// A sync of one partition with one other owner.
#[derive(Debug)]
pub struct Exchange {
    view: View,
    peer: NodeIndex,
    confirm_after_ms: u64,
    direction: Direction,
    verifies: bool,
    /// Ranges still to be compared, the next one last.
    ranges: Vec<Range>,
    differing: Vec<StoreKey>,
    /// Ranges still to be streamed, and where their differing children start.
    streams: Vec<(TreePath, Vec<u64>)>,
    stream_threshold: u64,
    /// Whether the exchange has paused before its first stream, to let bulk writes or reaping reach both replicas.
    may_stream: bool,
    size: RoundSize,
    /// The clock of the local floor, until it has been compared with the peer's.
    floor_clock: Option<u64>,
    phase: Phase,
    report: ExchangeReport,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    /// Each side receives what it lacks.
    Both,
    Take,
    Give,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExchangeReport {
    /// Objects that were stale or missing locally, and were merged.
    pub pulled: u64,
    /// Objects that were stale or missing at the peer, and were merged there.
    pub pushed: u64,
    /// Objects that differed, but whose merge was refused because of the object itself. The next sync finds them again.
    pub refused: u64,
    /// Unreadable records here, which must be rebuilt.
    pub corrupt: Vec<StoreKey>,
    /// Unreadable records at the other owner, whose content is unknown.
    pub unread: u64,
    /// Bytes of records that were read from the other owner.
    pub bytes: u64,
    /// It ended because the store of the receiving side is full.
    pub is_full: bool,
}

impl ExchangeReport {
    /// Whether everything that the other owner has is merged here.
    pub fn is_merged_here(&self) -> bool {
        self.refused == 0 && self.unread == 0 && self.corrupt.is_empty()
    }

    /// Whether everything that is readable here is merged at the other owner.
    pub fn is_merged_there(&self) -> bool {
        self.refused == 0 && self.unread == 0
    }
}

#[derive(Debug)]
enum Phase {
    /// These ranges were queried here. This side goes first, because the peer gets sketches of its keys.
    Querying(Vec<Range>),
    /// The same ranges were queried at the peer; these are the local answers.
    Comparing(Vec<Range>, Vec<TreeAnswer>),
    /// Waits before checking the differences again.
    Resting,
    /// The digests of these keys were requested again, each on both sides.
    Confirming(Vec<StoreKey>),
    /// Records that still differ are being sent.
    Moving(Transfer),
    Streaming(Box<Stream>),
    /// The other side was asked for its floor; this is the clock of this side's.
    ComparingFloors(u64),
    RaisingFloor,
}

impl Exchange {
    /// An exchange of the partition of `view` with `peer`. `confirm_after_ms` is how long a write may be in progress
    /// between owners before it counts as a difference.
    pub fn new(view: View, peer: NodeIndex, confirm_after_ms: u64) -> Self {
        Self {
            view,
            peer,
            confirm_after_ms,
            direction: Direction::Both,
            verifies: false,
            ranges: alloc::vec![Range::whole(&view)],
            differing: Vec::new(),
            streams: Vec::new(),
            stream_threshold: u64::MAX,
            may_stream: false,
            size: RoundSize::MIN,
            floor_clock: None,
            phase: Phase::Resting,
            report: ExchangeReport::default(),
        }
    }

    /// An exchange that only sends `peer` what it lacks. No write reaches this side any more, so differences are
    /// checked at once.
    pub fn push(view: View, peer: NodeIndex) -> Self {
        Self { direction: Direction::Give, ..Self::new(view, peer, 0) }
    }

    /// An exchange that only fetches what is missing here.
    pub fn pull(view: View, peer: NodeIndex, confirm_after_ms: u64) -> Self {
        Self { direction: Direction::Take, ..Self::new(view, peer, confirm_after_ms) }
    }

    /// Also takes over the other side's floor, if its clock is above this one. An owner that joined without having to
    /// become complete gets the floor in this way, like the records.
    #[must_use]
    pub fn with_floor(self, clock: u64) -> Self {
        Self { floor_clock: Some(clock), ..self }
    }

    /// Has both sides list their keys even where the sums are equal. A sum describes the records as they were written,
    /// whereas a listing verifies their checksums.
    #[must_use]
    pub fn verifying(self) -> Self {
        Self { verifies: true, ..self }
    }

    /// Streams ranges that mostly differ and have more than `threshold` differences. Only for two-way exchanges: the
    /// others follow a copy, which leaves few differences.
    #[must_use]
    pub fn streaming(self, threshold: u64) -> Self {
        debug_assert_eq!(self.direction, Direction::Both);
        Self { stream_threshold: threshold, ..self }
    }

    /// How much of the partition's key space is left, out of [`WHOLE_PARTITION`].
    pub(crate) fn uncovered(&self) -> u64 {
        let asked =
            if let Phase::Querying(asked) | Phase::Comparing(asked, _) = &self.phase { &asked[..] } else { &[] };
        let streaming = if let Phase::Streaming(stream) = &self.phase { stream.width_left() } else { 0 };
        let width_of = |path: TreePath| path.last_key().first_bits() - path.prefix;
        let left = |range: &Range| range.left_by_stream.unwrap_or_else(|| width_of(range.path));
        let waiting = self.streams.iter().map(|(path, _)| width_of(*path));
        let width = self.ranges.iter().chain(asked).map(left).chain(waiting).fold(streaming, u64::saturating_add);
        width / ((u64::MAX >> self.view.bits) / WHOLE_PARTITION)
    }

    pub fn report(&self) -> &ExchangeReport {
        &self.report
    }

    pub fn peer(&self) -> NodeIndex {
        self.peer
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    /// Continues after a round with its answers in order, or starts, or continues after a wait, with none.
    pub fn next(&mut self, now: Tick, answers: Vec<RoundAnswer>, size: RoundSize) -> TaskStep {
        self.size = size;
        match mem::replace(&mut self.phase, Phase::Resting) {
            Phase::Querying(asked) => self.query_peer(asked, answers),
            Phase::Comparing(asked, here) => self.compared(now, asked, here, answers),
            Phase::Resting if self.differing.is_empty() => self.compare(),
            Phase::Resting => self.confirm(),
            Phase::Streaming(stream) => self.streamed(stream, answers),
            Phase::Confirming(asked) => self.confirmed(asked, &answers),
            Phase::Moving(transfer) => self.moved(transfer, answers),
            Phase::ComparingFloors(own) => match answers.first() {
                Some(RoundAnswer::Move(MoveAnswer::Status(status))) if status.floor_clock > own => {
                    self.phase = Phase::RaisingFloor;
                    let raise = MoveOperation::RaiseFloor { view: self.view, clock: status.floor_clock };
                    TaskStep::Ask(alloc::vec![RoundRequest::LocalWrite { operation: WriteOperation::Move(raise) }])
                }
                Some(RoundAnswer::Move(MoveAnswer::Status(_))) => TaskStep::End(TaskResult::Complete),
                _ => TaskStep::End(TaskResult::Failed),
            },
            Phase::RaisingFloor => match answers.first() {
                Some(RoundAnswer::Written(ReplicaReply::Moved { .. })) => TaskStep::End(TaskResult::Complete),
                _ => TaskStep::End(TaskResult::Failed),
            },
        }
    }

    fn query_peer(&mut self, asked: Vec<Range>, answers: Vec<RoundAnswer>) -> TaskStep {
        let here = match tree_answers(&asked, answers) {
            Ok(here) => here,
            Err(end) => return TaskStep::End(end),
        };
        let ask = |(range, here): (&Range, &TreeAnswer)| RoundRequest::Tree {
            to: self.peer,
            question: range.question(self.view),
            sketch: range.sketch(here),
        };
        let asks = asked.iter().zip(&here).map(ask).collect();
        self.phase = Phase::Comparing(asked, here);
        TaskStep::Ask(asks)
    }

    /// Processes the answers of a comparison, and continues comparing.
    fn compared(&mut self, now: Tick, asked: Vec<Range>, here: Vec<TreeAnswer>, answers: Vec<RoundAnswer>) -> TaskStep {
        let there = match tree_answers(&asked, answers) {
            Ok(there) => there,
            Err(end) => return TaskStep::End(end),
        };
        for (range, (here, there)) in asked.into_iter().zip(here.into_iter().zip(there)) {
            let mut comparison = Comparison {
                ranges: &mut self.ranges,
                differing: &mut self.differing,
                verifies: self.verifies,
                streams: &mut self.streams,
                stream_threshold: self.stream_threshold,
            };
            if comparison.compare(range, here, there).is_err() {
                return TaskStep::End(TaskResult::Failed);
            }
        }
        let is_first_stream = !self.streams.is_empty() && !mem::replace(&mut self.may_stream, true);
        let confirms = self.differing.len() >= DIFFERING_MAX || (self.ranges.is_empty() && !self.differing.is_empty());
        if is_first_stream || confirms {
            return TaskStep::Wait(now.after(self.confirm_after_ms));
        }
        self.compare()
    }

    fn streamed(&mut self, mut stream: Box<Stream>, answers: Vec<RoundAnswer>) -> TaskStep {
        let next = stream.next(answers, self.size, &mut self.report);
        if next == TaskStep::End(TaskResult::Complete) {
            self.ranges.push(Range { left_by_stream: Some(stream.width_left()), ..Range::children(stream.path()) });
            return self.compare();
        }
        self.phase = Phase::Streaming(stream);
        next
    }

    fn compare(&mut self) -> TaskStep {
        if let Some((path, starts)) = self.streams.pop() {
            return self.streamed(Box::new(Stream::new(self.view, self.peer, path, starts)), Vec::new());
        }
        if self.ranges.is_empty() {
            let Some(own) = self.floor_clock.take() else { return TaskStep::End(TaskResult::Complete) };
            self.phase = Phase::ComparingFloors(own);
            let question = MoveRequest { view: self.view, ask: MoveQuery::Status };
            return TaskStep::Ask(alloc::vec![RoundRequest::Move { to: self.peer, question }]);
        }
        let mut keys = 0;
        let fits = |range: &&Range| {
            keys += range.weight();
            keys <= self.size.records() * KEYS_PER_RECORD
        };
        let count = self.ranges.iter().rev().take(RANGES_PER_ROUND).take_while(fits).count().max(1);
        let asked = self.ranges.split_off(self.ranges.len() - count);
        let asks = asked.iter().map(|range| RoundRequest::LocalTree { question: range.question(self.view) }).collect();
        self.phase = Phase::Querying(asked);
        TaskStep::Ask(asks)
    }

    /// Checks the differing keys a second time.
    fn confirm(&mut self) -> TaskStep {
        let rest = self.differing.split_off(self.differing.len().min(self.size.records()));
        let asked = mem::replace(&mut self.differing, rest);
        let to = self.peer;
        let asks = asked.iter().flat_map(|store_key| {
            let operation = ReplicaRequest { view: self.view, store_key: *store_key, action: ReplicaAction::Digest };
            [RoundRequest::LocalRead { operation: operation.clone() }, RoundRequest::Peer { to, operation }]
        });
        let asks = asks.collect();
        self.phase = Phase::Confirming(asked);
        TaskStep::Ask(asks)
    }

    fn confirmed(&mut self, asked: Vec<StoreKey>, answers: &[RoundAnswer]) -> TaskStep {
        let mut differences = Vec::new();
        for (store_key, pair) in asked.into_iter().zip(answers.chunks(2)) {
            let [RoundAnswer::Peer(here), RoundAnswer::Peer(there)] = pair else {
                return TaskStep::End(TaskResult::Failed);
            };
            if *here == ReplicaReply::Corrupt {
                self.report.corrupt.push(store_key);
            }
            match (stored_digest(here), stored_digest(there)) {
                (Err(Unknown::Failed), _) | (_, Err(Unknown::Failed)) => return TaskStep::End(TaskResult::Failed),
                (Ok(None), Ok(_)) if self.direction == Direction::Give => {}
                (Ok(_), Ok(None)) if self.direction == Direction::Take => {}
                (Ok(here), Ok(there)) if here != there => {
                    differences.push(Difference { store_key, here, there });
                }
                (_, Err(Unknown::Corrupt)) => self.report.unread += 1,
                (Ok(_), Ok(_)) | (Err(Unknown::Corrupt), Ok(_)) => {}
            }
        }
        self.moved(Transfer::new(self.view, self.peer, self.direction, differences), Vec::new())
    }

    fn moved(&mut self, mut transfer: Transfer, answers: Vec<RoundAnswer>) -> TaskStep {
        match transfer.next(answers, &mut self.report) {
            TaskStep::End(TaskResult::Complete) if !self.differing.is_empty() => self.confirm(),
            TaskStep::End(TaskResult::Complete) => self.compare(),
            next @ TaskStep::Ask(_) => {
                self.phase = Phase::Moving(transfer);
                next
            }
            next @ (TaskStep::End(TaskResult::Failed | TaskResult::NeedsOperator) | TaskStep::Wait(_)) => next,
        }
    }
}

/// One side's answers about these ranges, or how the exchange ends without them.
fn tree_answers(asked: &[Range], answers: Vec<RoundAnswer>) -> Result<Vec<TreeAnswer>, TaskResult> {
    let mut answers = answers.into_iter();
    let next = |_| match answers.next() {
        Some(RoundAnswer::Tree(answer)) if is_unfit(&answer) => Err(TaskResult::NeedsOperator),
        Some(RoundAnswer::Tree(answer)) => Ok(answer),
        _ => Err(TaskResult::Failed),
    };
    asked.iter().map(next).collect()
}

/// Whether a side can't take part until an operator intervenes.
fn is_unfit(answer: &TreeAnswer) -> bool {
    match answer {
        TreeAnswer::Failed(failure) => matches!(failure.code, ErrorCode::Corrupt | ErrorCode::Unsupported),
        TreeAnswer::Sum(_)
        | TreeAnswer::Children(_)
        | TreeAnswer::Keys { .. }
        | TreeAnswer::Abridged(_)
        | TreeAnswer::Stale(_) => false,
    }
}

/// Why the digest of a record is unknown.
enum Unknown {
    Corrupt,
    Failed,
}

/// The digest in an answer to a `Digest`; `None` if there is no record.
fn stored_digest(result: &ReplicaReply) -> Result<Option<u128>, Unknown> {
    match result {
        ReplicaReply::Digest(digest) => Ok(Some(*digest)),
        ReplicaReply::Absent => Ok(None),
        ReplicaReply::Corrupt => Err(Unknown::Corrupt),
        ReplicaReply::Record(_)
        | ReplicaReply::Stored
        | ReplicaReply::Minted(_)
        | ReplicaReply::NeedsQuorumRead
        | ReplicaReply::Moved { .. }
        | ReplicaReply::Stale(_)
        | ReplicaReply::Failed(_) => Err(Unknown::Failed),
    }
}

#[cfg(test)]
mod tests;
