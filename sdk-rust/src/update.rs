//! Implements read-modify-write (`update`) as separate steps: read, merge, write, and repeat if another writer stored a
//! value in between. The caller runs the merge function between the steps, so that function can be in any language, can
//! take any time, and need not know why a round is repeated.

mod calls;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    hlc,
    operation::{Action, Address, Basis, Consistency, ErrorCode, Failure, Operation, Receipt, inherited_expiry},
};
use schema::convert::TraceContext;
use tokio::{sync::oneshot, time::timeout_at};

use crate::{
    Bucket, Context, Error, Lookup, Session, Stored, deadline,
    found::last_expiry,
    handle::Handle,
    random::Random,
    request::{self, Defaults, set_context},
    update_queue::{Handover, QueuePosition, ReadVersions, ResultSender, TURN_MAX, TurnSignal, UpdateOptions},
};
pub use calls::{Merged, Updated};

/// How often an update may find that the key has too many siblings for its write.
const OVERFLOWS_MAX: u32 = 5;

/// Maximum number of updates that are combined into one write. The first of them waits until the last has merged.
const COMBINED_UPDATES_MAX: usize = 32;

/// The random backoff after a conflict has an upper limit between `PAUSE_MIN` and `PAUSE_MAX`. That limit starts at
/// twice `PAUSE_MIN` and doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// A backoff is at most this fraction of the time left, so that an update near its deadline gets more tries than the
/// newer ones that it competes with.
const PAUSE_DIVISOR: u32 = 16;

/// An update in progress. Run one step at a time: read, write, and read again if the round has no result.
pub struct Update {
    bucket: Bucket,
    address: Address,
    defaults: Defaults,
    begun: Instant,
    deadline: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// This update's position in the client's queue of updates for the key, held from the first read to the end.
    position: Option<Arc<QueuePosition>>,
    /// Signals that this update has reached the front of the queue; `None` afterward.
    turn: Option<TurnSignal>,
    /// The result of the last read; `None` before a read and after a write.
    seen: Option<ReadVersions>,
    /// The key's values as this update has them: first those to merge, then its result.
    values: Vec<Bytes>,
    /// While its write is in flight: the read that the write is based on.
    writing: Option<ReadVersions>,
    /// Earlier updates whose changes are in this one's value, and which wait for its write.
    others: Vec<ResultSender>,
    /// When the first update in `others` began waiting.
    unwritten_since: Option<Instant>,
    /// When the last read was started.
    read_at: Option<Instant>,
    overflows: u32,
    /// The number of conflicts with other writers, and whether to back off before the next read.
    conflicts: u32,
    must_pause: bool,
    /// Whether its reads must reach an owner, because its function does not return a value to write.
    needs_owner: bool,
}

/// What follows a call of the merge function.
pub(crate) enum Step {
    /// Nothing is written. The update has this result, or reads again.
    Done(Option<Updated>),
    /// The key's next update writes for both: see [`Update::written_by_next`].
    Wait(oneshot::Receiver<Result<Stored, Error>>),
    /// Execute this operation, and pass its result to [`Update::finish_round`].
    Write(Operation),
}

/// The backoff after this many conflicts: a random time below a limit that doubles each time, so that competing writers
/// of one key spread out.
pub(crate) fn pause_after(conflicts: u32) -> Duration {
    let most = PAUSE_MIN.saturating_mul(1 << conflicts.min(16)).min(PAUSE_MAX);
    Duration::from_micros(Random::from_system().below(most.as_micros() as u64))
}

fn has_only_fallbacks(receipt: &Receipt) -> bool {
    receipt.stand_ins > 0 && usize::from(receipt.stand_ins) == receipt.answered.len()
}

impl Update {
    pub(crate) fn new(bucket: Bucket, key: Bytes, defaults: Defaults) -> Self {
        let address = bucket.address(key);
        let (begun, deadline) = (Instant::now(), deadline::after(defaults.timeout));
        Self { bucket, address, defaults, begun, deadline, state: Mutex::default() }
    }

