//! Applies a bucket's codec (which encodes and decodes values) and resolver (which merges siblings), both supplied by
//! the Python application, and reports decoding errors.

use std::sync::Arc;

use bytes::Bytes;
use pyo3::{
    Bound, Py, PyAny, PyResult, PyTraverseError, PyVisit, Python,
    exceptions::{PyException, PyTypeError},
    intern,
    sync::PyOnceLock,
    types::{PyAnyMethods, PyBytes, PyType},
};

use crate::argument::{self, Optional};

/// The application's functions for a bucket's values. Without a codec, values are bytes.
#[derive(Default)]
pub(crate) struct Format {
    pub(crate) codec: Option<Py<PyAny>>,
    pub(crate) resolver: Option<Py<PyAny>>,
}

/// Where a value was read, for `DecodeError`.
pub(crate) struct Origin {
    pub(crate) bucket: Arc<str>,
    pub(crate) group: Option<Bytes>,
    pub(crate) key: Bytes,
}

impl Format {
    pub(crate) fn new(codec: Optional<'_, '_>, resolver: Optional<'_, '_>) -> PyResult<Self> {
        if let Some(codec) = codec
            && (codec.is_instance_of::<PyType>() || !codec.hasattr("encode")? || !codec.hasattr("decode")?)
        {
            return Err(PyTypeError::new_err(
                "codec: expected an object with `encode` and `decode`, such as quorate.codecs.json or \
                 quorate.codecs.model(YourClass)",
            ));
        }
        if resolver.is_some_and(|resolver| !resolver.is_callable()) {
            return Err(PyTypeError::new_err("resolver: expected a function that merges a list of values into one"));
        }
        let own = |object: &Bound<'_, PyAny>| object.clone().unbind();
        Ok(Self { codec: codec.map(own), resolver: resolver.map(own) })
    }

    pub(crate) fn clone_ref(&self, py: Python<'_>) -> Self {
        let own = |object: &Py<PyAny>| object.clone_ref(py);
        Self { codec: self.codec.as_ref().map(own), resolver: self.resolver.as_ref().map(own) }
    }

    /// Encodes a value into the bytes to store.
    pub(crate) fn encode(&self, value: &Bound<'_, PyAny>, what: &str) -> PyResult<Bytes> {
        encode(self.codec.as_ref(), value, what)
    }

    /// Encodes the result of an update that has read `stored`, keeping the fields that the codec does not know.
    pub(crate) fn encode_over(&self, value: &Bound<'_, PyAny>, stored: &[Bytes]) -> PyResult<Bytes> {
        let (py, result) = (value.py(), self.encode(value, "the merged value")?);
        let Some(codec) = &self.codec else { return Ok(result) };
        let reencode = |bytes: &[u8]| {
            self.encode(&codec.bind(py).call_method1(intern!(py, "decode"), (PyBytes::new(py, bytes),))?, "value")
        };
        quorate::codec::keep_unknown_fields(result, stored, reencode, PyTypeError::new_err)
    }

    /// Visits the Python objects for the garbage collector. A resolver can form a reference cycle with its bucket:
    /// `self.carts = db.bucket("carts", resolver=self.merge)`.
    pub(crate) fn traverse(&self, visit: &PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.codec)?;
        visit.call(&self.resolver)
    }
}

impl Origin {
    /// Decodes stored bytes into a value.
    pub(crate) fn decode<'py>(
        &self,
        codec: Option<&Py<PyAny>>,
        data: &Bound<'py, PyBytes>,
    ) -> PyResult<Bound<'py, PyAny>> {
        static ERROR: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let py = data.py();
        let Some(codec) = codec else { return Ok(data.clone().into_any()) };
        match codec.bind(py).call_method1(intern!(py, "decode"), (data,)) {
            Err(cause) if cause.is_instance_of::<PyException>(py) => {
                let group = self.group.as_ref().map(|group| PyBytes::new(py, group));
                let parts = (&*self.bucket, group, PyBytes::new(py, &self.key), data, cause.into_value(py));
                Err(pyo3::PyErr::from_value(ERROR.import(py, "quorate.errors", "_undecodable")?.call1(parts)?))
            }
            decoded => decoded,
        }
    }
}

pub(crate) fn encode(codec: Option<&Py<PyAny>>, value: &Bound<'_, PyAny>, what: &str) -> PyResult<Bytes> {
    let py = value.py();
    match codec {
        None => argument::data(value, what),
        Some(codec) => {
            argument::data(&codec.bind(py).call_method1(intern!(py, "encode"), (value,))?, "the codec's result")
        }
    }
}
