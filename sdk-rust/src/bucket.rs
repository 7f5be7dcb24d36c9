//! A bucket: a namespace of keys, with defaults for the requests made through it.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use dynamo::{
    ident::{BUCKET_DEFAULT, item_key, items_name},
    layout::{Level, bucket_of_str},
    operation::{Action, Address, Basis, Consistency, Operation, Reply},
};
use schema::convert::TraceContext;

use crate::{
    Batch, Delete, DeleteEntry, Error, Exists, Explanation, Found, Get, IntoBytes, Lookup, Put, PutEntry, Session,
    Stored,
    deadline::Until,
    handle::Handle,
    many::running::BatchOptions,
    request::{self, Defaults, Request},
    submission::Started,
};

/// A namespace of keys, with default options for its requests. Created by [`crate::Client::bucket`] and cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    handle: Arc<Handle>,
    /// The bucket name under which the keys are stored.
    name: Bytes,
    /// The group's name, if this is the handle of a [`Group`](crate::Group) (like a Cassandra partition). The handle's
    /// keys are then sort keys within the group.
    group: Option<Bytes>,
    defaults: Defaults,
}

impl Bucket {
    pub(crate) fn new(handle: Arc<Handle>, name: &str, defaults: Defaults) -> Self {
        Self { handle, name: name_bytes(name), group: None, defaults }
    }

    /// Returns a handle that uses `quorum` in place of the client's default level, unless that is `each_quorum`. It is
    /// for calls that need a strong (linearizable) bucket, since the client may not know yet that the bucket is strong.
    pub(crate) fn without_client_level(&self) -> Self {
        let client = self.handle.shared.config.level;
        let is_left_to_client =
            self.defaults.consistency.level.is_none() && client.level.is_some() && !client.is_each_quorum();
        if is_left_to_client { self.clone().level(Level::Quorum) } else { self.clone() }
    }

    pub(crate) fn named(&self, name: &str) -> Self {
        Self { name: name_bytes(name), group: None, ..self.clone() }
    }

    pub(crate) fn in_group(&self, group: Bytes) -> Self {
        Self { name: items_name(self.name()).into(), group: Some(group), ..self.clone() }
    }

    pub(crate) fn group_name(&self) -> Option<&Bytes> {
        self.group.as_ref()
    }

    pub(crate) fn handle(&self) -> &Arc<Handle> {
        &self.handle
    }

    pub(crate) fn name_bytes(&self) -> &Bytes {
        &self.name
    }

    /// The defaults of its requests, without the client's level.
    pub(crate) fn defaults(&self) -> Defaults {
        self.defaults
    }

    /// Returns the bucket's name.
    pub fn name(&self) -> &str {
        // `Client::bucket` made it from a `str`.
        let stored = std::str::from_utf8(&self.name).unwrap_or_default();
        if self.group.is_some() { bucket_of_str(stored) } else { stored }
    }

    /// Sets the default consistency level for requests made through this handle.
    #[must_use]
    pub fn level(mut self, level: Level) -> Self {
        self.defaults.consistency.set_level(level);
        self
    }

    /// Makes reads atomic by default. See [`Get::atomic`].
    #[must_use]
    pub fn atomic(mut self) -> Self {
        self.defaults.consistency.set_atomic();
        self
    }

    /// Sets the consistency level to `each_quorum`. See [`Put::each_quorum`](crate::Put::each_quorum).
    #[must_use]
    pub fn each_quorum(mut self) -> Self {
        self.defaults.consistency.set_each_quorum();
        self
    }

    /// Sets how many replicas reads (`r`) and writes (`w`) wait for. 0 uses the consistency level's count.
    #[must_use]
    pub fn replicas(mut self, r: u8, w: u8) -> Self {
        self.defaults.consistency.set_r(r);
        self.defaults.consistency.set_w(w);
        self
    }

    /// A handle for one increment or update with an idempotency key. For the `quorate` command and the bindings.
    #[doc(hidden)]
    #[must_use]
    pub fn with_idempotency_key(mut self, key: Option<dynamo::ident::idempotency::IdempotencyKey>) -> Self {
        self.defaults.idempotency_key = key;
        self
    }

