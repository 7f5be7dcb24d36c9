//! The state shared by all parts of one connection: the reader, the writer, the RPC layer (`capnp-rpc`) and the owner's
//! handle.
//!
//! It is used on one thread, and no `RefCell` borrow is held across a call into another part. Only the `async` methods,
//! such as [`ConnectionState::closed`] and [`ConnectionState::writer_stopped`], wait.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::task::{Poll, Waker};

use capnp::message::{Builder, HeapAllocator};
use capnp_rpc::rpc_capnp::{cap_descriptor, message};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::budget::Budget;
use crate::calls::{Calls, Kind, classify, payload_of};
use crate::close_reason::CloseReason;
use crate::direct::DirectRoute;
use crate::direct_method::Questions;
use crate::direct_server::Routes;
use crate::limits::Limits;
use crate::outgoing::Outgoing;
use crate::reader::Incoming;

/// The size of the answer to a cancelled call, which has no results.
const CANCELED_WORDS: u32 = 8;

/// The state of one connection.
pub(crate) struct ConnectionState {
    pub(crate) limits: Limits,
    pub(crate) outgoing: RefCell<Outgoing>,
    pub(crate) traffic: Traffic,
    pub(crate) direct: OnceCell<DirectRoute>,
    pub(crate) questions: Questions,
    pub(crate) routes: Routes,
    /// A copy of the latest answer with capabilities.
    pub(crate) grant: RefCell<Option<Incoming>>,
    frame_limit_bytes: Cell<usize>,
    budget: RefCell<Budget>,
    is_admitted: Cell<bool>,
    calls: RefCell<Calls>,
    reason: OnceCell<CloseReason>,
    has_shut_down: Cell<bool>,
    is_written_out: Cell<bool>,
    is_reader_paused: Cell<bool>,
    reader: WakerSlot,
    writer: WakerSlot,
    changed: Notify,
}

/// Bytes sent and received.
pub(crate) struct Traffic {
    pub(crate) received_bytes: Cell<u64>,
    pub(crate) sent_bytes: Cell<u64>,
    pub(crate) last_received: Cell<Instant>,
}

/// The waker of a waiting task. It is kept as long as the task stays the same, which avoids most clones.
#[derive(Default)]
struct WakerSlot(RefCell<Option<Waker>>);

impl ConnectionState {
    pub(crate) fn new(limits: Limits, budget: Budget) -> Rc<Self> {
        Rc::new(Self {
            outgoing: RefCell::default(),
            traffic: Traffic {
                received_bytes: Cell::new(0),
                sent_bytes: Cell::new(0),
                last_received: Cell::new(Instant::now()),
            },
            direct: OnceCell::new(),
            questions: Questions::default(),
            routes: Routes::default(),
            grant: RefCell::default(),
            frame_limit_bytes: Cell::new(limits.frame_bytes_before_hello.min(limits.frame_bytes)),
            budget: RefCell::new(budget),
            is_admitted: Cell::new(limits.hello_timeout.is_none()),
            calls: RefCell::default(),
            reason: OnceCell::new(),
            has_shut_down: Cell::new(false),
            is_written_out: Cell::new(false),
            is_reader_paused: Cell::new(false),
            reader: WakerSlot::default(),
            writer: WakerSlot::default(),
            changed: Notify::new(),
            limits,
        })
    }

    pub(crate) fn frame_limit_bytes(&self) -> usize {
        self.frame_limit_bytes.get()
    }

    pub(crate) fn budget(&self) -> Budget {
        self.budget.borrow().clone()
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.is_admitted.get()
    }

    /// To be called when the peer has authenticated: allows full frames, charged to `budget`.
    pub(crate) fn admit(&self, budget: Budget) {
        self.is_admitted.set(true);
        self.frame_limit_bytes.set(self.limits.frame_bytes);
        self.budget.replace(budget);
        self.reader.wake();
    }

    pub(crate) fn running_calls(&self) -> usize {
        self.calls.borrow().running()
    }

    pub(crate) fn own_calls(&self) -> usize {
        self.calls.borrow().own()
    }

    /// Whether another call of the peer may be taken now. If not, the reader pauses, and is woken when one may.
    pub(crate) fn try_take_call(&self) -> bool {
        let has_room = self.may_take_call();
        self.is_reader_paused.set(!has_room);
        has_room
    }

