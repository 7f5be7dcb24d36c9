//! Pipelines the queued puts of one key, so that they share one disk flush (`docs/design/clients.md`).
//!
//! The puts go to one coordinator in one RPC. A rejection can still reorder
//! them. So their results are withheld until all have completed, and the last put is written again unless it has
//! replaced the others.
//!
//! A get between two puts would split the pipeline, so the client answers it with the value of the preceding put. That
//! is valid because both were submitted before that put was sent, so the get can take effect immediately after it.

use std::time::{Duration, Instant};

use dynamo::{
    hlc,
    ident::OpId,
    layout::Level,
    operation::{Action, Basis, Consistency, Outcome, Receipt, Reply, Sibling, TTL_IS_CLOCK_FROM, value_hash},
    token,
    version::{SPENT_RECENT_MAX, STATE_MAGICS},
};

use super::{
    Engine,
    link::LinkId,
    order::{KeyQueue, Place},
    table::{Entry, OperationTicket, Stage},
};
use crate::{Error, submission::Order};

/// Maximum number of puts in a pipeline. A stored record keeps the IDs of this many overwritten writes, so a node
/// recognizes a retry of any put in the pipeline.
const PUTS_MAX: usize = SPENT_RECENT_MAX;

/// The maximum size of a pipeline in bytes. Beyond it, the transfer costs more than a flush, and the first put would
/// wait too long for the last.
const BYTES_MAX: usize = 1 << 20;

