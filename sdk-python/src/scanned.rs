//! The Python classes for scan results, and the handles of scans, watches and read-modify-write updates that are in
//! progress.

use std::sync::Arc;

use bytes::Bytes;
use pyo3::{
    Bound, Py, PyAny, PyResult, Python, pyclass, pymethods,
    types::{PyAnyMethods, PyBytes},
};
use quorate::bridge;

use crate::{
    error,
    fork::ProcessBound,
    format::{Format, Origin},
    found::{Found, hash_of},
    packer::Packer,
    values::Names,
};

/// A key returned by a scan, or an item of a group.
#[pyclass(frozen, eq, generic, module = "quorate")]
pub(crate) struct Scanned {
    /// The listed key, without its values.
    listed: quorate::Scanned,
    found: Option<Py<Found>>,
}

/// A scan or watch in progress, read page by page.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct ScanPages(pub(crate) ProcessBound<Arc<bridge::ScanPages>>);

#[pymethods]
impl ScanPages {
    /// Acknowledges the watch's last page.
    fn taken(&self) -> PyResult<()> {
        self.0.here()?.taken();
        Ok(())
    }

    /// Closes a watch, and ends its pending page request.
    fn end(&self) {
        if let Some(pages) = self.0.get() {
            pages.end();
        }
    }

    /// Returns the watch's resume token as of its last page.
    fn token(&self) -> PyResult<String> {
        Ok(self.0.here()?.token())
    }
}

/// An update in progress: read, merge, write, and retry if another writer stored a value in between.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Update(pub(crate) ProcessBound<Arc<bridge::Update>>, pub(crate) Bytes);

#[pymethods]
impl Update {
    /// The time left for merging, in seconds.
    fn remaining(&self) -> PyResult<f64> {
        Ok(self.0.here()?.remaining().as_secs_f64())
    }

    /// Returns the exception to raise when a merge is abandoned because the update timed out.
    fn overdue<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        error::exception(py, &self.0.here()?.overdue())
    }

    /// Ends the update, which unblocks other updates of the key.
    fn end(&self) {
        if let Some(update) = self.0.get() {
            update.end();
        }
    }
}

impl Scanned {
    pub(crate) fn new(
        py: Python<'_>,
        mut listed: quorate::Scanned,
        names: &Names,
        format: &Format,
        packer: &mut Packer,
    ) -> PyResult<Self> {
        // Copy the key, so that it does not keep the reply's buffer alive.
        listed.key = packer.copy(&listed.key);
        let found = listed.found.take().map(|found| {
            let (name, part) = (listed.name(), |part| listed.key.slice_ref(part));
            let origin = Origin { bucket: name.bucket.into(), group: name.group.map(part), key: part(name.key) };
            Py::new(py, Found::new(py, found, names, format, origin, packer))
        });
        Ok(Self { found: found.transpose()?, listed })
    }
}

#[pymethods]
impl Scanned {
    /// The bucket that contains the key.
    #[getter]
    fn bucket(&self) -> &str {
        self.listed.name().bucket
    }

    /// The item's group, or `None` for a plain key.
    #[getter]
    fn group<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyBytes>> {
        self.listed.name().group.map(|group| PyBytes::new(py, group))
    }

    /// The key. For an item of a group, its sort key.
    #[getter]
    fn key<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, self.listed.name().key)
    }

    /// The number of live versions.
    #[getter]
    fn siblings(&self) -> usize {
        self.listed.siblings
    }

    /// The total size of the live values, in bytes.
    #[getter]
    fn value_bytes(&self) -> u64 {
        self.listed.value_bytes
    }

    /// The values, if the scan requested them.
    #[getter]
    fn found(&self, py: Python<'_>) -> Option<Py<Found>> {
        self.found.as_ref().map(|found| found.clone_ref(py))
    }

    /// The same as `found.value`. Raises `InvalidRequestError` unless the values were requested.
    #[getter]
    fn value(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let unread = || error::invalid(py, "the values were not read; pass values=True to `scan` or `list`");
        self.found.as_ref().ok_or_else(unread)?.get().value(py)
    }

    /// The same as `found.content`, or `None` if the values were not requested.
    #[getter]
    fn content<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        self.found.as_ref().map(|found| found.get().content(py)).transpose()
    }

    /// The token with which `scan(after=...)` resumes after this key, in any process or language.
    #[getter]
    fn cursor(&self) -> String {
        self.listed.cursor()
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let (bucket, key) = (pyo3::types::PyString::new(py, self.bucket()).repr()?, self.key(py).repr()?);
        let group = self.group(py).map(|group| group.repr()).transpose()?;
        let group = group.map(|group| format!(", group={group}")).unwrap_or_default();
        let quorate::Scanned { siblings, value_bytes, .. } = self.listed;
        Ok(format!("Scanned(bucket={bucket}{group}, key={key}, siblings={siblings}, value_bytes={value_bytes})"))
    }

    fn __hash__(&self) -> u64 {
        hash_of(&(&self.listed.bucket, &self.listed.key))
    }
}

impl PartialEq for Scanned {
    fn eq(&self, other: &Self) -> bool {
        self.listed == other.listed && self.found.as_ref().map(Py::get) == other.found.as_ref().map(Py::get)
    }
}