    /// Applies the level, `r` and `w` of a consistency. For the `quorate` command and the bindings.
    #[doc(hidden)]
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.defaults.consistency.override_with(consistency);
        self
    }

    /// Sets the default timeout for requests made through this handle.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.defaults.timeout = timeout;
        self
    }

    /// Sets the default TTL for writes. A put can override it with [`Put::ttl`]. With zero, writes are refused.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.defaults.ttl = Some(ttl);
        self
    }

    pub(crate) fn expiring_at(mut self, time: SystemTime) -> Self {
        (self.defaults.ttl, self.defaults.expires_at) = (None, Some(request::clock_at(time)));
        self
    }

    /// Attaches a [`Session`], which gives reads the read-your-writes and monotonic-reads guarantees.
    #[must_use]
    pub fn session(mut self, session: &Session) -> Self {
        self.handle = self.handle.within(session);
        self
    }

    /// Enables bounded-staleness reads: a read may be served from the client's cache if the entry is at most `max` old.
    ///
    /// A cache miss reads at `quorum`. The result therefore reflects every write at `quorum` or `all` that was
    /// acknowledged more than `max` ago or made by this client. Use it for hot keys that rarely change, such as
    /// settings, prices and feature flags.
    ///
    /// Reads at `atomic` or `all`, reads that set `r` or `n`, updates and scans bypass the cache.
    #[must_use]
    pub fn max_staleness(mut self, max: Duration) -> Self {
        self.handle = self.handle.with_staleness(max);
        self
    }

    /// Returns a handle to this bucket that has no session, bypasses the read cache, and waits for no other call.
    pub(crate) fn outside(&self) -> Self {
        Self { handle: Arc::clone(self.handle.own()), ..self.clone() }.unordered()
    }

    /// Disables per-key ordering of calls. For the HTTP server, whose callers must not wait for each other.
    #[doc(hidden)]
    #[must_use]
    pub fn unordered(mut self) -> Self {
        self.defaults.is_unordered = true;
        self
    }

    /// Attaches operations to an application trace, given as a W3C `traceparent` header value.
    ///
    /// Nodes that export traces then record what each operation waited for. Invalid values are ignored, as the standard
    /// requires, and so are unsampled traces.
    #[must_use]
    pub fn traceparent(mut self, traceparent: &str) -> Self {
        self.defaults.trace = TraceContext::parse(traceparent).filter(|trace| trace.is_sampled);
        self
    }

    /// Reads a key. Returns `None` if it has no value.
    pub fn get(&self, key: impl IntoBytes) -> Get {
        Get(self.request(key, Action::Get { without_values: false }).with_origin())
    }

    /// Writes a value.
    ///
    /// Without a context, the put replaces the versions that its coordinator currently holds. At `quorum`, it replaces
    /// those that a majority of the owners hold.
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Put {
        let mut action = request::put(value.into_bytes(), Basis::Local);
        self.defaults.ttl.into_iter().for_each(|ttl| request::expire(&mut action, ttl));
        Put(self.checked_request(key, request::check_ttl(self.defaults.ttl).map(|()| action)))
    }

    /// Deletes a key. Without a context, this deletes the versions that a read at the same consistency level would see.
    pub fn delete(&self, key: impl IntoBytes) -> Delete {
        Delete(self.request(key, request::delete(Basis::Local)))
    }

    /// Checks whether a key has a value, without transferring the value.
    pub fn exists(&self, key: impl IntoBytes) -> Exists {
        Exists(self.request(key, Action::Get { without_values: true }))
    }

    /// Reads multiple keys and returns one result per key. Fails if any read does: see [`Batch`].
    pub fn get_many<K: IntoBytes>(&self, keys: impl IntoIterator<Item = K>) -> Batch<Option<Found>> {
        let get = |key: K| Ok(self.operation(key, Action::Get { without_values: false }));
        self.batch(keys.into_iter().map(get), |reply| Lookup::from_reply(reply).map(Lookup::found)).with_keys()
    }

    /// Writes multiple values and returns one result per entry. Entries are key-value pairs, or [`PutEntry`]s with
    /// per-entry options.
    ///
    /// ```no_run
    /// # use quorate::{Bucket, PutEntry};
    /// # async fn example(carts: Bucket) -> Result<(), quorate::Error> {
    /// let seen = carts.get("ann").lookup().await?;
    /// let entries = [PutEntry::new("ann", "milk, bread").context(seen.context()), PutEntry::new("bob", "tea")];
    /// carts.put_many(entries).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn put_many<E: Into<PutEntry>>(&self, entries: impl IntoIterator<Item = E>) -> Batch<Stored> {
        let put = |entry: E| self.put_operation(entry.into());
        self.batch(entries.into_iter().map(put), Stored::from_reply)
    }

    /// Deletes multiple keys and returns one result per entry. Entries are keys, or [`DeleteEntry`]s with a context.
    pub fn delete_many<E: Into<DeleteEntry>>(&self, entries: impl IntoIterator<Item = E>) -> Batch<Stored> {
        let delete = |entry: E| self.delete_operation(entry.into());
        self.batch(entries.into_iter().map(delete), Stored::from_reply)
    }

    /// Returns a key's partition and owners, and the nodes that would currently coordinate its requests.
    pub async fn explain(&self, key: impl IntoBytes) -> Result<Explanation, Error> {
        self.ready().await?;
        crate::view::explain(&self.handle.shared, self.address(key)).await
    }

    /// Waits until the client is connected. A call must do so before it reads the layout; operations wait by themselves.
    pub(crate) async fn ready(&self) -> Result<(), Error> {
        self.handle.shared.ready(crate::deadline::after(self.defaults.timeout)).await
    }

    /// Executes one operation with a deadline.
    pub(crate) fn execute(&self, operation: Operation, deadline: Instant) -> Request {
        Request::with_deadline(Arc::clone(self.handle.fresh()), operation, deadline, self.defaults)
    }

    /// Starts a call that reads a key and then writes it. Its position among the client's calls on the key is fixed
    /// immediately, and later calls wait until `then` has completed. `then` must use the handle that it is given.
    pub(crate) fn read_then<T, F>(
        &self,
        key: Bytes,
        without_values: bool,
        until: Instant,
        then: impl FnOnce(Self, Lookup) -> F + Send + 'static,
    ) -> Started<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let mut read = self.execute(self.operation(key, Action::Get { without_values }), until);
        let (guard, bucket) = (read.submit_holding(true), self.clone().unordered());
        let call = async move { then(bucket, Lookup::from_reply(read.await?)?).await };
        Box::pin(self.handle.shared.run_guarded(guard, call))
    }

    /// Returns the storage address of a key. Every operation gets its address here, so all of them work in groups.
    pub(crate) fn address(&self, key: impl IntoBytes) -> Address {
        Address::new(self.name.clone(), self.stored_key(key.into_bytes()))
    }

    pub(crate) fn stored_key(&self, key: Bytes) -> Bytes {
        match &self.group {
            Some(group) => item_key(group, &key),
            None => key,
        }
    }

    pub(crate) fn operation(&self, key: impl IntoBytes, action: Action) -> Operation {
        let action = self.defaults.apply_to(action);
        Operation { address: self.address(key), consistency: self.defaults().consistency, action }
    }

    /// Whether it is a strong bucket, as far as the client knows.
    pub(crate) fn is_strong(&self) -> bool {
        self.handle.shared.layout().is_strong(self.name())
    }

    pub(crate) fn put_operation(&self, entry: PutEntry) -> Result<Operation, Error> {
        let mut action = request::put(entry.value, Basis::Local);
        let ttl = entry.ttl.or(self.defaults.ttl);
        request::check_ttl(ttl)?;
        ttl.into_iter().for_each(|ttl| request::expire(&mut action, ttl));
        if let Some(context) = entry.context {
            request::set_context(&mut action, context)?;
        }
        Ok(self.operation(entry.key, action))
    }

    pub(crate) fn delete_operation(&self, entry: DeleteEntry) -> Result<Operation, Error> {
        let mut action = request::delete(Basis::Local);
        if let Some(context) = entry.context {
            request::set_context(&mut action, context)?;
        }
        Ok(self.operation(entry.key, action))
    }

    pub(crate) fn batch<T>(
        &self,
        operations: impl Iterator<Item = Result<Operation, Error>>,
        read: fn(Reply) -> Result<T, Error>,
    ) -> Batch<T> {
        Batch::new(self.batch_terms(Until::After(self.defaults.timeout)), operations.collect(), read)
    }

    pub(crate) fn batch_terms(&self, until: Until) -> BatchOptions {
        let (trace, order) = (self.defaults.trace.map(Into::into), self.defaults.order());
        BatchOptions { handle: Arc::clone(&self.handle), until, trace, order }
    }

    /// Builds a request, which fails immediately if its action is an error.
    pub(crate) fn checked_request(&self, key: impl IntoBytes, action: Result<Action, Error>) -> Request {
        match action {
            Ok(action) => self.request(key, action),
            Err(error) => self.request(key, Action::Get { without_values: true }).failing(error),
        }
    }

    fn request(&self, key: impl IntoBytes, action: Action) -> Request {
        Request::new(Arc::clone(&self.handle), self.defaults(), self.address(key), self.defaults.apply_to(action))
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Bucket").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// The name is not validated here. Each operation validates it, and returns the error.
fn name_bytes(name: &str) -> Bytes {
    match name {
        BUCKET_DEFAULT => Bytes::from_static(BUCKET_DEFAULT.as_bytes()),
        name => Bytes::copy_from_slice(name.as_bytes()),
    }
}
