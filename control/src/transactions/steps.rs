//! Sends single steps of transactions, and repeats those that fail for a moment.

use dynamo::{
    operation::{
        Address, Answer, Consistency, ErrorCode, Failure, IN_DOUBT, Operation, Outcome, Receipt, RecordStep, Reply,
        Step,
    },
    tick::Tick,
    transaction::{RecordKey, Status},
};

use super::Host;

/// The timeout of work that no client waits for.
const BACKGROUND_MS: u64 = 5_000;

/// The pause before each repeat. They are few, because a client can try another node, and the sweep repeats the rest.
const PAUSES_MS: [u64; 2] = [2, 20];

pub(super) fn background_deadline(host: &impl Host) -> Tick {
    host.now().after(BACKGROUND_MS)
}

pub(super) fn consistency(is_each_quorum: bool) -> Consistency {
    if is_each_quorum { Consistency::EACH_QUORUM } else { Consistency::default() }
}

/// A get that waits until the key has no intents. For a backup, it returns the value that was saved for that, if any.
pub async fn read(
    host: &impl Host,
    address: Address,
    without_values: bool,
    backup: Option<u64>,
    deadline: Tick,
) -> Reply {
    let operation = Step::Read { without_values, backup }.on(address, Consistency::default());
    let mut reply = send(host, operation, deadline).await;
    if let Outcome::Failed(failure) = reply.outcome {
        reply.outcome =
            Outcome::Failed(for_client(failure, "the key is reserved by a transaction, and could not be read"));
    }
    reply
}

pub(super) async fn ask(host: &impl Host, operation: Operation, deadline: Tick) -> Result<Answer, Failure> {
    send(host, operation, deadline).await.outcome.try_into()
}

/// Returns the record after the step.
pub(super) async fn ask_record(
    host: &impl Host,
    operation: Operation,
    deadline: Tick,
) -> Result<(Option<Status>, Receipt), Failure> {
    let Reply { outcome, receipt } = send(host, operation, deadline).await;
    let Answer::Status(status) = outcome.try_into()? else { return Err(Answer::unexpected()) };
    Ok((status, receipt))
}

pub(super) fn on_record(record: &RecordKey, step: RecordStep, is_each_quorum: bool) -> Operation {
    Step::Record(step).on(Address::reserved(record), consistency(is_each_quorum))
}

/// A failure is `maybe_applied` if any repeat was.
async fn send(host: &impl Host, operation: Operation, deadline: Tick) -> Reply {
    let (mut pauses, mut is_in_doubt) = (PAUSES_MS.iter(), false);
    loop {
        // The last try avoids the first owner, which may be cut off from the other owners.
        let mut reply = host.execute(operation.clone(), deadline, pauses.len() > 0).await;
        let Outcome::Failed(failure) = &mut reply.outcome else { return reply };
        is_in_doubt |= failure.maybe_applied;
        match pauses.next().filter(|ms| failure.retryable && host.now().after(**ms) < deadline) {
            Some(ms) => host.sleep(*ms).await,
            None => {
                failure.maybe_applied = is_in_doubt;
                return reply;
            }
        }
    }
}

/// The failure of a step as that of its request, on which it has had no effect. It must not redirect the client, which
/// has asked about another key.
pub(super) fn for_client(failure: Failure, what: &str) -> Failure {
    let (code, cause) = match failure.code {
        ErrorCode::QuorumTimeout => (failure.code, "it has waited too long for its owners or for other transactions"),
        ErrorCode::StaleView | ErrorCode::ShuttingDown | ErrorCode::WrongCluster => {
            (ErrorCode::Unavailable, "its owners are changing")
        }
        ErrorCode::Unavailable if failure.maybe_applied => (failure.code, "too few of its owners are available"),
        _ => {
            let message = format!("{what}: {}", failure.message.replace(IN_DOUBT, "nothing was done")).into();
            return Failure { message, maybe_applied: false, owners: Vec::new(), ..failure };
        }
    };
    Failure { need: failure.need, got: failure.got, ..Failure::new(code, format!("{what}: {cause}; nothing was done")) }
}
