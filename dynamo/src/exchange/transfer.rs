//! The last phase of anti-entropy: transfers the records of keys that still differed when they were checked again. The
//! peer's records are read and merged here, and then whatever the peer lacks is sent to it and merged there. A one-way
//! sync does only one of the two. Records are sent in batches of bounded size, whatever their number and length.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use super::{Direction, ExchangeReport};
use crate::{
    ident::StoreKey,
    layout::{NodeIndex, View},
    operation::ErrorCode,
    record,
    replica::{MergeKind, ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    round::{MergeResult, RoundAnswer, RoundRequest, TaskResult, TaskStep, merge_result},
};

/// The number of keys in the first batch, when the size of their records is unknown. It is acceptable even if all have
/// the maximum size.
const PIECE_FIRST: usize = 8;

const PIECE_MAX: usize = 512;

/// The target size of a batch in bytes: small enough to wait for, and large enough to be worth a round.
const BATCH_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) store_key: StoreKey,
    /// The digest of the local record, if there is one.
    pub(super) here: Option<u128>,
    /// The digest of the peer's record, if there is one.
    pub(super) there: Option<u128>,
}

#[derive(Debug)]
pub(super) struct Transfer {
    view: View,
    peer: NodeIndex,
    direction: Direction,
    /// Differences still to be transferred, the next one last.
    waiting: Vec<Difference>,
    piece: usize,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Reading the records: from the peer if it has the key, and otherwise locally.
    Reading(Vec<Difference>),
    /// The records were sent to be merged into the replica that lacks them.
    Merging(Vec<Move>),
    /// Rereading the locally merged records, to see whether the peer lacks any part of the result.
    Rereading(Vec<Merge>),
    /// The merged records were sent to the peer.
    Pushing,
}

#[derive(Debug)]
enum Move {
    /// To the local replica. Includes the peer's record if the local replica already had one, and the merged result is
    /// to be sent back.
    Pull(Option<Merge>),
    /// To the peer.
    Push,
}

/// A key for which both replicas had a record. It is merged locally first.
#[derive(Debug)]
struct Merge {
    store_key: StoreKey,
    /// The digest of the local record before the merge.
    before: u128,
    there: Bytes,
}

impl Transfer {
    pub(super) fn new(view: View, peer: NodeIndex, direction: Direction, waiting: Vec<Difference>) -> Self {
        Self { view, peer, direction, waiting, piece: PIECE_FIRST, stage: Stage::Pushing }
    }

    /// Advances with the answers of the last round. The first call passes none.
    pub(super) fn next(&mut self, answers: Vec<RoundAnswer>, report: &mut ExchangeReport) -> TaskStep {
        match mem::replace(&mut self.stage, Stage::Pushing) {
            Stage::Reading(asked) => self.read(asked, answers, report),
            Stage::Merging(moves) => self.merged(moves, &answers, report),
            Stage::Rereading(merges) => self.reread(merges, answers, report),
            Stage::Pushing => {
                if !answers.iter().all(|answer| count(answer, &mut report.pushed, &mut report.refused)) {
                    return TaskStep::End(TaskResult::Failed);
                }
                self.begin_piece()
            }
        }
    }

    fn begin_piece(&mut self) -> TaskStep {
        if self.waiting.is_empty() {
            return TaskStep::End(TaskResult::Complete);
        }
        let asked = self.waiting.split_off(self.waiting.len().saturating_sub(self.piece));
        let asks = asked.iter().map(|difference| {
            let operation = self.operation(difference.store_key, ReplicaAction::Read);
            if self.takes(difference) {
                RoundRequest::Peer { to: self.peer, operation }
            } else {
                RoundRequest::LocalRead { operation }
            }
        });
        let asks = asks.collect();
        self.stage = Stage::Reading(asked);
        TaskStep::Ask(asks)
    }

    /// Sends the records that were read to the side that lacks them.
    fn read(&mut self, asked: Vec<Difference>, answers: Vec<RoundAnswer>, report: &mut ExchangeReport) -> TaskStep {
        let (mut asks, mut moves, mut bytes, mut left) = (Vec::new(), Vec::new(), 0, 0);
        for (difference, answer) in asked.into_iter().zip(answers) {
            let Difference { store_key, here, .. } = difference;
            match answer {
                RoundAnswer::Peer(ReplicaReply::Record(record)) => {
                    bytes += record.len();
                    if self.takes(&difference) {
                        report.bytes += record.len() as u64;
                        let before = here.filter(|_| self.direction == Direction::Both);
                        let merge = before.map(|before| Merge { store_key, before, there: record.clone() });
                        moves.push(Move::Pull(merge));
                        let operation =
                            WriteOperation::Merge { view: self.view, store_key, record, kind: MergeKind::Repair };
                        asks.push(RoundRequest::LocalWrite { operation });
                    } else {
                        moves.push(Move::Push);
                        let operation =
                            self.operation(store_key, ReplicaAction::Merge { record, kind: MergeKind::Repair });
                        asks.push(RoundRequest::Peer { to: self.peer, operation });
                    }
                }
                RoundAnswer::Peer(ReplicaReply::Corrupt) if !self.takes(&difference) => report.corrupt.push(store_key),
                // The other side's own scrub and reads find its unreadable records; a record that is gone by now needs
                // no sync.
                RoundAnswer::Peer(ReplicaReply::Corrupt | ReplicaReply::Absent) => report.refused += 1,
                RoundAnswer::Peer(ReplicaReply::Failed(failure))
                    if failure.code == ErrorCode::TooLarge && self.piece > 1 =>
                {
                    left += 1;
                    self.waiting.push(difference);
                }
                RoundAnswer::Peer(ReplicaReply::Failed(failure)) if failure.code == ErrorCode::TooLarge => {
                    report.refused += 1
                }
                _ => return TaskStep::End(TaskResult::Failed),
            }
        }
        self.fit_piece(bytes, left);
        self.ask(asks, Stage::Merging(moves))
    }

