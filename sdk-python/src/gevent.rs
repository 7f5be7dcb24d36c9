//! Makes blocking calls cooperative in a process that gevent has monkey-patched, where blocking the thread would stop
//! every greenlet.
//!
//! Each gevent hub has one inbox for results, and watches the inbox's file descriptor like a socket. `quorate._gevent`
//! suspends and resumes the greenlets.

use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicU64, Ordering},
};

use pyo3::{
    Bound, Py, PyAny, PyResult, Python, intern, pyclass, pymethods,
    sync::PyOnceLock,
    types::{PyAnyMethods, PyDict, PyDictMethods},
};
use quorate::{
    Error,
    bridge::{Answer, Ended, Outbox},
};

use crate::{asyncio::Signal, error, fork::ProcessBound};

/// Receives the answers for one gevent hub.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Inbox {
    outbox: ProcessBound<Arc<Outbox>>,
    signal: Arc<Signal>,
    last_token: AtomicU64,
}

/// An answer in transit from the hub to the greenlet that converts it.
#[pyclass(frozen, module = "quorate._native")]
struct Reply(Mutex<Option<Result<Answer, Error>>>);

/// A call made by the current greenlet.
pub(crate) struct Call<'py> {
    dispatcher: Bound<'py, PyAny>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) token: u64,
}

#[pymethods]
impl Inbox {
    #[new]
    fn new() -> PyResult<Self> {
        let signal = Arc::new(Signal::descriptor()?);
        let raised = Arc::clone(&signal);
        let outbox = ProcessBound::new(Outbox::new(move || raised.raise()));
        Ok(Self { outbox, signal, last_token: AtomicU64::new(0) })
    }

    /// Whether the inbox belongs to the parent of this process.
    fn is_inherited(&self) -> bool {
        self.outbox.get().is_none()
    }

    /// The descriptor that is readable while there are answers.
    fn fileno(&self) -> i32 {
        self.signal.raw_descriptor()
    }

    /// Takes all answers, with the tokens of their calls.
    fn drain(&self) -> PyResult<Vec<(u64, Reply)>> {
        let (outbox, mut ended) = (self.outbox.here()?, Vec::new());
        self.signal.lower();
        outbox.drain(&mut ended);
        Ok(ended.into_iter().map(|Ended { token, result }| (token, Reply(Mutex::new(Some(result))))).collect())
    }
}

impl<'py> Call<'py> {
    /// `None` if the caller should block its thread. Without gevent, this costs one dictionary lookup.
    pub(crate) fn begin(py: Python<'py>) -> PyResult<Option<Self>> {
        static MODULES: PyOnceLock<Py<PyDict>> = PyOnceLock::new();
        static CURRENT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        if !PyDictMethods::contains(MODULES.import(py, "sys", "modules")?, intern!(py, "gevent.monkey"))? {
            return Ok(None);
        }
        let dispatcher = CURRENT.import(py, "quorate._gevent", "current")?.call0()?;
        if dispatcher.is_none() {
            return Ok(None);
        }
        let inbox = dispatcher.getattr(intern!(py, "inbox"))?.cast_into::<Inbox>()?;
        let inbox = inbox.get();
        let token = inbox.last_token.fetch_add(1, Ordering::Relaxed);
        Ok(Some(Self { dispatcher, outbox: Arc::clone(inbox.outbox.here()?), token }))
    }

    /// Yields to other greenlets until the answer arrives. An error is an exception thrown into this greenlet, such as
    /// `gevent.Timeout`.
    pub(crate) fn wait(&self) -> PyResult<Result<Answer, Error>> {
        let py = self.dispatcher.py();
        let reply = self.dispatcher.call_method1(intern!(py, "wait"), (self.token,))?.cast_into::<Reply>()?;
        let result = reply.get().0.lock().unwrap_or_else(PoisonError::into_inner).take();
        result.ok_or_else(|| error::unforeseen(py, "an answer was delivered twice"))
    }
}
