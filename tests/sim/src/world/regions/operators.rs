//! Simulated operators for multi-region runs, who send commands to any node at any time. This module also injects the
//! loss of whole regions.

use std::{rc::Rc, sync::Arc};

use control::regions::{Command, Phase};
use dynamo::layout::{BucketProperties, ConflictRule, Level};

use super::{MultiRegionWorld, Place, Promise};
use crate::{
    oracle::regions::{name_of, ring_of},
    plan::Fault,
    world::operators::Intent,
    world::ring::identity,
};

/// The time between two attempts at a command that has to succeed.
const RETRY_MS: u64 = 400;

/// Maximum time until a node without a cross-region link is replaced.
const REPLACE_MS_MAX: u64 = 3_000;

/// Names of empty buckets. Operators change the consistency level of one, and make the other strong.
const BUCKET_TUNED: &str = "tuned";
const BUCKET_UPGRADED: &str = "upgraded";

impl MultiRegionWorld {
    pub(super) fn start_operators(self: &Rc<Self>) {
        self.spawn(Self::insist);
        for fault in self.plan.faults.on().filter(|fault| Fault::REGIONS.contains(fault) && fault.is_episode()) {
            self.spawn(async move |globe| {
                loop {
                    globe.sleep(globe.below(2 * u64::from(globe.plan.faults.rate(fault)))).await;
                    if !globe.has_active_faults.get() {
                        return;
                    }
                    globe.strike(fault);
                }
            });
        }
    }

    /// Keeps retrying the commands that must not be left incomplete.
    async fn insist(self: Rc<Self>) {
        loop {
            let (listed, is_idle) = (self.oracle.borrow().listed(), self.oracle.borrow().change().is_none());
            let is_strong = |ring: &usize| self.ring(*ring).newest().is_strong(BUCKET_UPGRADED);
            let missing = (0..self.regions.linked).find(|ring| self.oracle().rings[*ring].added_us.is_none());
            if listed.iter().any(|ring| self.oracle().rings[*ring].is_doomed) {
                Promise::all([self.force_remove(), self.force_remove()]).await;
            } else if let Some(ring) = self.refused_join() {
                self.send(self.office(), command(Fault::RemoveRegion, ring)).await;
            } else if listed.iter().any(is_strong) && !listed.iter().all(is_strong) {
                self.set_bucket(BUCKET_UPGRADED).await;
            } else if let Some(ring) = missing.filter(|_| is_idle) {
                self.send(self.office(), addition(ring)).await;
                self.rejoin(ring).await;
            }
            self.revive();
            self.sleep(RETRY_MS).await;
        }
    }

    pub(super) fn has_rejoins(&self) -> bool {
        self.has_active_faults.get() && self.plan.faults.rate(Fault::Rejoin) > 0
    }

    /// Sometimes cancels the join that a ring has just begun, and adds the ring again.
    async fn rejoin(&self, ring: usize) {
        let is_joining = self.oracle().change() == Some((ring, Phase::Joining));
        if is_joining && self.has_rejoins() && self.chance(self.plan.faults.rate(Fault::Rejoin)) {
            self.sleep(self.below(8 * self.regions.latency_ms)).await;
            self.send(self.office(), command(Fault::RemoveRegion, ring)).await;
            self.send(self.office(), addition(ring)).await;
            self.count_fault(Fault::Rejoin);
        }
    }

    /// A ring refuses to join if it has records from a cancelled join, or got a user before its first list. An empty
    /// ring must accept.
    fn refused_join(&self) -> Option<usize> {
        let mut oracle = self.oracle();
        let (ring, id) = (oracle.change()?.0, oracle.list()?.change?.region);
        let world = self.ring(ring);
        let has_old_id = |node: usize| world.region.stored[node].membership.iter().any(|known| known.me != id);
        let has_old_records = (0..world.nodes.len()).any(|node| has_old_id(node) && world.records(node) > 0);
        let stored = || world.region.stored.iter();
        let has_own_users = stored().all(|it| it.membership.is_none()) && stored().any(|it| it.users != 0);
        oracle.seen.region_own_users += u64::from(has_own_users);
        (has_old_records || has_own_users).then_some(ring)
    }

