//! Executes the operations of a read-your-writes session. It checks each reply before the application receives it, and
//! repeats a read on more owners if the reply is older than what the session has already seen.

use std::{
    sync::{Arc, MutexGuard},
    time::Instant,
};

use dynamo::{
    ident::OpId,
    layout::{BucketProperties, ConflictRule, Level},
    operation::{Action, Address, Consistency, Operation, Outcome, ReadQuorum, Receipt, Reply, WriteQuorum},
    token,
    version::CausalContext,
};

use super::{
    Session,
    evidence::{Evidence, Holders},
    seen::{Answer, Asked, Reach, Seen, SeenKey, ShortId, Verdict},
};
use crate::{
    Completer, Error,
    driver::KeyGuard,
    read_cache::ReadCache,
    submission::{Order, for_application},
    trace::Trace,
};

/// A session's operation that is in flight.
#[derive(Clone)]
struct SessionOperation {
    session: Session,
    read_cache: ReadCache,
    completer: Arc<dyn Completer>,
    until: (Instant, Option<Trace>),
    address: Address,
    what: OperationKind,
    reach: Reach,
    /// The client's region generation (which changes with a failover) when the operation was submitted. `None` if a
    /// cached reply may be older than that.
    generation: Option<u64>,
    /// For a read of a majority or all owners: the versions that the session had seen of the key when the read was
    /// sent. Only these can be proved by the reply to have been reaped (deleted and purged).
    before: Option<SeenKey>,
    order: Order,
    /// Keeps later writes from overtaking a read that has to be repeated.
    _key: Option<Arc<KeyGuard>>,
}

#[derive(Clone, Copy)]
enum OperationKind {
    /// A read. `is_behind` is true if an earlier answer was older than what the session has seen.
    Read {
        without_values: bool,
        asked: Asked,
        is_behind: bool,
    },
    Write {
        is_safe: bool,
        is_delete: bool,
    },
}

/// The next step after a read's reply: deliver it, or read again.
enum Next {
    Answer(Result<Reply, Error>),
    Again {
        asked: Asked,
        is_behind: bool,
    },
    /// Read again after a stale reply, in a different set of regions.
    Elsewhere(Asked, Reach),
}

impl Session {
    /// Submits an operation of this session; see [`crate::driver::Shared::submit`].
    pub(crate) fn submit(
        &self,
        read_cache: ReadCache,
        mut operation: Operation,
        until: (Instant, Option<Trace>),
        token: u64,
        completer: Arc<dyn Completer>,
    ) -> Result<OpId, Error> {
        let (layout, address) = (read_cache.shared.layout(), operation.address.clone());
        let bucket = layout.bucket(std::str::from_utf8(&address.bucket).unwrap_or_default());
        if bucket.conflict_rule == ConflictRule::Strong {
            return read_cache.submit(operation, until, token, completer);
        }
        let key = ShortId::of(&address);
        let mut seen = self.lock();
        seen.change_region(layout.cluster, &read_cache.shared.regions.linked_rings());
        seen.enter(layout.cluster)?;
        let what = match operation.action {
            Action::Get { without_values } => {
                if seen.needs_majority(key) && asked(&operation.consistency) == Asked::Some {
                    operation.consistency = Consistency::ATOMIC;
                }
                OperationKind::Read { without_values, asked: asked(&operation.consistency), is_behind: false }
            }
            Action::Put { .. }
            | Action::PutIfAbsent { .. }
            | Action::Delete { .. }
            | Action::Increment { .. }
            | Action::Update { .. }
            | Action::Touch { .. }
            | Action::Commit { .. }
            | Action::Step { .. } => {
                if seen.is_full()
                    && !operation.consistency.is_each_quorum()
                    && !is_safe(&operation.consistency, &bucket)
                {
                    let (level, is_for_update) = (Some(Level::Quorum), operation.consistency.is_for_update);
                    operation.consistency = Consistency { level, is_for_update, ..Consistency::default() };
                }
                let is_delete = matches!(operation.action, Action::Delete { .. });
                OperationKind::Write { is_safe: is_safe(&operation.consistency, &bucket), is_delete }
            }
        };
        drop(seen);
        let reach = Reach::Local;
        let is_ordered_read = matches!((what, completer.order()), (OperationKind::Read { .. }, Order::Ordered));
        let guard = is_ordered_read.then(|| KeyGuard::new(&read_cache.shared, address.store_key, false));
        let order = guard.as_ref().map_or_else(|| completer.order(), KeyGuard::order);
        SessionOperation {
            session: self.clone(),
            read_cache,
            completer,
            until,
            address,
            what,
            reach,
            generation: None,
            before: None,
            order,
            _key: guard,
        }
        .submit(operation, token)
    }
}

