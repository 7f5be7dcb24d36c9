//! Simulates the operations that a node's reaper (its tombstone purging task) issues: evictions from cache buckets, and
//! Paxos rounds that free the expired values of strong keys or settle their state. The oracles check an eviction like a
//! client's read and delete. This module adds the check that it deletes the right entry (invariant I32).

use std::collections::BTreeMap;

use bytes::Bytes;
use control::{Cache, ClusterState};
use dynamo::{
    hlc,
    ident::{OpId, StoreKey},
    layout::bucket_of,
    operation::{Action, Basis, Operation, Outcome, Reply, Sibling},
    reap::CacheSize,
    record,
    region_role::RegionRole,
    token,
    version::{EXPIRES_LIFTED, Object, Version},
};

use super::{BUCKET_LWW, World, executor::Promise, regions::Notice};
use crate::{
    invariant::Invariant,
    oracle::{
        ClientResult, KeyNumber,
        strong::{Intent, Response},
    },
};

/// The state of each key as one process's evictor last saw it.
#[derive(Debug, Default)]
pub(super) struct Evictions {
    sampled: BTreeMap<StoreKey, Object>,
    /// The siblings and causal context that the evictor's last read of each key returned.
    found: BTreeMap<StoreKey, (Vec<Sibling>, Bytes)>,
}

/// An operation of a reaper that is in flight.
pub(super) struct ReaperOperation {
    pub(super) operation: Operation,
    began_us: u64,
    /// If it evicts a strong key: that key, and the operation's number in its call history.
    call: Option<(KeyNumber, usize)>,
    /// The operation's outcome, for the multi-region checker.
    outcome: Promise<Outcome>,
}

impl World {
    /// Returns a node's cache buckets with their sizes. Once faults have ended it returns none, so that eviction stops
    /// and replicas can be compared.
    pub(super) fn caches(&self, node: usize) -> Vec<Cache> {
        let cache = |name: &&str| {
            let records = self.nodes[node].disk.records.values().filter(|stored| is_in(name, stored));
            let mut size = CacheSize::default();
            for stored in records {
                let sum = if record::is_tombstone(stored) { &mut size.tombstone_bytes } else { &mut size.entry_bytes };
                *sum += stored.len() as u64;
            }
            let keys =
                (0..self.plan.keys).filter(|key| bucket_of(&self.oracle.address(*key).bucket) == name.as_bytes());
            let bytes_max = keys.count().max(1) as u64 * self.plan.reaping.quota_per_key;
            Cache { name: (*name).to_owned(), size, bytes_max }
        };
        self.plan.reaping.caches.iter().filter(|_| self.has_active_faults && self.plan.reaps()).map(cache).collect()
    }

    pub(super) fn is_cached(&self, key: KeyNumber) -> bool {
        self.plan.reaping.caches.iter().any(|name| bucket_of(&self.oracle.address(key).bucket) == name.as_bytes())
    }

    pub(super) fn sampled(&mut self, node: usize, bucket: &str, store_key: &StoreKey, stored: &Bytes) {
        if let Some(record) = record::decode(store_key, stored).ok().filter(|_| is_in(bucket, stored)) {
            self.running(node).evictions.sampled.insert(*store_key, record.object);
        }
    }

    /// Gives a delete its id, and announces an eviction. The other deletes are not reported to any oracle, because they
    /// must not affect any read.
    pub(super) fn issue(&mut self, node: usize, mut operation: Operation) -> ReaperOperation {
        let (outcome, mut call) = (Promise::new(), None);
        let (client, now) = (self.random.draw() | 1, hlc::clock_of(self.nodes[node].wall_ms(self.now_us)));
        let is_strong = self.newest().is_strong(&String::from_utf8_lossy(&operation.address.bucket));
        operation.action.set_op_id(if is_strong { OpId::stamped(client, now) } else { OpId { client, sequence: 1 } });
        if let Some(key) = self.oracle.find(&operation.address.store_key)
            && strips_at(&operation.action).is_none()
        {
            if let Action::Delete { basis, seen_clock, .. } = &operation.action {
                self.judge_eviction(node, key, basis, *seen_clock);
                self.oracle.asked(&operation);
                self.oracle.client_history(key).begin(&operation.action, self.now_us, false);
                call = self.plan.is_strong.then(|| (key, self.oracle.strong(key).begin(Intent::Delete, self.now_us)));
            }
            self.notify(node, Notice::Evicting(key, operation.action.clone(), outcome.clone()));
        }
        ReaperOperation { operation, began_us: self.now_us, call, outcome }
    }

