//! Simulated operators, who change the ring through the real procedures: they stage changes, review the plan, and
//! commit it.

use std::{rc::Rc, sync::Arc};

use control::{
    ClusterState,
    regions::sealed_epoch,
    ring::{buckets, commit, custodians, plan, rollout},
};
use dynamo::{
    acceptor::{Acceptor, AcceptorReply, Ballot},
    custody::SETTING_FALLBACKS,
    layout::{BucketProperties, ConflictRule, Layout, Member, MemberState},
    operation::{ErrorCode, Failure},
    planner::plan_hash,
    staging::{Change, changes_to_revert},
};
use schema::convert::{CommitRequest, CommitResult, PlanReport, SetBucket, StagedPlan};

use super::{
    Simulation, World,
    executor::Promise,
    host::NodeHost,
    ring::{identity, number},
};
use crate::{invariant::Invariant, plan::Fault};

/// The maximum number of partition bits in a run.
const BITS_MAX: u8 = 6;

/// What an operator does with a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    Review,
    Commit,
    /// Commit it just as another operator stages a change.
    RaceOperator,
    /// Commit it just as an application creates a bucket, which proposes another layout for the same epoch.
    RaceBucket,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Committed,
    /// There is no plan, or it would lose data.
    Refused,
    /// A fault or another change got in the way.
    Interrupted,
}

impl Simulation {
    /// Runs an operator's ring change until the condition `holds`.
    pub fn change_ring_until(&mut self, office: usize, change: Change, holds: impl Fn(&Self) -> bool) {
        let session = self.operate(office, vec![change], Intent::Commit);
        while !holds(self) {
            assert!(!session.is_set(), "the session has ended first");
            self.step();
        }
    }
}

impl World {
    pub fn is_sealed(&self, node: usize) -> bool {
        sealed_epoch(&self.nodes[node].tables.settings()) == self.newest().epoch
    }

    /// True if a node has accepted a Paxos proposal for a layout that no node knows to be decided.
    pub fn has_accepted(&self, node: usize) -> bool {
        let (layout, ballot) = (self.newest(), Ballot { round: u64::MAX, ..Ballot::NONE });
        let mut copy = Acceptor::restore(layout.epoch, self.nodes[node].promises.as_deref());
        matches!(copy.prepare(identity(node), layout, layout.epoch + 1, ballot), AcceptorReply::Promised(Some(_)))
    }

    pub(super) fn administrate(&mut self, fault: Fault) -> bool {
        if fault == Fault::ForceRemove {
            return self.force_remove();
        }
        let Some(node) = self.administered_node() else { return false };
        // Lost nodes are replaced first: without them no rebalance can finish, and few can start.
        let fault = if self.lost_member().is_some() { Fault::Replace } else { fault };
        let (changes, intent) = match fault {
            Fault::DoubleCommit if self.random.chance(300) => (self.any_change(node), Intent::RaceOperator),
            Fault::DoubleCommit => (self.any_change(node), Intent::RaceBucket),
            _ => (self.changes_for(node, fault), Intent::Commit),
        };
        let is_due = !changes.is_empty() || self.has_lost_owners();
        if is_due {
            self.operate(node, changes, intent);
        }
        is_due
    }

    /// A node that an administrator can use: a running member.
    pub(super) fn administered_node(&mut self) -> Option<usize> {
        let there: Vec<usize> =
            (0..self.plan.nodes).filter(|node| self.nodes[*node].process.is_some() && self.is_member(*node)).collect();
        (!there.is_empty()).then(|| *self.random.pick(&there))
    }

    pub(super) fn any_change(&mut self, node: usize) -> Vec<Change> {
        let fault = *self.random.pick(&[Fault::Join, Fault::Leave, Fault::Replace, Fault::Reweight]);
        self.changes_for(node, fault)
    }