    fn resume_reader(&self) {
        if self.is_reader_paused.get() && self.may_take_call() {
            self.is_reader_paused.set(false);
            self.reader.wake();
        }
    }

    fn may_take_call(&self) -> bool {
        let calls = self.calls.borrow();
        // With own calls outstanding, one of their answers may be behind the call that would have to wait, and the
        // handlers that keep this connection at its limit may be waiting for that answer.
        calls.own() > 0
            || (calls.running() < self.limits.calls_in_flight
                && self.outgoing.borrow().queued_bytes() <= self.limits.outgoing_pause_bytes)
    }

    /// Follows a message from the peer that is about to be handled.
    pub(crate) fn on_received(&self, kind: Kind) -> Result<(), CloseReason> {
        let mut calls = self.calls.borrow_mut();
        // The RPC layer would not notice this for a direct call, which could then evade the limits on calls.
        if let Kind::Ask(question) = kind
            && calls.is_unfinished(question)
        {
            return Err(CloseReason::Protocol { detail: format!("question id {question} is in use") });
        }
        calls.on_received(kind);
        let limit = self.limits.answers_unfinished;
        if calls.unfinished() > limit {
            return Err(CloseReason::TooManyAnswers { answers: calls.unfinished(), limit });
        }
        Ok(())
    }

    /// Tracks a `Finish` from the peer. Returns true if it must be withheld from the RPC layer until
    /// [`ConnectionState::next_closing`] returns its call.
    pub(crate) fn cancel(&self, question: u32) -> bool {
        self.calls.borrow_mut().cancel(question)
    }

    /// To be called when a message from the peer uses the results of this call.
    pub(crate) fn build_upon(&self, question: u32) {
        self.calls.borrow_mut().build_upon(question);
    }

    /// Ready when the peer has cancelled a running call.
    pub(crate) fn poll_cancelled(&self, question: u32, handler: &Waker) -> Poll<()> {
        self.calls.borrow_mut().poll_cancelled(question, handler)
    }

    /// A cancelled call that has been answered: its `Finish` may be passed to the RPC layer.
    pub(crate) fn next_closing(&self) -> Option<u32> {
        self.calls.borrow_mut().next_closing()
    }

    /// Queues a message of the RPC layer. It never waits: if too much is queued, the connection ends.
    pub(crate) fn send(&self, message: &Rc<Builder<HeapAllocator>>) {
        if self.reason.get().is_some_and(|reason| !reason.lets_queue_drain()) {
            return;
        }
        let instead = match self.follow_sent(message) {
            Ok(instead) => instead,
            Err(reason) => {
                self.end(reason);
                return;
            }
        };
        let queued_bytes = {
            let mut outgoing = self.outgoing.borrow_mut();
            outgoing.push(instead.as_ref().unwrap_or(message));
            outgoing.queued_bytes()
        };
        let limit_bytes = self.limits.outgoing_bytes;
        if queued_bytes > limit_bytes {
            self.end(CloseReason::OutgoingOverflow { queued_bytes, limit_bytes });
        } else {
            self.writer.wake();
        }
    }

    /// Follows a message of the RPC layer, and returns the message to send instead, if any.
    fn follow_sent(&self, message: &Builder<HeapAllocator>) -> Result<Option<Rc<Builder<HeapAllocator>>>, CloseReason> {
        let root = message.get_root_as_reader::<message::Reader<'_>>()?;
        let (kind, capabilities) = classify(root)?;
        if capabilities > 0 {
            self.check_exports(root)?;
            self.routes.forget();
        }
        let mut instead = None;
        if let Kind::Answer { question, .. } = kind
            && self.calls.borrow().is_cancelled(question)
        {
            // The caller no longer waits for the results. But capabilities among them belong to the peer already, and
            // must reach it.
            instead = (capabilities == 0).then(|| cancelled_answer(question));
            self.reader.wake();
        }
        self.calls.borrow_mut().on_sent(kind);
        self.resume_reader();
        Ok(instead)
    }

