//! Simulates several regions in one thread. Each region's ring is a [`World`] with its own events and faults, and each
//! of its processes also runs the real cross-region [`Replicator`]. Replicators, clients and operators are tasks of one
//! deterministic executor.

use std::{
    cell::{Cell, RefCell, RefMut},
    collections::BTreeMap,
    fmt,
    rc::Rc,
};

use control::regions::Replicator;
use dynamo::coordinator::RegionWork;

use super::{
    Simulation, World,
    executor::{Executor, Promise},
    ring::identity,
};
use crate::{
    figures::{Figures, Sometimes},
    invariant::Invariant,
    oracle::regions::RegionOracle,
    plan::{Plan, Regions, Script},
    random::Random,
    runs::Run,
    trace::Trace,
};

mod absence;
mod checks;
mod clients;
mod failover;
mod generations;
mod hooks;
mod host;
mod links;
mod old_copies;
mod operators;
mod script;

pub(super) use hooks::{Notice, RegionState};
use host::SimHost;
use links::Links;

/// The maximum number of task polls in a run; more means an endless loop.
const POLLS_MAX: u64 = 3_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    ring: usize,
    node: usize,
}

/// The state of a multi-region run. No cell stays borrowed across an `await` or a call into a replicator.
struct MultiRegionWorld {
    plan: Plan,
    regions: Regions,
    rings: Vec<RefCell<Simulation>>,
    executor: Executor<Place>,
    /// The replicators of the running processes.
    replicators: RefCell<BTreeMap<Place, Rc<Replicator<SimHost>>>>,
    links: RefCell<Links>,
    oracle: RefCell<RegionOracle>,
    random: RefCell<Random>,
    trace: RefCell<Trace>,
    figures: RefCell<Figures>,
    /// Whether faults still happen.
    has_active_faults: Cell<bool>,
    /// A reference count of running operator commands, each of which holds a clone.
    commands: Rc<()>,
}

/// Runs a plan to its end or to the first broken invariant.
pub fn run(plan: &Plan, regions: &Regions, is_shown: bool) -> Run {
    let ring = |ring: usize| {
        let mut world = Simulation::new(plan.of_ring(regions, ring), is_shown);
        world.trace.set_prefix(format!("r{ring} "));
        world.nodes.iter_mut().for_each(|node| node.wall_offset_ms = regions.rings[ring].skew_ms as i64);
        (0..world.plan.nodes).for_each(|node| world.reset_time(node));
        RefCell::new(world)
    };
    let rings: Vec<_> = (0..regions.rings.len()).map(ring).collect();
    let transactions = rings[0].borrow().transactions.clone();
    rings.iter().for_each(|world| world.borrow_mut().transactions = transactions.clone());
    let globe = Rc::new(MultiRegionWorld {
        plan: plan.clone(),
        regions: regions.clone(),
        rings,
        executor: Executor::default(),
        replicators: RefCell::default(),
        links: RefCell::default(),
        oracle: RefCell::new(RegionOracle::new(regions, plan)),
        random: RefCell::new(Random::new(plan.seed ^ 0x610b)),
        trace: RefCell::new(Trace::new(is_shown)),
        figures: RefCell::default(),
        has_active_faults: Cell::new(true),
        commands: Rc::default(),
    });
    let end = globe.spawn(async |globe| {
        globe.start_operators();
        globe.spawn(MultiRegionWorld::watch_passes);
        match globe.regions.script {
            Some(Script::OldCopies) => return globe.start_from_old_copies().await,
            Some(Script::VoteAfterPromotions) => globe.vote_after_promotions().await,
            Some(Script::LosePrimaryDuringRemoval) => globe.lose_primary_during_removal().await,
            Some(Script::TouchWhileCutOff) => globe.touch_while_cut_off().await,
            Some(Script::MissTouch) => globe.miss_touch().await,
            Some(Script::CallDepartedGateway) => globe.call_departed_gateway().await,
            Some(Script::PauseGateway(ring)) => globe.pause_gateway(ring).await,
            Some(Script::OnlyAcceptorLeaves) => globe.remove_only_acceptor().await,
            Some(Script::LoseReplacedAcceptor) => globe.lose_replaced_acceptor().await,
            Some(Script::AbsentAcceptor) => globe.hand_over_to_absent_acceptor().await,
            Some(Script::AbandonSeal) => globe.abandon_seal().await,
            Some(Script::HandOverVote) => globe.hand_over_vote().await,
            Some(Script::DamagedSoleSource) => globe.move_from_damaged_owner().await,
            Some(Script::LoseGenerations) => globe.lose_generations().await,
            None => globe.run_clients().await,
        }
        globe.converge().await;
    });
    while !end.is_set() && globe.oracle().violation.is_none() {
        globe.step();
    }
    globe.finish()
}

