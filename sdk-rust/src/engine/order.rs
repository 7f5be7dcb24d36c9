//! Makes a client's operations on one key take effect in the order of their submission (`docs/design/clients.md`).
//!
//! Each key with pending operations has a queue. Consecutive operations that commute run concurrently, consecutive puts
//! are sent together as a [`super::pipeline`], and any other operation waits until its predecessors have completed.

use std::{
    collections::{HashMap, VecDeque, hash_map},
    time::Instant,
};

use dynamo::{
    bug::{self, Bug},
    ident::StoreKey,
    operation::{Action, Basis, Reply},
};
use quick_cache::DefaultHashBuilder;

use super::{
    Engine,
    table::{Entry, OperationTicket},
};
use crate::submission::{Hold, Order};

#[derive(Default)]
pub(super) struct KeyQueues {
    /// Boxed, so that the table of a large batch fits the CPU's cache.
    pub(super) by_key: HashMap<StoreKey, Box<KeyQueue>, DefaultHashBuilder>,
    /// The keys whose next operations may be able to start.
    ready: Vec<StoreKey>,
    /// The number of operations in [`Place::Queued`].
    pub(super) queued: usize,
}

#[derive(Default)]
pub(super) struct KeyQueue {
    /// The number of running operations, and what they have in common.
    pub(super) running: usize,
    class: Option<Class>,
    /// Multi-step calls that still block the key although their first operation has completed.
    holds: VecDeque<Hold>,
    /// The operations of the running pipeline, if any.
    pub(super) pipeline: Vec<OperationTicket>,
    /// The index of the pipeline's last put that has been applied, or may have been.
    pub(super) last_applied: usize,
    pub(super) waiting: VecDeque<OperationTicket>,
}

/// An operation's place in its key's queue.
#[derive(Debug, Default)]
pub(super) enum Place {
    /// The operation is not ordered.
    #[default]
    None,
    Queued,
    Running,
    /// A running put, with its index in the pipeline.
    Pipelined(usize),
    /// A put whose acknowledgment is withheld until its pipeline ends.
    Stored(Box<Reply>),
}

/// The class of an operation. Operations of the same class need not wait for each other in a key's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Get,
    Delete,
    Touch,
    /// A CRDT update. [`super::updates`] keeps these in order, and combines them.
    Update,
}

impl Engine {
    /// Adds an operation to its key's queue. Returns whether it may start at once.
    pub(super) fn enqueue(&mut self, ticket: OperationTicket) -> bool {
        let Some(entry) = self.table.get_mut(ticket) else { return false };
        if matches!(entry.order, Order::Unordered) || bug::is_on(Bug::CallsOvertake) {
            return true;
        }
        let (class, key) = (entry.class(), entry.submission.operation.address.store_key);
        let queue = self.queues.by_key.entry(key).or_default();
        let may_start = queue.is_unused() || queue.waiting.is_empty() && class.is_some() && class == queue.class;
        if may_start {
            (entry.place, queue.class) = (Place::Running, class);
            queue.running += 1;
        } else {
            (entry.place, entry.has_queued) = (Place::Queued, true);
            queue.waiting.push_back(ticket);
            self.queues.queued += 1;
        }
        may_start
    }

    /// Releases keys whose multi-step calls have completed.
    pub(crate) fn release_keys(&mut self, now: Instant, keys: &mut Vec<StoreKey>) {
        if !keys.is_empty() {
            self.queues.ready.append(keys);
            self.start_waiting(now);
        }
    }

    /// Moves the operations whose predecessors have completed to the backlog.
    pub(super) fn advance_queues(&mut self, now: Instant) {
        while let Some(key) = self.queues.ready.pop() {
            let Some(mut queue) = self.queues.by_key.remove(&key) else { continue };
            while queue.holds.front().is_some_and(Hold::has_ended) {
                queue.holds.pop_front();
            }
            if queue.running == 0 {
                self.finish_pipeline(&mut queue);
            }
            if queue.running == 0 && queue.holds.is_empty() {
                self.start_next(now, &mut queue);
            }
            if !queue.is_unused() {
                self.queues.by_key.insert(key, queue);
            }
        }
    }

    fn start_next(&mut self, now: Instant, queue: &mut KeyQueue) {
        let Some(first) = self.next_in(now, queue) else { return };
        queue.class = first.class();
        if self.start_pipeline(now, queue) {
            return;
        }
        while let Some(ticket) = queue.waiting.pop_front() {
            self.run(queue, ticket, Place::Running);
            if queue.class.is_none() || self.next_in(now, queue).and_then(Entry::class) != queue.class {
                return;
            }
        }
    }

    /// The first waiting operation that is worth sending. The sweep fails those before it at their deadlines.
    pub(super) fn next_in(&self, now: Instant, queue: &mut KeyQueue) -> Option<&Entry> {
        let sheds = self.is_overloaded(now) && self.is_fresh(now, queue.waiting.back());
        loop {
            let entry = self.table.get(*queue.waiting.front()?).filter(|entry| now < entry.submission.deadline);
            if entry.is_some() && (!sheds || self.is_fresh(now, queue.waiting.front())) {
                return entry;
            }
            queue.waiting.pop_front();
        }
    }

    /// Lets an operation that has waited proceed to the backlog.
    pub(super) fn run(&mut self, queue: &mut KeyQueue, ticket: OperationTicket, place: Place) {
        let Some(entry) = self.table.get_mut(ticket) else { return };
        self.queues.queued -= usize::from(matches!(entry.place, Place::Queued));
        entry.place = place;
        self.seen_clocks.apply_to(&mut entry.submission.operation, &self.layout);
        queue.running += 1;
        let kind = entry.kind;
        if self.take_turn(ticket) {
            self.backlog.push(kind, ticket);
        }
    }
}

impl KeyQueues {
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Removes an operation from its key's queue, because it has completed or has been stored.
    pub(super) fn leave(&mut self, entry: &Entry, maybe_applied: bool) {
        match entry.place {
            Place::None | Place::Stored(_) => {}
            Place::Queued => self.queued -= 1,
            Place::Running | Place::Pipelined(_) => {
                let key = entry.submission.operation.address.store_key;
                let hash_map::Entry::Occupied(mut slot) = self.by_key.entry(key) else { return };
                let queue = slot.get_mut();
                queue.running -= 1;
                if let (Place::Pipelined(index), true) = (&entry.place, maybe_applied) {
                    queue.last_applied = queue.last_applied.max(*index);
                }
                if let Order::Holding(hold) = &entry.order
                    && !hold.has_ended()
                {
                    queue.holds.push_back(hold.clone());
                }
                if queue.is_unused() {
                    slot.remove();
                } else if queue.running == 0 {
                    self.ready.push(key);
                }
            }
        }
    }
}

impl KeyQueue {
    fn is_unused(&self) -> bool {
        self.running == 0 && self.holds.is_empty() && self.pipeline.is_empty() && self.waiting.is_empty()
    }
}

impl Entry {
    fn class(&self) -> Option<Class> {
        if matches!(&self.order, Order::Holding(hold) if hold.is_exclusive) {
            return None;
        }
        match self.submission.operation.action {
            Action::Get { .. } => Some(Class::Get),
            Action::Delete { basis: Basis::Local, .. } => Some(Class::Delete),
            Action::Touch { .. } => Some(Class::Touch),
            Action::Update { .. } | Action::Increment { .. } => Some(Class::Update),
            Action::Put { .. } | Action::PutIfAbsent { .. } | Action::Delete { .. } => None,
            Action::Commit { .. } | Action::Step { .. } => None,
        }
    }
}
