//! Translates a language binding's call (a [`Request`]) into client operations. A single operation is submitted directly,
//! with the binding's result sink as its completion callback, so it needs no allocation or task.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    crdt,
    group::score::score_of,
    operation::{Action, Operation, Reply},
};
use futures_util::TryFutureExt;

use super::{
    Answer, CallOptions, DeleteEntry, GroupCall, Lease, LockCall, Pinged, PutEntry, Request, Sink, Ticket, batch,
    groups, tasks, transactions,
};
use crate::{
    Bucket, Client, Completer, Error, Get, List, Lookup, Stored, deadline, expiry,
    handle::Handle,
    request::{self, Defaults},
    trace::Trace,
    types::{self, Kind},
    update::{Step, Update},
};

impl Bucket {
    /// Submits a call on behalf of a language binding. See [`bridge`](crate::bridge).
    ///
    /// `sink` receives the answer once, tagged with `token`. If this method returns an error, nothing was sent and
    /// `sink` receives nothing. Updates and scans use the options they were started with.
    pub fn call<S: Sink + 'static>(
        &self,
        request: Request,
        options: &CallOptions,
        token: u64,
        sink: &Arc<S>,
    ) -> Result<Ticket, Error> {
        let defaults = self.defaults().with(options);
        let deadline = deadline::after(defaults.timeout);
        let call = CallBuilder { bucket: self, defaults, deadline, token, sink, update: None };
        match request {
            Request::Get { key, without_values } => call.one(call.operation(key, Action::Get { without_values })),
            Request::Exists { key } => call.exists(key, Action::Get { without_values: true }),
            Request::Put(entry) => call.one(call.put(entry)?),
            Request::CompareAndSet(entry, expected) => {
                tasks::begin_ordered(&call.of_several(Duration::ZERO), |bucket| {
                    let bucket = defaults.for_strong(bucket).without_client_level();
                    bucket.put_if_equal(entry, expected).map_ok(Answer::Stored)
                })
            }
            Request::Delete(entry) => call.one(call.delete(entry)?),
            Request::GetMany { keys } => {
                let get = |key| Ok(call.operation(key, Action::Get { without_values: false }));
                batch::begin(&call, keys.into_iter().map(get), false, |replies| {
                    Answer::Reads(replies.map(|reply| reply.and_then(Lookup::from_reply)).collect())
                })
            }
            Request::PutMany { entries } => {
                batch::begin(&call, entries.into_iter().map(|entry| call.put(entry)), true, writes)
            }
            Request::DeleteMany { entries } => {
                batch::begin(&call, entries.into_iter().map(|entry| call.delete(entry)), true, writes)
            }
            Request::UpdateRead(update) if !update.has_turn() => {
                let call = call.step_of(&update);
                tasks::begin(&call, |_| async move { update.read_in_turn().await.map(Answer::Values) })
            }
            Request::UpdateRead(update) => {
                let (operation, call) = (update.read(), call.step_of(&update));
                call.translated(operation, move |reply| {
                    update.values(reply.and_then(Lookup::from_reply)).map(Answer::Values)
                })
            }
            Request::UpdateWrite(update, merged) => {
                let call = call.step_of(&update);
                match update.merged(merged)? {
                    Step::Done(ended) => tasks::begin(&call, |_| async move { Ok(Answer::Updated(ended)) }),
                    Step::Wait(result) => tasks::begin(&call, move |_| async move {
                        update.written_by_next(result).await.map(Answer::Updated)
                    }),
                    Step::Write(operation) => call.translated(operation, move |reply| {
                        update.finish_round(reply.and_then(Stored::from_reply)).map(Answer::Updated)
                    }),
                }
            }
            Request::ScanPage(pages) => {
                let call = call.until(deadline::after(pages.timeout()));
                let deadline = call.deadline;
                tasks::begin(&call, move |bucket| async move {
                    // Wait for the connection here, because a scan would wait for only a fraction of the page's
                    // timeout.
                    if !pages.is_watch() {
                        bucket.handle().shared.ready(deadline).await?;
                    }
                    pages.next().await.map(Answer::Page)
                })
            }
            Request::Explain { key } => tasks::begin(&call, move |bucket| async move {
                bucket
                    .timeout(defaults.timeout)
                    .explain(key)
                    .await
                    .map(|explanation| Answer::Explanation(Box::new(explanation)))
            }),
            Request::Stats => tasks::begin(&call, move |bucket| async move {
                Client::of(&bucket.timeout(defaults.timeout)).stats().await.map(|stats| Answer::Stats(Box::new(stats)))
            }),
            Request::Ping => tasks::begin(&call, move |bucket| ping(bucket, defaults)),
            Request::Close => Ok(tasks::close(&call)),
            Request::Lock(lock, LockCall::Release) if lock.is_released() => {
                // This needs no I/O thread, so it also succeeds after the client was closed.
                sink.expect(token, call.deadline, false);
                sink.deliver(token, Ok(Answer::Values(Vec::new())));
                sink.flush();
                Ok(self.handle().shared.next_id().into())
            }
            Request::Lock(lock, step) => {
                // The lock has deadlines of its own.
                let answer = step.start(lock);
                tasks::begin(&call.of_several(Duration::MAX), move |_| answer)
            }
            Request::List(options) => {
                let list = List::with(self, defaults, options);
                tasks::begin(&call.of_several(Duration::ZERO), |_| async move { list.stored().await.map(Answer::List) })
            }
            Request::SetScore(member, score, ttl) => {
                let entry = groups::ranking(self)?.entry(&member, score)?;
                call.one(call.put(PutEntry { ttl, ..entry })?)
            }
            Request::SetBestScore(member, score, ttl) => {
                let group = self.clone().consistency(options.consistency).timeout(defaults.timeout);
                let ranking = groups::ranking(&ttl.into_iter().fold(group, Self::ttl))?;
                let answer = |best| Answer::Values(vec![groups::decimal(best)]);
                tasks::begin_ordered(&call.of_several(Duration::ZERO), |_| {
                    ranking.start_set_best(&member, score).map_ok(answer)
                })
            }
            Request::RemoveMember(member) => {
                crate::ranking::check_rule(self)?;
                call.one(call.delete(DeleteEntry { key: member.into(), context: None })?)
            }
            // A task would start too late to preserve this call's order among the calls on the member.
            Request::Group(GroupCall::Score(member)) if self.group_name().is_some() => {
                call.translated(call.operation(member.into(), Action::Get { without_values: false }), |reply| {
                    let score = score_of(Lookup::from_reply(reply?)?.siblings()).map_err(Error::from_failure)?;
                    Ok(Answer::Values(score.into_iter().map(groups::decimal).collect()))
                })
            }
            Request::Group(work) => {
                let consistency = options.consistency;
                tasks::begin(&call.of_several(Duration::MAX), move |bucket| {
                    work.run(bucket.consistency(consistency).timeout(defaults.timeout))
                })
            }
            Request::Index(work) => {
                // A count takes any number of requests, each with its own deadline.
                let bucket = self.clone().consistency(options.consistency).timeout(defaults.timeout);
                tasks::begin(&call.of_several(Duration::MAX), move |_| work.run(bucket))
            }
            Request::Ready => tasks::begin(&call.of_several(Duration::ZERO), move |bucket| async move {
                bucket.handle().shared.ready(deadline).await.map(|()| Answer::Values(Vec::new()))
            }),
            Request::Adapter(work) => tasks::begin(&call.of_several(Duration::MAX), move |bucket| work.run(bucket)),
            Request::Bucket(work) => {
                if matches!(work, super::BucketCall::Ensure(..)) {
                    crate::buckets::Wanted::check_level(defaults.consistency)?;
                }
                let limit = options.timeout;
                tasks::begin(&call.of_several(Duration::MAX), move |bucket| work.run(bucket, limit))
            }
            Request::Increment { key, by, bounds: (low, high), ttl_if_new, bucket_ttl, magnitude_max } => {
                let bounds = crate::single_value::bounds(low.unwrap_or(i64::MIN)..=high.unwrap_or(i64::MAX))?;
                tasks::begin_ordered(&call.of_several(Duration::ZERO), |bucket| {
                    let bucket =
                        bucket_ttl.into_iter().fold(defaults.for_strong(bucket).without_client_level(), Self::ttl);
                    let total = bucket.add(key, by, bounds, ttl_if_new, magnitude_max);
                    total.map_ok(|total| Answer::Values(vec![total.to_string().into()]))
                })
            }
            Request::Idempotent(key, inner) => {
                let bucket = self.clone().with_idempotency_key(Some(request::idempotency_key(&key)?));
                bucket.call(*inner, options, token, sink)
            }
            Request::Commit(actions, idempotency_key) => {
                let (commit, own) = transactions::commit(self, actions, idempotency_key, options.consistency)?;
                let defaults = own.with(options);
                CallBuilder { defaults, ..call }.one(Operation { consistency: defaults.consistency, ..commit })
            }
            Request::Expire(key, ttl) => tasks::begin_ordered(&call.of_several(Duration::ZERO), |bucket| {
                defaults.for_strong(bucket).start_expire(key, ttl).map_ok(Answer::Exists)
            }),
            Request::PutUntil(entry, time) => {
                let mut put = call.put(entry)?;
                request::expire_at(&mut put.action, request::clock_at(time));
                call.one(put)
            }
            Request::Touch(key, ttl) => {
                request::check_ttl(Some(ttl))?;
                call.exists(key, expiry::touch(ttl))
            }
            Request::GetAndRenew(key, ttl) => {
                let call = call.of_several(Duration::ZERO);
                let Operation { address, action, .. } = call.operation(key, Action::Get { without_values: false });
                let get = Get(request::Request::new(Arc::clone(self.handle()), defaults, address, action));
                tasks::begin_ordered(&call, |_| get.start_renewing(ttl).map_ok(Answer::Read))
            }
            Request::Edit { key, kind, edits, ttl } => {
                call.one(call.operation(key, types::action(kind, edits, ttl.or(defaults.ttl))?))
            }
            Request::View(key, kind) => call.view(key, kind, |value| Ok(types::flatten(value))),
            Request::Top(key, count) => call.view(key, Kind::Map, move |value| {
                let top = types::top(value, count)?.into_iter();
                Ok(top.flat_map(|(name, number)| [name.into(), number.to_string().into()]).collect())
            }),
        }
    }

    /// Returns a lease if the caller should drive `request` itself. Call this before [`Bucket::call`].
    pub fn lease_for(&self, request: &Request) -> Option<Lease> {
        let is_read = matches!(request, Request::Get { .. } | Request::Exists { .. } | Request::View(..));
        is_read.then(|| self.handle().shared.lease())?
    }

    /// Starts an update on behalf of a language binding.
    ///
    /// Send [`Request::UpdateRead`], merge the values, and send [`Request::UpdateWrite`] with the result. Repeat while the
    /// answer is `None`. The timeout covers all rounds, including merging. Finally, call [`Update::end`], even if the
    /// merge failed.
    pub fn begin_update(&self, key: Bytes, options: &CallOptions) -> Arc<Update> {
        Arc::new(Update::new(self.clone(), key, self.defaults().with(options)))
    }
}

