//! The two native buckets. They have the same methods: one blocks until a call has ended, the other returns a future of
//! the running loop. Arguments are positional only, in the order in which the Python code passes them.

use std::sync::Arc;

use pyo3::{Bound, PyAny, PyResult, PyTraverseError, PyVisit, pyclass, pymethods};
use quorate::bridge::{
    self, Ask, BucketCall, CallOptions, DeleteEntry, ListOptions, LockCall, PutEntry, Request, ScanOptions, ScanRange,
    WatchOptions,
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
    thread_exit::ExitGuard,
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
        shape: Shape,
    ) -> PyResult<Bound<'py, PyAny>> {
        let outcome = blocking::call(this.py(), &this.get().0, request.into(), options, shape);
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
        request: impl Into<Request>,
        options: &CallOptions,
        shape: Shape,
    ) -> PyResult<Bound<'py, PyAny>> {
        asyncio::call(this, request.into(), options, shape)
    }

    /// A property can't be awaited, and must not block the loop.
    fn await_layout(this: &Bound<'_, Self>) -> PyResult<()> {
        Err(error::invalid(this.py(), "the lazy client has not connected yet; await any call first, such as `ping`"))
    }
}

/// The methods of a bucket. The classes differ only in what `$class::call` does.
macro_rules! methods {
    ($class:ident { $($own:item)* }) => {
        impl $class {
            fn manage<'py>(
                this: &Bound<'py, Self>,
                call: BucketCall,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let _guard = ExitGuard::new();
                let options = argument::options(None, None, None, None, timeout)?;
                error::guarded(this.py(), || Self::call(this, Request::Bucket(call), &options, Shape::Plain))
            }
        }

        #[pymethods]
        impl $class {
            #[getter]
            fn name(&self) -> &str {
                self.0.name()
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
                let _guard = ExitGuard::new();
                let defaults = Defaults {
                    level: level.map(argument::level_by_name).transpose()?,
                    r: argument::replicas(r, "r")?,
                    w: argument::replicas(w, "w")?,
                    timeout: argument::duration(timeout, "timeout")?,
                    ttl: argument::duration(ttl, "ttl")?,
                    traceparent,
                    session: session.map(|session| session.get().0.clone()),
                    max_staleness: argument::duration(max_staleness, "max_staleness")?,
                };
                self.0.bucket(name, defaults, Format::new(codec, resolver)?).map(Self)
            }

            #[pyo3(signature = (name, /))]
            fn group(&self, name: &Bound<'_, PyAny>) -> PyResult<Self> {
                self.0.group(name.py(), argument::data(name, "group")?).map(Self)
            }

            #[getter]
            fn group_name(&self) -> &[u8] {
                self.0.group_name().unwrap_or_default()
            }

            #[getter]
            fn has_codec(&self) -> bool {
                self.0.format().codec.is_some()
            }

            fn ring<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
                if this.get().0.ring()?.members.is_empty() {
                    Self::await_layout(this)?;
                }
                values::ring(this.py(), &*this.get().0.ring()?)
            }

            #[pyo3(signature = (key, renew, level, r, n, timeout, /))]
            fn get<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                renew: Optional<'_, 'py>,
                level: Optional<'_, 'py>,
                r: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let _guard = ExitGuard::new();
                let options = argument::options(level, r, None, n, timeout)?;
                let key = argument::data(key, "key")?;
                let ask = match argument::duration(renew, "renew")? {
                    Some(ttl) => Request::GetAndRenew(key.clone(), ttl),
                    None => Ask::Get { key: key.clone(), without_values: false }.into(),
                };
                error::guarded(this.py(), || Self::call(this, ask, &options, Shape::Found(key)))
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
                let _guard = ExitGuard::new();
                let options = argument::options(level, r, None, n, timeout)?;
                let key = argument::data(key, "key")?;
                let ask = Ask::Get { key: key.clone(), without_values: false };
                error::guarded(this.py(), || Self::call(this, ask, &options, Shape::Lookup(key)))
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
                let _guard = ExitGuard::new();
                let options = argument::options(level, r, None, n, timeout)?;
                let ask = Ask::Exists { key: argument::data(key, "key")? };
                error::guarded(this.py(), || Self::call(this, ask, &options, Shape::Plain))
            }

            #[pyo3(signature = (key, value, context, ttl, expires_at, level, w, n, timeout, /))]
            #[allow(clippy::too_many_arguments)]
            fn put<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                value: &Bound<'py, PyAny>,
                context: Optional<'_, 'py>,
                ttl: Optional<'_, 'py>,
                expires_at: Optional<'_, 'py>,
                level: Optional<'_, 'py>,
                w: Optional<'_, 'py>,
                n: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let _guard = ExitGuard::new();
                let options = argument::options(level, None, w, n, timeout)?;
                let entry = PutEntry {
                    key: argument::data(key, "key")?,
                    value: this.get().0.format().encode(value, "value")?,
                    context: argument::context(context)?,
                    ttl: argument::duration(ttl, "ttl")?,
                };
                let ask = match expires_at {
                    None => Ask::Put(entry).into(),
                    Some(_) if ttl.is_some() => return Err(error::invalid(this.py(), "pass ttl or expires_at, not both")),
                    Some(time) => Request::PutUntil(entry, argument::time(time, "expires_at")?),
                };
                error::guarded(this.py(), || Self::call(this, ask, &options, Shape::Plain))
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
                let _guard = ExitGuard::new();
                let options = argument::options(None, None, None, None, timeout)?;
                let entry = PutEntry {
                    key: argument::data(key, "key")?,
                    value: this.get().0.format().encode(value, "value")?,
                    context: None,
                    ttl: argument::duration(ttl, "ttl")?,
                };
                let ask = Ask::CompareAndSet(entry, this.get().0.format().encode(expected, "expected")?);
                error::guarded(this.py(), || Self::call(this, ask, &options, Shape::Plain))
            }

            #[pyo3(signature = (key, by, ttl, timeout, /))]
            fn increment<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                by: &Bound<'py, PyAny>,
                ttl: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let _guard = ExitGuard::new();
                let options = argument::options(None, None, None, None, timeout)?;
                let request = Request::Increment {
                    key: argument::data(key, "key")?,
                    by: argument::integer(by, "by")?,
                    ttl_if_new: argument::duration(ttl, "ttl")?,
                    bucket_ttl: None,
                    magnitude_max: None,
                };
                error::guarded(this.py(), || Self::call(this, request, &options, Shape::Plain))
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
                let _guard = ExitGuard::new();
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
                error::guarded(this.py(), || Self::call(this, request, &CallOptions::default(), Shape::Plain))
            }

            #[pyo3(signature = (lock, /))]
            fn renew<'py>(this: &Bound<'py, Self>, lock: &LockHandle) -> PyResult<Bound<'py, PyAny>> {
                let request = lock.request(LockCall::Renew)?;
                error::guarded(this.py(), || Self::call(this, request, &CallOptions::default(), Shape::Plain))
            }

            #[pyo3(signature = (lock, /))]
            fn release<'py>(this: &Bound<'py, Self>, lock: &LockHandle) -> PyResult<Bound<'py, PyAny>> {
                let request = lock.request(LockCall::Release)?;
                error::guarded(this.py(), || Self::call(this, request, &CallOptions::default(), Shape::Plain))
            }

            #[pyo3(signature = (lock, /))]
            fn wait_lost<'py>(this: &Bound<'py, Self>, lock: &LockHandle) -> PyResult<Bound<'py, PyAny>> {
                let request = lock.request(LockCall::WaitLost)?;
                error::guarded(this.py(), || Self::call(this, request, &CallOptions::default(), Shape::Plain))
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
                let _guard = ExitGuard::new();
                let options = argument::options(level, None, w, n, timeout)?;
                let (key, context) = (argument::data(key, "key")?, argument::context(context)?);
                let ask = Ask::Delete(DeleteEntry { key, context });
                error::guarded(this.py(), || Self::call(this, ask, &options, Shape::Plain))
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
                let _guard = ExitGuard::new();
                let options = argument::options(level, r, None, n, timeout)?;
                let keys = argument::keys(keys)?;
                let ask = Ask::GetMany { keys: keys.clone() };
                error::guarded(this.py(), || Self::call(this, ask, &options, Shape::Many(keys)))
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
                let _guard = ExitGuard::new();
                let options = argument::options(level, None, w, n, timeout)?;
                let ttl = argument::duration(ttl, "ttl")?;
                let ask = Ask::PutMany { entries: argument::put_entries(entries, ttl, this.get().0.format())? };
                error::guarded(this.py(), || Self::call(this, ask, &options, Shape::Plain))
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
                let _guard = ExitGuard::new();
                let options = argument::options(level, None, w, n, timeout)?;
                let ask = Ask::DeleteMany { entries: argument::delete_entries(keys)? };
                error::guarded(this.py(), || Self::call(this, ask, &options, Shape::Plain))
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
                let _guard = ExitGuard::new();
                let options = argument::options(level, r, w, n, timeout)?;
                let ttl = argument::duration(ttl, "ttl")?;
                let bucket = ttl.into_iter().fold(self.0.native()?.clone(), quorate::Bucket::ttl);
                let key = argument::data(key, "key")?;
                Ok(Update(ProcessBound::new(bucket.begin_update(key.clone(), &options)), key))
            }

            #[pyo3(signature = (update, /))]
            fn update_read<'py>(this: &Bound<'py, Self>, update: &Update) -> PyResult<Bound<'py, PyAny>> {
                let ask = Ask::UpdateRead(Arc::clone(update.0.here()?));
                let shape = Shape::Decoded(update.1.clone());
                error::guarded(this.py(), || Self::call(this, ask, &CallOptions::default(), shape))
            }

            #[pyo3(signature = (update, value, /))]
            fn update_write<'py>(
                this: &Bound<'py, Self>,
                update: &Update,
                value: &Bound<'py, PyAny>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let merged = this.get().0.format().encode(value, "the merged value")?;
                let ask = Ask::UpdateWrite(Arc::clone(update.0.here()?), merged);
                error::guarded(this.py(), || Self::call(this, ask, &CallOptions::default(), Shape::Plain))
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
                let _guard = ExitGuard::new();
                let CallOptions { level, r, n, timeout, .. } = argument::options(level, r, None, n, timeout)?;
                let options = ScanOptions { values, all_buckets, level, r, n, timeout, ..ScanOptions::default() };
                let mut range = ScanRange::default();
                range.segment = argument::segment(segment)?;
                range.prefix = argument::data_or_empty(prefix, "prefix")?;
                range.after = argument::text_or_empty(after, "after")?;
                range.limit = limit.map(|limit| argument::size(limit, "limit")).transpose()?;
                Ok(ScanPages(ProcessBound::new(self.0.native()?.scan_pages_in(&options, range))))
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
                let _guard = ExitGuard::new();
                let prefix = argument::data_or_empty(prefix, "prefix")?;
                let since = argument::text_or_empty(since, "since")?;
                let options = WatchOptions { prefix, since, all_buckets };
                let timeout = argument::duration(timeout, "timeout")?;
                let bucket = timeout.into_iter().fold(self.0.native()?.clone(), quorate::Bucket::timeout);
                Ok(ScanPages(ProcessBound::new(bucket.watch_pages_with(options, resync, argument::segment(segment)?))))
            }

            #[pyo3(signature = (pages, /))]
            fn scan_page<'py>(this: &Bound<'py, Self>, pages: &ScanPages) -> PyResult<Bound<'py, PyAny>> {
                let ask = Ask::ScanPage(Arc::clone(pages.0.here()?));
                error::guarded(this.py(), || Self::call(this, ask, &CallOptions::default(), Shape::Plain))
            }

            #[pyo3(signature = (prefix, start, end, after, limit, reverse, values, level, r, timeout, /))]
            #[allow(clippy::too_many_arguments)]
            fn list_page<'py>(
                this: &Bound<'py, Self>,
                prefix: Optional<'_, 'py>,
                start: Optional<'_, 'py>,
                end: Optional<'_, 'py>,
                after: Optional<'_, 'py>,
                limit: &Bound<'py, PyAny>,
                reverse: bool,
                values: bool,
                level: Optional<'_, 'py>,
                r: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let _guard = ExitGuard::new();
                let options = argument::options(level, r, None, None, timeout)?;
                let mut list = ListOptions::default();
                list.prefix = argument::data_or_empty(prefix, "prefix")?;
                list.start = argument::data_or_empty(start, "start")?;
                list.end = argument::data_or_empty(end, "end")?;
                list.after = argument::text_or_empty(after, "after")?;
                (list.limit, list.reverse, list.values) = (Some(argument::size(limit, "limit")?), reverse, values);
                error::guarded(this.py(), || Self::call(this, Request::List(list), &options, Shape::Page))
            }

            #[pyo3(signature = (key, ttl, timeout, /))]
            fn touch<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                ttl: &Bound<'py, PyAny>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let _guard = ExitGuard::new();
                let options = argument::options(None, None, None, None, timeout)?;
                let ttl = argument::duration(Some(ttl), "ttl")?.unwrap_or_default();
                let request = Request::Touch(argument::data(key, "key")?, ttl);
                error::guarded(this.py(), || Self::call(this, request, &options, Shape::Plain))
            }

            #[pyo3(signature = (key, kind, edits, ttl, level, timeout, /))]
            fn edit<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                kind: &str,
                edits: &Bound<'py, PyAny>,
                ttl: Optional<'_, 'py>,
                level: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let _guard = ExitGuard::new();
                let options = argument::options(level, None, None, None, timeout)?;
                let (key, kind) = (argument::data(key, "key")?, datatypes::kind(this.py(), kind)?);
                let (edits, ttl) = (datatypes::edits(kind, edits)?, argument::duration(ttl, "ttl")?);
                let request = Request::Edit { key, kind, edits, ttl };
                error::guarded(this.py(), || Self::call(this, request, &options, Shape::Plain))
            }

            #[pyo3(signature = (key, kind, level, timeout, /))]
            fn view<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                kind: &str,
                level: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let _guard = ExitGuard::new();
                let options = argument::options(level, None, None, None, timeout)?;
                let request = Request::View(argument::data(key, "key")?, datatypes::kind(this.py(), kind)?);
                error::guarded(this.py(), || Self::call(this, request, &options, Shape::Plain))
            }

            #[pyo3(signature = (key, count, level, timeout, /))]
            fn top<'py>(
                this: &Bound<'py, Self>,
                key: &Bound<'py, PyAny>,
                count: &Bound<'py, PyAny>,
                level: Optional<'_, 'py>,
                timeout: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let _guard = ExitGuard::new();
                let options = argument::options(level, None, None, None, timeout)?;
                let request = Request::Top(argument::data(key, "key")?, argument::size(count, "count")?);
                error::guarded(this.py(), || Self::call(this, request, &options, Shape::Plain))
            }

            #[pyo3(signature = (conflict_rule, level, /))]
            fn ensure_bucket<'py>(
                this: &Bound<'py, Self>,
                conflict_rule: Optional<'_, 'py>,
                level: Optional<'_, 'py>,
            ) -> PyResult<Bound<'py, PyAny>> {
                let rule = conflict_rule.map(|rule| argument::text(rule, "conflict_rule")).transpose()?;
                let rule = rule.as_deref().map(bridge::parse_conflict_rule).transpose();
                let conflict_rule = rule.map_err(|cause| error::raised(this.py(), &cause))?;
                let level = level.map(argument::level_by_name).transpose()?.and_then(|asked| asked.level);
                Self::manage(this, BucketCall::Ensure { conflict_rule, level }, None)
            }

            #[pyo3(signature = (timeout, /))]
            fn buckets<'py>(this: &Bound<'py, Self>, timeout: Optional<'_, 'py>) -> PyResult<Bound<'py, PyAny>> {
                Self::manage(this, BucketCall::List, timeout)
            }

            #[pyo3(signature = (timeout, /))]
            fn empty_bucket<'py>(this: &Bound<'py, Self>, timeout: Optional<'_, 'py>) -> PyResult<Bound<'py, PyAny>> {
                Self::manage(this, BucketCall::Empty, timeout)
            }

            #[pyo3(signature = (timeout, /))]
            fn drop_bucket<'py>(this: &Bound<'py, Self>, timeout: Optional<'_, 'py>) -> PyResult<Bound<'py, PyAny>> {
                Self::manage(this, BucketCall::Drop, timeout)
            }

            #[pyo3(signature = (key, /))]
            fn explain<'py>(this: &Bound<'py, Self>, key: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
                let ask = Ask::Explain { key: argument::data(key, "key")? };
                error::guarded(this.py(), || Self::call(this, ask, &CallOptions::default(), Shape::Plain))
            }

            fn stats<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
                error::guarded(this.py(), || Self::call(this, Ask::Stats, &CallOptions::default(), Shape::Plain))
            }

            fn ping<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
                error::guarded(this.py(), || Self::call(this, Ask::Ping, &CallOptions::default(), Shape::Plain))
            }

            fn close<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
                error::guarded(this.py(), || Self::call(this, Ask::Close, &CallOptions::default(), Shape::Plain))
            }

            fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
                self.0.format().traverse(&visit)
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
