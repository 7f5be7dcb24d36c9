//! Scripts in which the retry of an `update` finds no trace of its first attempt. Random runs rarely get there.
//!
//! The client reaches only the key's first owner, because it trusts no other node to rule out an attempt. Each script
//! asserts what the client is told, unless an invariant has been violated by then.

use dynamo::{
    layout::Level,
    operation::{Action, Basis, Consistency, Operation, Outcome, Reply},
    reap::Scope,
};
use quorate::Error;

use super::{Simulation, executor::Promise, queue::Party};
use crate::plan::{Plan, Reaping};

const KEY: usize = 0;
const CLIENT: usize = 0;
const VALUE_BYTES: usize = 8;

/// The client retries after a third of this, which leaves a script time for several audits.
const TIMEOUT_MS: u64 = 30_000;

/// A stalled message arrives after the update has ended.
const STALL_MS: u64 = 2 * TIMEOUT_MS;

/// Time for a request to end, even if a node does not answer.
const SETTLE_MS: u64 = 1_000;

/// A record may need one audit to release its pins, one to be demoted, and one to be removed.
const AUDITS_MAX: usize = 3;

type Call = Promise<Result<Reply, Error>>;

impl Plan {
    /// The cluster for these scripts. The seed chooses the delays, the order of the owners and the conflict rule.
    pub fn for_retried_update(seed: u64) -> Self {
        // Audits need an operator, who does nothing by itself in a script.
        let reaping = Reaping { operator_every_ms: Some(TIMEOUT_MS), ..Reaping::OFF };
        Self { seed, timeout_ms: TIMEOUT_MS, expiring: 0, reaping, ..Self::quiet((3, 3), 1, 1) }
    }
}

impl Simulation {
    /// The first attempt arrives after the delete that its retry has conflicted with is reaped, and the clocks are back
    /// below its limit.
    pub fn stall_update_beyond_reap(&mut self) {
        let (owners, update) = self.read_for_update();
        let call = self.call_stalling((self.client(), owners[0]), update);
        self.delete_at(&owners, KEY);
        self.expect_conflict(call, false);
        self.reap_key();
        self.nodes.iter_mut().for_each(|node| node.wall_offset_ms -= STALL_MS as i64);
        self.run_for(STALL_MS);
    }

    /// The first attempt is stored, deleted and reaped, and the key is written again before the retry.
    pub fn reap_update_before_retry(&mut self) {
        let (owners, update) = self.read_for_update();
        let call = self.call_stalling((owners[0], self.client()), update);
        self.delete_at(&owners, KEY);
        self.reap_key();
        self.put_at(&owners, [KEY], VALUE_BYTES);
        self.expect_conflict(call, true);
    }

    /// The first attempt is stored, and the second owner overwrites it. The third, which has missed both writes,
    /// deletes what a read of the second has shown. Only that delete reaches the first owner before the retry.
    pub fn remove_update_elsewhere(&mut self) {
        let (owners @ [first, second, third], update) = self.read_for_update();
        owners[..2].iter().for_each(|owner| self.cut_between(*owner, third));
        let call = self.call_stalling((first, self.client()), update);
        self.cut_between(first, second);
        self.put_at(&[second], [KEY], VALUE_BYTES);
        self.delete_as_read_at(third, second, KEY);
        self.network.join(first, third);
        self.network.join(third, first);
        self.expect_conflict(call, true);
    }

    /// Starts the cluster, and lets the client read a value. Returns the owners, and the write of its update.
    fn read_for_update(&mut self) -> ([usize; 3], Operation) {
        let owners: [usize; 3] = self.owners(KEY).try_into().expect("the plan has three replicas");
        owners[1..].iter().for_each(|owner| self.cut_between(self.client(), *owner));
        self.begin_script();
        self.put_at(&owners, [KEY], VALUE_BYTES);
        let get = self.get_at(Level::Quorum);
        let call = self.call(get.clone());
        let Some(Ok(Reply { outcome: Outcome::Found { context, .. }, .. })) = self.result_of(call) else {
            panic!("the update has read no value");
        };
        (owners, Operation { action: self.put(CLIENT, Basis::Context(context)), ..get })
    }

    fn get_at(&self, level: Level) -> Operation {
        let consistency = Consistency { level: Some(level), is_for_update: true, ..Consistency::default() };
        let action = Action::Get { without_values: false };
        Operation { address: self.oracle.address(KEY).clone(), consistency, action }
    }

    fn client(&self) -> Party {
        self.plan.nodes + CLIENT
    }

    fn cut_between(&mut self, one: Party, other: Party) {
        self.network.cut(one, other);
        self.network.cut(other, one);
    }

    fn call(&mut self, operation: Operation) -> Call {
        let (call, token) = (Promise::new(), self.submit_operation(CLIENT, operation, false, TIMEOUT_MS));
        self.clients[CLIENT].awaited.insert(token, call.clone());
        self.advance_client(CLIENT);
        call
    }

    /// Begins a call, and stalls the message of its first attempt that travels in this direction.
    fn call_stalling(&mut self, (from, to): (Party, Party), operation: Operation) -> Call {
        let until_us = self.now_us + STALL_MS * 1_000;
        self.network.clog(from, to, until_us);
        let call = self.call(operation);
        self.pass(SETTLE_MS);
        self.network.unclog(from, to);
        call
    }

    /// Runs until a call has ended. Returns `None` if an invariant is violated.
    fn result_of(&mut self, call: Call) -> Option<Result<Reply, Error>> {
        while !call.is_set() && self.violation().is_none() {
            self.step();
        }
        call.take().filter(|_| self.violation().is_none())
    }

    fn expect_conflict(&mut self, call: Call, maybe_applied: bool) {
        let Some(result) = self.result_of(call) else { return };
        let error = result.expect_err("the retry conflicts");
        assert_eq!((error.code(), error.maybe_applied()), ("conflict", maybe_applied), "{error}");
        assert!(error.attempts() > 1, "the first attempt has stalled");
    }

    /// Lets a read repair the owners, because audits skip records that differ, and reaps the key as an operator does.
    fn reap_key(&mut self) {
        let get = self.get_at(Level::All);
        self.call(get);
        self.pass(SETTLE_MS);
        for _ in 0..AUDITS_MAX {
            self.request_audit_at(0, Scope::All, false);
            self.finish_audit();
        }
        assert!((0..self.plan.nodes).all(|node| self.records(node) == 0), "the key is reaped");
    }
}
