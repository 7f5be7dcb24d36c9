//! The fast path for sending operations and handling replies. The dispatcher bundles the engine (the routing and retry
//! state machine) with the RPC channels to the nodes. It is behind a lock, because the I/O thread shares it with an
//! application thread that temporarily does its own I/O under a [lease](super::lease).

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    time::{Duration, Instant},
};

use dynamo::operation::{ErrorCode, Failure, Reply};
use schema::{
    convert::{self, ReplyHeader, RequestHeader},
    kv_capnp::{execute_reply, kv},
};
use wire::DirectAnswer;

use super::{Contents, Shared};
use crate::{
    engine::{Effect, Engine, link::LinkId},
    transport::Channel,
};

/// The Cap'n Proto words (8 bytes each) that a request takes for its header, and for each operation besides its names,
/// value and context.
const OPERATION_WORDS: usize = 24;

pub(super) struct Dispatcher {
    engine: Engine,
    pub(super) channels: BTreeMap<LinkId, Channel>,
    /// How many of the published layouts the engine has been given.
    layouts_seen: u64,
    /// When the I/O thread takes the sockets back, if a lease may have borrowed some.
    pub(super) leased_until: Option<Instant>,
    /// A buffer for the submissions that a lease holder has deferred, reused to avoid allocations.
    pub(super) deferred: Contents,
}

impl Dispatcher {
    pub(super) fn new(engine: Engine) -> Self {
        Self { engine, channels: BTreeMap::new(), layouts_seen: 0, leased_until: None, deferred: Contents::default() }
    }

    /// Returns when the I/O thread must next run its event loop.
    pub(super) fn due(&self) -> Option<Instant> {
        self.engine.next_event().into_iter().chain(self.leased_until).min()
    }

    /// Passes the newest layout to the engine, unless the engine already has it.
    pub(super) fn follow_layouts(&mut self, shared: &Shared, now: Instant) {
        let layouts = shared.layouts();
        if std::mem::replace(&mut self.layouts_seen, layouts) != layouts {
            let (layout, rules) = shared.layout_and_rules();
            self.engine.set_region(layout, rules, now);
        }
    }

    /// Sends all batches that are ready, and returns whether there were any. The engine's other effects (actions for
    /// the I/O thread) stay queued.
    pub(super) fn dispatch(&mut self, now: Instant) -> bool {
        let before = self.engine.effects.len();
        self.engine.pump(now);
        let mut has_sent = false;
        for effect in self.engine.effects.split_off(before) {
            match effect {
                Effect::Send { call, link, budget } => {
                    self.send(now, call, link, budget);
                    has_sent = true;
                }
                other => self.engine.effects.push(other),
            }
        }
        has_sent
    }

    /// Passes the answer to a call to the engine.
    pub(super) fn receive(&mut self, shared: &Shared, now: Instant, link: LinkId, answer: &DirectAnswer) {
        let Some(channel) = self.channels.get_mut(&link) else { return };
        let Some((call, expected, sent)) = channel.calls.finish(answer) else { return };
        match answer.results().and_then(|results| results.get_as::<kv::execute_results::Reader<'_>>()?.get_reply()) {
            Ok(reply) => {
                let header = ReplyHeader::decode(reply.get_header());
                shared.config.clock.note(sent, header.wall_ms);
                if self.engine.link(link).is_member() {
                    shared.regions.note_reply(self.engine.layout().cluster, &header);
                }
                match results(reply, expected) {
                    Ok(replies) => self.engine.answered(now, call, &header, replies),
                    Err(failure) => self.engine.refused(now, call, &header, &failure),
                }
            }
            Err(error) => match error.kind {
                // The connection failed, not the node.
                capnp::ErrorKind::Disconnected | capnp::ErrorKind::Overloaded => self.engine.lost(now, call),
                _ => {
                    let failure = Failure {
                        maybe_applied: true,
                        ..Failure::new(ErrorCode::Internal, format!("the node failed to respond: {error}"))
                    };
                    self.engine.refused(now, call, &ReplyHeader::default(), &failure);
                }
            },
        }
    }

    fn send(&mut self, now: Instant, call: u64, link: LinkId, budget: Duration) {
        let Some(channel) = self.channels.get_mut(&link) else { return self.engine.lost(now, call) };
        let engine = &self.engine;
        let header = RequestHeader {
            epoch: engine.layout().epoch,
            budget_ms: milliseconds(budget),
            traceparent: engine.record_send_in_spans(call, link).map(|trace| trace.to_string()),
            hops: 0,
        };
        let count = engine.operations(call).count();
        let bytes: usize = engine.operations(call).map(|(operation, _)| convert::operation_bytes(operation)).sum();
        let words = ((count + 1) * OPERATION_WORDS + bytes / 8) as u32;
        channel.calls.call(channel.execute, (call, count, now), words, |parameters| {
            let mut wire = parameters.init_as::<kv::execute_params::Builder<'_>>().init_request();
            header.encode(wire.reborrow().init_header());
            wire.set_can_stamp(true);
            wire.set_background(engine.settings.is_background);
            wire.set_unrouted(engine.is_unrouted(call));
            convert::encode_attempts(wire.init_operations(count as u32), engine.operations(call));
        });
    }
}

impl Deref for Dispatcher {
    type Target = Engine;

    fn deref(&self) -> &Engine {
        &self.engine
    }
}

impl DerefMut for Dispatcher {
    fn deref_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }
}

fn results(reply: execute_reply::Reader<'_>, expected: usize) -> Result<Vec<Reply>, Failure> {
    let results = reply.get_results().map_err(|error| Failure {
        maybe_applied: true,
        ..Failure::new(ErrorCode::Internal, format!("the node's reply could not be decoded: {error}"))
    })?;
    convert::decode_replies(results, expected)
}

/// At least 1: zero would mean the node's own default.
pub(super) fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX).max(1)
}
