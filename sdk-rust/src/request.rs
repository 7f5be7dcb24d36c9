//! The futures of single-key requests, such as `Get`, `Put` and `Delete`, with their per-call options. A request is
//! submitted when it is first polled, and works on any executor. Dropping it cancels it: an unsent operation is not
//! sent, but one that was already sent may still be executed.

mod slot;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context as TaskContext, Poll},
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use dynamo::{
    hlc,
    ident::{OpId, idempotency::IdempotencyKey},
    layout::Level,
    operation::{Action, Address, Basis, Consistency, Operation, Reply, TTL_IS_CLOCK_FROM, inherited_expiry},
    reserved,
};
use schema::convert::TraceContext;

use crate::{
    Completer, Context, Error, Found, Lookup, Stored,
    deadline::Until,
    driver::{KeyGuard, Lease},
    error::Origin,
    handle::Handle,
    submission::Order,
    trace::Trace,
};
use slot::Slot;

/// A read request. Resolves to the key's values, or `None` if it has none.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Get(pub(crate) Request);

/// A write request.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Put(pub(crate) Request);

/// A delete request.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Delete(pub(crate) Request);

/// Checks whether a key has a value, without transferring the value.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Exists(pub(crate) Request);

/// A change of a counter, set or map.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Update(pub(crate) Request);

/// Extends a key's TTL. Resolves to whether the key has a value.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Touch(pub(crate) Request);

/// The common part of all requests.
pub(crate) struct Request {
    handle: Arc<Handle>,
    until: Until,
    trace: Option<TraceContext>,
    order: Order,
    /// See [`Get::quiet`].
    is_quiet: bool,
    stage: Stage,
    /// The bucket and key, which are attached to the result of a get.
    origin: Option<Origin>,
    lease: Option<Lease>,
}

// Boxing the operation would cost an allocation for each; the future moves only before it is polled.
#[allow(clippy::large_enum_variant)]
enum Stage {
    New(Operation),
    Submitted(Arc<Slot>),
    Wrong(Error),
    Over,
}

/// The defaults that a bucket gives to its requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Defaults {
    pub(crate) consistency: Consistency,
    pub(crate) timeout: Duration,
    /// The TTL of puts; `None` for no expiry.
    pub(crate) ttl: Option<Duration>,
    /// The timestamp at which writes without a TTL expire.
    pub(crate) expires_at: Option<u64>,
    /// The application's trace that the requests belong to.
    pub(crate) trace: Option<TraceContext>,
    /// Whether the requests may overtake others on their keys.
    pub(crate) is_unordered: bool,
    /// Set only on the handle of a single increment or update.
    pub(crate) idempotency_key: Option<IdempotencyKey>,
}

impl Defaults {
    pub(crate) fn apply_to(&self, mut action: Action) -> Action {
        self.idempotency_key.into_iter().for_each(|key| action.set_idempotency_key(key));
        if let Action::Put { ttl_ms: ttl @ 0, .. }
        | Action::PutIfAbsent { ttl_ms: ttl @ 0, .. }
        | Action::Increment { ttl_ms: ttl @ 0, .. }
        | Action::Update { ttl_ms: ttl @ 0, .. } = &mut action
        {
            *ttl = self.expires_at.unwrap_or(0);
        }
        action
    }

    pub(crate) fn order(&self) -> Order {
        if self.is_unordered { Order::Unordered } else { Order::Ordered }
    }
}

impl Request {
    pub(crate) fn new(handle: Arc<Handle>, defaults: Defaults, address: Address, action: Action) -> Self {
        let operation = Operation { address, consistency: defaults.consistency, action };
        Self {
            handle,
            until: Until::After(defaults.timeout),
            trace: defaults.trace,
            order: defaults.order(),
            is_quiet: false,
            stage: Stage::New(operation),
            origin: None,
            lease: None,
        }
    }

