//! The entry point for callers that use another protocol than RPC, such as HTTP, on connections that the workers serve.
//! Their operations go directly to this node's coordinator, with the caller's identity and address. They pass the same
//! admission control, authorization and metrics as RPC requests.

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use control::ClusterState;
use dynamo::{
    access::{Right, Role},
    command::Command,
    hlc,
    operation::{Action, ErrorCode, Failure, Operation, Outcome, Reply},
    upgrade::Feature,
};
use schema::convert::TraceContext;
use tokio::{
    sync::Notify,
    task::{AbortHandle, spawn_local},
    time::{sleep, timeout_at},
};
use wire::{Certificate, StallLog};

use super::{
    CallOptions, ConnectionQuota, Driver, Intake, StartedOperations, driver::sets_ttl, local_writes::TrackedOperation,
    refusal,
};
use crate::{
    access::{Caller, Origin, audit},
    process::clock::wall_ms,
};

/// The timeout of the first attempts, as in clients: it leaves time to fail over from a frozen node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The initial and maximum backoff before a retry.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// After this many attempts with an unknown outcome, an owner stops forwarding a write to its usual coordinator, which
/// may be cut off from the other nodes.
const FORWARDED_ATTEMPTS_MAX: u32 = 2;

/// After a stall, a write waits this long. If its caller has given up meanwhile, that is enough for the server to notice
/// the cancellation and drop the request, which could otherwise undo the caller's later writes.
const HANG_UP_WAIT: Duration = Duration::from_millis(50);

/// A handle to a worker, for protocols other than RPC.
#[derive(Clone)]
pub struct WorkerHandle(Rc<Driver>);

/// The caller of one connection.
pub struct LocalCaller {
    driver: Rc<Driver>,
    quota: Rc<ConnectionQuota>,
    origin: Origin,
    /// The name of the interface that serves the connection.
    interface: &'static str,
    /// The name that the caller gave in its latest request.
    agent: RefCell<Vec<u8>>,
    known: RefCell<Option<Known>>,
    /// After an `overloaded` error, this caller's attempts fail immediately until this time.
    refused_until: Cell<Option<Instant>>,
    /// Notified when an operator ends the connection.
    end: Rc<Notify>,
}

/// The cached authentication of the last request. The next one usually has the same token.
struct Known {
    token: Vec<u8>,
    /// If the cluster has no users, tokens are ignored.
    was_open: bool,
    intake: Rc<Intake>,
    watch: AbortHandle,
}

/// The parameters of a call other than its operations.
#[derive(Clone, Copy)]
pub struct LocalCall<'a> {
    /// Empty for the user of the connection's certificate, or for an anonymous caller.
    pub token: &'a [u8],
    /// For all attempts together. None starts after it.
    pub deadline: Instant,
    /// The trace that the call belongs to (W3C Trace Context).
    pub traceparent: Option<&'a str>,
}

impl LocalCall<'_> {
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

impl WorkerHandle {
    pub fn new(driver: &Rc<Driver>) -> Self {
        Self(Rc::clone(driver))
    }

    /// Counts a connection that was closed because too many were open.
    pub fn count_refused_connection(&self) {
        self.0.counters.connections_refused.one();
    }

    /// Waits while this node is unsure of the time, after a start or a jump of its clock.
    pub async fn clock_settled(&self) {
        self.0.node.membership.clock.settled().await;
    }

    pub fn stalls(&self) -> &StallLog {
        self.0.node.stalls.log(self.0.number)
    }

    /// The longest wait in a stall of this worker for a request that arrived at this time.
    pub fn longest_stall_since(&self, arrived: Instant) -> Duration {
        self.stalls().longest(arrived, Instant::now())
    }

    /// Since when input may have been waiting for this worker: the start of a stall that has just ended, or else now.
    pub fn backlog_start(&self) -> Instant {
        self.stalls().backlog_start(Instant::now())
    }