impl Client {
    /// Returns the bucket that the client's own methods use.
    pub fn default_bucket(&self) -> &Bucket {
        self
    }

    /// Whether the client's default level is `each_quorum`, which a handle at `quorum` would turn off.
    #[doc(hidden)]
    pub fn defaults_to_each_quorum(&self) -> bool {
        self.shared().config.level.is_each_quorum()
    }

    /// Cancels a pending call made with [`Bucket::call`]. Its sink receives no answer, unless delivery is already in
    /// progress. A write that was already sent may still be applied.
    pub fn withdraw(&self, ticket: Ticket) {
        let shared = self.shared();
        if !shared.calls.withdraw(ticket.call) {
            shared.cancel(dynamo::ident::OpId { client: ticket.client, sequence: ticket.call });
        }
    }
}

impl Defaults {
    /// Applies the options that are relevant in a strong bucket to a handle.
    fn for_strong(self, bucket: Bucket) -> Bucket {
        let bucket = bucket.timeout(self.timeout);
        if self.consistency.is_each_quorum() { bucket.each_quorum() } else { bucket }
    }

    /// These defaults, overridden by the options of one call.
    fn with(mut self, options: &CallOptions) -> Self {
        self.consistency.override_with(options.consistency);
        if options.consistency.n > 0 {
            self.consistency.n = options.consistency.n;
        }
        self.timeout = options.timeout.unwrap_or(self.timeout);
        self
    }
}

