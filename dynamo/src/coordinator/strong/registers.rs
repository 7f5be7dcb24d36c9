//! Per-key state that a coordinator's operations on the same strong key (*register*) share: a queue, and a cached Paxos
//! promise.
//!
//! One queued operation at a time has the *turn*, and runs a round for all of them, because concurrent proposals from
//! one proposer would only preempt each other. Once a majority has accepted a round, the proposer has the *lead*: that
//! majority has also promised its next ballot, so the next round can skip the prepare phase. A lead is only an
//! optimization, since another proposer may have obtained a higher promise in the meantime.
//!
//! If all operations wait for the intents of transactions, the queue is *parked*, and runs no rounds until another joins.

use alloc::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    vec::Vec,
};
use core::mem;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    increment_pauses::IncrementPauses,
    lock_queue::LockQueue,
    proposal::{Change, Decision, Mutation, Round},
};
use crate::{
    hlc,
    ident::StoreKey,
    layout::View,
    operation::{Receipt, Step},
    tick::Tick,
    transaction::{AttemptId, PATIENCE_MS},
    version::{Object, register::Ballot},
};

/// The maximum total size of the records that one worker caches for its leads.
const LEAD_BYTES_MAX: usize = 16 << 20;

/// The memory overhead of a lead, in addition to its record.
const LEAD_BYTES: usize = 160;

/// A round stops scanning the queue once it has deferred this many writes to later rounds.
const DEFERRED_MAX: usize = 64;

/// How many operations at the tail of a queue are candidates to run the next round.
const CANDIDATES_MAX: usize = 256;

/// A parked queue runs a round after this long, because another proposer may have resolved the intents.
const RECHECK_MS: u64 = 100;

/// A cached Paxos promise: a value that a majority has accepted, and the next ballot, which that majority has promised.
#[derive(Clone, Debug)]
pub(in crate::coordinator) struct Lead {
    pub(in crate::coordinator) view: View,
    pub(in crate::coordinator) next: Ballot,
    /// The register as a record.
    pub(in crate::coordinator) record: Bytes,
    /// Whether the round had only reads.
    pub(in crate::coordinator) is_repair: bool,
}

/// Identifies an operation in its queue, and orders it: those that never wait first, then the others by their stamps
/// (client timestamps), priorities or arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::coordinator) struct Place {
    order: u64,
    serial: u64,
    /// The operation's slot in the coordinator.
    pub(in crate::coordinator) slot: usize,
}

/// A notification from a queue to one of its operations.
#[derive(Debug)]
pub(in crate::coordinator) enum QueueEvent {
    Turn,
    Decided { decision: Decision, is_in_doubt: bool, accepted: Arc<Accepted> },
}

/// The value that a majority has accepted, and a receipt that lists those owners.
#[derive(Debug)]
pub(in crate::coordinator) struct Accepted {
    pub(in crate::coordinator) value: Object,
    pub(in crate::coordinator) receipt: Receipt,
}

#[derive(Debug, Default)]
pub(in crate::coordinator) struct Registers {
    queues: BTreeMap<StoreKey, Queue>,
    notices: VecDeque<(Place, QueueEvent)>,
    pub(in crate::coordinator) locks: LockQueue,
    pub(in crate::coordinator) pauses: IncrementPauses,
    leads: BTreeMap<StoreKey, Lead>,
    lead_bytes: usize,
    /// A counter that numbers operations without an ID, queue positions, and prepare requests.
    serial: u64,
}

#[derive(Debug)]
struct Queue {
    waiting: BTreeMap<Place, Queued>,
    turn: Place,
    is_parked: bool,
    /// When it must run a round even if that decides nothing; `None` unless it has been parked since its last one.
    recheck_at: Option<Tick>,
    /// The attempts that it has reported as obstacles, and when.
    reported: Vec<(AttemptId, Tick)>,
}

