//! Reads frames from a byte stream. Small frames are read many per system call; a large one is read directly into its
//! own allocation, which grows only as its bytes arrive.
//!
//! A connection holds at most one incomplete frame, and one message that waits for the shared memory budget. While it
//! waits for that budget or for the limit on calls in flight, it stops reading, so that TCP applies backpressure to the
//! peer.

use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use capnp::Word;
use capnp::message::{Reader as Message, ReaderOptions};
use capnp_rpc::rpc_capnp::message;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::budget::Permit;
use crate::calls::{Kind, classify, pipelined_on};
use crate::cancel::Call;
use crate::close_reason::CloseReason;
use crate::connection_state::ConnectionState;
use crate::direct::{DirectAnswer, QUESTION_FIRST};
use crate::direct_server::DirectServer;
use crate::frame::{Segments, Table, WORD_BYTES, parse_table};
use crate::limits::Limits;
use crate::pool::{BUFFER_BYTES, Pool, READING};

/// This many bytes of a large frame must arrive before its full length is claimed from the budget. Announcing a length
/// costs the sender nothing, so it must not take memory from other connections.
const CLAIM_THRESHOLD_BYTES: usize = 32 * 1024;

/// A frame's timeout restarts each time this many more bytes arrive, so that large frames can cross slow links. It does
/// not restart while the budget is exhausted, or slow senders could keep others waiting for memory.
const PROGRESS_BYTES: usize = 64 * 1024;

/// A large body starts with this much memory and doubles when it is full.
const BODY_START_WORDS: usize = 16 * 1024;

/// A partial frame up to this size is moved to memory of its own, so that waiting for the rest does not hold a buffer.
const PARKED_BYTES: usize = 4 * 1024;

/// Maximum average number of times that a decoder may visit each word of a message. More visits indicate pointers that
/// share a target.
const TRAVERSALS: usize = 4;

/// The minimum traversal limit, for short messages, whose envelope is normally read several times.
const TRAVERSAL_FLOOR_WORDS: usize = 8 * 1024;

/// The reader yields to the thread's other tasks after this many messages that bypass `capnp-rpc`.
const DIRECT_MESSAGES_PER_TURN: usize = 64;

/// A received message with its claim on the budget.
pub(crate) struct Incoming {
    message: Message<Segments>,
    _permit: Option<Permit>,
    /// The call that it begins, if any.
    pub(crate) call: Option<Call>,
}

impl Incoming {
    pub(crate) fn new(segments: Segments, limits: &Limits) -> Self {
        let options = ReaderOptions {
            traversal_limit_in_words: Some((TRAVERSALS * segments.words()).max(TRAVERSAL_FLOOR_WORDS)),
            nesting_limit: limits.nesting,
        };
        Self { message: Message::new(segments, options), _permit: None, call: None }
    }

    pub(crate) fn root(&self) -> capnp::Result<capnp::any_pointer::Reader<'_>> {
        if let Some(call) = &self.call {
            call.record_read();
        }
        self.message.get_root()
    }
}

/// The receiving half of a connection.
pub(crate) struct FrameReader<R> {
    stream: R,
    link: Rc<ConnectionState>,
    /// The received bytes from `start` on belong to frames that were not delivered yet.
    buffer: Vec<u8>,
    start: usize,
    body: Option<Body>,
    claim: Option<Claim>,
    waiting: Option<(Incoming, Kind)>,
    /// The `Finish` of each call that is still running: at most as many as calls in flight.
    finishes: HashMap<u32, Incoming>,
    clock: FrameClock,
    direct: DirectServer,
}

/// A frame that is too large for the buffer.
struct Body {
    table: Table,
    words: Vec<Word>,
    filled_bytes: usize,
    permit: Option<Permit>,
}

