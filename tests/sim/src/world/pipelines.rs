//! A simulated application that pipelines many calls on one key, without waiting for replies, and checks that they take
//! effect in order.

use std::rc::Rc;

use dynamo::{
    layout::Level,
    operation::{Action, Basis, Consistency, Operation, Outcome, Reply},
};
use futures_util::future::join_all;
use quorate::Error;

use super::{Lent, World, executor::Promise, queue::Event};
use crate::{
    invariant::Invariant,
    oracle::{KeyNumber, Oracle},
};

const CALLS_MAX: u64 = 8;

impl World {
    pub(super) fn start_pipelines(&mut self) {
        if self.plan.has_pipelines {
            self.tasks.spawn(None, Box::pin(run(Rc::clone(&self.lent))));
        }
    }

    /// Generates a sequence of puts and gets. The last get is `atomic`, so that it must be served by the nodes.
    fn draw_pipeline(&mut self, key: KeyNumber) -> Vec<Operation> {
        let (address, get) = (self.oracle.address(key).clone(), Action::Get { without_values: false });
        let consistency = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
        let mut calls = Vec::new();
        for _ in 0..self.random.between(2, CALLS_MAX) {
            let action = if self.random.chance(250) { get.clone() } else { self.put(0, Basis::Local) };
            calls.push(Operation { address: address.clone(), consistency, action });
        }
        calls.push(Operation { address, consistency: Consistency::ATOMIC, action: get });
        calls
    }

    /// A get must return neither a later put, nor one that an earlier acknowledged put has replaced.
    fn judge_pipeline(&mut self, key: KeyNumber, calls: &[Operation], results: &[Result<Reply, Error>]) {
        let is_stored = |at: usize| calls[at].action.is_write() && results[at].is_ok();
        for (get, result) in results.iter().enumerate() {
            let Ok(Reply { outcome: Outcome::Found { siblings, .. }, .. }) = result else { continue };
            for put in (0..calls.len()).filter(|at| siblings.iter().any(|it| it.value == calls[*at].action.payload())) {
                let is_replaced = is_stored(put) && (put + 1..get).any(is_stored);
                let is_excused = |oracle: &mut Oracle| {
                    oracle.excuses_loss(key) || siblings.len() > 1 && oracle.excuses_duplicate(key)
                };
                if put > get || is_replaced && !is_excused(&mut self.oracle) {
                    self.oracle.broken(Invariant::I37, || format!("key {key}: call {get} has read call {put}"));
                }
            }
        }
    }
}

async fn run(lent: Lent) {
    loop {
        with_world(&lent, |world| {
            let (at_us, expired) = (world.now_us + world.random.around(4_000 * world.plan.think_ms), Promise::new());
            world.queue.push(at_us, Event::Timer { node: world.plan.nodes, expired: expired.clone() });
            expired
        })
        .await;
        if with_world(&lent, |world| !world.has_active_faults || world.begun >= world.plan.operations) {
            return;
        }
        let (key, calls, results) = with_world(&lent, |world| {
            let key = world.plan.keys - 1;
            let calls = world.draw_pipeline(key);
            let results: Vec<_> = calls.iter().map(|call| world.submit_ordered(0, call.clone())).collect();
            world.advance_client(0);
            (key, calls, results)
        });
        let results = join_all(results).await;
        with_world(&lent, |world| world.judge_pipeline(key, &calls, &results));
    }
}

fn with_world<T>(lent: &Lent, work: impl FnOnce(&mut World) -> T) -> T {
    work(lent.borrow_mut().as_deref_mut().expect("a task is being polled"))
}
