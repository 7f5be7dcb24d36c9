//! Moves bytes between a caller's socket and its [`Input`] and [`Output`], within the memory limits, while the
//! connection waits for something else.
//!
//! It keeps reading while commands run and replies are unread. Many clients send a whole pipeline before they read, and
//! send all of it again if they are blocked for a few seconds or the connection closes.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use tokio::{
    io::AsyncWriteExt,
    time::{Sleep, sleep, timeout},
};
use wire::{Arrivals, Socket};

use crate::{
    BUFFER_BYTES_MAX,
    deadline::Deadline,
    input::Input,
    memory::{FULL, Share},
    output::Output,
    reply::{Protocol, Reply},
    server::Shared,
};

/// How long a caller may leave its replies unread while the reply buffer is full or the connection is closing.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a socket stays open after its last reply. Input on a closed socket triggers a TCP reset, which discards
/// unread replies.
const LINGER: Duration = Duration::from_secs(5);

/// How often it checks on what no socket event reports, such as memory that other connections have released.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Link {
    shared: Rc<Shared>,
    socket: Socket,
    pub(crate) input: Input,
    output: Output,
    pub(crate) memory: Share,
    /// How much input may wait for its turn.
    pub(crate) ahead_bytes_max: usize,
    /// Whether the last byte of the replies waits until the input has ended.
    pub(crate) keeps_last_byte: bool,
    read_at: Instant,
    is_closing: bool,
    check: Option<Pin<Box<Sleep>>>,
}

impl Link {
    pub(crate) fn new(shared: Rc<Shared>, socket: Socket, arrivals: Arrivals) -> Self {
        Self {
            memory: Share::of(&shared.metrics.buffered_bytes),
            shared,
            socket,
            input: Input::new(arrivals),
            output: Output::new(),
            ahead_bytes_max: 0,
            keeps_last_byte: false,
            read_at: Instant::now(),
            is_closing: false,
            check: None,
        }
    }

    pub(crate) fn add_reply(&mut self, reply: &Reply, protocol: Protocol) {
        self.output.push(reply, protocol);
        self.count_memory();
    }

    /// Whether the caller must read some replies before more commands may run.
    pub(crate) fn is_full(&self) -> bool {
        self.output.bytes() >= BUFFER_BYTES_MAX || !self.memory.allows(self.output.bytes())
    }

    /// Whether the caller has sent more than the requests that were taken.
    pub(crate) fn has_input(&self) -> bool {
        self.input.has_new() || self.input.is_within_request() || self.socket.has_unread()
    }

    /// Sends and reads until `work` completes.
    pub(crate) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            let result = work.as_mut().poll(context);
            if result.is_pending() {
                self.transfer(context, false);
            }
            result
        })
        .await
    }

    /// Waits until there is new input, or none will come.
    pub(crate) async fn receive(&mut self) {
        self.until(true, |link| link.input.has_new() || link.input.has_ended).await;
    }

    pub(crate) async fn make_room(&mut self) {
        self.until(false, |link| !link.is_full()).await;
    }

    /// Sends the remaining replies, and closes the connection.
    pub(crate) async fn close(&mut self) -> io::Result<()> {
        self.input.discard();
        self.is_closing = true;
        self.until(false, |link| link.output.is_sent()).await;
        timeout(STALL_TIMEOUT, self.socket.shutdown()).await??;
        let linger = LINGER.saturating_sub(self.output.moved_at.elapsed());
        drop(timeout(linger, tokio::io::copy(&mut self.socket, &mut tokio::io::sink())).await);
        Ok(())
    }

    async fn until(&mut self, needs_input: bool, is_done: impl Fn(&Self) -> bool) {
        poll_fn(|context| {
            self.transfer(context, needs_input);
            if is_done(self) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// `needs_input` if no complete request is waiting.
    fn transfer(&mut self, context: &mut Context<'_>, needs_input: bool) {
        // A caller that waits for its replies must not get the last of them yet, or its next command would pass for part
        // of the tail. The others are sent, because the reset from a closed socket discards its tail.
        let expects_tail = self.input.expects_tail();
        let keeps_last_byte = expects_tail || self.keeps_last_byte && !self.input.has_ended;
        if let Poll::Ready(Err(_)) = self.output.poll_send(&mut self.socket, context, keeps_last_byte) {
            self.output.discard();
        }
        let is_paused = self.read(context, needs_input);
        let must_be_read = self.is_full() || self.is_closing && !self.output.is_sent();
        if must_be_read && self.output.moved_at.max(self.read_at).elapsed() >= STALL_TIMEOUT {
            self.shared.metrics.refuse(b"buffers", "a caller did not read its replies");
            self.output.discard();
            self.input.has_ended = true;
        }
        self.count_memory();
        self.check = (expects_tail || is_paused || must_be_read).then(|| Box::pin(sleep(CHECK_INTERVAL)));
        if self.check.as_mut().is_some_and(|check| check.poll_unpin(context).is_ready()) {
            context.waker().wake_by_ref();
        }
    }

    /// Returns whether it has stopped for lack of memory. The runtime's budget for each task ends a long loop.
    fn read(&mut self, context: &mut Context<'_>, needs_input: bool) -> bool {
        while !self.input.has_ended {
            self.count_memory();
            let (bytes, is_needed) = (self.input.bytes(), needs_input && !self.input.has_new());
            let may_read = match is_needed {
                true => self.memory.allows(bytes),
                false => bytes < self.ahead_bytes_max && self.memory.allows_ahead(bytes),
            };
            if !may_read {
                // Incomplete requests that fill the memory would wait for each other forever.
                if !is_needed || !Deadline::after(self.input.arrived(), self.shared.config.timeout).is_late() {
                    self.input.arrivals.note_pause();
                    return true;
                }
                self.shared.metrics.refuse(b"buffers", FULL);
                self.input.skip();
            }
            if self.input.poll_read(&mut self.socket, context).is_pending() {
                break;
            }
            self.read_at = Instant::now();
        }
        false
    }

    fn count_memory(&mut self) {
        self.memory.resize(self.input.bytes() + self.output.bytes());
    }
}
