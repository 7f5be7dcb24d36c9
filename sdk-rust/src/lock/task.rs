//! The background task of one distributed lock. It acquires the lock, then executes renew and release commands and
//! automatic renewals, one at a time.

use std::{
    cell::Cell,
    pin::pin,
    time::{Duration, Instant},
};

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{sleep, sleep_until, timeout},
};

use super::acquire::{self, Grant, RENEWALS_PER_TTL};
use crate::{Bucket, DeleteEntry, Error, PutEntry, Stored, deadline};

/// How long an abandoned write is still retried, so that the lock can be released if the write was applied. It is long
/// enough for a node restart, and short enough that the attempts of a caller that keeps trying do not pile up.
const CLEANUP_MAX: Duration = Duration::from_secs(30);

/// The number of retries per TTL of an automatic renewal that fails quickly, as in a fail-fast client.
const RETRIES_PER_TTL: u32 = 12;

pub(super) type Reply = oneshot::Sender<Result<(), Error>>;

pub(super) enum Command {
    Renew(Reply),
    Release(Reply),
}

/// The lock's state, which the task publishes to the lock's handles.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) acquired: Option<Result<Stored, Error>>,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Requested,
    HeldUntil(Instant),
    /// The release is in flight, and another caller may already have the lock.
    Releasing,
    /// The lock has expired, a write was rejected, or the outcome of its release is unknown. An explicit renewal
    /// revives an expired lock that no other caller has taken.
    Lost,
    Released,
}

pub(super) struct Task {
    pub(super) bucket: Bucket,
    pub(super) entry: PutEntry,
    pub(super) auto_renew: bool,
    pub(super) commands: mpsc::UnboundedReceiver<Command>,
    pub(super) state: watch::Sender<State>,
    /// Becomes true when the client is closing. Closing waits until this receiver is dropped.
    pub(super) closing: watch::Receiver<bool>,
}

impl State {
    pub(super) fn is_held_at(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::HeldUntil(until) if now < until)
    }
}

impl Task {
    /// Runs until the lock is released, its last handle is dropped, or the client is closed.
    pub(super) async fn run(mut self, wait: Duration) {
        let (state, mut closing) = (self.state.clone(), self.closing.clone());
        let grace = self.bucket.handle().shared.config.timeout;
        let closed = async {
            closing_starts(&mut closing).await;
            sleep(grace).await;
        };
        let work = async {
            match acquire::ttl_of(&self.entry) {
                Ok(ttl) => {
                    if let Some(grant) = self.take(ttl, wait).await {
                        self.hold(ttl, grant).await;
                    }
                }
                Err(error) => self.fail(error),
            }
        };
        tokio::select! {
            () = work => {}
            () = publish_expiry(&state) => {}
            () = closed => {}
        }
    }

    /// Acquires the lock and publishes the result. If the caller gives up first, a lock that is granted later is
    /// released.
    async fn take(&mut self, ttl: Duration, wait: Duration) -> Option<Grant> {
        let (limit, cleanup) = (wait.saturating_add(self.bucket.defaults().timeout), ttl.min(CLEANUP_MAX));
        let (bucket, entry) = (self.bucket.clone().timeout(limit.saturating_add(cleanup)), self.entry.clone());
        let is_wanted = Cell::new(true);
        let mut attempts = pin!(acquire::acquire(&bucket, &entry, deadline::after(wait), &is_wanted));
        let error = tokio::select! {
            biased;
            // Before the lock is granted, the only command is to abandon it.
            _ = self.commands.recv() => Error::closed(),
            () = closing_starts(&mut self.closing) => Error::closed(),
            result = &mut attempts => {
                self.state.send_modify(|state| {
                    state.acquired = Some(result.as_ref().map(|grant| grant.stored.clone()).map_err(Error::clone));
                    state.phase = result.as_ref().map_or(Phase::Lost, |grant| Phase::HeldUntil(grant.at + ttl));
                });
                return result.ok();
            }
            () = sleep_until(deadline::after(limit).into()) => {
                acquire::unavailable("if the lock is granted later, the client releases it")
            }
        };
        is_wanted.set(false);
        self.fail(error);
        if let Ok(Ok(grant)) = timeout(cleanup, attempts).await {
            // If this fails, the lock expires.
            _ = self.release(&grant, cleanup).await;
        }
        None
    }

