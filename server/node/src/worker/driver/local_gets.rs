//! Answers a batch of gets from this node's records, without an operation in the coordinator for each
//! ([`dynamo::coordinator::LocalGet`]). If they need a second owner, one call asks it about all of them.

use std::{
    pin::pin,
    rc::Rc,
    time::{Duration, Instant},
};

use dynamo::{
    command::Command,
    coordinator::{Confirmation, Input, ItemDescriber, LocalGet, RequestId},
    layout::{NodeIndex, View},
    operation::{Action, Address, Failure, Reply},
    replica::ReplicaReply,
};
use tokio::{task::spawn_local, time::timeout};

use super::{Asked, CallOptions, Client, Driver, PendingCallId, Request, State, slow::LateAnswer};
use crate::{maintenance::read_warm, process::clock::wall_ms, worker::record_memory::COUNTED_BYTES_MIN};

/// A batch of gets that this node's replica has answered.
pub(super) struct LocalGets {
    confirmations: Vec<Confirmation>,
    pub(super) replies: Vec<Reply>,
    /// The owner that must confirm the replies.
    pub(super) peer: Option<NodeIndex>,
}

impl Driver {
    pub(crate) fn item_describer(&self, any: &Address, view: Option<View>, now: u64) -> ItemDescriber {
        self.state.borrow().coordinator.item_describer(any, view, now)
    }

    /// Reads a whole batch; `None` if any operation must take the ordinary path.
    pub(super) fn read_locally(
        &self,
        operations: &[Result<Command, Failure>],
        terms: CallOptions,
        client: &Client,
    ) -> Option<LocalGets> {
        let (state, now) = (&mut *self.state.borrow_mut(), self.node.clock.tick_of(client.began));
        if client.span.is_some() || terms.deadline <= now || self.node.membership.regions.is_closed() {
            return None;
        }
        self.follow_regions(state);
        let State { coordinator, links, .. } = state;
        let (mut gets, mut reads) = (Vec::<LocalGet<'_>>::new(), Vec::new());
        for operation in operations {
            let (get, read) = coordinator.begin_local_get(now, operation.as_ref().ok()?)?;
            let has_peer = match gets.first() {
                Some(first) => first.peer == get.peer,
                None => get.peer.is_none_or(|peer| links.can_read_at_once(peer)),
            };
            if !has_peer || self.node.store.is_cold(&read.store_key) {
                return None;
            }
            gets.push(get);
            reads.push(read);
        }
        let (mut records, mut replies) = (Vec::with_capacity(gets.len()), Vec::with_capacity(gets.len()));
        read_warm(&self.node.store, &self.node.maintenance, &reads, &mut records);
        // Without their values, the size of the reply does not limit the records that the peer reads.
        let is_large =
            |record: &ReplicaReply| matches!(record, ReplicaReply::Record(it) if it.len() >= COUNTED_BYTES_MIN);
        let omits_values = |operation: &Command| matches!(operation.action, Action::Get { without_values: true });
        if gets.first()?.peer.is_some() && operations.iter().flatten().any(omits_values) && records.iter().any(is_large)
        {
            return None;
        }
        let now_wall_ms = wall_ms();
        for (get, record) in gets.iter().zip(&records) {
            replies.push(coordinator.finish_local_get(*get, record, now_wall_ms)?);
        }
        self.publish(coordinator);
        self.busy_poll.note_event(Instant::now());
        let unconfirmed = gets.iter().zip(&records).filter(|(get, _)| get.peer.is_some());
        let confirmations = unconfirmed.map(|(get, record)| get.confirmation(record)).collect();
        Some(LocalGets { confirmations, replies, peer: gets.first()?.peer })
    }

    /// Counts the replies to a batch that has needed no other node.
    pub(super) fn count_local(&self, operations: &[Result<Command, Failure>], replies: &[Reply], client: &mut Client) {
        let took = client.began.elapsed();
        for (operation, reply) in operations.iter().flatten().zip(replies) {
            self.count(Some(Asked::of(operation)), &reply.outcome, took, client.is_forwarded);
        }
        if !client.is_forwarded
            && self.is_slow(took)
            && let (Some(Ok(first)), Some(reply)) = (operations.first(), replies.first())
        {
            client.late_answers.push(LateAnswer { operation: 0, node: None, after: took });
            self.note_slow(client, (0, Request::of(first)), reply, took);
        }
    }

    /// Sends the replies that `peer` confirms in time, and starts the other gets as ordinary operations.
    pub(super) fn confirm(
        self: &Rc<Self>,
        call: PendingCallId,
        operations: Vec<Result<Command, Failure>>,
        (peer, LocalGets { confirmations, replies, .. }): (NodeIndex, LocalGets),
        CallOptions { hops, deadline, .. }: CallOptions,
    ) {
        let (driver, sent, state) = (Rc::clone(self), self.now(), &mut *self.state.borrow_mut());
        let wait_ms = state.coordinator.confirmation_wait_ms(peer, deadline.since(sent)).min(deadline.since(sent));
        let request = state.links.read_at_once(peer, confirmations.iter().map(Confirmation::request), deadline);
        spawn_local(async move {
            let mut exchange = pin!(request.exchange(&driver, driver.node.reaping.mark()));
            let answers = timeout(Duration::from_millis(wait_ms), exchange.as_mut()).await.ok();
            driver.advance(|now, state, effects| {
                match &answers {
                    Some(Ok(_)) => state.coordinator.note_confirmation(now, peer, sent),
                    Some(Err(_)) | None => state.coordinator.note_overdue_confirmation(now, peer, wait_ms),
                }
                let answers = answers.iter().flatten().flatten().flatten().map(Some).chain(std::iter::repeat(None));
                let gets = operations.into_iter().flatten().zip(replies).zip(confirmations.iter().zip(answers));
                for (at, ((operation, reply), (expected, answer))) in gets.enumerate() {
                    let (ticket, request) = (call.ticket(at), RequestId(call.ticket(at).0));
                    if answer.is_some_and(|answer| state.coordinator.is_confirmed(expected, answer)) {
                        driver.reply(state, ticket, reply);
                    } else {
                        let input = Input::Disputed { request, operation, hops, deadline, now_wall_ms: wall_ms() };
                        state.coordinator.step(now, input, effects);
                    }
                }
            });
            // The circuit breaker still needs the outcome.
            if answers.is_none() {
                drop(exchange.await);
            }
        });
    }
}
