//! Implements bounded-staleness reads. Operations pass through this layer on their way to the nodes. A read with
//! `max_staleness` is served from the client's cache if a recent enough reply is there. Other such reads fill the
//! cache, and writes invalidate it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    ident::{OpId, StoreKey},
    layout::{ConflictRule, Level},
    operation::{Action, Consistency, Operation, ReadQuorum, Reply},
};

use crate::{
    Completer, Error,
    driver::{PendingWrite, Shared},
    submission::Order,
    trace::Trace,
};

/// Submits operations, or serves reads from the cache if its reply is at most `max_staleness` old.
#[derive(Clone)]
pub(crate) struct ReadCache {
    pub(crate) shared: Arc<Shared>,
    pub(crate) max_staleness: Option<Duration>,
}

/// A completion callback that caches a read's reply, or invalidates the keys of a write, and then passes the result
/// on.
struct CacheUpdate {
    shared: Arc<Shared>,
    key: StoreKey,
    /// When the read started; `None` for a write.
    read_at: Option<Instant>,
    writes: Vec<PendingWrite>,
    completer: Arc<dyn Completer>,
}

impl ReadCache {
    pub(crate) fn submit(
        &self,
        mut operation: Operation,
        (deadline, trace): (Instant, Option<Trace>),
        token: u64,
        completer: Arc<dyn Completer>,
    ) -> Result<OpId, Error> {
        let (shared, key) = (&self.shared, operation.address.store_key);
        let read_at = match (&operation.action, self.max_staleness) {
            (Action::Get { without_values: false }, Some(limit)) if may_be_stale(&operation.consistency) => {
                if let Some(reply) = shared.recent_reads().find(&key, limit) {
                    return answer(shared, key, reply, token, completer);
                }
                operation.consistency = self.fresh(&operation);
                Some(Instant::now())
            }
            // Writes need to invalidate the cache only if bounded-staleness reads are in use.
            (action, _) if action.is_write() && shared.has_recent_reads() => None,
            _ => return shared.submit(operation, deadline, trace, token, completer),
        };
        let writes = match operation.action.parts() {
            _ if read_at.is_some() => Vec::new(),
            [] => vec![PendingWrite::new(shared, key)],
            // Checked keys count too, or a transaction that is built from a cached read would fail again and again.
            parts => parts.iter().map(|part| PendingWrite::new(shared, part.address.store_key)).collect(),
        };
        let cache_update = CacheUpdate { shared: Arc::clone(shared), key, read_at, writes, completer };
        shared.submit(operation, deadline, trace, token, Arc::new(cache_update))
    }

    /// Returns the consistency for a read that fills the cache, which must be up to date as of its start.
    fn fresh(&self, operation: &Operation) -> Consistency {
        let name = std::str::from_utf8(&operation.address.bucket).unwrap_or_default();
        match self.shared.layout().bucket(name).conflict_rule {
            ConflictRule::Strong => operation.consistency,
            _ => Consistency { level: Some(Level::Quorum), ..Consistency::default() },
        }
    }
}

/// Whether a read's consistency is no stronger than that of a cached reply.
fn may_be_stale(Consistency { level, r, n, .. }: &Consistency) -> bool {
    *level != Some(Level::All) && (*r, *n) == (ReadQuorum::OfLevel, 0)
}

/// Delivers a cached reply on an I/O thread, like every other result.
fn answer(
    shared: &Shared,
    key: StoreKey,
    reply: Reply,
    token: u64,
    completer: Arc<dyn Completer>,
) -> Result<OpId, Error> {
    let deliver = move |_| {
        if completer.is_wanted(token) {
            completer.complete(token, Ok(reply));
            completer.flush();
        }
    };
    match shared.queues[shared.thread_of_key(&key)].push_job(Box::new(deliver)) {
        true => Ok(shared.next_id()),
        false => Err(Error::closed()),
    }
}

impl Completer for CacheUpdate {
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        let reads = self.shared.recent_reads();
        match (self.read_at, &result) {
            (Some(at), Ok(reply)) => reads.keep(self.key, at, reply),
            (Some(_), Err(_)) => {}
            // Also after an error: the write may have been applied.
            (None, _) => self.writes.iter().for_each(|write| reads.forget(write.key)),
        }
        self.completer.complete(token, result);
    }

    fn flush(&self) {
        self.completer.flush();
    }

    fn is_wanted(&self, token: u64) -> bool {
        self.completer.is_wanted(token)
    }

    fn is_session(&self) -> bool {
        self.completer.is_session()
    }

    fn order(&self) -> Order {
        self.completer.order()
    }
}
