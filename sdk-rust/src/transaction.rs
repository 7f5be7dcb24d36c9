//! Transactions: changes of several strong keys that take effect together or not at all.

mod buckets;

use std::{sync::Arc, time::Duration};

use dynamo::{
    ident::idempotency::IdempotencyKey,
    operation::{self, Operation, Part, PartWrite, Precondition},
    reserved,
};
use schema::convert::TraceContext;

use crate::{
    Bucket, Client, Context, Error, IntoBytes,
    request::{self, Defaults, Request},
};
pub use buckets::Accepts;

/// Checks, puts, deletes and increments of up to 100 distinct keys in strong buckets. Created by
/// [`Client::transaction`]. Nothing is sent before [`commit`](Self::commit).
///
/// An action names a [`Bucket`], a [`Group`](crate::Group) or a [`TypedBucket`](crate::TypedBucket) of the same client,
/// whose codec, TTL, trace and `each_quorum` apply. Conditions and TTLs apply to the action before them:
///
/// ```no_run
/// # async fn example(db: quorate::Client) -> Result<(), quorate::Error> {
/// let (orders, stock) = (db.bucket("orders"), db.bucket("stock"));
/// let order = db.transaction().idempotency_key("order-17").put(&orders, "order-17", "2 teas").if_absent();
/// match order.increment(&stock, "tea", -2).minimum(0).commit().await {
///     Err(error) if error.failed_action() == Some(1) => println!("sold out"),
///     result => result?,
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing unless it is committed"]
pub struct Transaction {
    /// Has the client's handle, and the options of the commit.
    options: Bucket,
    parts: Vec<Part>,
    idempotency_key: Option<IdempotencyKey>,
    /// The trace of the first bucket that has one.
    trace: Option<TraceContext>,
    /// The first mistake in building it, which the commit reports.
    error: Option<Error>,
}

impl Client {
    /// Begins to build a [`Transaction`].
    pub fn transaction(&self) -> Transaction {
        Transaction::new(self)
    }
}

impl Transaction {
    pub(crate) fn new(options: &Bucket) -> Self {
        Self { options: options.clone(), parts: Vec::new(), idempotency_key: None, trace: None, error: None }
    }

    /// Makes the commit safe to repeat for a day, even from another process: a repeat has no effect, and reports the first
    /// outcome. Other actions under the same key are an error.
    pub fn idempotency_key(mut self, key: impl IntoBytes) -> Self {
        match request::idempotency_key(&key.into_bytes()) {
            Ok(key) => self.idempotency_key = Some(key),
            Err(error) => self.error = self.error.or(Some(error)),
        }
        self
    }

