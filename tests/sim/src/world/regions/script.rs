//! Scripted multi-region tests, for sequences of events that random faults hardly ever produce.

use std::rc::Rc;

use control::regions::{Command, Host};
use dynamo::{
    departures::Departure,
    hlc,
    ident::OpId,
    layout::Level,
    operation::{Action, Basis, Consistency, Operation, Outcome},
    staging::Change,
};

use super::{
    MultiRegionWorld, Place,
    clients::{GET, put, strong_action},
};
use crate::{
    oracle::{regions::name_of, strong::Intent},
    world::{WALL_MS, operators, ring::identity},
};

/// An upper bound on the time to add a region or promote one to primary.
const CHANGE_MS: u64 = 2_000;

/// A delay after which a storage writer has begun a commit, but not finished it.
const MID_COMMIT_US: u64 = 250;

const TTL_MS: u64 = 3_000;

impl MultiRegionWorld {
    /// Each region in turn accepts a write only after the other was promoted to primary. Then the first region is read.
    /// Needs two single-node regions and a strong key.
    pub(super) async fn vote_after_promotions(self: &Rc<Self>) {
        let put = |epoch| Intent::Put { epoch, if_absent: false, ttl_ms: 0 };
        self.sleep(1).await;
        self.run_strong(0, put(1)).await;
        self.sleep(CHANGE_MS).await;
        for (ring, intent) in [(0, put(2)), (1, Intent::Increment { ttl_ms: 0 })] {
            let write = self.spawn(async move |globe| globe.run_strong(ring, intent).await);
            self.executor.sleep(MID_COMMIT_US).await;
            self.ring(ring).nodes[0].slow_ms = 3 * CHANGE_MS;
            write.await;
            self.ring(ring).nodes[0].slow_ms = 0;
            self.send(Place { ring, node: 0 }, Command::Promote { name: name_of(1 - ring) }).await;
            self.sleep(CHANGE_MS).await;
        }
        self.sleep(CHANGE_MS).await;
        self.run_strong(0, Intent::Read).await;
    }

    /// Operators force-remove the third region, which keeps running. The primary region dies before the removal is
    /// complete.
    pub(super) async fn lose_primary_during_removal(&self) {
        self.link_and_put(0).await;
        let office = |ring| Place { ring, node: 0 };
        self.oracle().rings[2].is_doomed = true;
        self.oracle().rings[0].is_doomed = true;
        self.destroy(0);
        assert!(self.oracle().listed() == [0, 1, 2] && self.replicator(office(2)).is_some());
        self.send(office(1), Command::ForceRemove { names: vec![name_of(0), name_of(2)] }).await;
        self.sleep(5 * CHANGE_MS).await;
        assert_eq!(self.oracle().listed(), [1]);
        self.assert_found(1).await;
    }

    /// One of three owners and a single-node region miss a touch (a TTL extension), because their disks are full until
    /// their copies have expired.
    pub(super) async fn miss_touch(&self) {
        self.link_and_put(TTL_MS).await;
        self.sleep(100).await;
        self.ring(0).nodes[2].is_full = true;
        self.ring(1).nodes[0].is_full = true;
        self.touch().await;
        self.sleep(5 * TTL_MS).await;
        self.ring(0).nodes[2].is_full = false;
        self.ring(1).nodes[0].is_full = false;
        self.sleep(4 * TTL_MS).await;
        self.assert_found(0).await;
    }

    /// Two single-node regions can't reach each other from before a touch until long after the former expiry.
    pub(super) async fn touch_while_cut_off(&self) {
        self.link_and_put(TTL_MS).await;
        self.cut_replicator(Place { ring: 0, node: 0 });
        self.touch().await;
        self.sleep(5 * TTL_MS).await;
    }

    /// Extends the first key in the first region, beyond the end of the run.
    async fn touch(&self) {
        let touch = Action::Touch { op_id: OpId { client: 1, sequence: 2 }, seen_clock: 0, ttl_ms: 1_000 * TTL_MS };
        let quorum = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
        let operation = Operation { address: self.regions.address(0), consistency: quorum, action: touch };
        let outcome = self.run_command(Place { ring: 0, node: 0 }, 0, operation.into()).await;
        let Outcome::Found { siblings, .. } = outcome else { panic!("{outcome:?}") };
        self.oracle().touched(0, 0, &siblings);
    }

