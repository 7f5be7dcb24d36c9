//! Sends RPC calls to other nodes and delivers their results. If a call gets no reply, its operations are reported as
//! lost: they may or may not have been executed.
//!
//! A call has three timeouts. If nothing at all has arrived from the node within the ping timeout, a ping is sent. If
//! the call takes longer than usual for its kind, the circuit breaker counts it as overdue, but a reply is still
//! accepted. After [`CALL_TIMEOUT`], it is lost.

use std::{pin::pin, rc::Rc, sync::Arc, time::Instant};

use dynamo::{
    coordinator::{ForwardFailed, PeerCallResult},
    cpu_cache,
    layout::NodeIndex,
    operation::{Failure, Outcome, Receipt, Reply},
    replica::{ReplicaAction, ReplicaReply},
    tick::Tick,
};
use schema::{
    convert::{
        ReplyHeader, RequestHeader, TraceContext, decode_peer_results, decode_positions, decode_replies,
        encode_attempts, encode_peer_operations,
    },
    kv_capnp::kv,
    peer_capnp::peer,
};
use tokio::time::Duration;
use wire::{DirectAnswer, DirectMethod};

use super::{
    Caller, LinkOwner,
    links::{CallKind, CallProgress, Forward, OutgoingCall, ReplicaCall},
    outbox::OutgoingBatch,
    timeouts::answer_within,
};
use crate::{
    membership::RingSnapshot,
    process::traces::{Kind, TraceSpan},
};

/// The timeout of a call to a replica, whatever its operations' deadlines are: as long as a client waits by default, so that a slow disk's
/// acknowledgement still reaches the client.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long past its deadline a forwarded call may still be answered. The peer may reply only at the deadline.
const FORWARD_SLACK_MS: u64 = 1_000;

/// Why a call has no reply.
pub(crate) enum NoReply {
    TimedOut,
    Lost,
}

impl OutgoingCall {
    /// Sends the call and delivers its results. `mark` is this node's audit sequence number when the call left its
    /// queue; with it, the peer rejects writes that predate a purge of tombstones.
    pub(crate) async fn travel(self, driver: Rc<impl LinkOwner>, mark: u64) {
        match self {
            Self::Asks(call) => ask(driver, call, mark).await,
            Self::Forwards(kind, to, execute, departure) => forward(driver, kind, to, &execute, departure).await,
        }
    }
}

impl ReplicaCall {
    /// Sends the call and returns its results, or the failure of all of them. `mark` as in [`OutgoingCall::travel`].
    pub(crate) async fn exchange(
        self,
        driver: &Rc<impl LinkOwner>,
        mark: u64,
    ) -> Result<Result<Vec<ReplicaReply>, Failure>, NoReply> {
        let Self { kind, to, process, execute, batch: OutgoingBatch { items, deadline, trace } } = self;
        driver.counters().peer_batches_out.one();
        driver.counters().peer_operations_out.add(items.len() as u64);
        let span = trace.and_then(|trace| call_span(&**driver, to, kind, trace));
        let (header, count) = (header(&**driver, deadline, 0, span.as_ref()), items.len());
        let custody_changed_at = driver.connector().membership.custody_changed_at();
        for (_, operation) in &items {
            if let ReplicaAction::Merge { record, .. } = &operation.action {
                cpu_cache::prefetch_shared(record);
            }
        }
        let reply = execute.call(move |params| {
            let mut wire = params.init_as::<peer::execute_params::Builder<'_>>().init_request();
            header.encode(wire.reborrow().init_header());
            wire.set_mark(mark);
            wire.set_custody_changed_at(custody_changed_at);
            encode_peer_operations(wire.init_operations(count as u32), items.iter().map(|(_, operation)| operation));
        });
        let record_bytes_max = driver.connector().membership.record_bytes_max();
        let of = Arc::clone(&driver.ring_snapshot());
        let read = |answer: DirectAnswer| {
            let reply = answer.results()?.get_as::<peer::execute_results::Reader<'_>>()?.get_reply()?;
            note_header(driver, &of, to, &ReplyHeader::decode(reply.get_header()));
            // If the positions can't be decoded, they are ignored, and the results still count.
            let positions = decode_positions(reply.get_positions()).unwrap_or_default();
            driver.connector().membership.note_store_positions(&of, to, process, &positions);
            Ok(decode_peer_results(reply.get_results()?, count, record_bytes_max))
        };
        let results = conclude(driver, to, (kind, deadline), reply, read).await;
        end(span, &results);
        results
    }
}