    fn strike(self: &Rc<Self>, fault: Fault) {
        let ring = self.below(self.rings.len() as u64) as usize;
        match fault {
            Fault::AddRegion | Fault::RemoveRegion | Fault::Promote => {
                self.send(self.office(), command(fault, ring));
                // A rival command at the same time, or a cancellation soon after.
                if self.chance(150) {
                    let fault = if self.chance(500) { fault } else { Fault::Promote };
                    self.send(self.office(), command(fault, (ring + 1) % self.rings.len()));
                } else if self.chance(200) {
                    self.spawn(Self::cancel_change);
                }
            }
            Fault::LoseRegion => self.lose(ring),
            Fault::SetBucket => {
                self.set_bucket(if self.chance(200) { BUCKET_UPGRADED } else { BUCKET_TUNED });
                let user = 1 << self.below(64);
                self.run_on(self.office(), async move |it| it.host().stored().users |= user);
            }
            Fault::UplinkCut if self.ring(ring).plan.faults.rate(Fault::Replace) > 0 => {
                let place = self.any_member(ring);
                self.disturb_link(fault, place);
                self.spawn(|globe| globe.replace_node(place));
            }
            _ => self.disturb_link(fault, self.any_member(ring)),
        }
        self.count_fault(fault);
    }

    fn count_fault(&self, fault: Fault) {
        let mut figures = self.figures.borrow_mut();
        figures.faults += 1;
        *figures.struck.entry(fault).or_default() += 1;
    }

    /// Replaces a node while records wait in its queues.
    async fn replace_node(self: Rc<Self>, Place { ring, node }: Place) {
        self.sleep(self.below(REPLACE_MS_MAX)).await;
        let mut world = self.ring(ring);
        let layout = Arc::clone(world.newest());
        if let Some(member) =
            layout.members.iter().find(|member| member.id == identity(node) && self.has_active_faults.get())
        {
            let changes = world.replacement(&layout, member);
            world.operate(node, changes, Intent::Commit);
        }
    }

    async fn cancel_change(self: Rc<Self>) {
        self.sleep(self.below(20 * self.regions.latency_ms)).await;
        let (change, primary) = (self.oracle.borrow().change(), self.oracle.borrow().primary());
        let command = match change.filter(|_| self.has_active_faults.get()) {
            Some((ring, Phase::Joining)) => command(Fault::RemoveRegion, ring),
            Some((ring, Phase::Draining | Phase::Leaving)) => addition(ring),
            Some((_, Phase::Preparing | Phase::Promoting)) => command(Fault::Promote, primary),
            Some((_, Phase::Recovering)) | None => return,
        };
        self.seen().region_cancellations += 1;
        self.send(self.office(), command);
    }

    /// Gives up a region, if another one knows that it is active. A secondary may keep running.
    fn lose(&self, ring: usize) {
        let listed = self.oracle().listed();
        let can_take_over = |heir: &usize| {
            let version = self.oracle().rings[*heir].opened_version;
            let knows = |place: &Place| Some(self.ring(*heir).role(place.node).term) >= version;
            *heir != ring && self.oracle.borrow().is_open(*heir) && self.members(*heir).iter().any(knows)
        };
        let is_busy = listed.iter().any(|ring| self.oracle().rings[*ring].is_doomed);
        if !is_busy && listed.contains(&ring) && listed.iter().any(can_take_over) {
            self.log(|| format!("operators give up r{ring}"));
            self.oracle().rings[ring].is_doomed = true;
            if self.oracle().primary() == ring || self.chance(300) {
                self.destroy(ring);
            }
        }
    }

