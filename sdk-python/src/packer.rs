//! Copies the many short keys, values and contexts of a batch or a page into a few shared chunks, to save an allocation
//! for each.

use bytes::{Bytes, BytesMut};

/// The largest chunk, and so the most memory that one copy keeps alive after the others were dropped.
const CHUNK_BYTES_MAX: usize = 4096;

/// Anything longer gets its own allocation, so that little of a chunk stays unused.
const PACKED_BYTES_MAX: usize = CHUNK_BYTES_MAX / 8;

#[derive(Default)]
pub(crate) struct Packer {
    /// The unused rest of the current chunk.
    room: BytesMut,
    /// The size of the next chunk. It grows with what was copied, so that a single result wastes nothing.
    chunk_bytes: usize,
}

impl Packer {
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.is_empty() || bytes.len() > PACKED_BYTES_MAX {
            return Bytes::copy_from_slice(bytes);
        }
        self.chunk_bytes = (self.chunk_bytes + bytes.len()).min(CHUNK_BYTES_MAX);
        if self.room.capacity() < bytes.len() {
            if self.chunk_bytes == bytes.len() {
                return Bytes::copy_from_slice(bytes);
            }
            self.room = BytesMut::with_capacity(self.chunk_bytes);
        }
        self.room.extend_from_slice(bytes);
        self.room.split().freeze()
    }
}
