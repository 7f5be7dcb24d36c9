//! Executes the client operations that have to wait for another region. There are only three kinds: operations on
//! strong keys, which the primary region decides, writes at `each_quorum`, and reads by a session that has seen newer
//! data than this region has.

use std::rc::Rc;

use dynamo::{
    bug::{self, Bug},
    coordinator::LocalWrite,
    ident::StoreKey,
    layout::Level,
    operation::{self, Consistency, ErrorCode, Failure, Operation, Outcome, SUM_BYTES_MAX},
    record,
    replica::ReplicaReply,
    tick::Tick,
    token,
    upgrade::Feature,
    version::Dot,
};
use futures_util::FutureExt;
use schema::convert::refusal;

use super::{
    Answer, Host, Link, Phase, Query, Replicator, Reply, Request,
    message::Budget,
    sync::Direction,
    tasks::{join_all, race},
    unavailable, unexpected,
};

/// The pause before strong operations are forwarded again, or check again whether a handover has ended.
const RETRY_MS: u64 = 20;

/// The version of a strong key that this node has imported. The primary may not have decided it yet.
pub(super) struct ImportedVersion {
    pub(super) dot: Dot,
    pub(super) clock: u64,
    /// The expiry, which is the only field that a touch changes.
    pub(super) expires: u64,
    pub(super) has_value: bool,
}

impl ImportedVersion {
    /// Whether this version could still take effect and change the result of `read`.
    pub(super) fn may_follow(&self, read: &Outcome) -> bool {
        match read {
            Outcome::Found { siblings, .. } => {
                siblings.iter().all(|it| it.clock < self.clock || it.clock == self.clock && it.expires != self.expires)
            }
            Outcome::NotFound { context } => {
                self.has_value && !token::covered(context).is_ok_and(|seen| seen.covers(self.dot))
            }
            Outcome::Stored { .. } | Outcome::Failed(_) => false,
        }
    }
}

impl<H: Host> Replicator<H> {
    /// Executes [`dynamo::coordinator::RegionWork::Forward`].
    pub async fn forward(self: &Rc<Self>, operations: Vec<Operation>, deadline: Tick) -> Vec<operation::Reply> {
        let kind = |operation: &Operation| operation.reads_all_regions().then_some(operation.consistency);
        let runs = operations.chunk_by(|one, next| kind(one) == kind(next)).map(|run| async move {
            match kind(&run[0]) {
                Some(asked) => self.read_all_regions(run, asked.level, deadline).await,
                None => self.forward_and_settle(run, deadline).await,
            }
        });
        join_all(runs).await.concat()
    }

    /// Copies the keys from every other region, and then reads them here. A version that the result does not cover is
    /// on none of the owners that were read.
    async fn read_all_regions(
        self: &Rc<Self>,
        gets: &[Operation],
        level: Option<Level>,
        deadline: Tick,
    ) -> Vec<operation::Reply> {
        let keys: Vec<_> = gets.iter().map(|get| get.address.store_key).collect();
        let this = Rc::clone(self);
        let pulled = async move { this.pull_keys(&keys, level == Some(Level::All)).await }.boxed_local().shared();
        // Spawned as a separate task, because a drain must wait for its imports even after the deadline.
        self.spawn(pulled.clone().map(drop));
        // The client needs time to fail over to this region's other owners, and should do so instead of retrying.
        let halfway = self.host.now().after(deadline.since(self.host.now()) / 2);
        if let Err(failure) = self.before(halfway, pulled).await {
            return vec![refusal(Failure { retryable: false, ..unavailable(failure.message) }); gets.len()];
        }
        let consistency = Consistency { level, ..Consistency::ATOMIC };
        let local = gets.iter().map(|get| Operation { consistency, ..get.clone() }).collect();
        let mut replies = self.host.execute(local, deadline).await;
        replies.resize_with(gets.len(), || refusal(unavailable("the node has stopped")));
        replies
    }

