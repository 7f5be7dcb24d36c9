//! The steps of the [transaction protocol](crate::transaction), which only nodes send. Each is one decision of one
//! register, and may be repeated or delayed at will.

use alloc::{vec, vec::Vec};

use bytes::Bytes;

use super::{Action, Address, Consistency, ErrorCode, Failure, Operation, Outcome, Part, Sibling, value_hash};
use crate::{
    codec::{Codec, variants},
    ident::OpId,
    transaction::{
        AttemptId, Commit, State, Status, Terms,
        backups::{BackupList, Exclusions, ListChange},
    },
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// On a transaction's record. Returns [`Answer::Status`].
    Record(RecordStep),
    /// Tests a part's conditions, and sets its intent. Returns [`Answer::Prepared`], or fails with a conflict.
    Prepare { attempt: AttemptId, priority: u64, part: Part },
    /// Removes the attempt's intent, if the key has one, after applying it if it is committed. Returns [`Answer::Done`].
    Resolve { attempt: AttemptId, commit: Option<Commit> },
    /// Drops the values that were saved for backups that have ended. Returns [`Answer::Done`].
    Release(Exclusions),
    /// A get that waits in the proposer's queue until the key has no intents. With the ID of a backup, it returns the
    /// value that was saved for that, if there is one.
    Read { without_values: bool, backup: Option<u64> },
    /// On a copy of the list of backups. Returns [`Answer::Backups`].
    Backups(ListChange),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordStep {
    /// Begins an attempt, unless the record has an outcome or another attempt that may still succeed. It has the ID of
    /// the client's commit, so that a late request can't run a transaction again after its record is gone.
    Begin(Terms),
    /// Gives a pending attempt its outcome.
    Decide { number: u64, state: State },
    /// Aborts whichever attempt is pending, if it is abandoned.
    Inspect,
    /// Notes that all intents of a decided attempt are resolved, and lets the record expire.
    Finish { number: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    /// The record after the step.
    Status(Option<Status>),
    /// With the backups for which the key has saved values.
    Prepared {
        token: u64,
        backups: Vec<u64>,
    },
    Backups(BackupList),
}

variants!(Step {
    0 Record(step), 1 Prepare { attempt, priority, part }, 2 Resolve { attempt, commit }, 3 Release(exclusions),
    4 Read { without_values, backup }, 5 Backups(change),
});
variants!(RecordStep { 0 Begin(terms), 1 Decide { number, state }, 2 Inspect, 3 Finish { number } });
variants!(Answer { 0 Done, 1 Status(status), 2 Prepared { token, backups }, 3 Backups(list) });

impl Step {
    pub fn on(self, address: Address, consistency: Consistency) -> Operation {
        Operation { address, consistency, action: Action::Step { step: self.into(), op_id: OpId::NONE } }
    }

    /// Whether other operations may be waiting for it, while it waits for none. So it must not queue behind them.
    pub fn ends_waits(&self) -> bool {
        !matches!(self, Self::Prepare { .. } | Self::Read { .. })
    }

    /// An upper estimate of its encoded size, apart from a few hundred bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Prepare { part, .. } => part.bytes(),
            Self::Record(RecordStep::Begin(terms)) => {
                terms.keys.iter().map(|(bucket, key)| bucket.len() + key.len() + 2 * size_of::<u32>()).sum()
            }
            Self::Record(RecordStep::Decide { state: State::Committed(commit), .. })
            | Self::Resolve { commit: Some(commit), .. } => size_of_val(&commit.tokens[..]),
            Self::Record(_) | Self::Resolve { .. } | Self::Release(_) | Self::Read { .. } | Self::Backups(_) => 0,
        }
    }
}

/// An answer travels as the value of a read.
impl From<Answer> for Outcome {
    fn from(answer: Answer) -> Self {
        let value = Bytes::from(answer.encode());
        let sibling =
            Sibling { value_bytes: value.len() as u32, hash: value_hash(&value), value, clock: 0, expires: 0 };
        Self::Found { siblings: vec![sibling], context: Bytes::new() }
    }
}

impl TryFrom<Outcome> for Answer {
    type Error = Failure;

    fn try_from(outcome: Outcome) -> Result<Self, Failure> {
        let answer = match outcome {
            Outcome::Failed(failure) => return Err(failure),
            Outcome::Found { siblings, .. } => siblings.first().and_then(|sibling| Self::decode(&sibling.value).ok()),
            Outcome::NotFound { .. } | Outcome::Stored { .. } => None,
        };
        answer.ok_or_else(Self::unexpected)
    }
}

impl Answer {
    /// The error for an answer that does not belong to its step.
    pub fn unexpected() -> Failure {
        Failure::new(ErrorCode::Internal, "a step of a transaction has an unexpected answer; please report this bug")
    }
}