    /// Returns the time left for the whole update, including merging. Zero once the update has timed out.
    pub fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Returns the values that this round has read, for a codec that keeps their unknown fields.
    pub fn values_read(&self) -> Vec<Bytes> {
        self.lock().values.clone()
    }

    /// Returns the error to report when a merge is abandoned because the update timed out.
    pub fn overdue(&self) -> Error {
        let message = "the update timed out before the values were merged, and the merged value was not sent; speed \
                       up the merge function or increase the timeout";
        Error::timeout(message).with_story(false, None, 0, self.begun.elapsed())
    }

    /// Ends the update, whatever its outcome, and unblocks the next update to the key. Call this if a merge can fail
    /// while the update object stays alive, for example because an exception refers to it.
    pub fn end(&self) {
        let mut state = self.lock();
        let (position, others) = (state.position.take(), std::mem::take(&mut state.others));
        let is_writing = state.writing.is_some();
        drop(state);
        // This update's write is in flight, and may include the other updates' changes. If those were merged again, an
        // increment would be applied twice.
        if is_writing {
            let message = "this update was combined with another update from this client, which was canceled; read the key again before retrying";
            let error = Error::timeout(message).with_story(true, None, 0, self.begun.elapsed());
            // Sending fails if the other update has ended meanwhile.
            others.into_iter().for_each(|other| drop(other.send(Err(error.clone()))));
            return;
        }
        // Updates whose changes this one has not written merge again.
        drop((position, others));
    }

    /// The deadline of the update as a whole.
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    pub(crate) fn handle(&self) -> &Arc<Handle> {
        self.bucket.handle().fresh()
    }

    /// The application's trace that it belongs to.
    pub(crate) fn trace(&self) -> Option<TraceContext> {
        self.defaults.trace
    }

    /// Whether this update may read immediately. If not, other updates of the key are ahead of it, and
    /// [`Update::read_in_turn`] waits for them.
    pub(crate) fn has_turn(&self) -> bool {
        let mut state = self.lock();
        if state.position.is_none() {
            let queues = &self.bucket.handle().shared.update_queues;
            let (position, turn) = QueuePosition::take(queues, self.address.store_key, self.begun, self.options());
            (state.position, state.turn) = (Some(Arc::new(position)), turn);
        }
        state.turn.is_none() && !state.must_pause
    }

    /// Waits for its turn, or for others that write the same key, and starts a round. To be called on an I/O thread.
    pub(crate) async fn read_in_turn(&self) -> Result<Vec<Bytes>, Error> {
        let (must_pause, conflicts) = {
            let mut state = self.lock();
            (std::mem::take(&mut state.must_pause), state.conflicts)
        };
        if must_pause {
            tokio::time::sleep(pause_after(conflicts).min(self.remaining() / PAUSE_DIVISOR)).await;
        }
        let (position, turn) = {
            let mut state = self.lock();
            (state.position.clone(), state.turn.take())
        };
        if let Some((position, turn)) = position.zip(turn) {
            let waited = timeout_at(self.deadline.into(), position.wait(turn)).await;
            if self.lock().position.is_none() {
                // The update was ended while it was queued. Its read is no longer needed, and other updates are
                // waiting.
                return Err(self.never_began());
            }
            if let Some(handed) = waited.map_err(|_| self.never_began())? {
                let mut state = self.lock();
                (state.seen, state.others) = (Some(handed.seen), handed.unwritten);
                state.unwritten_since = handed.unwritten_since;
                state.values.clone_from(&handed.values);
                return Ok(handed.values);
            }
        }
        let read = self.bucket.execute(self.read(), self.deadline).await;
        self.values(read.and_then(Lookup::from_reply))
    }

    /// The read that starts a round.
    pub(crate) fn read(&self) -> Operation {
        let mut state = self.lock();
        state.read_at = Some(Instant::now());
        self.operation(Action::Get { without_values: false }, !state.needs_owner)
    }