    async fn hold(&mut self, ttl: Duration, mut grant: Grant) {
        let timeout = self.bucket.defaults().timeout;
        let (mut retry_at, mut is_release_in_doubt) = (grant.at, false);
        loop {
            let due = retry_at.max(grant.at + ttl / RENEWALS_PER_TTL);
            let renews = self.auto_renew && self.is_held();
            let command = tokio::select! {
                biased;
                command = self.commands.recv() => command,
                () = closing_starts(&mut self.closing) => None,
                () = sleep_until(due.into()), if renews => {
                    self.renew_automatically(&mut grant, ttl).await;
                    retry_at = Instant::now() + ttl / RETRIES_PER_TTL;
                    continue;
                }
            };
            match command {
                Some(Command::Renew(reply)) if reply.is_closed() => {}
                Some(Command::Renew(reply)) => {
                    let until = deadline::after(timeout).max(grant.at + ttl);
                    let renewed = self.renew(&mut grant, until).await;
                    if renewed.is_ok() {
                        // A release that arrives now has an outdated context.
                        is_release_in_doubt = false;
                        self.publish(Phase::HeldUntil(grant.at + ttl));
                    }
                    _ = reply.send(renewed);
                }
                Some(Command::Release(reply)) => {
                    self.auto_renew = false;
                    let before = self.state.borrow().phase;
                    self.publish(Phase::Releasing);
                    let error = match self.release(&grant, timeout).await {
                        Err(error) if !(is_release_in_doubt && matches!(error, Error::Conflict(_))) => error,
                        _ => {
                            self.publish(Phase::Released);
                            _ = reply.send(Ok(()));
                            return;
                        }
                    };
                    is_release_in_doubt |= error.maybe_applied();
                    let is_gone = is_release_in_doubt || matches!(error, Error::Conflict(_));
                    self.publish(if is_gone { Phase::Lost } else { before });
                    _ = reply.send(Err(error));
                }
                None => return,
            }
        }
    }

    /// A loss that the holder may have seen is final, so a renewal that succeeds after the lock expired is undone.
    async fn renew_automatically(&self, grant: &mut Grant, ttl: Duration) {
        let cleanup = ttl.min(CLEANUP_MAX);
        let until = grant.at + ttl + cleanup;
        if !self.is_held() || self.renew(grant, until).await.is_err() {
            return;
        }
        if self.is_held() {
            self.publish(Phase::HeldUntil(grant.at + ttl));
        } else {
            // If this fails, the lock expires.
            _ = self.release(grant, cleanup).await;
        }
    }

    async fn renew(&self, grant: &mut Grant, until: Instant) -> Result<(), Error> {
        let (at, entry) = (Instant::now(), PutEntry { context: grant.stored.context.clone(), ..self.entry.clone() });
        let stored = acquire::renew(&self.bucket, entry, until).await.inspect_err(|error| self.note_refusal(error))?;
        *grant = Grant { stored, at };
        Ok(())
    }

    async fn release(&self, grant: &Grant, timeout: Duration) -> Result<(), Error> {
        let entry = DeleteEntry { key: self.entry.key.clone(), context: grant.stored.context.clone() };
        let reply = self.bucket.execute(self.bucket.delete_operation(entry)?, deadline::after(timeout)).await;
        reply.and_then(Stored::from_reply).map(drop)
    }

    fn is_held(&self) -> bool {
        self.state.borrow().is_held_at(Instant::now())
    }

    fn note_refusal(&self, error: &Error) {
        if matches!(error, Error::Conflict(_)) {
            self.publish(Phase::Lost);
        }
    }

    fn fail(&self, error: Error) {
        self.state.send_replace(State { acquired: Some(Err(error)), phase: Phase::Lost });
    }

    fn publish(&self, phase: Phase) {
        self.state.send_modify(|state| state.phase = phase);
    }
}

async fn closing_starts(closing: &mut watch::Receiver<bool>) {
    _ = closing.wait_for(|is_closing| *is_closing).await;
}

/// Marks the lock as lost whenever it expires, also while a write is in flight. It never returns.
async fn publish_expiry(state: &watch::Sender<State>) {
    let mut changes = state.subscribe();
    loop {
        let phase = changes.borrow_and_update().phase;
        let Phase::HeldUntil(until) = phase else {
            _ = changes.changed().await;
            continue;
        };
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = sleep_until(until.into()) => state.send_modify(|state| state.phase = Phase::Lost),
        }
    }
}