    /// An operation with a deadline.
    pub(crate) fn with_deadline(
        handle: Arc<Handle>,
        operation: Operation,
        deadline: Instant,
        defaults: Defaults,
    ) -> Self {
        let Operation { address, consistency, action } = operation;
        let mut request = Self::new(handle, Defaults { consistency, ..defaults }, address, action);
        request.until = Until::At(deadline);
        request
    }

    /// Submits the first step of a call. Later calls on the key wait until the guard is dropped.
    pub(crate) fn submit_holding(&mut self, is_exclusive: bool) -> Option<Arc<KeyGuard>> {
        let Stage::New(operation) = &self.stage else { return None };
        let guard = matches!(self.order, Order::Ordered)
            .then(|| KeyGuard::new(&self.handle.shared, operation.address.store_key, is_exclusive));
        self.order = guard.as_ref().map_or(Order::Unordered, KeyGuard::order);
        self.submit();
        guard
    }

    /// Keeps the bucket and key, so that the result can name them.
    pub(crate) fn with_origin(mut self) -> Self {
        if let Stage::New(operation) = &self.stage {
            self.origin = Some(Origin::of(&operation.address));
        }
        self
    }

    /// Makes the request fail without being sent.
    pub(crate) fn failing(mut self, error: Error) -> Self {
        self.stage = Stage::Wrong(error);
        self
    }

    /// Returns what is needed to build another request for the same key; `None` once this one has been polled.
    pub(crate) fn source(&self) -> Option<(Arc<Handle>, Defaults, Address)> {
        let (Stage::New(operation), Until::After(timeout)) = (&self.stage, self.until) else { return None };
        let defaults =
            Defaults { consistency: operation.consistency, timeout, trace: self.trace, ..Defaults::default() };
        Some((Arc::clone(&self.handle), defaults, operation.address.clone()))
    }

    fn change(mut self, change: impl FnOnce(&mut Operation)) -> Self {
        if let Stage::New(operation) = &mut self.stage {
            change(operation);
        }
        self
    }

    fn expiring(self, ttl: Duration) -> Self {
        match check_ttl(Some(ttl)) {
            Ok(()) => self.change(|operation| expire(&mut operation.action, ttl)),
            Err(error) => self.failing(error),
        }
    }

    fn replace_only(mut self, context: Context) -> Self {
        let Stage::New(operation) = &mut self.stage else { return self };
        if let Err(error) = set_context(&mut operation.action, context) {
            self.stage = Stage::Wrong(error);
        }
        self
    }

    fn poll_reply(&mut self, context: &mut TaskContext<'_>) -> Poll<Result<Reply, Error>> {
        let is_new = matches!(self.stage, Stage::New(_));
        if let Stage::New(operation) = &self.stage {
            if matches!(operation.action, Action::Get { .. }) {
                self.lease = self.handle.shared.lease();
            }
            self.submit();
        }
        let result = match &self.stage {
            // The task yields once before it sends, so that requests that are made together share a call.
            Stage::Submitted(_) if is_new && self.lease.is_some() => {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            Stage::Submitted(slot) => {
                let acquire = || self.handle.shared.offered_lease();
                std::task::ready!(Lease::drive(&mut self.lease, acquire, context, |context| slot.poll(context)))
            }
            Stage::Wrong(error) => Err(error.clone()),
            Stage::New(_) | Stage::Over => Err(Error::internal("the request was polled after it was ready")),
        };
        (self.stage, self.lease) = (Stage::Over, None);
        Poll::Ready(result)
    }

    /// Submits a new request without waiting for its first poll.
    pub(crate) fn submit(&mut self) {
        let Stage::New(operation) = std::mem::replace(&mut self.stage, Stage::Over) else { return };
        let slot = Arc::new(Slot::new(std::mem::take(&mut self.order), self.is_quiet));
        let completer = Arc::clone(&slot) as Arc<dyn Completer>;
        let deadline = self.until.deadline();
        self.stage = match self.handle.submit(operation, deadline, self.trace.map(Trace::from), 0, completer) {
            Ok(_) => Stage::Submitted(slot),
            Err(error) => Stage::Wrong(error),
        };
    }
}

impl Future for Request {
    type Output = Result<Reply, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut TaskContext<'_>) -> Poll<Self::Output> {
        self.poll_reply(context)
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if let Stage::Submitted(slot) = &self.stage {
            slot.leave();
        }
    }
}

