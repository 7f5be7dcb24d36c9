//! A fast path that answers a batch immediately if it consists of gets that need only this node's replica, and no disk
//! read.

use std::time::Instant;

use bytes::Bytes;
use dynamo::{
    command::Command,
    group::{Detail, Item},
    layout::View,
    operation::{Address, Failure, Reply},
};

use super::{Asked, CallOptions, Client, Driver, Request, features::needed_feature, slow::LateAnswer};
use crate::{maintenance::read_warm, process::clock::wall_ms};

impl Driver {
    pub(crate) fn describe_item(
        &self,
        item: &mut Item,
        address: &Address,
        record: &Bytes,
        view: Option<View>,
        detail: Detail,
        now: u64,
    ) {
        let detail = if self.node.membership.regions.is_closed() { Detail::Digest } else { detail };
        self.state.borrow().coordinator.describe_item(item, address, record, view, detail, now);
    }

    /// The replies to a whole batch, or `None` if any operation must take the ordinary path.
    pub(super) fn answer_locally(
        &self,
        operations: &[Result<Command, Failure>],
        terms: CallOptions,
        client: &mut Client,
    ) -> Option<Vec<Reply>> {
        let (coordinator, now) = (&mut self.state.borrow_mut().coordinator, self.node.clock.tick_of(client.began));
        if client.span.is_some() || terms.deadline <= now || self.node.membership.regions.is_closed() {
            return None;
        }
        let (mut gets, mut reads) = (Vec::new(), Vec::new());
        for operation in operations {
            let operation = operation.as_ref().ok().filter(|operation| needed_feature(operation).is_none())?;
            let (get, read) = coordinator.begin_local_get(now, operation)?;
            if self.node.store.is_cold(&read.store_key) {
                return None;
            }
            gets.push(get);
            reads.push(read);
        }
        let (mut results, mut replies) = (Vec::with_capacity(gets.len()), Vec::with_capacity(gets.len()));
        read_warm(&self.node.store, &self.node.maintenance, &reads, &mut results);
        let now_wall_ms = wall_ms();
        for (get, result) in gets.into_iter().zip(results) {
            replies.push(coordinator.finish_local_get(get, &result, now_wall_ms)?);
        }
        let ended = Instant::now();
        self.busy_poll.note_event(ended);
        let took = ended.saturating_duration_since(client.began);
        for (operation, reply) in operations.iter().flatten().zip(&replies) {
            self.count(Some(Asked::of(operation)), &reply.outcome, took, client.is_forwarded);
        }
        if !client.is_forwarded
            && self.is_slow(took)
            && let (Some(Ok(first)), Some(reply)) = (operations.first(), replies.first())
        {
            client.late_answers.push(LateAnswer { operation: 0, node: None, after: took });
            self.note_slow(client, (0, Request::of(first)), reply, took);
        }
        Some(replies)
    }
}
