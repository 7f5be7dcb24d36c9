//! Thread-local pools of I/O buffers, which connections share so that an idle connection holds none.
//!
//! A connection takes a buffer when it is about to read or write, and returns it when it is empty. A buffer that is not
//! returned is simply freed.

use std::cell::RefCell;

/// The size of a pooled buffer: large enough to read hundreds of small calls at once, small enough to stay in the L2
/// cache.
pub(crate) const BUFFER_BYTES: usize = 64 * 1024;

/// Maximum number of buffers per pool; the rest are freed. Connections are served one at a time, so few buffers are in
/// use at once.
const KEPT_BUFFERS: usize = 8;

thread_local! {
    /// The read buffers. Each connection needs one only briefly.
    pub(crate) static READING: Pool = const { Pool(RefCell::new(Vec::new())) };
    /// The write buffers. This pool is separate because many connections may have a few bytes to write at the same
    /// time: if each took a full buffer from the readers' pool, there would soon be one buffer for each connection.
    pub(crate) static WRITING: Pool = const { Pool(RefCell::new(Vec::new())) };
}

/// Empty buffers with a capacity of [`BUFFER_BYTES`].
pub(crate) struct Pool(RefCell<Vec<Vec<u8>>>);

impl Pool {
    /// A buffer, if one is kept.
    pub(crate) fn take(&self) -> Option<Vec<u8>> {
        self.0.borrow_mut().pop()
    }

    /// Returns a buffer to the pool. Buffers of another size are freed.
    pub(crate) fn give_back(&self, mut buffer: Vec<u8>) {
        let mut kept = self.0.borrow_mut();
        if buffer.capacity() == BUFFER_BYTES && kept.len() < KEPT_BUFFERS {
            buffer.clear();
            kept.push(buffer);
        }
    }
}
