//! The bug bank: known bugs of replicated stores, which tests can inject. Each is behind a failpoint at the place in
//! the code where it would occur. The simulator turns them on one at a time, to show that its checks catch every one.
//! The bugs of upgrades and of the user table are caught by the randomized tests next to those rules.
//!
//! Without the feature `bug-bank`, which only the simulator and tests enable, every failpoint is the constant `false`
//! and costs nothing. The failpoints are always available in this crate's own unit tests.

/// A known bug that can be switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Bug {
    /// A replica keeps creating versions under the same actor ID after it has lost a record.
    ReuseDotAfterForgetting,
    /// Actor IDs do not depend on the nonce of the process, so they repeat after a restart and on other nodes.
    ActorWithoutNonce,
    /// An attempt of a write creates a version although its clock limit has passed.
    LateAttemptMinted,
    /// A retry is remembered only as long as any overwritten operation.
    RetryNotPinned,
    /// A version's clock may be below the write fence.
    ClockBelowFence,
    /// A record is reaped together with its write fence.
    ReapForgetsFence,
    /// A client accepts the acknowledgement of an attempt although it has sent another since.
    EarlierAttemptAcknowledged,
    /// A first owner that has been down coordinates puts without reading from the other owners.
    ReturnedOwnerTrustsItself,
    /// A node that becomes a first owner by a change of order does so too.
    NewFirstOwnerTrustsItself,
    /// A write is acknowledged before it is durable at its coordinator.
    AcknowledgeBeforeDurable,
    /// A spare copy counts toward the quorum while it is held.
    HeldCopyCounts,
    /// Two replies from one node count twice toward a quorum.
    CountOneNodeTwice,
    /// A hint is deleted when it is sent, not when it is acknowledged.
    DropHintOnSend,
    /// A hint is deleted on acknowledgement although it was changed since it was sent.
    DropChangedHint,
    /// Merkle trees compare only keys, and ignore their versions.
    TreeIgnoresVersions,
    /// Keys count as equal if the fingerprints of their cell match, without a check of the listing's sum.
    FingerprintsTrusted,
    /// A streamed or repaired record replaces the stored one instead of being merged with it.
    RepairOverwrites,
    /// A retry mints a second version beside the first.
    RetryMakesSibling,
    /// A put's reply has the object's context although siblings stand beside it.
    PutReturnsWholeContext,
    /// A context is accepted for another key than the one it was made for.
    AcceptForeignContext,
    /// A record that can't be verified is read as absent.
    CorruptReadAsAbsent,
    /// An unreadable record is rebuilt from the first other owner that replies.
    RebuildFromOne,
    /// A record is reaped although it was changed after it had been examined.
    ReapChanged,
    /// A read at quorum is answered after one record.
    ReadQuorumOfOne,
    /// A replica accepts a request whose view is below its view fence.
    AcceptOldView,
    /// A partition is deleted although a configuration that this node belongs to may be active.
    EarlyDeletion,
    /// A node whose data directory was wiped keeps its old identity.
    WipedKeepsIdentity,
    /// A put without a context at a quorum replaces what its coordinator holds, not what a majority does.
    PutTrustsItself,
    /// A retry whose write was overwritten leaves no notice for watches.
    OverwrittenRetryNotLogged,
    /// A witness counts towards W although the coordinator has already counted it.
    WitnessCountsTwice,
    /// A blind put at a quorum is forwarded with W = 1, so its coordinator does not read from a majority first.
    WitnessSkipsCatchUp,
    /// A digest counts towards R although it matches no record that was read.
    CountUnmatchedDigest,
    /// A batch of gets is answered from the local records whatever digests the other owner has.
    BatchIgnoresDigest,
    /// The failure of a write says that nothing was applied although a replica has it.
    DenyPartialWrite,
    /// While two configurations are active, a write asks for its quorum in the newest alone.
    WriteNewestOnly,
    /// An acceptor that restarts has forgotten what it promised, and votes again.
    AcceptorForgets,
    /// The older configurations are retired as soon as one of the new owners is complete.
    RetireOnOneFull,
    /// A new owner merges from the older owners first, and sets the view fence afterward.
    SyncBeforeFence,
    /// A node deletes a partition that it no longer owns without handing over what only it has.
    LeaverDeletesBeforeHandover,
    /// A read at the level `atomic` is answered although too few owners have what it returns.
    AtomicReadNotWrittenBack,
    /// An acceptor of a register accepts what is below the ballot it promised.
    AcceptBelowRegisterPromise,
    /// A retry of a register's write is executed a second time.
    RegisterRetryAppliedTwice,
    /// A read of a register is answered with the highest value although the owners differ.
    RegisterReadWithoutAgreement,
    /// A batch of strong gets takes any record of another owner for a vote for this node's value.
    BatchIgnoresVote,
    /// A lane is evicted without raising the watermark.
    EvictionKeepsWatermark,
    /// A client gives a write a new stamp although an earlier attempt may have been applied.
    RestampInDoubt,
    /// A watch assumes that a node logged nothing after the connection to it broke.
    GapEndsAtDisconnect,
    /// A watch does not read a key after changes that conflict or arrive out of order.
    WatchSkipsVerification,
    /// The cluster version rises although a member has not reported its version.
    FinalizeSkipsAbsentNode,
    /// A node uses a cluster version before its data directory refuses older programs.
    EnableBeforeFormat,
    /// The merge of a group's lists goes past the last key of an owner whose list was cut.
    ListPassesCut,
    /// A session names the items of a group by the first 48 bits of their ids, of which 32 are the same.
    ItemsShareShortId,
    /// An audit does not wait for running work.
    AuditWithoutDrain,
    /// Calls that were sent before an audit are accepted after it.
    AuditWithoutFence,
    /// An audit continues although the layout has changed.
    AuditSpansEpochs,
    /// A tombstone is reaped while retries of the write that it deleted may still arrive.
    ReapWithoutGrace,
    /// The clock that is furthest ahead decides which values have expired.
    OneClockDecides,
    /// A strong value is stripped because the reaper's copy had expired, although it was touched or replaced since.
    StripTrustsStaleCopy,
    /// A record whose live values are all hidden is removed at once. An owner that misses the removal can reveal them.
    ReapHiddenAtOnce,
    /// Eviction deletes an entry that was replaced after it was sampled.
    EvictReplacedEntry,
    /// The retry of an increment is counted like a first attempt.
    RetryAsFirstAttempt,
    /// An update is sent to peers before its local commit.
    UpdateSentBeforeCommit,
    /// A removed share returns when its writer adds to it before it learns of the removal.
    RemovedShareReturns,
    /// A removal removes what its coordinator holds, without reading first.
    RemoveWithoutRead,
    /// The later expiry of a counter, set or map wins even if its replica has only missed a change of the TTL.
    OutdatedTtlWins,
    /// A touch extends a value that has expired.
    TouchRevivesExpired,
    /// The autopilot commits a plan although partitions lack a majority of their copies.
    AutopilotAcceptsLoss,
    /// The autopilot treats a node as dead that only the leader can't reach.
    RemovesOnOwnSuspicion,
    /// Every write waits for the other regions.
    LocalWriteAwaitsStream,
    /// An import is skipped if its context is known, although a touch changes only the expiry.
    SkipEqualContext,
    /// A pass between regions reads one owner instead of a majority.
    PassAsksOneOwner,
    /// A coordinator ignores the terms that replicas report, so a promotion does not fence it.
    PromoteBeforeFence,
    /// A write at `each_quorum` does not wait for a joining region.
    EachQuorumSkipsJoining,
    /// An audit does not drain the queues for other regions.
    ReapIgnoresQueue,
    /// After a region is promoted back, a read trusts the votes from its earlier time as primary.
    ReadTrustsOldTerm,
    /// A strong operation waits for a new term although its deadline comes first.
    ForwardOutlivesDeadline,
    /// A grant with a later clock overrides a concurrent revocation.
    GrantBeatsRevocation,
    /// A region replicates without checking whether it runs on old copies of its directories.
    OldRegionReplicates,
    /// A replaced node is locked out after one missed audit.
    EarlyLockOut,
    /// A commit takes what is staged now, although the operator reviewed another plan.
    ChangedPlanCommitted,
    /// A node does not report that unread entries of its log were trimmed.
    FeedTrimUnnoticed,
    /// A feed has caught up when it has read one owner's log.
    FeedPassReadsOneOwner,
    /// An absent node blocks only the partitions that it owns.
    AbsentFallbackIgnored,
    /// A session takes a reply for local if the client is back in the region in which the operation began.
    SessionMissesFailback,
    /// A client sends a call without waiting for its earlier calls on the key.
    CallsOvertake,
    /// A merge keeps the expiry from before an `expire`.
    MergeUndoesExpire,
    /// A node keeps time by its system clock, however far that is from those of its peers.
    OwnClockTrusted,
    /// A get that has reached only fallbacks reports that the key is absent.
    FallbacksReportAbsence,
    /// A delete or a removal that has reached only fallbacks is acknowledged.
    DeleteWithoutOwner,
    /// The write of an update is stored although its coordinator holds a version that the update has not read.
    UpdateIgnoresUnseenVersion,
    /// A record does not show that it has pruned a version, so the retry of an update concludes that it was never stored.
    PruningLeavesNoMark,
    /// The retry of an update concludes that it was never stored, although another coordinator may have removed it.
    UpdateTrustsOtherCoordinator,
    /// The retry of an update concludes that it was never stored, although its record may have been reaped since.
    UpdateIgnoresReaping,
    /// The retry of an update that conflicts leaves no write fence against its earlier attempts.
    ConflictStoresNoFence,
    /// An update keeps the TTL of a value that had been deleted or had expired.
    EndedTtlInherited,
    /// The autopilot waits for a newcomer's join delay even after it has passed.
    JoinDelayNeverEnds,
    /// A node announces a list of regions without asking the acceptors.
    RegionListDecidedAlone,
    /// A region that has copied everything stays in the joining phase.
    RegionJoinNeverEnds,
    /// Emptying a bucket skips the keys that have siblings.
    EmptyingSkipsSiblings,
    /// A shortened TTL overrides an expiry that was set after it, by a clock that is behind.
    ReplacedTtlOverrides,
    /// An index query accepts an entry without a read, although the owners disagree on it.
    IndexTrustsOneOwner,
    /// An index query keeps a key that has any value, although none yields the entry.
    IndexKeepsMovedKey,
    /// An index query merges the lists beyond the end of one that was cut.
    IndexPassesCut,
    /// An index query ends when no entry of the merged lists matches.
    IndexEmptyPageEnds,
    /// The cursor of an index query has only the fields, and skips the other keys that have them.
    IndexCursorOmitsKey,
    /// An index query keeps only the first entry of each key.
    IndexOncePerKey,
    /// An owner flags the entry of a value that has lost by last writer wins as visible.
    IndexShowsLoser,
    /// An index query needs only one owner of each partition.
    IndexAcceptsMinority,
    /// An index query at `available` reads keys at that level.
    IndexRereadAtAvailable,
    /// An owner covers a partition that it is still receiving.
    IndexCountsReceiving,
    /// An owner answers queries of an index that it is still building. The failpoint is in the simulated store.
    IndexServesBuilding,
    /// Commits leave an index alone until it is complete. The failpoint is in the simulated store.
    IndexMissBehindBuild,
    /// Only the first value of a record has entries.
    IndexFirstSiblingOnly,
    /// A value that lacks a later field has no entry.
    IndexNeedsAllFields,
    /// An entry keeps its expiry when that of its value changes.
    IndexTouchSkipped,
    /// A map has no reject entry, so queries silently leave it out.
    IndexOfMaps,
    /// An index query trusts equal digests of a strong key.
    IndexTrustsStrongDigest,
    /// The entries of a strong key's replaced value are removed at once.
    IndexVoteRemovesEntry,
    /// A strong read clears a leftover that was left again after the read began.
    IndexConfirmsNewerLeftover,
    /// An owner confirms a partition without reading its keys.
    IndexBuildSkipsRead,
    /// A strong read counts for an owner that took no part in it.
    IndexReadWithoutOwner,
    /// A confirmation holds in all later epochs, even for a partition that the node has gained since.
    IndexConfirmedForever,
    /// The value of an intent yields no entries.
    IndexSkipsIntent,
    /// A late commit request begins its transaction again after the record is gone.
    TxnRecordUnstamped,
    /// A retry whose record is gone reports that nothing was written.
    TxnMissingRecordMeansFailed,
    /// A false condition only aborts the attempt, so that a delayed request can still commit.
    TxnFailureNotStored,
    /// A decision applies to whichever attempt is pending.
    TxnDecideIgnoresAttempt,
    /// An aborted attempt can still commit.
    TxnCommitUnconditional,
    /// A committed attempt can still be aborted.
    TxnAbortUnconditional,
    /// An attempt commits although one of its keys could not be prepared.
    TxnCommitsBeforeAllPrepared,
    /// A record is finished although an intent could not be resolved.
    TxnRecordExpiresEarly,
    /// A key that is only checked gets no intent.
    TxnCheckLeavesNoIntent,
    /// The intent of a duplicated prepare is applied again.
    TxnResolveIgnoresToken,
    /// An overdue intent is dropped without reading its record.
    TxnIntentDroppedByTimeout,
    /// A resolve step removes the first intent, whichever attempt it belongs to.
    TxnResolvesAnyIntent,
    /// A key without a value is reaped together with its intents.
    TxnReapIgnoresIntent,
    /// A read returns the value of a key that has intents.
    TxnReadIgnoresIntent,
    /// A plain write is applied to a key that has intents.
    TxnWriteIgnoresIntent,
    /// A transaction's context matches a value that has expired since it was read.
    TxnContextMatchesExpired,
    /// An increment's bounds are checked against the value alone.
    TxnBoundIgnoresPending,
    /// An increment is admitted although it could break the bound of another.
    TxnBreaksOthersBound,
    /// An increment fails although it would hold if others aborted.
    TxnSoldOutWhilePending,
    /// An increment shares a key whose value has expired.
    TxnSharesExpiredValue,
    /// A backup's read returns the current value instead of the saved one.
    TxnBackupIgnoresSaved,
    /// A transaction is not excluded from a backup for which one of its keys has saved a value.
    TxnBackupNotInherited,
    /// A backup reads before the coordinators' lists of backups have expired.
    TxnBackupSkipsLease,
    /// An increment that a backup includes is not added to the value that was saved for it.
    TxnSavedMissesIncrement,
    /// A deleted key is reaped together with its saved values.
    TxnReapIgnoresSaved,
}