    fn changes_for(&mut self, node: usize, fault: Fault) -> Vec<Change> {
        let layout = Arc::clone(self.nodes[node].ring.newest());
        let active: Vec<Member> =
            layout.members.iter().filter(|member| member.state == MemberState::Active).cloned().collect();
        if active.is_empty() {
            return Vec::new();
        }
        let member = self.random.pick(&active).clone();
        match fault {
            Fault::Join => self.newcomer(&layout, None).map(Change::Join).into_iter().collect(),
            Fault::Leave if active.len() > 2 => vec![Change::Leave(member.id)],
            Fault::Replace => {
                let lost = active.iter().find(|member| self.nodes[number(member.id)].is_out).cloned();
                self.replacement(&layout, &lost.unwrap_or(member))
            }
            Fault::Reweight => vec![Change::Reweight { node: member.id, weight: self.random.between(1, 4) as u32 }],
            Fault::Abort => {
                let mut changes = self.nodes[node]
                    .ring
                    .layout(layout.epoch - 1)
                    .map_or(Vec::new(), |before| changes_to_revert(before, &layout));
                // The server refuses to stage bucket changes in a region.
                changes.retain(|change| !matches!(change, Change::Bucket { .. }));
                changes
            }
            Fault::ChangeN => vec![Change::Replicas(self.random.between(2, 5) as u8)],
            Fault::DoubleQ if layout.partition_bits < BITS_MAX => {
                vec![Change::PartitionBits(layout.partition_bits + 1)]
            }
            _ => Vec::new(),
        }
    }

    /// A new node, started and ready to join.
    fn newcomer(&mut self, layout: &Arc<Layout>, zone: Option<String>) -> Option<Member> {
        let node = (0..self.plan.nodes)
            .find(|node| !self.was_member(*node) && !self.nodes[*node].is_out && !self.has_asked_to_join(*node))?;
        Some(self.start_spare(node, layout, zone))
    }

    pub(super) fn start_spare(&mut self, node: usize, layout: &Arc<Layout>, zone: Option<String>) -> Member {
        let zones = self.plan.zones;
        if std::mem::take(&mut self.nodes[node].is_waiting) {
            self.nodes[node].ring = Arc::new(dynamo::ring::Ring::new(Arc::clone(layout)));
            self.start(node);
        }
        Member {
            id: identity(node),
            zone: zone.unwrap_or_else(|| format!("z{}", node % zones)),
            addresses: vec![format!("n{node}:1")],
            ..Member::numbered(node as u16)
        }
    }

    pub(super) fn replacement(&mut self, layout: &Arc<Layout>, old: &Member) -> Vec<Change> {
        let Some(new) = self.newcomer(layout, Some(old.zone.clone())) else { return Vec::new() };
        vec![Change::Replace { old: old.id, new: new.id }, Change::Join(new)]
    }

    /// Starts an operator's session at a node.
    pub(super) fn operate(&mut self, node: usize, changes: Vec<Change>, intent: Intent) -> Promise<Option<Outcome>> {
        let (layout, session) = (Arc::clone(self.nodes[node].ring.newest()), Rc::clone(&self.operators));
        self.spawn(node, async move |host| {
            let outcome = match stage(&host, &layout, &changes).await {
                Some(staged) => review(&host, &layout, staged, intent).await,
                None => Outcome::Interrupted,
            };
            host.log(|| format!("the change of layout {} ends: {outcome:?}", layout.epoch));
            drop(session);
            outcome
        })
    }

    pub(super) fn has_operators(&self) -> bool {
        Rc::strong_count(&self.operators) > 1
    }

    /// `quorate ring clear`.
    pub(super) fn clear_staged(&mut self, node: usize) {
        self.spawn(node, async |host| {
            commit::announce(&host).await;
            host.clear_staged().expect("tables are always saved");
            commit::announce(&host).await;
        });
    }

    /// `quorate bucket set`. The result says whether the bucket has changed.
    pub(super) fn set_bucket(&mut self, node: usize, change: SetBucket) -> Promise<Option<Result<bool, Failure>>> {
        let strong = (change.properties.conflict_rule == ConflictRule::Strong).then(|| change.bucket.clone());
        let session = Rc::clone(&self.operators);
        self.spawn(node, async move |host| {
            let decided = buckets::set_bucket(&host, change, "").await?;
            drop(session);
            rollout::confirm(&host, decided.epoch, strong.as_deref()).await?;
            Ok(!decided.changes.is_empty())
        })
    }