impl MultiRegionWorld {
    /// Handles one notice, task, timer or event, in this order of priority.
    fn step(self: &Rc<Self>) {
        for (ring, world) in self.rings.iter().enumerate() {
            let notice = world.borrow_mut().region.notices.pop_front();
            if let Some((node, notice)) = notice {
                return self.take_notice(Place { ring, node }, notice);
            }
        }
        if let Some(task) = self.executor.poll_next(|place| self.ring(place.ring).nodes[place.node].paused_until_us) {
            self.trace.borrow_mut().mix(&[self.now_us(), task]);
            if self.trace.borrow().events() > POLLS_MAX {
                self.oracle().broken(Invariant::I12, "a task of a replicator never rests".to_owned());
            }
            return;
        }
        for (ring, world) in self.rings.iter().enumerate() {
            world.borrow_mut().now_us = self.now_us();
            if world.borrow_mut().run_tasks() {
                return self.collect_violation(ring);
            }
        }
        let events = self.rings.iter().enumerate();
        let next = events.filter_map(|(ring, world)| Some((world.borrow().queue.next_us()?, ring))).min();
        if !self.executor.advance(next.map_or(u64::MAX, |(at_us, _)| at_us))
            && let Some((_, ring)) = next
        {
            self.rings[ring].borrow_mut().handle_next_event();
            self.collect_violation(ring);
        }
    }

    fn collect_violation(&self, ring: usize) {
        if let Some(violation) = self.rings[ring].borrow().violation() {
            self.oracle().broken(violation.invariant, format!("in r{ring}, {}", violation.what));
        }
    }

    fn take_notice(self: &Rc<Self>, place: Place, notice: Notice) {
        let Place { ring, node } = place;
        match notice {
            Notice::Started => {
                let replicator = Replicator::start(SimHost::new(self, place), self.regions.config);
                self.replicators.borrow_mut().insert(place, replicator);
                self.run_on(place, host::gossip);
            }
            Notice::Stopped => {
                self.replicators.borrow_mut().remove(&place);
                self.executor.cancel(|owner| owner == Some(place));
            }
            Notice::ClockJumped(offset_ms) => self.oracle().clock_jumped(offset_ms),
            Notice::Work(work) => self.pass_work(place, work),
            Notice::NewerTerm(peer) => drop(self.run_on(place, async move |it| it.learn_from(peer).await)),
            Notice::Ask(ask, reply) => drop(self.run_on(place, async move |it| reply.set(it.answer_audit(ask).await))),
            Notice::Drain(drained) => drop(self.run_on(place, async move |it| drained.set(it.drain().await))),
            Notice::Sync(keys) => {
                drop(self.run_on(place, async |it| keys.into_iter().for_each(|key| it.stream(key, None))))
            }
            Notice::Evicting(key, action, outcome) => {
                self.spawn(async move |globe| globe.judge_eviction(ring, key, action, outcome).await);
            }
            Notice::Minted(key, record) => self.oracle().minted(key, &record),
            Notice::Collapsed { key, before, after } => self.oracle().collapsed(key, &before, &after),
            Notice::Removed { key, before, after } => {
                self.oracle().removed(ring, key, &before, after.as_ref());
                let is_counted = after.is_none() && self.has_absent_member();
                self.seen().region_reaped_with_absent += u64::from(is_counted);
            }
            Notice::Committed(key, record) => {
                self.check_frame(place, &record);
                self.oracle().committed((ring, node), key, &record);
            }
        }
    }

