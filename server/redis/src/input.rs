//! The input that a connection has read but not yet run, with the time at which each request reached this machine. A
//! request has arrived when its last byte has.

use std::{
    collections::VecDeque,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};
use wire::{Arrival, Arrivals, Socket};

use crate::request::{Malformed, Parser};

/// The size of one read, which is that of a TLS record.
const READ_BYTES: usize = 16 << 10;

/// Input of this size and age may have filled the socket's receive buffer, and so have a [`Tail`].
const TAIL_BYTES_MIN: u64 = 16 << 10;
const TAIL_AGE_MIN: Duration = Duration::from_millis(250);

/// A tail ends with a silence that exceeds a round trip, and any stall that is too short to be noticed. A connection that
/// many threads share is never silent, so it also ends a fixed time after the receive buffer was emptied.
const TAIL_SILENCE: Duration = Duration::from_millis(250);
const TAIL_MAX: Duration = Duration::from_millis(500);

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
    tail: Option<Tail>,
}

struct Chunk {
    bytes: BytesMut,
    arrived: Instant,
}

/// The rest of a pipeline that has waited in its caller's send buffer, because the proxy was not reading. It arrives
/// as soon as there is room, even if the caller has long gone, and is as old as the input before it.
#[derive(Clone, Copy)]
struct Tail {
    arrived: Instant,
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
            current: Chunk { bytes: BytesMut::new(), arrived: Instant::now() },
            is_oversized: false,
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

    /// Whether input that is read now would count as part of an older pipeline.
    pub(crate) fn expects_tail(&self) -> bool {
        !self.has_ended && self.tail.is_some_and(|tail| tail.covers(Instant::now()))
    }

    /// Takes the next complete request, with its arrival.
    pub(crate) fn next(&mut self, bytes_max: usize) -> Result<Option<(Vec<Bytes>, Instant)>, Malformed> {
        loop {
            let request = self.parser.next(&mut self.current.bytes, bytes_max)?;
            if self.current.bytes.is_empty() || self.is_oversized && self.current.bytes.len() <= READ_BYTES {
                (self.current.bytes, self.is_oversized) = (BytesMut::from(&self.current.bytes[..]), false);
            }
            if let Some(request) = request {
                return Ok(Some((request, self.current.arrived)));
            }
            let Some(Chunk { bytes, arrived }) = self.chunks.pop_front() else {
                self.chunks.shrink_to(4);
                return Ok(None);
            };
            self.chunk_bytes -= bytes.len();
            self.current.bytes.unsplit(bytes);
            self.current.arrived = arrived;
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

    fn add(&mut self, bytes: &[u8], socket: &Socket) {
        let (Arrival { earliest, latest, offset }, now) = (self.arrivals.of_request(), Instant::now());
        let (older, silent_at) = (self.tail.filter(|tail| tail.covers(earliest)), now + TAIL_SILENCE);
        self.tail = if now >= earliest + TAIL_AGE_MIN && self.arrivals.read_bytes - offset >= TAIL_BYTES_MIN {
            let arrived = older.map_or(earliest, |tail| tail.arrived);
            Some(Tail { arrived, silent_at, ends_at: now + TAIL_MAX })
        } else {
            older.map(|tail| Tail { silent_at, ..tail })
        };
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
        self.chunks.push_back(Chunk { bytes: bytes.into(), arrived });
    }
}

impl Tail {
    fn covers(self, time: Instant) -> bool {
        time < self.silent_at.min(self.ends_at)
    }
}