    /// `quorate settings set ring.fallbacks`.
    pub(super) fn set_fallbacks(&mut self, node: usize) -> bool {
        let (value, is_member) = (*self.random.pick(&["off", "1", "1", "2"]), self.is_member(node));
        if is_member {
            self.spawn(node, async move |host| {
                host.set_setting(SETTING_FALLBACKS, value.as_bytes())?;
                custodians::enforce(&host).await
            });
        }
        is_member
    }

    fn start_rival(&mut self, intent: Intent) {
        let Some(node) = self.administered_node().filter(|_| self.has_active_faults) else { return };
        if intent == Intent::RaceBucket && !self.is_region() {
            let before = BucketProperties::default();
            let properties = BucketProperties { conflict_rule: ConflictRule::LastWriterWins, ..before.clone() };
            self.set_bucket(node, SetBucket { bucket: format!("b{}", self.now_us), properties, before });
        } else {
            let changes = self.any_change(node);
            self.operate(node, changes, Intent::Commit);
        }
    }

    fn judge_commit(&mut self, parent: &Layout, plan: &PlanReport, result: &Result<CommitResult, Failure>) -> Outcome {
        let seen = &mut self.figures.sometimes;
        match result {
            Ok(decision) if decision.is_conflict => seen.conflicts += 1,
            Ok(_) => {
                if plan_hash(parent, &self.decided[&plan.epoch]) != plan.hash {
                    self.oracle.broken(Invariant::I31, || format!("layout {} is not the reviewed plan", plan.epoch));
                }
                return Outcome::Committed;
            }
            Err(failure) if failure.code != ErrorCode::InvalidRequest => seen.undecided += 1,
            Err(_) if plan.below_quorum > 0 && !self.plan.accepts_loss => {
                seen.losses_refused += 1;
                return Outcome::Refused;
            }
            Err(failure) if failure.message.contains("rejoining nodes") => {
                seen.plans_refused += 1;
                return Outcome::Refused;
            }
            Err(_) => seen.plans_changed += 1,
        }
        Outcome::Interrupted
    }
}

/// Replaces what is staged. Returns `None` if the ring has changed, or other changes remain.
async fn stage(host: &NodeHost, layout: &Layout, changes: &[Change]) -> Option<StagedPlan> {
    host.log(|| format!("an operator stages {changes:?}"));
    // Clearing misses the changes with later timestamps that only other nodes have. The first plan fetches those.
    for _ in 0..2 {
        host.world().schedule_cleanup();
        host.clear_staged().expect("tables are always saved");
        let own = host.stage_changes(changes.to_vec()).expect("simulated changes are well-formed");
        let staged = plan::staging(host).await.ok().filter(|staged| staged.epoch == layout.epoch)?;
        if staged.staged == own.pending(layout) {
            return Some(staged);
        }
    }
    None
}

async fn review(host: &NodeHost, layout: &Layout, staged: StagedPlan, intent: Intent) -> Outcome {
    let Some(plan) = staged.plan else {
        host.log(|| format!("no plan: {}", staged.problem));
        host.world().figures.sometimes.plans_refused += 1;
        return Outcome::Refused;
    };
    match intent {
        Intent::Review => {
            host.world().figures.sometimes.losses_refused += u64::from(plan.below_quorum > 0);
            return Outcome::Refused;
        }
        Intent::RaceOperator | Intent::RaceBucket => host.world().start_rival(intent),
        Intent::Commit => {}
    }
    let request = CommitRequest {
        epoch: plan.epoch,
        plan: plan.hash,
        accept_loss: host.world().plan.accepts_loss,
        without_acceptors: false,
    };
    let result = commit::commit(host, request).await;
    host.log(|| format!("commit: {result:?}"));
    host.world().judge_commit(layout, &plan, &result)
}