/// How often a put that was not sent in the same call as its predecessor checks whether that call has completed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Engine {
    /// Starts the puts at the front of a queue. Returns false if it does not begin with a put that can be pipelined.
    pub(super) fn start_pipeline(&mut self, now: Instant, queue: &mut KeyQueue) -> bool {
        let Some(first) = self.next_in(now, queue).filter(|it| !it.is_strong_write(&self.layout)) else { return false };
        let (consistency, reads_like_put) = (first.submission.operation.consistency, self.reads_like_put(first));
        let (mut bytes, mut readable) = (0, None);
        while let Some(entry) = self.next_in(now, queue)
            && matches!(entry.order, Order::Ordered)
            && self.has_consistency(entry, consistency)
        {
            let ticket = queue.waiting[0];
            match &entry.submission.operation.action {
                Action::Put { basis: Basis::Local, value, .. } if queue.running < PUTS_MAX && bytes < BYTES_MAX => {
                    bytes += value.len();
                    readable = (reads_like_put && entry.is_readable() && entry.is_wanted()).then_some(ticket);
                    self.run(queue, ticket, Place::Pipelined(queue.pipeline.len()));
                }
                Action::Get { .. } => match readable.and_then(|put| self.table.get_mut(put)) {
                    Some(put) => put.answers_gets = true,
                    None => break,
                },
                _ => break,
            }
            queue.pipeline.extend(queue.waiting.pop_front());
        }
        !queue.pipeline.is_empty()
    }

    /// Whether an operation has this consistency, even if only one of the two names the bucket's level.
    fn has_consistency(&self, entry: &Entry, consistency: Consistency) -> bool {
        let operation = &entry.submission.operation;
        operation.consistency == consistency || {
            let bucket = self.layout.bucket(str::from_utf8(&operation.address.bucket).unwrap_or_default());
            let resolved = |it: Consistency| Consistency { level: it.level.or(Some(bucket.level)), ..it };
            // A level that is named overrides the bucket's r and w.
            (bucket.r, bucket.w) == (0, 0) && resolved(operation.consistency) == resolved(consistency)
        }
    }

    /// Whether a get at this put's consistency may be answered with the put's value. That holds if the get is not
    /// guaranteed to see any version that the put would not replace.
    fn reads_like_put(&self, put: &Entry) -> bool {
        let operation = &put.submission.operation;
        let bucket = self.layout.bucket(str::from_utf8(&operation.address.bucket).unwrap_or_default());
        let level = operation.consistency.level;
        operation.consistency == Consistency { level, ..Consistency::default() }
            && (bucket.r, bucket.w) == (0, 0)
            && level.unwrap_or(bucket.level) != Level::All
    }

    /// The link for an operation that was routed to `link`. Returns `None`, and pauses it, if it would overtake a put.
    pub(super) fn follow_pipeline(&mut self, now: Instant, ticket: OperationTicket, link: LinkId) -> Option<LinkId> {
        let Some(previous) = self.previous_put(ticket) else { return Some(link) };
        let due = match previous.stage {
            Stage::Gathered { link } => return Some(link),
            Stage::Paused if previous.due > now => previous.due,
            Stage::Paused | Stage::Sent { .. } | Stage::Waiting => now + POLL_INTERVAL,
        };
        self.pause_until(ticket, due);
        None
    }

    /// Takes a put off its link, because the one before it is not in the same call.
    pub(super) fn await_previous_put(&mut self, now: Instant, ticket: OperationTicket) {
        self.leave_link(ticket);
        self.pause_until(ticket, now + POLL_INTERVAL);
    }

    /// The last running put before this one in its pipeline.
    #[inline]
    pub(super) fn previous_put(&self, ticket: OperationTicket) -> Option<&Entry> {
        let entry = self.table.get(ticket)?;
        let Place::Pipelined(index) = entry.place else { return None };
        let queue = self.queues.by_key.get(&entry.submission.operation.address.store_key)?;
        let mut earlier = queue.pipeline[..index].iter().rev().filter_map(|ticket| self.table.get(*ticket));
        earlier.find(|it| matches!(it.place, Place::Pipelined(_)))
    }

    fn pause_until(&mut self, ticket: OperationTicket, due: Instant) {
        if let Some(entry) = self.table.get_mut(ticket) {
            (entry.stage, entry.due) = (Stage::Paused, due);
            self.note(due);
        }
    }

    /// Keeps the acknowledgment of a pipelined put until the pipeline ends.
    pub(super) fn withhold(&mut self, now: Instant, ticket: OperationTicket, reply: Reply) {
        self.leave_link(ticket);
        let Some(entry) = self.table.get_mut(ticket) else { return };
        self.queues.leave(entry, true);
        self.backlog.free_place(entry.kind);
        (entry.place, entry.stage) = (Place::Stored(Box::new(reply)), Stage::Waiting);
        (entry.due, entry.maybe_applied, entry.first_attempt) = (entry.submission.deadline, true, entry.attempt + 1);
        self.start_waiting(now);
    }

    /// Delivers the results of a pipeline in which no put is running, or writes its last put again.
    pub(super) fn finish_pipeline(&mut self, queue: &mut KeyQueue) {
        let last = queue.pipeline.iter().rposition(|ticket| self.stored(*ticket).is_some());
        if let Some(last) = last.filter(|last| !self.has_replaced(queue.pipeline[*last], &queue.pipeline[..*last])) {
            return self.write_again(queue, last);
        }
        let (mut value, mut unanswered, last_applied) = (None, Vec::new(), std::mem::take(&mut queue.last_applied));
        for (index, ticket) in queue.pipeline.drain(..).enumerate() {
            let Some(entry) = self.table.get(ticket) else { continue };
            let result = match (&entry.place, &value) {
                (Place::Stored(reply), _) => {
                    value = entry.read_back(reply).filter(|_| index < last_applied || is_sole(reply));
                    Ok(Reply::clone(reply))
                }
                (_, Some(value)) => Ok(entry.answer_with(value)),
                (_, None) if index < last_applied => Err(Error::unavailable(
                    "the put before this get failed, and a later put of this client may have replaced the value; \
                     get the key again",
                )),
                (_, None) => {
                    unanswered.push(ticket);
                    continue;
                }
            };
            self.deliver(ticket, result);
        }
        unanswered.into_iter().rev().for_each(|get| queue.waiting.push_front(get));
    }

    /// Whether the acknowledgments prove that a put came after the `earlier` ones.
    fn has_replaced(&self, put: OperationTicket, earlier: &[OperationTicket]) -> bool {
        let Some((entry, reply)) = self.table.get(put).zip(self.stored(put)) else { return true };
        // The bucket may have turned out to be strong. Its clocks are exact, and its contexts name only one version.
        let covered = |reply: &Reply| match &reply.outcome {
            Outcome::Stored { context: Some(context), .. } if entry.lane.is_none() => token::covered(context).ok(),
            _ => None,
        };
        let clock = |reply: &Reply| if let Outcome::Stored { clock, .. } = reply.outcome { clock } else { 0 };
        let own = covered(reply);
        let follows = |other: &Reply| match (&own, covered(other)) {
            (Some(own), Some(other)) => own.includes(&other),
            _ => clock(other) <= clock(reply),
        };
        entry.is_rewritten
            || earlier.iter().filter_map(|ticket| self.stored(*ticket)).all(|other| is_sole(reply) && follows(other))
    }

    /// The put gets a new ID, or nodes would mistake it for a retry of the overwritten one.
    fn write_again(&mut self, queue: &mut KeyQueue, index: usize) {
        let ticket = queue.pipeline[index];
        let Some(entry) = self.table.get_mut(ticket) else { return };
        let operation = &mut entry.submission.operation;
        operation.action.set_op_id(OpId { client: self.random.next(), sequence: 1 });
        (entry.attempts, entry.sent, entry.is_rewritten) = (Default::default(), 0, true);
        // A strong write needs a new stamp, which it gets only while it is not in doubt.
        entry.maybe_applied = entry.lane.is_none();
        self.counts.retries += 1;
        self.run(queue, ticket, Place::Pipelined(index));
    }

    fn stored(&self, ticket: OperationTicket) -> Option<&Reply> {
        if let Place::Stored(reply) = &self.table.get(ticket)?.place { Some(reply) } else { None }
    }
}

