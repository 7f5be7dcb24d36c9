//! Simulates the control plane's RPCs between nodes. A request and its reply are messages on the simulated network, and
//! the callee serves each request in its own task.

use std::{cell::Cell, fmt, pin::Pin, rc::Rc, time::Duration};

use control::{ClusterState, Host, Peers, autopilot::node_report, reaper};
use dynamo::{
    acceptor::AcceptorReply,
    departures::{Departure, Departures},
    layout::{Layout, Member},
    operation::{ErrorCode, Failure},
    reap::{Reply, Request},
};
use reports::autopilot::NodeReport;
use schema::convert::{BallotRequest, SettingsReply, SettingsRequest, StageReply};

use super::NodeHost;
use crate::{
    plan::Fault,
    world::{
        FaultEnd, World,
        executor::Promise,
        queue::{Body, Event},
        ring::{identity, number},
    },
};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Probability per thousand that an acceptor crashes right after a Paxos vote.
const ACCEPTOR_CRASHES: u32 = 60;

/// A callback that runs when a message arrives. It receives whether the destination process is still running.
#[derive(Clone)]
pub(in crate::world) struct Handler(Rc<Cell<Option<OnArrival>>>);

type OnArrival = Box<dyn FnOnce(&mut World, bool)>;

impl Handler {
    pub(in crate::world) fn message(is_removal: bool, handle: impl FnOnce(&mut World, bool) + 'static) -> Body {
        Body::Control { handler: Self(Rc::new(Cell::new(Some(Box::new(handle))))), is_removal }
    }

    pub(in crate::world) fn run(self, world: &mut World, is_connected: bool) {
        self.0.take().expect("these messages are not duplicated")(world, is_connected);
    }
}

impl NodeHost {
    async fn call<T: 'static>(
        &self,
        to: &Member,
        serve: impl FnOnce(&Self) -> Result<T, Failure> + 'static,
    ) -> Result<T, Failure> {
        if !self.is_in_rounds {
            return self.send(to, false, async |callee| serve(&callee)).await;
        }
        let callee = self.world().host(number(to.id));
        serve(&callee.filter(|_| !self.is_down(to.id)).ok_or_else(unanswered)?.in_rounds())
    }

    async fn send<T: 'static, F: Future<Output = Result<T, Failure>> + 'static>(
        &self,
        to: &Member,
        is_removal: bool,
        serve: impl FnOnce(Self) -> F + 'static,
    ) -> Result<T, Failure> {
        let (from, to, epoch, result) = (self.node, number(to.id), self.ring().epoch(), Promise::new());
        let awaited = result.clone();
        let reply = move |world: &mut World, outcome| {
            world.send(to, from, 0, Handler::message(false, move |_, _| result.set(outcome)));
        };
        let request = Handler::message(is_removal, move |world, is_connected| {
            let accepts = |callee: &Self| callee.departure_of(identity(from)) != Some(Departure::Rejected);
            let Some(callee) = world.host(to).filter(|callee| is_connected && accepts(callee)) else {
                return reply(world, Err(unanswered()));
            };
            world.hear_gossip(to, from, epoch);
            let task: Pin<Box<dyn Future<Output = ()>>> = Box::pin(async move {
                let outcome = serve(callee.clone()).await;
                reply(&mut callee.world(), outcome);
            });
            world.tasks.spawn(Some(to), task);
        });
        self.world().send(from, to, 0, request);
        self.timeout(CALL_TIMEOUT, awaited).await.ok_or_else(unanswered)?
    }
}

impl Peers for NodeHost {
    async fn next_layout(&self, from: &Member, parent: &Layout) -> Result<Layout, Failure> {
        let epoch = parent.epoch + 1;
        self.call(from, move |callee| callee.ring().layout(epoch).map(|it| Layout::clone(it)).ok_or_else(unanswered))
            .await
    }

    async fn reap(&self, to: &Member, request: &Request) -> Result<Reply, Failure> {
        let (sent, is_removal) = (request.clone(), matches!(request, Request::Remove { .. }));
        let reply = self.send(to, is_removal, async |callee| reaper::answer(&callee.fork(), sent).await).await?;
        if matches!(request, Request::Open { .. }) {
            self.world().audit_joined(self.node, to.id);
        }
        Ok(reply)
    }

    async fn stage(&self, to: &Member, changes: &[u8], departures: &[u8]) -> Result<StageReply, Failure> {
        let (changes, departures) = (changes.to_vec(), Departures::decode(departures));
        self.call(to, move |callee| Ok(callee.answer_stage(&changes, &departures, 0)?.0)).await
    }

    async fn send_settings(&self, to: &Member, request: &SettingsRequest) -> Result<SettingsReply, Failure> {
        let request = request.clone();
        self.call(to, move |callee| callee.join_settings(&request)).await
    }

    async fn autopilot(&self, to: &Member) -> Result<NodeReport, Failure> {
        self.call(to, |callee| Ok(node_report(callee))).await
    }

    async fn vote(&self, to: &Member, request: &BallotRequest) -> Result<AcceptorReply, Failure> {
        let request = request.clone();
        self.send(to, false, async |callee| Ok(callee.world().vote(callee.node, request))).await
    }

    async fn accepts_connections(&self, member: &Member) -> bool {
        !self.is_down(member.id)
    }

    /// Calls leave no connections open here.
    fn disconnect(&self) {}
}

impl World {
    /// An acceptor's promises are durable before they are sent.
    fn vote(&mut self, node: usize, BallotRequest { epoch, ballot, layout }: BallotRequest) -> AcceptorReply {
        let newest = self.control(node).layout();
        let acceptor = &mut self.running(node).acceptor;
        let answer = match layout {
            None => acceptor.prepare(identity(node), &newest, epoch, ballot),
            Some(layout) => acceptor.accept(identity(node), &newest, epoch, ballot, &layout),
        };
        self.nodes[node].promises = Some(acceptor.encode());
        let has_voted = matches!(answer, AcceptorReply::Promised(_) | AcceptorReply::Accepted);
        let may_crash = self.has_active_faults && self.plan.faults.rate(Fault::Crash) > 0;
        // The worst moment for a crash: after the answer was sent.
        if has_voted && may_crash && self.random.chance(ACCEPTOR_CRASHES) {
            self.queue.push(self.now_us, Event::Stop(node));
            let at_us = self.now_us + self.random.between(1_000, 400_000);
            self.queue.push(at_us, Event::Mend(FaultEnd::Restart(node)));
        }
        answer
    }
}

impl fmt::Debug for Handler {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Handler")
    }
}

fn unanswered() -> Failure {
    Failure::new(ErrorCode::Unavailable, "the node did not answer")
}
