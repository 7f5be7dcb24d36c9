//! Transactions: changes of several strong keys that take effect together or not at all.

use std::time::Duration;

use dynamo::{
    ident::idempotency::IdempotencyKey,
    operation::{self, Operation, Part, PartWrite, Precondition},
    reserved,
};

use crate::{
    Bucket, Client, Context, Error, IntoBytes,
    request::{self, Request},
};

/// Checks, puts, deletes and increments of up to 100 distinct keys in strong buckets. Created by
/// [`Client::transaction`]. Nothing is sent before [`commit`](Self::commit).
///
/// Conditions and TTLs apply to the action before them:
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
    /// The first mistake in building it, which the commit reports.
    error: Option<Error>,
}

impl Client {
    /// Begins to build a [`Transaction`].
    pub fn transaction(&self) -> Transaction {
        let options = self.bucket(dynamo::ident::BUCKET_DEFAULT);
        Transaction { options, parts: Vec::new(), idempotency_key: None, error: None }
    }
}

impl Transaction {
    /// Makes the commit safe to repeat for a day, even from another process: a repeat has no effect, and reports the first
    /// outcome. Other actions under the same key are an error.
    pub fn idempotency_key(mut self, key: impl IntoBytes) -> Self {
        self.idempotency_key = IdempotencyKey::new(&key.into_bytes());
        let is_valid = self.idempotency_key.is_some();
        self.require(is_valid, "an idempotency key must not be empty")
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
    pub fn put(self, bucket: &Bucket, key: impl IntoBytes, value: impl IntoBytes) -> Self {
        self.add(bucket, key, PartWrite::Put { value: value.into_bytes(), ttl_ms: default_ttl(bucket) })
    }

    /// Deletes a key.
    pub fn delete(self, bucket: &Bucket, key: impl IntoBytes) -> Self {
        self.add(bucket, key, PartWrite::Delete)
    }

    /// Adds to a number, as [`Bucket::increment`] does. Transactions that increment the same key don't wait for each other.
    pub fn increment(self, bucket: &Bucket, key: impl IntoBytes, by: i64) -> Self {
        self.add(
            bucket,
            key,
            PartWrite::Increment { by, minimum: i64::MIN, maximum: i64::MAX, ttl_ms: default_ttl(bucket) },
        )
    }

    /// Changes nothing, but requires the key to be as a read with this context found it. With [`Context::ABSENT`], it
    /// must have no value.
    pub fn check(self, bucket: &Bucket, key: impl IntoBytes, context: &Context) -> Self {
        self.add(bucket, key, PartWrite::Nothing).context(context)
    }

    /// Requires that the key of the last put or delete has not changed or expired since a read returned this context.
    pub fn context(mut self, context: &Context) -> Self {
        let precondition = match reserved::check_context(context.as_bytes()) {
            _ if *context == Context::ABSENT => Precondition::Absent,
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
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.error = self.error.or(request::check_ttl(Some(ttl)).err());
        self.ttl_ms(request::ttl_ms(ttl))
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
    pub async fn commit(self) -> Result<(), Error> {
        let (handle, defaults) = (self.options.handle().clone(), self.options.defaults());
        let Operation { address, action, .. } = self.into_operation()?;
        Request::new(handle, defaults, address, action).await.map(drop)
    }

    fn into_operation(self) -> Result<Operation, Error> {
        self.error.map_or(Ok(()), Err)?;
        let transaction =
            operation::Transaction { parts: self.parts, has_idempotency_key: self.idempotency_key.is_some() };
        transaction.check().map_err(Error::from_failure)?;
        let record = match self.idempotency_key {
            Some(key) => key.0,
            None => random_record()?,
        };
        Ok(transaction.into_operation(record, self.options.defaults().consistency))
    }

    fn add(mut self, bucket: &Bucket, key: impl IntoBytes, write: PartWrite) -> Self {
        self.parts.push(Part { address: bucket.address(key.into_bytes()), precondition: Precondition::None, write });
        self
    }

    fn last_write(&mut self) -> Option<&mut PartWrite> {
        self.parts.last_mut().map(|part| &mut part.write)
    }

    fn require(mut self, holds: bool, rule: &str) -> Self {
        self.error = self.error.or_else(|| (!holds).then(|| Error::invalid(format!("{rule}; nothing was sent"))));
        self
    }
}

/// The TTL that a bucket's handle gives to its writes.
fn default_ttl(bucket: &Bucket) -> u64 {
    let defaults = bucket.defaults();
    defaults.ttl.map(request::ttl_ms).or(defaults.expires_at).unwrap_or(0)
}

/// Its first byte is even, which keeps it apart from idempotency keys.
fn random_record() -> Result<[u8; 16], Error> {
    let mut record = [0; 16];
    getrandom::fill(&mut record).map_err(|error| Error::internal(format!("can't get random numbers: {error}")))?;
    record[0] &= !1;
    Ok(record)
}
