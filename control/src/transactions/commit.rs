//! The coordinator of one transaction: it begins an attempt, prepares all keys, and decides. It replies as soon as the
//! decision is stored, and resolves the intents afterward.

use std::sync::Arc;

use dynamo::{
    bug::{self, Bug},
    hlc,
    ident::OpId,
    operation::{Answer, ErrorCode, Failure, Outcome, Part, PartWrite, Receipt, RecordStep, Reply, Step, Transaction},
    tick::Tick,
    transaction::{AttemptId, Commit, PATIENCE_MAX_MS, PATIENCE_MS, RecordKey, State, Status, Terms},
};
use futures_util::future::join_all;

use super::{
    Event, Host, backups,
    resolution::{self, Attempt},
    steps::{self, ask, ask_record, for_client, on_record},
};

/// How often a repeated commit reads the record while another request's attempt is pending.
const POLL_MS: u64 = 20;

pub(super) struct Request {
    pub(super) transaction: Arc<Transaction>,
    pub(super) record: RecordKey,
    pub(super) op_id: OpId,
    pub(super) is_each_quorum: bool,
    pub(super) deadline: Tick,
}

/// A key's intent: its token, and the backups for which the key has saved values.
type Prepared = (u64, Vec<u64>);

impl Request {
    pub(super) async fn run(self, host: &impl Host) -> Reply {
        backups::renew_lease_early(host);
        let mut is_in_doubt = false;
        let (outcome, receipt) = match self.attempts(host, &mut is_in_doubt).await {
            Ok((None, receipt)) => (Outcome::Stored { context: None, siblings: 0, clock: 0 }, receipt),
            Ok((Some(index), receipt)) => (Outcome::Failed(self.transaction.conflict(index)), receipt),
            Err(failure) => {
                let failure = if is_in_doubt { in_doubt(failure) } else { failure };
                (Outcome::Failed(failure), Receipt { epoch: host.layout().epoch, ..Receipt::default() })
            }
        };
        Reply { outcome, receipt }
    }

    /// Returns the index of the false condition, or `None` if the transaction has committed.
    async fn attempts(&self, host: &impl Host, is_in_doubt: &mut bool) -> Result<(Option<u8>, Receipt), Failure> {
        let (hash, mut priority) = (self.transaction.hash(), None);
        loop {
            let nonce = host.random();
            let (mut status, mut receipt) = self.begin(host, nonce, hash).await?;
            if status.as_ref().is_some_and(|status| status.terms.nonce == nonce && status.state == State::Pending)
                && let Some(pending) = status
            {
                let priority = *priority.get_or_insert_with(|| self.priority(host));
                *is_in_doubt = false;
                (status, receipt) = self.attempt(host, &pending, priority, is_in_doubt).await?;
            }
            match status.filter(|status| status.terms.hash == hash).map(|status| status.state) {
                Some(State::Committed(_)) => return Ok((None, receipt)),
                Some(State::Failed(index)) => return Ok((Some(index), receipt)),
                Some(State::Pending) => {
                    *is_in_doubt = true;
                    host.sleep(POLL_MS.min(self.deadline.since(host.now()))).await;
                }
                Some(State::Aborted) | None => host.observe(Event::Restarted),
            }
            if host.now() >= self.deadline {
                let message = "the transaction has waited too long for other transactions; nothing was done";
                return Err(Failure::new(ErrorCode::QuorumTimeout, message));
            }
        }
    }

    /// The time just before the first prepares, which orders transactions almost as those arrive, so that few are aborted.
    /// A request that the client has retried keeps the age of its stamp.
    fn priority(&self, host: &impl Host) -> u64 {
        let (last, wall_ms) = (&host.shared().last_priority, host.wall_ms());
        last.set(hlc::next(wall_ms, [last.get()]));
        let age_ms = wall_ms.saturating_sub(hlc::wall_ms_of(self.op_id.sequence));
        if age_ms < PATIENCE_MS { last.get() } else { last.get() - hlc::clock_of(age_ms.min(PATIENCE_MAX_MS)) }
    }

    async fn begin(&self, host: &impl Host, nonce: u64, hash: u128) -> Result<(Option<Status>, Receipt), Failure> {
        // Without a write, a repeat is harmless, and its user may have no right to store anything for long.
        let writes = self.transaction.parts.iter().any(|part| part.write != PartWrite::Nothing);
        let (has_idempotency_key, is_each_quorum) =
            (self.transaction.has_idempotency_key && writes, self.is_each_quorum);
        let names = |part: &Part| (part.address.bucket.clone(), part.address.key.clone());
        let keys = self.transaction.parts.iter().map(names).collect();
        let terms = Terms { nonce, hash, has_idempotency_key, is_each_quorum, keys };
        let mut begin = on_record(&self.record, RecordStep::Begin(terms), is_each_quorum);
        begin.action.set_op_id(self.op_id);
        ask_record(host, begin, self.deadline).await.map_err(|failure| match failure.code {
            ErrorCode::QuorumTimeout if !failure.retryable && bug::is_on(Bug::TxnMissingRecordMeansFailed) => {
                self.transaction.conflict(0)
            }
            // The client knows whether it has sent this stamp before.
            _ if failure.stale_stamp.is_some() => Failure { maybe_applied: false, ..failure },
            // An earlier request has begun the transaction, and its record is gone.
            ErrorCode::QuorumTimeout if !failure.retryable => failure,
            _ => for_client(failure, "the transaction could not begin"),
        })
    }

