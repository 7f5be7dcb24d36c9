//! The limit on the memory that the requests, commands in flight and replies of all connections take together.

use std::{borrow::Cow, mem};

use bytes::Bytes;
use prometheus_client::metrics::gauge::Gauge;

use crate::reply::Reply;

/// The size up to which a share may grow, while the total is within each limit. Large callers are refused first, and
/// every connection can always run one tiny command.
const TOTAL_BYTES_MAX: i64 = 512 << 20;
const SMALL_BYTES_MAX: usize = 64 << 10;
const SMALL_TOTAL_BYTES_MAX: i64 = 576 << 20;
const TINY_BYTES_MAX: usize = 4 << 10;

/// Work that could wait, such as reading ahead, leaves the rest of the memory to the commands whose turn it is.
const AHEAD_TOTAL_BYTES_MAX: i64 = TOTAL_BYTES_MAX / 2;

/// What a running command allocates for each argument: handles to it, its place among the keys, and its reply.
const ARGUMENT_WORK_BYTES: usize = 256;

/// What a key in flight allocates: its queue, its task and its operation in the client.
const KEY_WORK_BYTES: usize = 4 << 10;

pub(crate) const FULL: &str = "requests and unread replies fill the proxy's memory";
pub(crate) const OUT_OF_MEMORY: Reply = Reply::Error(Cow::Borrowed(
    "OOM requests and unread replies fill the proxy's memory; nothing was changed. Send less at once, or add proxies",
));

/// A part of the total, which is released when it is dropped.
pub(crate) struct Share {
    total: Gauge,
    bytes: i64,
}

impl Share {
    pub(crate) fn of(total: &Gauge) -> Self {
        Self { total: total.clone(), bytes: 0 }
    }

    /// Counts memory that is already in use.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let growth = bytes as i64 - mem::replace(&mut self.bytes, bytes as i64);
        if growth != 0 {
            self.total.inc_by(growth);
        }
    }

    /// Counts more memory. After an error, the caller must drop what it holds.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Reply> {
        self.resize(self.bytes as usize + bytes);
        if self.allows(self.bytes as usize) { Ok(()) } else { Err(OUT_OF_MEMORY) }
    }

    /// Whether something of this size may grow further.
    pub(crate) fn allows(&self, bytes: usize) -> bool {
        let total = self.total.get();
        total <= TOTAL_BYTES_MAX
            || bytes <= SMALL_BYTES_MAX && total <= SMALL_TOTAL_BYTES_MAX
            || bytes <= TINY_BYTES_MAX
    }

    /// The same, for work that could wait for its turn.
    pub(crate) fn allows_ahead(&self, bytes: usize) -> bool {
        self.total.get() <= if bytes <= TINY_BYTES_MAX { TOTAL_BYTES_MAX } else { AHEAD_TOTAL_BYTES_MAX }
    }

    /// Counts one more key in flight than a connection can always have, if there is room for it.
    pub(crate) fn add_key(&mut self) -> bool {
        let has_room = self.total.get() <= AHEAD_TOTAL_BYTES_MAX;
        if has_room {
            self.resize(self.bytes as usize + KEY_WORK_BYTES);
        }
        has_room
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.dec_by(self.bytes);
    }
}

/// The memory that a request takes while it is queued or running.
pub(crate) fn work_bytes(request: &[Bytes]) -> usize {
    request.iter().map(|argument| argument.len() + ARGUMENT_WORK_BYTES).sum()
}
