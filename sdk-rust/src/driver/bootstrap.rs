//! Starts the client's I/O threads on the first use of any of their queues. The threads run until the client is closed,
//! and the first one also discovers the cluster ([`super::connecting`]).

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    task::{Wake, Waker},
    thread,
    time::Duration,
};

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

use super::{Config, Driver, Shared};
use crate::Error;

/// How long connections may take to close when the client closes.
const FAREWELL: Duration = Duration::from_millis(100);

/// A waker that is registered on the queues until their threads start, so that no call has to check whether the threads
/// are running.
struct Starter {
    shared: Weak<Shared>,
    has_started: AtomicBool,
}

/// Represents one I/O thread. Dropping it reports that the thread has exited, even if it never ran.
struct ThreadGuard {
    shared: Arc<Shared>,
    at: usize,
}

/// Creates a client, without I/O or threads.
pub(crate) fn prepare(config: Config) -> Arc<Shared> {
    let shared = Arc::new(Shared::unconnected(config));
    let starter =
        Waker::from(Arc::new(Starter { shared: Arc::downgrade(&shared), has_started: AtomicBool::new(false) }));
    shared.queues.iter().for_each(|queue| queue.listen(&starter));
    shared
}

impl Wake for Starter {
    fn wake(self: Arc<Self>) {
        if !self.has_started.swap(true, Ordering::AcqRel)
            && let Some(shared) = self.shared.upgrade()
        {
            start(&shared, make_runtime);
        }
    }
}

impl Drop for ThreadGuard {
    fn drop(&mut self) {
        self.shared.abandon(&Error::internal("an I/O thread could not be started or has panicked; nothing was sent"));
        drop(self.shared.queues[self.at].close());
        self.shared.thread_ended();
    }
}

/// Creates the runtime of the I/O thread with this number.
type MakeRuntime = fn(usize) -> Result<LocalRuntime, Error>;

fn start(shared: &Arc<Shared>, make: MakeRuntime) {
    let thread_guard = |at| ThreadGuard { shared: Arc::clone(shared), at };
    let (first, others) = (thread_guard(0), (1..shared.config.io_threads).map(thread_guard).collect::<Vec<_>>());
    if shared.is_closed() {
        return;
    }
    // Either all threads start or none does: the first connects only once the others have their runtimes.
    spawn(first, make, move || {
        let (begun, others_begun) = mpsc::channel::<()>();
        for thread_guard in others {
            let begun = begun.clone();
            spawn(thread_guard, make, move || drop(begun));
        }
        // Each thread drops its sender once it has started or failed.
        drop(begun);
        _ = others_begun.recv();
    });
}

/// Starts a thread, which calls `begun` once it has its runtime.
fn spawn(thread_guard: ThreadGuard, make: MakeRuntime, begun: impl FnOnce() + Send + 'static) {
    let name = format!("quorate-io-{}", thread_guard.at);
    let run = move || {
        // Dropped after the thread guard, so that a client which fails here is closed before the first thread
        // continues.
        let begun = begun;
        let thread_guard = thread_guard;
        match make(thread_guard.at) {
            Ok(runtime) => {
                begun();
                drive(runtime, &thread_guard.shared, thread_guard.at);
            }
            Err(error) => thread_guard.shared.abandon(&error),
        }
    };
    if let Err(error) = thread::Builder::new().name(name).spawn(run) {
        tracing::error!(%error, "no I/O thread could be started");
    }
}

fn drive(runtime: LocalRuntime, shared: &Arc<Shared>, at: usize) {
    let driver = Driver::new(Arc::clone(shared), at);
    let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(Rc::clone(&driver).run())));
    let error = match ended {
        Ok(()) => Error::closed(),
        Err(_) => Error::internal("an I/O thread of the client panicked; the operation may have been sent"),
    };
    driver.stop(&error);
    drop(driver);
    // Stop the other tasks, such as scans, so that nothing is still open when the client reports that it has closed.
    runtime.shutdown_timeout(FAREWELL);
}

fn make_runtime(_thread: usize) -> Result<LocalRuntime, Error> {
    Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())
        .map_err(|error| Error::internal(format!("no I/O thread could be started: {error}")))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{Arc, Duration, Error, LocalRuntime, Shared, make_runtime, mpsc, start, thread};
    use crate::Client;

    fn shared() -> Arc<Shared> {
        let config = Client::builder().endpoints("127.0.0.1:1").io_threads(4).into_config().unwrap();
        Arc::new(Shared::unconnected(config))
    }

    /// The error of the first call.
    fn first_error(shared: &Arc<Shared>, make: super::MakeRuntime) -> Error {
        let (sender, result) = mpsc::channel();
        shared.when_connected(Instant::now() + Duration::from_secs(20), move |result| sender.send(result).unwrap());
        start(shared, make);
        result.recv_timeout(Duration::from_secs(20)).expect("the call ends").unwrap_err()
    }

    /// Waits until no I/O thread has a reference to the client.
    fn all_end(shared: &Arc<Shared>) {
        let until = Instant::now() + Duration::from_secs(20);
        while Arc::strong_count(shared) > 1 {
            assert!(Instant::now() < until, "an I/O thread goes on");
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_client_whose_threads_can_not_all_begin_is_none() {
        fn scarce(thread: usize) -> Result<LocalRuntime, Error> {
            if thread == 2 { Err(Error::internal("too many open files")) } else { make_runtime(thread) }
        }
        let shared = shared();
        let error = first_error(&shared, scarce);
        assert!(error.to_string().contains("too many open files"), "{error}");
        all_end(&shared);
        assert!(shared.is_closed());
    }

    #[test]
    fn a_thread_that_panics_before_it_begins_is_not_waited_for() {
        fn broken(thread: usize) -> Result<LocalRuntime, Error> {
            assert_ne!(thread, 3, "as the test wants it");
            make_runtime(thread)
        }
        let shared = shared();
        let error = first_error(&shared, broken);
        assert!(error.to_string().contains("panicked"), "{error}");
        all_end(&shared);
    }

    #[test]
    fn threads_that_have_all_begun_go_on_until_the_client_is_closed() {
        let shared = shared();
        start(&shared, make_runtime);
        assert!(!shared.is_closed());
        let (done, jobs) = mpsc::channel();
        for (at, queue) in shared.queues.iter().enumerate().skip(1) {
            let done = done.clone();
            assert!(queue.push_job(Box::new(move |_| done.send(at).unwrap())));
        }
        let mut at_work: Vec<usize> =
            (1..4).map(|_| jobs.recv_timeout(Duration::from_secs(20)).expect("each thread works")).collect();
        at_work.sort_unstable();
        assert_eq!(at_work, [1, 2, 3]);
        shared.close();
        all_end(&shared);
    }
}
