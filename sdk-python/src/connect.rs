//! Creates clients from the keyword arguments of `quorate.connect`. Without `endpoints`, the cluster's address comes
//! from environment variables.

use std::{path::PathBuf, time::Duration};

use pyo3::{
    Bound, PyAny, PyErr, PyResult, Python,
    exceptions::PyTypeError,
    pyfunction,
    types::{PyAnyMethods, PyDict, PyDictMethods},
};
use quorate::{Builder, Client, Consistency};

use crate::{
    argument::{self, Optional, client_at_level},
    asyncio, blocking,
    bucket::{AsyncBucket, Bucket},
    client_bucket::ClientBucket,
    error, log,
};

/// The default client name, which appears in the nodes' logs.
const NAME: &str = concat!("quorate-python/", env!("CARGO_PKG_VERSION"));

/// Blocks until the client is ready, unless it is lazy.
#[pyfunction]
#[pyo3(signature = (options, lazy, /))]
pub(crate) fn connect(py: Python<'_>, options: &Bound<'_, PyDict>, lazy: bool) -> PyResult<Bucket> {
    let builder = builder(options)?;
    if lazy {
        return ClientBucket::lazy(py, builder).map(Bucket::new);
    }
    log::install(py)?;
    let place = error::guarded(py, || blocking::connect(py, builder));
    log::pass_on(py);
    place.map(Bucket::new)
}

/// Starts connecting, and returns a future on the running event loop.
#[pyfunction]
#[pyo3(signature = (options, /))]
pub(crate) fn connect_async<'py>(py: Python<'py>, options: &Bound<'py, PyDict>) -> PyResult<Bound<'py, PyAny>> {
    let builder = builder(options)?;
    log::install(py)?;
    error::guarded(py, || asyncio::connect(py, builder))
}

/// Creates a lazy client for asyncio, which needs no running loop.
#[pyfunction]
#[pyo3(signature = (options, /))]
pub(crate) fn lazy_async(py: Python<'_>, options: &Bound<'_, PyDict>) -> PyResult<AsyncBucket> {
    ClientBucket::lazy(py, builder(options)?).map(AsyncBucket::new)
}

fn builder(options: &Bound<'_, PyDict>) -> PyResult<Builder> {
    let builder = match options.get_item("endpoints")? {
        Some(endpoints) => Client::builder().endpoints(&argument::endpoints(&endpoints)?),
        None => Builder::from_env(),
    };
    // In the builder the last of `token` and `token_file` wins, and that must not depend on the caller's order.
    let mut options: Vec<(String, Bound<'_, PyAny>)> =
        options.iter().map(|(name, value)| Ok((name.extract()?, value))).collect::<PyResult<_>>()?;
    options.sort_by(|one, other| one.0.cmp(&other.0));
    options.iter().try_fold(builder.name(NAME), |builder, (name, value)| {
        set(builder, &ClientOption { name, value: Some(value).filter(|value| !value.is_none()) })
    })
}

include!("generated/options.rs");

/// A keyword argument, with a conversion for each type of option in `bindings/table.toml`.
struct ClientOption<'a, 'py> {
    name: &'a str,
    /// With `None`, the URL's setting or the default applies.
    value: Optional<'a, 'py>,
}

impl ClientOption<'_, '_> {
    fn level(&self) -> PyResult<Option<Consistency>> {
        self.value.map(argument::level_by_name).transpose()
    }

    fn duration(&self) -> PyResult<Option<Duration>> {
        argument::duration(self.value, self.name)
    }

    fn size(&self) -> PyResult<Option<usize>> {
        self.value.map(|value| argument::size(value, self.name)).transpose()
    }

    fn count(&self) -> PyResult<Option<u32>> {
        Ok(self.size()?.map(|count| u32::try_from(count).unwrap_or(u32::MAX)))
    }

    fn text(&self) -> PyResult<Option<String>> {
        self.value.map(|value| argument::text(value, self.name)).transpose()
    }

    fn flag(&self) -> PyResult<Option<bool>> {
        self.value.map(|value| value.extract().map_err(|_| self.expected("bool"))).transpose()
    }

    fn path(&self) -> PyResult<Option<PathBuf>> {
        self.value.map(|value| value.extract().map_err(|_| self.expected("a path"))).transpose()
    }

    fn regions(&self) -> PyResult<Vec<String>> {
        self.value.map_or(Ok(Vec::new()), regions)
    }

    fn expected(&self, expected: &str) -> PyErr {
        PyTypeError::new_err(format!("{}: expected {expected}", self.name))
    }

    fn unknown(&self) -> PyErr {
        PyTypeError::new_err(format!("connect() got an unexpected keyword argument '{}'", self.name))
    }
}

/// Converts the addresses of each region. A string is one region. A mapping is rejected, because its keys would be
/// mistaken for hosts.
fn regions(value: &Bound<'_, PyAny>) -> PyResult<Vec<String>> {
    let each = |_| value.try_iter()?.map(|region| argument::endpoints(&region?)).collect::<PyResult<_>>();
    let wrong = || PyTypeError::new_err("failover: expected a list with the 'host:port' addresses of each region");
    if value.hasattr("keys")? {
        return Err(wrong());
    }
    value.extract::<String>().map(|region| vec![region]).or_else(each).map_err(|_| wrong())
}
