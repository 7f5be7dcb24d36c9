//! The input that a connection has read but not yet run, with the time at which each request reached this machine. A
//! request has arrived when its last byte has, unless an earlier part of it belongs to a [`Tail`].

use std::{
    collections::VecDeque,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::BytesMut;
use tokio::io::{AsyncRead, ReadBuf};
use wire::{Arrival, Arrivals, Socket};

use crate::request::{Malformed, Parser, Request};

/// The size of one read, which is that of a TLS record.
const READ_BYTES: usize = 16 << 10;

/// Input of this size and age may have filled the socket's receive buffer, and so have a [`Tail`].
const TAIL_BYTES_MIN: u64 = 16 << 10;
const TAIL_AGE_MIN: Duration = Duration::from_millis(250);

/// A tail ends with a silence that exceeds a round trip, and any stall that is too short to be noticed. A connection that
/// many threads share is never silent, so it also ends a fixed time after the receive buffer was emptied.
const TAIL_SILENCE: Duration = Duration::from_millis(250);
const TAIL_MAX: Duration = Duration::from_millis(500);

/// Input that waits in a caller's send buffer fills the receive buffer within this time. If a stalled proxy's kernel
/// still accepts input after it, nothing older is waiting.
const TAIL_FILLING: Duration = Duration::from_millis(200);

pub(crate) struct Input {
    pub(crate) arrivals: Arrivals,
    /// Whether nothing more will be read.
    pub(crate) has_ended: bool,
    chunks: VecDeque<Chunk>,
    chunk_bytes: usize,
    parser: Parser,
    /// The chunks that the parser is working on, and the arrival of the last of them.
    current: Chunk,
    /// Whether `current` has grown for a large argument, and still has that allocation.
    is_oversized: bool,
    /// The arrival of the incomplete request, if a part of it belongs to a tail. The rest may come slowly.
    began: Option<Instant>,
    tail: Option<Tail>,
}

struct Chunk {
    bytes: BytesMut,
    arrived: Instant,
    is_tail: bool,
}

/// The rest of a pipeline that has waited in its caller's send buffer, because the proxy was not reading. It arrives
/// as soon as there is room, even if the caller has long gone, and is as old as the input before it.
#[derive(Clone, Copy)]
struct Tail {
    /// The arrival of the backlog that begins at `offset`, and of the input that follows it.
    arrived: Instant,
    rest_arrived: Instant,
    offset: u64,
    silent_at: Instant,
    ends_at: Instant,
}

impl Input {
    pub(crate) fn new(arrivals: Arrivals) -> Self {
        Self {
            arrivals,
            has_ended: false,
            chunks: VecDeque::new(),
            chunk_bytes: 0,
            parser: Parser::default(),
            current: Chunk { bytes: BytesMut::new(), arrived: Instant::now(), is_tail: false },
            is_oversized: false,
            began: None,
            tail: None,
        }
    }

    /// The memory that it holds.
    pub(crate) fn bytes(&self) -> usize {
        self.chunk_bytes + self.chunks.len() * size_of::<Chunk>() + self.current.bytes.len() + self.parser.bytes()
    }

    /// Whether anything was read since [`Self::next`] last found no request.
    pub(crate) fn has_new(&self) -> bool {
        !self.chunks.is_empty()
    }

    /// Whether the parser has input left over from the requests that were taken.
    pub(crate) fn is_within_request(&self) -> bool {
        self.parser.has_begun() || !self.current.bytes.is_empty()
    }

    /// The arrival of the incomplete request, so far.
    pub(crate) fn arrived(&self) -> Instant {
        self.began.unwrap_or(self.current.arrived)
    }

    /// Drops the incomplete request, so that the rest of it needs no memory.
    pub(crate) fn skip(&mut self) {
        self.parser.skip(&mut self.current.bytes);
        self.shrink();
    }

    /// Whether input that is read now would count as part of an older pipeline.
    pub(crate) fn expects_tail(&self) -> bool {
        !self.has_ended && self.tail.is_some_and(|tail| tail.covers(Instant::now()))
    }

    /// Takes the next complete request, with its arrival.
    pub(crate) fn next(&mut self, bytes_max: usize) -> Result<Option<(Request, Instant)>, Malformed> {
        loop {
            let request = self.parser.next(&mut self.current.bytes, bytes_max)?;
            if self.current.bytes.is_empty() || self.is_oversized && self.current.bytes.len() <= READ_BYTES {
                self.shrink();
            }
            if let Some(request) = request {
                return Ok(Some((request, self.began.take().unwrap_or(self.current.arrived))));
            }
            let tail_arrived = self.current.is_tail.then_some(self.current.arrived);
            self.began = self.began.or(tail_arrived).filter(|_| self.is_within_request());
            let Some(Chunk { bytes, arrived, is_tail }) = self.chunks.pop_front() else {
                self.chunks.shrink_to(4);
                return Ok(None);
            };
            self.chunk_bytes -= bytes.len();
            self.current.bytes.unsplit(bytes);
            (self.current.arrived, self.current.is_tail) = (arrived, is_tail);
            self.is_oversized |= self.current.bytes.len() > 2 * READ_BYTES;
        }
    }

    /// Reads once. A broken connection ends the input like a closed one: what has arrived still runs.
    pub(crate) fn poll_read(&mut self, socket: &mut Socket, context: &mut Context<'_>) -> Poll<()> {
        let mut space = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space);
        let read =
            |socket: &mut Socket| Pin::new(socket).poll_read(context, &mut buffer).map_ok(|()| buffer.filled().len());
        match ready!(self.arrivals.read(socket, read)) {
            Ok(1..) => self.add(buffer.filled(), socket),
            Ok(0) | Err(_) => self.has_ended = true,
        }
        Poll::Ready(())
    }

    /// Ends the input, and drops what has not run.
    pub(crate) fn discard(&mut self) {
        (self.has_ended, self.chunks, self.chunk_bytes) = (true, VecDeque::new(), 0);
        (self.parser, self.current.bytes) = (Parser::default(), BytesMut::new());
    }

    fn shrink(&mut self) {
        (self.current.bytes, self.is_oversized) = (BytesMut::from(&self.current.bytes[..]), false);
    }

    fn add(&mut self, bytes: &[u8], socket: &Socket) {
        let arrival @ Arrival { earliest, latest, .. } = self.arrivals.of_request();
        self.tail = Tail::after_read(self.tail, arrival, self.arrivals.read_bytes, Instant::now());
        match self.tail {
            Some(tail) => self.push(bytes, tail.arrived),
            // The kernel knows when the newest byte arrived.
            None if earliest < latest && !socket.has_unread() => {
                let (rest, newest) = bytes.split_at(bytes.len() - 1);
                self.push(rest, earliest);
                self.push(newest, latest);
            }
            None => self.push(bytes, earliest),
        }
    }

    fn push(&mut self, bytes: &[u8], arrived: Instant) {
        self.chunk_bytes += bytes.len();
        self.chunks.push_back(Chunk { bytes: bytes.into(), arrived, is_tail: self.tail.is_some() });
    }
}

