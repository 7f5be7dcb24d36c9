//! The causal context as a Python object: opaque, immutable, hashable, picklable.

use bytes::Bytes;
use pyo3::{
    Bound, Py, PyAny, PyResult, Python, pyclass, pymethods,
    types::{PyAnyMethods, PyBytes, PyBytesMethods, PyTuple},
};

use crate::{error, found::hash_of};

/// A causal context: an opaque token that identifies the versions of a key that a read returned.
///
/// Pass it to a put or delete to replace exactly those versions. A context is valid only for its own key. It is
/// immutable, hashable and picklable, and its text form is base64url in every client and in the CLI.
#[pyclass(frozen, eq, module = "quorate")]
#[derive(PartialEq, Eq)]
pub(crate) struct Context(quorate::Context);

impl Context {
    pub(crate) fn new(context: quorate::Context) -> Self {
        Self(context)
    }

    pub(crate) fn inner(&self) -> &quorate::Context {
        &self.0
    }
}

#[pymethods]
impl Context {
    /// The empty context. A put with this context replaces nothing and adds a sibling.
    #[classattr]
    #[pyo3(name = "EMPTY")]
    fn empty() -> Self {
        Self(quorate::Context::EMPTY)
    }

    /// The context for put-if-absent: the put fails with `ConflictError` if the key has a value. Exactly one of several
    /// concurrent writers succeeds. Requires a strong bucket.
    #[classattr]
    #[pyo3(name = "ABSENT")]
    fn absent() -> Self {
        Self(quorate::Context::ABSENT)
    }

    /// Restores a context from `bytes(context)`. Nodes validate it when it is used.
    #[staticmethod]
    #[pyo3(signature = (data, /))]
    fn from_bytes(data: &Bound<'_, PyBytes>) -> PyResult<Self> {
        let bytes = Bytes::copy_from_slice(data.as_bytes());
        quorate::Context::from_bytes(bytes).map(Self).map_err(|cause| error::raised(data.py(), &cause))
    }

    /// Restores a context from `str(context)`.
    #[staticmethod]
    #[pyo3(signature = (text, /))]
    fn parse(py: Python<'_>, text: &str) -> PyResult<Self> {
        text.parse().map(Self).map_err(|cause| error::raised(py, &cause))
    }

    /// Returns whether this is the empty context.
    #[getter]
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn __bytes__<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, self.0.as_bytes())
    }

    fn __str__(&self) -> String {
        self.0.to_string()
    }

    pub(crate) fn __repr__(&self) -> String {
        match self.0.is_empty() {
            true => "Context.EMPTY".to_owned(),
            false => format!("Context.parse('{}')", self.0),
        }
    }

    fn __hash__(&self) -> u64 {
        hash_of(&self.0)
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<(Py<PyAny>, Bound<'py, PyTuple>)> {
        let restore = py.get_type::<Self>().getattr("from_bytes")?;
        Ok((restore.unbind(), PyTuple::new(py, [self.__bytes__(py)])?))
    }
}
