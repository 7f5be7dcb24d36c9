//! Checks each layout that the autopilot (automatic ring changes) proposes, for invariant I18. It compares the layout
//! with the previous one and with what really happened: which changes were requested, and which nodes could reach each
//! other. It is independent of the autopilot's rules, timers and settings.

use std::collections::{BTreeMap, BTreeSet};

use dynamo::{
    autopilot::Policy,
    ident::NodeId,
    layout::{Layout, Member, MemberState},
    tick::Tick,
};

/// Pairs of nodes that can complete an RPC in this round, listed in both orders. A running node reaches itself.
pub type Links = BTreeSet<(NodeId, NodeId)>;

/// An operator's instruction to the autopilot.
#[derive(Clone, Copy, Debug)]
pub enum Instruction {
    Pause(bool),
    Leave { node: NodeId, epoch: u64 },
    Maintenance { node: NodeId, epoch: u64, is_set: bool },
}

/// The instructions that are in force.
#[derive(Debug, Default)]
pub struct Orders {
    pub is_paused: bool,
    pub leaves: BTreeSet<NodeId>,
    pub maintenance: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
pub struct Facts {
    pub instructions: Vec<Instruction>,
    /// The nodes that asked to join, each with the node it wants to replace.
    pub newcomers: BTreeMap<NodeId, (Member, Option<NodeId>)>,
    /// The present addresses of nodes that have moved.
    pub addresses: BTreeMap<NodeId, String>,
    /// Dead nodes whose removal was proposed. Entries never expire, because runs are shorter than a day.
    removed: BTreeSet<NodeId>,
    pub links: Links,
    /// For each observer and node: the time, on the observer's clock, since which neither it nor a majority of its
    /// Paxos acceptors can reach the node.
    down_since: BTreeMap<(NodeId, NodeId), Tick>,
}

#[derive(Debug)]
pub struct Proposal<'a> {
    pub leader: NodeId,
    pub now: Tick,
    pub policy: Policy,
    /// The operators' instructions that have reached the leader.
    pub orders: Orders,
    pub old: &'a Layout,
    pub new: &'a Layout,
}

impl Facts {
    /// Returns the combined effect of the first `count` instructions. An instruction about a node lapses once a later
    /// layout marks that node as leaving.
    pub fn orders(&self, count: usize, layouts: &[&Layout]) -> Orders {
        let stayed = |node, epoch| layouts.iter().all(|layout| layout.epoch <= epoch || is_active(layout, node));
        let mut orders = Orders::default();
        for instruction in &self.instructions[..count] {
            match *instruction {
                Instruction::Pause(is_paused) => orders.is_paused = is_paused,
                Instruction::Leave { node, epoch } => orders.leaves.extend(stayed(node, epoch).then_some(node)),
                Instruction::Maintenance { node, epoch, is_set } => {
                    orders.maintenance.remove(&node);
                    orders.maintenance.extend((is_set && stayed(node, epoch)).then_some(node));
                }
            }
        }
        orders
    }

    /// Called in every round for every node, whether or not it runs or leads.
    pub fn observe(&mut self, observer: NodeId, now: Tick, layout: &Layout) {
        for node in layout.members.iter().map(|member| member.id) {
            let acceptors = layout.electors.iter().filter_map(|index| layout.member(*index));
            let reaching = acceptors.filter(|acceptor| self.reaches(acceptor.id, node)).count();
            if self.reaches(observer, node) || 2 * reaching > layout.electors.len() {
                self.down_since.remove(&(observer, node));
            } else {
                self.down_since.entry((observer, node)).or_insert(now);
            }
        }
    }