    fn merged(&mut self, moves: Vec<Move>, answers: &[RoundAnswer], report: &mut ExchangeReport) -> TaskStep {
        let mut merges = Vec::new();
        for (moved, answer) in moves.into_iter().zip(answers) {
            let mut stored = 0;
            // With both directions, a full side may still send what the other one lacks. With one direction, sending
            // more would be useless.
            if self.direction != Direction::Both && merge_result(answer) == MergeResult::Full {
                report.is_full = true;
                continue;
            }
            if !count(answer, &mut stored, &mut report.refused) {
                return TaskStep::End(TaskResult::Failed);
            }
            match moved {
                Move::Pull(None) => report.pulled += stored,
                Move::Push => report.pushed += stored,
                // The next read shows whether the merge changed anything here.
                Move::Pull(Some(merge)) if stored > 0 => merges.push(merge),
                Move::Pull(Some(merge)) if *answer == RoundAnswer::Written(ReplicaReply::Corrupt) => {
                    report.corrupt.push(merge.store_key);
                }
                Move::Pull(Some(_)) => {}
            }
        }
        if report.is_full {
            return TaskStep::End(TaskResult::Failed);
        }
        let read =
            |merge: &Merge| RoundRequest::LocalRead { operation: self.operation(merge.store_key, ReplicaAction::Read) };
        let asks = merges.iter().map(read).collect();
        self.ask(asks, Stage::Rereading(merges))
    }

    /// Sends each merge to the other side, unless its record already equals the merge.
    fn reread(&mut self, merges: Vec<Merge>, answers: Vec<RoundAnswer>, report: &mut ExchangeReport) -> TaskStep {
        let mut asks = Vec::new();
        for (merge, answer) in merges.into_iter().zip(answers) {
            match answer {
                RoundAnswer::Peer(ReplicaReply::Record(record)) => {
                    report.pulled += u64::from(record::digest(&record) != merge.before);
                    if record == merge.there {
                        continue;
                    }
                    let operation =
                        self.operation(merge.store_key, ReplicaAction::Merge { record, kind: MergeKind::Repair });
                    asks.push(RoundRequest::Peer { to: self.peer, operation });
                }
                RoundAnswer::Peer(ReplicaReply::Corrupt) => report.corrupt.push(merge.store_key),
                RoundAnswer::Peer(ReplicaReply::Failed(failure)) if failure.code == ErrorCode::TooLarge => {
                    report.refused += 1
                }
                _ => return TaskStep::End(TaskResult::Failed),
            }
        }
        self.ask(asks, Stage::Pushing)
    }

    /// Whether the other side's record is to be merged here.
    fn takes(&self, difference: &Difference) -> bool {
        difference.there.is_some() && self.direction != Direction::Give
    }

    /// Sends requests, or continues at once if there are none.
    fn ask(&mut self, asks: Vec<RoundRequest>, stage: Stage) -> TaskStep {
        if asks.is_empty() {
            return self.begin_piece();
        }
        self.stage = stage;
        TaskStep::Ask(asks)
    }

    fn operation(&self, store_key: StoreKey, action: ReplicaAction) -> ReplicaRequest {
        ReplicaRequest { view: self.view, store_key, action }
    }

    /// Adapts the number of keys of the next batch, so that it has the intended size if its records are like these. It
    /// is reduced at once if some records did not fit.
    fn fit_piece(&mut self, bytes: usize, left: usize) {
        let fitting = (self.piece * BATCH_BYTES / bytes.max(1)).clamp(1, (self.piece * 2).min(PIECE_MAX));
        self.piece = if left > 0 { fitting.min(self.piece.div_ceil(2)) } else { fitting };
    }
}

/// Counts the result of a merge; `false` if the transfer can't continue.
fn count(answer: &RoundAnswer, stored: &mut u64, refused: &mut u64) -> bool {
    match merge_result(answer) {
        MergeResult::Stored => *stored += 1,
        MergeResult::Refused | MergeResult::Full => *refused += 1,
        MergeResult::Failed => return false,
    }
    true
}