impl Tail {
    /// The tail to which the input that was just read belongs.
    fn after_read(last: Option<Self>, arrival: Arrival, read_bytes: u64, now: Instant) -> Option<Self> {
        let (Arrival { earliest, latest, offset }, silent_at) = (arrival, now + TAIL_SILENCE);
        let older = last.filter(|tail| tail.covers(earliest)).map(|tail| {
            let arrived = if tail.offset == offset { tail.arrived } else { tail.rest_arrived };
            Self { arrived, silent_at, ..tail }
        });
        if now < earliest + TAIL_AGE_MIN || read_bytes - offset < TAIL_BYTES_MIN {
            return older;
        }
        let arrived = older.map_or(earliest, |tail| tail.arrived);
        let rest_arrived = if latest >= earliest + TAIL_FILLING { earliest } else { arrived };
        Some(Self { arrived, rest_arrived, offset, silent_at, ends_at: now + TAIL_MAX })
    }

    fn covers(self, time: Instant) -> bool {
        time < self.silent_at.min(self.ends_at)
    }
}

#[cfg(test)]
mod tests {
    use super::{Arrival, Duration, Instant, TAIL_BYTES_MIN, Tail};

    /// The age of the input after each of ten stalls of 300 ms, in which the kernel accepts input for this long.
    fn ages_ms(accepting_ms: u64) -> Vec<u128> {
        let (start, ms, mut tail) = (Instant::now(), Duration::from_millis, None);
        let age_ms = |stall: u64| {
            let (earliest, offset) = (start + ms(300 * stall), 2 * stall * TAIL_BYTES_MIN);
            let (arrival, now) =
                (Arrival { earliest, latest: earliest + ms(accepting_ms), offset }, earliest + ms(300));
            for reads in 1..=2 {
                tail = Tail::after_read(tail, arrival, offset + reads * TAIL_BYTES_MIN, now);
            }
            (now - tail.unwrap().arrived).as_millis()
        };
        (0..10).map(age_ms).collect()
    }

    #[test]
    fn input_keeps_its_age_through_further_stalls_only_while_it_fills_the_receive_buffer() {
        assert_eq!(ages_ms(1), (1..=10).map(|stalls| 300 * stalls).collect::<Vec<_>>());
        assert_eq!(ages_ms(290).into_iter().max(), Some(600));
    }
}
