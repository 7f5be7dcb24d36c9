//! Integrates the client with asyncio: each call returns a future, and one wakeup of the event loop resolves all
//! futures whose results have arrived.
//!
//! Each running loop has one mailbox, shared by all clients used in that loop. I/O threads add results to the mailbox's
//! queue (an `Outbox`) and signal a file descriptor, which the loop watches like a socket, so they do not take the GIL.
//! The loop owns the mailbox, through the descriptor that it watches or through an attribute. Closing the loop
//! therefore drops the mailbox, and later results are discarded.

mod calls;
mod poller;
mod signal;

use std::{
    cell::RefCell,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use pyo3::{
    Bound, Py, PyAny, PyErr, PyResult, PyTraverseError, PyVisit, Python,
    exceptions::PyNotImplementedError,
    intern, pyclass, pymethods,
    sync::PyOnceLock,
    types::{IntoPyDict, PyAnyMethods, PyDict, PyWeakrefReference},
};
use quorate::{
    Builder, Error,
    bridge::{self, Answer, CallOptions, Ended, Outbox, Request},
};

use crate::{answer::Shape, blocking, bucket::AsyncBucket, error, fork::ProcessBound, log};
use calls::{Calls, Open, Purpose};
use poller::Poller;
pub(crate) use signal::Signal;

/// The attribute by which a loop without `add_reader` owns its mailbox.
const LOOP_ATTRIBUTE: &str = "_quorate_mailbox";

thread_local! {
    /// The mailboxes of this thread's loops, by the loop's memory address. A mailbox never outlives the loop that owns
    /// it, so the address of a live mailbox can't have been reused by another loop.
    static MAILBOXES: RefCell<Vec<(usize, Weak<Mailbox>)>> = const { RefCell::new(Vec::new()) };
}

/// The object that a loop owns.
#[pyclass(frozen, module = "quorate._native", name = "Mailbox")]
pub(crate) struct Owner(Arc<Mailbox>);

/// Receives the answers for one loop.
struct Mailbox {
    outbox: ProcessBound<Arc<Outbox>>,
    signal: Arc<Signal>,
    calls: Mutex<Calls>,
    /// The keyword arguments `{"loop": loop}`, if the loop uses standard futures. These are then constructed directly
    /// instead of through `loop.create_future()`.
    future_options: Option<Py<PyDict>>,
}

/// Submits a call, and returns a future on the running loop.
pub(crate) fn call<'py>(
    caller: &Bound<'py, AsyncBucket>,
    request: Request,
    options: &CallOptions,
    shape: Shape,
) -> PyResult<Bound<'py, PyAny>> {
    let py = caller.py();
    let (event_loop, mailbox) = running(py)?;
    let token = mailbox.calls().next_token();
    let is_alone = mailbox.calls().is_sequential();
    let mut lease = if is_alone { caller.get().place().native()?.lease_for(&request) } else { None };
    // Submit first, so that no future is created if that fails. The answer can't be missed, because this same thread
    // drains answers later.
    let ticket = caller.get().place().ask(py, request, options, token, mailbox.outbox.here()?)?;
    lease.take_if(|lease| !lease.send());
    let future = mailbox.future(&event_loop)?;
    let purpose = Purpose::Call { caller: caller.clone().unbind(), ticket, shape };
    let lonely = {
        let mut calls = mailbox.calls();
        calls.insert(token, Open { future: future.clone().unbind(), purpose });
        calls.is_worth_looking()
    };
    if lonely || lease.is_some() {
        Poller::begin(&event_loop, mailbox, lease)?;
    }
    Ok(future)
}

