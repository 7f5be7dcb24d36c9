//! The Quorate client for Python: converts types and waits. All decisions are made in the Rust client.
//!
//! Calls come in through the two buckets ([`bucket`]), their arguments are converted ([`argument`]), and a bucket of
//! the Rust client carries them out ([`client_bucket`]). They are awaited in a blocked thread ([`blocking`]) or an event loop
//! ([`asyncio`]), and the answers are converted into Python objects ([`answer`], [`found`], [`values`], [`error`]).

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
mod scanned;
mod session;
mod thread_exit;
mod values;

use pyo3::pymodule;

/// The private native part of the package `quorate`.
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
        scanned::{ScanPages, Scanned, Update},
        session::Session,
    };

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        let _guard = crate::thread_exit::ExitGuard::new();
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