/// A call under construction: its bucket, options, deadline and sink.
pub(super) struct CallBuilder<'a, S: Sink> {
    pub(super) bucket: &'a Bucket,
    pub(super) defaults: Defaults,
    pub(super) deadline: Instant,
    pub(super) token: u64,
    pub(super) sink: &'a Arc<S>,
    /// For a step of an update, the update's handle, which may belong to a different session.
    pub(super) update: Option<Arc<Handle>>,
}

/// A completer that converts a reply into an answer other than [`Answer::Read`] and [`Answer::Stored`].
struct Translated<S, F> {
    sink: Arc<S>,
    translate: F,
}

impl<S: Sink + 'static> CallBuilder<'_, S> {
    fn until(self, deadline: Instant) -> Self {
        Self { deadline, ..self }
    }

    /// Extends the deadline for a call of several operations. They have their own deadlines and more informative
    /// errors, so they should time out first.
    fn of_several(self, wait: Duration) -> Self {
        let timeouts = self.defaults.timeout.saturating_mul(4);
        self.until(deadline::after(wait.saturating_add(timeouts)))
    }

    /// Makes this call a step of an update, with that update's deadline and trace.
    fn step_of(self, update: &Update) -> Self {
        let defaults = Defaults { trace: update.trace(), ..self.defaults };
        Self { defaults, update: Some(Arc::clone(update.handle())), ..self.until(update.deadline()) }
    }

