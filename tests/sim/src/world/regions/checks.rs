//! Checks the state of the rings in a multi-region run: after each anti-entropy pass between regions, whenever a new
//! list of regions is decided, and once the faults have ended.

use std::{cell::RefMut, collections::BTreeSet, rc::Rc};

use bytes::Bytes;
use control::regions::{Host, RegionList};
use dynamo::{
    layout::BucketProperties,
    operation::{Consistency, Outcome},
    reap::{RegionAsk, Scope},
    record,
    replica::OBJECT_BYTES_MAX,
};

use super::{MultiRegionWorld, Place, Promise, clients::GET};
use crate::{
    invariant::Invariant,
    oracle::{
        KeyNumber,
        regions::ring_of,
        strong::{ClockError, Intent},
    },
    plan::KeyKind,
    world::{
        World,
        autopilot::liveness::{PROPOSAL_TIMEOUT_MS, RESUME_MS},
        reaping,
        transactions::told_by_node,
    },
};

const PASS_CHECK_MS: u64 = 400;

/// How long the regions may take to reach each goal after the last fault, in checks that are a second apart.
const CHECKS_MAX: u32 = 200;

/// Extra wait after the last delayed call. It may be an operator's command, which needs a few round trips to change the
/// list of regions, and until then the regions look stable.
const LATE_COMMAND_US: u64 = 3_000_000;

type Verdict = Result<(), (Invariant, String)>;

impl MultiRegionWorld {
    /// By ring: the smallest majority of a key's owners under any of its layouts.
    pub(super) fn majorities(&self) -> Vec<u32> {
        let owners = |ring| self.ring(ring).decided.values().map(|layout| layout.owners(0).count() as u32).min();
        (0..self.rings.len()).map(|ring| owners(ring).unwrap_or(0) / 2 + 1).collect()
    }

    pub(super) fn check_list(&self, list: &RegionList) {
        let (primary, term) = (self.oracle.borrow().primary(), self.oracle.borrow().term());
        if list.term > term {
            let rings: Vec<_> = list.regions.iter().map(|region| (region.id.0, &region.name)).collect();
            self.log(|| format!("list {:x}: {rings:?}, primary {}, {:?}", list.version, list.primary.0, list.change));
            // The manual instructs operators to stop a primary region that they remove. This one became primary after
            // their command.
            if list.regions.iter().all(|region| ring_of(region) != primary) {
                self.destroy(primary);
            }
        }
        self.oracle().decided(list, &self.majorities());
    }

    /// Checks a stored record against the server's size limit, which allows for the siblings of each owner and one
    /// fallback.
    pub(super) fn check_frame(&self, place: Place, record: &Bytes) {
        let world = self.ring(place.ring);
        let remote = world.region.stored[place.node].membership.as_ref().map_or(0, |known| known.remote_owners());
        let bytes_max = (usize::from(world.newest().replicas) + 1 + remote) * OBJECT_BYTES_MAX as usize;
        if record.len() > bytes_max {
            let what = format!("{place} stores a record of {} bytes, and accepts only {bytes_max}", record.len());
            self.oracle().broken(Invariant::I12, what);
        }
    }

    /// Checks that the sync age that each node reports is a true bound for the partitions that it leads.
    pub(super) async fn watch_passes(self: Rc<Self>) {
        let ids: Vec<_> = (0..self.plan.keys).map(|key| self.regions.address(key).store_key.id()).collect();
        while self.has_active_faults.get() {
            self.sleep(PASS_CHECK_MS).await;
            let majorities = self.majorities();
            for (place, replicator) in &*self.replicators.borrow() {
                let host = replicator.host();
                let (ring, Some(known), Some(me)) = (host.ring(), host.membership(), host.me()) else { continue };
                let (layout, version) = (ring.newest(), host.versions().cluster);
                let owners = |key: usize| layout.owners_on_duty(layout.partition(&ids[key]), version);
                let is_led = |key: &usize| owners(*key).find(|node| *node == me || host.is_up(*node)) == Some(me);
                for link in replicator.link_reports().into_iter().filter(|link| link.sync_age_ms > 0) {
                    let began_ms = host.now().0 - link.sync_age_ms;
                    let has_passed = host.linked.borrow().get(&link.region).is_some_and(|since| since.0 < began_ms);
                    let Some(source) = known.list.region(link.region).filter(|_| has_passed) else { continue };
                    for key in (0..ids.len()).filter(is_led) {
                        self.oracle().passed((ring_of(source), place.ring), key, 1_000 * began_ms, &majorities);
                    }
                }
            }
        }
    }

