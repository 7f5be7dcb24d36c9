//! Estimates when a request reached this machine. If the process has stalled, that can be long before the request is
//! read.
//!
//! The kernel reports only when a connection's newest input arrived. That gives the arrival time of a request that
//! waited alone. Requests that waited together, by pipelining or HTTP/2, are assumed to have waited for the whole
//! stall.

use std::{
    ops::Range,
    task::Poll,
    time::{Duration, Instant},
};

use tokio::net::TcpStream;

use crate::{Socket, StallLog, tcp_info::last_data};

/// If the first request arrives within this time after the TLS handshake, the client is assumed to have had it ready
/// during the handshake.
const HANDSHAKE_GAP_MAX: Duration = Duration::from_secs(1);

/// A shorter silence can't hide a request that its client gave up on: Linux waits twice as long before it retransmits.
const SILENCE_MIN: Duration = Duration::from_millis(100);

/// The arrival time of some input. A wait is ignored unless it overlaps a stall or a [pause](Arrivals::note_pause).
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// No byte arrived before this time.
    pub earliest: Instant,
    /// The last byte did not arrive before this time.
    pub latest: Instant,
    /// The number of bytes that the connection had read before this input.
    pub offset: u64,
}

/// Tracks the reads of one connection.
pub struct Arrivals {
    stalls: StallLog,
    /// Unread input can't have been delayed by any stall before this time.
    unread_since: Instant,
    /// Whether the connection is waiting for input, and so reads it as soon as its thread runs.
    is_waiting: bool,
    /// Whether the connection has chosen not to read, and has not caught up yet.
    has_paused: bool,
    /// Whether the last read left part of the delayed input behind, which then shares its arrival.
    is_mid_backlog: bool,
    /// The number of bytes read so far.
    pub read_bytes: u64,
    /// When input was last read, or else when the client connected.
    read_at: Instant,
    /// Whether input has arrived after a silence, in which the network may have delayed it.
    pub has_resumed: bool,
    last: Arrival,
    /// From connecting until the end of the TLS handshake. Cleared by the first response.
    handshake: Option<Range<Instant>>,
}

impl Arrivals {
    /// Starts tracking a connection on which nothing has been sent yet. It may have waited in the accept queue.
    pub fn new(stalls: &StallLog, stream: &TcpStream) -> Self {
        let connected = last_data(stream).map_or_else(|| stalls.backlog_start(Instant::now()), |data| data.sent);
        Self {
            stalls: stalls.clone(),
            unread_since: connected,
            is_waiting: false,
            has_paused: false,
            is_mid_backlog: false,
            read_bytes: 0,
            read_at: connected,
            has_resumed: false,
            last: Arrival { earliest: connected, latest: connected, offset: 0 },
            handshake: None,
        }
    }

    /// Records that the TLS handshake has just ended.
    pub fn note_handshake(&mut self) {
        self.handshake = Some(self.unread_since..Instant::now());
    }

    /// Records that a request was answered.
    pub fn note_response(&mut self) {
        self.handshake = None;
    }

    /// Records that the connection leaves its input unread for now, so that this wait counts like a stall.
    pub fn note_pause(&mut self) {
        if self.is_waiting {
            self.unread_since = self.unread_since.max(self.stalls.backlog_start(Instant::now()));
        }
        (self.has_paused, self.is_waiting) = (true, false);
    }

    /// Dates the bytes that `read` takes from the socket. This costs system calls only after a stall.
    pub fn read<E>(
        &mut self,
        socket: &mut Socket,
        read: impl FnOnce(&mut Socket) -> Poll<Result<usize, E>>,
    ) -> Poll<Result<usize, E>> {
        let now = Instant::now();
        let is_delayed = (self.has_paused || self.has_stalled(self.unread_since, now)) && socket.has_unread();
        let arrival = if is_delayed {
            self.of_delayed_input(socket)
        } else {
            Arrival { earliest: now, latest: now, offset: self.read_bytes }
        };
        let result = read(socket);
        let has_backlog = is_delayed && socket.has_unread();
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
        self.has_paused &= has_backlog;
        self.is_waiting = result.is_pending() && !has_backlog;
        result
    }

    /// The arrival of a request that the last read has brought.
    pub fn of_request(&self) -> Arrival {
        match &self.handshake {
            Some(Range { start, end })
                if self.last.latest < *end + HANDSHAKE_GAP_MAX && self.has_stalled(*start, Instant::now()) =>
            {
                Arrival { earliest: *start, latest: *start, ..self.last }
            }
            Some(_) | None => self.last,
        }
    }

    fn has_stalled(&self, since: Instant, now: Instant) -> bool {
        !self.stalls.longest(since, now).is_zero()
    }

    fn of_delayed_input(&self, socket: &Socket) -> Arrival {
        let newest = last_data(socket.tcp_stream()).map(|data| data.received);
        let mut earliest = self.unread_since;
        if self.is_waiting {
            let backlog_start = self.stalls.backlog_start(Instant::now());
            earliest = earliest.max(newest.map_or(backlog_start, |newest| newest.min(backlog_start)));
        }
        Arrival { earliest, latest: newest.map_or(earliest, |newest| newest.max(earliest)), offset: self.read_bytes }
    }
}