impl Entry {
    /// Whether it is a put after which the client knows what a get returns. Only nodes know whether an absolute expiry
    /// has passed, and how a counter, set or map is presented.
    fn is_readable(&self) -> bool {
        matches!(&self.submission.operation.action, Action::Put { value, ttl_ms: ..TTL_IS_CLOCK_FROM, .. }
            if !STATE_MAGICS.iter().any(|magic| value.starts_with(magic)))
    }

    /// The result of a get immediately after this put. If a retry found the put overwritten, the context is empty.
    fn read_back(&self, reply: &Reply) -> Option<Reply> {
        let (Action::Put { value, hash, ttl_ms, .. }, Outcome::Stored { context, clock, .. }, true) =
            (&self.submission.operation.action, &reply.outcome, self.is_readable())
        else {
            return None;
        };
        let expires = if *ttl_ms == 0 { 0 } else { hlc::clock_of(hlc::wall_ms_of(*clock) + ttl_ms) };
        let hash = hash.unwrap_or_else(|| value_hash(value));
        let sibling = Sibling { value: value.clone(), value_bytes: value.len() as u32, clock: *clock, hash, expires };
        let context = context.clone().filter(token::is_sealed).unwrap_or_default();
        let receipt = Receipt { durable: 0, ..reply.receipt.clone() };
        Some(Reply { outcome: Outcome::Found { siblings: vec![sibling], context }, receipt })
    }

    fn answer_with(&self, value: &Reply) -> Reply {
        let mut reply = value.clone();
        if let (Action::Get { without_values: true }, Outcome::Found { siblings, .. }) =
            (&self.submission.operation.action, &mut reply.outcome)
        {
            siblings.iter_mut().for_each(|sibling| sibling.value.clear());
        }
        reply
    }
}

/// Whether a put's version was the only one on its coordinator.
fn is_sole(reply: &Reply) -> bool {
    matches!(&reply.outcome, Outcome::Stored { context: Some(context), .. } if token::is_sealed(context))
}
