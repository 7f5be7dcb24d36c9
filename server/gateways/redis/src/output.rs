//! The replies that a connection has not yet sent.
//!
//! An error that repeats is stored once, with a count. So the rest of a pipeline of any length can be refused in
//! constant memory, while its caller is still sending and reads nothing.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::{Buf, BytesMut};
use tokio::io::AsyncWrite;
use wire::Socket;

use crate::reply::{Protocol, Reply};

/// Small replies are joined up to this size, to save allocations and system calls.
const BLOCK_BYTES: usize = 16 << 10;

/// The memory of a block besides its bytes, with the slack of its queue.
const BLOCK_OVERHEAD_BYTES: usize = 2 * size_of::<Block>();

pub(crate) struct Output {
    sending: BytesMut,
    blocks: VecDeque<Block>,
    block_bytes: usize,
    /// Whether the socket must be flushed, because TLS has a buffer of its own.
    needs_flush: bool,
    /// Whether the caller is gone, so that replies are dropped.
    is_discarded: bool,
    /// When the caller last took some of it, or had none to take.
    pub(crate) moved_at: Instant,
}

struct Block {
    bytes: BytesMut,
    /// How many more times it is sent after the first.
    repeats: usize,
}

impl Output {
    pub(crate) fn new() -> Self {
        Self {
            sending: BytesMut::new(),
            blocks: VecDeque::new(),
            block_bytes: 0,
            needs_flush: false,
            is_discarded: false,
            moved_at: Instant::now(),
        }
    }

    /// The memory that it holds.
    pub(crate) fn bytes(&self) -> usize {
        self.sending.len() + self.block_bytes + self.blocks.len() * BLOCK_OVERHEAD_BYTES
    }

    pub(crate) fn is_sent(&self) -> bool {
        self.bytes() == 0 && !self.needs_flush
    }

    pub(crate) fn push(&mut self, reply: &Reply, protocol: Protocol) {
        if self.is_discarded {
            return;
        }
        if self.is_sent() {
            self.moved_at = Instant::now();
        }
        // With room for a long length, so that a large value is not copied twice.
        let mut bytes = BytesMut::with_capacity(reply.bytes() + 16);
        reply.encode(protocol, &mut bytes);
        let (is_error, length) = (bytes[0] == b'-', bytes.len());
        match self.blocks.back_mut() {
            Some(last) if is_error && last.bytes == bytes => return last.repeats += 1,
            Some(last) if !is_error && last.repeats == 0 && last.bytes.len() + length <= BLOCK_BYTES => {
                last.bytes.extend_from_slice(&bytes);
            }
            _ => self.blocks.push_back(Block { bytes, repeats: 0 }),
        }
        self.block_bytes += length;
    }

    /// Drops all replies, including later ones.
    pub(crate) fn discard(&mut self) {
        *self = Self { is_discarded: true, ..Self::new() };
    }

    /// Sends all that the socket takes, if need be except for the last byte.
    pub(crate) fn poll_send(
        &mut self,
        socket: &mut Socket,
        context: &mut Context<'_>,
        keeps_last_byte: bool,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.sending.is_empty() {
                self.refill();
            }
            let length = self.sending.len().saturating_sub((keeps_last_byte && self.blocks.is_empty()).into());
            if length == 0 {
                break;
            }
            match ready!(Pin::new(&mut *socket).poll_write(context, &self.sending[..length]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sending.advance(written),
            }
            (self.needs_flush, self.moved_at) = (true, Instant::now());
        }
        if self.needs_flush {
            ready!(Pin::new(socket).poll_flush(context))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    fn refill(&mut self) {
        self.sending = BytesMut::new();
        while let Some(block) = self.blocks.front_mut()
            && (self.sending.is_empty() || self.sending.len() + block.bytes.len() <= BLOCK_BYTES)
        {
            if block.repeats > 0 {
                block.repeats -= 1;
                self.sending.extend_from_slice(&block.bytes);
            } else if let Some(Block { bytes, .. }) = self.blocks.pop_front() {
                self.block_bytes -= bytes.len();
                self.sending.unsplit(bytes);
            }
        }
        if self.blocks.is_empty() {
            self.blocks.shrink_to(4);
        }
    }
}
