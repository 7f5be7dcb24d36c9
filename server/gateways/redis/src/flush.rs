//! `FLUSHDB`, which deletes the keys one by one. It spares those that were written after it began, by the clocks of
//! their versions, so it does no harm however long it takes. `OK` always means that the keys are gone.

use std::{
    pin::pin,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::FuturesUnordered};
use quorate::{Group, buckets::list_options, hlc};
use tokio::{
    sync::watch,
    task::spawn_local,
    time::{sleep, timeout},
};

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

/// How many times a flush begins, if it keeps timing out. Its deletes are conditional, so repeating them is harmless.
const PASSES_MAX: usize = 4;

/// The group and the sort key of a [`Lease`]. Redis commands do not see the items of groups.
const LEASE_GROUP: &str = "quorate:redis";
const LEASE_KEY: &str = "flush";

/// Longer than the backoff of common clients before a resend.
const LEASE_TTL: Duration = Duration::from_secs(15);
const LEASE_RENEWAL: Duration = Duration::from_secs(2);

/// An item in the bucket that makes all proxies refuse `FLUSHDB`. A flush holds it while its caller waits past the
/// deadline, because that caller may give up and resend it to any proxy, which would delete the keys written since.
pub(crate) struct Lease(Group);

impl Lease {
    fn of(queues: &Queues) -> Self {
        Self(queues.bucket.clone().timeout(queues.timeout).group(LEASE_GROUP))
    }

    /// Only for a caller that is still connected, and so will not resend. Otherwise, or if this fails, the lease expires.
    pub(crate) async fn release(self) {
        drop(self.0.delete(LEASE_KEY).await);
    }

    async fn is_held(&self) -> Result<bool, quorate::Error> {
        Ok(self.0.get(LEASE_KEY).await?.is_some())
    }

    async fn renew(&self) -> bool {
        self.0.put(LEASE_KEY, "").ttl(LEASE_TTL).await.is_ok()
    }

    /// Returns `None` without waiting for the work if the lease can't be written.
    async fn hold_during<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        if !self.renew().await {
            return None;
        }
        let mut work = pin!(work);
        loop {
            if let Ok(result) = timeout(LEASE_RENEWAL, &mut work).await {
                return Some(result);
            }
            // The TTL outlasts several failed renewals.
            self.renew().await;
        }
    }
}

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

    fn has_overdue(&self, name: &str) -> bool {
        self.0.borrow().iter().any(|(bucket, deadline)| bucket == name && deadline.left().is_zero())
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

/// If keys remain at the deadline, a plain `FLUSHDB` is in doubt. `FLUSHDB ASYNC` waits for them under a lease, which it
/// leaves in `held`.
pub(crate) async fn flush(
    queues: &Rc<Queues>,
    flushes: &Flushes,
    options: &[Bytes],
    deadline: Deadline,
    held: &mut Option<Lease>,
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
    let name = queues.bucket.name();
    let lease = Lease::of(queues);
    if flushes.has_overdue(name) || deadline.limit(lease.is_held()).await.ok_or(LATE)?? {
        return Err(refusal(format!(
            "an earlier FLUSHDB is still deleting the keys of bucket {name}, or has just lost its caller; nothing was \
             changed by this one, which may be a resend. Its proxy logs when it has finished; try again {LEASE_TTL:?} later"
        )));
    }
    let buckets = deadline.limit(list_options(&queues.client, false)).await.ok_or(LATE)??;
    if buckets.get(name).is_some_and(|options| options.deletion_protection) {
        return Err(refusal(format!("bucket {name} has deletion protection; nothing was changed")));
    }
    flushes.begin(name, deadline);
    let mut task = spawn_local(run(Rc::clone(queues), flushes.clone(), began_ms, deadline));
    let mut ended = deadline.limit(&mut task).await;
    if ended.is_none() && is_async {
        ended = lease.hold_during(task).await;
        *held = ended.is_some().then_some(lease);
    }
    match ended {
        Some(Ok(result)) => result.map(|()| OK),
        Some(Err(_)) | None => Err(in_doubt(
            "FLUSHDB is still deleting the keys that were written before it; the proxy logs when it has finished",
        )),
    }
}

async fn run(queues: Rc<Queues>, flushes: Flushes, began_ms: u64, deadline: Deadline) -> Result<(), Reply> {
    // Whoever gets `OK` or sees a key vanish, and then writes, must get a clock that the flush spares.
    sleep(Duration::from_millis((began_ms + SKEW_MS).saturating_sub(queues.now_ms() as u64))).await;
    let result = delete_all(&queues, began_ms).await;
    let bucket = queues.bucket.name();
    flushes.end(bucket, deadline);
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
    for _ in 0..PASSES_MAX {
        outcome.failure = None;
        delete_until_failure(queues, began_ms, &mut outcome).await;
        let may_pass = |reply: &Reply| ["TRYAGAIN", "INDOUBT"].iter().any(|code| reply.message().starts_with(code));
        if !outcome.failure.as_ref().is_some_and(may_pass) {
            break;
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
