//! Holds the actions of a transaction until its commit. Their arguments are converted at once, so the application may
//! change them afterward.

use pyo3::{Bound, PyAny, PyResult, pyclass, types::PyAnyMethods};
use quorate::bridge::TransactionAction;

use crate::fork::ProcessBound;

/// An action of a transaction, with its converted arguments.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Action(pub(crate) ProcessBound<TransactionAction>);

/// Converts an iterable of [`Action`]s.
pub(crate) fn actions(actions: &Bound<'_, PyAny>) -> PyResult<Vec<TransactionAction>> {
    actions.try_iter()?.map(|action| action?.cast::<Action>()?.get().0.here().cloned()).collect()
}