macro_rules! options {
    ($($request:ident: $replicas:ident, $set:ident, $what:literal);* $(;)?) => {$(
        impl $request {
            /// The consistency level: how many replicas must answer.
            pub fn level(self, level: Level) -> Self {
                Self(self.0.change(|operation| operation.consistency.set_level(level)))
            }

            #[doc = $what]
            pub fn $replicas(self, replicas: u8) -> Self {
                Self(self.0.change(|operation| operation.consistency.$set(replicas)))
            }

            /// Uses only the first `replicas` owners of the key.
            pub fn n(self, replicas: u8) -> Self {
                Self(self.0.change(|operation| operation.consistency.n = replicas))
            }

            /// Sets the timeout for the whole request, including retries.
            pub fn timeout(mut self, timeout: Duration) -> Self {
                self.0.until = Until::After(timeout);
                self
            }
        }
    )*};
}

options! {
    Get: r, set_r, "Sets how many replicas must answer, overriding the consistency level's count.";
    Exists: r, set_r, "Sets how many replicas must answer, overriding the consistency level's count.";
    Put: w, set_w, "Sets how many replicas must have the write on disk, overriding the consistency level's count.";
    Update: w, set_w, "Sets how many replicas must have the write on disk, overriding the consistency level's count.";
    Delete: w, set_w, "Sets how many replicas must have the write on disk, overriding the consistency level's count.";
}

macro_rules! reads {
    ($($request:ident),*) => {$(
        impl $request {
            /// Makes the read atomic: the result is on a majority of the owners before it is returned.
            ///
            /// No later read at `quorum` can return an older value, even while a write is in flight. This costs a
            /// second round trip if the owners disagree.
            pub fn atomic(self) -> Self {
                Self(self.0.change(|operation| operation.consistency.set_atomic()))
            }
        }
    )*};
}

reads!(Get, Exists);

macro_rules! writes {
    ($($request:ident),*) => {$(
        impl $request {
            /// Waits until a majority of the owners in every region has the write, so that it survives the loss of a
            /// region. It fails while any region is unreachable. Without regions, this is the same as `quorum`.
            /// With a `w` above 2, it also waits for every owner in the local region.
            pub fn each_quorum(self) -> Self {
                Self(self.0.change(|operation| operation.consistency.set_each_quorum()))
            }
        }
    )*};
}

writes!(Put, Delete, Update);

impl Get {
    /// Omits the values and returns only their lengths, their clocks and the context.
    pub fn without_values(self) -> Self {
        Self(self.0.change(|operation| operation.action = Action::Get { without_values: true }))
    }

    /// Queues the read without waking the I/O thread, so that it shares a call with those that follow. After the first
    /// poll, the caller must [`send_quiet_reads`](crate::Client::send_quiet_reads), or the read may wait indefinitely.
    #[doc(hidden)]
    pub fn quiet(mut self) -> Self {
        // Until then, it is queued at a time that the caller does not know.
        self.0.is_quiet = self.0.handle.shared.is_connected();
        self
    }

    /// Performs the read and returns a context and receipt even if the key has no value.
    pub async fn lookup(mut self) -> Result<Lookup, Error> {
        Ok(match Lookup::from_reply((&mut self.0).await?)? {
            Lookup::Found(found) => Lookup::Found(found.with_origin(self.0.origin.take())),
            absent @ Lookup::Absent(_) => absent,
        })
    }
}

