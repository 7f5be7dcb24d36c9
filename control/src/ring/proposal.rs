//! Drives the [`Proposer`] of one layout until the layout is decided or the time is up: sends its requests to the acceptors, and wakes it
//! at its deadlines.

use std::{sync::Arc, time::Duration};

use dynamo::{
    acceptor::{AcceptorReply, Ballot},
    layout::{Layout, Member, NodeIndex},
    operation::{ErrorCode, Failure},
    proposer::{Effect, ProposalOutcome, Proposer},
};
use futures_util::{StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};

use schema::convert::BallotRequest;

use super::{Membership, RingCalls, ring_calls::source};
use crate::clock::jitter;

/// How long the acceptors may take to decide: several attempts of several round trips and writes to a disk. An operator waits for it.
const PROPOSAL_TIME_MS: u64 = 5_000;

/// The pauses before an acceptor that is behind is asked again; together less than [`dynamo::proposer::RESEND_MS`].
const BEHIND_PAUSES_MS: [u64; 6] = [2, 4, 8, 16, 32, 64];

/// The answer of an acceptor, or a layout that was fetched.
enum Said {
    Answer { from: NodeIndex, ballot: Ballot, answer: AcceptorReply },
    Layout(Box<Layout>),
    Nothing,
}

type Asked<'a> = FuturesUnordered<LocalBoxFuture<'a, Said>>;

/// Proposes a layout to the acceptors of its parent.
pub(crate) async fn propose(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    parent: Arc<Layout>,
    layout: &Layout,
) -> Result<ProposalOutcome, Failure> {
    tracing::info!(epoch = layout.epoch, "proposing a layout to the acceptors");
    let mut effects = Vec::new();
    let deadline = node.now().after(PROPOSAL_TIME_MS);
    let mut proposer =
        Proposer::new(node.now(), deadline, node.id, Arc::clone(&parent), layout, jitter(), &mut effects).map_err(
            |error| {
                Failure::with_message(ErrorCode::InvalidRequest, format!("{error}; nothing was done. Run plan again"))
            },
        )?;
    let mut asked = Asked::new();
    loop {
        for effect in effects.drain(..) {
            match effect {
                Effect::Done(outcome) => return Ok(outcome),
                Effect::Prepare { .. } | Effect::Accept { .. } | Effect::Fetch { .. } => {
                    asked.push(Box::pin(ask(node, peers, &parent, effect)));
                }
            }
        }
        let until = proposer.next_deadline().unwrap_or(deadline);
        let rest = Duration::from_millis(until.0.saturating_sub(node.now().0));
        tokio::select! {
            Some(said) = asked.next() => match said {
                Said::Answer { from, ballot, answer } => {
                    proposer.answer(node.now(), jitter(), from, ballot, answer, &mut effects);
                }
                Said::Layout(layout) => proposer.fetched(&layout, &mut effects),
                Said::Nothing => {}
            },
            () = tokio::time::sleep(rest) => proposer.tick(node.now(), jitter(), &mut effects),
        }
    }
}

/// Carries out a request of the proposer. If it has no answer, the proposer decides whether to repeat it.
async fn ask(node: &Arc<Membership>, peers: &impl RingCalls, parent: &Layout, effect: Effect) -> Said {
    let answered = |from: NodeIndex, ballot: Ballot, answer: Result<AcceptorReply, Failure>| match answer {
        Ok(answer) => Said::Answer { from, ballot, answer },
        Err(failure) => {
            tracing::debug!(acceptor = from.0, why = %failure.message, "an acceptor did not respond");
            Said::Nothing
        }
    };
    let vote = async |to: NodeIndex, request: BallotRequest| {
        let ballot = request.ballot;
        match acceptor_node(node, parent, to) {
            AcceptorNode::Me => answered(to, ballot, node.answer_proposer(request).await),
            AcceptorNode::Other(member) => answered(to, ballot, vote_when_current(peers, member, &request).await),
            AcceptorNode::NoMember => Said::Nothing,
        }
    };
    match effect {
        Effect::Prepare { to, epoch, ballot } => vote(to, BallotRequest { epoch, ballot, layout: None }).await,
        Effect::Accept { to, epoch, ballot, layout } => {
            vote(to, BallotRequest { epoch, ballot, layout: Some(layout) }).await
        }
        Effect::Fetch { from, epoch } => match acceptor_node(node, parent, from) {
            AcceptorNode::Me => {
                node.ring().layout(epoch).map_or(Said::Nothing, |layout| Said::Layout(Box::new((**layout).clone())))
            }
            AcceptorNode::Other(member) => match source(node, peers, member).next(parent).await {
                Ok(layout) => Said::Layout(Box::new(layout)),
                Err(_) => Said::Nothing,
            },
            AcceptorNode::NoMember => Said::Nothing,
        },
        Effect::Done(_) => Said::Nothing,
    }
}

/// An acceptor that lacks the parent layout fetches it within milliseconds. Asking again before the proposer would lets layouts follow
/// each other quickly, as when several buckets are created at once.
async fn vote_when_current(
    peers: &impl RingCalls,
    member: &Member,
    request: &BallotRequest,
) -> Result<AcceptorReply, Failure> {
    for pause_ms in BEHIND_PAUSES_MS {
        match peers.vote(member, request).await {
            Ok(AcceptorReply::Behind(_)) => tokio::time::sleep(Duration::from_millis(pause_ms)).await,
            answer => return answer,
        }
    }
    peers.vote(member, request).await
}

enum AcceptorNode<'a> {
    Me,
    Other(&'a Member),
    NoMember,
}

fn acceptor_node<'a>(node: &Membership, parent: &'a Layout, index: NodeIndex) -> AcceptorNode<'a> {
    match parent.member(index) {
        Some(member) if member.id == node.id => AcceptorNode::Me,
        Some(member) => AcceptorNode::Other(member),
        None => AcceptorNode::NoMember,
    }
}