/// Waits in the budget's queue for this connection.
type Claim = Pin<Box<dyn Future<Output = Option<Permit>>>>;

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(stream: R, link: Rc<ConnectionState>) -> Self {
        Self {
            stream,
            direct: DirectServer::new(Rc::clone(&link)),
            link,
            buffer: Vec::new(),
            start: 0,
            body: None,
            claim: None,
            waiting: None,
            finishes: HashMap::new(),
            clock: FrameClock::default(),
        }
    }

    /// The next message for the RPC layer; `None` at the end of the stream. Also runs direct calls.
    pub(crate) fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Incoming>, CloseReason>> {
        let received = ready!(self.poll_next(context));
        if !matches!(received, Ok(Some(_))) {
            self.give_up();
        }
        Poll::Ready(received)
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Incoming>, CloseReason>> {
        for _ in 0..DIRECT_MESSAGES_PER_TURN {
            if let Some(reason) = self.link.reason() {
                return Poll::Ready(Err(reason.clone()));
            }
            self.direct.poll_running(context);
            if let Some((question, finish)) = self.next_finish() {
                self.link.on_received(Kind::Finish(question))?;
                return Poll::Ready(Ok(Some(finish)));
            }
            let (message, kind) = match self.waiting.take() {
                Some(waiting) => waiting,
                None => match self.poll_frame(context) {
                    Poll::Ready(Ok(Some(message))) => message,
                    Poll::Ready(Ok(None)) => return Poll::Ready(Ok(None)),
                    Poll::Ready(Err(reason)) => return Poll::Ready(Err(reason)),
                    Poll::Pending => {
                        self.link.park_reader(context.waker());
                        return Poll::Pending;
                    }
                },
            };
            if let Kind::Answer { question: question @ QUESTION_FIRST.., is_final } = kind {
                let answer = DirectAnswer { message, question, is_final };
                if let Some(direct) = self.link.direct.get() {
                    // Without a receiver, nobody waits for the answer.
                    _ = direct.answers.send(answer);
                } else {
                    self.link.on_received(kind)?;
                    self.link.questions.answer(&self.link, answer)?;
                }
                continue;
            }
            if matches!(kind, Kind::Ask(_)) && !self.link.try_take_call() {
                self.waiting = Some((message, kind));
                self.link.park_reader(context.waker());
                return Poll::Pending;
            }
            if let Kind::Finish(question) = kind
                && self.link.cancel(question)
            {
                self.finishes.entry(question).or_insert(message);
                continue;
            }
            self.link.on_received(kind)?;
            if kind == Kind::Other {
                // It may release a capability.
                self.link.routes.forget();
            }
            if let Some(message) = self.direct.try_start(message, context) {
                return Poll::Ready(Ok(Some(message)));
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// The `Finish` of a call that has been answered since it arrived.
    fn next_finish(&mut self) -> Option<(u32, Incoming)> {
        let question = self.link.next_closing()?;
        self.finishes.remove(&question).map(|finish| (question, finish))
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<(Incoming, Kind)>, CloseReason>> {
        loop {
            if self.body.is_some() {
                let (segments, permit) = ready!(self.poll_body(context))?;
                return Poll::Ready(self.deliver(segments, permit).map(Some));
            }
            let available_bytes = self.buffer.len() - self.start;
            match parse_table(&self.buffer[self.start..], &self.link.limits, self.link.frame_limit_bytes())? {
                Some(table) if table.frame_bytes() <= available_bytes => {
                    let frame_bytes = table.frame_bytes();
                    let permit = ready!(self.poll_claim(frame_bytes, context));
                    let body = self.start + table.header_bytes..self.start + frame_bytes;
                    let segments = Segments::copied(table, &self.buffer[body]);
                    self.start += frame_bytes;
                    return Poll::Ready(self.deliver(segments, permit).map(Some));
                }
                Some(table) if table.frame_bytes() > BUFFER_BYTES && available_bytes >= CLAIM_THRESHOLD_BYTES => {
                    let permit = ready!(self.poll_claim(table.frame_bytes(), context));
                    self.start_body(table, permit);
                }
                Some(_) | None => match ready!(self.poll_fill_buffer(context))? {
                    0 if self.buffer.is_empty() => return Poll::Ready(Ok(None)),
                    0 => return Poll::Ready(Err(CloseReason::PeerClosedInFrame)),
                    _ => {}
                },
            }
        }
    }

    /// To be called when nothing more will be read. Handlers may keep the connection for a while, but not its memory.
    fn give_up(&mut self) {
        self.body = None;
        self.claim = None;
        self.direct.stop();
        self.drop_buffer();
    }

    /// Classifies a message, and refuses those that the RPC layer must not see.
    fn deliver(&mut self, segments: Segments, permit: Option<Permit>) -> Result<(Incoming, Kind), CloseReason> {
        self.clock.restart();
        let limits = &self.link.limits;
        let Incoming { mut message, .. } = Incoming::new(segments, limits);
        let root = message.get_root::<message::Reader<'_>>()?;
        let (kind, capabilities) = classify(root)?;
        // The RPC layer reads and stores this list, which can be much longer than its frame.
        if capabilities as usize > limits.capabilities {
            return Err(CloseReason::TooManyCapabilities { count: capabilities as usize, limit: limits.capabilities });
        }
        pipelined_on(root, |question| self.link.build_upon(question))?;
        let target = self.link.routes.target_of(root)?;
        if capabilities > 0 && matches!(kind, Kind::Answer { .. }) {
            let segments = message.into_segments();
            self.link.grant.replace(Some(Incoming::new(segments.clone(), limits)));
            message = Incoming::new(segments, limits).message;
        }
        let call = match kind {
            Kind::Ask(question) => Some(Call::new(Rc::clone(&self.link), question, target)),
            Kind::Answer { .. } | Kind::Finish(_) | Kind::Other => None,
        };
        Ok((Incoming { message, _permit: permit, call }, kind))
    }

    fn poll_claim(&mut self, bytes: usize, context: &mut Context<'_>) -> Poll<Option<Permit>> {
        let claim = match &mut self.claim {
            Some(claim) => claim,
            None => {
                let budget = self.link.budget();
                if let Some(permit) = budget.try_claim(bytes) {
                    return Poll::Ready(permit);
                }
                self.claim.insert(Box::pin(budget.claim(bytes)))
            }
        };
        let permit = ready!(claim.as_mut().poll(context));
        self.claim = None;
        // The peer is not to blame for the time spent in the budget's queue.
        self.clock.restart();
        Poll::Ready(permit)
    }

    /// Moves the bytes of a large frame that have arrived to memory of its own.
    fn start_body(&mut self, table: Table, permit: Option<Permit>) {
        let received = &self.buffer[self.start + table.header_bytes..];
        let mut words = Word::allocate_zeroed_vec(BODY_START_WORDS.min(table.body_words));
        Word::words_to_bytes_mut(&mut words)[..received.len()].copy_from_slice(received);
        self.body = Some(Body { filled_bytes: received.len(), table, words, permit });
        self.drop_buffer();
    }

    /// Reads the rest of a large frame.
    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<Result<(Segments, Option<Permit>), CloseReason>> {
        let Some(mut body) = self.body.take() else {
            unreachable!("only called with a body");
        };
        while body.filled_bytes < body.table.body_words * WORD_BYTES {
            let mut room = ReadBuf::new(body.room());
            match Pin::new(&mut self.stream).poll_read(context, &mut room) {
                Poll::Ready(Ok(())) if room.filled().is_empty() => {
                    return Poll::Ready(Err(CloseReason::PeerClosedInFrame));
                }
                Poll::Ready(Ok(())) => {
                    let bytes = room.filled().len();
                    let has_progressed = body.filled_bytes % PROGRESS_BYTES + bytes >= PROGRESS_BYTES;
                    if has_progressed && !self.link.budget().is_exhausted() {
                        self.clock.restart();
                    }
                    body.filled_bytes += bytes;
                    self.count(bytes);
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
                Poll::Pending => {
                    self.body = Some(body);
                    return self.clock.poll_overdue(&self.link, context).map(Err);
                }
            }
        }
        Poll::Ready(Ok((Segments::new(body.table, body.words), body.permit)))
    }

    /// Reads once, to the end of the buffer, and returns the number of bytes; 0 at the end of the stream.
    fn poll_fill_buffer(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, CloseReason>> {
        self.make_room();
        let read = pin!(self.stream.read_buf(&mut self.buffer)).poll(context);
        match read {
            Poll::Ready(Ok(bytes)) => {
                self.count(bytes);
                Poll::Ready(Ok(bytes))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error.into())),
            Poll::Pending if self.buffer.is_empty() => {
                self.drop_buffer();
                self.clock.stream_is_idle();
                if let Some(direct) = self.link.direct.get().filter(|_| self.link.own_calls() == 0) {
                    direct.socket.lock().set_quiet();
                }
                Poll::Pending
            }
            Poll::Pending => {
                if self.buffer.len() <= PARKED_BYTES {
                    let parked = self.buffer.as_slice().to_vec();
                    self.drop_buffer();
                    self.buffer = parked;
                }
                self.clock.poll_overdue(&self.link, context).map(Err)
            }
        }
    }

    /// Moves an incomplete frame to the front of a full-size buffer.
    fn make_room(&mut self) {
        if self.buffer.capacity() < BUFFER_BYTES {
            let mut buffer = READING.with(Pool::take).unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES));
            buffer.extend_from_slice(&self.buffer[self.start..]);
            self.buffer = buffer;
        } else {
            self.buffer.drain(..self.start);
        }
        self.start = 0;
    }

    /// Returns the buffer to the pool, with whatever is in it.
    fn drop_buffer(&mut self) {
        self.start = 0;
        let buffer = std::mem::take(&mut self.buffer);
        READING.with(|pool| pool.give_back(buffer));
    }

    fn count(&self, bytes: usize) {
        let traffic = &self.link.traffic;
        traffic.received_bytes.set(traffic.received_bytes.get() + bytes as u64);
        traffic.last_received.set(Instant::now());
    }
}

impl Body {
    /// Memory for the next bytes: never much more than what has arrived already.
    fn room(&mut self) -> &mut [u8] {
        if self.filled_bytes == self.words.len() * WORD_BYTES {
            let grown = (2 * self.words.len()).min(self.table.body_words);
            self.words.reserve_exact(grown - self.words.len());
            self.words.resize(grown, capnp::word(0, 0, 0, 0, 0, 0, 0, 0));
        }
        &mut Word::words_to_bytes_mut(&mut self.words)[self.filled_bytes..]
    }
}

/// Measures how long an incomplete frame has been waiting for its rest.
#[derive(Default)]
struct FrameClock {
    started: Option<Instant>,
    /// Not cancelled when a frame is complete, because the next frame will need it; when it ends early, it is set
    /// again.
    timer: Option<Pin<Box<Sleep>>>,
}

impl FrameClock {
    fn restart(&mut self) {
        self.started = None;
    }

    /// Drops a timer that has ended. It woke the connection then, so an idle connection soon has none.
    fn stream_is_idle(&mut self) {
        if self.timer.as_ref().is_some_and(|timer| timer.is_elapsed()) {
            self.timer = None;
        }
    }

    /// To be called whenever a frame is incomplete. Ready when the frame is overdue.
    fn poll_overdue(&mut self, link: &ConnectionState, context: &mut Context<'_>) -> Poll<CloseReason> {
        let limit = link.limits.frame_timeout;
        let deadline = *self.started.get_or_insert_with(Instant::now) + limit;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        while timer.as_mut().poll(context).is_ready() {
            if Instant::now() >= deadline {
                return Poll::Ready(CloseReason::FrameTimeout { limit });
            }
            timer.as_mut().reset(deadline);
        }
        Poll::Pending
    }
}