    /// The caller of an accepted connection. Its certificate, if any, was issued by a CA that this node trusts.
    pub fn caller(
        &self,
        interface: &'static str,
        address: SocketAddr,
        is_encrypted: bool,
        certificate: Option<Certificate>,
    ) -> LocalCaller {
        let (driver, admission) = (Rc::clone(&self.0), &self.0.node.config.admission);
        let quota = ConnectionQuota::new(
            Arc::clone(&driver.node.client_limit),
            Arc::clone(&driver.counters),
            admission.operations_per_connection_max,
            admission.bytes_per_connection_max,
        );
        let origin = Origin { address, is_encrypted, certificate };
        LocalCaller {
            driver,
            quota,
            origin,
            interface,
            agent: RefCell::default(),
            known: RefCell::default(),
            refused_until: Cell::default(),
            end: Rc::default(),
        }
    }
}

impl LocalCaller {
    /// Executes operations, and returns a reply for each. Writes get their ids here, and are retried while they are in doubt. An operation
    /// that fails without `maybe_applied` can be taken to another node.
    pub async fn execute(&self, call: LocalCall<'_>, operations: &[Operation]) -> Vec<Reply> {
        let replies = if operations.iter().all(|operation| matches!(operation.action, Action::Get { .. })) {
            let call = LocalCall { deadline: call.deadline.min(Instant::now() + ATTEMPT_TIMEOUT), ..call };
            self.attempt(call, operations.iter().cloned().map(Command::from).collect(), 0).await
        } else {
            // Boxed to keep the future of a read small.
            Box::pin(self.execute_with_retries(call, operations)).await
        };
        let layout = self.driver.node.membership.layout();
        for (operation, reply) in operations.iter().zip(&replies) {
            self.driver.node.seen_clocks.observe(&operation.address, &reply.outcome, &layout);
        }
        replies
    }

    /// Names the caller for `quorate clients` and `quorate slow`. The name can change with each request, because a
    /// proxy sends those of many callers over one connection.
    pub fn introduce(&self, agent: &[u8]) {
        if *self.agent.borrow() != agent {
            self.agent.replace(agent.to_vec());
            self.known.take();
        }
    }

    /// Counts a request toward the caller's rate, if another client executes it on the caller's behalf.
    pub fn count_request(&self, token: &[u8]) -> Result<(), Failure> {
        self.with_caller(token, |caller| {
            caller.count_request();
            Ok(())
        })
    }

    /// Fails unless the cluster serves the user of this token.
    pub fn authenticate(&self, token: &[u8]) -> Result<(), Failure> {
        self.with_caller(token, Caller::check_known)
    }

    /// Fails unless the user of this token has a role in a bucket, or in all if that is `*`.
    pub fn check(&self, token: &[u8], role: Role, bucket: &str) -> Result<(), Failure> {
        self.with_caller(token, |caller| caller.check(role, bucket))
    }

    /// As [`LocalCaller::check`], but a missing right is not logged.
    pub fn may(&self, token: &[u8], role: Role, bucket: &str) -> bool {
        self.with_caller(token, |caller| Ok(caller.may(role, bucket))).unwrap_or(false)
    }

    /// Whether the cluster's version has a feature.
    pub fn has_feature(&self, feature: Feature) -> bool {
        self.driver.node.membership.check_enabled(feature).is_ok()
    }

    /// The name of the user with this token; empty for an anonymous caller.
    pub fn user(&self, token: &[u8]) -> String {
        self.with_caller(token, |caller| Ok(caller.user().to_owned())).unwrap_or_default()
    }

    /// The rights of the user with this token; none if the cluster has no users.
    pub fn rights(&self, token: &[u8]) -> Result<Vec<Right>, Failure> {
        self.with_caller(token, Caller::rights)
    }

    /// Writes an administrative request to the audit log.
    pub fn audit(&self, token: &[u8], request: &str) -> Result<(), Failure> {
        self.with_caller(token, |caller| {
            audit(caller, request);
            Ok(())
        })
    }

    /// Writes a refusal to the audit log, subject to a rate limit. `user` is `None` for invalid credentials.
    pub fn audit_refusal(&self, user: Option<&str>, what: &str) {
        let (from, log) = (self.origin.address, &self.driver.node.refusal_log);
        let admitted = log.lock().admit(from.ip(), Instant::now());
        if let Some(suppressed) = admitted {
            let (client, what) = (self.interface, what.escape_debug());
            tracing::warn!(target: "audit", user, %from, client, suppressed, "audit: refused: {what}");
        }
    }

    /// Waits until an operator ends the connection.
    pub async fn ended(&self) {
        self.end.notified().await;
    }

