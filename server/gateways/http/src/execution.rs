//! Executes the reads and writes of HTTP requests. They normally go directly to this node's coordinator.
//!
//! An embedded cluster client takes over if this node can't serve them (it is drained, overloaded or lacks a quorum)
//! and nothing can have been applied yet. The client also executes requests with a session token and the repeated keys
//! of a batch, because it implements the rules for those.

use std::{
    collections::HashMap,
    pin::pin,
    time::{Duration, Instant, SystemTime},
};

use axum::http::{HeaderMap, request::Parts};
use bytes::Bytes;
use dynamo::{
    access::Role,
    crdt::{
        self,
        update::{Change, Update},
    },
    hlc,
    ident::{OpId, StoreKey},
    operation::{Action, Address, Basis, Consistency, Operation, Outcome, Reply, TTL_IS_CLOCK_FROM},
    reserved,
    token::{ABSENT, is_sealed},
};
use futures_util::future::{join, join_all};

use super::{deadline::Deadline, parameters::Parameters, problem::Problem, router::Connection};
use admin::{
    client::{Bucket, Context, Edit, Error, HTTP_TIMEOUT, Kind, Lookup, Stored},
    fields::ttl_ms,
    transaction::Actions,
};
use server::LocalCall;

/// State shared by the operations of one HTTP request.
pub(super) struct Execution<'a> {
    pub(super) connection: &'a Connection,
    pub(super) headers: &'a HeaderMap,
    pub(super) token: &'a str,
    pub(super) parameters: &'a Parameters,
    /// The write deadline; `None` for a read-only request.
    pub(super) deadline: Option<&'a Deadline>,
}

pub(super) enum Executed {
    Read(Lookup),
    Written(Stored),
}

