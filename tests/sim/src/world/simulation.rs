//! Runs a [`World`] together with the tasks of its nodes' control planes.

use std::ops::{Deref, DerefMut};

use super::{World, executor::Promise, queue::Event};
use crate::{exemption::Exemption, plan::Plan};

/// Owns the simulated cluster, and lends it to the tasks while they are polled.
#[derive(Debug)]
pub struct Simulation(Option<Box<World>>);

impl Simulation {
    /// The cluster of a plan, before its first event.
    pub fn new(plan: Plan, is_shown: bool) -> Self {
        Self(Some(Box::new(World::new(plan, is_shown))))
    }

    /// Runs the fault phase and the convergence phase, stopping at the first violated invariant.
    pub fn run(&mut self) {
        Exemption::UnstampedStrongWrite.excuses(self.plan.strong.has_numbers && self.plan.strong.old_clients > 0);
        while self.violation().is_none() && !self.is_safety_over() {
            self.step();
        }
        if self.violation().is_none() {
            self.converge();
        }
        self.converge_again();
        self.judge_indexes();
        let error = self.clock_error();
        self.judge_transactions(error);
        if self.violation().is_none() {
            self.judge_watches();
        }
        if self.violation().is_none() {
            self.reap_at_last();
        }
        if !self.has_converged() {
            self.converge_again();
        }
        while self.violation().is_none() && !self.judge_feeds() {
            self.run_for(200);
        }
        self.finish();
    }

    /// Handles the events of the next `duration_ms`, stopping at the first violated invariant.
    pub fn run_for(&mut self, duration_ms: u64) {
        let until_us = self.now_us + duration_ms * 1_000;
        self.queue.push(until_us, Event::Rest);
        while self.now_us < until_us && self.violation().is_none() {
            self.step();
        }
    }

    /// Runs until a task has ended. Returns `None` if its process ends or an invariant breaks first.
    pub(super) fn wait_for<T>(&mut self, task: Promise<Option<T>>) -> Option<T> {
        while !task.is_set() && self.violation().is_none() {
            self.step();
        }
        task.take().flatten()
    }

    pub(super) fn step(&mut self) {
        if !self.run_tasks() {
            self.handle_next_event();
        }
    }

    /// Polls tasks until none is ready. Returns whether any was.
    pub(super) fn run_tasks(&mut self) -> bool {
        if !self.tasks.has_woken() {
            return false;
        }
        let (tasks, lent) = (self.tasks.clone(), self.lent.clone());
        lent.replace(self.0.take());
        // A paused process gets no events, so nothing wakes its tasks.
        while tasks.poll_next(|_| 0).is_some() {}
        self.0 = lent.take();
        true
    }
}

impl Deref for Simulation {
    type Target = World;

    fn deref(&self) -> &World {
        self.0.as_ref().expect("no task is being polled")
    }
}

impl DerefMut for Simulation {
    fn deref_mut(&mut self) -> &mut World {
        self.0.as_mut().expect("no task is being polled")
    }
}
