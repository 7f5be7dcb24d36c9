//! Tests for the rate controller, on a modeled node whose latency is random and rises with the rate of repair.

use std::vec::Vec;

use super::{Latencies, RateController, WORK_PER_SECOND_MIN as MIN};
use crate::random::Random;

const TARGET_US: u64 = 50_000;

/// Its latency doubles at ten times the lowest limit.
struct Node {
    controller: RateController,
    random: Random,
    typical_us: u64,
    calls_per_interval: usize,
}

/// What a number of intervals achieved.
#[derive(Debug)]
struct Outcome {
    mean_work: u64,
    p99_us: u64,
}

impl Node {
    fn new(seed: u64, typical_us: u64, calls_per_interval: usize) -> Self {
        Self { controller: RateController::new(TARGET_US), random: Random::new(seed), typical_us, calls_per_interval }
    }

    /// Runs intervals with as much work as the limit allows, up to `work_max`.
    fn run(&mut self, intervals: u64, work_max: u64) -> Outcome {
        let (mut all, mut total) = (Vec::new(), 0);
        for _ in 0..intervals {
            let work = self.controller.limit.min(work_max);
            let mut calls = Latencies([0; Latencies::BUCKETS]);
            for _ in 0..self.calls_per_interval {
                // A heavy tail: one call in 100 takes over 3 times the typical time, and one in 1,600 over 6 times.
                let tail = (u64::MAX / (1 + self.random.below(1 << 32))).isqrt().isqrt();
                let micros = self.typical_us * tail / 256 * (10 * MIN + work) / (10 * MIN);
                calls.0[Latencies::bucket(micros)] += 1;
                all.push(micros);
            }
            self.controller.adjust(Some(&calls), work);
            total += work;
        }
        all.sort_unstable();
        Outcome { mean_work: total / intervals, p99_us: all[all.len() * 99 / 100] }
    }

    fn rest(&mut self) -> u64 {
        self.run(200, 0).p99_us
    }

    fn repair(&mut self, intervals: u64) -> Outcome {
        self.run(intervals, 40 * MIN)
    }
}

#[test]
fn repair_uses_spare_capacity_and_keeps_the_p99_within_twice_its_usual_value() {
    for (seed, calls_per_interval) in (0..).zip([25, 60, 200, 200, 1_000]) {
        let mut node = Node::new(seed, 1_000, calls_per_interval);
        let usual_us = node.rest();
        assert_eq!(node.controller.limit, MIN);
        let (start, later) = (node.repair(20), node.repair(200));
        assert!(start.mean_work > 3 * MIN && later.mean_work > 3 * MIN, "{seed}: {start:?}, then {later:?}");
        assert!(later.p99_us < 2 * usual_us, "{seed}: {later:?} instead of {usual_us}");
    }
}

#[test]
fn a_new_node_with_few_calls_soon_leaves_the_lowest_limit() {
    for seed in 0..10 {
        let mut node = Node::new(seed, 1_000, 40);
        assert_eq!(node.controller.adjust(None, 40 * MIN), None);
        node.repair(1);
        assert_eq!(node.controller.limit, MIN);
        let start = node.repair(20);
        assert!(start.mean_work > 2 * MIN, "{seed}: {start:?}");
    }
}

#[test]
fn a_short_wait_keeps_the_limit_and_a_long_one_resets_it() {
    let mut node = Node::new(1, 1_000, 200);
    node.rest();
    node.run(20, 4 * MIN);
    node.run(2, 0);
    assert!(node.controller.limit > 4 * MIN);
    node.run(10, 0);
    assert_eq!(node.controller.limit, MIN);
}

#[test]
fn one_stall_does_not_raise_the_usual_latency() {
    let mut node = Node::new(1, 1_000, 200);
    let usual_us = node.rest();
    node.typical_us = 8_000;
    node.run(1, 0);
    assert!(node.controller.usual_us().unwrap() < usual_us * 3 / 2);
}

#[test]
fn the_usual_latency_follows_the_workload_during_a_repair() {
    let mut node = Node::new(1, 1_000, 200);
    let usual_us = node.rest();
    node.typical_us = 5_000;
    node.repair(100);
    assert!(node.repair(100).mean_work > 3 * MIN);
    node.typical_us = 250;
    node.run(30, MIN);
    assert!(node.controller.usual_us().unwrap() < usual_us);
}

#[test]
fn above_the_target_the_limit_stays_lowest_until_the_clients_leave() {
    let mut node = Node::new(1, 1_000, 200);
    node.rest();
    node.repair(20);
    node.typical_us = TARGET_US;
    node.repair(6);
    assert_eq!(node.repair(200).mean_work, MIN);
    assert_eq!([(); 3].map(|()| node.controller.adjust(None, MIN)), [Some(8 * MIN), Some(64 * MIN), None]);
}
