//! The Python class for a read-your-writes session. Another thread or process can resume the session from its token.

use pyo3::{PyResult, Python, pyclass, pymethods};

use crate::error;

/// Provides read-your-writes and monotonic reads for one user. Pass it to a bucket as `session`.
///
/// `Session(token)` resumes a session from any process or language. Without a token, it starts a new one.
#[pyclass(frozen, module = "quorate")]
pub(crate) struct Session(pub(crate) quorate::Session);

#[pymethods]
impl Session {
    #[new]
    #[pyo3(signature = (token="", /))]
    fn new(py: Python<'_>, token: &str) -> PyResult<Self> {
        quorate::Session::from_token(token).map(Self).map_err(|cause| error::raised(py, &cause))
    }

    /// The session's state, as a string that is safe to use in a cookie or URL.
    #[getter]
    fn token(&self) -> String {
        self.0.token()
    }

    fn __repr__(&self) -> String {
        format!("Session('{}')", self.0.token())
    }
}