#[derive(Debug)]
struct Queued {
    /// `None` for a read.
    change: Option<Change>,
    deadline: Tick,
    /// Whether a proposal has included the write, so that an owner may have it.
    is_in_doubt: bool,
}

impl Registers {
    pub(in crate::coordinator) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Whether this node's last round of a key was a read's, so that another would hardly help an owner that still lags.
    pub(in crate::coordinator) fn has_tried_repair(&self, store_key: &StoreKey, view: &View) -> bool {
        self.leads.get(store_key).is_some_and(|lead| lead.is_repair && lead.view == *view)
    }

    /// The proposer ID for a new prepare request. Each request gets a fresh one: this coordinator may not know the
    /// highest ballot that its earlier proposers reached, and a ballot must identify a single value.
    pub(in crate::coordinator) fn next_proposer(&mut self, coordinator: u64) -> u64 {
        let mut seed = [0; 16];
        seed[..8].copy_from_slice(&coordinator.to_le_bytes());
        seed[8..].copy_from_slice(&self.next_serial().to_le_bytes());
        xxh3_64(&seed)
    }

    /// Queues an operation that arrived at `wall_ms`; it gets the turn if no round runs. The lowest stamp goes first, before the
    /// watermark reaches it. A stamp counts only within half a second of the arrival, so a wrong clock starves no client.
    pub(in crate::coordinator) fn join(
        &mut self,
        store_key: StoreKey,
        slot: usize,
        change: Option<Change>,
        wall_ms: u64,
        deadline: Tick,
    ) -> Place {
        let (now, margin) = (hlc::clock_of(wall_ms), hlc::clock_of(hlc::AHEAD_MS_MAX));
        let near = |stamp: u64| stamp.clamp(now.saturating_sub(margin), now.saturating_add(margin));
        let order = change.as_ref().map_or(0, |change| match &change.mutation {
            Mutation::Prepare(preparation) => preparation.priority.min(now.saturating_add(margin)).max(1),
            // Behind every transaction that may already have an intent.
            Mutation::Step(step) if matches!(**step, Step::Read { .. }) => hlc::clock_of(wall_ms + 1),
            Mutation::Step(_) => 0,
            _ if change.op_id.is_stamped() => near(change.op_id.sequence),
            _ => now,
        });
        let place = Place { order, serial: self.next_serial(), slot };
        let queue = self.queues.entry(store_key).or_insert_with(|| Queue {
            waiting: BTreeMap::new(),
            turn: place,
            is_parked: true,
            recheck_at: None,
            reported: Vec::new(),
        });
        if mem::take(&mut queue.is_parked) {
            queue.turn = place;
            self.notices.push_back((place, QueueEvent::Turn));
        }
        queue.waiting.insert(place, Queued { change, deadline, is_in_doubt: false });
        place
    }

    /// Takes an undecided operation out of its queue. Returns whether an owner may have its write.
    pub(in crate::coordinator) fn leave(&mut self, store_key: StoreKey, place: Place) -> bool {
        let Some(queue) = self.queues.get_mut(&store_key) else { return false };
        let Some(left) = queue.waiting.remove(&place) else { return false };
        if queue.turn == place {
            self.pass_turn(store_key);
        }
        left.is_in_doubt
    }

    pub(in crate::coordinator) fn is_alone(&self, store_key: &StoreKey) -> bool {
        self.queues.get(store_key).is_none_or(|queue| queue.waiting.len() == 1)
    }

