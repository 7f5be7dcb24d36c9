//! Predicts whether reads will be served from the page cache or block on the disk. That can't be checked in advance for
//! a read through a memory map, so the prediction is based on recent reads. A wrong one costs time, but never changes a
//! result.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// Minimum duration of a read that may have waited for the disk. The kernel's counters are checked only for slower
/// reads, to distinguish that from waiting for a CPU.
const SLOW: Duration = Duration::from_micros(20);

/// Tracks whether reads of one kind are *cold*: from the first wait for the disk until many in a row have not waited.
#[derive(Debug)]
pub struct DiskWaits {
    /// Number of consecutive non-blocking probes still needed before reads count as warm.
    probes_left: AtomicU32,
    warm_after: u32,
}

impl DiskWaits {
    /// Starts warm. After a wait, it takes `warm_after` consecutive probes without one to be warm again.
    pub const fn new(warm_after: u32) -> Self {
        Self { probes_left: AtomicU32::new(0), warm_after }
    }

    pub fn is_cold(&self) -> bool {
        self.probes_left.load(Relaxed) > 0
    }

    /// Runs a read and records if it waits for the disk. Returns its result, and whether it waited. A read that does
    /// not wait proves nothing, because its pages may have been prefetched.
    pub fn observe<R>(&self, read: impl FnOnce() -> R) -> (R, bool) {
        let (result, has_waited) = detect_wait(read);
        if has_waited {
            self.note_wait();
        }
        (result, has_waited)
    }

    /// Runs a read whose pages were not prefetched, and records the outcome whether or not it waits.
    pub fn probe<R>(&self, read: impl FnOnce() -> R) -> R {
        let (result, has_waited) = self.observe(read);
        if !has_waited {
            let _ = self.probes_left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1));
        }
        result
    }

    pub fn note_wait(&self) {
        self.probes_left.store(self.warm_after, Relaxed);
    }
}

/// Runs a read. Returns its result, and whether it waited for the disk.
pub(crate) fn detect_wait<R>(read: impl FnOnce() -> R) -> (R, bool) {
    thread_local!(static DISK_READS: Cell<i64> = const { Cell::new(0) });
    let began = Instant::now();
    let result = read();
    let has_waited = began.elapsed() > SLOW && {
        let reads = disk_reads();
        DISK_READS.replace(reads) != reads
    };
    (result, has_waited)
}

/// A count that grows with this thread's major faults and its reads from the disk. Only Linux counts them per thread;
/// elsewhere, the count covers the process.
#[allow(unsafe_code, clippy::useless_conversion)]
fn disk_reads() -> i64 {
    #[cfg(target_os = "linux")]
    let scope = libc::RUSAGE_THREAD;
    #[cfg(not(target_os = "linux"))]
    let scope = libc::RUSAGE_SELF;
    // SAFETY: `rusage` consists of integers, so zeros are valid, and the call writes only to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(scope, &raw mut usage);
        usage
    };
    i64::from(usage.ru_majflt) + i64::from(usage.ru_inblock)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::{DiskWaits, SLOW};

    /// The first attempts may wait for pages of this program.
    fn eventually(holds: impl Fn() -> bool) -> bool {
        (0..10).any(|_| holds())
    }

    #[test]
    fn a_slow_read_that_did_not_wait_for_the_disk_leaves_reads_warm() {
        assert!(eventually(|| {
            let waits = DiskWaits::new(3);
            waits.observe(|| thread::sleep(SLOW * 2));
            !waits.is_cold()
        }));
    }

    #[test]
    fn reads_are_warm_again_after_enough_probes_in_a_row() {
        assert!(eventually(|| {
            let waits = DiskWaits::new(3);
            let probes_until_warm = || (0..10).take_while(|_| waits.is_cold()).map(|_| waits.probe(|| ())).count();
            waits.note_wait();
            waits.probe(|| ());
            waits.note_wait();
            waits.observe(|| ());
            probes_until_warm() == 3
        }));
    }
}
