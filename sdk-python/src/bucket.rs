//! The two native bucket classes, which have the same methods. `Bucket` blocks until a call completes, and
//! `AsyncBucket` returns an asyncio future. Arguments are positional-only, in the order in which the Python wrapper
//! passes them.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use pyo3::{Bound, Py, PyAny, PyResult, PyTraverseError, PyVisit, Python, pyclass, pymethods};
use quorate::{
    IndexOptions,
    bridge::{
        ActionKind, AdapterCall, BucketCall, CallOptions, DeleteEntry, GroupCall, IndexCall, ListOptions, LockCall,
        PutEntry, Request, ScanOptions, TransactionAction, WatchOptions,
    },
};

use crate::{
    answer::Shape,
    argument::{self, Optional},
    asyncio, blocking,
    client_bucket::{ClientBucket, Defaults},
    datatypes, error,
    fork::ProcessBound,
    format::Format,
    lock::LockHandle,
    log,
    scanned::{ScanPages, Update},
    session::Session,
    transaction::{self, Action},
    values,
};

/// A bucket whose calls block until they complete.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct Bucket(ClientBucket);

/// A bucket whose calls return a future on the running event loop.
#[pyclass(frozen, module = "quorate._native")]
pub(crate) struct AsyncBucket(ClientBucket);

impl Bucket {
    pub(crate) fn new(place: ClientBucket) -> Self {
        Self(place)
    }

    fn call<'py>(
        this: &Bound<'py, Self>,
        request: Request,
        options: &CallOptions,
        shape: Shape,
    ) -> PyResult<Bound<'py, PyAny>> {
        let outcome = blocking::call(this.py(), &this.get().0, request, options, shape);
        log::pass_on(this.py());
        outcome
    }

    fn await_layout(this: &Bound<'_, Self>) -> PyResult<()> {
        Self::call(this, Request::Ready, &CallOptions::default(), Shape::Plain).map(drop)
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
        request: Request,
        options: &CallOptions,
        shape: Shape,
    ) -> PyResult<Bound<'py, PyAny>> {
        asyncio::call(this, request, options, shape)
    }

    /// A property can't be awaited, and must not block the loop.
    fn await_layout(this: &Bound<'_, Self>) -> PyResult<()> {
        Err(error::invalid(this.py(), "the lazy client has not connected yet; await any call first, such as `ping`"))
    }
}

fn get(key: Bytes, renew: Option<Duration>) -> Request {
    match renew {
        Some(ttl) => Request::GetAndRenew(key, ttl),
        None => Request::Get { key, without_values: false },
    }
}

fn put(entry: PutEntry, expires_at: Optional<'_, '_>) -> PyResult<Request> {
    match expires_at {
        None => Ok(Request::Put(entry)),
        Some(time) if entry.ttl.is_some() => Err(error::invalid(time.py(), "pass ttl or expires_at, not both")),
        Some(time) => Ok(Request::PutUntil(entry, argument::time(time, "expires_at")?)),
    }
}

include!("generated/calls.rs");