    /// The RPC layer gives a new export the lowest free number, so a number beyond the limit means that there are more
    /// exports than allowed.
    fn check_exports(&self, root: message::Reader<'_>) -> Result<(), CloseReason> {
        let Some(payload) = payload_of(root)? else {
            return Ok(());
        };
        for descriptor in payload.get_cap_table()? {
            let export = match descriptor.which() {
                Ok(cap_descriptor::SenderHosted(export) | cap_descriptor::SenderPromise(export)) => export as usize,
                Ok(_) | Err(capnp::NotInSchema(_)) => continue,
            };
            if export >= self.limits.capabilities {
                return Err(CloseReason::TooManyCapabilities { count: export + 1, limit: self.limits.capabilities });
            }
        }
        Ok(())
    }

    /// To be called when the writer has written `bytes`.
    pub(crate) fn on_written(&self, bytes: usize) {
        let traffic = &self.traffic.sent_bytes;
        traffic.set(traffic.get() + bytes as u64);
        let left_bytes = self.outgoing.borrow().queued_bytes();
        let was_paused = left_bytes + bytes > self.limits.outgoing_pause_bytes;
        if was_paused && left_bytes <= self.limits.outgoing_pause_bytes {
            self.resume_reader();
            self.changed.notify_waiters();
        }
    }

    /// Ends the connection. Only the first reason counts.
    pub(crate) fn end(&self, reason: CloseReason) {
        let lets_queue_drain = reason.lets_queue_drain();
        if self.reason.set(reason).is_err() {
            return;
        }
        if !lets_queue_drain {
            self.outgoing.borrow_mut().clear();
        }
        self.questions.fail_all();
        self.reader.wake();
        self.writer.wake();
        self.changed.notify_waiters();
    }

    /// Why the connection ended, if it has.
    pub(crate) fn reason(&self) -> Option<&CloseReason> {
        self.reason.get()
    }

    /// Waits for the end of the connection.
    pub(crate) async fn closed(&self) -> CloseReason {
        loop {
            if let Some(reason) = self.reason.get() {
                return reason.clone();
            }
            self.changed.notified().await;
        }
    }

    /// Waits until so little is queued that further answers may be built, or the connection has ended.
    pub(crate) async fn wait_for_outgoing_space(&self) {
        while self.reason.get().is_none() && self.outgoing.borrow().queued_bytes() > self.limits.outgoing_pause_bytes {
            self.changed.notified().await;
        }
    }

    /// To be called when nothing more will be sent: the writer may stop when the queue is empty.
    pub(crate) fn shut_down(&self) {
        self.has_shut_down.set(true);
        self.writer.wake();
    }

    pub(crate) fn has_shut_down(&self) -> bool {
        self.has_shut_down.get()
    }

    /// To be called when the writer has stopped.
    pub(crate) fn set_writer_stopped(&self) {
        self.is_written_out.set(true);
        self.changed.notify_waiters();
    }

    /// Waits until the writer has stopped.
    pub(crate) async fn writer_stopped(&self) {
        while !self.is_written_out.get() {
            self.changed.notified().await;
        }
    }

    /// Wakes the task of `waker` when the connection ends, a call may be taken in, or the peer is admitted.
    pub(crate) fn park_reader(&self, waker: &Waker) {
        self.reader.park(waker);
    }

    /// Wakes the task of `waker` when there is something to write or the connection ends.
    pub(crate) fn park_writer(&self, waker: &Waker) {
        self.writer.park(waker);
    }
}

/// The answer to a call that its caller has cancelled.
fn cancelled_answer(question: u32) -> Rc<Builder<HeapAllocator>> {
    let mut message = Builder::new(HeapAllocator::new().first_segment_words(CANCELED_WORDS));
    let mut answer = message.init_root::<message::Builder<'_>>().init_return();
    answer.set_answer_id(question);
    answer.set_release_param_caps(false);
    answer.set_canceled(());
    Rc::new(message)
}

impl WakerSlot {
    fn park(&self, waker: &Waker) {
        let mut slot = self.0.borrow_mut();
        match slot.as_mut() {
            Some(parked) => parked.clone_from(waker),
            None => *slot = Some(waker.clone()),
        }
    }

    fn wake(&self) {
        // The waker is taken, so that another wake-up costs nothing; the task sets it again when it has to wait again.
        let parked = self.0.borrow_mut().take();
        if let Some(waker) = parked {
            waker.wake();
        }
    }
}