    pub(super) fn destroy(&self, ring: usize) {
        (0..self.rings.len()).for_each(|other| self.ring(other).feeds.has_lost_region = true);
        let mut world = self.ring(ring);
        for node in 0..world.nodes.len() {
            world.stop(node);
            world.nodes[node].is_out = true;
        }
        self.oracle().destroyed(ring);
    }

    /// A lost region may return with its data, once all other nodes know of its removal.
    fn revive(&self) {
        let (listed, term) = (self.oracle.borrow().listed(), self.oracle.borrow().term());
        for ring in (0..self.rings.len())
            .filter(|ring| !listed.contains(ring) && self.ring(*ring).nodes.iter().all(|it| it.is_out))
        {
            let mut nodes = listed.iter().flat_map(|ring| self.members(*ring));
            if self.chance(100) && nodes.all(|place| self.ring(place.ring).role(place.node).term == term) {
                let mut world = self.ring(ring);
                for node in 0..world.nodes.len() {
                    world.nodes[node].is_out = false;
                    world.start(node);
                }
                self.seen().region_returns += 1;
            }
        }
    }

    fn force_remove(&self) -> Promise<Option<()>> {
        let primary = self.oracle().primary();
        if self.oracle().rings[primary].is_doomed {
            self.destroy(primary);
        }
        let office = self.office();
        let known = self.ring(office.ring).region.stored[office.node].membership.clone();
        let rings = known.iter().flat_map(|known| &known.list.regions).map(ring_of);
        let lost: Vec<usize> = rings.filter(|ring| self.oracle().rings[*ring].is_doomed).collect();
        // A takeover is refused while any region that it removes still responds.
        if lost.contains(&primary) {
            lost.iter().filter(|ring| **ring != primary).for_each(|ring| self.destroy(*ring));
        }
        let names: Vec<String> = lost.into_iter().map(name_of).collect();
        if names.is_empty() { Promise::of(None) } else { self.send(office, Command::ForceRemove { names }) }
    }

    fn set_bucket(&self, name: &'static str) -> Promise<Option<()>> {
        let mut after = BucketProperties::default();
        match name {
            BUCKET_UPGRADED => after.conflict_rule = ConflictRule::Strong,
            _ => after.level = self.pick(&[Level::One, Level::Available, Level::Quorum]),
        }
        let primary = self.oracle().primary();
        let before = self.ring(primary).newest().bucket(name);
        self.run_on(self.office(), async move |it| {
            let result = it.set_bucket(name.to_owned(), before, after).await;
            it.host().globe.log(|| format!("setting bucket {name} ends: {result:?}"));
            it.host().globe.seen().region_bucket_changes += u64::from(result == Ok(true));
        })
    }

    pub(super) fn send(&self, office: Place, mut command: Command) -> Promise<Option<()>> {
        if let Command::Add { own_name, .. } = &mut command {
            *own_name = (office.ring == 0).then(|| name_of(0));
        }
        self.log(|| format!("{office} gets {command:?}"));
        let running = Rc::clone(&self.commands);
        self.run_on(office, async move |it| {
            let result = it.command(command.clone()).await.map_err(|failure| failure.message);
            it.host().globe.log(|| format!("{office} ends {command:?}: {result:?}"));
            drop(running);
        })
    }

    pub(super) fn has_commands(&self) -> bool {
        Rc::strong_count(&self.commands) > 1
    }

    /// The node to which an operator connects.
    fn office(&self) -> Place {
        let mut rings = self.oracle().listed();
        rings.retain(|ring| !self.oracle().rings[*ring].is_doomed);
        self.any_member(self.pick(&rings))
    }
}

fn command(fault: Fault, ring: usize) -> Command {
    match fault {
        Fault::AddRegion => addition(ring),
        Fault::RemoveRegion => Command::Remove { name: name_of(ring) },
        _ => Command::Promote { name: name_of(ring) },
    }
}

fn addition(ring: usize) -> Command {
    Command::Add { name: name_of(ring), endpoints: vec![name_of(ring)], own_name: None, own_endpoints: Vec::new() }
}