async fn ask(driver: Rc<impl LinkOwner>, call: ReplicaCall, mark: u64) {
    let (to, calls) = (call.to, Vec::from_iter(call.batch.items.iter().map(|(caller, _)| *caller)));
    let mut results = call.exchange(&driver, mark).await.map(|results| results.map(Vec::into_iter));
    let mut next = move || match &mut results {
        Ok(Ok(results)) => results.next().map_or(PeerCallResult::Unanswered, PeerCallResult::Answered),
        Ok(Err(failure)) => PeerCallResult::Answered(ReplicaReply::Failed(failure.clone())),
        Err(NoReply::TimedOut | NoReply::Lost) => PeerCallResult::Unanswered,
    };
    let answers = calls.into_iter().filter_map(|call| {
        let result = next();
        call.map(|call| (call, result))
    });
    driver.peer_answered(to, answers);
}

async fn forward(
    driver: Rc<impl LinkOwner>,
    kind: CallKind,
    to: NodeIndex,
    execute: &DirectMethod,
    departure: OutgoingBatch<Forward>,
) {
    let OutgoingBatch { items, deadline, trace } = departure;
    driver.counters().peer_batches_out.one();
    driver.counters().peer_operations_out.add(items.len() as u64);
    let span = trace.and_then(|trace| call_span(&*driver, to, kind, trace));
    let calls: Vec<Caller> = items.iter().map(|(call, _)| *call).collect();
    let (header, count) = (header(&*driver, deadline, 1, span.as_ref()), calls.len());
    let reply = execute.call(move |params| {
        let mut wire = params.init_as::<kv::execute_params::Builder<'_>>().init_request();
        header.encode(wire.reborrow().init_header());
        let attempts = items.iter().map(|(_, command)| (&command.operation, command.attempt));
        encode_attempts(wire.init_operations(count as u32), attempts);
    });
    let (owner, of) = (Rc::clone(&driver), Arc::clone(&driver.ring_snapshot()));
    let read = move |answer: DirectAnswer| {
        let reply = answer.results()?.get_as::<kv::execute_results::Reader<'_>>()?.get_reply()?;
        note_header(&owner, &of, to, &ReplyHeader::decode(reply.get_header()));
        Ok(decode_replies(reply.get_results()?, count))
    };
    let replies = conclude(&driver, to, (kind, deadline), reply, read).await;
    end(span, &replies);
    let mut replies = replies.map(|replies| replies.map(Vec::into_iter));
    let mut next = move || -> Result<Reply, ForwardFailed> {
        match &mut replies {
            Ok(Ok(replies)) => replies.next().ok_or(ForwardFailed { sent: true }),
            Ok(Err(failure)) => Ok(Reply { outcome: Outcome::Failed(failure.clone()), receipt: Receipt::default() }),
            Err(NoReply::TimedOut | NoReply::Lost) => Err(ForwardFailed { sent: true }),
        }
    };
    driver.forwarded(calls.into_iter().map(|call| (call, next())));
}

/// Starts the span of a call.
fn call_span(driver: &impl LinkOwner, to: NodeIndex, kind: CallKind, trace: TraceContext) -> Option<TraceSpan> {
    let name = match kind {
        CallKind::Read => "ask a replica to read",
        CallKind::Write | CallKind::SingleWrite => "ask a replica to write",
        CallKind::Forwarded(_) => "forward to an owner",
    };
    let mut span = driver.connector().traces.within(trace, Kind::Client, name)?;
    let peer = driver.ring_snapshot().layout().member(to).map(|member| member.name.clone());
    span.describe("quorate.peer", peer.unwrap_or_default());
    Some(span)
}

/// Ends the span of a call.
fn end<T>(span: Option<TraceSpan>, result: &Result<Result<T, Failure>, NoReply>) {
    let Some(mut span) = span else { return };
    match result {
        Ok(Ok(_)) => {}
        Ok(Err(failure)) => span.fail(&failure.message),
        Err(NoReply::TimedOut) => span.fail("timed out"),
        Err(NoReply::Lost) => span.fail("the connection was lost"),
    }
}

