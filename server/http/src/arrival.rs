//! Estimates when an HTTP request reached this machine. If the process has stalled, that can be long before the request
//! is read.
//!
//! The kernel reports only when a connection's newest input arrived. That gives the arrival time of a request that
//! waited alone. Requests that waited together, by pipelining or HTTP/2, are assumed to have waited for the whole
//! stall.

use std::{
    io::ErrorKind,
    ops::Range,
    os::fd::AsFd,
    task::Poll,
    time::{Duration, Instant},
};

use axum::http::{Version, header::CONTENT_LENGTH, request::Parts};
use tokio::net::TcpStream;

use super::tcp_info::last_data;
use server::WorkerHandle;
use wire::Socket;

/// If the first request arrives within this time after the TLS handshake, the client is assumed to have had it ready
/// during the handshake.
const HANDSHAKE_GAP_MAX: Duration = Duration::from_secs(1);

/// Tolerance for optional white space when estimating a request's size. It is smaller than any request, so it can't
/// hide a second one.
const SLACK_BYTES: u64 = 16;

/// A shorter silence can't hide a request that its client gave up on: Linux waits twice as long before it retransmits.
const SILENCE_MIN: Duration = Duration::from_millis(100);

/// The arrival time of some input. Waits that do not overlap a stall are ignored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) earliest: Instant,
    latest: Instant,
    /// The number of bytes that the connection had read before this input.
    offset: u64,
}

/// Tracks the reads of one connection.
pub(super) struct Arrivals {
    worker: WorkerHandle,
    /// Unread input can't have been delayed by any stall before this time.
    unread_since: Instant,
    /// Whether the connection is waiting for input, and so reads it as soon as the worker runs.
    is_waiting: bool,
    /// Whether the last read left part of the delayed input behind, which then shares its arrival.
    is_mid_backlog: bool,
    pub(super) read_bytes: u64,
    /// When input was last read, or else when the client connected.
    read_at: Instant,
    /// Whether input has arrived after a silence, in which the network may have delayed it.
    pub(super) has_resumed: bool,
    last: Arrival,
    /// From connecting until the end of the TLS handshake. Cleared by the first response.
    handshake: Option<Range<Instant>>,
}

impl Arrivals {
    /// Starts tracking a connection on which nothing has been sent yet. It may have waited in the accept queue.
    pub(super) fn new(worker: &WorkerHandle, stream: &TcpStream) -> Self {
        let connected = last_data(stream).map_or_else(|| worker.backlog_start(), |data| data.sent);
        Self {
            worker: worker.clone(),
            unread_since: connected,
            is_waiting: false,
            is_mid_backlog: false,
            read_bytes: 0,
            read_at: connected,
            has_resumed: false,
            last: Arrival { earliest: connected, latest: connected, offset: 0 },
            handshake: None,
        }
    }

    pub(super) fn note_handshake(&mut self) {
        self.handshake = Some(self.unread_since..Instant::now());
    }

    pub(super) fn note_response(&mut self) {
        self.handshake = None;
    }

    /// Dates the bytes that `read` takes from the socket. This costs system calls only after a stall.
    pub(super) fn read<E>(
        &mut self,
        socket: &mut Socket,
        read: impl FnOnce(&mut Socket) -> Poll<Result<usize, E>>,
    ) -> Poll<Result<usize, E>> {
        let now = Instant::now();
        let is_delayed = !self.worker.longest_stall_since(self.unread_since).is_zero() && has_unread(socket);
        let arrival = if is_delayed {
            self.of_delayed_input(socket)
        } else {
            Arrival { earliest: now, latest: now, offset: self.read_bytes }
        };
        let result = read(socket);
        let has_backlog = is_delayed && has_unread(socket);
        if let Poll::Ready(Ok(bytes @ 1..)) = result {
            if !self.is_mid_backlog {
                self.last = arrival;
            }
            self.is_mid_backlog = has_backlog;
            self.read_bytes += bytes as u64;
            self.has_resumed |= now.saturating_duration_since(self.read_at) >= SILENCE_MIN;
            self.read_at = now;
        }
        self.unread_since = if has_backlog { arrival.earliest } else { now };
        self.is_waiting = result.is_pending() && !has_backlog;
        result
    }

    /// The arrival of the request whose head has just been parsed.
    pub(super) fn of_request(&self) -> Arrival {
        match &self.handshake {
            Some(Range { start, end }) if self.last.latest < *end + HANDSHAKE_GAP_MAX => {
                Arrival { earliest: *start, latest: *start, ..self.last }
            }
            Some(_) | None => self.last,
        }
    }

    /// The best estimate for a request whose body has been read.
    pub(super) fn estimate(&self, socket: &Socket, head: &Parts, arrival: Arrival) -> Instant {
        let was_alone = arrival.earliest < arrival.latest
            && head.version < Version::HTTP_2
            && self.read_bytes - arrival.offset <= request_bytes(head).saturating_add(SLACK_BYTES)
            && !has_unread(socket);
        if was_alone { arrival.latest } else { arrival.earliest }
    }

    fn of_delayed_input(&self, socket: &Socket) -> Arrival {
        let newest = last_data(tcp_stream(socket)).map(|data| data.received);
        let mut earliest = self.unread_since;
        if self.is_waiting {
            let backlog_start = self.worker.backlog_start();
            earliest = earliest.max(newest.map_or(backlog_start, |newest| newest.min(backlog_start)));
        }
        Arrival { earliest, latest: newest.map_or(earliest, |newest| newest.max(earliest)), offset: self.read_bytes }
    }
}

pub(super) fn tcp_stream(socket: &Socket) -> &TcpStream {
    match socket {
        Socket::Plain(stream) => stream,
        Socket::Encrypted(stream) => stream.get_ref().0,
    }
}

/// Asks the kernel, because the runtime's readiness is out of date after a stall.
fn has_unread(socket: &Socket) -> bool {
    if matches!(socket, Socket::Encrypted(stream) if !stream.get_ref().1.wants_read()) {
        return true;
    }
    let stream = tcp_stream(socket).as_fd().try_clone_to_owned().map(std::net::TcpStream::from);
    match stream.and_then(|stream| stream.peek(&mut [0])) {
        Ok(bytes) => bytes > 0,
        Err(error) => error.kind() != ErrorKind::WouldBlock,
    }
}

/// The size of an HTTP/1.1 request, not counting a chunked body.
fn request_bytes(head: &Parts) -> u64 {
    let line = format!("{} {} HTTP/1.1\r\n\r\n", head.method, head.uri).len();
    let headers: usize =
        head.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len()).sum();
    let body = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    body.unwrap_or(0).saturating_add((line + headers) as u64)
}
