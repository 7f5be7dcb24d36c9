//! Chooses the simulation plans that can expose each failpoint (a deliberately injected bug): a fixed ring, a changing
//! ring, or higher rates of certain faults. For failpoints that the simulator can't detect, it lists the reason; other
//! tests cover those.

use dynamo::bug::Bug;

use super::{autopilot, clocks, extended, feeds, reaping, regions, retries};
use crate::{
    invariant::Invariant,
    plan::{Fault, Faults, Levels, Limits, Plan, Reaping},
};

const LOAD: &str = "it only adds load";

/// Reason for skipping a bug that other repair mechanisms compensate for.
const COSTS: &str = "costs time but breaks no invariant while everything else works";

/// Reason for skipping a bug that needs a rare sequence of force-removals.
const REMOVED_ON_THE_WAY: &str = "a partition's new owners must be force-removed while it can't be moved again";

/// Reason for skipping a bug that needs a rare interleaving of Paxos messages.
const COPIED_IN_BETWEEN: &str = "a majority must change or be repaired between two messages of one proposer";

/// Reason for skipping a bug that needs mixed versions. All simulated nodes run the same version.
const UPGRADES: &str = "upgrades have a simulation of their own, beside their rules";

/// Reason for skipping a bug that needs a rare loss of a key's guard (its protection against late retries).
const GUARD_MISSED: &str = "a late attempt must find a coordinator that got the guard in no other way";

/// Reason for skipping a bug that needs a node to go down at a precise moment, which random schedules hardly ever do.
const ABSENT_IN_BETWEEN: &str = "a node must become absent just as its custody changes, or with a write in flight";

/// Reason for skipping a bug that needs heavy contention on one key. Unit tests reproduce this exactly.
const BUSY_KEY: &str = "many clients must update a key between two attempts of one update";

/// Reason for skipping a bug in the user table, which a property test covers.
const USERS: &str = "the simulator has no user tables";