    fn pass_work(&self, place: Place, work: RegionWork) {
        let Some(replicator) = self.replicator(place) else { return };
        match work {
            RegionWork::Stream { store_key, record } => replicator.stream(store_key, Some(record)),
            RegionWork::Replicate { request, write, deadline } => {
                let replies = replicator.replicate(vec![*write], deadline);
                self.run_on(place, async move |it| it.host().reply(request, replies.await));
            }
            RegionWork::Forward { request, operation, deadline } => {
                self.seen().region_forwards += 1;
                self.run_on(place, async move |it| {
                    it.host().reply(request, it.forward(vec![*operation], deadline).await);
                });
            }
        }
    }

    /// Starts a task that belongs to no process.
    fn spawn<F: Future + 'static>(self: &Rc<Self>, task: impl FnOnce(Rc<Self>) -> F) -> Promise<Option<F::Output>> {
        self.executor.spawn_joinable(None, task(Rc::clone(self)))
    }

    /// Starts a task in a node's process. Its result is `None` if that is down or ends first.
    fn run_on<F: Future + 'static>(
        &self,
        place: Place,
        task: impl FnOnce(Rc<Replicator<SimHost>>) -> F,
    ) -> Promise<Option<F::Output>> {
        match self.replicator(place) {
            Some(replicator) => self.executor.spawn_joinable(Some(place), task(replicator)),
            None => Promise::of(None),
        }
    }

    fn replicator(&self, place: Place) -> Option<Rc<Replicator<SimHost>>> {
        self.replicators.borrow().get(&place).cloned()
    }

    /// A ring, with its clock brought up to date.
    fn ring(&self, ring: usize) -> RefMut<'_, World> {
        let mut world = self.rings[ring].borrow_mut();
        world.now_us = self.now_us();
        RefMut::map(world, |world| &mut **world)
    }

    /// The members of a ring, running or not.
    fn members(&self, ring: usize) -> Vec<Place> {
        let world = self.ring(ring);
        (0..world.nodes.len()).filter(|node| world.is_member(*node)).map(|node| Place { ring, node }).collect()
    }

    /// Whether an active member of a linked region has been absent for longer than a removal takes.
    fn has_absent_member(&self) -> bool {
        let (listed, now_us) = (self.oracle().listed(), self.now_us());
        let is_absent = |Place { ring, node }| {
            let world = self.ring(ring);
            let (absent, layout) = (&world.nodes[node].absent_us, world.newest());
            (absent.start + 2_000_000..absent.end).contains(&now_us)
                && layout.index_of(identity(node)).is_some_and(|it| layout.is_active(it))
        };
        listed.len() > 1 && listed.into_iter().flat_map(|ring| self.members(ring)).any(is_absent)
    }

    fn any_member(&self, ring: usize) -> Place {
        self.pick(&self.members(ring))
    }

    fn pick<T: Copy>(&self, from: &[T]) -> T {
        *self.random.borrow_mut().pick(from)
    }

    fn chance(&self, share: u32) -> bool {
        self.random.borrow_mut().chance(share)
    }

    fn below(&self, end: u64) -> u64 {
        self.random.borrow_mut().below(end)
    }

    fn now_us(&self) -> u64 {
        self.executor.now_us()
    }

    async fn sleep(&self, duration_ms: u64) {
        self.executor.sleep(duration_ms * 1_000).await;
    }

    fn oracle(&self) -> RefMut<'_, RegionOracle> {
        let mut oracle = self.oracle.borrow_mut();
        oracle.now_us = self.now_us();
        oracle
    }

    fn seen(&self) -> RefMut<'_, Sometimes> {
        RefMut::map(self.oracle(), |oracle| &mut oracle.seen)
    }

    fn log(&self, text: impl FnOnce() -> String) {
        self.trace.borrow().line(self.now_us(), text);
    }

    fn finish(&self) -> Run {
        // Tasks and replicators refer to the globe, which would never be freed.
        self.executor.cancel(|_| true);
        self.replicators.take();
        let (mut figures, mut trace) = (self.figures.take(), self.trace.take());
        for world in &self.rings {
            let mut world = world.borrow_mut();
            world.finish();
            trace.mix(&[world.hash()]);
            figures += world.figures().clone();
        }
        figures.sometimes += *self.seen();
        figures.events += trace.events();
        figures.simulated_us = self.now_us();
        Run { hash: trace.hash(), figures, violation: self.oracle().violation.take() }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "r{} n{}", self.ring, self.node)
    }
}