    fn operation(&self, key: Bytes, action: Action) -> Operation {
        Operation { consistency: self.defaults.consistency, ..self.bucket.operation(key, action) }
    }

    fn put(&self, entry: PutEntry) -> Result<Operation, Error> {
        Ok(Operation { consistency: self.defaults.consistency, ..self.bucket.put_operation(entry)? })
    }

    fn delete(&self, entry: DeleteEntry) -> Result<Operation, Error> {
        Ok(Operation { consistency: self.defaults.consistency, ..self.bucket.delete_operation(entry)? })
    }

    fn one(&self, operation: Operation) -> Result<Ticket, Error> {
        self.submit(operation, Arc::clone(self.sink) as Arc<dyn Completer>)
    }

    fn exists(&self, key: Bytes, action: Action) -> Result<Ticket, Error> {
        self.translated(self.operation(key, action), |reply| request::is_found(reply?).map(Answer::Exists))
    }

    /// Reads a counter, set or map.
    fn view<F>(&self, key: Bytes, kind: Kind, convert: F) -> Result<Ticket, Error>
    where
        F: Fn(crdt::Value) -> Result<Vec<Bytes>, Error> + Send + Sync + 'static,
    {
        self.translated(self.operation(key, Action::Get { without_values: false }), move |reply| {
            types::read(Lookup::from_reply(reply?)?.siblings(), kind).and_then(&convert).map(Answer::Values)
        })
    }

    fn translated<F>(&self, operation: Operation, translate: F) -> Result<Ticket, Error>
    where
        F: Fn(Result<Reply, Error>) -> Result<Answer, Error> + Send + Sync + 'static,
    {
        self.submit(operation, Arc::new(Translated { sink: Arc::clone(self.sink), translate }))
    }

    fn submit(&self, operation: Operation, completer: Arc<dyn Completer>) -> Result<Ticket, Error> {
        let writes = operation.action.is_write();
        self.sink.expect(self.token, self.deadline, writes);
        let handle = self.update.as_ref().unwrap_or(self.bucket.handle());
        let trace = self.defaults.trace.map(Trace::from);
        handle.submit(operation, self.deadline, trace, self.token, completer).map(Ticket::from)
    }
}

impl Answer {
    /// Converts the reply to a single operation into an answer.
    pub(super) fn from_reply(reply: Reply) -> Result<Self, Error> {
        match reply.outcome {
            dynamo::operation::Outcome::Stored { .. } => Stored::from_reply(reply).map(Self::Stored),
            _ => Lookup::from_reply(reply).map(Self::Read),
        }
    }
}

impl<S, F> Completer for Translated<S, F>
where
    S: Sink,
    F: Fn(Result<Reply, Error>) -> Result<Answer, Error> + Send + Sync,
{
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        self.sink.deliver(token, (self.translate)(result));
    }

    fn flush(&self) {
        self.sink.flush();
    }

    fn is_wanted(&self, token: u64) -> bool {
        self.sink.is_wanted(token)
    }
}

fn writes(replies: batch::Replies) -> Answer {
    Answer::Writes(replies.map(|reply| reply.and_then(Stored::from_reply)).collect())
}

/// Pings every node. A fifth of the timeout is reserved, so that unresponsive nodes are reported before the call itself
/// times out.
async fn ping(bucket: Bucket, defaults: Defaults) -> Result<Answer, Error> {
    let until = deadline::after(defaults.timeout - defaults.timeout / 5);
    let shared = &bucket.handle().shared;
    shared.ready(until).await?;
    let left = move || until.saturating_duration_since(Instant::now());
    let layout = shared.layout();
    let ping = |(at, member): (u16, &dynamo::layout::Member)| {
        let (id, name) = (member.id, member.name.clone());
        async move {
            let asked = shared.on_thread(0, move |driver| driver.ping(id, left())).await;
            Pinged { node: dynamo::layout::NodeIndex(at), name, took: asked.and_then(|took| took) }
        }
    };
    Ok(Answer::Pings(futures_util::future::join_all((0..).zip(&layout.members).map(ping)).await))
}
