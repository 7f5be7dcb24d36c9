//! Converts what the function of an `update` returns, and defines `Updated`, the Python class of an update's result.

use pyo3::{
    Bound, Py, PyAny, PyResult, Python, pyclass, pymethods,
    sync::PyOnceLock,
    types::{PyAnyMethods, PyBytes},
};
use quorate::{Bytes, Merged};

use crate::{
    error,
    format::{Format, Origin},
    found::Stored,
};

/// The result of an update: that of its write, and the values that it has left.
#[pyclass(frozen, generic, extends = Stored, module = "quorate")]
pub(crate) struct Updated {
    encoded: Vec<Bytes>,
    codec: Option<Py<PyAny>>,
    origin: Origin,
}

impl Updated {
    pub(crate) fn new(py: Python<'_>, values: &[Bytes], format: &Format, origin: Origin) -> Self {
        // Copied, so that they do not keep the reply's buffer alive.
        let encoded = values.iter().map(|value| Bytes::copy_from_slice(value)).collect();
        Self { encoded, codec: format.codec.as_ref().map(|codec| codec.clone_ref(py)), origin }
    }
}

#[pymethods]
impl Updated {
    /// The resulting value, or `None` if the key has none. Raises `SiblingsError` if several were left unchanged.
    #[getter]
    fn value<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        match self.encoded.len() {
            0 | 1 => Ok(self.values(py)?.pop()),
            several => Err(error::siblings(py, several)),
        }
    }

    /// The value that the update wrote, none after a delete, or the values that it left unchanged.
    #[getter]
    fn values<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.encoded.iter().map(|value| self.origin.decode(self.codec.as_ref(), &PyBytes::new(py, value))).collect()
    }

    fn __repr__(this: &Bound<'_, Self>) -> PyResult<String> {
        Ok(format!("Updated(values={}, clock={})", this.get().encoded.len(), this.getattr("clock")?))
    }
}

/// Converts the result of a merge function that has received the values `stored`.
pub(crate) fn merged(format: &Format, result: &Bound<'_, PyAny>, stored: &[Bytes]) -> PyResult<Merged> {
    static DELETE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    static UNCHANGED: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    if result.is(DELETE.import(result.py(), "quorate._types", "DELETE")?) {
        Ok(Merged::Delete)
    } else if result.is(UNCHANGED.import(result.py(), "quorate._types", "UNCHANGED")?) {
        Ok(Merged::Unchanged)
    } else {
        format.encode_over(result, stored).map(Merged::Value)
    }
}
