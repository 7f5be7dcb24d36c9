//! One buffer for all byte strings of a batch. They are noted while the message is read, and afterwards copied once
//! and returned as slices of one shared [`Bytes`].

use bytes::Bytes;

/// A range of the buffer. Offsets have 32 bits: a batch is much smaller than 4 GiB.
#[derive(Clone, Copy)]
pub(super) struct Span {
    start: u32,
    end: u32,
    part: u32,
}

/// The buffer while the message is read.
pub(super) struct BatchBuffer<'m> {
    parts: Vec<&'m [u8]>,
    bytes: usize,
    bytes_max: usize,
    refused: Option<usize>,
}

/// The complete buffer.
pub(super) struct SharedBuffer(Bytes);

impl<'m> BatchBuffer<'m> {
    /// A buffer for at most `bytes_max` bytes, in about `parts` byte strings.
    pub(super) fn new(bytes_max: usize, parts: usize) -> Self {
        Self { parts: Vec::with_capacity(parts), bytes: 0, bytes_max: bytes_max.min(u32::MAX as usize), refused: None }
    }

    /// Appends a byte string. If the buffer would become too large, the error is the size it would have.
    pub(super) fn add(&mut self, bytes: &'m [u8]) -> Result<Span, usize> {
        let start = self.bytes;
        let end = start + bytes.len();
        if end > self.bytes_max {
            self.refused = Some(end);
            return Err(end);
        }
        self.bytes = end;
        self.parts.push(bytes);
        // The numbers fit into 32 bits, because `bytes_max` and the size of a message do.
        Ok(Span { start: start as u32, end: end as u32, part: self.parts.len() as u32 - 1 })
    }

    /// Returns the size that the buffer would have reached, if a byte string was rejected as too large.
    pub(super) fn refused(&self) -> Option<usize> {
        self.refused
    }

    pub(super) fn get(&self, span: Span) -> &[u8] {
        self.parts[span.part as usize]
    }

    /// Completes the buffer.
    pub(super) fn finish(self) -> SharedBuffer {
        SharedBuffer(Bytes::from(self.parts.concat()))
    }
}

impl SharedBuffer {
    /// A slice that shares the buffer.
    pub(super) fn slice(&self, span: Span) -> Bytes {
        self.0.slice(span.start as usize..span.end as usize)
    }
}