    /// Sets the timeout of the commit, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options = self.options.timeout(timeout);
        self
    }

    /// Makes the commit wait for every region, so that it stays whole if the primary region is lost.
    pub fn each_quorum(mut self) -> Self {
        self.options = self.options.each_quorum();
        self
    }

    /// Writes a value.
    pub fn put<V>(self, bucket: &impl Accepts<V>, key: impl IntoBytes, value: V) -> Self {
        match bucket.to_stored(value) {
            Ok(value) => self.add(bucket.as_ref(), key, PartWrite::Put { value, ttl_ms: 0 }).with_default_ttl(bucket),
            Err(error) => self.add(bucket.as_ref(), key, PartWrite::Nothing).failing(Some(error)),
        }
    }

    /// Deletes a key.
    pub fn delete(self, bucket: &impl AsRef<Bucket>, key: impl IntoBytes) -> Self {
        self.add(bucket.as_ref(), key, PartWrite::Delete)
    }

    /// Adds to a number, like [`Bucket::increment`], but returns no sum. An existing number keeps its expiry. Transactions
    /// that increment the same key don't wait for each other.
    pub fn increment(self, bucket: &impl AsRef<Bucket>, key: impl IntoBytes, by: i64) -> Self {
        let increment = PartWrite::Increment { by, minimum: i64::MIN, maximum: i64::MAX, ttl_ms: 0 };
        self.add(bucket.as_ref(), key, increment).with_default_ttl(bucket)
    }

    /// Changes nothing, but requires the key to be as a read with this context found it. With [`Context::ABSENT`], it
    /// must have no value.
    pub fn check(self, bucket: &impl AsRef<Bucket>, key: impl IntoBytes, context: &Context) -> Self {
        self.add(bucket.as_ref(), key, PartWrite::Nothing).context(context)
    }

    /// Requires that the key of the last put or delete has not changed or expired since a read returned this context.
    ///
    /// The context of a [`lookup`](crate::Get::lookup) that found nothing requires that the key has no value. Its text or
    /// bytes don't record that, and never match a key whose value had expired: pass [`Context::ABSENT`] in their place.
    pub fn context(mut self, context: &Context) -> Self {
        let precondition = match reserved::check_context(context.as_bytes()) {
            _ if context.expects_no_value() => Precondition::Absent,
            Ok(()) if !context.is_empty() => Precondition::Context(context.clone().into_bytes()),
            Ok(()) | Err(_) => return self.require(false, "a context must come from a read of its key"),
        };
        let last = self.parts.last_mut().filter(|part| part.precondition == Precondition::None);
        let is_set = last.map(|part| part.precondition = precondition).is_some();
        self.require(is_set, "a condition must follow an action that has none")
    }

    /// Requires that the key of the last put has no value.
    pub fn if_absent(self) -> Self {
        self.context(&Context::ABSENT)
    }

    /// Requires that the sum of the last increment is at least this.
    pub fn minimum(mut self, bound: i64) -> Self {
        let Some(PartWrite::Increment { minimum, .. }) = self.last_write() else {
            return self.require(false, "a minimum must follow an increment");
        };
        *minimum = bound;
        self
    }

    /// Requires that the sum of the last increment is at most this.
    pub fn maximum(mut self, bound: i64) -> Self {
        let Some(PartWrite::Increment { maximum, .. }) = self.last_write() else {
            return self.require(false, "a maximum must follow an increment");
        };
        *maximum = bound;
        self
    }

    /// Sets the TTL of the last put, or that of the number which the last increment may create.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.failing(request::check_ttl(Some(ttl)).err()).ttl_ms(request::ttl_ms(ttl))
    }

    /// Like [`Self::ttl`], in the form of [`Action`](crate::Action): 0, a duration or a clock.
    #[doc(hidden)]
    pub fn ttl_ms(mut self, ttl: u64) -> Self {
        let Some(PartWrite::Put { ttl_ms, .. } | PartWrite::Increment { ttl_ms, .. }) = self.last_write() else {
            return self.require(false, "a TTL must follow a put or an increment");
        };
        *ttl_ms = ttl;
        self
    }

    /// Applies all actions at one instant at which all conditions hold. If one is false, it fails with
    /// [`Error::Conflict`], whose [`failed_action`](Error::failed_action) is the index of that action.
    ///
    /// After an error that is [`maybe_applied`](Error::maybe_applied), the transaction takes effect wholly or not at all.
    /// Other errors have no effect.
    ///
    /// A commit is not ordered among the client's other calls on its keys: await those first, and the commit before later
    /// ones.
    pub async fn commit(self) -> Result<(), Error> {
        let handle = Arc::clone(self.options.handle());
        let (Operation { address, action, .. }, defaults) = self.into_operation()?;
        Request::new(handle, defaults, address, action).await.map(drop)
    }

    /// The operation that commits it, and the options of that.
    pub(crate) fn into_operation(self) -> Result<(Operation, Defaults), Error> {
        self.error.map_or(Ok(()), Err)?;
        let transaction =
            operation::Transaction { parts: self.parts, has_idempotency_key: self.idempotency_key.is_some() };
        transaction.check().map_err(Error::from_failure)?;
        let record = match self.idempotency_key {
            Some(key) => key.0,
            None => random_record()?,
        };
        let own = self.options.defaults();
        let defaults = Defaults { trace: own.trace.or(self.trace), ..own };
        Ok((transaction.into_operation(record, defaults.consistency), defaults))
    }

    pub(crate) fn add(mut self, bucket: &Bucket, key: impl IntoBytes, write: PartWrite) -> Self {
        let defaults = bucket.defaults();
        if defaults.consistency.is_each_quorum() && write != PartWrite::Nothing {
            self = self.each_quorum();
        }
        self.trace = self.trace.or(defaults.trace);
        self.parts.push(Part { address: bucket.address(key.into_bytes()), precondition: Precondition::None, write });
        let is_own = Arc::ptr_eq(&bucket.handle().shared, &self.options.handle().shared);
        self.require(is_own, "the bucket belongs to another client than the transaction")
    }

    fn with_default_ttl(self, bucket: &impl AsRef<Bucket>) -> Self {
        let defaults = bucket.as_ref().defaults();
        match defaults.ttl {
            Some(ttl) => self.ttl(ttl),
            None => self.ttl_ms(defaults.expires_at.unwrap_or(0)),
        }
    }

    fn last_write(&mut self) -> Option<&mut PartWrite> {
        self.parts.last_mut().map(|part| &mut part.write)
    }

    pub(crate) fn require(self, holds: bool, rule: &str) -> Self {
        self.failing((!holds).then(|| Error::invalid(format!("{rule}; nothing was sent"))))
    }

    /// Records a mistake in the last action, unless there was an earlier one.
    fn failing(mut self, error: Option<Error>) -> Self {
        let in_last = |error: Error| match self.parts.len().checked_sub(1) {
            Some(index) => error.in_context(&format!("action {index}")),
            None => error,
        };
        self.error = self.error.take().or(error.map(in_last));
        self
    }
}

/// Its first byte is even, which keeps it apart from idempotency keys.
fn random_record() -> Result<[u8; 16], Error> {
    let mut record = [0; 16];
    getrandom::fill(&mut record).map_err(|error| Error::internal(format!("can't get random numbers: {error}")))?;
    record[0] &= !1;
    Ok(record)
}