    /// Has a round decide as many of the queued operations as it can.
    pub(in crate::coordinator) fn fill(
        &mut self,
        store_key: StoreKey,
        round: &mut Round,
        now: Tick,
    ) -> Vec<(Place, Decision)> {
        let (mut decisions, mut deferred) = (Vec::new(), 0);
        for (place, queued) in self.queues.get_mut(&store_key).into_iter().flat_map(|queue| &mut queue.waiting) {
            let must_yield = |waiter| self.locks.must_yield(store_key, waiter, now);
            let decision = match &queued.change {
                Some(change) => round.decide(change, change.waiter().is_some_and(must_yield)),
                None => Some(round.read()),
            };
            match decision {
                Some(decision) => {
                    // A touch is answered like a read, but it has changed the proposal.
                    let is_touch =
                        queued.change.as_ref().is_some_and(|change| matches!(change.mutation, Mutation::Touch));
                    queued.is_in_doubt |=
                        matches!(decision, Decision::Applied { .. } | Decision::Answered(_)) || is_touch;
                    decisions.push((*place, decision));
                }
                None if deferred == DEFERRED_MAX => break,
                None => deferred += 1,
            }
        }
        decisions
    }

    /// The [obstacles](Round::obstacles) of a round that have not been reported lately.
    pub(in crate::coordinator) fn new_obstacles(
        &mut self,
        store_key: StoreKey,
        round: &Round,
        now: Tick,
    ) -> Vec<AttemptId> {
        let mut obstacles: Vec<_> = round.obstacles().map(|intent| intent.attempt).collect();
        if let Some(queue) = self.queues.get_mut(&store_key).filter(|_| !obstacles.is_empty()) {
            queue.reported.retain(|(_, at)| now.since(*at) < PATIENCE_MS);
            obstacles.retain(|new| queue.reported.iter().all(|(attempt, _)| attempt != new));
            queue.reported.extend(obstacles.iter().map(|attempt| (*attempt, now)));
        }
        obstacles
    }

    /// Parks a queue in which nothing can be decided, and returns until when. `None` if it is time for a round anyway.
    pub(in crate::coordinator) fn park(&mut self, store_key: StoreKey, now: Tick) -> Option<Tick> {
        let queue = self.queues.get_mut(&store_key)?;
        let until = queue.recheck_at.take().unwrap_or(now.after(RECHECK_MS));
        queue.is_parked = now < until;
        queue.recheck_at = queue.is_parked.then_some(until);
        queue.recheck_at
    }

    /// Resumes a parked queue. Returns whether it was parked, and the operation at `place` still has the turn.
    pub(in crate::coordinator) fn unpark(&mut self, store_key: StoreKey, place: Place) -> bool {
        self.queues.get_mut(&store_key).is_some_and(|queue| queue.turn == place && mem::take(&mut queue.is_parked))
    }

    /// A majority has accepted a round: notifies the operations that it decided, and passes the turn on.
    pub(in crate::coordinator) fn resolve(
        &mut self,
        store_key: StoreKey,
        decisions: Vec<(Place, Decision)>,
        accepted: Accepted,
    ) {
        let (Some(queue), accepted) = (self.queues.get_mut(&store_key), Arc::new(accepted)) else { return };
        queue.recheck_at = None;
        for (place, decision) in decisions {
            let Some(Queued { change, is_in_doubt, .. }) = queue.waiting.remove(&place) else { continue };
            if let (Some(waiter), Decision::Applied { .. }) = (change.and_then(|change| change.waiter()), &decision) {
                self.locks.leave(store_key, waiter);
            }
            self.notices
                .push_back((place, QueueEvent::Decided { decision, is_in_doubt, accepted: Arc::clone(&accepted) }));
        }
        self.pass_turn(store_key);
    }

    /// The turn goes to the latest deadline, because a round is abandoned at the deadline of the operation that runs it.
    fn pass_turn(&mut self, store_key: StoreKey) {
        let Some(queue) = self.queues.get_mut(&store_key) else { return };
        match queue.waiting.iter().rev().take(CANDIDATES_MAX).max_by_key(|(_, queued)| queued.deadline) {
            Some((place, _)) => {
                (queue.turn, queue.is_parked) = (*place, false);
                self.notices.push_back((*place, QueueEvent::Turn));
            }
            None => drop(self.queues.remove(&store_key)),
        }
    }

    pub(in crate::coordinator) fn next_notice(&mut self) -> Option<(Place, QueueEvent)> {
        self.notices.pop_front()
    }

