//! Executes a batch of operations, for both the Rust API and the language bindings. It keeps a sliding window of
//! entries in flight, refills the window as they complete, and delivers all results together.

use std::{
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, atomic::Ordering},
    time::Instant,
};

use dynamo::{
    ident::StoreKey,
    operation::{Operation, Reply},
};

use crate::{
    Completer, Error, deadline::Until, handle::Handle, submission::Order, trace::Trace, unsent::UnsentEntries,
};

/// Maximum number of entries in flight, not counting those that later calls wait for. More would only queue in the
/// client.
const WINDOW: usize = 4096;

/// More entries are submitted when only this many are in flight.
const REFILL: usize = WINDOW / 2;

/// The most entries that are submitted with one lock and one look at the clock. A later call that waits for the lock
/// loses only microseconds.
const RUN: usize = 64;

/// One result for each entry, in their order.
pub(crate) type Replies = Vec<Result<Reply, Error>>;

pub(crate) trait Receiver: Send + Sync + 'static {
    fn is_wanted(&self) -> bool;
    /// Delivers the results of all entries. Called at most once.
    fn deliver(&self, replies: Replies);
}

/// The options that apply to all entries of a batch.
pub(crate) struct BatchOptions {
    pub(crate) handle: Arc<Handle>,
    pub(crate) until: Until,
    pub(crate) trace: Option<Trace>,
    pub(crate) order: Order,
}

pub(crate) struct RunningBatch<R> {
    pub(crate) receiver: R,
    terms: BatchOptions,
    /// The batch's sequence number within the client.
    number: u64,
    /// The entries not yet submitted. The lock is held during a submission, so that two threads can't reorder entries.
    unsent: Mutex<Unsent>,
    results: Mutex<Results>,
    /// A reference to this batch, which each entry uses as its completion callback.
    this: Weak<Self>,
}

struct Unsent {
    /// The entries. Each becomes `None` once it is submitted.
    operations: Vec<Option<Result<Operation, Error>>>,
    next: usize,
    /// The hashes of the keys and their positions, sorted. Built when another call first needs it.
    index: Option<Vec<(u64, usize)>>,
    /// The number of entries submitted early, because a later call on the same key had to wait for them.
    forced: usize,
    trace: Option<Trace>,
}

struct Results {
    /// The results so far; `None` once they are being delivered.
    replies: Option<Vec<Option<Result<Reply, Error>>>>,
    missing: usize,
    in_flight: usize,
}

impl<R: Receiver> RunningBatch<R> {
    /// An operation that is already an error keeps that as its result. [`RunningBatch::advance`] must follow.
    pub(crate) fn new(mut terms: BatchOptions, operations: Vec<Result<Operation, Error>>, receiver: R) -> Arc<Self> {
        let (shared, count) = (Arc::clone(&terms.handle.shared), operations.len());
        let (trace, number) = (shared.with_batch_part(terms.trace.take(), &operations), shared.next_id().sequence);
        let unsent =
            Unsent { operations: operations.into_iter().map(Some).collect(), next: 0, index: None, forced: 0, trace };
        let results = Results { replies: Some((0..count).map(|_| None).collect()), missing: count, in_flight: 0 };
        let (unsent, results) = (Mutex::new(unsent), Mutex::new(results));
        let batch = Arc::new_cyclic(|this| Self { receiver, terms, number, unsent, results, this: Weak::clone(this) });
        if count > WINDOW && matches!(batch.terms.order, Order::Ordered) {
            shared.unsent.insert(number, Arc::<Self>::downgrade(&batch));
        }
        batch
    }

    /// Refills the window, or delivers the results if all entries have completed.
    pub(crate) fn advance(&self) {
        let deadline = self.terms.until.deadline();
        loop {
            let mut unsent = lock(&self.unsent);
            let room = WINDOW.saturating_sub(lock(&self.results).in_flight).min(RUN);
            let run = unsent.next..unsent.operations.len().min(unsent.next + room);
            if run.is_empty() {
                break;
            }
            unsent.next = run.end;
            self.submit(&mut unsent, run, deadline);
        }
        self.finish();
    }

