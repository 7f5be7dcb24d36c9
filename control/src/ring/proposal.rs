//! Runs the Paxos [`Proposer`] for one new ring layout, until the layout is decided or the proposal times out. It sends
//! the proposer's requests to the acceptors, and wakes it at its deadlines.

use std::{future::pending, sync::Arc, time::Duration};

use dynamo::{
    acceptor::{AcceptorReply, Ballot},
    layout::{Layout, Member, NodeIndex},
    operation::{ErrorCode, Failure},
    proposer::{Effect, ProposalOutcome, Proposer},
};
use futures_util::{StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use schema::convert::BallotRequest;

use crate::{ClusterState, Host};

const LOG: &str = "server::membership::proposing";

/// The timeout of a proposal: enough for several attempts, each with several round trips and disk writes. An operator
/// is waiting meanwhile.
const PROPOSAL_TIME_MS: u64 = 5_000;

/// The backoff between retries to a lagging acceptor. The total is less than [`dynamo::proposer::RESEND_MS`].
const BEHIND_PAUSES_MS: [u64; 6] = [2, 4, 8, 16, 32, 64];

/// The answer of an acceptor, or a layout that was fetched.
enum Event {
    Answer { from: NodeIndex, ballot: Ballot, answer: AcceptorReply },
    Layout(Box<Layout>),
    Nothing,
}

type Asked<'a> = FuturesUnordered<LocalBoxFuture<'a, Event>>;

/// Proposes a layout to the acceptors of its parent.
pub(crate) async fn propose(
    host: &impl Host,
    parent: Arc<Layout>,
    layout: &Layout,
) -> Result<ProposalOutcome, Failure> {
    tracing::info!(target: LOG, epoch = layout.epoch, "proposing a layout to the acceptors");
    let mut effects = Vec::new();
    let deadline = host.now().after(PROPOSAL_TIME_MS);
    let mut proposer =
        Proposer::new(host.now(), deadline, host.id(), Arc::clone(&parent), layout, host.random(), &mut effects)
            .map_err(|error| {
                Failure::new(ErrorCode::InvalidRequest, format!("{error}; nothing was done. Run plan again"))
            })?;
    let mut asked = Asked::new();
    loop {
        for effect in effects.drain(..) {
            match effect {
                Effect::Done(outcome) => return Ok(outcome),
                Effect::Prepare { .. } | Effect::Accept { .. } | Effect::Fetch { .. } => {
                    asked.push(Box::pin(ask(host, &parent, effect)));
                }
            }
        }
        let until = proposer.next_deadline().unwrap_or(deadline);
        let rest = Duration::from_millis(until.0.saturating_sub(host.now().0));
        let next = async { if asked.is_empty() { pending().await } else { asked.next().await } };
        match host.timeout(rest, next).await.flatten() {
            Some(Event::Answer { from, ballot, answer }) => {
                proposer.answer(host.now(), host.random(), from, ballot, answer, &mut effects);
            }
            Some(Event::Layout(layout)) => proposer.fetched(&layout, &mut effects),
            Some(Event::Nothing) => {}
            None => proposer.tick(host.now(), host.random(), &mut effects),
        }
    }
}

/// Sends one of the proposer's requests. If there is no response, the proposer decides whether to retry.
async fn ask(host: &impl Host, parent: &Layout, effect: Effect) -> Event {
    let answered = |from: NodeIndex, ballot: Ballot, answer: Result<AcceptorReply, Failure>| match answer {
        Ok(answer) => Event::Answer { from, ballot, answer },
        Err(failure) => {
            tracing::debug!(target: LOG, acceptor = from.0, why = %failure.message, "an acceptor did not respond");
            Event::Nothing
        }
    };
    let vote = async |to: NodeIndex, request: BallotRequest| {
        let ballot = request.ballot;
        match parent.member(to) {
            Some(me) if me.id == host.id() => answered(to, ballot, host.vote(me, &request).await),
            Some(member) => answered(to, ballot, vote_when_current(host, member, &request).await),
            None => Event::Nothing,
        }
    };
    match effect {
        Effect::Prepare { to, epoch, ballot } => vote(to, BallotRequest { epoch, ballot, layout: None }).await,
        Effect::Accept { to, epoch, ballot, layout } => {
            vote(to, BallotRequest { epoch, ballot, layout: Some(layout) }).await
        }
        Effect::Fetch { from, epoch } => match parent.member(from) {
            Some(me) if me.id == host.id() => {
                host.ring().layout(epoch).map_or(Event::Nothing, |layout| Event::Layout(Box::new((**layout).clone())))
            }
            Some(member) => match host.next_layout(member, parent).await {
                Ok(layout) => Event::Layout(Box::new(layout)),
                Err(_) => Event::Nothing,
            },
            None => Event::Nothing,
        },
        Effect::Done(_) => Event::Nothing,
    }
}

/// An acceptor that lacks the parent layout fetches it within milliseconds. Asking again before the proposer would lets
/// layouts follow each other quickly, as when several buckets are created at once.
async fn vote_when_current(
    host: &impl Host,
    member: &Member,
    request: &BallotRequest,
) -> Result<AcceptorReply, Failure> {
    for pause_ms in BEHIND_PAUSES_MS {
        match host.vote(member, request).await {
            Ok(AcceptorReply::Behind(_)) => host.sleep(Duration::from_millis(pause_ms)).await,
            answer => return answer,
        }
    }
    host.vote(member, request).await
}
