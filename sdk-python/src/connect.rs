//! Creates clients. Their options are the keyword arguments of `quorate.connect`; without `endpoints`, the environment
//! names the cluster.

use std::path::PathBuf;

use pyo3::{
    Bound, PyAny, PyResult, Python,
    exceptions::PyTypeError,
    pyfunction,
    types::{PyAnyMethods, PyDict, PyDictMethods},
};
use quorate::{Builder, Client};

use crate::{
    argument, asyncio, blocking,
    bucket::{AsyncBucket, Bucket},
    client_bucket::ClientBucket,
    error, log,
    thread_exit::ExitGuard,
};

/// The default name by which the nodes log this client.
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

/// Connects; returns a future of the running loop.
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
    let _guard = ExitGuard::new();
    let builder = match options.get_item("endpoints")? {
        Some(endpoints) => Client::builder().endpoints(&argument::endpoints(&endpoints)?),
        None => Builder::from_env(),
    };
    // In the builder the last of `token` and `token_file` wins, and that must not depend on the caller's order.
    let mut options: Vec<(String, Bound<'_, PyAny>)> =
        options.iter().map(|(name, value)| Ok((name.extract()?, value))).collect::<PyResult<_>>()?;
    options.sort_by(|one, other| one.0.cmp(&other.0));
    options.iter().try_fold(builder.name(NAME), |builder, (name, value)| set(builder, name, value))
}

/// Applies one option. `None` leaves it to the URL or the default.
fn set(builder: Builder, name: &str, value: &Bound<'_, PyAny>) -> PyResult<Builder> {
    let value = Some(value).filter(|value| !value.is_none());
    let wrong = |expected: &str| PyTypeError::new_err(format!("{name}: expected {expected}"));
    let time = || argument::duration(value, name);
    let size = || value.map(|value| argument::size(value, name)).transpose();
    let text = || value.map(|value| argument::text(value, name)).transpose();
    let flag = || value.map(|value| value.extract::<bool>().map_err(|_| wrong("bool"))).transpose();
    let path = || value.map(|value| value.extract::<PathBuf>().map_err(|_| wrong("a path"))).transpose();
    Ok(match name {
        "endpoints" => builder,
        "level" => value.map(argument::level_by_name).transpose()?.into_iter().fold(builder, argument::client_at_level),
        "timeout" => time()?.into_iter().fold(builder, Builder::timeout),
        "attempt_timeout" => time()?.into_iter().fold(builder, Builder::attempt_timeout),
        "connect_timeout" => time()?.into_iter().fold(builder, Builder::connect_timeout),
        "attempts" => {
            size()?.map(|count| u32::try_from(count).unwrap_or(u32::MAX)).into_iter().fold(builder, Builder::attempts)
        }
        "fail_fast" => flag()?.into_iter().fold(builder, Builder::fail_fast),
        "in_flight" => size()?.into_iter().fold(builder, Builder::in_flight),
        "waiting" => size()?.into_iter().fold(builder, Builder::waiting),
        "io_threads" => size()?.into_iter().fold(builder, Builder::io_threads),
        "idle_timeout" => time()?.into_iter().fold(builder, Builder::idle_timeout),
        "max_nodes" => size()?.into_iter().fold(builder, Builder::max_nodes),
        "failover" => {
            value.map_or(Ok(Vec::new()), regions)?.iter().fold(builder, |builder, region| builder.failover(region))
        }
        "failover_quorum" => flag()?.into_iter().fold(builder, Builder::failover_quorum),
        "failover_after" => time()?.into_iter().fold(builder, Builder::failover_after),
        "failback_after" => time()?.into_iter().fold(builder, Builder::failback_after),
        "zone" => text()?.into_iter().fold(builder, Builder::zone),
        "name" => text()?.into_iter().fold(builder, Builder::name),
        "tls_ca" => path()?.into_iter().fold(builder, Builder::tls_ca),
        "tls_certificate" => path()?.into_iter().fold(builder, Builder::tls_certificate),
        "tls_key" => path()?.into_iter().fold(builder, Builder::tls_key),
        "tls_server_name" => text()?.into_iter().fold(builder, Builder::tls_server_name),
        "token" => text()?.into_iter().fold(builder, Builder::token),
        "token_file" => path()?.into_iter().fold(builder, Builder::token_file),
        "traces_endpoint" => text()?.into_iter().fold(builder, Builder::traces_endpoint),
        _ => return Err(PyTypeError::new_err(format!("connect() got an unexpected keyword argument '{name}'"))),
    })
}

/// The addresses of each region. A string is one region. A mapping is refused, because its keys would pass for hosts.
fn regions(value: &Bound<'_, PyAny>) -> PyResult<Vec<String>> {
    let each = |_| value.try_iter()?.map(|region| argument::endpoints(&region?)).collect::<PyResult<_>>();
    let wrong = || PyTypeError::new_err("failover: expected a list with the 'host:port' addresses of each region");
    if value.hasattr("keys")? {
        return Err(wrong());
    }
    value.extract::<String>().map(|region| vec![region]).or_else(each).map_err(|_| wrong())
}