/// The methods of a bucket. `with_calls` adds the operations of `bindings/table.toml`, which go through `$class::call`.
macro_rules! methods {
    ($class:ident { $($own:item)* }) => {
        with_calls!($class {
            #[getter]
            fn name(&self) -> &str {
                self.0.name()
            }

            fn client_defaults_to_each_quorum(&self) -> PyResult<bool> {
                self.0.client_defaults_to_each_quorum()
            }

            #[pyo3(signature = (name, level, r, w, timeout, ttl, codec, resolver, traceparent, session, max_staleness, /))]
            #[allow(clippy::too_many_arguments)]
            fn bucket(
                &self,
                name: &str,
                level: Optional<'_, '_>,
                r: Optional<'_, '_>,
                w: Optional<'_, '_>,
                timeout: Optional<'_, '_>,
                ttl: Optional<'_, '_>,
                codec: Optional<'_, '_>,
                resolver: Optional<'_, '_>,
                traceparent: Option<String>,
                session: Option<&Bound<'_, Session>>,
                max_staleness: Optional<'_, '_>,
            ) -> PyResult<Self> {
                let defaults = Defaults {
                    level: level.map(argument::level_by_name).transpose()?,
                    r: argument::replicas(r, "r")?,
                    w: argument::replicas(w, "w")?,
                    timeout: argument::duration(timeout, "timeout")?,
                    ttl: argument::duration(ttl, "ttl")?,
                    expires_at: None,
                    traceparent,
                    session: session.map(|session| session.get().0.clone()),
                    max_staleness: argument::duration(max_staleness, "max_staleness")?,
                };
                self.0.bucket(name, defaults, Format::new(codec, resolver)?).map(Self)
            }

            #[pyo3(signature = (name, expires_at, /))]
            fn group(&self, name: &Bound<'_, PyAny>, expires_at: Optional<'_, '_>) -> PyResult<Self> {
                let expires_at = expires_at.map(|time| argument::time(time, "expires_at")).transpose()?;
                self.0.group(name.py(), argument::data(name, "group")?, expires_at).map(Self)
            }

            #[getter]
            fn group_name(&self) -> &[u8] {
                self.0.group_name().unwrap_or_default()
            }

            #[getter]
            fn codec(&self, py: Python<'_>) -> Option<Py<PyAny>> {
                self.0.format().codec.as_ref().map(|codec| codec.clone_ref(py))
            }

            fn ring<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
                if this.get().0.ring()?.members.is_empty() {
                    Self::await_layout(this)?;
                }
                values::ring(this.py(), &*this.get().0.ring()?)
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

            /// The operand is the value of a put, or the amount of an increment.
            #[pyo3(signature = (verb, key, operand, context, if_absent, minimum, maximum, ttl, /))]
            #[allow(clippy::too_many_arguments)]
            fn action(
                &self,
                verb: &str,
                key: &Bound<'_, PyAny>,
                operand: &Bound<'_, PyAny>,
                context: Optional<'_, '_>,
                if_absent: bool,
                minimum: Optional<'_, '_>,
                maximum: Optional<'_, '_>,
                ttl: Optional<'_, '_>,
            ) -> PyResult<Action> {
                let kind = match verb {
                    "check" => ActionKind::Check,
                    "put" => ActionKind::Put(self.0.format().encode(operand, "value")?),
                    "delete" => ActionKind::Delete,
                    "increment" => ActionKind::Increment {
                        by: argument::integer(operand, "by")?,
                        minimum: minimum.map(|bound| argument::integer(bound, "minimum")).transpose()?,
                        maximum: maximum.map(|bound| argument::integer(bound, "maximum")).transpose()?,
                    },
                    _ => return Err(error::unforeseen(key.py(), "unknown action")),
                };
                Ok(Action(ProcessBound::new(TransactionAction {
                    bucket: self.0.native()?.clone(),
                    key: argument::data(key, "key")?,
                    kind,
                    context: argument::context(context)?,
                    if_absent,
                    ttl: argument::duration(ttl, "ttl")?,
                })))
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
                let key = argument::data(key, "key")?;
                Ok(Update(ProcessBound::new(bucket.begin_update(key.clone(), &options)), key))
            }

            #[pyo3(signature = (segment, prefix, after, limit, values, all_buckets, level, r, n, timeout, /))]
            #[allow(clippy::too_many_arguments)]
            fn scan_pages(
                &self,
                segment: Optional<'_, '_>,
                prefix: Optional<'_, '_>,
                after: Optional<'_, '_>,
                limit: Optional<'_, '_>,
                values: bool,
                all_buckets: bool,
                level: Optional<'_, '_>,
                r: Optional<'_, '_>,
                n: Optional<'_, '_>,
                timeout: Optional<'_, '_>,
            ) -> PyResult<ScanPages> {
                let options = ScanOptions {
                    call: argument::options(level, r, None, n, timeout)?,
                    values,
                    all_buckets,
                    segment: argument::segment(segment)?,
                    prefix: argument::data_or_empty(prefix, "prefix")?,
                    after: argument::text_or_empty(after, "after")?,
                    limit: limit.map(|limit| argument::size(limit, "limit")).transpose()?,
                };
                Ok(ScanPages(ProcessBound::new(self.0.native()?.scan_pages(options))))
            }

            #[pyo3(signature = (since, existing, segment, timeout, /))]
            fn feed_pages(
                &self,
                since: Optional<'_, '_>,
                existing: bool,
                segment: Optional<'_, '_>,
                timeout: Optional<'_, '_>,
            ) -> PyResult<ScanPages> {
                let (since, segment) = (argument::text_or_empty(since, "since")?, argument::segment(segment)?);
                let timeout = argument::duration(timeout, "timeout")?;
                let bucket = timeout.into_iter().fold(self.0.native()?.clone(), quorate::Bucket::timeout);
                Ok(ScanPages(ProcessBound::new(bucket.feed_pages(since, existing, segment))))
            }

            #[pyo3(signature = (segment, prefix, since, resync, all_buckets, timeout, /))]
            fn watch_pages(
                &self,
                segment: Optional<'_, '_>,
                prefix: Optional<'_, '_>,
                since: Optional<'_, '_>,
                resync: bool,
                all_buckets: bool,
                timeout: Optional<'_, '_>,
            ) -> PyResult<ScanPages> {
                let prefix = argument::data_or_empty(prefix, "prefix")?;
                let since = argument::text_or_empty(since, "since")?;
                let options = WatchOptions { prefix, since, all_buckets, resync, segment: argument::segment(segment)? };
                let timeout = argument::duration(timeout, "timeout")?;
                let bucket = timeout.into_iter().fold(self.0.native()?.clone(), quorate::Bucket::timeout);
                Ok(ScanPages(ProcessBound::new(bucket.watch_pages(options))))
            }

            fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
                self.0.format().traverse(&visit)
            }

            $($own)*
        });
    };
}

methods!(Bucket {});

methods!(AsyncBucket {
    /// Cancels a call. If it has not been sent yet, it never will be.
    #[pyo3(signature = (call, /))]
    #[allow(clippy::unused_self)]
    fn withdraw(&self, call: &Bound<'_, PyAny>) -> PyResult<()> {
        asyncio::withdraw(call)
    }
});