fn header(driver: &impl LinkOwner, deadline: Tick, hops: u8, span: Option<&TraceSpan>) -> RequestHeader {
    let left_ms = deadline.since(driver.now()).max(1);
    let budget_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
    RequestHeader {
        epoch: driver.ring_snapshot().ring.epoch(),
        budget_ms,
        traceparent: span.map(|span| span.context().to_string()),
        hops,
    }
}

/// Receives what a node reports about itself with every answer.
fn note_header(driver: &Rc<impl LinkOwner>, of: &RingSnapshot, node: NodeIndex, header: &ReplyHeader) {
    driver.note_reported_epoch(header.epoch, of.layout().member(node).map(|member| member.id));
    driver.note_disk_wait(node, header.disk_ms);
    if header.wants_prompt_copies {
        driver.send_promptly_to(node);
    }
    driver.connector().membership.clock.compare(header.wall_ms);
    driver.connector().membership.regions.note_term(node, header.region_term);
}

/// Waits for a reply, decodes it, and updates counters and the queue.
async fn conclude<R, T>(
    driver: &Rc<impl LinkOwner>,
    to: NodeIndex,
    (kind, deadline): (CallKind, Tick),
    reply: impl Future<Output = capnp::Result<R>>,
    read: impl FnOnce(R) -> Result<Result<T, Failure>, capnp::Error>,
) -> Result<Result<T, Failure>, NoReply> {
    let result = match wait(driver, to, (kind, deadline), reply).await {
        None => {
            driver.counters().peer_calls_timed_out.one();
            Err(NoReply::TimedOut)
        }
        Some(reply) => reply.and_then(read).map_err(|error| {
            driver.counters().peer_calls_lost.one();
            tracing::debug!(peer = to.0, %error, "a call to a node got no reply");
            NoReply::Lost
        }),
    };
    driver.change_links(|_, links| links.ended(to, kind));
    result
}

/// Waits for a reply and reports each time limit that it passes; `None` after the last one.
async fn wait<R>(
    driver: &Rc<impl LinkOwner>,
    to: NodeIndex,
    (kind, deadline): (CallKind, Tick),
    reply: impl Future<Output = capnp::Result<R>>,
) -> Option<Result<R, capnp::Error>> {
    let (began, began_tick) = (Instant::now(), driver.now());
    let (ping_timeout, call_timeout, silence) =
        driver.links(|links| (links.ping_timeout(to), links.call_timeout(to), links.silence(to)));
    // Registered before anything is awaited, so that no notification is missed.
    let silence = silence.notified();
    let mut reply = pin!(reply);
    let mut is_late = false;
    let mut answer = answer_within(ping_timeout, reply.as_mut()).await;
    if answer.is_none() {
        driver.links(|links| links.request_ping(to, began_tick));
        answer = match kind {
            CallKind::Read | CallKind::Write | CallKind::SingleWrite => {
                answer_within(call_timeout.saturating_sub(ping_timeout), reply.as_mut()).await
            }
            // A slow answer of a coordinator indicates nothing about its node, because it waits for other nodes itself.
            CallKind::Forwarded(_) => {
                let left_ms = deadline.since(driver.now()) + FORWARD_SLACK_MS;
                tokio::select! {
                    answer = answer_within(Duration::from_millis(left_ms), reply.as_mut()) => answer,
                    () = silence => None,
                }
            }
        };
    }
    let is_write = kind.is_write();
    if answer.is_none() && !matches!(kind, CallKind::Forwarded(_)) {
        is_late = true;
        driver.change_peer(to, |now, links| links.record_progress(now, to, CallProgress::Overdue { is_write }));
        answer = answer_within(CALL_TIMEOUT.saturating_sub(began.elapsed()), reply).await;
    }
    if matches!(answer, Some(Ok(_))) {
        let round_trip = began.elapsed();
        let progress = match kind {
            CallKind::Read | CallKind::Write | CallKind::SingleWrite => {
                CallProgress::Answered { round_trip, is_late, is_write }
            }
            CallKind::Forwarded(_) => CallProgress::MessageReceived,
        };
        driver.gauge(to).answered_after(round_trip);
        driver.change_peer(to, |now, links| links.record_progress(now, to, progress));
    }
    answer
}