    async fn execute_with_retries(&self, call: LocalCall<'_>, operations: &[Operation]) -> Vec<Reply> {
        // Stamps and limits come from the clock. If the wait outlasts the call, the attempt fails.
        let _ = timeout_at(call.deadline.into(), self.driver.node.membership.clock.settled()).await;
        if self.driver.has_delayed(Duration::ZERO) {
            sleep(HANG_UP_WAIT.min(call.time_left() / 2)).await;
        }
        let (began, ids) = (Instant::now(), &self.driver.node.write_ids);
        let (layout, now) = (self.driver.node.membership.layout(), hlc::clock_of(wall_ms()));
        let track = |(index, operation): (usize, &Operation)| {
            let is_strong = str::from_utf8(&operation.address.bucket).is_ok_and(|name| layout.is_strong(name));
            let mut tracked = ids.begin(operation.clone(), is_strong, now + index as u64);
            tracked.position = index as u64;
            self.driver.node.seen_clocks.apply_to(&mut tracked.operation, &layout);
            (index, tracked)
        };
        let mut pending: Vec<(usize, TrackedOperation)> = operations.iter().enumerate().map(track).collect();
        let mut finished = Vec::with_capacity(pending.len());
        let (mut attempts_in_doubt, mut pause) = (0_u32, Duration::ZERO);
        let mut time_read = (began, wall_ms());
        loop {
            let (now_ms, distance_ms, left) = (wall_ms(), self.driver.distance_ms(), call.time_left());
            if attempts_in_doubt == 0 && finished.is_empty() {
                time_read = (Instant::now(), now_ms);
            }
            let sent =
                pending.iter_mut().map(|(_, tracked)| tracked.command(&layout, now_ms, distance_ms, left)).collect();
            // Later attempts get more time, for a cluster that is slow rather than broken.
            let deadline = call.deadline.min(Instant::now() + ATTEMPT_TIMEOUT * (1 + attempts_in_doubt / 3));
            let replies = self.attempt(LocalCall { deadline, ..call }, sent, attempts_in_doubt).await;
            let wait_of =
                |tracked: &TrackedOperation| Duration::from_millis(tracked.wait_ms(&layout, wall_ms())).max(pause);
            let mut retried = Vec::new();
            for ((index, mut tracked), reply) in pending.into_iter().zip(replies) {
                if matches!(&reply.outcome, Outcome::Failed(failure) if tracked.should_retry(failure))
                    && wait_of(&tracked) + PAUSE_MIN < call.time_left()
                {
                    retried.push((index, tracked));
                } else {
                    finished.push((index, ids.finish(&tracked, reply)));
                }
            }
            if retried.is_empty() {
                break;
            }
            attempts_in_doubt += u32::from(retried.iter().any(|(_, tracked)| tracked.is_in_doubt));
            pending = retried;
            let wait = pending.iter().map(|(_, tracked)| wait_of(tracked)).max().unwrap_or(pause);
            let wait = if self.driver.has_delayed(began.elapsed()) { wait.max(HANG_UP_WAIT) } else { wait };
            if !wait.is_zero() {
                sleep(wait).await;
            }
            pause = pause.saturating_mul(2).clamp(PAUSE_MIN, PAUSE_MAX);
        }
        let mut with_ttl = finished
            .iter_mut()
            .filter(|(index, reply)| {
                sets_ttl(&operations[*index].action) && !matches!(reply.outcome, Outcome::Failed(_))
            })
            .peekable();
        if with_ttl.peek().is_some() && self.driver.was_behind(time_read, call.deadline).await {
            with_ttl.for_each(|(_, reply)| reply.outcome = Outcome::Failed(may_expire_early()));
        }
        finished.sort_unstable_by_key(|(index, _)| *index);
        finished.into_iter().map(|(_, reply)| reply).collect()
    }

