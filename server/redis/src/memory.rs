//! The limit on the memory that the requests and replies of all connections take together.

use std::mem;

use prometheus_client::metrics::gauge::Gauge;

/// While all shares together are larger than this, none may grow beyond `SMALL_BYTES_MAX`.
const TOTAL_BYTES_MAX: i64 = 512 << 20;
const SMALL_BYTES_MAX: i64 = 64 << 10;

/// A part of the total, which is released when it is dropped.
pub(crate) struct Share {
    total: Gauge,
    bytes: i64,
}

impl Share {
    pub(crate) fn of(total: &Gauge) -> Self {
        Self { total: total.clone(), bytes: 0 }
    }

    /// Returns whether the new size is allowed. If not, the caller must drop what it holds.
    #[must_use]
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let growth = bytes as i64 - mem::replace(&mut self.bytes, bytes as i64);
        let total = self.total.inc_by(growth) + growth;
        growth <= 0 || total <= TOTAL_BYTES_MAX || self.bytes <= SMALL_BYTES_MAX
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.dec_by(self.bytes);
    }
}