impl SessionOperation {
    fn submit(mut self, operation: Operation, token: u64) -> Result<OpId, Error> {
        let may_be_cached = matches!(self.what, OperationKind::Read { asked: Asked::Some, .. });
        self.generation =
            self.read_cache.shared.region_generation(self.read_cache.max_staleness.filter(|_| may_be_cached));
        if matches!(self.what, OperationKind::Read { asked: Asked::Majority | Asked::All, .. }) {
            let before = self.seen().0.keys.get(&ShortId::of(&self.address)).cloned();
            self.before = before;
        }
        let (read_cache, until) = (self.read_cache.clone(), self.until.clone());
        read_cache.submit(operation, until, token, Arc::new(self))
    }

    /// Locks the session for the client's current region. Also returns whether that has changed since the operation was
    /// submitted, in which case any region may have answered.
    fn seen(&self) -> (MutexGuard<'_, Seen>, bool) {
        let (ring, linked) = (self.read_cache.shared.layout().cluster, self.read_cache.shared.regions.linked_rings());
        let mut seen = self.session.lock();
        seen.change_region(ring, &linked);
        (seen, self.read_cache.shared.region_generation(None) != self.generation)
    }

    /// Decides whether a read's reply is recent enough, and what to do if not.
    fn judge(&self, reply: Reply, asked: Asked, is_behind: bool) -> Next {
        let (context, clocks) = match &reply.outcome {
            Outcome::Found { siblings, context } => (context, siblings.iter().map(|sibling| sibling.clock).collect()),
            Outcome::NotFound { context } => (context, Vec::new()),
            Outcome::Stored { .. } | Outcome::Failed(_) => return Next::Answer(Ok(reply)),
        };
        let context = match covered(context) {
            Ok(context) => context,
            Err(error) => return Next::Answer(Err(error)),
        };
        let now_s = self.read_cache.shared.wall().as_secs();
        let receipt = &reply.receipt;
        let (mut seen, has_moved) = self.seen();
        let evidence = Evidence {
            holders: holders(receipt, asked == Asked::Majority),
            is_remote: has_moved,
            is_absent: matches!(reply.outcome, Outcome::NotFound { .. }),
            is_one_record: !receipt.repaired,
        };
        let is_from_every_node = asked == Asked::All && {
            let layout = self.read_cache.shared.layout();
            receipt.epoch == layout.epoch
                && receipt.answered.len() >= layout.members.len()
                && self.read_cache.shared.regions.linked_rings().iter().all(|ring| *ring == layout.cluster)
        };
        let answer = Answer { context, clocks, now_s, evidence, is_from_every_node, reach: self.reach };
        match seen.read(ShortId::of(&self.address), answer, asked, self.before.as_ref().filter(|_| !has_moved)) {
            Verdict::Shown => Next::Answer(Ok(reply)),
            Verdict::Unsettled => Next::Again { asked: Asked::Majority, is_behind },
            Verdict::Behind if asked == Asked::Some => Next::Again { asked: Asked::Majority, is_behind: true },
            Verdict::Behind => self.ask_regions(&seen, asked).unwrap_or_else(|| match asked {
                Asked::All => Next::Answer(Err(Error::session_behind(""))),
                Asked::Some | Asked::Majority => Next::Again { asked: Asked::All, is_behind: true },
            }),
        }
    }

    /// A read of all regions, if it can help and has not been tried.
    fn ask_regions(&self, seen: &Seen, asked: Asked) -> Option<Next> {
        let needed = seen.remote_quorum(ShortId::of(&self.address)).filter(|_| self.reach == Reach::Local)?;
        Some(Next::Elsewhere(needed.max(asked), Reach::AllRegions))
    }