    async fn pull_keys(self: &Rc<Self>, keys: &[StoreKey], needs_all: bool) -> Result<(), Failure> {
        // This node may have missed a new region, but no majority of owners has. Their responses bring the list.
        let sink = self.membership()?.me;
        if let Some(Answer::Failed(failure)) =
            self.query(sink, &[Query::Expired(keys[0], 0)], false).await?.answers.pop()
        {
            return Err(failure);
        }
        let links = self.links();
        if let Some(error) = links.iter().find_map(|link| link.error.borrow().clone()) {
            return Err(unavailable(error));
        }
        let pulls =
            links.iter().map(|link| self.transfer(link, Direction { source: link.region, sink, needs_all }, keys));
        for failures in join_all(pulls).await {
            if let Some((_, failure)) = failures?.pop() {
                return Err(failure);
            }
        }
        Ok(())
    }

    /// An atomic get settles a proposal that this node has imported. A feed relies on that: if the proposal took effect
    /// later, the record here would not change again. Settling every read would loop, because it changes the ballot.
    async fn forward_and_settle(self: &Rc<Self>, operations: &[Operation], deadline: Tick) -> Vec<operation::Reply> {
        let is_atomic_get = |it: &Operation| it.consistency == Consistency::ATOMIC && !it.action.is_write();
        let gets = operations.iter().enumerate().filter(|(_, operation)| is_atomic_get(operation));
        let mut open: Vec<_> = gets.filter_map(|(at, get)| Some((at, self.imported(get.address.store_key)?))).collect();
        let mut replies = self.forward_strong(operations, deadline).await;
        open.retain(|(at, version)| version.may_follow(&replies[*at].outcome));
        if !open.is_empty() {
            let settling = |at: usize| Operation { consistency: Consistency::SETTLING, ..operations[at].clone() };
            let gets: Vec<_> = open.iter().map(|(at, _)| settling(*at)).collect();
            for ((at, _), reply) in open.into_iter().zip(self.forward_strong(&gets, deadline).await) {
                replies[at] = reply;
            }
        }
        replies
    }

    fn imported(&self, store_key: StoreKey) -> Option<ImportedVersion> {
        let ring = self.host.ring();
        let mut read = self.host.read(ring.newest().view(ring.newest().partition(&store_key.id())), store_key);
        if let ReplicaReply::Stale(view) = read {
            read = self.host.read(view, store_key);
        }
        let ReplicaReply::Record(bytes) = read else { return None };
        let object = record::decode(&store_key, &bytes).ok()?.object;
        // A value from before the bucket became strong is no proposal.
        let version = object.versions.first().filter(|_| object.register.is_some())?;
        Some(ImportedVersion {
            dot: version.dot,
            clock: version.clock,
            expires: version.expires,
            has_value: version.content.bytes().is_some(),
        })
    }

    /// Has the primary region execute operations on strong keys. During a handover they wait.
    async fn forward_strong(self: &Rc<Self>, operations: &[Operation], deadline: Tick) -> Vec<operation::Reply> {
        let mut budget = Budget::default();
        let batches = operations.chunk_by(|_, next| {
            budget.take(size_of::<Operation>() + next.address.key.len() + next.action.payload_bytes()) || {
                budget = Budget::default();
                false
            }
        });
        let mut replies = join_all(batches.map(|batch| self.forward_batch(batch, deadline))).await.concat();
        // Node indexes and epochs of another ring would mislead the client.
        for reply in &mut replies {
            (reply.receipt.answered, reply.receipt.epoch) = (Vec::new(), self.host.ring().epoch());
            if let Outcome::Failed(failure) = &mut reply.outcome {
                failure.owners.clear();
                if matches!(failure.code, ErrorCode::StaleView | ErrorCode::ShuttingDown | ErrorCode::WrongCluster) {
                    (failure.code, failure.retryable) = (ErrorCode::Unavailable, true);
                }
            }
        }
        replies
    }