    /// Completes the batch immediately. The entries in flight time out, in doubt if they are `writes`. Returns `None`
    /// if the results are already being delivered.
    pub(crate) fn give_up(&self, writes: bool) -> Option<Replies> {
        let mut unsent = lock(&self.unsent);
        let replies = lock(&self.results).replies.take()?;
        let error = |unsent: Option<Result<Operation, Error>>| match unsent {
            Some(operation) => operation.err().unwrap_or_else(never_sent),
            None => Error::timeout("the call timed out before the response arrived").with_doubt(writes),
        };
        let entries = replies.into_iter().zip(&mut unsent.operations);
        Some(entries.map(|(reply, unsent)| reply.unwrap_or_else(|| Err(error(unsent.take())))).collect())
    }

    /// Submits the entries of a run, except those that were submitted early.
    fn submit(&self, unsent: &mut Unsent, run: Range<usize>, deadline: Instant) {
        let Some(this) = self.this.upgrade() else { return };
        lock(&self.results).in_flight += unsent.operations[run.clone()].iter().flatten().count();
        let (handle, is_late) = (&self.terms.handle, Instant::now() >= deadline);
        for at in run {
            let Some(operation) = unsent.operations[at].take() else { continue };
            let submitted = operation.and_then(|operation| {
                if is_late {
                    return Err(never_sent());
                }
                let (until, this) = ((deadline, unsent.trace.clone()), Arc::clone(&this));
                handle.submit_as(handle.shared.config.level, self.number, operation, until, at as u64, this)
            });
            if let Err(error) = submitted {
                self.complete(at as u64, Err(error));
            }
        }
    }

    /// Two threads may both find that the last entry has completed. The second finds no results.
    fn finish(&self) {
        let mut results = lock(&self.results);
        let is_complete = results.missing == 0;
        let Some(replies) = results.replies.take_if(|_| is_complete) else { return };
        drop(results);
        lock(&self.unsent).trace = None;
        // Unlike `flatten`, `map_while` reuses the vector's memory. No reply is missing.
        self.receiver.deliver(replies.into_iter().map_while(|reply| reply).collect());
    }
}

impl<R: Receiver> UnsentEntries for RunningBatch<R> {
    fn submit_key(&self, key: &StoreKey) {
        let mut unsent = lock(&self.unsent);
        let index = unsent.index.take().unwrap_or_else(|| unsent.sorted_keys());
        let (hash, deadline) = (key.seed(), self.terms.until.deadline());
        let first = index.partition_point(|entry| *entry < (hash, unsent.next));
        for (_, at) in index[first..].iter().take_while(|(other, _)| *other == hash) {
            // An earlier call has submitted all of them.
            if unsent.operations[*at].is_none() {
                break;
            }
            unsent.forced += 1;
            self.terms.handle.shared.unsent.forced.fetch_add(1, Ordering::Relaxed);
            self.submit(&mut unsent, *at..*at + 1, deadline);
        }
        unsent.index = Some(index);
        drop(unsent);
        self.finish();
    }
}

impl<R: Receiver> Completer for RunningBatch<R> {
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        let mut results = lock(&self.results);
        if let Some(replies) = &mut results.replies {
            replies[token as usize] = Some(result);
        }
        results.missing -= 1;
        results.in_flight -= 1;
    }

    fn flush(&self) {
        let Results { missing, in_flight, .. } = *lock(&self.results);
        if missing == 0 || missing > in_flight && in_flight <= REFILL && self.receiver.is_wanted() {
            self.advance();
        }
    }

    fn is_wanted(&self, _token: u64) -> bool {
        self.receiver.is_wanted()
    }

    fn order(&self) -> Order {
        self.terms.order.clone()
    }
}

impl<R> Drop for RunningBatch<R> {
    fn drop(&mut self) {
        let batches = &self.terms.handle.shared.unsent;
        batches.remove(self.number);
        batches.forced.fetch_sub(lock(&self.unsent).forced, Ordering::Relaxed);
    }
}

impl Unsent {
    fn sorted_keys(&self) -> Vec<(u64, usize)> {
        let entry = |at: usize| Some((self.operations[at].as_ref()?.as_ref().ok()?.address.store_key.seed(), at));
        let mut keys: Vec<_> = (self.next..self.operations.len()).filter_map(entry).collect();
        keys.sort_unstable();
        keys
    }
}

fn never_sent() -> Error {
    Error::timeout("the call timed out before the operation could be sent; nothing was sent")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
