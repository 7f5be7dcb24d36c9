//! This node as a Paxos acceptor for layouts: promises and accepted layouts are durable before they are answered, so that no restart makes
//! it vote twice.

use std::sync::Arc;

use dynamo::{
    acceptor::{Acceptor, AcceptorReply},
    operation::{ErrorCode, Failure},
};
use parking_lot::Mutex;
use schema::convert::BallotRequest;

use super::Membership;

/// The acceptor's state; read from the store at the first request.
#[derive(Debug, Default)]
pub(crate) struct LocalAcceptor(Mutex<Option<Acceptor>>);

impl Membership {
    /// Answers a proposer. The answer is durable before it is sent; the wait for the disk happens on another thread.
    pub async fn answer_proposer(self: &Arc<Self>, request: BallotRequest) -> Result<AcceptorReply, Failure> {
        let acceptor = Arc::clone(self);
        super::unblocked(move || acceptor.vote_now(&request)).await
    }

    fn vote_now(&self, request: &BallotRequest) -> Result<AcceptorReply, Failure> {
        let unsaved = |error: store::OpenError| {
            let message = format!("could not read or persist this node's acceptor state: {error}; it did not vote");
            Failure::new(ErrorCode::Internal, message)
        };
        let mut held = self.acceptor.0.lock();
        let newest = self.layout();
        let before = match held.take() {
            Some(acceptor) => acceptor,
            None => Acceptor::restore(newest.epoch, self.store.acceptor().map_err(unsaved)?.as_deref()),
        };
        let mut acceptor = before.clone();
        let answer = match &request.layout {
            None => acceptor.prepare(self.id, &newest, request.epoch, request.ballot),
            Some(layout) => acceptor.accept(self.id, &newest, request.epoch, request.ballot, layout),
        };
        if acceptor != before {
            // Nothing is kept in memory until it is durable: after a failure the state is read from the store again.
            self.store.put_acceptor(&acceptor.encode()).map_err(unsaved)?;
        }
        *held = Some(acceptor);
        Ok(answer)
    }
}