    pub fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        self.links.contains(&(from, to))
    }

    pub fn judge(&mut self, proposal: &Proposal<'_>) -> Result<(), String> {
        let Proposal { old, new, .. } = *proposal;
        require(!proposal.orders.is_paused, "the autopilot is paused")?;
        require(old.members != new.members, "no member changes")?;
        require((old.replicas, &old.buckets) == (new.replicas, &new.buckets), "N or a bucket changes")?;
        require(
            is_large_enough(old, &active(new).collect::<Vec<_>>(), &proposal.policy),
            "too few nodes or zones remain",
        )?;
        for member in &new.members {
            self.judge_member(proposal, member).map_err(|why| format!("{} {why}", member.name))?;
        }
        for (layout, partition) in (0..old.partitions()).flat_map(|partition| [(old, partition), (new, partition)]) {
            let owners = || layout.owners(partition).filter_map(|index| layout.member(index));
            let kept = || owners().filter(|owner| owner.state != MemberState::Lost);
            let reached = kept().filter(|owner| self.reaches(proposal.leader, owner.id)).count();
            require(
                old.slots == new.slots || kept().next().is_none() || 2 * reached > kept().count(),
                "a partition lacks a majority of its owners",
            )?;
        }
        Ok(())
    }

    fn judge_member(&mut self, proposal: &Proposal<'_>, after: &Member) -> Result<(), String> {
        let answers = self.reaches(proposal.leader, after.id);
        let Some(before) = proposal.old.members.iter().find(|before| before.id == after.id) else {
            let has_asked = self.newcomers.get(&after.id).is_some_and(|(member, _)| member == after);
            return require(has_asked && answers, "joins without asking for it, or without answering");
        };
        require((before.weight, &before.zone) == (after.weight, &after.zone), "gets another weight or zone")?;
        if before.addresses != after.addresses && after.state != MemberState::Gone {
            let is_there = answers && self.addresses.get(&after.id) == after.addresses.first();
            require(is_there, "gets an address at which it does not answer")?;
        }
        match (before.state, after.state) {
            (MemberState::Active, MemberState::Leaving) => self.judge_leave(proposal, after.id),
            (MemberState::Leaving | MemberState::Lost, MemberState::Gone) => Ok(()),
            // Only a force-removal can make an operator need --allow-data-loss.
            (before, after) => require(before == after, "is force-removed or taken back"),
        }
    }

    fn judge_leave(&mut self, proposal: &Proposal<'_>, node: NodeId) -> Result<(), String> {
        let Proposal { leader, now, policy, old, new, .. } = *proposal;
        if proposal.orders.leaves.contains(&node) {
            return Ok(());
        }
        let down_ms = self.down_since.get(&(leader, node)).map(|since| now.since(*since));
        let down_ms = down_ms.ok_or("leaves although the leader or most acceptors reach it")?;
        let mut heirs = self.newcomers.iter().filter(|(_, (_, replaces))| *replaces == Some(node));
        if heirs.any(|(heir, _)| is_active(new, *heir) && !is_active(old, *heir)) {
            return require(down_ms >= policy.join_delay_ms, "is replaced too early");
        }
        require(policy.remove_dead_after_ms.is_some_and(|after_ms| down_ms >= after_ms), "is removed too early")?;
        require(!proposal.orders.maintenance.contains(&node), "is removed during its maintenance")?;
        // The manual's limit: one node, or 5% of them.
        let limit = (active(old).count() / 20).max(1);
        let others_down = active(old).filter(|other| other.id != node && !self.reaches(leader, other.id)).count();
        require(others_down < limit, "is removed during an outage")?;
        self.removed.insert(node);
        require(self.removed.len() <= limit, "exceeds the removals of a day")
    }
}

/// Whether a ring may change to these active members.
pub fn is_large_enough(old: &Layout, remaining: &[&Member], policy: &Policy) -> bool {
    let zones = |members: &[&Member]| members.iter().map(|member| &member.zone).collect::<BTreeSet<_>>().len();
    let (before, replicas) = (active(old).collect::<Vec<_>>(), usize::from(old.replicas));
    remaining.len() >= before.len().min(replicas.max(policy.min_nodes as usize))
        && zones(remaining) >= zones(&before).min(replicas)
}

pub fn active(layout: &Layout) -> impl Iterator<Item = &Member> {
    layout.members.iter().filter(|member| member.state == MemberState::Active)
}

pub fn is_active(layout: &Layout, node: NodeId) -> bool {
    active(layout).any(|member| member.id == node)
}

fn require(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}
