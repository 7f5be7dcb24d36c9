//! Runs the real autopilot (automatic ring changes) on every simulated node, in synchronized rounds. Each round
//! randomly chooses which links work. Requests for status reports use those links and take no time, so that the oracle
//! knows exactly which nodes could reach each other. Paxos votes use the simulated network.

mod incidents;
pub(super) mod liveness;

use control::{ClusterState, ring::own_changes, upgrade::exchange_settings};
use dynamo::{
    autopilot::{Action, Autopilot, Commit, Options},
    ident::NodeId,
    layout::Layout,
};

use super::{WALL_MS, World, executor::Promise, host::NodeHost, queue::Event, ring::identity};
use crate::{
    invariant::Invariant,
    oracle::autopilot::{Facts, Links, Orders, Proposal},
    plan::Fault,
};

const ROUND_US: u64 = 500_000;

/// Autopilot options. The maximum gap between rounds is under two rounds on the slowest clock, so that the checker can
/// verify timers exactly.
const OPTIONS: Options = Options { round_gap_ms_max: 800, splits_partitions: false };

/// Name of a setting that has one byte per operator instruction that a node has received. Only the checker reads it.
const INSTRUCTIONS: &str = "sim.instructions";

/// Probability per thousand rounds that a node gossips its settings and repeats its own requests.
const GOSSIPS: u32 = 200;

#[derive(Debug, Default)]
pub(super) struct Piloting {
    /// False in runs without the autopilot, and after its final check.
    is_on: bool,
    /// The tasks that wait for the next round, each with its node.
    sleepers: Vec<(usize, Promise<()>)>,
    facts: Facts,
    /// When operators will clear the staged changes, and resume the autopilot.
    clear_at_us: Option<u64>,
    resume_at_us: Option<u64>,
}

impl World {
    pub(super) fn start_autopilot(&mut self) {
        let Some(policy) = self.plan.autopilot else { return };
        for node in 0..self.plan.nodes {
            self.edit_settings(node, |it| {
                policy.entries().iter().for_each(|entry| entry.write(it, WALL_MS, identity(0)))
            });
        }
        self.piloting.is_on = true;
        self.queue.push(ROUND_US, Event::AutopilotRound);
    }

    pub(super) fn start_pilot(&mut self, node: usize) {
        if self.piloting.is_on {
            let first_round = self.next_round(node);
            self.spawn(node, async |host| {
                first_round.await;
                control::autopilot::run(&host.in_rounds(), Autopilot::new(OPTIONS)).await;
            });
            self.spawn(node, |host| gossip(host.in_rounds()));
        }
    }

    pub(super) fn next_round(&mut self, node: usize) -> Promise<()> {
        let begun = Promise::new();
        self.piloting.sleepers.push((node, begun.clone()));
        begun
    }

    pub(super) fn autopilot_round(&mut self) {
        if !self.piloting.is_on {
            return;
        }
        self.queue.push(self.now_us + ROUND_US, Event::AutopilotRound);
        self.follow_up();
        self.piloting.facts.links = self.links();
        for (node, state) in self.nodes.iter().enumerate() {
            self.piloting.facts.observe(identity(node), state.tick(self.now_us), state.ring.newest());
        }
        let is_awake = |(node, _): &mut (usize, _)| self.nodes[*node].paused_until_us <= self.now_us;
        self.piloting.sleepers.extract_if(.., is_awake).for_each(|(_, begun)| begun.set(()));
    }

    fn links(&mut self) -> Links {
        let runs =
            |node: &usize| self.nodes[*node].process.is_some() && self.nodes[*node].paused_until_us <= self.now_us;
        let running: Vec<usize> = (0..self.plan.nodes).filter(runs).collect();
        let mut links = Vec::new();
        for (at, &one) in running.iter().enumerate() {
            for &other in &running[at..] {
                if one == other || self.network.is_whole(one, other) && !self.draw_fault(Fault::Loss) {
                    links.extend([(identity(one), identity(other)), (identity(other), identity(one))]);
                }
            }
        }
        links.into_iter().collect()
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.piloting.facts.reaches(identity(from), identity(to))
    }

    /// The address of a node that has moved.
    pub(super) fn new_address(&self, node: NodeId) -> Option<String> {
        self.piloting.facts.addresses.get(&node).cloned()
    }

    pub(super) fn judge_autopilot(&mut self, node: usize, Commit { action, changes, plan }: &Commit) {
        let (state, policy) = (&self.nodes[node], self.plan.autopilot.expect("the autopilot is on"));
        let (old, new) = (state.ring.newest(), &plan.layout);
        let what = || format!("n{node}'s autopilot proposes layout {} ({action:?})", new.epoch);
        self.trace.line(self.now_us, || format!("{}: {changes:?}", what()));
        let orders = self.orders(state.tables.settings().get(INSTRUCTIONS).map_or(0, <[u8]>::len), old.epoch);
        let proposal = Proposal { leader: identity(node), now: state.tick(self.now_us), policy, orders, old, new };
        if let Err(why) = self.piloting.facts.judge(&proposal) {
            self.oracle.broken(Invariant::I18, || format!("{}, but {why}", what()));
        }
        let seen = &mut self.figures.sometimes;
        seen.autopilot_failovers += u64::from(old.index_of(identity(node)) != old.electors.first().copied());
        *match action {
            Action::Address => &mut seen.autopilot_addresses,
            Action::Replace => &mut seen.autopilot_replacements,
            Action::Join => &mut seen.autopilot_joins,
            Action::Leave => &mut seen.autopilot_leaves,
            Action::RemoveDead => &mut seen.autopilot_removals,
            Action::Forget => &mut seen.autopilot_forgets,
        } += 1;
    }

    fn orders(&self, instructions: usize, epoch: u64) -> Orders {
        let layouts: Vec<&Layout> = self.decided.range(..=epoch).map(|(_, layout)| &**layout).collect();
        self.piloting.facts.orders(instructions, &layouts)
    }
}

/// Stands for the daemon's background tasks. A request that an operator has cleared is staged again, as after a restart.
async fn gossip(host: NodeHost) {
    for round in 0..u64::MAX {
        let begun = host.world().next_round(host.node);
        begun.await;
        if round > 0 && !host.world().random.chance(GOSSIPS) {
            continue;
        }
        let (layout, changes) = (host.layout(), host.world().own_changes(host.node));
        let peer = host.world().random.pick(&layout.members);
        // The peer may be unreachable.
        let _ = exchange_settings(&host, peer, None).await;
        if !changes.is_empty() {
            own_changes::publish(&host, &layout, &changes).await;
        }
    }
}