/// Runs the operations of a request that writes, unless it is late. Its body must have been read.
pub(super) async fn in_time<T>(
    connection: &Connection,
    head: &Parts,
    token: &str,
    parameters: &Parameters,
    work: impl AsyncFnOnce(&Execution<'_>) -> Result<T, Problem>,
) -> Result<T, Problem> {
    let deadline = Deadline::of(connection, head, parameters.timeout).await?;
    let execution = Execution { connection, headers: &head.headers, token, parameters, deadline: Some(&deadline) };
    deadline.run(connection, pin!(work(&execution))).await
}

impl Execution<'_> {
    pub(super) fn operation(&self, address: Address, action: Action) -> Operation {
        Operation { address, consistency: self.parameters.consistency, action }
    }

    pub(super) async fn read(&self, operation: Operation) -> Result<Lookup, Problem> {
        match self.one(operation).await? {
            Executed::Read(found) => Ok(found),
            Executed::Written(_) => Err(mismatch()),
        }
    }

    pub(super) async fn write(&self, operation: Operation) -> Result<Stored, Problem> {
        match self.one(operation).await? {
            Executed::Written(stored) => Ok(stored),
            Executed::Read(_) => Err(mismatch()),
        }
    }

    /// Extends a key's life, and returns whether it has a value.
    pub(super) async fn touch(&self, address: &Address, ttl: Duration) -> Result<bool, Problem> {
        let action = Action::touch(ttl_ms(Some(ttl)));
        let is_each_quorum = self.parameters.consistency.is_each_quorum();
        let consistency = if is_each_quorum { Consistency::EACH_QUORUM } else { Consistency::default() };
        let operation = Operation { address: address.clone(), consistency, action };
        let call = self.call();
        let reply = self.connection.caller.execute(call, &[operation]).await.pop().ok_or_else(mismatch)?;
        if let Outcome::Failed(failure) = &reply.outcome
            && failure.retryable
            && !call.time_left().is_zero()
        {
            let touch = async |bucket: Bucket| bucket.touch(address.key.clone(), ttl).await;
            let result = self.with_client(address, Role::Write, call, touch).await;
            return result.map_err(|problem| if failure.maybe_applied { problem.unknown() } else { problem });
        }
        Ok(matches!(Lookup::from_reply(reply)?, Lookup::Found(_)))
    }

    /// Sets or removes a key's TTL, and returns whether it has a value.
    pub(super) async fn expire(&self, address: &Address) -> Result<bool, Problem> {
        let expire = async |bucket: Bucket| bucket.expire(address.key.clone(), self.parameters.ttl).await;
        self.with_client(address, Role::Write, self.call(), expire).await
    }

    /// Adds to a number in a strong bucket. A client does that, because it also knows how to in a cluster that is not upgraded yet.
    pub(super) async fn increment(&self, address: &Address, by: i64) -> Result<i64, Problem> {
        let Parameters { minimum, maximum, ttl, .. } = *self.parameters;
        let range = minimum.unwrap_or(i64::MIN)..=maximum.unwrap_or(i64::MAX);
        let add = async move |bucket: Bucket| bucket.increment_within(address.key.clone(), by, range, ttl).await;
        self.with_client(address, Role::Write, self.call(), add).await
    }

    /// Commits a transaction through a client, which retries it and fails over.
    pub(super) async fn commit(&self, actions: &Actions, idempotency_key: Option<&[u8]>) -> Result<(), Problem> {
        let (Connection { gateway, origin, caller, .. }, call) = (self.connection, self.call());
        // Checked here as well, where the audit log gets the caller's own address.
        for part in actions.parts() {
            caller.check(call.token, role_for(&part.as_operation()), part.address.name().bucket)?;
        }
        caller.count_request(call.token)?;
        let session = gateway.session(origin, self.headers).await?;
        let mut transaction = actions.transaction(&session, call.traceparent)?.timeout(time_left(call)?);
        if let Some(key) = idempotency_key {
            transaction = transaction.idempotency_key(Bytes::copy_from_slice(key));
        }
        if self.parameters.consistency.is_each_quorum() {
            transaction = transaction.each_quorum();
        }
        transaction.commit().await.map_err(|error| match actions.failed(&error) {
            Some(failed) => Problem::of(&error).with_fields(failed.as_json()),
            None => Problem::of(&error),
        })
    }

    /// Executes operations concurrently, but those on the same key in order, and returns their results in the same order.
    /// They belong to no session.
    pub(super) async fn many(&self, operations: &[Operation]) -> Vec<Result<Executed, Problem>> {
        let mut uses = HashMap::<StoreKey, (usize, bool)>::new();
        for operation in operations {
            let (count, is_written) = uses.entry(operation.address.store_key).or_default();
            (*count, *is_written) = (*count + 1, *is_written || operation.action.is_write());
        }
        let needs_order = |operation: &Operation| matches!(uses[&operation.address.store_key], (2.., true));
        if !operations.iter().any(needs_order) {
            return self.unordered(operations).await;
        }
        let (ordered, others): (Vec<_>, Vec<_>) = operations.iter().cloned().partition(needs_order);
        let (ordered, others) = join(self.ordered(&ordered), self.unordered(&others)).await;
        let (mut ordered, mut others) = (ordered.into_iter(), others.into_iter());
        operations.iter().filter_map(|it| if needs_order(it) { ordered.next() } else { others.next() }).collect()
    }

    /// The client keeps the order in which its requests are first polled, so nothing may be awaited before that.
    async fn ordered(&self, operations: &[Operation]) -> Vec<Result<Executed, Problem>> {
        let Connection { gateway, origin, caller, .. } = self.connection;
        let session = gateway.session(origin, self.headers).await;
        let execute = async |operation: &Operation| {
            caller.check(self.token.as_bytes(), role_for(operation), operation.address.name().bucket)?;
            caller.count_request(self.token.as_bytes())?;
            let name = String::from_utf8_lossy(&operation.address.bucket);
            let bucket = self.with_parameters(session.as_ref().map_err(Problem::clone)?.whole_bucket(&name));
            Ok(send(&bucket.timeout(time_left(self.call())?), operation).await?)
        };
        join_all(operations.iter().map(execute)).await
    }

    async fn unordered(&self, operations: &[Operation]) -> Vec<Result<Executed, Problem>> {
        if operations.is_empty() {
            return Vec::new();
        }
        let replies = self.connection.caller.execute(self.call(), operations).await;
        // Failover has a timeout of its own: one write in doubt may have used up the first.
        let call = self.call();
        join_all(operations.iter().zip(replies).map(|(operation, reply)| self.settle(operation, reply, call))).await
    }

    async fn one(&self, operation: Operation) -> Result<Executed, Problem> {
        if self.parameters.user.is_some() {
            return Box::pin(self.through_client(&operation, self.call())).await;
        }
        let call = self.call();
        let mut replies = self.connection.caller.execute(call, std::slice::from_ref(&operation)).await;
        self.settle(&operation, replies.pop().ok_or_else(mismatch)?, call).await
    }

    /// The terms of a step that starts now.
    fn call(&self) -> LocalCall<'_> {
        let Parameters { timeout, traceparent, .. } = self.parameters;
        let deadline = match self.deadline {
            Some(deadline) => deadline.step_end(self.connection),
            None => Instant::now() + timeout.unwrap_or(HTTP_TIMEOUT),
        };
        LocalCall { token: self.token.as_bytes(), deadline, traceparent: traceparent.as_deref() }
    }

    /// Converts this node's reply, or fails over to other nodes in the time that is left.
    async fn settle(&self, operation: &Operation, reply: Reply, call: LocalCall<'_>) -> Result<Executed, Problem> {
        let is_read = matches!(operation.action, Action::Get { .. });
        // The client gives a write a new id, so a write in doubt could be applied twice, and so could an update with
        // an id of its caller, unless the client passes its idempotency key on.
        let has_id =
            operation.action.op_id().is_some_and(|id| !id.is_none()) && self.parameters.idempotency_key.is_none();
        if matches!(&reply.outcome, Outcome::Failed(failure) if failure.retryable && (is_read || !failure.maybe_applied))
            && !has_id
            && !call.time_left().is_zero()
        {
            return Box::pin(self.through_client(operation, call)).await;
        }
        if is_read {
            return Ok(Executed::Read(Lookup::from_reply(reply)?));
        }
        match reply.outcome {
            Outcome::Stored { context, siblings, clock } => {
                let context = context.filter(is_sealed).map(Context::from_bytes).transpose().map_err(|_| mismatch())?;
                Ok(Executed::Written(Stored { context, siblings, clock, receipt: reply.receipt }))
            }
            Outcome::Failed(failure) => Err(failure.into()),
            Outcome::Found { .. } | Outcome::NotFound { .. } => Err(mismatch()),
        }
    }

    async fn through_client(&self, operation: &Operation, call: LocalCall<'_>) -> Result<Executed, Problem> {
        let role = role_for(operation);
        self.with_client(&operation.address, role, call, async |bucket| send(&bucket, operation).await).await
    }

    async fn with_client<T>(
        &self,
        address: &Address,
        role: Role,
        call: LocalCall<'_>,
        work: impl AsyncFnOnce(Bucket) -> Result<T, Error>,
    ) -> Result<T, Problem> {
        let Connection { gateway, origin, caller, .. } = self.connection;
        let name = String::from_utf8_lossy(&address.bucket);
        // Checked here as well, where the audit log gets the caller's own address.
        caller.check(self.token.as_bytes(), role, address.name().bucket)?;
        caller.count_request(self.token.as_bytes())?;
        let session = gateway.session(origin, self.headers).await?;
        let bucket = self.with_parameters(session.whole_bucket(&name)).unordered();
        Ok(work(bucket.timeout(time_left(call)?)).await?)
    }

    fn with_parameters(&self, bucket: Bucket) -> Bucket {
        let Parameters { consistency, traceparent, user, idempotency_key, .. } = self.parameters;
        let bucket = bucket.with_idempotency_key(*idempotency_key);
        let bucket =
            traceparent.iter().fold(bucket.consistency(*consistency), |bucket, trace| bucket.traceparent(trace));
        user.iter().fold(bucket, |bucket, user| bucket.session(user))
    }
}

