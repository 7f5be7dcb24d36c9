//! Resolves the intents of an attempt by its outcome. Whatever fails here is left to the sweep, or to the next operation
//! that meets the intent.

use dynamo::{
    bug::{self, Bug},
    operation::{Address, Failure, RecordStep, Step},
    transaction::{AttemptId, Commit, State},
};
use futures_util::future::join_all;

use super::{
    Host,
    steps::{self, ask, ask_record, background_deadline, on_record},
};

/// An attempt, and the keys that may have its intents.
pub(super) struct Attempt {
    pub(super) id: AttemptId,
    pub(super) keys: Vec<Address>,
    pub(super) is_each_quorum: bool,
}

/// Resolves all intents of a decided attempt, and then lets its record expire.
pub(super) async fn finish(host: impl Host, Attempt { id, keys, is_each_quorum }: Attempt, state: State) {
    let commit = if let State::Committed(commit) = state { Some(commit) } else { None };
    let resolves = keys.into_iter().map(|address| resolve(&host, address, id, commit.clone(), is_each_quorum));
    if join_all(resolves).await.iter().all(Result::is_ok) || bug::is_on(Bug::TxnRecordExpiresEarly) {
        let finish = on_record(&id.record, RecordStep::Finish { number: id.number }, is_each_quorum);
        drop(ask_record(&host, finish, background_deadline(&host)).await);
    }
}

/// Ends an attempt whose coordinator has not learned its outcome. Only that coordinator can commit it, so the intents
/// need no record unless it has tried to.
pub(super) async fn abandon(host: impl Host, attempt: Attempt, has_tried_commit: bool) {
    match abort(&host, attempt.id).await {
        Ok((state, _)) => finish(host, attempt, state).await,
        Err(_) if has_tried_commit => {}
        Err(_) => finish(host, attempt, State::Aborted).await,
    }
}

/// Removes an intent that other operations should not wait for.
pub(super) async fn push(host: &impl Host, address: Address, attempt: AttemptId) {
    let is_dropped = bug::is_on(Bug::TxnIntentDroppedByTimeout);
    let outcome = if is_dropped { Ok((State::Aborted, false)) } else { abort(host, attempt).await };
    let (commit, is_each_quorum) = match outcome {
        Ok((State::Committed(commit), is_each_quorum)) => (Some(commit), is_each_quorum),
        Ok((State::Aborted | State::Failed(_), _)) => (None, false),
        Ok((State::Pending, _)) | Err(_) => return,
    };
    drop(resolve(host, address, attempt, commit, is_each_quorum).await);
}

/// Aborts an attempt unless it is decided. Returns its outcome, and whether it is at `each_quorum`.
async fn abort(host: &impl Host, AttemptId { record, number }: AttemptId) -> Result<(State, bool), Failure> {
    let abort = async |is_each_quorum| {
        let step = on_record(&record, RecordStep::Decide { number, state: State::Aborted }, is_each_quorum);
        ask_record(host, step, background_deadline(host)).await
    };
    let Some(status) = abort(false).await?.0.filter(|status| status.number == number) else {
        return Ok((State::Aborted, false));
    };
    // Otherwise a region could have one resolved key, and drop the intents of the others after a takeover.
    if status.terms.is_each_quorum && matches!(status.state, State::Committed(_)) {
        abort(true).await?;
    }
    Ok((status.state, status.terms.is_each_quorum))
}

async fn resolve(
    host: &impl Host,
    address: Address,
    attempt: AttemptId,
    commit: Option<Commit>,
    is_each_quorum: bool,
) -> Result<(), Failure> {
    let consistency = steps::consistency(is_each_quorum && commit.is_some());
    ask(host, Step::Resolve { attempt, commit }.on(address, consistency), background_deadline(host)).await.map(drop)
}
