//! The two native buckets. They have the same methods: one blocks until a call has ended, the other returns a future of
//! the running loop. Arguments are positional only, in the order in which the Python code passes them.

use std::sync::Arc;

use pyo3::{Bound, PyAny, PyResult, PyTraverseError, PyVisit, Python, pyclass, pymethods};
use quorate::bridge::{Ask, CallOptions, DeleteEntry, LockCall, PutEntry, Request, ScanOptions, WatchOptions};

use crate::{
    answer::Absence,
    argument::{self, Optional},
    asyncio, blocking,
    client_bucket::{ClientBucket, Defaults},
    error,
    fork::ProcessBound,
    lock::LockHandle,
    log,
    scanned::{ScanPages, Update},
    session::Session,
    values,
};

/// A bucket whose calls block until they have ended.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Bucket(ClientBucket);

/// A bucket whose calls return a future of the running loop.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct AsyncBucket(ClientBucket);

impl Bucket {
    pub(crate) fn new(place: ClientBucket) -> Self {
        Self(place)
    }

    fn call<'py>(
        this: &Bound<'py, Self>,
        request: impl Into<Request>,
        options: &CallOptions,
        absence: Absence,
    ) -> PyResult<Bound<'py, PyAny>> {
        let outcome = blocking::call(this.py(), &this.get().0, request.into(), options, absence);
        log::pass_on(this.py());
        outcome
    }
}

impl AsyncBucket {
    pub(crate) fn new(place: ClientBucket) -> Self {
        Self(place)
    }

    pub(crate) fn place(&self) -> &ClientBucket {
        &self.0
    }

    fn call<'py>(
        this: &Bound<'py, Self>,
        request: impl Into<Request>,
        options: &CallOptions,
        absence: Absence,
    ) -> PyResult<Bound<'py, PyAny>> {
        asyncio::call(this, request.into(), options, absence)
    }
}