fn time_left(call: LocalCall<'_>) -> Result<Duration, Problem> {
    match call.time_left() {
        Duration::ZERO => Err(Problem::new("timeout", "the request timed out; nothing was done").retryable()),
        left => Ok(left),
    }
}

fn role_for(operation: &Operation) -> Role {
    if operation.action.is_write() { Role::Write } else { Role::Read }
}

/// A put that replaces what its context names: nothing if that is empty, and what the coordinator has if there is none.
pub(super) fn put(value: Bytes, context: Option<&Context>, ttl_ms: u64) -> Result<Action, Problem> {
    Ok(Action::put(value, basis(context)?, ttl_ms))
}

pub(super) fn delete(context: Option<&Context>) -> Result<Action, Problem> {
    if context.is_some_and(|context| context.is_empty() || context.as_bytes() == ABSENT) {
        return Err(Problem::invalid("a delete with this context would delete nothing; nothing was sent"));
    }
    Ok(Action::Delete { basis: basis(context)?, op_id: OpId::NONE, seen_clock: 0 })
}

fn basis(context: Option<&Context>) -> Result<Basis, Problem> {
    match context.map(Context::as_bytes) {
        None => Ok(Basis::Local),
        Some([]) => Ok(Basis::Beside),
        Some(context) => {
            reserved::check_context(context)?;
            Ok(Basis::Context(Bytes::copy_from_slice(context)))
        }
    }
}