    /// The values to merge, from the read of a round: none when the key is absent, several when writes were concurrent.
    pub(crate) fn values(&self, read: Result<Lookup, Error>) -> Result<Vec<Bytes>, Error> {
        let mut state = self.lock();
        let read = read?;
        let (siblings, receipt) = (read.siblings(), read.receipt().clone());
        let may_lack_owner = receipt.stand_ins > 0 && !state.needs_owner;
        let clock = siblings.iter().map(|sibling| sibling.clock).max().unwrap_or(0);
        let count = u16::try_from(siblings.len()).unwrap_or(u16::MAX);
        let summary = Stored { context: Some(read.context().clone()), siblings: count, clock, receipt };
        let (expires, read_at) = (inherited_expiry(last_expiry(siblings)), state.read_at.unwrap_or(self.begun));
        state.seen = Some(ReadVersions { summary, expires, read_at, may_lack_owner });
        state.values = siblings.iter().map(|sibling| sibling.value.clone()).collect();
        Ok(state.values.clone())
    }

    /// Takes what the merge function has returned.
    pub(crate) fn merged(&self, merged: Merged) -> Result<Step, Error> {
        request::check_ttl(self.defaults.ttl)?;
        let mut state = self.lock();
        let seen = state.seen.take();
        let mut seen =
            seen.ok_or_else(|| Error::invalid("an update can write only once after each read; nothing was sent"))?;
        let is_unchanged = match merged {
            Merged::Value(value) => {
                state.values = vec![value];
                false
            }
            // Only a new value is right whatever the owners hold, because it becomes a sibling.
            Merged::Delete | Merged::Unchanged if seen.may_lack_owner => {
                (state.needs_owner, state.unwritten_since) = (true, None);
                state.others.clear();
                return Ok(Step::Done(None));
            }
            Merged::Delete if has_only_fallbacks(&seen.summary.receipt) => {
                let message = "none of the key's owners is reachable, so this update can't tell what to delete; \
                               nothing was written. Try again when an owner is back";
                return Err(Error::from_failure(Failure::new(ErrorCode::Unavailable, message)));
            }
            Merged::Delete => {
                seen.expires = 0;
                std::mem::take(&mut state.values).is_empty()
            }
            Merged::Unchanged => true,
        };
        if is_unchanged && state.others.is_empty() {
            let mut stored = seen.summary;
            stored.context.take_if(|_| stored.siblings > 1);
            return Ok(Step::Done(Some(Updated { values: state.values.clone(), stored })));
        }
        match self.leave_to_next(&mut state, seen) {
            Ok(result) => Ok(Step::Wait(result)),
            Err(seen) => self.write(&mut state, *seen).map(Step::Write),
        }
    }

    /// Hands the write over to the key's next update, if one is queued that may continue from these values and none has
    /// waited too long. Otherwise it returns `seen`.
    fn leave_to_next(
        &self,
        state: &mut State,
        seen: ReadVersions,
    ) -> Result<oneshot::Receiver<Result<Stored, Error>>, Box<ReadVersions>> {
        let since = state.unwritten_since.unwrap_or_else(Instant::now);
        // Where merging is slow, the last of many updates would write only after the first has timed out.
        let may_wait = state.others.len() + 1 < COMBINED_UPDATES_MAX && since.elapsed() < TURN_MAX;
        let Some(position) = state.position.clone().filter(|_| may_wait) else { return Err(Box::new(seen)) };
        let (member, result) = oneshot::channel();
        let mut unwritten = std::mem::take(&mut state.others);
        unwritten.push(member);
        let (values, options, unwritten_since) = (state.values.clone(), self.options(), Some(since));
        match position.pass_unwritten(Handover { values, seen, options, unwritten, unwritten_since }) {
            None => {
                state.position = None;
                Ok(result)
            }
            Some(mut handover) => {
                handover.unwritten.pop();
                state.others = handover.unwritten;
                Err(Box::new(handover.seen))
            }
        }
    }

