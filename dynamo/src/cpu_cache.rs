//! Prefetches memory into the CPU's cache. The operations of a batch use data that another thread has written, or that
//! has not been used for a flush. A short loop over the batch overlaps those cache misses, whereas each would stall on
//! its own between the steps of an operation. No result depends on this.

use core::{hint::black_box, ptr};

use bytes::Bytes;

const LINE_BYTES: usize = 64;

/// The CPU prefetches the rest of a longer value by itself, once that is read in order.
const PREFETCHED_BYTES_MAX: usize = 1_536;

/// Prefetches the start and the end of a value, but nothing that it points to.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    let (start, bytes) = (ptr::from_ref(value).cast::<u8>(), size_of_val(value));
    for offset in (0..bytes.min(PREFETCHED_BYTES_MAX)).step_by(LINE_BYTES).chain(bytes.checked_sub(1)) {
        branches::prefetch_read_data::<_, 1>(start.wrapping_add(offset));
    }
}

/// Prefetches bytes that will be read, and cloned or dropped.
#[inline]
pub fn prefetch_shared(bytes: &Bytes) {
    prefetch(&bytes[..]);
    prefetch_count(bytes);
}

/// Prefetches the reference count that cloning or dropping `bytes` changes.
#[inline]
pub fn prefetch_count(bytes: &Bytes) {
    black_box(bytes.is_unique());
}