    /// The last of four nodes of the second region leaves and keeps running, while the primary has it as its gateway.
    pub(super) async fn call_departed_gateway(&self) {
        self.link_and_put(0).await;
        let departed = Place { ring: 1, node: 3 };
        self.ring(1).operate(0, vec![Change::Leave(identity(departed.node))], operators::Intent::Commit);
        self.sleep(10 * CHANGE_MS).await;
        assert_eq!(self.ring(1).departure(departed.node, departed.node), Some(Departure::Left));
        let (replicator, store_key) = (self.replicator(departed).expect("it runs"), self.regions.address(0).store_key);
        let unsent = self.ring(0).nodes[0].disk.records[&store_key].clone();
        replicator.stream(store_key, Some(unsent));
        assert_eq!(replicator.link_reports()[0].queued_records, 1);
        let caller = self.replicator(Place { ring: 0, node: 0 }).expect("the primary runs");
        let region = caller.host().membership().and_then(|known| known.others().next().map(|it| it.id));
        let (region, gateways) = (region.expect("the regions are linked"), &caller.host().gateways);
        gateways.borrow_mut().insert(region, departed);
        // Without writes, which its peers would refuse, only the node's own refusal makes the caller move on.
        self.sleep(5 * CHANGE_MS).await;
        assert_ne!(gateways.borrow().get(&region), Some(&departed));
        let link = &replicator.link_reports()[0];
        assert_eq!((link.queued_records, link.dirty_partitions), (0, 0), "it drops what it may not send");
        let delete = Action::Delete { basis: Basis::Local, op_id: OpId { client: 1, sequence: 2 }, seen_clock: 0 };
        self.attempt(0, 0, Consistency::EACH_QUORUM, delete).await;
    }

    /// The only acceptor of a two-node region starts a generation and leaves, while its replicator can't reach the other
    /// node. That one then restarts.
    pub(super) async fn remove_only_acceptor(&self) {
        self.link_and_put(0).await;
        let acceptor = usize::from(self.ring(1).newest().electors[0].0);
        let successor = 1 - acceptor;
        let restart = |node| {
            self.ring(1).stop(node);
            self.ring(1).start(node);
        };
        let settings = |node: usize| self.ring(1).nodes[node].tables.settings();
        self.cut_replicator(Place { ring: 1, node: successor });
        restart(acceptor);
        self.sleep(2 * CHANGE_MS).await;
        assert_ne!(settings(acceptor), settings(successor));
        self.ring(1).operate(successor, vec![Change::Leave(identity(acceptor))], operators::Intent::Commit);
        self.sleep(10 * CHANGE_MS).await;
        assert_eq!(self.ring(1).departure(successor, acceptor), Some(Departure::Left));
        self.ring(1).switch_off(acceptor);
        restart(successor);
        self.links.borrow_mut().episodes.clear();
        self.sleep(5 * CHANGE_MS).await;
        let delete = Action::Delete { basis: Basis::Local, op_id: OpId { client: 1, sequence: 2 }, seen_clock: 0 };
        self.attempt(0, 0, Consistency::EACH_QUORUM, delete).await;
    }

    /// The second region gets a second replica, while the first key is corrupt at its only owner there.
    pub(super) async fn move_from_damaged_owner(&self) {
        self.link_and_put(0).await;
        let owner = self.ring(1).owners(0)[0];
        self.ring(1).spoil(owner, 0, bytes::Bytes::new());
        // Otherwise the new owner imports a record with the digest of the corrupt one, and needs nothing from it.
        let value = vec![b'-'; self.regions.value_bytes].into();
        let action = put(value, Basis::Local, OpId { client: 1, sequence: 2 }, 0);
        self.attempt(0, 0, Consistency::default(), action).await;
        let commit = self.ring(1).operate(owner, vec![Change::Replicas(2)], operators::Intent::Commit);
        assert_eq!(commit.await, Some(operators::Outcome::Committed));
        self.sleep(10 * CHANGE_MS).await;
        assert!(self.ring(1).nodes[owner].unreadable.contains(&0), "only an operator may give the record up");
    }

    /// Waits until all regions have joined, and writes the first key to all of them.
    pub(super) async fn link_and_put(&self, ttl_ms: u64) {
        self.sleep(4 * CHANGE_MS).await;
        assert!((0..self.rings.len()).all(|ring| self.oracle().is_open(ring)));
        let value = vec![b'.'; self.regions.value_bytes].into();
        let action = put(value, Basis::Local, OpId { client: 1, sequence: 1 }, ttl_ms);
        let outcome = self.attempt(0, 0, Consistency::EACH_QUORUM, action).await;
        assert!(matches!(outcome, Outcome::Stored { .. }), "{outcome:?}");
    }

    async fn assert_found(&self, ring: usize) {
        let all = Consistency { level: Some(Level::All), ..Consistency::default() };
        let outcome = self.attempt(ring, 0, all, GET).await;
        assert!(matches!(outcome, Outcome::Found { .. }), "{outcome:?}");
    }

    async fn run_strong(&self, ring: usize, intent: Intent) {
        let call = (self.oracle().strong(0).begin(intent, self.now_us()), self.now_us());
        let op_id = OpId::stamped(call.0 as u64, hlc::clock_of(WALL_MS + self.now_us() / 1_000));
        let outcome = self.attempt(ring, 0, Consistency::default(), strong_action(intent, op_id)).await;
        self.oracle().strong_ended(0, call, &outcome);
    }
}
