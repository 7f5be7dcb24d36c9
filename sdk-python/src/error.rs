//! Converts Rust errors into Python exceptions. The error's kind selects the exception class. The classes are defined
//! in Python, in `quorate.errors`, so that they can derive from standard exceptions and have ordinary attributes,
//! documentation and pickling.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use pyo3::{
    Bound, Py, PyAny, PyErr, PyResult, Python,
    sync::PyOnceLock,
    types::{PyAnyMethods, PyTuple},
};
use quorate::Error;

include!("generated/errors.rs");

/// Creates the Python exception object for an error.
pub(crate) fn exception<'py>(py: Python<'py>, error: &Error) -> PyResult<Bound<'py, PyAny>> {
    let (need, got) = error.need_and_got().unzip();
    let story = (
        if error.failed_action().is_some() { CONFLICT.0 } else { error.kind() },
        error.to_string(),
        error.code(),
        error.message(),
        error.retryable(),
        error.maybe_applied(),
        error.node(),
        error.attempts(),
        error.elapsed().as_secs_f64() * 1000.0,
        need,
        got,
    );
    let exception = built(py, story)?;
    if let Some(index) = error.failed_action() {
        exception.setattr("index", index)?;
    }
    Ok(exception)
}

/// Like `exception`, but returns a `PyErr` that a call can raise.
pub(crate) fn raised(py: Python<'_>, error: &Error) -> PyErr {
    exception(py, error).map_or_else(|failed| failed, PyErr::from_value)
}

/// An error for an invalid argument.
pub(crate) fn invalid(py: Python<'_>, message: &str) -> PyErr {
    raised_here(py, INVALID_REQUEST, message)
}

/// The error when a single value was asked for and the key has siblings.
pub(crate) fn siblings(py: Python<'_>, count: usize) -> PyErr {
    let message =
        format!("{count} concurrent values; merge `values` and put with the `context`, or use `update` or a resolver");
    raised_here(py, SIBLINGS, &message)
}

/// The error for using a client that was created before `fork`.
pub(crate) fn forked() -> PyErr {
    let message = "the client was created before fork and belongs to the parent process; connect again in the child, \
                   or connect with lazy=True";
    Python::attach(|py| raised_here(py, FORKED_CLIENT, message))
}

/// The error for an unexpected state, which indicates a bug.
pub(crate) fn unforeseen(py: Python<'_>, message: &str) -> PyErr {
    raised_here(py, INTERNAL, message)
}

/// Runs `work`, and converts a panic into `InternalError`. Otherwise `except Exception` would not catch it.
pub(crate) fn guarded<T>(py: Python<'_>, work: impl FnOnce() -> PyResult<T>) -> PyResult<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = format!("a bug in the client: {}; the call may have been applied", text_of(&*panic));
        let (kind, code) = INTERNAL;
        let parts = (kind, format!("{code}: {message}"), code, message, false, true);
        Err(built(py, parts).map_or_else(|failed| failed, PyErr::from_value))
    })
}

fn raised_here(py: Python<'_>, (kind, code): (&str, &str), message: &str) -> PyErr {
    built(py, (kind, format!("{code}: {message}"), code, message)).map_or_else(|failed| failed, PyErr::from_value)
}

fn built<'py>(
    py: Python<'py>,
    parts: impl pyo3::IntoPyObject<'py, Target = PyTuple, Output = Bound<'py, PyTuple>, Error = PyErr>,
) -> PyResult<Bound<'py, PyAny>> {
    static BUILD: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let build = BUILD.import(py, "quorate.errors", "_build")?;
    build.call1(parts.into_pyobject(py)?)
}

fn text_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
