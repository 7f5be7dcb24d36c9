//! The native extension of the Python client. It only converts types and waits for results; all client logic is in the
//! Rust client.
//!
//! A call enters through the blocking or the async bucket class ([`bucket`]), its arguments are converted
//! ([`argument`]), and the Rust client executes it ([`client_bucket`]). The caller waits in a blocked thread
//! ([`blocking`]) or an event loop ([`asyncio`]), and the result is converted into Python objects ([`answer`],
//! [`found`], [`values`], [`error`]). The JSON codecs use [`plan`].

mod answer;
mod argument;
mod asyncio;
mod blocking;
mod bucket;
mod client_bucket;
mod connect;
mod context;
mod datatypes;
mod error;
mod fork;
mod format;
mod found;
mod gevent;
mod lock;
mod log;
mod packer;
mod plan;
mod scanned;
mod session;
mod transaction;
mod updated;
mod values;

use pyo3::pymodule;

/// The private native extension module of the `quorate` package.
#[pymodule(gil_used = false)]
mod _native {
    use pyo3::{
        Bound, PyResult,
        types::{PyAnyMethods, PyDict, PyDictMethods, PyModule, PyModuleMethods},
    };

    #[pymodule_export]
    use crate::{
        asyncio::Owner,
        bucket::{AsyncBucket, Bucket},
        connect::{connect, connect_async, lazy_async},
        context::Context,
        datatypes::view,
        fork::forked,
        found::{Absent, Found, Stored},
        gevent::Inbox,
        lock::LockHandle,
        plan::{Plan, inexact_numbers},
        scanned::{ScanPages, Scanned, Update},
        session::Session,
        transaction::Action,
        updated::Updated,
    };

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        module.add("__version__", env!("CARGO_PKG_VERSION"))?;
        #[cfg(unix)]
        crate::fork::count_native_forks();
        let os = module.py().import("os")?;
        if let Ok(register) = os.getattr("register_at_fork") {
            let hooks = PyDict::new(module.py());
            hooks.set_item("after_in_child", module.getattr("forked")?)?;
            register.call((), Some(&hooks))?;
        }
        Ok(())
    }
}