/// Starts connecting, and returns a future on the running loop.
pub(crate) fn connect(py: Python<'_>, builder: Builder) -> PyResult<Bound<'_, PyAny>> {
    let (event_loop, mailbox) = running(py)?;
    let token = mailbox.calls().next_token();
    bridge::connect(builder, token, mailbox.outbox.here()?).map_err(|cause| error::raised(py, &cause))?;
    let future = mailbox.future(&event_loop)?;
    mailbox.calls().insert(token, Open { future: future.clone().unbind(), purpose: Purpose::Connection });
    Ok(future)
}

/// Cancels the call of a future that was cancelled.
pub(crate) fn withdraw(future: &Bound<'_, PyAny>) -> PyResult<()> {
    let py = future.py();
    let Ok((_, mailbox)) = running(py) else { return Ok(()) };
    let open = mailbox.calls().remove_future(future);
    if let Some(Open { purpose: Purpose::Call { caller, ticket, .. }, .. }) = open {
        caller.get().place().withdraw(ticket);
    }
    Ok(())
}

/// Returns this thread's running loop and its mailbox.
fn running(py: Python<'_>) -> PyResult<(Bound<'_, PyAny>, Arc<Mailbox>)> {
    static RUNNING: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let event_loop = RUNNING.import(py, "asyncio", "get_running_loop")?.call0()?;
    let address = event_loop.as_ptr() as usize;
    let known = MAILBOXES.with_borrow(|known| {
        let known = known.iter().find(|(at, mailbox)| *at == address && mailbox.strong_count() > 0);
        known.and_then(|(_, mailbox)| mailbox.upgrade())
    });
    let mailbox = match known.filter(|mailbox| mailbox.outbox.get().is_some()) {
        Some(mailbox) => mailbox,
        None => open_mailbox(&event_loop)?,
    };
    Ok((event_loop, mailbox))
}

fn open_mailbox(event_loop: &Bound<'_, PyAny>) -> PyResult<Arc<Mailbox>> {
    let py = event_loop.py();
    let mailbox = match watch_descriptor(event_loop) {
        Err(cause) if cause.is_instance_of::<PyNotImplementedError>(py) => watch_by_calls(event_loop)?,
        watched => watched?,
    };
    MAILBOXES.with_borrow_mut(|known| {
        known.retain(|(_, mailbox)| mailbox.strong_count() > 0);
        known.push((event_loop.as_ptr() as usize, Arc::downgrade(&mailbox)));
    });
    Ok(mailbox)
}

/// The usual case: the loop watches a descriptor.
fn watch_descriptor(event_loop: &Bound<'_, PyAny>) -> PyResult<Arc<Mailbox>> {
    let py = event_loop.py();
    let signal = Signal::descriptor().map_err(|cause| match cause.kind() {
        io::ErrorKind::Unsupported => {
            PyNotImplementedError::new_err("this platform has no file descriptor that an event loop can poll")
        }
        _ => PyErr::from(cause),
    });
    let signal = Arc::new(signal?);
    let mailbox = Mailbox::new(signal, event_loop)?;
    let owner = Bound::new(py, Owner(Arc::clone(&mailbox)))?;
    let drain = owner.getattr(intern!(py, "drain"))?;
    event_loop.call_method1(intern!(py, "add_reader"), (mailbox.signal.raw_descriptor(), drain))?;
    Ok(mailbox)
}

/// The fallback for loops that can't watch descriptors: I/O threads schedule `drain` on the loop. That takes the GIL,
/// but only once for all available answers.
fn watch_by_calls(event_loop: &Bound<'_, PyAny>) -> PyResult<Arc<Mailbox>> {
    let py = event_loop.py();
    let event_loop_reference = PyWeakrefReference::new(event_loop)?.unbind();
    let signal = Arc::new(Signal::calls(move || {
        // This fails during interpreter shutdown or after the loop was closed, when no caller is waiting.
        let _ = Python::try_attach(|py| -> PyResult<()> {
            let event_loop = event_loop_reference.bind(py).call0()?;
            let drain = event_loop.getattr(LOOP_ATTRIBUTE)?.getattr(intern!(py, "drain"))?;
            event_loop.call_method1(intern!(py, "call_soon_threadsafe"), (drain,)).map(drop)
        });
    }));
    let mailbox = Mailbox::new(signal, event_loop)?;
    event_loop.setattr(LOOP_ATTRIBUTE, Bound::new(py, Owner(Arc::clone(&mailbox)))?)?;
    Ok(mailbox)
}

#[pymethods]
impl Owner {
    /// Resolves the futures of all completed calls. Called by the loop.
    fn drain(&self, py: Python<'_>) -> PyResult<()> {
        error::guarded(py, || {
            self.0.signal.lower();
            self.0.drain(py);
            Ok(())
        })?;
        log::pass_on(py);
        Ok(())
    }

    /// The loop owns this object, which refers to the futures of pending calls.
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.0.future_options)?;
        match self.0.calls.try_lock() {
            Ok(calls) => calls.traverse(&visit),
            Err(_) => Ok(()),
        }
    }
}

impl Mailbox {
    fn new(signal: Arc<Signal>, event_loop: &Bound<'_, PyAny>) -> PyResult<Arc<Self>> {
        let py = event_loop.py();
        let usual = py.import("asyncio")?.getattr("BaseEventLoop")?.getattr("create_future")?;
        let future_options = match event_loop.get_type().getattr("create_future")?.is(&usual) {
            true => Some([(intern!(py, "loop"), event_loop)].into_py_dict(py)?.unbind()),
            false => None,
        };
        let raised = Arc::clone(&signal);
        let outbox = ProcessBound::new(Outbox::new(move || raised.raise()));
        Ok(Arc::new(Self { outbox, signal, calls: Mutex::default(), future_options }))
    }

    /// Equivalent to `loop.create_future()`.
    fn future<'py>(&self, event_loop: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        static FUTURE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let py = event_loop.py();
        match &self.future_options {
            Some(options) => FUTURE.import(py, "asyncio", "Future")?.call((), Some(options.bind(py))),
            None => event_loop.call_method0(intern!(py, "create_future")),
        }
    }

    /// Resolves the futures of all completed calls. Returns whether there were any.
    fn drain(&self, py: Python<'_>) -> bool {
        let Some(outbox) = self.outbox.get() else { return false };
        let mut ended = self.calls().take_buffer();
        outbox.drain(&mut ended);
        if ended.is_empty() {
            self.calls().return_buffer(ended);
            return false;
        }
        for Ended { token, result } in ended.drain(..) {
            // Outside the lock, because resolving a future can run other code.
            let open = self.calls().remove(token);
            if let Some(open) = open {
                resolve(py, open, result);
            }
        }
        let mut calls = self.calls();
        calls.note_answers();
        calls.return_buffer(ended);
        true
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        // Nothing that holds the lock can panic halfway through a change.
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        if let Some(outbox) = self.outbox.get() {
            outbox.abandon();
        }
    }
}

/// Resolves the future of a call, unless it has just been cancelled.
fn resolve(py: Python<'_>, open: Open, result: Result<Answer, Error>) {
    let outcome = error::guarded(py, || match open.purpose {
        Purpose::Call { caller, shape, .. } => caller.get().place().outcome(py, result, shape),
        Purpose::Connection => {
            let place = blocking::place(py, result)?;
            Ok(Bound::new(py, AsyncBucket::new(place))?.into_any())
        }
    });
    let future = open.future.bind(py);
    let told: Result<_, PyErr> = match outcome {
        Ok(object) => future.call_method1(intern!(py, "set_result"), (object,)),
        Err(exception) => future.call_method1(intern!(py, "set_exception"), (exception,)),
    };
    // This fails for a cancelled future, which no caller is awaiting.
    drop(told);
}