pub(super) fn value_bytes(found: &Lookup) -> usize {
    found.siblings().iter().map(|sibling| sibling.value.len()).sum()
}

async fn send(bucket: &Bucket, operation: &Operation) -> Result<Executed, Error> {
    let (key, n) = (operation.address.key.clone(), operation.consistency.n);
    let context = |basis: &Basis| match basis {
        Basis::Local => Ok(None),
        Basis::Beside => Ok(Some(Context::EMPTY)),
        Basis::Context(context) => Context::from_bytes(context.clone()).map(Some),
    };
    match &operation.action {
        Action::Get { without_values } => {
            let get = bucket.get(key).n(n);
            let get = if *without_values { get.without_values() } else { get };
            get.lookup().await.map(Executed::Read)
        }
        Action::Update { changes, ttl_ms, .. } => {
            let (kind, edits) = edits(Update::decode(changes).expect("this node has encoded the update"));
            let update = bucket.edit(key, kind, edits).n(n);
            let update = if *ttl_ms > 0 { update.ttl(Duration::from_millis(*ttl_ms)) } else { update };
            update.await.map(Executed::Written)
        }
        Action::Put { value, ttl_ms, .. } | Action::PutIfAbsent { value, ttl_ms, .. } => {
            let context =
                if let Action::Put { basis, .. } = &operation.action { context(basis)? } else { Some(Context::ABSENT) };
            let put =
                context.into_iter().fold(bucket.put(key, value.clone()).n(n), |put, context| put.context(context));
            let put = match *ttl_ms {
                0 => put,
                clock @ TTL_IS_CLOCK_FROM.. => {
                    put.expires_at(SystemTime::UNIX_EPOCH + Duration::from_millis(hlc::wall_ms_of(clock)))
                }
                ttl_ms => put.ttl(Duration::from_millis(ttl_ms)),
            };
            put.await.map(Executed::Written)
        }
        Action::Delete { basis, .. } => {
            let delete = bucket.delete(key).n(n);
            let delete = context(basis)?.into_iter().fold(delete, |delete, context| delete.context(context));
            delete.await.map(Executed::Written)
        }
        Action::Increment { .. } | Action::Touch { .. } => unreachable!("`increment` and `touch` call the client"),
        Action::Commit { .. } | Action::Step { .. } => unreachable!("transactions call the client"),
    }
}

/// An update in the client's terms.
fn edits(update: Update) -> (Kind, Vec<Edit>) {
    let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
    let edit = |change| match change {
        Change::Add(member) => Edit::Add(text(member)),
        Change::Put(field, json) => Edit::Put(text(field), text(json)),
        Change::Increment(field, by) => Edit::Increment(text(field), by),
        Change::Remove(name) => Edit::Remove(text(name)),
        Change::Clear => Edit::Clear,
    };
    let kind = match update.kind {
        crdt::Kind::Counter => Kind::Counter,
        crdt::Kind::Set => Kind::Set,
        crdt::Kind::Map => Kind::Map,
    };
    (kind, update.changes.into_iter().map(edit).collect())
}

fn mismatch() -> Problem {
    Problem::new("internal", "the reply does not match the operation; please report this bug").unknown()
}
