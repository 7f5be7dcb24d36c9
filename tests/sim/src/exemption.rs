//! The table of documented exceptions to Quorate's guarantees. Whenever an oracle (one of the simulator's checkers)
//! accepts a violation or skips a check, it does so through [`Exemption::excuses`], so that a run can report how often
//! that happened.
//!
//! A test requires each row's sentence to be in `docs/concepts/guarantees.md` or `docs/reference/edge-cases.md`.

use std::{cell::RefCell, collections::BTreeMap};

/// Whether a different design could do without an exemption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Unavoidable: it follows from network partitions, bounded memory, wrong clocks or lost disks.
    Inherent,
    /// Avoidable, at a cost that the row's reason states.
    Choice,
}

#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub exemption: Exemption,
    pub verdict: Verdict,
    pub reason: &'static str,
    /// The sentence in the manual that documents it.
    pub manual: &'static str,
}

macro_rules! exemptions {
    ($($name:ident: $verdict:ident, reason: $reason:literal, manual: $manual:literal;)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Exemption {
            $(#[doc = $manual] $name,)+
        }

        pub const TABLE: &[Row] =
            &[$(Row { exemption: Exemption::$name, verdict: Verdict::$verdict, reason: $reason, manual: $manual },)+];
    };
}

exemptions! {
    DisjointQuorums: Inherent,
        reason: "A read that must succeed on one side of a partition cannot see a write on the other.",
        manual: "A read can miss a write unless their quorums must overlap.";
    ForcedRemoval: Inherent,
        reason: "The operator has declared that those copies no longer count.",
        manual: "Force-removing nodes loses the writes that only they had.";
    LastCopyCorrupt: Inherent,
        reason: "There is nothing to rebuild it from.",
        manual: "A record whose last copy is corrupt stays unreadable until an operator accepts the loss.";
    StrandedHint: Choice,
        reason: "Delivering each hint to every owner would multiply the cost of handoff.",
        manual: "A write that exists only as hints for a destroyed node waits until that node is replaced.";
    LwwClockOrder: Inherent,
        reason: "Only clocks can order writes that have not seen each other.",
        manual: "In an `lww` bucket, a write can lose to an earlier one that it did not replace and that has a higher clock.";
    PinsOverflowed: Inherent,
        reason: "A bounded record cannot tell every old duplicate from a concurrent write, so it keeps the value.",
        manual: "An overwritten or deleted value can reappear as a sibling.";
    FenceNotSeen: Inherent,
        reason: "A coordinator that has heard nothing of the retry can detect a late attempt only by its clock.",
        manual: "If the later write did not read the earlier one from a quorum, the old value can return as a \
            sibling, and can replace the later write if clocks disagree.";
    AppliedTwice: Inherent,
        reason: "Without consensus, two coordinators can each apply an attempt before they hear of each other.",
        manual: "A write can take effect twice before it is acknowledged.";
    WriteInDoubt: Inherent,
        reason: "No retry has reached a majority, so nothing fences its attempts.",
        manual: "A write that failed with `maybe_applied` can take effect later, and repeating it is a new write.";
    ReleasedClient: Inherent,
        reason: "Its attempts carry no limit, so one that the key has forgotten looks like a new write.",
        manual: "A late attempt without a time limit can restore an old value and replace later writes.";
    ReleasedRetriesCancel: Choice,
        reason: "Without limits, clocks do not tell such a pair from duplicates that the sibling has overwritten.",
        manual: "Concurrent retried writes that replace each other can all be lost.";
    RetryAfterReaping: Inherent,
        reason: "Recognizing it would mean keeping something of every deleted key forever.",
        manual: "A write in doubt, or one without a time limit, counts as new if it arrives after its key was reaped.";
    UnstampedStrongWrite: Inherent,
        reason: "Without a stamp, a forgotten write looks like a new one. Runs with such clients do not reap.",
        manual: "A delayed duplicate of a strong write without a stamp can be applied again.";

    UpdateForgotten: Inherent,
        reason: "A state of bounded size cannot remember every operation, and must accept updates during a partition.",
        manual: "A retried update can count twice, or outlive its removal, once the key has forgotten its other attempt.";
    RetriedMapPut: Choice,
        reason: "Letting a first attempt cancel its retries, as for sets, would let two retried puts cancel each other.",
        manual: "A retry of a map's `put` can restore a field that was removed while the call was still in progress.";
    ConcurrentExtension: Inherent,
        reason: "One side of a partition cannot know that the other has extended the key, whose content must not be lost.",
        manual: "A key can read as expired on one side of a partition, and return because the other side has set a later expiry.";
    TouchInDoubt: Inherent,
        reason: "The one owner that stored it may be unreachable while the key expires on the others.",
        manual: "A touch that failed with `maybe_applied` can take effect after reads have found the key expired.";
    FastClock: Inherent,
        reason: "Expiry needs most clocks to be right. For strong keys, mirrors and regions, the oracle allows for the \
            largest error of the run. The faults of a single clock never count toward that.",
        manual: "A node whose clock is ahead treats values as expired early.";
    StaleCopyStripped: Choice,
        reason: "Stripping frees space without a quorum. The majority's later expiry wins every merge.",
        manual: "An owner that missed a touch may discard its copy of the value until repair restores it.";

    LostMajority: Inherent,
        reason: "Consensus needs a majority. The run skips its convergence checks if the acceptors are lost.",
        manual: "A ring that has lost a majority of its acceptors, or of a partition's owners, needs an operator.";
    RevivedLostNode: Choice,
        reason: "A node that is down may rejoin beside a majority, as released scripts expect of `ring abort`. If \
            that majority fails too, the run accepts the loss.",
        manual: "If you revert the replacement of a destroyed node, the ring waits for it until you accept the loss.";
    StackedChanges: Choice,
        reason: "Every active configuration adds a quorum to each request, so their number is bounded.",
        manual: "Overlapping changes to a dead node's partitions can leave force-removal as the only possible change.";
    ReapingBlocked: Choice,
        reason: "A grace timer would let deletes return. The run skips its last audits if a member is down or has hints \
            that it cannot deliver.",
        manual: "While reaping is blocked, tombstones accumulate";
    LostRegion: Inherent,
        reason: "A write that does not wait for other regions exists only in its own for a while.",
        manual: "Losing a region loses the writes that it had not sent yet.";
    LostPrimary: Choice,
        reason: "Otherwise every strong write would wait for other regions. The oracle forgets all earlier results.",
        manual: "Losing the primary region can roll back strong keys, and split a transaction.";

    SessionMinority: Choice,
        reason: "Telling a lost or moving copy from a reaped key would mean keeping something of every deleted key.",
        manual: "A version that was on a minority of the owners can be";
    WatchAwaitsLogs: Inherent,
        reason: "An acknowledged write may be on those nodes alone, so no resync could find it either.",
        manual: "A watch waits while the nodes that are down may be a majority of a key's owners.";
    WatchUnchosenVersion: Choice,
        reason: "Otherwise a watch would stop while an owner is unreachable.",
        manual: "In a strong bucket, a watch may deliver a version that never took effect.";
    WatchMinorityWrite: Choice,
        reason: "Nodes would have to log durably, including old repairs, and a watch would have to read every changed \
            key atomically, as the feed does.",
        manual: "A watch can miss a write that no majority acknowledged, if it was made at `one` or behind a partition \
            and a node that has it then crashes. It can also deliver one that is lost later.";
    WatchSilentExpiry: Choice,
        reason: "Nothing is written when a value expires, so it stays the key's last event after it is stripped or reaped.",
        manual: "Expiry produces no event.";
    WatchOverwrittenImport: Choice,
        reason: "Regions exchange records, not logs.",
        manual: "A write from another region produces no event if it is overwritten on the way.";
}

/// How often each exemption fired.
pub type Counts = BTreeMap<Exemption, u64>;

thread_local! {
    /// A run has one thread, but several oracles, whose checks mostly borrow them immutably.
    static FIRED: RefCell<Counts> = RefCell::default();
}

impl Exemption {
    /// Returns `applies`, and counts it if true. Call it last in a condition, when the check would otherwise fail.
    pub fn excuses(self, applies: bool) -> bool {
        if applies {
            self.fire();
        }
        applies
    }

    pub fn fire(self) {
        FIRED.with_borrow_mut(|fired| *fired.entry(self).or_default() += 1);
    }
}

/// Returns this thread's counts and resets them.
pub(crate) fn take_counts() -> Counts {
    FIRED.take()
}
