//! Serializes one client's read-modify-write updates of the same key. If they all read concurrently, all but one would
//! write with an outdated context and have to merge again. Queued
//! updates skip the read: each starts from the value that its predecessor merged, and one write stores the changes of
//! several.
//!
//! The queue is an optimization, not a lock. Other clients can write at any time. An update that blocks the queue for
//! too long is overtaken, which also prevents a deadlock when a merge function updates the same key.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{ident::StoreKey, operation::Consistency};
use tokio::{sync::oneshot, time::timeout};

use crate::{Error, Stored};

/// How long one update may keep the others waiting: several times what a read, a merge and a write take on a busy
/// machine.
pub(crate) const TURN_MAX: Duration = Duration::from_millis(250);

/// The queues of a client: one for each key with an update in progress.
#[derive(Default)]
pub(crate) struct UpdateQueues(Mutex<State>);

#[derive(Default)]
struct State {
    /// The number of the last update that joined a queue.
    last_number: u64,
    by_key: HashMap<StoreKey, UpdateQueue>,
}

struct UpdateQueue {
    /// The update whose turn it is, and since when.
    first: u64,
    since: Instant,
    /// The updates queued behind `first`. One that has ended has a closed receiver.
    others: VecDeque<Waiting>,
}

struct Waiting {
    number: u64,
    begun: Instant,
    options: UpdateOptions,
    turn: oneshot::Sender<Option<Handover>>,
}

/// The options of an update: its consistency, its TTL if it sets one, and the number of its session.
pub(crate) type UpdateOptions = (Consistency, (Option<Duration>, Option<u64>), Option<usize>);

/// The relevant part of a read's result.
#[derive(Clone, Debug)]
pub(crate) struct ReadVersions {
    /// The versions that were read, with a causal context that covers them.
    pub(crate) summary: Stored,
    /// The timestamp at which the last of those versions expires; 0 for never.
    pub(crate) expires: u64,
    /// When the read was started: it saw every write acknowledged before.
    pub(crate) read_at: Instant,
    /// Whether it may have reached only fallbacks, and so may have missed every value.
    pub(crate) may_lack_owner: bool,
}

/// The merged value of an update, from which the next one continues without a read.
#[derive(Debug)]
pub(crate) struct Handover {
    /// One value, or none after a delete.
    pub(crate) values: Vec<Bytes>,
    /// The read that the value is based on: a write of the value replaces these versions.
    pub(crate) seen: ReadVersions,
    pub(crate) options: UpdateOptions,
    /// The updates whose changes are in this value and not written yet.
    pub(crate) unwritten: Vec<ResultSender>,
    /// When the first of them began waiting.
    pub(crate) unwritten_since: Option<Instant>,
}

/// Receives the result of a write that another update makes for this one, too.
pub(crate) type ResultSender = oneshot::Sender<Result<Stored, Error>>;

/// Receives the signal that it is this update's turn.
pub(crate) type TurnSignal = oneshot::Receiver<Option<Handover>>;

/// The position of an update in the queue of its key, until it is dropped.
pub(crate) struct QueuePosition {
    queues: Arc<UpdateQueues>,
    key: StoreKey,
    number: u64,
}

impl QueuePosition {
    /// Joins the queue of a key. Without a signal to wait for, it is this update's turn.
    pub(crate) fn take(
        queues: &Arc<UpdateQueues>,
        key: StoreKey,
        begun: Instant,
        options: UpdateOptions,
    ) -> (Self, Option<TurnSignal>) {
        let mut state = queues.lock();
        state.last_number += 1;
        let number = state.last_number;
        let turn = match state.by_key.get_mut(&key) {
            Some(queue) => {
                let (sender, turn) = oneshot::channel();
                queue.others.push_back(Waiting { number, begun, options, turn: sender });
                Some(turn)
            }
            None => {
                state.by_key.insert(key, UpdateQueue { first: number, since: Instant::now(), others: VecDeque::new() });
                None
            }
        };
        drop(state);
        (Self { queues: Arc::clone(queues), key, number }, turn)
    }

    /// Waits for its turn. To be called on an I/O thread, which has timers.
    pub(crate) async fn wait(&self, mut turn: TurnSignal) -> Option<Handover> {
        loop {
            match timeout(TURN_MAX, &mut turn).await {
                Ok(received) => return received.ok().flatten(),
                Err(_) if self.overtakes() => return turn.try_recv().ok().flatten(),
                Err(_) => {}
            }
        }
    }

    /// Lets the next update continue, from the value that this one has stored if that is recent enough for it.
    pub(crate) fn pass_on(&self, mut handover: Option<Handover>) {
        let mut state = self.queues.lock();
        let Some(queue) = state.by_key.get_mut(&self.key).filter(|queue| queue.first == self.number) else { return };
        while let Some(next) = queue.others.pop_front() {
            match next.turn.send(handover.take_if(|handover| handover.suits(next.begun, next.options))) {
                Ok(()) => {
                    (queue.first, queue.since) = (next.number, Instant::now());
                    return;
                }
                Err(unreceived) => handover = unreceived.or(handover),
            }
        }
        state.by_key.remove(&self.key);
    }

    /// Hands this update's merged but unwritten value to the next update, which continues from it and writes it.
    /// Returns the value if no update takes it.
    pub(crate) fn pass_unwritten(&self, mut handover: Handover) -> Option<Handover> {
        let mut state = self.queues.lock();
        let queue = state.by_key.get_mut(&self.key).filter(|queue| queue.first == self.number);
        let Some(queue) = queue else { return Some(handover) };
        while queue.others.front().is_some_and(|next| next.turn.is_closed() || handover.suits(next.begun, next.options))
        {
            let Some(next) = queue.others.pop_front() else { break };
            // A value that was not received is returned by `send`.
            let Err(Some(unreceived)) = next.turn.send(Some(handover)) else {
                (queue.first, queue.since) = (next.number, Instant::now());
                return None;
            };
            handover = unreceived;
        }
        Some(handover)
    }

    /// Whether it is this update's turn. It takes the turn if it is next and the current update has taken too long.
    fn overtakes(&self) -> bool {
        let mut state = self.queues.lock();
        let Some(queue) = state.by_key.get_mut(&self.key) else { return true };
        while queue.others.front().is_some_and(|next| next.turn.is_closed()) {
            queue.others.pop_front();
        }
        let is_next = queue.others.front().is_some_and(|next| next.number == self.number);
        if is_next && queue.since.elapsed() >= TURN_MAX {
            queue.others.pop_front();
            (queue.first, queue.since) = (self.number, Instant::now());
        }
        queue.first == self.number
    }
}

impl Handover {
    /// Whether an update may continue from this value. The underlying read must have started after the update did, so
    /// that it saw every write that the update must see.
    fn suits(&self, begun: Instant, options: UpdateOptions) -> bool {
        self.seen.read_at >= begun && self.options == options
    }
}

impl Drop for QueuePosition {
    fn drop(&mut self) {
        self.pass_on(None);
    }
}

impl UpdateQueues {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