    /// Awaits the result of a round whose write another update performs; see [`Update::finish_round`]. Must be called
    /// on an I/O thread.
    pub(crate) async fn written_by_next(
        &self,
        result: oneshot::Receiver<Result<Stored, Error>>,
    ) -> Result<Option<Updated>, Error> {
        match timeout_at(self.deadline.into(), result).await {
            Ok(Ok(written)) => self.finish_round(written),
            // The other update failed before it could write.
            Ok(Err(_)) => Ok(None),
            Err(_) => Err(Error::timeout("the update timed out before a node responded").with_doubt(true)),
        }
    }

    /// Builds the write that ends a round. It replaces exactly the versions that were merged, and inherits their expiry
    /// time unless the update has its own TTL.
    fn write(&self, state: &mut State, seen: ReadVersions) -> Result<Operation, Error> {
        let mut action = match state.values.first() {
            Some(value) => request::put(value.clone(), Basis::Local),
            None => request::delete(Basis::Local),
        };
        set_context(&mut action, seen.summary.context.clone().unwrap_or(Context::EMPTY))?;
        match self.defaults.ttl {
            Some(ttl) => request::expire(&mut action, ttl),
            None => request::expire_at(&mut action, self.defaults.expires_at.unwrap_or(seen.expires)),
        }
        state.writing = Some(seen);
        Ok(self.operation(action, true))
    }

    /// Evaluates the write of a round: the update's result, or `None` if the key must be read and merged again. That
    /// happens only if nothing was stored, because the merge function would otherwise receive its own result.
    pub(crate) fn finish_round(&self, written: Result<Stored, Error>) -> Result<Option<Updated>, Error> {
        let mut state = self.lock();
        let seen = state.writing.take();
        state.unwritten_since = None;
        for other in state.others.drain(..) {
            // Sending fails if the other update has ended meanwhile.
            _ = other.send(written.clone());
        }
        match &written {
            Err(error) if error.maybe_applied() => {}
            Err(Error::TooManySiblings(_)) if state.overflows < OVERFLOWS_MAX => {
                state.overflows += 1;
                return Ok(None);
            }
            // Another writer won the race, so one always makes progress.
            Err(Error::Conflict(_)) if !self.remaining().is_zero() => {
                (state.conflicts, state.must_pause) = (state.conflicts + 1, true);
                return Ok(None);
            }
            Ok(_) | Err(_) => {}
        }
        let (position, values) = (state.position.take(), std::mem::take(&mut state.values));
        drop(state);
        let updated = written.map(|stored| Updated { values, stored });
        if let Some(position) = position {
            position.pass_on(updated.as_ref().ok().zip(seen).and_then(|(updated, seen)| self.handover(updated, seen)));
        }
        updated.map(Some)
    }

    /// Returns the starting point for the key's next update: what this one stored, if it has no siblings.
    fn handover(&self, Updated { values, stored }: &Updated, seen: ReadVersions) -> Option<Handover> {
        if stored.context.is_none() || usize::from(stored.siblings) != values.len() {
            return None;
        }
        let expires = match self.defaults.ttl {
            Some(ttl) => hlc::clock_of(hlc::wall_ms_of(stored.clock).saturating_add(request::ttl_ms(ttl))),
            None => self.defaults.expires_at.unwrap_or(seen.expires),
        };
        let (seen, options) = (ReadVersions { summary: stored.clone(), expires, ..seen }, self.options());
        Some(Handover { values: values.clone(), seen, options, unwritten: Vec::new(), unwritten_since: None })
    }

    fn options(&self) -> UpdateOptions {
        (
            self.defaults.consistency,
            (self.defaults.ttl, self.defaults.expires_at),
            self.bucket.handle().session().map(Session::number),
        )
    }

    fn never_began(&self) -> Error {
        let message = "the update timed out while waiting for this client's other updates of the key; nothing was \
                       sent. Increase the timeout, or combine several changes in one update";
        Error::timeout(message).with_story(false, None, 0, self.begun.elapsed())
    }

    fn operation(&self, action: Action, is_for_update: bool) -> Operation {
        // In a strong bucket, every write with a context is conditional.
        let is_for_update = is_for_update && !self.bucket.is_strong();
        let consistency = Consistency { is_for_update, ..self.defaults.consistency };
        Operation { address: self.address.clone(), consistency, action }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