    /// Ends the faults. Then changes must finish, regions converge, strong keys be readable, and tombstones be reaped.
    pub(super) async fn converge(&self) {
        self.log(|| "the faults end".to_owned());
        self.has_active_faults.set(false);
        let mut quiet_us = self.links.take().late_until_us + LATE_COMMAND_US;
        for ring in 0..self.rings.len() {
            let mut world = self.ring(ring);
            world.heal();
            quiet_us = quiet_us.max(world.network.stalled_until_us);
        }
        self.executor.sleep(quiet_us.saturating_sub(self.now_us())).await;
        if self.plan.autopilot.is_some() {
            self.finish_autopilots().await;
        }
        self.eventually(async || {
            self.clear_staged();
            self.accept_losses();
            self.check_settled().and_then(|()| self.check_equal())
        })
        .await;
        for key in 0..self.plan.keys {
            let record = self.copies(key).pop().and_then(|(_, record)| record);
            self.oracle().judge_record(key, record.as_ref());
        }
        if self.plan.transactions.is_some() {
            self.judge_transactions().await;
        } else {
            for key in (0..self.plan.keys).filter(|key| self.regions.kind(*key) == KeyKind::Strong) {
                self.eventually(async || self.read_strong(key).await).await;
            }
        }
        let listed = self.oracle().listed();
        for ring in listed {
            self.await_level(ring).await;
            self.ring(ring).judge_watches();
            self.collect_violation(ring);
        }
        if self.plan.reaps() {
            let listed = self.oracle().listed();
            listed.into_iter().for_each(|ring| self.ring(ring).approach_fences());
            self.eventually(async || self.reap()).await;
            self.overlap_barriers().await;
        }
        let listed = self.oracle().listed();
        for ring in listed {
            self.await_level(ring).await;
            while !self.with_primary_clock(ring).judge_feeds() {
                self.sleep(200).await;
            }
            self.collect_violation(ring);
        }
    }

