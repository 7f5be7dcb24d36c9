//! Implements read-modify-write (`update`) as separate steps: read, merge, write, and repeat if another writer stored a
//! value in between. The caller runs the merge function between the steps, so that function can be in any language, can
//! take any time, and need not know why a round is repeated.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    hlc,
    operation::{Action, Address, Basis, Operation, inherited_expiry},
};
use schema::convert::TraceContext;
use tokio::{sync::oneshot, time::timeout_at};

use crate::{
    Bucket, Error, IntoBytes, Lookup, Session, Stored, deadline,
    found::last_expiry,
    handle::Handle,
    random::Random,
    request::{self, Defaults, set_context},
    update_queue::{Handover, QueuePosition, ReadVersions, ResultSender, TURN_MAX, TurnSignal, UpdateOptions},
};

/// Maximum number of read-merge-write rounds per update.
const ROUNDS_MAX: u32 = 5;

/// Maximum number of updates that are combined into one write. The first of them waits until the last has merged.
const COMBINED_UPDATES_MAX: usize = 32;

/// The random backoff after a conflict has an upper limit between `PAUSE_MIN` and `PAUSE_MAX`. That limit starts at
/// twice `PAUSE_MIN` and doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// An update in progress. Run one step at a time: read, write, and read again if [`Update::finish_round`] returns
/// `None`.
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
    /// The values that the last read returned.
    values: Vec<Bytes>,
    /// The merged value that is being written, and the read it is based on.
    merged: Option<(Bytes, ReadVersions)>,
    /// Earlier updates whose changes are in this one's value, and which wait for its write.
    others: Vec<ResultSender>,
    /// When the first update in `others` began waiting.
    unwritten_since: Option<Instant>,
    /// When the last read was started.
    read_at: Option<Instant>,
    rounds: u32,
    /// The number of conflicts with other writers in a strong bucket, and whether to back off before the next read.
    conflicts: u32,
    must_pause: bool,
    /// Whether an earlier round has stored a value.
    stored: bool,
}

/// The backoff after this many conflicts: a random time below a limit that doubles each time, so that competing writers
/// of one key spread out.
pub(crate) fn pause_after(conflicts: u32) -> Duration {
    let most = PAUSE_MIN.saturating_mul(1 << conflicts.min(16)).min(PAUSE_MAX);
    Duration::from_micros(Random::from_system().below(most.as_micros() as u64))
}

/// Ends the update when the future that executes it is dropped.
struct EndedOnDrop(Arc<Update>);

impl Bucket {
    /// Performs a read-modify-write: reads the key, passes its values to `merge`, and replaces them with the result.
    ///
    /// `merge` receives no values if the key is absent, and several after concurrent writes. If another client writes
    /// in between, its value becomes a sibling, and the update reads and merges again, up to a few times. `merge` may
    /// therefore run more than once and must be deterministic.
    ///
    /// If every round races with another writer, the last merged value is still stored, and `siblings` in the result
    /// gives the number of versions. Nothing is lost; the next reader merges them. The bucket's timeout covers all
    /// rounds, including the time spent in `merge`.
    ///
    /// The new value inherits the expiry time of the values it replaces, unless the bucket handle has a
    /// [`ttl`](Bucket::ttl). A client serializes its own updates to the same key.
    pub async fn update<V: IntoBytes>(
        &self,
        key: impl IntoBytes,
        mut merge: impl FnMut(&[Bytes]) -> V,
    ) -> Result<Stored, Error> {
        self.try_update(key.into_bytes(), |values| Ok(merge(values).into_bytes())).await
    }

