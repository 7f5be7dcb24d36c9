//! Runs a language binding's calls that are not single key operations (`explain`, statistics, pings, scan pages) as
//! async tasks on one of the client's I/O threads.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use tokio::{task::spawn_local, time::timeout_at};

use super::{Answer, Sink, Ticket, call::Call, dispatch::CallBuilder};
use crate::{Bucket, Error, deadline, driver::TaskGuard};

/// Begins a call whose answer is the result of a future, or a timeout at the call's deadline.
pub(super) fn begin<S, F>(
    asking: &CallBuilder<'_, S>,
    work: impl FnOnce(Bucket) -> F + Send + 'static,
) -> Result<Ticket, Error>
where
    S: Sink + 'static,
    F: Future<Output = Result<Answer, Error>> + 'static,
{
    let call = Call::begin(&asking.bucket.handle().shared, asking.token, asking.sink)?;
    Ok(spawn(asking, call, work))
}

/// Like `begin`, for a call on one key. `start` runs immediately and must submit the call's first operation, which
/// fixes the call's position among the other calls on that key.
pub(super) fn begin_ordered<S, F>(asking: &CallBuilder<'_, S>, start: impl FnOnce(Bucket) -> F) -> Result<Ticket, Error>
where
    S: Sink + 'static,
    F: Future<Output = Result<Answer, Error>> + Send + 'static,
{
    let shared = &asking.bucket.handle().shared;
    let (guard, call) = (TaskGuard::new(shared), Call::begin(shared, asking.token, asking.sink)?);
    let answer = start(asking.bucket.clone()).inspect(move |_| drop(guard));
    Ok(spawn(asking, call, move |_| answer))
}

fn spawn<S, F>(asking: &CallBuilder<'_, S>, call: Call<S>, work: impl FnOnce(Bucket) -> F + Send + 'static) -> Ticket
where
    S: Sink + 'static,
    F: Future<Output = Result<Answer, Error>> + 'static,
{
    let shared = &asking.bucket.handle().shared;
    asking.sink.expect(asking.token, asking.deadline, false);
    let (ticket, bucket, deadline) = (call.ticket(), asking.bucket.clone(), asking.deadline);
    // If the thread accepts no more jobs, or exits before this job finishes, dropping `call` delivers the error.
    shared.queues[0].push_job(Box::new(move |_| {
        spawn_local(async move {
            let open = Arc::clone(call.open());
            let result = tokio::select! {
                biased;
                () = open.withdrawn() => return,
                result = timeout_at(deadline.into(), work(bucket)) => result,
            };
            call.deliver(
                result.unwrap_or_else(|_| Err(Error::timeout("the call timed out before its response was complete"))),
            );
        });
    }));
    ticket
}

/// Closes the client. This always completes, because every accepted operation completes by its deadline.
pub(super) fn close<S: Sink + 'static>(asking: &CallBuilder<'_, S>) -> Ticket {
    let shared = &asking.bucket.handle().shared;
    let (token, sink) = (asking.token, Arc::clone(asking.sink));
    let ticket = shared.next_id().into();
    // Use the maximum deadline, because the deadlines of the operations in flight are not known here.
    asking.sink.expect(token, deadline::after(Duration::MAX), false);
    shared.when_ended(move || {
        if sink.is_wanted(token) {
            sink.deliver(token, Ok(Answer::Closed));
            sink.flush();
        }
    });
    asking.bucket.close_client();
    ticket
}
