//! Collects the results of batch calls whose operations finish one by one, and replies when the last result is in. If
//! the caller disconnects, its operations still finish, and their results are dropped.

use slab::Slab;
use tokio::sync::oneshot;

/// Bits of a ticket for the index of the operation in its call.
const INDEX_BITS: u32 = 10;

const _: () = assert!(1 << INDEX_BITS >= schema::convert::BATCH_OPERATIONS_MAX);

/// Identifies one operation of a waiting call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket(pub(crate) u64);

/// Identifies a waiting call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingCallId(usize);

pub enum Results<R> {
    /// All results are available.
    Now(Vec<R>),
    /// The results are sent when the last operation has finished.
    Later(oneshot::Receiver<Vec<R>>),
}

/// The waiting calls. `C` is a value that is kept with each until its last operation has finished.
#[derive(Debug)]
pub(crate) struct PendingCalls<R, C> {
    waiting: Slab<Batch<R, C>>,
}

#[derive(Debug)]
struct Batch<R, C> {
    results: Vec<Option<R>>,
    missing: usize,
    caller: Option<oneshot::Sender<Vec<R>>>,
    companion: C,
}

impl<R> Results<R> {
    /// `None` if the node has stopped.
    pub(crate) async fn wait(self) -> Option<Vec<R>> {
        match self {
            Self::Now(results) => Some(results),
            Self::Later(results) => results.await.ok(),
        }
    }
}

impl<R, C> PendingCalls<R, C> {
    pub(crate) fn new() -> Self {
        Self { waiting: Slab::new() }
    }

    /// Adds a call with `count` operations, at least one.
    pub(crate) fn begin(&mut self, count: usize, companion: C) -> PendingCallId {
        let results = std::iter::repeat_with(|| None).take(count).collect();
        PendingCallId(self.waiting.insert(Batch { results, missing: count, caller: None, companion }))
    }

    /// Adds a result; each ticket gets exactly one.
    pub(crate) fn put(&mut self, ticket: Ticket, result: R) {
        let (call, index) = ticket.parts();
        let Some(batch) = self.waiting.get_mut(call.0) else {
            debug_assert!(false, "a result came for a call that has all of them");
            return;
        };
        debug_assert!(batch.results[index].is_none());
        batch.results[index] = Some(result);
        batch.missing -= 1;
        if batch.missing == 0
            && let Some(caller) = batch.caller.take()
        {
            // The caller may have disconnected.
            let _ = caller.send(self.take(call));
        }
    }

    /// The results of a call; called once, after its first operations were started.
    pub(crate) fn results(&mut self, call: PendingCallId) -> Results<R> {
        match self.waiting.get_mut(call.0) {
            None => Results::Now(Vec::new()),
            Some(batch) if batch.missing == 0 => Results::Now(self.take(call)),
            Some(batch) => {
                let (sender, receiver) = oneshot::channel();
                batch.caller = Some(sender);
                Results::Later(receiver)
            }
        }
    }

    /// The value that is kept with a waiting call.
    pub(crate) fn companion(&mut self, ticket: Ticket) -> Option<&mut C> {
        self.waiting.get_mut(ticket.parts().0.0).map(|batch| &mut batch.companion)
    }

    fn take(&mut self, call: PendingCallId) -> Vec<R> {
        self.waiting.remove(call.0).results.into_iter().flatten().collect()
    }
}

impl PendingCallId {
    /// The ticket of the operation at `index`.
    pub(crate) fn ticket(self, index: usize) -> Ticket {
        Ticket((self.0 as u64) << INDEX_BITS | index as u64)
    }
}

impl Ticket {
    fn parts(self) -> (PendingCallId, usize) {
        (PendingCallId((self.0 >> INDEX_BITS) as usize), (self.0 & ((1 << INDEX_BITS) - 1)) as usize)
    }

    /// The index of the operation in its call.
    pub(crate) fn index(self) -> usize {
        self.parts().1
    }
}

#[cfg(test)]
mod tests {
    use super::{PendingCalls, Results};

    #[test]
    fn a_call_is_answered_in_order_when_its_last_result_has_come() {
        let mut batches = PendingCalls::new();
        let calls = [batches.begin(2, "a"), batches.begin(1, "b")];
        batches.put(calls[0].ticket(1), 11);
        batches.put(calls[1].ticket(0), 20);
        assert!(matches!(batches.results(calls[1]), Results::Now(results) if results == [20]));
        let Results::Later(mut receiver) = batches.results(calls[0]) else { panic!("one is missing") };
        assert_eq!(batches.companion(calls[0].ticket(0)), Some(&mut "a"));
        batches.put(calls[0].ticket(0), 10);
        assert_eq!(receiver.try_recv(), Ok(vec![10, 11]));
        assert!(batches.waiting.is_empty());
    }

    #[test]
    fn a_caller_that_went_away_leaves_nothing_behind() {
        let mut batches = PendingCalls::new();
        let call = batches.begin(1, ());
        drop(batches.results(call));
        batches.put(call.ticket(0), 1);
        assert!(batches.waiting.is_empty());
    }
}
