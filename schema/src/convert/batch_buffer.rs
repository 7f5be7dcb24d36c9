//! One buffer for all byte strings of a batch. They are appended while the message is read, and afterwards returned as
//! slices of one shared [`Bytes`].

use bytes::Bytes;

/// A range of the buffer. Offsets have 32 bits: a batch is much smaller than 4 GiB.
#[derive(Clone, Copy)]
pub(super) struct Span {
    start: u32,
    end: u32,
}

/// The buffer while the message is read.
pub(super) struct BatchBuffer {
    bytes: Vec<u8>,
    bytes_max: usize,
    refused: Option<usize>,
}

/// The complete buffer.
pub(super) struct SharedBuffer(Bytes);

impl BatchBuffer {
    /// A buffer for at most `bytes_max` bytes, with memory for `bytes_expected`.
    pub(super) fn new(bytes_max: usize, bytes_expected: usize) -> Self {
        let bytes = Vec::with_capacity(bytes_expected.min(bytes_max));
        Self { bytes, bytes_max: bytes_max.min(u32::MAX as usize), refused: None }
    }

    /// Appends a byte string. If the buffer would become too large, the error is the size it would have.
    pub(super) fn add(&mut self, bytes: &[u8]) -> Result<Span, usize> {
        let start = self.bytes.len();
        let end = start + bytes.len();
        if end > self.bytes_max {
            self.refused = Some(end);
            return Err(end);
        }
        self.bytes.extend_from_slice(bytes);
        // Both numbers fit into 32 bits, because `bytes_max` does.
        Ok(Span { start: start as u32, end: end as u32 })
    }

    /// Returns the size that the buffer would have reached, if a byte string was rejected as too large.
    pub(super) fn refused(&self) -> Option<usize> {
        self.refused
    }

    pub(super) fn get(&self, span: Span) -> &[u8] {
        &self.bytes[span.start as usize..span.end as usize]
    }

    /// Completes the buffer.
    pub(super) fn finish(self) -> SharedBuffer {
        SharedBuffer(Bytes::from(self.bytes))
    }
}

impl SharedBuffer {
    /// A slice that shares the buffer.
    pub(super) fn slice(&self, span: Span) -> Bytes {
        self.0.slice(span.start as usize..span.end as usize)
    }
}