    /// Prepares and decides an attempt, and returns the record after that.
    async fn attempt(
        &self,
        host: &impl Host,
        pending: &Status,
        priority: u64,
        is_in_doubt: &mut bool,
    ) -> Result<(Option<Status>, Receipt), Failure> {
        let (id, parts) = (AttemptId { record: self.record, number: pending.number }, &self.transaction.parts);
        let results = join_all(parts.iter().map(|part| self.prepare(host, id, priority, part))).await;
        let may_have_intent =
            |result: &Result<Prepared, Failure>| result.as_ref().err().is_none_or(|it| it.maybe_applied);
        let reserved = parts.iter().zip(&results).filter(|(_, result)| may_have_intent(result));
        let keys = reserved.map(|(part, _)| part.address.clone()).collect();
        let attempt = Attempt { id, keys, is_each_quorum: self.is_each_quorum };

        let verdict = self.verdict(host, results).await;
        let state = match &verdict {
            Ok(State::Failed(_)) if bug::is_on(Bug::TxnFailureNotStored) => State::Aborted,
            Ok(state) => state.clone(),
            Err(_) => State::Aborted,
        };
        let is_commit = matches!(state, State::Committed(_));
        let decide = on_record(&self.record, RecordStep::Decide { number: id.number, state }, self.is_each_quorum);
        let mut decided = ask_record(host, decide, self.deadline).await;
        let own = decided.as_ref().ok().and_then(|(status, _)| status.as_ref()).filter(|it| it.number == id.number);
        *is_in_doubt = is_commit && own.is_none();
        match own {
            Some(status) => host.spawn(resolution::finish(host.clone(), attempt, status.state.clone())),
            None => host.spawn(resolution::abandon(host.clone(), attempt, is_commit)),
        }
        if let (Ok(State::Failed(index)), Ok((Some(status), _))) = (&verdict, &mut decided)
            && bug::is_on(Bug::TxnFailureNotStored)
        {
            status.state = State::Failed(*index);
        }
        verdict?;
        decided.map_err(|failure| for_client(failure, "the transaction's outcome could not be stored"))
    }

    async fn prepare(
        &self,
        host: &impl Host,
        attempt: AttemptId,
        priority: u64,
        part: &Part,
    ) -> Result<Prepared, Failure> {
        let step = Step::Prepare { attempt, priority, part: part.clone() };
        match ask(host, step.on(part.address.clone(), steps::consistency(self.is_each_quorum)), self.deadline).await? {
            Answer::Prepared { token, backups } => Ok((token, backups)),
            Answer::Done | Answer::Status(_) | Answer::Backups(_) => Err(Answer::unexpected()),
        }
    }

    /// The outcome that the results of all prepares call for, or the error for which the attempt is aborted.
    async fn verdict(&self, host: &impl Host, results: Vec<Result<Prepared, Failure>>) -> Result<State, Failure> {
        let is_false = |result: &Result<_, Failure>| result.as_ref().is_err_and(|it| it.code == ErrorCode::Conflict);
        if let Some(index) = results.iter().position(is_false) {
            return Ok(State::Failed(index as u8));
        }
        let mut prepared = Vec::with_capacity(results.len());
        for (index, result) in results.into_iter().enumerate() {
            match result {
                Ok(intent) => prepared.push(intent),
                Err(_) if index > 0 && bug::is_on(Bug::TxnCommitsBeforeAllPrepared) => {}
                Err(failure) => {
                    let bucket = self.transaction.parts[index].address.name().bucket;
                    return Err(for_client(failure, &format!("action {index}, in bucket {bucket}, has failed")));
                }
            }
        }
        let listed = backups::exclusions(host, self.deadline).await;
        let mut exclusions = listed.map_err(|failure| for_client(failure, "the list of backups could not be read"))?;
        prepared.iter().flat_map(|(_, backups)| backups).for_each(|backup| exclusions.inherit(*backup));
        Ok(State::Committed(Commit { tokens: prepared.iter().map(|(token, _)| *token).collect(), exclusions }))
    }
}

fn in_doubt(failure: Failure) -> Failure {
    let message = "the transaction's outcome is unknown: it takes effect wholly or not at all. Repeat it with the same \
                   idempotency key, or read one of its keys";
    let code = if failure.code.is_retryable() { failure.code } else { ErrorCode::Unavailable };
    Failure { code, message: message.into(), maybe_applied: true, ..failure }
}
