//! Decides the steps on the reserved bucket: those on a transaction's record, and those on the list of backups.

use bytes::Bytes;

use super::{Decision, Round};
use crate::{
    bug::{self, Bug},
    codec::Codec,
    hlc,
    ident::{OpId, idempotency},
    operation::{Answer, ErrorCode, Failure, RecordStep},
    transaction::{
        ABANDONED_MS, KEPT_MS, KEPT_WITH_KEY_MS, State, Status, Terms,
        backups::{BackupList, ListChange},
    },
    version::{Content, applied::RetryStatus},
};

impl Round {
    pub(super) fn decide_record(&mut self, step: &RecordStep, op_id: OpId) -> Option<Decision> {
        let Ok(before) = self.stored::<Status>() else { return Some(unreadable()) };
        let mut after = before.clone();
        match (step, &mut after) {
            (RecordStep::Begin(terms), _) => return self.begin(terms, op_id, before),
            (_, None) => {}
            (RecordStep::Decide { number, state }, Some(status)) => {
                let is_open = match (&status.state, state) {
                    (State::Pending, _) => true,
                    (State::Aborted, State::Committed(_)) => bug::is_on(Bug::TxnCommitUnconditional),
                    (State::Committed(_), State::Aborted) => bug::is_on(Bug::TxnAbortUnconditional),
                    _ => false,
                };
                if is_open && (status.number == *number || bug::is_on(Bug::TxnDecideIgnoresAttempt)) {
                    status.state = state.clone();
                }
            }
            (RecordStep::Inspect, Some(status)) => {
                if status.state == State::Pending && self.age_ms(status.began_ms) >= ABANDONED_MS {
                    status.state = State::Aborted;
                }
            }
            (RecordStep::Finish { number }, Some(status)) => {
                if status.number == *number && status.state != State::Pending {
                    status.terms.keys.clear();
                }
            }
        }
        if let Some(status) = after.as_ref().filter(|_| after != before) {
            self.store(status, OpId::NONE, self.expiry_of_record(status))?;
        }
        Some(Decision::Answered(Answer::Status(after).into()))
    }

    fn begin(&mut self, terms: &Terms, op_id: OpId, before: Option<Status>) -> Option<Decision> {
        if let Some(status) = &before {
            let is_own = status.terms.nonce == terms.nonce;
            let is_replaced = match status.state {
                State::Aborted => true,
                // Other regions may lack the intents of a commit that was not at `each_quorum`.
                _ if status.terms.hash != terms.hash || terms.is_each_quorum && !status.terms.is_each_quorum => {
                    return Some(Decision::Invalid(Failure::new(ErrorCode::InvalidRequest, idempotency::REUSED)));
                }
                State::Pending => !is_own && self.age_ms(status.began_ms) >= self.rules.patience_ms,
                State::Committed(_) | State::Failed(_) => false,
            };
            if !is_replaced {
                return Some(Decision::Answered(Answer::Status(before).into()));
            }
        }
        self.applied.open_lanes(self.clock());
        match self.applied.recall(op_id) {
            _ if bug::is_on(Bug::TxnRecordUnstamped) => {}
            RetryStatus::Applied { .. } if before.is_some() => {}
            RetryStatus::NotApplied if !self.is_ahead(op_id.sequence) => {}
            RetryStatus::Applied { .. } | RetryStatus::ProbablyNotApplied => return Some(Decision::Refused(None)),
            RetryStatus::NotApplied | RetryStatus::TooOld => return Some(Decision::Refused(Some(self.stale_stamp()))),
        }
        let (number, began_ms) = (self.ballot.token(), self.rules.wall_ms);
        let status = Status { number, began_ms, terms: terms.clone(), state: State::Pending };
        self.store(&status, op_id, 0)?;
        self.applied.remember(op_id, None, self.rules.lanes_max);
        Some(Decision::Answered(Answer::Status(Some(status)).into()))
    }

    /// A missing record means that its attempts were aborted, so it must outlive their intents.
    fn expiry_of_record(&self, status: &Status) -> u64 {
        let is_asked_for = status.terms.has_idempotency_key && status.state != State::Aborted;
        let kept_ms = if is_asked_for { KEPT_WITH_KEY_MS } else { KEPT_MS };
        if status.is_finished() { hlc::clock_of(self.rules.wall_ms + kept_ms) } else { 0 }
    }

    pub(super) fn decide_backups(&mut self, change: ListChange) -> Option<Decision> {
        let Ok(before) = self.stored::<BackupList>().map(Option::unwrap_or_default) else { return Some(unreadable()) };
        let mut list = before.clone();
        list.apply(change, self.rules.wall_ms);
        if list != before {
            self.store(&list, OpId::NONE, 0)?;
        }
        Some(Decision::Answered(Answer::Backups(list).into()))
    }

    /// The value, even if it has expired. It counts until the reaper removes it, which one wrong clock can't cause.
    fn stored<T: Codec>(&self) -> Result<Option<T>, crate::codec::Malformed> {
        self.stored_bytes().map(|bytes| T::decode(bytes)).transpose()
    }

    /// `None` if it has to wait for another round.
    fn store(&mut self, value: &impl Codec, op_id: OpId, expires: u64) -> Option<()> {
        self.may_set()
            .then(|| self.set_version(op_id, op_id.sequence, Content::of(Bytes::from(value.encode())), expires))
    }
}

fn unreadable() -> Decision {
    Decision::Invalid(Failure::new(ErrorCode::Internal, "the record of a transaction is malformed; nothing was done"))
}
