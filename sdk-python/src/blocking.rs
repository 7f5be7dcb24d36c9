//! Blocks the calling Python thread until its call completes. The wait releases the GIL, and checks for signals often
//! enough for Ctrl-C to seem immediate. Under [`gevent`], only the calling greenlet waits.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use pyo3::{Bound, PyAny, PyResult, Python};
use quorate::{
    Builder, Error,
    bridge::{self, Answer, CallOptions, Lease, Request, Waiter},
};

use crate::{answer::Shape, client_bucket::ClientBucket, error, fork, gevent};

/// The interval between checks for signals: too short for a person to notice, but longer than any latency-sensitive
/// call.
const SIGNALS_INTERVAL: Duration = Duration::from_millis(50);

/// The memory address of the `Waiter` that the latest call blocked on, used to detect that only one thread makes calls.
/// Threads that alternate gain nothing from a lease (doing their own socket I/O).
static LAST_WAITER: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// This thread's reusable `Waiter`, and the fork generation (number of forks) in which it was created.
    static WAITER: RefCell<Option<(u64, Arc<Waiter>)>> = const { RefCell::new(None) };
}

/// Submits a call and blocks until it completes.
pub(crate) fn call<'py>(
    py: Python<'py>,
    place: &ClientBucket,
    request: Request,
    options: &CallOptions,
    shape: Shape,
) -> PyResult<Bound<'py, PyAny>> {
    let (ticket, waited) = if let Some(call) = gevent::Call::begin(py)? {
        (place.ask(py, request, options, call.token, &call.outbox)?, call.wait())
    } else {
        let waiter = waiter();
        let address = Arc::as_ptr(&waiter).addr();
        let is_alone = LAST_WAITER.swap(address, Ordering::Relaxed) == address;
        let lease = if is_alone { place.native()?.lease_for(&request) } else { None };
        let asked = (place.ask(py, request, options, 0, &waiter)?, wait(py, &waiter, lease));
        keep(waiter);
        asked
    };
    match waited {
        Ok(result) => place.outcome(py, result, shape),
        Err(interrupted) => {
            place.withdraw(ticket);
            Err(interrupted)
        }
    }
}

/// Connects, and waits for the client or an error.
pub(crate) fn connect(py: Python<'_>, builder: Builder) -> PyResult<ClientBucket> {
    if let Some(call) = gevent::Call::begin(py)? {
        bridge::connect(builder, call.token, &call.outbox).map_err(|cause| error::raised(py, &cause))?;
        return place(py, call.wait()?);
    }
    let waiter = Waiter::new();
    bridge::connect(builder, 0, &waiter).map_err(|cause| error::raised(py, &cause))?;
    place(py, wait(py, &waiter, None)?)
}

/// Extracts the client's bucket from the result of a connect call.
pub(crate) fn place(py: Python<'_>, result: Result<Answer, Error>) -> PyResult<ClientBucket> {
    match result.map_err(|cause| error::raised(py, &cause))? {
        Answer::Connected(client) => Ok(ClientBucket::of_client(client)),
        _ => Err(error::unforeseen(py, "the native client returned no connection")),
    }
}

/// Waits with the GIL released. An error is an exception raised by a signal handler, and the call is then abandoned.
fn wait(py: Python<'_>, waiter: &Arc<Waiter>, mut lease: Option<Lease>) -> PyResult<Result<Answer, Error>> {
    loop {
        let waited = py.detach(|| {
            lease.take().into_iter().for_each(|lease| waiter.drive(lease));
            waiter.wait(Instant::now() + SIGNALS_INTERVAL)
        });
        if let Some(result) = waited {
            return Ok(result);
        }
        if let Err(interrupted) = py.check_signals() {
            waiter.leave();
            return Err(interrupted);
        }
    }
}

/// Takes the thread's waiter, so that a call from a signal handler uses another one.
fn waiter() -> Arc<Waiter> {
    let own = WAITER.with(RefCell::take).filter(|(generation, _)| *generation == fork::generation());
    own.map_or_else(Waiter::new, |(_, waiter)| waiter)
}

/// Saves the waiter for the thread's next call. An abandoned waiter is dropped instead, so that a late answer is not
/// mistaken for that of another call.
fn keep(waiter: Arc<Waiter>) {
    if !waiter.is_left() {
        WAITER.with(|own| own.replace(Some((fork::generation(), waiter))));
    }
}
