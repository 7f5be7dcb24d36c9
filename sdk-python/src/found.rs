//! The Python result classes of reads and writes: `Found`, `Absent` and `Stored`. One is created for every call, so
//! values are copied only once, and all other fields are converted on access.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Mutex, MutexGuard, PoisonError},
    time::SystemTime,
};

use pyo3::{
    Bound, Py, PyAny, PyResult, Python, pyclass, pymethods,
    sync::PyOnceLock,
    types::{PyAnyMethods, PyBytes, PyList, PyTuple},
};
use quorate::{Bytes, Receipt, Sibling};

use crate::{
    context::Context,
    error,
    format::{self, Format, Origin},
    packer::Packer,
    values::{self, Names},
};

/// The values of a key.
#[pyclass(frozen, eq, generic, module = "quorate")]
pub(crate) struct Found {
    /// The version that was written last; usually the only one.
    last: Version,
    /// The versions before it, in the order in which they were written.
    others: Vec<Version>,
    expires_at: Option<SystemTime>,
    context: quorate::Context,
    proof: Proof,
    /// The bucket's resolver until it has been applied; `None` without siblings.
    resolver: Mutex<Option<Py<PyAny>>>,
    codec: Option<Py<PyAny>>,
    origin: Origin,
    /// The value, once it has been decoded or resolved.
    resolved: PyOnceLock<Py<PyAny>>,
}

/// The result of reading a key that has no value. It is falsy.
#[pyclass(frozen, eq, module = "quorate")]
#[derive(PartialEq)]
pub(crate) struct Absent {
    context: quorate::Context,
    proof: Proof,
}

/// The result of a put or a delete.
#[pyclass(frozen, eq, subclass, module = "quorate")]
#[derive(PartialEq)]
pub(crate) struct Stored {
    context: Option<quorate::Context>,
    /// The number of live versions of the key after this write.
    #[pyo3(get)]
    siblings: u16,
    /// The write's hybrid logical clock timestamp. The upper 48 bits are milliseconds since the Unix epoch.
    #[pyo3(get)]
    clock: u64,
    proof: Proof,
}

/// The data of a receipt (the list of nodes that responded), which is converted only when it is accessed.
pub(crate) struct Proof {
    receipt: Receipt,
    /// Resolves the names of the nodes.
    names: Names,
}

/// One version, whose value is already a Python object.
struct Version {
    object: Py<PyBytes>,
    /// Everything but the value.
    sibling: Sibling,
}

impl Found {
    /// Copies the values out of the reply, which may be large and is not kept.
    pub(crate) fn new(
        py: Python<'_>,
        found: quorate::Found,
        names: &Names,
        format: &Format,
        origin: Origin,
        packer: &mut Packer,
    ) -> Self {
        let version = |sibling: &Sibling| Version {
            object: PyBytes::new(py, &sibling.value).unbind(),
            sibling: Sibling { value: Bytes::new(), ..*sibling },
        };
        let (last, others) = match found.siblings() {
            [only] => (version(only), Vec::new()),
            several => {
                let mut several: Vec<Version> = several.iter().map(version).collect();
                let last = several.pop().unwrap_or_else(|| Version {
                    object: PyBytes::new(py, &[]).unbind(),
                    sibling: Sibling { value: Bytes::new(), value_bytes: 0, clock: 0, hash: 0, expires: 0 },
                });
                (last, several)
            }
        };
        let resolver = format.resolver.as_ref().filter(|_| !others.is_empty()).map(|resolver| resolver.clone_ref(py));
        Self {
            last,
            others,
            expires_at: found.expires_at(),
            context: detached(found.context(), packer),
            proof: Proof::new(found.into_receipt(), names),
            resolver: Mutex::new(resolver),
            codec: format.codec.as_ref().map(|codec| codec.clone_ref(py)),
            origin,
            resolved: PyOnceLock::new(),
        }
    }

    fn versions(&self) -> impl Iterator<Item = &Version> {
        self.others.iter().chain([&self.last])
    }

    fn objects<'py>(&self, py: Python<'py>) -> Vec<Bound<'py, PyBytes>> {
        self.versions().map(|version| version.object.bind(py).clone()).collect()
    }

    fn decoded<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.versions().map(|version| self.origin.decode(self.codec.as_ref(), version.object.bind(py))).collect()
    }

    /// Applies the resolver. Without one, siblings are an error.
    fn resolve<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        // Clone the resolver and release the lock, because a resolver is application code and may use this object.
        let resolver = self.resolver().as_ref().map(|resolver| resolver.clone_ref(py));
        let Some(resolver) = resolver else { return Err(error::siblings(py, self.others.len() + 1)) };
        let value = resolver.bind(py).call1((PyList::new(py, self.decoded(py)?)?,))?;
        if self.codec.is_some() {
            return Ok(value);
        }
        Ok(PyBytes::new(py, &format::encode(None, &value, "the resolver's result")?).into_any())
    }

    fn resolver(&self) -> MutexGuard<'_, Option<Py<PyAny>>> {
        self.resolver.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decodes the value with a codec of `quorate.codecs` in place of the bucket's.
    fn decoded_as<'py>(&self, py: Python<'py>, name: &str) -> PyResult<Bound<'py, PyAny>> {
        let data = match self.others.is_empty() {
            true => self.last.object.bind(py).clone(),
            false => PyBytes::new(py, &format::encode(self.codec.as_ref(), self.value(py)?.bind(py), "value")?),
        };
        self.origin.decode(Some(&py.import("quorate.codecs")?.getattr(name)?.unbind()), &data)
    }
}