    async fn forward_batch(self: &Rc<Self>, operations: &[Operation], deadline: Tick) -> Vec<operation::Reply> {
        let failure = loop {
            let failure = match self.forward_once(operations, deadline).await {
                Ok(Reply::Executed(replies)) if replies.len() == operations.len() => return replies,
                Ok(_) => unexpected().after_another(),
                Err(failure) => failure,
            };
            if failure.maybe_applied || self.host.now().after(2 * RETRY_MS) >= deadline {
                break failure;
            }
            self.host.sleep(RETRY_MS).await;
        };
        let message = format!("strong keys are decided in the primary region: {}", failure.message);
        let reply = |operation: &Operation| {
            let maybe_applied = failure.maybe_applied && operation.action.is_write();
            refusal(Failure { maybe_applied, ..unavailable(message.clone()) })
        };
        operations.iter().map(reply).collect()
    }

    async fn forward_once(self: &Rc<Self>, operations: &[Operation], deadline: Tick) -> Result<Reply, Failure> {
        let primary = self.membership()?.list.decider().ok_or_else(handover)?;
        let mut budget_ms = deadline.since(self.host.now());
        if let Ok(link) = self.link(primary) {
            if let Some(error) = &*link.error.borrow() {
                return Err(unavailable(format!("{error}; nothing was done")));
            }
            budget_ms -= link.round_trip_ms.get().min(budget_ms / 2);
        } else {
            // This node's coordinator has passed it on because the list is changing.
            if !bug::is_on(Bug::ForwardOutlivesDeadline) {
                let left_ms = budget_ms.checked_sub(RETRY_MS);
                budget_ms = left_ms.ok_or_else(|| unavailable("the regions are changing; nothing was done"))?;
            }
            self.host.sleep(RETRY_MS).await;
        }
        let (mut operations, link) = (operations.to_vec(), self.link(primary).ok());
        let request = if self.host.versions().cluster >= Feature::Deadlines.since() {
            // In the primary's time, because the clocks of two regions need not agree.
            let clock = link.as_ref().and_then(|link| link.clock.get());
            let (wall_ms, at) = clock.unwrap_or_else(|| (self.host.wall_ms(), self.host.now()));
            Request::ExecuteBy { operations, budget_ms, deadline_ms: wall_ms.saturating_add(deadline.since(at)) }
        } else {
            operations.iter_mut().for_each(|operation| operation.action.ignore_touches());
            Request::Execute { operations, budget_ms }
        };
        let reply = match self.before(deadline, self.ask_region(primary, request)).await? {
            Reply::ExecutedBy { replies, wall_ms } => {
                link.inspect(|link| link.clock.set(Some((wall_ms, self.host.now()))));
                if replies.is_empty() {
                    return Err(unavailable("the request arrived too late; nothing was done"));
                }
                Reply::Executed(replies)
            }
            reply => reply,
        };
        let is_unavailable = |reply: &operation::Reply| matches!(&reply.outcome, Outcome::Failed(failure) if failure.code == ErrorCode::Unavailable && failure.need > 0);
        if matches!(&reply, Reply::Executed(replies) if replies.iter().all(is_unavailable)) {
            self.host.change_gateway(primary);
        }
        Ok(reply)
    }

    /// Executes forwarded operations, unless a delay has used up much of their time. A write could otherwise overwrite
    /// what its client wrote after giving up. A sender that is still waiting learns the time here, and repeats them.
    pub(super) async fn execute_by(
        &self,
        operations: Vec<Operation>,
        budget_ms: u64,
        deadline_ms: u64,
    ) -> Result<Reply, Failure> {
        let left_ms = deadline_ms.saturating_sub(self.host.wall_ms());
        let is_late = left_ms <= budget_ms / 2;
        let replies = if is_late { Vec::new() } else { self.execute(operations, budget_ms.min(left_ms)).await? };
        Ok(Reply::ExecutedBy { replies, wall_ms: self.host.wall_ms() })
    }

