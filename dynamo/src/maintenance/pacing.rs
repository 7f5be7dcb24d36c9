//! Throttles maintenance tasks. After each round of requests, a task pauses for as long as the rate limit of this node
//! or a peer requires, and its next round shrinks or grows accordingly. Pauses fall between rounds, so they cause no
//! timeouts.

use alloc::{sync::Arc, vec::Vec};
use core::mem;

use super::RateLimiter;
use crate::{
    round::{Cost, RoundAnswer, RoundRequest, RoundSize},
    tick::Tick,
};

/// Limits a peer's pause, which could otherwise stop a task for weeks.
const PAUSE_MAX_MS: u64 = 60_000;

/// Urgent tasks skip three quarters of each pause, up to this much, and so get up to four turns for each turn of a
/// sync. Their work is charged in full, so the total rate stays the same.
const URGENT_LEAD_MAX_MS: u64 = 250;

/// How long a round counts toward the estimate of the current load.
const RECENT_MS: u64 = 1_000;

/// How many milliseconds a peer's reply asks a task to pause; may be 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backpressure(pub u64);

#[derive(Debug)]
pub(super) struct Pacer {
    limiter: Arc<RateLimiter>,
    /// The round size with which new tasks start, and when that value expires.
    initial_size: (RoundSize, Tick),
    throttled_until: Tick,
}

#[derive(Debug)]
pub(super) struct TaskPace {
    pub(super) size: RoundSize,
    is_urgent: bool,
    round: Round,
}

#[derive(Debug, Default)]
struct Round {
    cost: Cost,
    is_answer_charged: Vec<bool>,
    resume_at: Tick,
    /// It only queries the local tree, and is paid for with the next round, which asks the peer the same. Writes
    /// during a pause between the two would look like differences.
    is_paid_later: bool,
}

impl Backpressure {
    /// As `pacedMs` in a reply's header, where 0 means that the field is unset.
    pub fn encode(self) -> u32 {
        self.0.min(PAUSE_MAX_MS) as u32 + 1
    }

    pub fn decode(paced_ms: u32) -> Self {
        Self(u64::from(paced_ms.saturating_sub(1)).min(PAUSE_MAX_MS))
    }
}

impl Pacer {
    pub(super) fn new(limiter: Arc<RateLimiter>) -> Self {
        Self { limiter, initial_size: (RoundSize::MIN, Tick(0)), throttled_until: Tick(0) }
    }

    pub(super) fn start_task(&self, now: Tick, is_urgent: bool) -> TaskPace {
        let (size, expires_at) = self.initial_size;
        TaskPace { size: if now < expires_at { size } else { RoundSize::MIN }, is_urgent, round: Round::default() }
    }

    /// Charges a task's round. Returns its cost, and when the task may continue.
    pub(super) fn end_round(&mut self, now: Tick, task: &mut TaskPace, answers: &[RoundAnswer]) -> (Cost, Tick) {
        let round = mem::take(&mut task.round);
        let charged = answers.iter().zip(round.is_answer_charged).filter(|(_, is_charged)| *is_charged);
        let cost = round.cost + charged.map(|(answer, _)| answer.cost()).sum();
        if round.is_paid_later {
            task.round = Round { cost, resume_at: round.resume_at, ..Round::default() };
            return (Cost::default(), now);
        }
        if cost == Cost::default() {
            return (cost, now);
        }
        let pause_ms = self.limiter.charge_own(now, cost).max(round.resume_at.0.saturating_sub(now.0));
        let lead_ms = if task.is_urgent { (pause_ms * 3 / 4).min(URGENT_LEAD_MAX_MS) } else { 0 };
        let resume_at = now.after(pause_ms - lead_ms);
        if resume_at > now {
            self.throttled_until = self.throttled_until.max(resume_at.after(RECENT_MS));
        }
        task.size = task.size.adjusted(resume_at > now);
        self.initial_size = (task.size, now.after(RECENT_MS));
        (cost, resume_at)
    }

    pub(super) fn is_throttled(&self, now: Tick) -> bool {
        now < self.throttled_until
    }
}

