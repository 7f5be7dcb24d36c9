//! The socket under an HTTP connection, with a lingering close (RFC 9112, section 9.6): closing a socket with unread input resets the
//! connection, and the client may lose the response that says what was wrong.

use std::{
    cell::RefCell,
    io::{self, IoSlice},
    pin::Pin,
    rc::{Rc, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::http::request::Parts;
use futures_util::FutureExt;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use super::arrival::estimate;
use wire::{Arrival, Arrivals, Socket, acknowledge_now};

/// Input is discarded until none has arrived for this long, and at most for [`LINGER_MAX`].
const LINGER_IDLE: Duration = Duration::from_millis(250);
const LINGER_MAX: Duration = Duration::from_secs(3);

/// A hang-up gets this long in addition to a round trip, for queues and relays on its way.
const HANG_UP_SLACK: Duration = Duration::from_millis(2);

/// The longest wait for a hang-up: a round trip around the earth.
const HANG_UP_WAIT_MAX: Duration = Duration::from_millis(400);

/// The wait repeats while more input arrives, as it does if several HTTP/2 requests were delayed. Slow start doubles the
/// input with each round trip, so a few are enough.
const HANG_UP_ROUNDS_MAX: u32 = 4;

pub(super) struct LingeringSocket {
    socket: Rc<RefCell<Socket>>,
    arrivals: Rc<RefCell<Arrivals>>,
    /// Set once the sending side is shut down: the idle timer, and the deadline for lingering.
    linger: Option<(Pin<Box<Sleep>>, Instant)>,
}

/// Inspects a socket without keeping it open.
pub(super) struct SocketState {
    socket: Weak<RefCell<Socket>>,
    pub(super) arrivals: Rc<RefCell<Arrivals>>,
}

impl LingeringSocket {
    pub(super) fn new(socket: Socket, arrivals: Arrivals) -> (Self, SocketState) {
        let (socket, arrivals) = (Rc::new(RefCell::new(socket)), Rc::new(RefCell::new(arrivals)));
        let state = SocketState { socket: Rc::downgrade(&socket), arrivals: Rc::clone(&arrivals) };
        (Self { socket, arrivals, linger: None }, state)
    }
}

impl SocketState {
    pub(super) fn estimate_arrival(&self, head: &Parts, arrival: Arrival) -> std::time::Instant {
        let Some(socket) = self.socket.upgrade() else { return arrival.earliest };
        estimate(&self.arrivals.borrow(), &socket.borrow(), head, arrival)
    }

    /// Whether the client has closed its side, with a FIN or with TLS's `close_notify`.
    pub(super) fn is_read_closed(&self) -> bool {
        let Some(socket) = self.socket.upgrade() else { return true };
        let mut socket = socket.borrow_mut();
        if socket.has_received_close_notify() {
            return true;
        }
        let readiness = socket.tcp_stream().ready(Interest::READABLE).now_or_never();
        readiness.is_some_and(|readiness| readiness.ok().is_none_or(|readiness| readiness.is_read_closed()))
    }

    /// Waits for a FIN or an HTTP/2 reset that may be following a request which the network has delayed. After packet
    /// loss, the client's kernel retransmits one segment, and sends the rest only when that is acknowledged.
    ///
    /// A delayed request ends a silence on its connection, so a busy connection does not wait.
    pub(super) async fn wait_for_hang_up(&self) {
        if !self.arrivals.borrow().has_resumed {
            return;
        }
        for _ in 0..HANG_UP_ROUNDS_MAX {
            let Some(socket) = self.socket.upgrade().filter(|_| !self.is_read_closed()) else { return };
            let round_trip = acknowledge_now(socket.borrow().tcp_stream());
            drop(socket);
            let read_bytes = self.arrivals.borrow().read_bytes;
            sleep((round_trip + HANG_UP_SLACK).min(HANG_UP_WAIT_MAX)).await;
            if self.arrivals.borrow().read_bytes == read_bytes {
                break;
            }
        }
        self.arrivals.borrow_mut().has_resumed = false;
    }
}

impl AsyncRead for LingeringSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = |socket: &mut Socket| {
            Pin::new(socket).poll_read(context, buffer).map_ok(|()| buffer.filled().len() - before)
        };
        self.arrivals.borrow_mut().read(&mut self.socket.borrow_mut(), read).map_ok(drop)
    }
}

impl AsyncWrite for LingeringSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.socket.borrow_mut()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.socket.borrow_mut()).poll_write_vectored(context, slices)
    }

    /// Without vectored writes hyper would copy responses into a buffer of its own, where they are not counted.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.borrow_mut()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, linger, .. } = self.get_mut();
        let mut socket = socket.borrow_mut();
        if linger.is_none() {
            ready!(Pin::new(&mut *socket).poll_shutdown(context))?;
        }
        let (idle, end) = linger.get_or_insert_with(|| (Box::pin(sleep(LINGER_IDLE)), Instant::now() + LINGER_MAX));
        let mut discarded = [0; 8 << 10];
        while Instant::now() < *end {
            let mut buffer = ReadBuf::new(&mut discarded);
            let read = Pin::new(&mut *socket).poll_read(context, &mut buffer);
            match read {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => idle.as_mut().reset(Instant::now() + LINGER_IDLE),
                Poll::Ready(_) => break,
                Poll::Pending => return idle.as_mut().poll(context).map(Ok),
            }
        }
        Poll::Ready(Ok(()))
    }
}
