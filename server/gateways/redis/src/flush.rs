//! `FLUSHDB`, which deletes the keys one by one. It spares those that were written after it began, by the clocks of
//! their versions, so it does no harm however long it takes.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::FuturesUnordered};
use quorate::{buckets::list_options, hlc};
use tokio::{sync::watch, task::spawn_local, time::sleep};

use crate::{
    commands::is,
    deadline::{Deadline, LATE},
    queue::{Failure, Queues},
    reply::{OK, Reply, SYNTAX, in_doubt, refusal},
    transaction::{KEYS_IN_FLIGHT, Outcome},
    work::{Guard, Step, Work},
};

/// The allowance for the difference between the clocks of synchronized nodes.
const SKEW_MS: u64 = 10;

/// How many times a flush begins, if it keeps timing out and its caller was not told `OK`. Its deletes are conditional,
/// so repeating them is harmless.
const PASSES_MAX: usize = 4;

/// The pause before each further pass, so that an outage causes no busy loop.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The flushes of all users that have begun and not ended, each with its bucket.
#[derive(Clone, Default)]
pub(crate) struct Flushes(watch::Sender<Vec<(String, Deadline)>>);

impl Flushes {
    pub(crate) async fn finished(&self) {
        drop(self.0.subscribe().wait_for(Vec::is_empty).await);
    }

    pub(crate) fn warn_of_unfinished(&self) {
        for (bucket, _) in self.0.borrow().iter() {
            tracing::warn!(bucket, "the proxy stops before FLUSHDB has finished; repeat it");
        }
    }

    /// A client that has given up resends its `FLUSHDB`, which would delete the keys written since the first.
    fn check_none_overdue(&self, name: &str) -> Result<(), Reply> {
        match self.0.borrow().iter().any(|(bucket, deadline)| bucket == name && deadline.left().is_zero()) {
            true => Err(refusal(format!(
                "an earlier FLUSHDB is still deleting the keys of bucket {name}; nothing was changed by this one. The \
                 proxy logs when it has finished"
            ))),
            false => Ok(()),
        }
    }

    fn begin(&self, name: &str, deadline: Deadline) {
        self.0.send_modify(|flushes| flushes.push((name.to_owned(), deadline)));
    }

    fn end(&self, name: &str, deadline: Deadline) {
        self.0.send_modify(|flushes| {
            if let Some(at) = flushes.iter().position(|flush| flush.0 == name && flush.1 == deadline) {
                flushes.swap_remove(at);
            }
        });
    }
}

/// Replies by the deadline, because a resend would delete the keys that were written since. If keys remain then, a plain
/// `FLUSHDB` is in doubt. `FLUSHDB ASYNC` replies `OK`, and these queues take the remaining keys for absent.
pub(crate) async fn flush(
    queues: &Rc<Queues>,
    flushes: &Flushes,
    options: &[Bytes],
    deadline: Deadline,
) -> Result<Reply, Reply> {
    let is_async = match options {
        [] => false,
        [option] if is(option, "SYNC") || is(option, "ASYNC") => is(option, "ASYNC"),
        _ => return Err(SYNTAX),
    };
    // A write that this proxy has completed is covered even if a clock is ahead.
    let now_ms = queues.now_ms() as u64;
    let began_ms = queues.written_ms.get().clamp(now_ms + SKEW_MS, now_ms + hlc::AHEAD_MS_MAX);
    deadline.check()?;
    queues.check_bucket()?;
    flushes.check_none_overdue(queues.bucket.name())?;
    let (name, buckets) =
        (queues.bucket.name(), deadline.limit(list_options(&queues.client, false)).await.ok_or(LATE)??);
    if buckets.get(name).is_some_and(|options| options.deletion_protection) {
        return Err(refusal(format!("bucket {name} has deletion protection; nothing was changed")));
    }
    flushes.begin(name, deadline);
    let task = spawn_local(run(Rc::clone(queues), flushes.clone(), began_ms, deadline));
    match deadline.limit(task).await {
        Some(Ok(result)) => result.map(|()| OK),
        None if is_async && time_until_later_clocks(queues, began_ms).is_zero() => {
            queues.flushed_ms.update(|flushed_ms| flushed_ms.max(Some(began_ms)));
            Ok(OK)
        }
        Some(Err(_)) | None => Err(in_doubt(
            "FLUSHDB is still deleting the keys that were written before it; the proxy logs when it has finished",
        )),
    }
}

/// Whoever gets `OK` or sees a key vanish, and then writes, must get a clock that the flush spares.
fn time_until_later_clocks(queues: &Queues, began_ms: u64) -> Duration {
    Duration::from_millis((began_ms + SKEW_MS).saturating_sub(queues.now_ms() as u64))
}

async fn run(queues: Rc<Queues>, flushes: Flushes, began_ms: u64, deadline: Deadline) -> Result<(), Reply> {
    sleep(time_until_later_clocks(&queues, began_ms)).await;
    let result = delete_all(&queues, began_ms).await;
    let bucket = queues.bucket.name();
    flushes.end(bucket, deadline);
    queues.flushed_ms.update(|flushed_ms| flushed_ms.filter(|flushed_ms| *flushed_ms > began_ms));
    // Until the deadline, the caller gets the result.
    match &result {
        _ if !deadline.left().is_zero() => {}
        Ok(()) => tracing::info!(bucket, "FLUSHDB has finished"),
        Err(reply) => tracing::warn!(bucket, error = %reply.message(), "FLUSHDB has failed; repeat it"),
    }
    result
}

async fn delete_all(queues: &Rc<Queues>, began_ms: u64) -> Result<(), Reply> {
    let _turn = queues.flushing.lock().await;
    let mut outcome = Outcome::default();
    for passes in 1.. {
        outcome.failure = None;
        delete_until_failure(queues, began_ms, &mut outcome).await;
        let may_pass = |reply: &Reply| ["TRYAGAIN", "INDOUBT"].iter().any(|code| reply.message().starts_with(code));
        let gives_up = passes >= PASSES_MAX && queues.flushed_ms.get().is_none();
        if gives_up || !outcome.failure.as_ref().is_some_and(may_pass) {
            break;
        }
        if passes >= PASSES_MAX {
            sleep(RETRY_PAUSE).await;
        }
    }
    outcome.check()
}

async fn delete_until_failure(queues: &Rc<Queues>, began_ms: u64, outcome: &mut Outcome) {
    let (mut scan, mut deletes) = (queues.bucket.scan(), FuturesUnordered::new());
    while outcome.failure.is_none() {
        if deletes.len() >= KEYS_IN_FLIGHT {
            deletes.next().await.map(|result| outcome.add(result));
            continue;
        }
        match scan.try_next().await {
            Ok(Some(scanned)) => {
                let work = Work { steps: vec![Step::Delete], guard: Guard::UnchangedSince(began_ms) };
                deletes.push(queues.submit(scanned.key, work, Deadline::after(Instant::now(), queues.timeout)));
            }
            Ok(None) => break,
            Err(error) => drop(outcome.add(Err(Failure::unchanged(error.into())))),
        }
    }
    while let Some(result) = deletes.next().await {
        outcome.add(result);
    }
}