/// Failpoints that violate no invariant in the simulator, each with the reason. The unit tests of the affected state
/// machine detect them.
const ELSEWHERE: &[(Bug, &str)] = &[
    (Bug::ExchangeOnlyPulls, COSTS),
    (Bug::StreamBuffersRange, LOAD),
    (Bug::StreamNeverStops, LOAD),
    (Bug::LeafListedTwice, LOAD),
    (Bug::ReceiverIgnoresBackpressure, LOAD),
    (Bug::RateLimitPerReceiver, LOAD),
    (Bug::CatchUpReordersPuts, "the client writes the last put again, so only other readers can tell"),
    (Bug::PipelineNotVerified, "a current coordinator reorders the puts of one call only if it refuses some of them"),
    (Bug::UpdateUndoesTouch, "simulated clients do not inherit expiries"),
    (Bug::MemberTakesTwoPlaces, "simulated stores have no rankings"),
    (Bug::SkipComparesCounts, "simulated clients do not trim groups"),
    (Bug::AcceptLossWithOwnerAway, "operators accept a loss when every node is back"),
    (Bug::RepairWithFirst, COSTS),
    (Bug::KeptCountsAlone, REMOVED_ON_THE_WAY),
    (Bug::FullBeforeLoss, REMOVED_ON_THE_WAY),
    (Bug::ForceRemovedHandsOver, "peers that know of the removal refuse its writes anyway"),
    (Bug::CopyCountsAsAccepted, COPIED_IN_BETWEEN),
    (Bug::RegisterLeadKeptAcrossViews, COPIED_IN_BETWEEN),
    (Bug::RebuiltRegisterForgetsPromise, COPIED_IN_BETWEEN),
    (
        Bug::RebuildKeepsActor,
        "a dot must stay on one disk, and no write may meet the damage before the delayed rebuild",
    ),
    (Bug::RebuildKeepsWriter, "an update's only other copy must stay in transit for longer than a rebuild waits"),
    (Bug::RebuildForgetsVote, "a record must be damaged and rebuilt between two votes of one round"),
    (Bug::RegisterBallotRepeated, COPIED_IN_BETWEEN),
    (Bug::BuildsOnUnchosen, "only a watch can tell, and only if it could read every owner all the time"),
    (Bug::ProposerHidesDoubt, "the write must be chosen and then forgotten between two rounds of its proposer"),
    (Bug::ClockBelowStamp, "the stamp must be ahead of the delete that follows it"),
    (Bug::RegisterConflictWithoutAgreement, COPIED_IN_BETWEEN),
    (Bug::RegisterPromiseForgotten, "no proposer ever gets a promise, so nothing is written"),
    (Bug::ViewWithoutBits, "a child has a configuration of its parent's name only while it has the same owners"),
    (Bug::VoteVoidByTimeout, "a vote must be two seconds late, and no later round may repeat it"),
    (Bug::GapClosedWhileWriting, "two replicas of one write must crash, each before it is read, one after the other"),
    (Bug::WitnessSkipsAnnouncement, "both replicas must miss a write, and its only log be lost before it is read"),
    (Bug::WatchTrustsMinority, "a late copy from a fast clock must follow a successor that is older than the watch"),
    (Bug::WatchForgetsHiddenCopies, "a read must precede both attempts of an import that loses to a concurrent write"),
    (Bug::AbandonedCatchUpCounts, "a partition must heal between a put's last read and its write"),
    (Bug::WatchCountsStaleAnnouncement, "a log must be lost between an announced write and the next poll"),
    (Bug::WatchNeedsFinishedLog, "of two logs that a token needs, one must leave while the other is unreachable"),
    (Bug::HintedSiblingNotLogged, "a key's newest value must be only in a hint for a minute, beside its last write"),
    (Bug::SweepForgetsUnlisted, "the last audits must find more hidden records than one sweep lists"),
    (Bug::UnreadPinSpent, "two retries must overwrite each other, beside a third with a higher fence"),
    (Bug::RaisedClockRemovesDuplicate, "two retries must overwrite each other after a fast clock, beside a sibling"),
    (Bug::RetryForgetsSpentPin, "the checker lets a write return after a concurrent one has replaced it"),
    (Bug::ReapWithoutVotes, "a key's last write must fail, lose its only log, and spread by repair"),
    (Bug::HintLeftToRemovedNode, "all owners must be force-removed while the only other copy is in flight"),
    (Bug::PinSpentBelowFence, "two retries must overwrite each other, and a third attempt miss the survivor"),
    (Bug::NeededPinReleased, "two retries must overwrite each other, and the survivor last until an audit"),
    (Bug::RangeReadCountsForceRemoved, "the node must keep running unaware, and its partition be unable to move"),
    (Bug::LaggingOwnerForcesRound, "it only costs rounds, while an owner refuses votes"),
    (Bug::FeedAwaitsForceRemoved, REMOVED_ON_THE_WAY),
    (Bug::FinalizeSkipsAbsentNode, UPGRADES),
    (Bug::EnableBeforeFormat, UPGRADES),
    (Bug::OldNodeAdmitted, UPGRADES),
    (Bug::NewcomerNotPrepared, UPGRADES),
    (Bug::UnknownSettingDropped, UPGRADES),
    (Bug::VersionMergesByClock, UPGRADES),
    (
        Bug::ListTrustsFormerMinority,
        "a group must be listed just as its owners change, and by those that missed a write",
    ),
    (Bug::RecognizedRetrySetsNoFence, GUARD_MISSED),
    (Bug::DeleteDropsFence, GUARD_MISSED),
    (Bug::ContextSkipsGuard, GUARD_MISSED),
    (Bug::OldSyncCounts, "a sync must outlast an absence that no client noticed"),
    (Bug::OutsiderRepairs, ABSENT_IN_BETWEEN),
    (Bug::ServesNewerEpoch, ABSENT_IN_BETWEEN),
    (Bug::ClearedWithStrays, ABSENT_IN_BETWEEN),
    (Bug::ClearedWithoutNumber, ABSENT_IN_BETWEEN),
    (Bug::LeaderBehindClearance, ABSENT_IN_BETWEEN),
    (Bug::LeaderBehindAcceptors, ABSENT_IN_BETWEEN),
    (Bug::MarkNotStored, ABSENT_IN_BETWEEN),
    (Bug::FenceLowered, ABSENT_IN_BETWEEN),
    (Bug::AttemptsForgottenByCount, BUSY_KEY),
    (Bug::AttemptsForgottenByAge, BUSY_KEY),
    (Bug::ForgottenRetryApplied, BUSY_KEY),
    (Bug::StateTimeGoesBack, BUSY_KEY),
    (Bug::CheckpointIgnoresFormerOwners, BUSY_KEY),
    (Bug::CheckpointIgnoresHandoff, BUSY_KEY),
    (Bug::MergedRemovalsOpen, USERS),
    (Bug::MergeRevivesOperator, USERS),
    (Bug::EditOutlivesUser, USERS),
    (Bug::GrantBeatsRevocation, USERS),
    (Bug::MergeCombinesGrants, USERS),
    (Bug::HandoverKeepsWriter, "a partition must return with an old copy of the key"),
];

