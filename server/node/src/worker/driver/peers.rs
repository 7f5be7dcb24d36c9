//! Connects a worker's coordinator to its links to other nodes (send queues and circuit breakers). The worker's event
//! loop owns the links, so the coordinator learns of any change to them in the same step.

use std::{cell::Ref, rc::Rc, sync::Arc};

use dynamo::{
    coordinator::{ForwardFailed, Input, PeerCallResult},
    layout::NodeIndex,
    operation::Reply,
    tick::Tick,
};

use super::{Driver, State};
use crate::{
    membership::{PeerGauge, RingSnapshot},
    peer::{Caller, Connector, LinkOwner, Links, Notice, connecting::FindConnection},
    process::counters::Counters,
};

impl Driver {
    /// The round-trip time to the farthest peer; 0 if all are close.
    pub(crate) fn distance_ms(&self) -> u32 {
        self.state.borrow().coordinator.distance_ms()
    }

    pub fn open_connections(self: &Rc<Self>) -> FindConnection {
        let driver = Rc::clone(self);
        Box::new(move |node| driver.links(|links| links.connection(node)))
    }

    /// Processes the messages that other workers relay to this one. Never returns.
    pub(crate) async fn serve_relay(self: Rc<Self>) {
        loop {
            self.node.connector.mailboxes[self.number].arrived.notified().await;
            self.receive_relayed();
            // Yield, so that a steady stream of messages does not starve this worker's sockets.
            tokio::task::yield_now().await;
        }
    }

    pub(super) fn receive_relayed(self: &Rc<Self>) {
        let mail = self.node.connector.mailboxes[self.number].take();
        // Refresh the ring after taking the messages, so that it is at least as new as their senders'.
        self.catch_up();
        self.advance(|now, state, effects| {
            let mut last_answered = None;
            for notice in state.links.receive(mail) {
                let input = match notice {
                    Notice::Answered(node, call, result) => {
                        if last_answered.replace(node) != Some(node) {
                            self.pass_gauge(state, node);
                        }
                        if matches!(result, PeerCallResult::Answered(_)) {
                            self.note_answer(state, call, Some(node));
                        }
                        Input::Peer { call, result }
                    }
                    Notice::Forwarded(call, result) => Input::Forwarded { call, result: *result },
                    Notice::Reachable(node, reachable) => Input::PeerState { node, reachable },
                    Notice::Distance(node, round_trip_ms) => Input::Distance { node, round_trip_ms },
                    Notice::Unsent(input) => {
                        self.counters.peer_operations_unsent.one();
                        *input
                    }
                };
                state.coordinator.step(now, input, effects);
            }
        });
    }

    /// Passes another worker's measurements of a peer to the coordinator.
    fn pass_gauge(&self, state: &mut State, node: NodeIndex) {
        if let Some(gauge) = self.ring_snapshot.borrow().gauges(node).next() {
            self.pass_disk_wait(state, node, gauge.disk_wait_ms());
        }
    }
}

impl LinkOwner for Driver {
    fn connector(&self) -> &Connector {
        &self.node.connector
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn now(&self) -> Tick {
        self.node.clock.now()
    }

    fn ring_snapshot(&self) -> Ref<'_, Arc<RingSnapshot>> {
        self.ring_snapshot.borrow()
    }

    fn gauge(&self, node: NodeIndex) -> Arc<PeerGauge> {
        self.ring_snapshot.borrow().gauge(self.number, node).map(Arc::clone).unwrap_or_default()
    }

    fn links<T>(&self, look: impl FnOnce(&Links) -> T) -> T {
        look(&self.state.borrow().links)
    }

    fn change_links(self: &Rc<Self>, change: impl FnOnce(Tick, &mut Links)) {
        self.advance(|now, state, effects| {
            change(now, &mut state.links);
            for (node, round_trip_ms) in state.links.new_distances() {
                self.gauge(node).set_distant(round_trip_ms > 0);
                state.coordinator.step(now, Input::Distance { node, round_trip_ms }, effects);
            }
            while let Some((node, reachable)) = state.links.next_change() {
                state.coordinator.step(now, Input::PeerState { node, reachable }, effects);
            }
        });
    }

    fn peer_answered(self: &Rc<Self>, node: NodeIndex, answers: impl Iterator<Item = (Caller, PeerCallResult)>) {
        self.advance(|now, state, effects| {
            let answers = Vec::from_iter(answers);
            let own = answers.iter().filter(|(caller, _)| caller.worker == self.number);
            state.coordinator.prefetch(own.map(|(caller, _)| caller.call));
            for (Caller { worker, call }, result) in answers {
                if worker != self.number {
                    state.links.notify(worker, Notice::Answered(node, call, result));
                    continue;
                }
                if matches!(result, PeerCallResult::Answered(_)) {
                    self.note_answer(state, call, Some(node));
                }
                state.coordinator.step(now, Input::Peer { call, result }, effects);
            }
        });
    }

    fn forwarded(self: &Rc<Self>, answers: impl Iterator<Item = (Caller, Result<Reply, ForwardFailed>)>) {
        self.advance(|now, state, effects| {
            for (Caller { worker, call }, result) in answers {
                match worker == self.number {
                    true => state.coordinator.step(now, Input::Forwarded { call, result }, effects),
                    false => state.links.notify(worker, Notice::Forwarded(call, Box::new(result))),
                }
            }
        });
    }

    fn send_promptly_to(&self, node: NodeIndex) {
        self.state.borrow_mut().coordinator.send_promptly_to(self.now(), node);
    }

    fn note_disk_wait(&self, node: NodeIndex, wait_ms: u32) {
        if self.gauge(node).waits_for_disk(wait_ms) != wait_ms {
            self.pass_disk_wait(&mut self.state.borrow_mut(), node, wait_ms);
        }
    }
}