    /// A ring that knows how far the clocks of the primaries have run.
    fn with_primary_clock(&self, ring: usize) -> RefMut<'_, World> {
        let primaries = self.oracle().primaries();
        let fastest_ms = primaries.into_iter().map(|primary| self.ring(primary).watches.fastest_ms).max();
        let mut world = self.ring(ring);
        world.feeds.primary_fastest_ms = fastest_ms.unwrap_or(0);
        world
    }

    async fn finish_autopilots(&self) {
        self.sleep(RESUME_MS).await;
        let mut busy: Vec<_> = (0..self.rings.len()).map(|ring| (ring, self.ring(ring).resume_autopilot())).collect();
        while !busy.is_empty() {
            self.sleep(1_000).await;
            busy.retain(|(ring, began_us)| !self.ring(*ring).stop_autopilot_if_done(*began_us));
        }
        self.sleep(PROPOSAL_TIMEOUT_MS).await;
    }

    async fn await_level(&self, ring: usize) {
        let differs = || (Invariant::I9, format!("the owners in r{ring} differ, or its ring is not stable"));
        self.eventually(async || self.ring(ring).has_converged().then_some(()).ok_or_else(differs)).await;
    }

    /// Changes that an operator has left staged would block those of buckets.
    fn clear_staged(&self) {
        for Place { ring, node } in (0..self.rings.len()).flat_map(|ring| self.members(ring)) {
            let mut world = self.ring(ring);
            if !world.nodes[node].tables.staged().pending(world.newest()).is_empty() {
                world.clear_staged(node);
            }
        }
    }

    /// Accepts the loss of corrupt records that have no other owner to rebuild them from. A former owner then restores
    /// them, because a record is damaged only while a second owner has it, before that owner hands it over. If the key
    /// is moving off its only owner, the second owner is a new one.
    fn accept_losses(&self) {
        let listed = self.oracle().listed();
        for mut world in listed.into_iter().map(|ring| self.ring(ring)) {
            let is_sole_source =
                |node: usize| world.nodes[node].unreadable.iter().any(|key| world.oracle.oldest_owners(*key) == [node]);
            if world.newest().owners(0).count() == 1 || (0..world.plan.nodes).any(is_sole_source) {
                world.accept_losses(0);
            }
        }
    }

    async fn eventually(&self, check: impl AsyncFn() -> Verdict) {
        for left in (0..CHECKS_MAX).rev() {
            match check().await {
                Ok(()) => return,
                Err((invariant, what)) if left == 0 => self.oracle().broken(invariant, what),
                Err(_) => self.sleep(1_000).await,
            }
        }
    }

    fn check_settled(&self) -> Verdict {
        let oracle = self.oracle.borrow();
        if let Some((ring, phase)) = oracle.change() {
            return Err((Invariant::I26, format!("r{ring} is still {phase:?}")));
        }
        if let Some(ring) = oracle.rings[..self.regions.linked].iter().position(|ring| ring.added_us.is_none()) {
            return Err((Invariant::I26, format!("r{ring} can't be added")));
        }
        for place in oracle.listed().into_iter().flat_map(|ring| self.members(ring)) {
            let world = self.ring(place.ring);
            if oracle.rings[place.ring].is_doomed {
                return Err((Invariant::I26, format!("r{} can't be removed", place.ring)));
            } else if world.role(place.node).term != oracle.term() {
                return Err((Invariant::I26, format!("{place} does not get the newest list")));
            } else if let Some(key) = world.nodes[place.node].unreadable.first() {
                return Err((Invariant::I9, format!("{place} does not rebuild key {key}")));
            } else if world.has_operators()
                || !world.is_stable()
                || world.strays().is_some()
                || world.hints(place.node) > 0
            {
                return Err((Invariant::I9, format!("{place} has hints, or its ring is not stable")));
            }
        }
        if self.has_commands() {
            return Err((Invariant::I26, "an operator's command does not end".to_owned()));
        }
        Ok(())
    }

    fn check_equal(&self) -> Verdict {
        let (listed, mut shared) = (self.oracle().listed(), Vec::new());
        for place in listed.into_iter().flat_map(|ring| self.members(ring)) {
            let links = self.replicator(place).map(|it| it.link_reports()).unwrap_or_default();
            if let Some(link) = links.iter().find(|link| link.queued_records + link.dirty_partitions > 0) {
                return Err((Invariant::I22, format!("{place} keeps sending: {link:?}")));
            }
            let world = self.ring(place.ring);
            let mut buckets = world.newest().buckets.clone();
            buckets.retain(|_, properties| *properties != BucketProperties::default());
            shared.push((world.region.stored[place.node].users, buckets));
        }
        shared.dedup();
        if shared.len() > 1 {
            return Err((Invariant::I22, format!("users or buckets differ: {shared:?}")));
        }
        (0..self.plan.keys).try_for_each(|key| {
            let digest =
                |(place, bytes): (Place, Option<Bytes>)| (place.to_string(), bytes.map(|it| record::digest(&it)));
            let digests: Vec<_> = self.copies(key).into_iter().map(digest).collect();
            match digests.iter().map(|(_, digest)| digest).collect::<BTreeSet<_>>().len() {
                1 => Ok(()),
                _ => Err((Invariant::I22, format!("the owners of key {key} differ: {digests:x?}"))),
            }
        })
    }

    async fn read_strong(&self, key: KeyNumber) -> Verdict {
        let ring = self.pick(&self.oracle().listed());
        let call = (self.oracle().strong(key).begin(Intent::Read, self.now_us()), self.now_us());
        let outcome = self.attempt(ring, key, Consistency::default(), GET).await;
        self.oracle().strong_ended(key, call, &outcome);
        let error = self.clock_error();
        match outcome {
            Outcome::Failed(failure) => Err((Invariant::I26, format!("r{ring} can't read key {key}: {failure:?}"))),
            _ => self.oracle().strong(key).judge(error).map_err(|what| (Invariant::I13, format!("key {key}: {what}"))),
        }
    }

    /// Requires that every region finishes all transactions, and that every key can be read.
    async fn judge_transactions(&self) {
        let listed = self.oracle().listed();
        for ring in listed {
            let unfinished = || self.ring(ring).unfinished_transactions().map(|it| format!("in r{ring}, {it}"));
            self.eventually(async || unfinished().map_or(Ok(()), |what| Err((Invariant::I43, what)))).await;
        }
        for key in 0..self.plan.keys {
            self.eventually(async || {
                let (ring, get) =
                    (self.pick(&self.oracle().listed()), self.operation(key, Consistency::default(), GET));
                let call = self.ring(0).begin_transactional(&get);
                let outcome = self.attempt(ring, key, get.consistency, GET).await;
                self.ring(0).end_transactional(call, &get, told_by_node(&outcome));
                let Outcome::Failed(failure) = outcome else { return Ok(()) };
                Err((Invariant::I43, format!("r{ring} can't read key {key}: {failure:?}")))
            })
            .await;
        }
        let error = self.clock_error();
        self.ring(0).judge_transactions(error);
        self.collect_violation(0);
    }

    fn clock_error(&self) -> ClockError {
        let errors = (0..self.rings.len()).map(|ring| self.ring(ring).clock_error().excused_ms);
        ClockError { allowed_ms: self.plan.clock_tolerance_ms(), excused_ms: errors.max().unwrap_or(0) }
    }

    /// Requests an audit in the primary, unless no region has a deleted key any more.
    fn reap(&self) -> Verdict {
        for key in (0..self.plan.keys).filter(|key| self.regions.kind(*key) == KeyKind::Plain) {
            let address = self.regions.address(key);
            let is_deleted = |it: &Bytes| record::decode_of(&address, it).is_ok_and(|it| reaping::is_deleted(&it));
            if let Some((place, _)) = self.copies(key).iter().find(|(_, record)| record.iter().any(is_deleted)) {
                let office = self.any_member(self.oracle().primary());
                self.ring(office.ring).request_audit_at(office.node, Scope::All, false);
                return Err((Invariant::I22, format!("audits leave the tombstone of key {key} on {place}")));
            }
        }
        Ok(())
    }

    /// An abandoned audit may still poll its barrier when the next one begins. Both must end.
    async fn overlap_barriers(&self) {
        let office = self.any_member(self.oracle().primary());
        let start = |salt| self.run_on(office, async move |it| it.answer_audit(RegionAsk::Barrier { salt }).await);
        let first = start(1);
        self.sleep(self.regions.latency_ms).await;
        if self.executor.timeout(u64::from(CHECKS_MAX) * 1_000_000, Promise::all([first, start(2)])).await.is_none() {
            self.oracle().broken(Invariant::I12, "two overlapping barriers never end".to_owned());
        }
    }

    /// The records of a key's owners in all regions.
    fn copies(&self, key: KeyNumber) -> Vec<(Place, Option<Bytes>)> {
        let mut copies = Vec::new();
        for ring in self.oracle().listed() {
            let world = self.ring(ring);
            let record =
                |node: usize| world.nodes[node].disk.records.get(&world.oracle.address(key).store_key).cloned();
            copies.extend(world.oracle.owners(key).iter().map(|&node| (Place { ring, node }, record(node))));
        }
        copies
    }
}
