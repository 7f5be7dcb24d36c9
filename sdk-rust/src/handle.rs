//! The reference-counted handle that a client's clones and buckets share, and through which they submit operations. It
//! also carries the session and the staleness bound, if any, that apply to those operations.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    ident::OpId,
    operation::{Consistency, Operation},
};
use tokio::sync::watch;

use crate::{
    Completer, Error, Session, client_level, driver::Shared, read_cache::ReadCache, submission::Order, trace::Trace,
};

/// The handle through which operations are submitted. Dropping the last clone closes the client.
pub(crate) struct Handle {
    pub(crate) shared: Arc<Shared>,
    /// Notifies the lock tasks that the client is closing. Each holds a receiver for as long as it runs.
    pub(crate) closing: watch::Sender<bool>,
    /// The read-your-writes session that this handle's operations belong to.
    session: Option<Session>,
    /// The staleness bound of its reads; `None` if they never use the cache.
    max_staleness: Option<Duration>,
    /// The client's root handle, if this one is derived from it.
    own: Option<Arc<Self>>,
    /// A copy of this handle without the staleness bound, for reads that must bypass the cache.
    fresh: Option<Arc<Self>>,
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, closing: watch::Sender::new(false), session: None, max_staleness: None, own: None, fresh: None }
    }

    fn with(self: &Arc<Self>, session: Option<Session>, max_staleness: Option<Duration>) -> Arc<Self> {
        let fresh = max_staleness.map(|_| self.with(session.clone(), None));
        let own = Some(Arc::clone(self.own()));
        Arc::new(Self {
            shared: Arc::clone(&self.shared),
            closing: self.closing.clone(),
            session,
            max_staleness,
            own,
            fresh,
        })
    }

    /// Returns a handle whose operations belong to `session`.
    pub(crate) fn within(self: &Arc<Self>, session: &Session) -> Arc<Self> {
        self.with(Some(session.clone()), self.max_staleness)
    }

    /// Returns a handle whose reads may be served from the cache if they are at most `max` old.
    pub(crate) fn with_staleness(self: &Arc<Self>, max: Duration) -> Arc<Self> {
        // Create the read cache, so that the client's writes invalidate it from here on.
        self.shared.recent_reads();
        self.with(self.session.clone(), Some(max).filter(|max| !max.is_zero()))
    }

    /// Returns the client's root handle.
    pub(crate) fn own(self: &Arc<Self>) -> &Arc<Self> {
        self.own.as_ref().unwrap_or(self)
    }

    /// Returns this handle without its staleness bound, for reads on which a write is based.
    pub(crate) fn fresh(self: &Arc<Self>) -> &Arc<Self> {
        self.fresh.as_ref().unwrap_or(self)
    }

    pub(crate) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// Submits an operation, at the client's level if that applies; see [`Shared::submit`].
    pub(crate) fn submit(
        &self,
        operation: Operation,
        deadline: Instant,
        trace: Option<Trace>,
        token: u64,
        completer: Arc<dyn Completer>,
    ) -> Result<OpId, Error> {
        self.submit_as(self.shared.config.level, u64::MAX, operation, (deadline, trace), token, completer)
    }

    /// Like `submit`, with `level` in place of the client's default level. The operation is ordered after only the
    /// batches whose number is below `batch`.
    pub(crate) fn submit_as(
        &self,
        level: Consistency,
        batch: u64,
        operation: Operation,
        until: (Instant, Option<Trace>),
        token: u64,
        completer: Arc<dyn Completer>,
    ) -> Result<OpId, Error> {
        let Self { shared, session, max_staleness, .. } = self;
        if !matches!(completer.order(), Order::Unordered) {
            shared.unsent.submit_key(&operation.address.store_key, batch);
        }
        if shared.is_connected() {
            let route = Route { shared, session: session.as_ref(), max_staleness: *max_staleness, level };
            return route.submit(operation, until, token, completer);
        }
        let (also, session, max_staleness) = (Arc::clone(shared), session.clone(), *max_staleness);
        shared.submit_when_connected(operation, until.0, token, completer, move |operation, completer| {
            let route = Route { shared: &also, session: session.as_ref(), max_staleness, level };
            route.submit(operation, until, token, completer)
        })
    }
}

/// The steps before the engine, all of which depend on the layout.
struct Route<'h> {
    shared: &'h Arc<Shared>,
    session: Option<&'h Session>,
    max_staleness: Option<Duration>,
    level: Consistency,
}

impl Route<'_> {
    #[inline]
    fn submit(
        self,
        mut operation: Operation,
        (deadline, trace): (Instant, Option<Trace>),
        token: u64,
        completer: Arc<dyn Completer>,
    ) -> Result<OpId, Error> {
        let Self { shared, session, max_staleness, level } = self;
        if level.level.is_some() && operation.consistency.level.is_none() {
            let (asked, layout, bucket) = (operation.consistency, shared.layout(), &operation.address.bucket);
            operation.consistency = if operation.action.is_write() {
                client_level::of_write(asked, level, &layout, bucket, || shared.layout_and_rules().1.is_linked)
            } else {
                client_level::of_read(asked, level, &layout, bucket)
            };
        }
        if session.is_none() && !shared.has_recent_reads() {
            return shared.submit(operation, deadline, trace, token, completer);
        }
        let read_cache = ReadCache { shared: Arc::clone(shared), max_staleness };
        match session {
            None => read_cache.submit(operation, (deadline, trace), token, completer),
            Some(session) => session.submit(read_cache, operation, (deadline, trace), token, completer),
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.own.is_none() {
            self.shared.close();
        }
    }
}