/// Failpoints that matter only while owners change, each with the faults that are more frequent in its runs, as mean
/// times between two in milliseconds.
const MOVING: &[(Bug, &[(Fault, u32)])] = &[
    (Bug::CountOtherView, &[]),
    (Bug::AcceptOldView, &[]),
    (Bug::AcceptRetiredConfiguration, &[(Fault::Replace, 4_000), (Fault::Cut, 1_000)]),
    (Bug::EarlyDeletion, &[]),
    (Bug::MovedRowForgotten, &[]),
    (Bug::ReadNewestOnly, &[]),
    (Bug::WriteNewestOnly, &[]),
    (Bug::KeepAcksAcrossViews, &[]),
    (Bug::NoRaiseWhileJoint, &[]),
    (Bug::TwoLayoutsForOneEpoch, &[(Fault::DoubleCommit, 3_000)]),
    (Bug::ChangedPlanCommitted, &[(Fault::DoubleCommit, 3_000)]),
    (Bug::AcceptBelowPromise, &[(Fault::DoubleCommit, 3_000)]),
    (Bug::NoFence, &[]),
    (Bug::FullWithOne, &[]),
    (Bug::RetireOnOneFull, &[]),
    (Bug::SyncBeforeFence, &[]),
    (Bug::RetireWithoutAllWhenNChanges, &[(Fault::ChangeN, 6_000)]),
    (Bug::CopyCountsAsFull, &[]),
    (Bug::MajorityOfTheRest, &[(Fault::ForceRemove, 6_000)]),
    (Bug::CountForceRemovedOwner, &[(Fault::ForceRemove, 6_000)]),
    (Bug::ForceRemovedCountsAsMerged, &[(Fault::ForceRemove, 6_000)]),
    (Bug::QuorumLossCountsAsRetired, &[(Fault::ForceRemove, 6_000)]),
];

/// Failpoints of strong buckets.
const STRONG: &[Bug] = &[
    Bug::AcceptBelowRegisterPromise,
    Bug::RegisterRetryAppliedTwice,
    Bug::RegisterIgnoresContext,
    Bug::RegisterReadWithoutAgreement,
    Bug::RegisterChangesFirstAnswer,
    Bug::RegisterAcceptedByOne,
    Bug::RegisterKeepsLostLead,
];

/// Failpoints of retries in strong buckets, which need numbers and stalled requests.
const RETRIES: &[Bug] = &[
    Bug::RemovedRegisterForgetsPromise,
    Bug::StampsIgnored,
    Bug::OvertakenCountsAsDone,
    Bug::OvertakenIsApplied,
    Bug::EvictionKeepsWatermark,
    Bug::StampAtWatermarkApplied,
    Bug::FloorIsNoWatermark,
    Bug::RestampInDoubt,
    Bug::RetryGetsPresentSum,
];

/// The plan of a seed in which a failpoint can be detected.
pub(super) fn plan(bug: Bug, seed: u64) -> Plan {
    if let Some(plan) = staged(bug, seed) {
        return plan;
    }
    if matches!(bug, Bug::GapEndsAtDisconnect | Bug::LeaverLeavesNoGap) {
        // A watch needs a majority of the votes for a strong write, so it notices every log that it loses.
        let is_leaving = bug == Bug::LeaverLeavesNoGap;
        let mut plan = Plan::strong(seed, is_leaving);
        plan.faults.set(if is_leaving { Fault::Replace } else { Fault::Crash }, 2_000);
        return plan;
    }
    if matches!(bug, Bug::WitnessHasAnyRecord | Bug::WitnessCountsTwice | Bug::WitnessSkipsCatchUp) {
        let mut plan = Plan { zones: 3, ..Plan::new(seed) };
        plan.limits.distance_ms = 10;
        return plan;
    }
    if bug == Bug::CountUnmatchedDigest {
        let mut plan = Plan::new(seed);
        plan.limits.repair_burst = 0;
        return plan;
    }
    if STRONG.contains(&bug) {
        return Plan::strong(seed, false);
    }
    if RETRIES.contains(&bug) {
        let mut plan = Plan::strong(seed, false);
        plan.faults.set(Fault::Stall, 60);
        (plan.strong.has_numbers, plan.strong.old_clients) = (true, 0);
        plan.reaping = Reaping { operator_every_ms: Some(500), ..Reaping::OFF };
        if bug == Bug::OvertakenCountsAsDone {
            (plan.clients, plan.strong.old_clients, plan.strong.overlaps) = (2, 2, true);
        }
        return plan;
    }
    let Some((_, stress)) = MOVING.iter().find(|(other, _)| *other == bug) else { return Plan::new(seed) };
    let mut plan = Plan::changing(seed);
    stress.iter().for_each(|(fault, rate)| plan.faults.set(*fault, *rate));
    plan
}

