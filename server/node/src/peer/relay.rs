//! Messages between the workers of one node, for rings in which only one worker connects to each peer. The others relay their
//! operations through that worker, which returns the results and reports whether the peer is reachable.

use std::{mem, sync::Arc};

use dynamo::{
    command::Command,
    coordinator::{CallId, ForwardFailed, Input, PeerCallResult},
    layout::NodeIndex,
    operation::Reply,
    replica::ReplicaRequest,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::outbox::{Urgency, WAITING_BYTES_MAX, Waiting};

/// A mailbox's capacity, as a multiple of that of a peer's send queue. It fills up only if its worker stalls.
const QUEUES_PER_MAILBOX: usize = 4;

/// The coordinator that waits for a result.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub worker: usize,
    pub call: CallId,
}

/// An operation for another node's replica. A read repair has no caller.
pub(crate) type Ask = (Option<Caller>, ReplicaRequest);

/// An operation for another node's coordinator.
pub(crate) type Forward = (Caller, Command);

/// A request to the worker that connects to the peer.
#[expect(clippy::large_enum_variant, reason = "the large variant is the common one")]
pub(crate) enum Request {
    Ask(NodeIndex, Waiting<Ask>, Urgency),
    Forward(NodeIndex, Box<Waiting<Forward>>),
}

/// A notification from the worker that connects to the peer.
pub enum Notice {
    Answered(NodeIndex, CallId, PeerCallResult),
    Forwarded(CallId, Box<Result<Reply, ForwardFailed>>),
    Unsent(Box<Input>),
    Reachable(NodeIndex, bool),
    /// The round-trip time to a peer, in milliseconds.
    Distance(NodeIndex, u32),
}

#[derive(Default)]
pub struct Mail {
    pub(super) requests: Vec<Request>,
    /// Unbounded, because each is the result of a request, or a change of a peer's state.
    pub(super) notices: Vec<Notice>,
    request_bytes: usize,
}

#[derive(Default)]
pub(crate) struct Mailbox {
    mail: Mutex<Mail>,
    pub arrived: Notify,
}

/// One worker's access to the mailboxes. It collects what one step of the worker produces, and delivers it in one batch.
pub(super) struct Relay {
    pub(super) worker: usize,
    mailboxes: Arc<[Mailbox]>,
    mailbox_bytes: usize,
    /// By worker.
    outgoing: Vec<Mail>,
    has_outgoing: bool,
}

impl Relay {
    pub(super) fn new(worker: usize, mailboxes: Arc<[Mailbox]>, queue_bytes: usize) -> Self {
        let outgoing = mailboxes.iter().map(|_| Mail::default()).collect();
        let mailbox_bytes = QUEUES_PER_MAILBOX * queue_bytes.min(WAITING_BYTES_MAX);
        Self { worker, mailboxes, mailbox_bytes, outgoing, has_outgoing: false }
    }

    pub(super) fn request(&mut self, worker: usize, request: Request, bytes: usize) {
        self.outgoing[worker].request_bytes += bytes + size_of::<Request>();
        self.outgoing[worker].requests.push(request);
        self.has_outgoing = true;
    }

    pub(super) fn notify(&mut self, worker: usize, notice: Notice) {
        self.outgoing[worker].notices.push(notice);
        self.has_outgoing = true;
    }

    /// Notifies all other workers.
    pub(super) fn announce(&mut self, notice: impl Fn() -> Notice) {
        for worker in 0..self.outgoing.len() {
            if worker != self.worker {
                self.notify(worker, notice());
            }
        }
    }

    /// Delivers what was collected. Returns the requests for workers whose mailboxes are full.
    pub(super) fn flush(&mut self) -> Vec<Request> {
        let mut refused = Vec::new();
        if !mem::take(&mut self.has_outgoing) {
            return refused;
        }
        for (outgoing, mailbox) in self.outgoing.iter_mut().zip(&*self.mailboxes) {
            if outgoing.requests.is_empty() && outgoing.notices.is_empty() {
                continue;
            }
            let (Mail { requests, notices, request_bytes }, mut mail) = (mem::take(outgoing), mailbox.mail.lock());
            mail.notices.extend(notices);
            if mail.request_bytes < self.mailbox_bytes {
                mail.request_bytes += request_bytes;
                mail.requests.extend(requests);
            } else {
                refused.extend(requests);
            }
            drop(mail);
            mailbox.arrived.notify_one();
        }
        refused
    }
}

impl Mailbox {
    pub(crate) fn take(&self) -> Mail {
        mem::take(&mut *self.mail.lock())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dynamo::{
        ident::StoreKey,
        layout::{NodeIndex, View},
        replica::{ReplicaAction, ReplicaRequest},
        tick::Tick,
    };

    use super::{Mailbox, Notice, QUEUES_PER_MAILBOX, Relay, Request, Urgency, Waiting};

    #[test]
    fn a_full_mailbox_refuses_requests_but_not_notices_until_it_is_emptied() {
        const BYTES: usize = 1 << 20;
        let mailboxes: Arc<[Mailbox]> = Arc::new([Mailbox::default(), Mailbox::default()]);
        let mut relay = Relay::new(0, Arc::clone(&mailboxes), BYTES);
        let mut refused = || {
            let view = View { prefix: 0, bits: 0, lo: 1, hi: 1 };
            let read = ReplicaRequest { view, store_key: StoreKey([0; 32]), action: ReplicaAction::Read };
            let waiting = Waiting { item: (None, read), bytes: BYTES, deadline: Tick(1), trace: None };
            relay.request(1, Request::Ask(NodeIndex(1), waiting, Urgency::Awaited), BYTES);
            relay.announce(|| Notice::Reachable(NodeIndex(0), true));
            relay.flush().len()
        };
        (0..QUEUES_PER_MAILBOX).for_each(|_| assert_eq!(refused(), 0));
        assert_eq!(refused(), 1);
        let mail = mailboxes[1].take();
        assert_eq!((mail.requests.len(), mail.notices.len()), (QUEUES_PER_MAILBOX, QUEUES_PER_MAILBOX + 1));
        assert_eq!(refused(), 0);
        assert!(mailboxes[0].take().notices.is_empty());
    }
}
