//! Serves gets as the server serves a batch of them: from the local record, if necessary after another owner has
//! confirmed it. A get that is not confirmed in time becomes an ordinary operation.

use dynamo::{
    command::Command,
    coordinator::{Confirmation, Input, PeerCallResult, RequestId},
    layout::NodeIndex,
    operation::Reply,
    tick::Tick,
};

use super::{
    World,
    queue::{Body, Caller, Event},
};

/// One in this many requests stands for a batch that the server declines as a whole.
const DECLINED_EVERY: u64 = 4;

/// A get that waits for a peer's confirmation.
#[derive(Clone, Debug)]
pub(super) struct Unconfirmed {
    operation: Command,
    hops: u8,
    expected: Confirmation,
    reply: Reply,
    peer: NodeIndex,
    sent: Tick,
    wait_ms: u64,
}

impl World {
    /// Returns false if the coordinator must run the operation.
    pub(super) fn get_locally(&mut self, node: usize, request: RequestId, operation: &Command, hops: u8) -> bool {
        let (now, wall_ms) = (self.nodes[node].tick(self.now_us), self.nodes[node].wall_ms(self.now_us));
        if request.0.is_multiple_of(DECLINED_EVERY) {
            return false;
        }
        let Some((get, read)) = self.running(node).coordinator.begin_local_get(now, operation) else { return false };
        let record = self.read(node, &read);
        let process = self.running(node);
        let Some(reply) = process.coordinator.finish_local_get(get, &record, wall_ms) else { return false };
        let Some(peer) = get.peer else {
            self.figures.sometimes.local_gets += 1;
            self.reply(node, request, reply);
            return true;
        };
        let (timeout_ms, incarnation) = (process.requests[&request].deadline.since(now), process.incarnation);
        let wait_ms = process.coordinator.confirmation_wait_ms(peer, timeout_ms).min(timeout_ms);
        let call = Caller::Confirmation(request);
        let Some(to) = self.number_at(node, peer).filter(|to| self.begin_call(node, *to, call)) else { return false };
        let expected = get.confirmation(&record);
        let waiting = Unconfirmed { operation: operation.clone(), hops, expected, reply, peer, sent: now, wait_ms };
        self.running(node).unconfirmed.insert(request, waiting);
        self.send(node, to, incarnation, Body::Ask { call: Some(call), operation: expected.request() });
        self.queue
            .push(self.nodes[node].when_us(now.after(wait_ms)), Event::Unconfirmed { node, incarnation, request });
        true
    }

    /// The request for a confirmation has ended. Without a result, only the wait for it has.
    pub(super) fn confirm(&mut self, node: usize, request: RequestId, result: Option<PeerCallResult>) {
        let (now, now_wall_ms) = (self.nodes[node].tick(self.now_us), self.nodes[node].wall_ms(self.now_us));
        let process = self.running(node);
        let Some(get) = process.unconfirmed.remove(&request) else { return };
        if let Some(PeerCallResult::Answered(answer)) = &result {
            process.coordinator.note_confirmation(now, get.peer, get.sent);
            if process.coordinator.is_confirmed(&get.expected, answer) {
                self.figures.sometimes.confirmed_gets += 1;
                return self.reply(node, request, get.reply);
            }
        } else {
            process.coordinator.note_overdue_confirmation(now, get.peer, get.wait_ms);
        }
        let Some(pending) = process.requests.get_mut(&request) else { return };
        // Values are shown as of now.
        pending.request.wall_ms = now_wall_ms;
        let (operation, hops, deadline) = (get.operation, get.hops, pending.deadline);
        self.drive(node, Input::Disputed { request, operation, hops, deadline, now_wall_ms });
    }
}