    fn judge_eviction(&mut self, node: usize, key: KeyNumber, basis: &Basis, seen_clock: u64) {
        self.trace.line(self.now_us, || format!("n{node} evicts key {key}"));
        let (store_key, is_cached) = (self.oracle.address(key).store_key, self.is_cached(key));
        let is_lww = bucket_of(&self.oracle.address(key).bucket) == BUCKET_LWW.as_bytes();
        // The context of a single node covers every value that there is.
        let is_alone =
            self.control(node).members().others().next().is_none() && self.role(node) == RegionRole::STANDALONE;
        let clock = hlc::next(self.nodes[node].wall_ms(self.now_us), [seen_clock]);
        let Evictions { sampled, found } = &self.running(node).evictions;
        let versions = sampled.get(&store_key).map_or(&[][..], |object| &object.versions);
        let problem = match found.get(&store_key).filter(|(_, context)| context == token::of(basis)) {
            _ if !is_cached => "is in no cache",
            None => "it has not read with this context",
            Some((siblings, _)) if siblings.iter().any(|sibling| is_newer(sibling, versions)) => {
                "was replaced or touched after it was sampled"
            }
            Some(_) if is_lww && !is_alone && versions.iter().any(|it| it.clock >= clock) => {
                "hides values that its tombstone will not"
            }
            Some(_) => return,
        };
        self.oracle.broken(Invariant::I32, || format!("n{node} evicts key {key}, which {problem}"));
    }

    pub(super) fn issued_ended(&mut self, node: usize, issued: ReaperOperation, reply: &Reply) {
        let ReaperOperation { operation, began_us, call, outcome } = issued;
        let (store_key, found) = (operation.address.store_key, &mut self.running(node).evictions.found);
        match (reply.outcome.clone(), strips_at(&operation.action)) {
            (Outcome::Found { siblings, context }, _) => drop(found.insert(store_key, (siblings, context))),
            (Outcome::NotFound { context }, _) => drop(found.insert(store_key, (Vec::new(), context))),
            (Outcome::Stored { .. }, None) => self.figures.sometimes.evicted += 1,
            (Outcome::Stored { .. }, Some(0)) => self.figures.sometimes.strong_settled += 1,
            (Outcome::Stored { .. }, Some(_)) => self.figures.sometimes.strong_stripped += 1,
            (Outcome::Failed(_), _) => {}
        }
        outcome.set(reply.outcome.clone());
        let result = match &reply.outcome {
            Outcome::Failed(failure) if failure.maybe_applied => ClientResult::Unclear,
            Outcome::Failed(_) => ClientResult::Denied,
            _ => ClientResult::Stored,
        };
        match (call, &reply.outcome) {
            (Some((key, call)), _) if result == ClientResult::Denied => self.oracle.strong(key).deny(call),
            (Some((key, call)), Outcome::Stored { clock, .. }) => {
                self.oracle.strong(key).succeed(call, Response::stored(*clock), self.now_us);
            }
            _ if result == ClientResult::Stored && !self.plan.is_strong && !self.is_region() => {
                self.oracle.confirmed(&operation.action, 0, false);
                self.oracle.succeeded(&operation, began_us, reply);
            }
            _ => {}
        }
        operation.action.op_id().iter().for_each(|op_id| self.oracle.told(op_id, result));
    }
}

/// Whether a read has found a later write or a later expiry than any of the sampled versions has.
fn is_newer(found: &Sibling, sampled: &[Version]) -> bool {
    // Both 0 and a lifted expiry mean never. A read reports either as 0.
    let end = |expires| if expires == 0 { EXPIRES_LIFTED } else { expires };
    let mut values = sampled.iter().filter(|it| it.content.bytes().is_some());
    sampled.iter().all(|it| it.clock < found.clock) || values.all(|it| end(it.expires) < end(found.expires))
}

/// The clock of a delete that only strips a strong value, or settles its key.
pub(super) fn strips_at(action: &Action) -> Option<u64> {
    let Action::Delete { basis, .. } = action else { return None };
    token::expiry_of(token::of(basis))
}

fn is_in(bucket: &str, stored: &Bytes) -> bool {
    record::bucket(stored).map(bucket_of) == Some(bucket.as_bytes())
}

#[cfg(test)]
mod tests {
    use dynamo::version::{Actor, Content, Dot};

    use super::*;

    #[test]
    fn an_entry_is_newer_only_if_it_was_written_later_or_expires_later() {
        let is_newer = |(sampled_expires, clock, expires)| {
            let (dot, content) = (Dot { actor: Actor(1), seq: 1 }, Content::Value { bytes: Bytes::new(), hash: 0 });
            let sampled = Version { dot, op_id: OpId::NONE, clock: 5, expires: sampled_expires, content };
            is_newer(&Sibling { value_bytes: 0, value: Bytes::new(), clock, hash: 0, expires }, &[sampled])
        };
        assert_eq!([(9, 5, 9), (9, 4, 8), (0, 5, 0), (EXPIRES_LIFTED, 5, 0)].map(is_newer), [false; 4]);
        assert_eq!([(9, 6, 9), (9, 5, 10), (9, 5, 0), (EXPIRES_LIFTED, 6, 0)].map(is_newer), [true; 4]);
    }
}