impl Future for Get {
    type Output = Result<Option<Found>, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut TaskContext<'_>) -> Poll<Self::Output> {
        let found = Lookup::from_reply(std::task::ready!(self.0.poll_reply(context))?)?.found();
        Poll::Ready(Ok(found.map(|found| found.with_origin(self.0.origin.take()))))
    }
}

impl Put {
    /// Replaces exactly the versions covered by `context`. [`Context::EMPTY`] replaces nothing.
    pub fn context(self, context: impl Into<Context>) -> Self {
        Self(self.0.replace_only(context.into()))
    }

    /// Sets the value's TTL, rounded down to whole milliseconds (at least one). Zero is refused.
    ///
    /// A read that starts more than `ttl` after the write, by the clock of the responding node, does not return the
    /// value.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.expiring(ttl))
    }

    /// Sets the time at which the value expires, by the clocks of the nodes. A time in the past writes a value that has
    /// already expired.
    pub fn expires_at(self, time: SystemTime) -> Self {
        Self(self.0.change(|operation| expire_at(&mut operation.action, clock_at(time))))
    }

    /// For a put with the context of a read in a strong bucket: keeps the expiry that was read, or that of a later touch.
    #[doc(hidden)]
    pub fn inherit_expiry(self, read: SystemTime) -> Self {
        Self(self.0.change(|operation| expire_at(&mut operation.action, inherited_expiry(clock_at(read)))))
    }

    /// Writes only if the key has no value, and fails with [`Error::Conflict`] otherwise. Exactly one of several
    /// concurrent writers succeeds. Requires a strong bucket.
    pub fn if_absent(self) -> Self {
        self.context(Context::ABSENT)
    }

    /// Adds the value as a sibling of the key's existing versions instead of replacing them.
    pub fn as_sibling(self) -> Self {
        self.context(Context::EMPTY)
    }
}

impl Update {
    /// Makes the change count once, even if the application repeats it with the same key, from any client.
    ///
    /// The counter, set or map remembers the key for at least 30 seconds, and until 256 later keys. A different change
    /// with a remembered key fails with [`Error::InvalidRequest`]. Requires cluster version 5.
    ///
    /// ```no_run
    /// # async fn example(shop: quorate::Bucket) -> Result<(), quorate::Error> {
    /// shop.counter("sold").add(2).idempotency_key("order-17").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn idempotency_key(self, key: impl AsRef<[u8]>) -> Self {
        if matches!(&self.0.stage, Stage::New(operation) if !operation.action.is_update()) {
            return Self(self.0.failing(Error::invalid("setting a score takes no idempotency key; nothing was sent")));
        }
        Self(match idempotency_key(key.as_ref()) {
            Ok(key) => self.0.change(|operation| operation.action.set_idempotency_key(key)),
            Err(error) => self.0.failing(error),
        })
    }
}

pub(crate) fn idempotency_key(key: &[u8]) -> Result<IdempotencyKey, Error> {
    IdempotencyKey::new(key).ok_or_else(|| Error::invalid("the idempotency key must not be empty; nothing was sent"))
}

/// Zero often means "no expiry" elsewhere, but here it would discard the key's whole content.
pub(crate) fn check_ttl(ttl: Option<Duration>) -> Result<(), Error> {
    if ttl == Some(Duration::ZERO) {
        return Err(Error::invalid("ttl: must be above zero; nothing was sent. Omit it if you want no new expiry"));
    }
    Ok(())
}

impl Update {
    /// Sets the TTL of the whole key. Without one, the key keeps its expiry. Zero is refused.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.expiring(ttl))
    }
}

impl Touch {
    /// Sets the timeout for the whole request, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.until = Until::After(timeout);
        self
    }
}

impl Delete {
    /// Deletes exactly the versions covered by `context`.
    pub fn context(self, context: impl Into<Context>) -> Self {
        Self(self.0.replace_only(context.into()))
    }
}

impl From<&Self> for Context {
    fn from(context: &Self) -> Self {
        context.clone()
    }
}