fn staged(bug: Bug, seed: u64) -> Option<Plan> {
    [
        reaping::plan,
        extended::plan,
        autopilot::plan,
        regions::plan,
        retries::plan,
        feeds::plan,
        clocks::plan,
        lagging,
        competing,
    ]
    .into_iter()
    .find_map(|plan| plan(bug, seed))
}

/// Plans in which writes stay on a single owner for seconds.
fn lagging(bug: Bug, seed: u64) -> Option<Plan> {
    let levels = Levels { one: 1, available: 0, quorum: 0, all: 0, explicit: 0 };
    let (faults, reaping, limits) = (Faults::NONE, Reaping::OFF, Limits::WIDE);
    let mut plan = Plan { nodes: 5, founders: 5, replicas: 3, levels, faults, reaping, limits, ..Plan::new(seed) };
    plan.faults.set(Fault::Delay, 900);
    match bug {
        // Atomic reads are among those with explicit levels.
        Bug::AtomicReadNotWrittenBack => {
            (plan.keys, plan.think_ms, plan.clients, plan.mix.get, plan.levels.explicit) = (2, 30, 6, 200, 5);
            plan.faults.set(Fault::Cut, 300);
        }
        Bug::LeaverDeletesBeforeHandover => {
            (plan.keys, plan.think_ms, plan.limits.hint_bytes_max) = (60, 100, 0);
            plan.faults.set(Fault::Reweight, 1_500);
            plan.faults.set(Fault::Cut, 500);
        }
        _ => return None,
    }
    Some(plan)
}

/// A plan with little else than competing proposals, slow enough for an acceptor to restart between two of them.
fn competing(bug: Bug, seed: u64) -> Option<Plan> {
    let mut faults = Faults::NONE;
    for (fault, rate) in [(Fault::DoubleCommit, 1_500), (Fault::Crash, 10_000), (Fault::Reorder, 300)] {
        faults.set(fault, rate);
    }
    let plan = Plan {
        nodes: 3,
        founders: 3,
        replicas: 3,
        partition_bits: 1,
        faults,
        reaping: Reaping::OFF,
        ..Plan::new(seed)
    };
    (bug == Bug::AcceptorForgets).then_some(Plan { clients: 1, operations: 60, think_ms: 1_500, zones: 1, ..plan })
}

/// Why a failpoint breaks no invariant in the simulator, if it does not.
pub(super) fn elsewhere(bug: Bug) -> Option<&'static str> {
    ELSEWHERE.iter().find(|(other, _)| *other == bug).map(|(_, reason)| *reason)
}

/// The command that runs the test which detects such a failpoint.
pub(super) fn elsewhere_command(bug: Bug) -> &'static str {
    match bug {
        Bug::HandoverKeepsWriter | Bug::HintedSiblingNotLogged | Bug::RebuildKeepsActor | Bug::RebuildKeepsWriter => {
            "cargo test -p quorate-dynamo --features bug-bank --test failpoints"
        }
        Bug::PipelineNotVerified => "cargo test -p quorate --lib",
        _ => "cargo test -p quorate-dynamo --lib",
    }
}

/// Whether a failpoint needs rings that change, or has a staged plan.
pub(super) fn has_own_ring(bug: Bug) -> bool {
    MOVING.iter().any(|(other, _)| *other == bug) || staged(bug, 0).is_some()
}

/// Whether this broken invariant proves that a failpoint was detected. A ring that does not become stable in time does
/// not: that can have many reasons, since the run differs from the one without the failpoint from that point on.
pub(super) fn shows(bug: Bug, invariant: Invariant) -> bool {
    !(has_own_ring(bug) && matches!(invariant, Invariant::I9 | Invariant::I19))
}
