//! Executes a batch of operations as one call of a language binding. A bounded number of operations is in flight at a
//! time, and the binding receives all results together when the last one completes.

use std::{
    sync::{Arc, Weak},
    vec,
};

use dynamo::operation::{Operation, Reply};

use super::{Answer, Parts, Sink, Ticket, call::Call, dispatch::CallBuilder};
use crate::{
    Error,
    deadline::Until,
    many::running::{self, Receiver, RunningBatch},
};

/// The replies of a batch in the order of its operations.
pub(super) type Replies = vec::IntoIter<Result<Reply, Error>>;

struct BatchCall<S: Sink> {
    call: Call<S>,
    writes: bool,
    answer: fn(Replies) -> Answer,
}

/// Starts a batch. If an entry of `operations` is already an error, that error becomes its result.
pub(super) fn begin<S: Sink + 'static>(
    asking: &CallBuilder<'_, S>,
    operations: impl Iterator<Item = Result<Operation, Error>>,
    writes: bool,
    answer: fn(Replies) -> Answer,
) -> Result<Ticket, Error> {
    let operations: Vec<_> = operations.collect();
    let handle = asking.bucket.handle();
    let call = Call::begin(&handle.shared, asking.token, asking.sink)?;
    asking.sink.expect(asking.token, asking.deadline, writes);
    let ticket = call.ticket();
    let terms = asking.bucket.batch_terms(Until::At(asking.deadline));
    let batch = RunningBatch::new(terms, operations, BatchCall { call, writes, answer });
    asking.sink.expect_parts(Arc::downgrade(&batch) as Weak<dyn Parts>);
    batch.advance();
    Ok(ticket)
}

impl<S: Sink + 'static> Receiver for BatchCall<S> {
    fn is_wanted(&self) -> bool {
        self.call.is_wanted()
    }

    fn deliver(&self, replies: running::Replies) {
        self.call.deliver(Ok((self.answer)(replies.into_iter())));
    }
}

impl<S: Sink + 'static> Parts for RunningBatch<BatchCall<S>> {
    fn give_up(&self) -> Option<Answer> {
        let replies = self.give_up(self.receiver.writes)?;
        self.receiver.call.leave();
        Some((self.receiver.answer)(replies.into_iter()))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        time::{Duration, Instant},
    };

    use dynamo::operation::Action;

    use super::{Answer, Arc, CallBuilder, Error, Replies, begin};
    use crate::{
        Client, Completer, Lookup,
        bridge::Outbox,
        driver::{Contents, Shared},
        request::Defaults,
    };

    thread_local! {
        /// The batch whose results are about to be delivered.
        static ENDED: Cell<Option<Arc<dyn Completer>>> = const { Cell::new(None) };
    }

    /// While one thread builds the answer, another thread also finds that all operations have completed.
    fn overtaken(replies: Replies) -> Answer {
        ENDED.take().into_iter().for_each(|batch| batch.flush());
        Answer::Reads(replies.map(|reply| reply.and_then(Lookup::from_reply)).collect())
    }

    #[test]
    fn of_two_threads_that_find_a_batch_ended_only_the_one_with_the_results_tells() {
        let config = Client::builder().endpoints("127.0.0.1:1").into_config().unwrap();
        let layout = stage::layout(&["127.0.0.1:1".to_owned()], 1);
        let shared = Arc::new(Shared::new(config, 1, layout));
        let client = Client::new(Arc::clone(&shared));
        let outbox = Outbox::new(|| {});
        let bucket = client.default_bucket();
        let deadline = Instant::now() + Duration::from_secs(60);
        let defaults: Defaults = bucket.defaults();
        let asking = CallBuilder { bucket, defaults, deadline, token: 7, sink: &outbox, update: None };
        let keys = ["a", "b", "c"];
        let get = |key: &str| Ok(bucket.operation(key.to_owned(), Action::Get { without_values: true }));
        begin(&asking, keys.into_iter().map(get), false, overtaken).unwrap();

        // No I/O thread runs: the test completes the operations itself.
        let mut contents = Contents::default();
        shared.queues[0].take(&mut contents);
        assert_eq!(contents.submissions.len(), keys.len());
        for submission in &contents.submissions {
            submission.completer.complete(submission.token, Err(Error::timeout("too late")));
        }
        let batch = Arc::clone(&contents.submissions[0].completer);
        ENDED.set(Some(Arc::clone(&batch)));
        batch.flush();

        let mut ended = Vec::new();
        outbox.drain(&mut ended);
        let [answer] = &ended[..] else { panic!("one answer, not {ended:?}") };
        let Ok(Answer::Reads(reads)) = &answer.result else { panic!("{answer:?}") };
        assert_eq!((answer.token, reads.len()), (7, keys.len()));
        assert!(reads.iter().all(|read| matches!(read, Err(Error::Timeout(_)))));
    }
}