    async fn attempt(&self, call: LocalCall<'_>, operations: Vec<Command>, attempts_in_doubt: u32) -> Vec<Reply> {
        let (began, driver, count) = (Instant::now(), &self.driver, operations.len());
        if self.refused_until.get().is_some_and(|until| began < until) {
            let message = "this node is still refusing requests; nothing was done";
            return vec![refusal(Failure::new(ErrorCode::Overloaded, message)); count];
        }
        let has_writes = operations.iter().any(|operation| operation.action.is_write());
        let (intake, StartedOperations { results, buckets }) = match self.begin(call, operations, attempts_in_doubt) {
            Ok(begun) => begun,
            Err(failure) => {
                driver.refuse(failure.code, count);
                let pause = Duration::from_millis(failure.retry_after_ms.into());
                self.refused_until.set((failure.code == ErrorCode::Overloaded).then(|| began + pause));
                return vec![refusal(failure); count];
            }
        };
        let mut replies = results.wait().await.unwrap_or_default();
        driver.node.client_latencies[driver.number].note(began.elapsed());
        intake.note_read(&buckets, &replies);
        replies.resize_with(count, || {
            let stopped = Failure::new(ErrorCode::ShuttingDown, "the node stopped before the operation completed");
            refusal(Failure { maybe_applied: has_writes, ..stopped })
        });
        replies
    }

    fn begin(
        &self,
        call: LocalCall<'_>,
        operations: Vec<Command>,
        attempts_in_doubt: u32,
    ) -> Result<(Rc<Intake>, StartedOperations), Failure> {
        let (driver, lifecycle) = (&self.driver, &self.driver.node.lifecycle);
        // A drained node finishes its writes in doubt: no other node has their ids.
        if attempts_in_doubt == 0 {
            lifecycle.check_welcome()?
        } else {
            lifecycle.check_serving()?
        }
        if call.time_left().is_zero() {
            return Err(Failure::new(ErrorCode::QuorumTimeout, "the request timed out; nothing was done"));
        }
        let terms = CallOptions {
            hops: 0,
            deadline: driver.deadline(u32::MAX).min(driver.node.clock.tick_of(call.deadline).after(1)),
            trace: call.traceparent.and_then(TraceContext::parse),
            is_unrouted: attempts_in_doubt < FORWARDED_ATTEMPTS_MAX,
            is_background: false,
        };
        let intake = self.intake(call.token)?;
        let begun = intake.begin(terms, operations.len(), |_| Ok(operations.into_iter().map(Ok).collect()))?;
        Ok((intake, begun))
    }

    fn with_caller<T>(&self, token: &[u8], ask: impl FnOnce(&Caller) -> Result<T, Failure>) -> Result<T, Failure> {
        let intake = self.intake(token)?;
        ask(intake.caller.as_deref().expect("a local intake has a caller"))
    }

    /// For whoever has this token.
    fn intake(&self, token: &[u8]) -> Result<Rc<Intake>, Failure> {
        let access = &self.driver.node.access;
        let is_open = access.is_open();
        let token = if is_open { &[] } else { token };
        if let Some(known) = &*self.known.borrow()
            && (&known.token[..], known.was_open) == (token, is_open)
        {
            return Ok(Rc::clone(&known.intake));
        }
        // This also refuses the tokens with which nodes vouch for users: those never come from outside.
        if !token.is_empty()
            && let Err(failure) = access.check_token(token)
        {
            if failure.code == ErrorCode::Unauthenticated {
                self.driver.counters.hellos_refused.one();
                self.audit_refusal(None, &failure.message);
            }
            return Err(failure);
        }
        let agent = String::from_utf8_lossy(&self.agent.borrow()).into_owned();
        let caller = Caller::recognise_agent(access, &self.origin, token, self.interface, &agent)?;
        let (ended, end) = (caller.ended(), Rc::clone(&self.end));
        let watch = spawn_local(async move {
            ended.await;
            end.notify_one();
        });
        let intake = Rc::new(Intake {
            driver: Rc::clone(&self.driver),
            quota: Rc::clone(&self.quota),
            caller: Some(caller),
            is_for_clients: true,
        });
        let known =
            Known { token: token.to_vec(), was_open: is_open, intake: Rc::clone(&intake), watch: watch.abort_handle() };
        self.known.replace(Some(known));
        Ok(intake)
    }
}

impl Drop for Known {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

fn may_expire_early() -> Failure {
    let message = "the write was stored, but this node's time may have been behind, so it can expire early. Set its \
                   TTL again";
    Failure { maybe_applied: true, ..Failure::new(ErrorCode::Unavailable, message) }
}
