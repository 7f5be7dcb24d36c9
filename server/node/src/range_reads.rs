//! Runs range reads of the store (scans, lists and repair) on the runtime's blocking threads, so that a worker does not
//! wait for the disk. They do not use the store's read pool, because long reads must not delay gets that miss the page
//! cache.

use std::sync::Arc;

use dynamo::operation::{ErrorCode, Failure};
use store::{DiskWaits, Store, disk_is_busy};
use tokio::{sync::Semaphore, task::spawn_blocking};

/// Maximum number of reader threads. Each holds a chunk of up to 4 MiB.
const THREADS_MAX: usize = 8;

/// Maximum number of queued and running reads. A chunk that is not in the page cache takes tens of milliseconds, so
/// further reads would only time out.
const IN_FLIGHT_MAX: usize = 1_024;

/// Ranges count as *warm* (cached) after this many reads in a row without a disk wait. Passing a chunk to another
/// thread costs little compared with reading it.
const WARM_AFTER_READS: u32 = 64;

/// Runs clients' scans, lists and change feeds.
pub(crate) static FOR_CLIENTS: RangeReads = RangeReads::new();

/// Runs the reads of anti-entropy and rebalancing, for all peers together.
pub(crate) static FOR_PEERS: RangeReads = RangeReads::new();

pub(crate) struct RangeReads {
    pub(crate) waits: DiskWaits,
    in_flight: Semaphore,
    threads: Semaphore,
}

impl RangeReads {
    const fn new() -> Self {
        Self {
            waits: DiskWaits::new(WARM_AFTER_READS),
            in_flight: Semaphore::const_new(IN_FLIGHT_MAX),
            threads: Semaphore::const_new(THREADS_MAX),
        }
    }

    /// Reads on this thread while ranges are warm, and on another one otherwise. The ring may change meanwhile.
    pub(crate) async fn read<T: Send + 'static>(
        &'static self,
        store: &Arc<Store>,
        read: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        if self.waits.is_cold() { self.offload(store, read).await } else { Ok(self.waits.observe(|| read(store)).0) }
    }

    /// Reads on another thread. Fails with `overloaded` if too many reads are waiting for one.
    pub(crate) async fn offload<T: Send + 'static>(
        &'static self,
        store: &Arc<Store>,
        read: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let store = Arc::clone(store);
        self.run(Box::new(move || read(&store))).await
    }

    async fn run<T: Send + 'static>(&'static self, read: Box<dyn FnOnce() -> T + Send>) -> Result<T, Failure> {
        let permits = (self.in_flight.try_acquire().map_err(|_| disk_is_busy())?, self.threads.acquire().await);
        let read = move || {
            // The read continues if its caller is canceled.
            let _permits = permits;
            self.waits.probe(read)
        };
        spawn_blocking(read).await.map_err(|error| Failure::new(ErrorCode::Internal, error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        RwLock,
        atomic::{AtomicUsize, Ordering::SeqCst},
    };

    use futures_util::future::{join_all, poll_immediate};

    use super::{ErrorCode, IN_FLIGHT_MAX, RangeReads, THREADS_MAX};

    #[test]
    fn a_stalled_disk_holds_few_threads_and_reads_beyond_the_queue_are_refused() {
        static READS: RangeReads = RangeReads::new();
        static DISK: RwLock<()> = RwLock::new(());
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let read = || {
            READS.run(Box::new(|| {
                STARTED.fetch_add(1, SeqCst);
                drop(DISK.read());
            }))
        };
        let (runtime, stall) = (tokio::runtime::Builder::new_current_thread().build().unwrap(), DISK.write());
        let mut reads: Vec<_> = (0..IN_FLIGHT_MAX).map(|_| Box::pin(read())).collect();
        for read in &mut reads {
            assert!(runtime.block_on(poll_immediate(read)).is_none());
        }
        assert_eq!(runtime.block_on(read()).unwrap_err().code, ErrorCode::Overloaded);
        assert!(STARTED.load(SeqCst) <= THREADS_MAX);
        drop(stall);
        assert!(runtime.block_on(join_all(reads)).iter().all(Result::is_ok));
        assert!(runtime.block_on(read()).is_ok());
    }
}