#[pymethods]
impl Found {
    /// The value, decoded by the bucket's codec. Siblings are merged by the bucket's resolver; without one, this raises
    /// `SiblingsError`.
    #[getter]
    pub(crate) fn value(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        if self.others.is_empty() && self.codec.is_none() {
            return Ok(self.last.object.clone_ref(py).into_any());
        }
        if let Some(value) = self.resolved.get(py) {
            return Ok(value.clone_ref(py));
        }
        let value = match self.others.is_empty() {
            true => self.origin.decode(self.codec.as_ref(), self.last.object.bind(py))?,
            false => self.resolve(py)?,
        };
        let value = self.resolved.get_or_init(py, || value.unbind()).clone_ref(py);
        let applied = self.resolver().take();
        drop(applied);
        Ok(value)
    }

    /// The value as UTF-8 text. Raises `DecodeError` if it is not.
    #[getter]
    fn text<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.decoded_as(py, "text")
    }

    /// Parses the value as JSON. Raises `DecodeError` if it is not.
    fn json<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.decoded_as(py, "json")
    }

    /// The content of a counter, set or map, whatever the bucket's codec. `None` for any other value.
    #[getter]
    pub(crate) fn content<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        static CONTENT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        CONTENT.import(py, "quorate._contents", "content")?.call1((PyList::new(py, self.objects(py))?,))
    }

    /// All concurrent values, oldest first. There is always at least one.
    #[getter]
    fn values<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        PyTuple::new(py, self.decoded(py)?)
    }

    /// All concurrent versions, in the same order as `values`.
    #[getter]
    fn siblings<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        let siblings = self.versions().map(|version| values::sibling(py, &version.sibling, &version.object));
        PyTuple::new(py, siblings.collect::<PyResult<Vec<_>>>()?)
    }

    /// Whether the key has more than one concurrent value.
    #[getter]
    fn is_conflict(&self) -> bool {
        !self.others.is_empty()
    }

    /// The latest expiry time among the values, according to the nodes' clocks. `None` if any value has no TTL.
    #[getter]
    fn expires_at(&self) -> Option<SystemTime> {
        self.expires_at
    }

    /// The context covering every version that the read saw. A put or delete with it replaces exactly those versions.
    #[getter]
    fn context(&self) -> Context {
        Context::new(self.context.clone())
    }

    /// The receipt, which lists the nodes that responded.
    #[getter]
    fn receipt<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.proof.receipt(py)
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        match self.others.is_empty() {
            true => Ok(format!("Found(value={})", self.last.object.bind(py).repr()?)),
            false => Ok(format!("Found(values={})", PyTuple::new(py, self.objects(py))?.repr()?)),
        }
    }

    fn __hash__(&self) -> u64 {
        hash_of(&self.context)
    }
}

impl PartialEq for Found {
    fn eq(&self, other: &Self) -> bool {
        let same = self.versions().map(|version| &version.sibling).eq(other.versions().map(|version| &version.sibling));
        same && self.context == other.context && self.proof == other.proof
    }
}

impl Absent {
    pub(crate) fn new(absent: quorate::Absent, names: &Names, packer: &mut Packer) -> Self {
        Self { context: detached(&absent.context, packer).of_absent_key(), proof: Proof::new(absent.receipt, names) }
    }
}

#[pymethods]
impl Absent {
    /// The context covering any tombstones that the read saw. A put with this context replaces exactly those.
    #[getter]
    fn context(&self) -> Context {
        Context::new(self.context.clone())
    }

    /// The receipt, which lists the nodes that responded.
    #[getter]
    fn receipt<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.proof.receipt(py)
    }

    fn __bool__(&self) -> bool {
        false
    }

    fn __repr__(&self) -> String {
        format!("Absent(context={})", Context::new(self.context.clone()).__repr__())
    }

    fn __hash__(&self) -> u64 {
        hash_of(&self.context)
    }
}

impl Stored {
    pub(crate) fn new(stored: quorate::Stored, names: &Names, packer: &mut Packer) -> Self {
        Self {
            context: stored.context.as_ref().map(|context| detached(context, packer)),
            siblings: stored.siblings,
            clock: stored.clock,
            proof: Proof::new(stored.receipt, names),
        }
    }
}

#[pymethods]
impl Stored {
    /// The context after this write, or `None` if the key has siblings. In that case, read the key before writing
    /// again.
    #[getter]
    fn context(&self) -> Option<Context> {
        self.context.clone().map(Context::new)
    }

    /// The receipt, which lists the nodes on which the write is durable.
    #[getter]
    fn receipt<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.proof.receipt(py)
    }

    fn __repr__(&self) -> String {
        format!("Stored(siblings={}, clock={})", self.siblings, self.clock)
    }

    fn __hash__(&self) -> u64 {
        hash_of(&(self.clock, self.siblings))
    }
}

impl Proof {
    fn new(receipt: Receipt, names: &Names) -> Self {
        Self { receipt, names: names.clone() }
    }

    fn receipt<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        values::receipt(py, &self.receipt, &self.names)
    }
}

impl PartialEq for Proof {
    fn eq(&self, other: &Self) -> bool {
        self.receipt == other.receipt
    }
}

pub(crate) fn hash_of(what: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}

/// Copies a context, so that it does not keep the reply's buffer alive.
fn detached(context: &quorate::Context, packer: &mut Packer) -> quorate::Context {
    let bytes = packer.copy(context.as_bytes());
    // This can't fail: only the length is validated, and these bytes come from a context.
    quorate::Context::from_bytes(bytes).unwrap_or(quorate::Context::EMPTY)
}