    /// Like `update`, with a merge function that can fail. An error from it ends the update.
    pub(crate) async fn try_update(
        &self,
        key: Bytes,
        mut merge: impl FnMut(&[Bytes]) -> Result<Bytes, Error>,
    ) -> Result<Stored, Error> {
        let update = EndedOnDrop(Arc::new(Update::new(self.clone(), key, self.defaults())));
        let update = &update.0;
        loop {
            let values = if update.has_turn() {
                let read = self.execute(update.read(), update.deadline()).await;
                update.values(read.and_then(Lookup::from_reply))?
            } else {
                let update = Arc::clone(update);
                self.handle().shared.on_thread(0, |_| async move { update.read_in_turn().await }).await??
            };
            let merged = merge(&values).map_err(|error| update.lock().explain(error))?;
            let ended = if let Some(result) = update.leave_to_next(&merged) {
                let update = Arc::clone(update);
                self.handle().shared.on_thread(0, |_| async move { update.written_by_next(result).await }).await??
            } else {
                let written = self.execute(update.write(merged)?, update.deadline()).await;
                update.finish_round(written.and_then(Stored::from_reply))?
            };
            if let Some(stored) = ended {
                return Ok(stored);
            }
        }
    }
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
        Error::timeout(message).with_story(self.lock().stored, None, 0, self.begun.elapsed())
    }

    /// Ends the update, whatever its outcome, and unblocks the next update to the key. Call this if a merge can fail
    /// while the update object stays alive, for example because an exception refers to it.
    pub fn end(&self) {
        let mut state = self.lock();
        let (position, others) = (state.position.take(), std::mem::take(&mut state.others));
        let is_writing = state.merged.is_some();
        drop(state);
        // This update's write is in flight, and may include the other updates' changes. If those were merged again, an
        // increment would be applied twice.
        if is_writing && self.bucket.is_strong() {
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
            tokio::time::sleep(pause_after(conflicts).min(self.remaining())).await;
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
                state.values = vec![handed.value];
                return Ok(state.values.clone());
            }
        }
        let read = self.bucket.execute(self.read(), self.deadline).await;
        self.values(read.and_then(Lookup::from_reply))
    }

    /// The read that starts a round.
    pub(crate) fn read(&self) -> Operation {
        self.lock().read_at = Some(Instant::now());
        self.operation(Action::Get { without_values: false })
    }

    /// The values to merge, from the read of a round: none when the key is absent, several when writes were concurrent.
    pub(crate) fn values(&self, read: Result<Lookup, Error>) -> Result<Vec<Bytes>, Error> {
        let mut state = self.lock();
        let read = read.map_err(|error| state.explain(error))?;
        let (context, siblings) = (read.context().clone(), read.siblings());
        let read_at = state.read_at.unwrap_or(self.begun);
        // A newer layout may have made the bucket strong.
        let may_be_strong = self.bucket.is_strong() || read.receipt().epoch > self.handle().shared.layout().epoch;
        let expires = if may_be_strong { inherited_expiry(last_expiry(siblings)) } else { last_expiry(siblings) };
        state.seen = Some(ReadVersions { context, expires, read_at });
        state.values = siblings.iter().map(|sibling| sibling.value.clone()).collect();
        Ok(state.values.clone())
    }

    /// Hands the write over to the key's next update, if one is queued that may continue from this value and none has
    /// waited too long. [`Update::written_by_next`] then awaits the result.
    pub(crate) fn leave_to_next(&self, merged: &Bytes) -> Option<oneshot::Receiver<Result<Stored, Error>>> {
        let mut state = self.lock();
        let since = state.unwritten_since.unwrap_or_else(Instant::now);
        // Where merging is slow, the last of many updates would write only after the first has timed out.
        if state.others.len() + 1 >= COMBINED_UPDATES_MAX || since.elapsed() >= TURN_MAX {
            return None;
        }
        let (position, seen) = (state.position.clone()?, state.seen.take()?);
        let (member, result) = oneshot::channel();
        let mut unwritten = std::mem::take(&mut state.others);
        unwritten.push(member);
        let (value, options, unwritten_since) = (merged.clone(), self.options(), Some(since));
        match position.pass_unwritten(Handover { value, seen, options, unwritten, unwritten_since }) {
            None => {
                state.position = None;
                Some(result)
            }
            Some(mut handover) => {
                handover.unwritten.pop();
                (state.seen, state.others) = (Some(handover.seen), handover.unwritten);
                None
            }
        }
    }

    /// Awaits the result of a round whose write another update performs; see [`Update::finish_round`]. Must be called
    /// on an I/O thread.
    pub(crate) async fn written_by_next(
        &self,
        result: oneshot::Receiver<Result<Stored, Error>>,
    ) -> Result<Option<Stored>, Error> {
        match timeout_at(self.deadline.into(), result).await {
            Ok(Ok(written)) => self.finish_round(written),
            // The other update failed before it could write.
            Ok(Err(_)) => Ok(None),
            Err(_) => Err(Error::timeout("the update timed out before a node responded").with_doubt(true)),
        }
    }

    /// Builds the write that ends a round. It replaces exactly the versions that were merged, and inherits their expiry
    /// time unless the update has its own TTL.
    pub(crate) fn write(&self, merged: Bytes) -> Result<Operation, Error> {
        let mut state = self.lock();
        let seen = state.seen.take();
        let seen =
            seen.ok_or_else(|| Error::invalid("an update can write only once after each read; nothing was sent"))?;
        let mut action = request::put(merged.clone(), Basis::Local);
        set_context(&mut action, seen.context.clone())?;
        match self.defaults.ttl {
            Some(ttl) => request::expire(&mut action, ttl),
            None => request::expire_at(&mut action, self.defaults.expires_at.unwrap_or(seen.expires)),
        }
        state.merged = Some((merged, seen));
        Ok(self.operation(action))
    }

    /// Evaluates the write of a round: the update's result, or `None` if the key must be read and merged again.
    pub(crate) fn finish_round(&self, written: Result<Stored, Error>) -> Result<Option<Stored>, Error> {
        let mut state = self.lock();
        state.rounds += 1;
        let may_repeat = state.rounds < ROUNDS_MAX;
        let merged = state.merged.take();
        state.unwritten_since = None;
        for other in state.others.drain(..) {
            // Sending fails if the other update has ended meanwhile.
            _ = other.send(written.clone());
        }
        let ended = match written {
            Ok(stored) if stored.siblings > 1 && may_repeat => {
                state.stored = true;
                return Ok(None);
            }
            Err(Error::TooManySiblings(_)) if may_repeat => return Ok(None),
            // Another writer won the race. Among concurrent writers of a strong key, one always makes progress.
            Err(ref error @ Error::Conflict(_)) if !error.maybe_applied() && !self.remaining().is_zero() => {
                (state.conflicts, state.must_pause) = (state.conflicts + 1, true);
                return Ok(None);
            }
            Ok(stored) => Ok(stored),
            Err(error) => Err(state.explain(error)),
        };
        let position = state.position.take();
        drop(state);
        if let Some(position) = position {
            position
                .pass_on(ended.as_ref().ok().zip(merged).and_then(|(stored, merged)| self.handover(stored, merged)));
        }
        ended.map(Some)
    }

    /// Returns the starting point for the key's next update: the value that this one stored, if it has no siblings.
    fn handover(&self, stored: &Stored, (value, seen): (Bytes, ReadVersions)) -> Option<Handover> {
        let context = stored.context.clone().filter(|_| stored.siblings == 1)?;
        let expires = match self.defaults.ttl {
            Some(ttl) => hlc::clock_of(hlc::wall_ms_of(stored.clock).saturating_add(request::ttl_ms(ttl))),
            None => self.defaults.expires_at.unwrap_or(seen.expires),
        };
        let (seen, options) = (ReadVersions { context, expires, ..seen }, self.options());
        Some(Handover { value, seen, options, unwritten: Vec::new(), unwritten_since: None })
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

    fn operation(&self, action: Action) -> Operation {
        Operation { address: self.address.clone(), consistency: self.defaults.consistency, action }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for EndedOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl State {
    /// A value that an earlier round stored stays stored, even if a later round fails.
    fn explain(&self, error: Error) -> Error {
        if self.stored { error.with_something_applied() } else { error }
    }
}