    /// Reads again. Returns the error if that can't be sent.
    fn again(
        &self,
        without_values: bool,
        asked: Asked,
        is_behind: bool,
        reach: Reach,
        token: u64,
    ) -> Result<OpId, Error> {
        let consistency = match (asked, reach == Reach::AllRegions) {
            (Asked::All, true) => Consistency::in_all_regions(Level::All),
            (Asked::All, false) => Consistency { level: Some(Level::All), ..Consistency::default() },
            (Asked::Some | Asked::Majority, true) => Consistency::in_all_regions(Level::Quorum),
            (Asked::Some | Asked::Majority, false) => Consistency::ATOMIC,
        };
        let (address, action) = (self.address.clone(), Action::Get { without_values });
        let what = OperationKind::Read { without_values, asked, is_behind };
        let following = Self { what, reach, order: Order::Unordered, ..self.clone() };
        following.submit(Operation { address, consistency, action }, token)
    }

    fn remember(&self, reply: &Reply, is_safe: bool, is_delete: bool) {
        if let Outcome::Stored { context, clock, siblings } = &reply.outcome {
            // Even a delete may have left siblings.
            let is_absent = context.as_ref().is_some_and(token::is_sealed) && (is_delete || *siblings == 0);
            let context = context.as_ref().and_then(|context| covered(context).ok());
            let (mut seen, has_moved) = self.seen();
            let holders = holders(&reply.receipt, is_safe);
            let evidence = Evidence { holders, is_remote: has_moved, is_absent, is_one_record: true };
            seen.wrote(ShortId::of(&self.address), context, *clock, is_safe, evidence);
        }
    }
}

impl Completer for SessionOperation {
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        let result = match self.what {
            OperationKind::Write { is_safe, is_delete } => {
                result.iter().for_each(|reply| self.remember(reply, is_safe, is_delete));
                for_application(result)
            }
            OperationKind::Read { without_values, asked, is_behind } => {
                let next = match result {
                    Ok(reply) => self.judge(reply, asked, is_behind),
                    Err(_) if self.reach == Reach::AllRegions => Next::Elsewhere(Asked::All, Reach::LocalAgain),
                    // A client that has failed over may refuse a local quorum.
                    Err(error) if is_behind => self.ask_regions(&self.seen().0, asked).unwrap_or_else(|| {
                        Next::Answer(Err(Error::session_behind(&format!(" ({})", error.message()))))
                    }),
                    failed => Next::Answer(failed),
                };
                let sent = match next {
                    Next::Answer(result) => return self.completer.complete(token, result),
                    Next::Again { asked, is_behind } => self.again(without_values, asked, is_behind, self.reach, token),
                    Next::Elsewhere(asked, reach) => self.again(without_values, asked, true, reach, token),
                };
                let Err(error) = sent else { return };
                Err(error)
            }
        };
        self.completer.complete(token, result);
    }

    fn flush(&self) {
        self.completer.flush();
    }

    fn is_wanted(&self, token: u64) -> bool {
        self.completer.is_wanted(token)
    }

    fn is_session(&self) -> bool {
        true
    }

    fn order(&self) -> Order {
        self.order.clone()
    }
}

fn holders(receipt: &Receipt, is_majority: bool) -> Holders {
    if is_majority { Holders::Majority } else { Holders::of(receipt) }
}

/// Decodes a reply's causal context.
fn covered(context: &[u8]) -> Result<CausalContext, Error> {
    if context.is_empty() {
        return Ok(CausalContext::new());
    }
    token::covered(context)
        .map_err(|_| Error::unsupported("this client is too old to use sessions with these nodes; upgrade it"))
}

fn asked(consistency: &Consistency) -> Asked {
    match consistency {
        _ if consistency.is_atomic() && consistency.n == 0 => Asked::Majority,
        Consistency { level: Some(Level::All), r: ReadQuorum::OfLevel, n: 0, .. } => Asked::All,
        _ => Asked::Some,
    }
}

/// Whether a write is on a majority of the owners when it is acknowledged, so that every quorum read sees it.
fn is_safe(consistency: &Consistency, bucket: &BucketProperties) -> bool {
    let has_count = match consistency.w {
        WriteQuorum::OfLevel => consistency.level.is_none() && bucket.w > 0,
        WriteQuorum::Count(_) => true,
        WriteQuorum::EachQuorum => false,
    };
    matches!(consistency.level.unwrap_or(bucket.level), Level::Quorum | Level::All) && !has_count && consistency.n == 0
}

#[cfg(test)]
mod tests;