/// Whether this failpoint is switched on.
#[cfg(not(any(test, feature = "bug-bank")))]
#[inline(always)]
pub const fn is_on(_: Bug) -> bool {
    false
}

#[cfg(test)]
pub(crate) use bank::assert_noticed;
#[cfg(any(test, feature = "bug-bank"))]
pub use bank::{is_on, switch};

#[cfg(all(feature = "bug-bank", not(test)))]
mod bank {
    use core::sync::atomic::{AtomicU16, Ordering};

    use super::Bug;

    const NONE: u16 = u16::MAX;

    /// At most one at a time: a run with two would not say which was caught.
    static ON: AtomicU16 = AtomicU16::new(NONE);

    /// Whether this failpoint is switched on.
    pub fn is_on(bug: Bug) -> bool {
        ON.load(Ordering::Relaxed) == bug as u16
    }

    /// Switches this failpoint on in the whole process, or all off.
    pub fn switch(bug: Option<Bug>) {
        ON.store(bug.map_or(NONE, |bug| bug as u16), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod bank {
    use std::{cell::Cell, panic};

    use super::Bug;

    std::thread_local! {
        /// Thread-local, because unit tests run in parallel.
        static ON: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Whether this failpoint is switched on.
    pub fn is_on(bug: Bug) -> bool {
        ON.get() == Some(bug)
    }

    /// Switches this failpoint on in this thread, or all off.
    pub fn switch(bug: Option<Bug>) {
        ON.set(bug);
    }

    /// Asserts that the test of a rule passes, and fails when this mistake is made.
    #[track_caller]
    pub(crate) fn assert_noticed(bug: Bug, rule: fn()) {
        rule();
        switch(Some(bug));
        let is_noticed = panic::catch_unwind(rule).is_err();
        switch(None);
        assert!(is_noticed, "the test passes although {bug:?} is switched on");
    }
}
