//! The native Python handle of a distributed lock. It exists from the moment the lock is requested, before it is
//! granted.

use pyo3::{PyResult, pyclass, pymethods};
use quorate::bridge::{self, LockCall, Request};

use crate::fork::ProcessBound;

/// A requested or granted lock.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct LockHandle(pub(crate) ProcessBound<bridge::LockHandle>);

impl LockHandle {
    pub(crate) fn request(&self, call: LockCall) -> PyResult<Request> {
        Ok(Request::Lock(self.0.here()?.clone(), call))
    }
}

#[pymethods]
impl LockHandle {
    /// Abandons the request. If the lock has been granted, or is granted later, it is released.
    fn abandon(&self) {
        self.0.get().into_iter().for_each(bridge::LockHandle::abandon);
    }

    /// Whether the lock is held, as far as the client knows. A forked child holds none of its parent's locks.
    fn is_held(&self) -> bool {
        self.0.get().is_some_and(bridge::LockHandle::is_held)
    }

    /// Whether the lock has been released.
    fn is_released(&self) -> PyResult<bool> {
        Ok(self.0.here()?.is_released())
    }
}