/// The methods of a bucket. The classes differ only in what `$class::call` does.
macro_rules! methods {
    ($class:ident { $($own:item)* }) => {
        #[pymethods]
        impl $class {
            #[getter]
            fn name(&self) -> &str {
                self.0.name()
            }

            #[pyo3(signature = (name, level, r, w, timeout, ttl, resolver, traceparent, session, max_staleness, /))]
            #[allow(clippy::too_many_arguments)]
            fn bucket(
                &self,
                name: &str,
                level: Optional<'_, '_>,
                r: Optional<'_, '_>,
                w: Optional<'_, '_>,
                timeout: Optional<'_, '_>,
                ttl: Optional<'_, '_>,
                resolver: Optional<'_, '_>,
                traceparent: Option<&str>,
                session: Option<&Bound<'_, Session>>,
                max_staleness: Optional<'_, '_>,
            ) -> PyResult<Self> {
                let session = session.map(Bound::get);
                let defaults = Defaults { level, r, w, timeout, ttl, resolver, traceparent, session, max_staleness };
                self.0.bucket(name, &defaults).map(Self)
            }

            fn ring<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
                values::ring(py, &*self.0.ring()?)
            }

            #[pyo3(signature = (key, level, r, n, timeout, /))]
            fn get<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                level: Optional<'_, 'py>,
                r: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(level, r, None, n, timeout)?;
                let ask = Ask::Get { key: argument::data(key, "key")?, without_values: false };
                error::guarded(this.py(), || Self::call(this, ask, &options, Absence::None))
            }

            #[pyo3(signature = (key, level, r, n, timeout, /))]
            fn lookup<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                level: Optional<'_, 'py>,
                r: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(level, r, None, n, timeout)?;
                let ask = Ask::Get { key: argument::data(key, "key")?, without_values: false };
                error::guarded(this.py(), || Self::call(this, ask, &options, Absence::Absent))
            }

            #[pyo3(signature = (key, level, r, n, timeout, /))]
            fn exists<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                level: Optional<'_, 'py>,
                r: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(level, r, None, n, timeout)?;
                let ask = Ask::Exists { key: argument::data(key, "key")? };
                error::guarded(this.py(), || Self::call(this, ask, &options, Absence::None))
            }

            #[pyo3(signature = (key, value, context, ttl, level, w, n, timeout, /))]
            #[allow(clippy::too_many_arguments)]
            fn put<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                value: &Bound<'py, PyAny>,
                context: Optional<'_, 'py>,
                ttl: Optional<'_, 'py>,
                level: Optional<'_, 'py>,
                w: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(level, None, w, n, timeout)?;
                let ask = Ask::Put(PutEntry {
                    key: argument::data(key, "key")?,
                    value: argument::data(value, "value")?,
                    context: argument::context(context)?,
                    ttl: argument::duration(ttl, "ttl")?,
                });
                error::guarded(this.py(), || Self::call(this, ask, &options, Absence::None))
            }

            #[pyo3(signature = (key, expected, value, ttl, timeout, /))]
            fn compare_and_set<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                expected: &Bound<'py, PyAny>,
                value: &Bound<'py, PyAny>,
                ttl: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(None, None, None, None, timeout)?;
                let entry = PutEntry {
                    key: argument::data(key, "key")?,
                    value: argument::data(value, "value")?,
                    context: None,
                    ttl: argument::duration(ttl, "ttl")?,
                };
                let ask = Ask::CompareAndSet(entry, argument::data(expected, "expected")?);
                error::guarded(this.py(), || Self::call(this, ask, &options, Absence::None))
            }

            #[pyo3(signature = (key, by, ttl, timeout, /))]
            fn increment<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                by: &Bound<'py, PyAny>,
                ttl: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(None, None, None, None, timeout)?;
                let request = Request::Increment {
                    key: argument::data(key, "key")?,
                    by: argument::integer(by, "by")?,
                    ttl_if_new: argument::duration(ttl, "ttl")?,
                    bucket_ttl: None,
                    magnitude_max: None,
                };
                error::guarded(this.py(), || Self::call(this, request, &options, Absence::None))
            }

            #[pyo3(signature = (key, ttl, wait, holder, auto_renew, /))]
            fn begin_lock(
                &self,
                key: &Bound<'_, PyAny>,
                ttl: &Bound<'_, PyAny>,
                wait: &Bound<'_, PyAny>,
                holder: Optional<'_, '_>,
                auto_renew: bool,
            ) -> PyResult<LockHandle> {
                let ttl = argument::duration(Some(ttl), "ttl")?.unwrap_or_default();
                let wait = argument::duration(Some(wait), "wait")?.unwrap_or_default();
                let holder = holder.map(|holder| argument::data(holder, "holder")).transpose()?;
                let lock = self.0.native()?.lock(argument::data(key, "key")?, ttl).wait(wait).auto_renew(auto_renew);
                let lock = holder.into_iter().fold(lock, quorate::LockRequest::holder);
                Ok(LockHandle(ProcessBound::new(lock.begin())))
            }

            #[pyo3(signature = (lock, /))]
            fn acquire<'py>(this: &Bound<'py, Self>, lock: &LockHandle) -> PyResult<Bound<'py, PyAny>> {
                let request = lock.request(LockCall::Acquire)?;
                error::guarded(this.py(), || Self::call(this, request, &CallOptions::default(), Absence::None))
            }

            #[pyo3(signature = (lock, /))]
            fn renew<'py>(this: &Bound<'py, Self>, lock: &LockHandle) -> PyResult<Bound<'py, PyAny>> {
                let request = lock.request(LockCall::Renew)?;
                error::guarded(this.py(), || Self::call(this, request, &CallOptions::default(), Absence::None))
            }

            #[pyo3(signature = (lock, /))]
            fn release<'py>(this: &Bound<'py, Self>, lock: &LockHandle) -> PyResult<Bound<'py, PyAny>> {
                let request = lock.request(LockCall::Release)?;
                error::guarded(this.py(), || Self::call(this, request, &CallOptions::default(), Absence::None))
            }

            #[pyo3(signature = (lock, /))]
            fn wait_lost<'py>(this: &Bound<'py, Self>, lock: &LockHandle) -> PyResult<Bound<'py, PyAny>> {
                let request = lock.request(LockCall::WaitLost)?;
                error::guarded(this.py(), || Self::call(this, request, &CallOptions::default(), Absence::None))
            }

            #[pyo3(signature = (key, context, level, w, n, timeout, /))]
            fn delete<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                context: Optional<'_, 'py>,
                level: Optional<'_, 'py>,
                w: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(level, None, w, n, timeout)?;
                let (key, context) = (argument::data(key, "key")?, argument::context(context)?);
                let ask = Ask::Delete(DeleteEntry { key, context });
                error::guarded(this.py(), || Self::call(this, ask, &options, Absence::None))
            }

            #[pyo3(signature = (keys, level, r, n, timeout, /))]
            fn get_many<'py>(
                this: &Bound<'py, Self>,
                keys: &Bound<'py, PyAny>,
                level: Optional<'_, 'py>,
                r: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(level, r, None, n, timeout)?;
                let ask = Ask::GetMany { keys: argument::keys(keys)? };
                error::guarded(this.py(), || Self::call(this, ask, &options, Absence::None))
            }

            #[pyo3(signature = (entries, ttl, level, w, n, timeout, /))]
            fn put_many<'py>(
                this: &Bound<'py, Self>,
                entries: &Bound<'py, PyAny>,
                ttl: Optional<'_, 'py>,
                level: Optional<'_, 'py>,
                w: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(level, None, w, n, timeout)?;
                let ask = Ask::PutMany { entries: argument::put_entries(entries, argument::duration(ttl, "ttl")?)? };
                error::guarded(this.py(), || Self::call(this, ask, &options, Absence::None))
            }

            #[pyo3(signature = (keys, level, w, n, timeout, /))]
            fn delete_many<'py>(
                this: &Bound<'py, Self>,
                keys: &Bound<'py, PyAny>,
                level: Optional<'_, 'py>,
                w: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let options = argument::options(level, None, w, n, timeout)?;
                let ask = Ask::DeleteMany { entries: argument::delete_entries(keys)? };
                error::guarded(this.py(), || Self::call(this, ask, &options, Absence::None))
            }

            #[pyo3(signature = (key, ttl, level, r, w, n, timeout, /))]
            #[allow(clippy::too_many_arguments)]
            fn begin_update(
                &self,
                key: &Bound<'_, PyAny>,
                ttl: Optional<'_, '_>,
                level: Optional<'_, '_>,
                r: Optional<'_, '_>,
                w: Optional<'_, '_>,
                n: Optional<'_, '_>,
                timeout: Optional<'_, '_>,
            ) -> PyResult<Update> {
                let options = argument::options(level, r, w, n, timeout)?;
                let ttl = argument::duration(ttl, "ttl")?;
                let bucket = ttl.into_iter().fold(self.0.native()?.clone(), quorate::Bucket::ttl);
                let update = bucket.begin_update(argument::data(key, "key")?, &options);
                Ok(Update(ProcessBound::new(update)))
            }

            #[pyo3(signature = (update, /))]
            fn update_read<'py>(this: &Bound<'py, Self>, update: &Update) -> PyResult<Bound<'py, PyAny>> {
                let ask = Ask::UpdateRead(Arc::clone(update.0.here()?));
                error::guarded(this.py(), || Self::call(this, ask, &CallOptions::default(), Absence::None))
            }

            #[pyo3(signature = (update, value, /))]
            fn update_write<'py>(
                this: &Bound<'py, Self>,
                update: &Update,
                value: &Bound<'py, PyAny>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let merged = argument::data(value, "the merged value")?;
                let ask = Ask::UpdateWrite(Arc::clone(update.0.here()?), merged);
                error::guarded(this.py(), || Self::call(this, ask, &CallOptions::default(), Absence::None))
            }

            #[pyo3(signature = (values, all_buckets, level, r, n, timeout, /))]
            fn scan_pages(
                &self,
                values: bool,
                all_buckets: bool,
                level: Optional<'_, '_>,
                r: Optional<'_, '_>,
                n: Optional<'_, '_>,
                timeout: Optional<'_, '_>,
            ) -> PyResult<ScanPages> {
                let CallOptions { level, r, n, timeout, .. } = argument::options(level, r, None, n, timeout)?;
                let options = ScanOptions { values, all_buckets, level, r, n, timeout, ..ScanOptions::default() };
                Ok(ScanPages(ProcessBound::new(self.0.native()?.scan_pages(&options))))
            }

            #[pyo3(signature = (prefix, since, resync, all_buckets, timeout, /))]
            fn watch_pages(
                &self,
                prefix: Optional<'_, '_>,
                since: Optional<'_, '_>,
                resync: bool,
                all_buckets: bool,
                timeout: Optional<'_, '_>,
            ) -> PyResult<ScanPages> {
                let prefix = prefix.map(|prefix| argument::data(prefix, "prefix")).transpose()?.unwrap_or_default();
                let since = since.map(|since| argument::text(since, "since")).transpose()?.unwrap_or_default();
                let options = WatchOptions { prefix, since, all_buckets };
                let timeout = argument::duration(timeout, "timeout")?;
                let bucket = timeout.into_iter().fold(self.0.native()?.clone(), quorate::Bucket::timeout);
                Ok(ScanPages(ProcessBound::new(bucket.watch_pages_with_resync(options, resync))))
            }

            #[pyo3(signature = (pages, /))]
            fn scan_page<'py>(this: &Bound<'py, Self>, pages: &ScanPages) -> PyResult<Bound<'py, PyAny>> {
                let ask = Ask::ScanPage(Arc::clone(pages.0.here()?));
                error::guarded(this.py(), || Self::call(this, ask, &CallOptions::default(), Absence::None))
            }

            #[pyo3(signature = (key, /))]
            fn explain<'py>(this: &Bound<'py, Self>, key: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
                let ask = Ask::Explain { key: argument::data(key, "key")? };
                error::guarded(this.py(), || Self::call(this, ask, &CallOptions::default(), Absence::None))
            }

            fn stats<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
                error::guarded(this.py(), || Self::call(this, Ask::Stats, &CallOptions::default(), Absence::None))
            }

            fn ping<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
                error::guarded(this.py(), || Self::call(this, Ask::Ping, &CallOptions::default(), Absence::None))
            }

            fn close<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
                error::guarded(this.py(), || Self::call(this, Ask::Close, &CallOptions::default(), Absence::None))
            }

            fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
                self.0.traverse(&visit)
            }

            $($own)*
        }
    };
}

methods!(Bucket {});

methods!(AsyncBucket {
    /// Cancels a call: if it was not sent yet, it is not sent.
    #[pyo3(signature = (call, /))]
    #[allow(clippy::unused_self)]
    fn withdraw(&self, call: &Bound<'_, PyAny>) -> PyResult<()> {
        asyncio::withdraw(call)
    }
});