    pub(in crate::coordinator) fn lead(&mut self, store_key: StoreKey, lead: Lead) {
        drop(self.remove(&store_key));
        if self.lead_bytes > LEAD_BYTES_MAX {
            self.forget_leads();
        }
        self.lead_bytes += LEAD_BYTES + lead.record.len();
        self.leads.insert(store_key, lead);
    }

    pub(in crate::coordinator) fn forget_leads(&mut self) {
        self.leads.clear();
        self.lead_bytes = 0;
    }

    /// Removes and returns the lead on a register, if there is one under this view; the acceptors of another view have
    /// promised nothing. If the caller's round succeeds, it obtains the next lead.
    pub(in crate::coordinator) fn take_lead(&mut self, store_key: &StoreKey, view: &View) -> Option<Lead> {
        self.remove(store_key).filter(|lead| lead.view == *view)
    }

    fn remove(&mut self, store_key: &StoreKey) -> Option<Lead> {
        let lead = self.leads.remove(store_key)?;
        self.lead_bytes -= LEAD_BYTES + lead.record.len();
        Some(lead)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{Change, LEAD_BYTES_MAX, Lead, Mutation, Registers, Round};
    use crate::{
        coordinator::strong::proposal::Rules,
        ident::{OpId, StoreKey},
        layout::View,
        tick::Tick,
        version::{Object, register::Ballot},
    };

    const KEY: StoreKey = StoreKey([1; 32]);
    const VIEW: View = View { prefix: 0, bits: 0, lo: 1, hi: 1 };

    fn lead(bytes: usize) -> Lead {
        Lead { view: VIEW, next: Ballot::default().next(1), record: Bytes::from(std::vec![0; bytes]), is_repair: false }
    }

    #[test]
    fn a_proposed_touch_is_in_doubt_and_a_read_is_not() {
        let mut registers = Registers::default();
        let touch = Change { mutation: Mutation::Touch, op_id: OpId::NONE, seen_clock: 0, expires: 1 };
        let places = [Some(touch), None].map(|change| registers.join(KEY, 0, change, 0, Tick(10)));
        let rules = Rules { wall_ms: 0, lanes_max: 1, patience_ms: 0, is_chosen: true };
        registers.fill(KEY, &mut Round::new(&Object::new(), Ballot::default().next(1), rules), Tick(0));
        assert_eq!(places.map(|place| registers.leave(KEY, place)), [true, false]);
    }

    #[test]
    fn one_operation_has_the_turn_and_the_latest_deadline_gets_it_next() {
        let mut registers = Registers::default();
        let [first, second, third] = [10, 2_000, 15].map(|deadline| registers.join(KEY, 0, None, 0, Tick(deadline)));
        let turns = |registers: &mut Registers| {
            core::iter::from_fn(|| registers.next_notice()).map(|(place, _)| place).collect::<std::vec::Vec<_>>()
        };
        assert_eq!(turns(&mut registers), [first]);
        registers.leave(KEY, first);
        assert_eq!(turns(&mut registers), [second]);
        registers.leave(KEY, third);
        registers.leave(KEY, second);
        assert!(turns(&mut registers).is_empty() && registers.queues.is_empty());
    }

    #[test]
    fn a_lead_holds_under_its_view_alone() {
        let mut registers = Registers::default();
        registers.lead(KEY, lead(9));
        assert!(registers.take_lead(&KEY, &View { hi: 2, ..VIEW }).is_none());
        registers.lead(KEY, lead(9));
        assert!(registers.take_lead(&KEY, &VIEW).is_some() && registers.take_lead(&KEY, &VIEW).is_none());
    }

    #[test]
    fn leads_take_a_bounded_amount_of_memory() {
        let mut registers = Registers::default();
        for at in 0..100 {
            registers.lead(StoreKey([at; 32]), lead(1 << 20));
            assert!(registers.lead_bytes <= LEAD_BYTES_MAX + (2 << 20));
        }
    }
}