    /// Executes the operations that another region has forwarded.
    pub(super) async fn execute(
        &self,
        operations: Vec<Operation>,
        budget_ms: u64,
    ) -> Result<Vec<operation::Reply>, Failure> {
        if !self.membership()?.role().decides {
            return Err(handover());
        }
        let ring = self.host.ring();
        let is_strong = |it: &Operation| str::from_utf8(&it.address.bucket).is_ok_and(|it| ring.newest().is_strong(it));
        let strong = operations.iter().filter(|operation| is_strong(operation)).cloned().collect();
        let mut replies = self.host.execute(strong, self.host.now().after(budget_ms)).await.into_iter();
        let mut budget = Budget::default();
        let reply = |operation: &Operation| {
            if !is_strong(operation) {
                let message = "the bucket is not strong in the primary region yet; nothing was done. If this lasts, \
                               repeat the command that made it strong";
                return refusal(unavailable(message));
            }
            let reply = replies.next().unwrap_or_else(|| refusal(unavailable("the node has stopped").after_another()));
            let Outcome::Found { siblings, .. } = &reply.outcome else { return reply };
            let bytes = siblings.iter().map(|sibling| sibling.value.len()).sum();
            if bytes <= SUM_BYTES_MAX || budget.take(bytes) {
                return reply;
            }
            let message = "the batch's values do not fit in one response; request this one in a smaller batch";
            refusal(Failure { retryable: true, ..Failure::new(ErrorCode::TooLarge, message) })
        };
        Ok(operations.iter().map(reply).collect())
    }

    /// Completes writes at `each_quorum` that are durable in this region. From this call on they count as in flight.
    pub fn replicate(
        self: &Rc<Self>,
        mut writes: Vec<LocalWrite>,
        deadline: Tick,
    ) -> impl Future<Output = Vec<operation::Reply>> + use<H> {
        let (this, guard) = (Rc::clone(self), self.in_flight.begin());
        async move {
            let (known, mut links) = (this.host.membership(), this.links());
            if bug::is_on(Bug::EachQuorumSkipsJoining) {
                links
                    .retain(|link| known.as_ref().is_some_and(|it| it.list.phase(link.region) != Some(Phase::Joining)));
            }
            for failures in join_all(links.iter().map(|link| this.replicate_to(link, &writes, deadline))).await {
                for (at, failure) in failures {
                    let message = format!(
                        "the write is durable in this region, but not in all others ({}); it will reach them later",
                        failure.message
                    );
                    writes[at].reply.outcome = Outcome::Failed(Failure { maybe_applied: true, ..unavailable(message) });
                }
            }
            // Without links nothing has failed, but no other region has the writes either.
            if this.host.membership().is_some_and(|known| known.list.region(known.me).is_none()) {
                let failure = unavailable("this region was removed during the write").after_another();
                writes.iter_mut().for_each(|write| write.reply.outcome = Outcome::Failed(failure.clone()));
            }
            drop(guard);
            writes.into_iter().map(|write| write.reply).collect()
        }
    }

    /// Returns the positions of the writes that the region has not confirmed.
    async fn replicate_to(
        self: &Rc<Self>,
        link: &Link,
        writes: &[LocalWrite],
        deadline: Tick,
    ) -> Vec<(usize, Failure)> {
        let imports: Vec<Query> = writes.iter().map(|it| Query::Import(it.store_key, it.record.clone())).collect();
        let answers = match self.before(deadline, self.query(link.region, &imports, false)).await {
            Ok(result) => result.answers,
            Err(failure) => vec![Answer::Failed(failure); writes.len()],
        };
        if self.host.membership().is_some_and(|known| known.list.region(link.region).is_none()) {
            return Vec::new();
        }
        let failed = answers.into_iter().enumerate().filter(|(_, answer)| *answer != Answer::Flag(true));
        let failures: Vec<_> = failed.map(|(at, answer)| (at, answer.into_failure())).collect();
        // Not queued: a drain may have passed the queue while these were in flight.
        failures.iter().for_each(|(at, _)| self.mark_dirty(link, &writes[*at].store_key));
        failures
    }

    async fn before<T>(&self, deadline: Tick, call: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let timeout = async {
            self.host.sleep(deadline.since(self.host.now())).await;
            Err(unavailable("another region did not respond in time").after_another())
        };
        race(call, timeout).await
    }
}

fn handover() -> Failure {
    unavailable("a region is being promoted; nothing was done. See `quorate region status`")
}