macro_rules! answers {
    ($($request:ident: $answer:ty = $read:expr;)*) => {$(
        impl Future for $request {
            type Output = Result<$answer, Error>;

            fn poll(mut self: Pin<&mut Self>, context: &mut TaskContext<'_>) -> Poll<Self::Output> {
                self.0.poll_reply(context).map(|reply| reply.and_then($read))
            }
        }
    )*};
}

answers! {
    Put: Stored = Stored::from_reply;
    Delete: Stored = Stored::from_reply;
    Update: Stored = Stored::from_reply;
    Exists: bool = is_found;
    Touch: bool = is_found;
}

pub(crate) fn is_found(reply: Reply) -> Result<bool, Error> {
    Lookup::from_reply(reply).map(|lookup| matches!(lookup, Lookup::Found(_)))
}

/// Makes a write replace exactly the versions that `context` covers.
pub(crate) fn set_context(action: &mut Action, context: Context) -> Result<(), Error> {
    reserved::check_context(context.as_bytes()).map_err(Error::from_failure)?;
    let under = |context: Context| match context.is_empty() {
        true => Basis::Beside,
        false => Basis::Context(context.into_bytes()),
    };
    match action {
        Action::Get { .. } | Action::Increment { .. } | Action::Update { .. } | Action::Touch { .. } => {}
        Action::Commit { .. } | Action::Step { .. } => {}
        Action::Put { value, ttl_ms, .. } | Action::PutIfAbsent { value, ttl_ms, .. } => {
            *action = Action::put(std::mem::take(value), under(context), *ttl_ms)
        }
        Action::Delete { .. } if context.is_empty() || context == Context::ABSENT => {
            return Err(Error::invalid("a delete with this context would delete nothing; nothing was sent"));
        }
        Action::Delete { basis, .. } => *basis = under(context),
    }
    Ok(())
}

/// Sets the TTL of a put.
pub(crate) fn expire(action: &mut Action, ttl: Duration) {
    expire_at(action, ttl_ms(ttl));
}

/// Sets the expiry timestamp of a put, in the form that a read returns; 0 for never.
pub(crate) fn expire_at(action: &mut Action, clock: u64) {
    match action {
        Action::Get { .. } | Action::Delete { .. } | Action::Commit { .. } | Action::Step { .. } => {}
        Action::Put { ttl_ms, .. }
        | Action::PutIfAbsent { ttl_ms, .. }
        | Action::Increment { ttl_ms, .. }
        | Action::Update { ttl_ms, .. }
        | Action::Touch { ttl_ms, .. } => *ttl_ms = clock,
    }
}

/// Converts a time into the expiry timestamp of a put. A time too early to represent is clamped, and is still in the
/// past.
pub(crate) fn clock_at(time: SystemTime) -> u64 {
    let since_1970 = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    hlc::clock_of(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)).max(TTL_IS_CLOCK_FROM)
}

/// Converts a TTL into the form that operations use.
pub(crate) fn ttl_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).clamp(1, TTL_IS_CLOCK_FROM - 1)
}

/// A put without its operation id, which is set when it is submitted.
pub(crate) fn put(value: Bytes, basis: Basis) -> Action {
    Action::put(value, basis, 0)
}

/// A delete without its operation id, which is set when it is submitted.
pub(crate) fn delete(basis: Basis) -> Action {
    Action::Delete { basis, op_id: OpId::NONE, seen_clock: 0 }
}

#[cfg(test)]
mod tests {
    use super::{Duration, TTL_IS_CLOCK_FROM, ttl_ms};

    #[test]
    fn no_time_to_live_is_taken_for_a_clock_or_for_ever() {
        assert_eq!(ttl_ms(Duration::from_nanos(1)), 1);
        assert_eq!(ttl_ms(Duration::from_secs(3)), 3_000);
        for long in [Duration::from_millis(u64::MAX - 1), Duration::MAX] {
            assert_eq!(ttl_ms(long), TTL_IS_CLOCK_FROM - 1);
        }
    }
}