impl TaskPace {
    pub(super) fn start_round(&mut self, requests: &[RoundRequest]) {
        self.round = Round {
            cost: self.round.cost + requests.iter().map(RoundRequest::cost).sum(),
            is_answer_charged: requests.iter().map(RoundRequest::is_answer_charged).collect(),
            resume_at: self.round.resume_at,
            is_paid_later: requests.iter().all(|request| matches!(request, RoundRequest::LocalTree { .. })),
        };
    }

    pub(super) fn apply(&mut self, now: Tick, backpressure: Backpressure) {
        self.round.resume_at = self.round.resume_at.max(now.after(backpressure.0));
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, vec};

    use bytes::Bytes;

    use super::{Backpressure, Cost, PAUSE_MAX_MS, Pacer, RoundAnswer, RoundRequest, RoundSize, Tick};
    use crate::{
        ident::StoreKey,
        layout::{NodeIndex, View},
        merkle::Sketch,
        peer::{MoveAnswer, MoveQuery, MoveRequest, TreeAnswer, TreePath, TreeQuery, TreeRequest, TreeSum},
    };

    /// The records that an idle node fetches in a second with 1 ms round trips, and the size of its last round.
    fn fetch(paced_ms: u32) -> (usize, RoundSize) {
        let (mut pacer, mut now, mut fetched) = (Pacer::new(Arc::default()), Tick(0), 0);
        let mut task = pacer.start_task(now, false);
        let view = View { prefix: 0, bits: 0, lo: 1, hi: 1 };
        while now < Tick(1_000) {
            let question = MoveRequest { view, ask: MoveQuery::Range { after: None, bytes_max: 1 << 20 } };
            task.start_round(&[RoundRequest::Move { to: NodeIndex(1), question }]);
            let records = vec![(StoreKey([0; 32]), Bytes::from_static(&[0; 150])); task.size.records()];
            fetched += records.len();
            task.apply(now.after(1), Backpressure::decode(paced_ms));
            let page = RoundAnswer::Move(MoveAnswer::Range { records, more: true });
            (_, now) = pacer.end_round(now.after(1), &mut task, &[page]);
        }
        (fetched, task.size)
    }

    #[test]
    fn an_idle_receiver_yields_to_a_busy_source() {
        assert_eq!(fetch(Backpressure(0).encode()).1, RoundSize::MAX);
        assert_eq!(fetch(Backpressure(9).encode()), (6_400, RoundSize::MIN));
        assert_eq!(Backpressure::decode(u32::MAX), Backpressure(PAUSE_MAX_MS));
    }

    #[test]
    fn a_local_query_is_paid_for_after_the_same_query_to_the_peer() {
        let mut pacer = Pacer::new(Arc::default());
        let mut task = pacer.start_task(Tick(0), false);
        let (view, path) = (View { prefix: 0, bits: 0, lo: 1, hi: 1 }, TreePath { prefix: 0, bits: 0 });
        let question = TreeRequest { view, path, ask: TreeQuery::Children };
        let answers = [RoundAnswer::Tree(TreeAnswer::Children(vec![TreeSum::default(); 256]))];
        task.start_round(&[RoundRequest::LocalTree { question }]);
        task.apply(Tick(0), Backpressure(70));
        assert_eq!(pacer.end_round(Tick(0), &mut task, &answers), (Cost::default(), Tick(0)));
        task.start_round(&[RoundRequest::Tree { to: NodeIndex(1), question, sketch: Sketch::default() }]);
        assert_eq!(pacer.end_round(Tick(1), &mut task, &answers), (answers[0].cost() + answers[0].cost(), Tick(70)));
    }

    #[test]
    fn urgent_tasks_get_most_of_an_unchanged_limit() {
        let mut pacer = Pacer::new(Arc::default());
        pacer.limiter.set_work_limit(Some(100_000));
        let mut tasks = [false, true].map(|is_urgent| (pacer.start_task(Tick(0), is_urgent), Tick(0), 0_u32));
        for now in (0..10_000).map(Tick) {
            for (task, resume_at, rounds) in tasks.iter_mut().filter(|(_, resume_at, _)| *resume_at <= now) {
                task.round.cost = Cost { work: 1_000, bytes: 0 };
                *resume_at = pacer.end_round(now, task, &[]).1;
                *rounds += 1;
            }
        }
        let [sync, urgent] = tasks.map(|(_, _, rounds)| rounds);
        assert!(urgent > 2 * sync && (990..1_020).contains(&(sync + urgent)), "{sync} and {urgent}");
    }
}
