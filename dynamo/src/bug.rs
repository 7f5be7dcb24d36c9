//! The bug bank: known bugs of replicated stores, which tests can inject. Each is behind a failpoint at the place in
//! the code where it would occur. The simulator turns them on one at a time, to show that its checks catch every one.
//!
//! Without the feature `bug-bank`, which only the simulator and tests enable, every failpoint is the constant `false`
//! and costs nothing. The failpoints are always available in this crate's own unit tests.

/// Defines the bugs. Each has a name, and a doc comment that describes what goes wrong.
macro_rules! bugs {
    ($($(#[doc = $what:literal])+ $name:ident,)+) => {
        /// A known bug that can be switched on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Bug {
            $($(#[doc = $what])+ $name,)+
        }

        /// All failpoints, with their names and what goes wrong.
        pub const ALL: &[(Bug, &str, &str)] = &[$((Bug::$name, stringify!($name), concat!($($what),+)),)+];
    };
}

bugs! {
    /// A replica keeps creating versions under the same actor ID after it has lost a record.
    ReuseDotAfterForgetting,
    /// An attempt of a write creates a version although its clock limit has passed.
    LateAttemptMinted,
    /// A retry does not name its earlier attempts, so only clocks stop them, and their duplicates are not pinned.
    RetrySetsNoFence,
    /// A retry is remembered only as long as any overwritten operation.
    RetryNotPinned,
    /// A retry that its replica recognizes sets no write fence and no pin.
    RecognizedRetrySetsNoFence,
    /// A merge ignores the other side's write fence.
    FenceNotMerged,
    /// A version's clock may be below the write fence.
    ClockBelowFence,
    /// A delete without a context does not merge the record that it has read.
    DeleteDropsFence,
    /// A write with a context does not inherit the write fence and pins that its read has seen.
    ContextSkipsGuard,
    /// A record is reaped together with its write fence.
    ReapForgetsFence,
    /// A tombstone is reaped without being demoted, so another owner's copy hides a write with a slow clock.
    ClockBelowReaped,
    /// A merge drops every duplicate of an overwritten operation, even the newest version.
    DuplicatesCancelEachOther,
    /// A client accepts the acknowledgement of an attempt although it has sent another since.
    EarlierAttemptAcknowledged,
    /// A first owner that has been down coordinates puts without reading from the other owners.
    ReturnedOwnerTrustsItself,
    /// An owner other than the first coordinates puts without reading from the other owners.
    StandInTrustsItself,
    /// A sync that began before a node fell behind counts as catching up.
    OldSyncCounts,
    /// A write is acknowledged before it is durable at its coordinator.
    AcknowledgeBeforeDurable,
    /// Two replies from one node count twice toward a quorum.
    CountOneNodeTwice,
    /// A hint that was refused counts towards W.
    CountRefusedHint,
    /// A hint is deleted when it is sent, not when it is acknowledged.
    DropHintOnSend,
    /// A hint is deleted on acknowledgement although it was changed since it was sent.
    DropChangedHint,
    /// A second hint for a key replaces the first instead of being merged with it.
    ReplaceHint,
    /// A fallback keeps using the same actor ID after its hints were delivered.
    FallbackKeepsActor,
    /// A coordinating fallback creates a version without regard to its own hints for the key.
    FallbackForgetsItsHints,
    /// A fallback's copy counts toward a strict quorum.
    FallbackCountsForQuorum,
    /// One bucket of a Merkle tree is never compared.
    SkipTreeBucket,
    /// A write does not update the Merkle tree.
    TreeMissesWrite,
    /// The rebuild of an unreadable record does not update the Merkle tree.
    TreeMissesRebuild,
    /// Merkle trees compare only keys, and ignore their versions.
    TreeIgnoresVersions,
    /// A sync pulls what the replica lacks and never pushes what its peer lacks.
    ExchangeOnlyPulls,
    /// A streamed or repaired record replaces the stored one instead of being merged with it.
    RepairOverwrites,
    /// A stream reads its whole range into memory.
    StreamBuffersRange,
    /// A stream continues although most records are equal.
    StreamNeverStops,
    /// A sync asks for sums below a Merkle leaf, so the leaf's records are read again for their keys.
    LeafListedTwice,
    /// A receiver without clients floods a busy source.
    ReceiverIgnoresBackpressure,
    /// Each receiver gets the source's whole rate limit.
    RateLimitPerReceiver,
    /// Ranges of two Merkle trees are compared by how many keys they have.
    CompareCounts,
    /// A hint is deleted after its delivery was tried, whatever the target replied.
    DropHintOnAnyAnswer,
    /// A target that failed once is sent no more hints.
    HandoffGivesUp,
    /// In a rebuild, an owner that can't be reached counts as one that has no record.
    RebuildCountsFailures,
    /// Merging keeps only the version with the largest dot.
    MergeKeepsLargestDot,
    /// Merging forgets to join the contexts.
    MergeForgetsContext,
    /// Merging drops versions that have expired by a clock.
    ExpiryInMerge,
    /// Merging drops what loses by last writer wins.
    MergeDropsLosers,
    /// The operation ids of overwritten versions are forgotten, so a retry brings such a version back.
    ForgetSpent,
    /// A retry mints a second version beside the first.
    RetryMakesSibling,
    /// A put's reply has the object's context although siblings stand beside it.
    PutReturnsWholeContext,
    /// A context is accepted for another key than the one it was made for.
    AcceptForeignContext,
    /// A record that can't be verified is read as absent.
    CorruptReadAsAbsent,
    /// A record that can't be verified is overwritten by the next merge, and that counts.
    CorruptOverwrittenByMerge,
    /// An unreadable record is rebuilt from the first other owner that replies.
    RebuildFromOne,
    /// The loss of an unreadable record is accepted while an owner is unreachable that may have it.
    AcceptLossWithOwnerAway,
    /// An unreadable record is rebuilt and the partition's actor is kept.
    RebuildKeepsActor,
    /// An audit skips a node that does not answer.
    ReapWithOwnerAway,
    /// A tombstone is reaped while a former owner has not handed over yet what it covers.
    ReapBesideFormerOwner,
    /// A record is reaped although it was changed after it had been examined.
    ReapChanged,
    /// A read at quorum is answered after one record.
    ReadQuorumOfOne,
    /// Read repair sends the record that came first instead of the merge.
    RepairWithFirst,
    /// Replies given under another view count.
    CountOtherView,
    /// A replica accepts a request whose view is below its view fence.
    AcceptOldView,
    /// A replica accepts a request whose sender does not know yet that configurations were retired.
    AcceptRetiredConfiguration,
    /// Views are compared without their number of prefix bits, so that the view of a partition passes for one of its halves after Q was doubled.
    ViewWithoutBits,
    /// A partition is deleted although a configuration that this node belongs to may be active.
    EarlyDeletion,
    /// A partition that was moved away and deleted leaves no metadata row that records this.
    MovedRowForgotten,
    /// An error of a replica is read as absence.
    ErrorReadAsAbsent,
    /// A node whose data directory was wiped keeps its old identity.
    WipedKeepsIdentity,
    /// A replica replies with a blind context: everything its actor ever counted, not what it counted for this key.
    ContextOfWholePartition,
    /// A blind delete writes its tombstone beside what it saw.
    DeleteCoversNothing,
    /// A put without a context at a quorum replaces what its coordinator holds, not what a majority does.
    PutTrustsItself,
    /// A witness counts towards W with any record of the key, even one that lacks the write.
    WitnessHasAnyRecord,
    /// A witness that has only the successor of a write does not announce the write to watches.
    WitnessSkipsAnnouncement,
    /// A retry whose write was overwritten leaves no notice for watches.
    OverwrittenRetryNotLogged,
    /// A witness counts towards W although the coordinator has already counted it.
    WitnessCountsTwice,
    /// A blind put at a quorum is forwarded with W = 1, so its coordinator does not read from a majority first.
    WitnessSkipsCatchUp,
    /// A digest counts towards R although it matches no record that was read.
    CountUnmatchedDigest,
    /// A write ends at its deadline with success although too few replicas have it.
    SucceedAtDeadline,
    /// A reply is taken by the operation that has since got the slot of the one that asked.
    TakeOthersAnswer,
    /// The failure of a write says that nothing was applied although a replica has it.
    DenyPartialWrite,
    /// While two configurations are active, a read asks for its quorum in the newest alone.
    ReadNewestOnly,
    /// While two configurations are active, a write asks for its quorum in the newest alone.
    WriteNewestOnly,
    /// What replicas acknowledged under an old view counts after an operation started again under a newer one.
    KeepAcksAcrossViews,
    /// r = 1 and w = 1 stay 1 while two configurations are active.
    NoRaiseWhileJoint,
    /// A proposer ignores what acceptors have accepted already.
    TwoLayoutsForOneEpoch,
    /// An acceptor that restarts has forgotten what it promised, and votes again.
    AcceptorForgets,
    /// An acceptor accepts what is below the ballot it promised.
    AcceptBelowPromise,
    /// A new owner becomes complete without setting the view fence on the older configurations.
    NoFence,
    /// A new owner counts as complete after it has merged one of the older owners.
    FullWithOne,
    /// The older configurations are retired as soon as one of the new owners is complete.
    RetireOnOneFull,
    /// A new owner merges from the older owners first, and sets the view fence afterward.
    SyncBeforeFence,
    /// Owners that belong to every active configuration count as complete although the number of owners changes.
    RetireWithoutAllWhenNChanges,
    /// A node deletes a partition that it no longer owns without handing over what only it has.
    LeaverDeletesBeforeHandover,
    /// A new owner counts as complete after its first copy, before it has set the view fence.
    CopyCountsAsFull,
    /// A majority is counted among the owners that were not force-removed alone, however many there were before.
    MajorityOfTheRest,
    /// Force-removed owners are asked and counted like the others.
    CountForceRemovedOwner,
    /// Force-removed owners count as merged.
    ForceRemovedCountsAsMerged,
    /// A force-removed node that comes back hands over what it has.
    ForceRemovedHandsOver,
    /// A configuration that lost its majority to force-removals is retired without merging the owners that remain.
    QuorumLossCountsAsRetired,
    /// An owner counts as complete although it became so before force-removals took the majority of a configuration, and may lack what the remaining owners have.
    FullBeforeLoss,
    /// An owner that belongs to every active configuration need not become complete, although force-removals have left
    /// it to answer alone.
    KeptCountsAlone,
    /// A read at the level `atomic` is answered although too few owners have what it returns.
    AtomicReadNotWrittenBack,
    /// A register's value that was copied from another replica counts as accepted by the replica that copied it.
    CopyCountsAsAccepted,
    /// An acceptor of a register accepts what is below the ballot it promised.
    AcceptBelowRegisterPromise,
    /// An acceptor of a register does not store what it promised.
    RegisterPromiseForgotten,
    /// A retry of a register's write is executed a second time.
    RegisterRetryAppliedTwice,
    /// A register is written although its value is not the one that the write was to replace.
    RegisterIgnoresContext,
    /// A register's proposer keeps using a ballot that was promised under the previous view.
    RegisterLeadKeptAcrossViews,
    /// A read of a register is answered with the highest value although the owners differ.
    RegisterReadWithoutAgreement,
    /// A proposer of a register changes the value that came first, not the one with the highest ballot.
    RegisterChangesFirstAnswer,
    /// A write of a register counts as done when one owner has accepted it.
    RegisterAcceptedByOne,
    /// A proposer continues without a new promise after an acceptor has refused its ballot.
    RegisterKeepsLostLead,
    /// A proposer asks for promises again with a ballot that it has used before.
    RegisterBallotRepeated,
    /// A write that found another value than expected is answered before a majority has that value.
    RegisterConflictWithoutAgreement,
    /// An acceptor whose record was lost promises again what it had refused.
    RebuiltRegisterForgetsPromise,
    /// A register is rebuilt while a proposal that it had accepted can still reach a majority.
    RebuildForgetsVote,
    /// A register whose tombstone was removed accepts what it had refused before.
    RemovedRegisterForgetsPromise,
    /// Registers treat stamped writes like those of older clients, and apply them again once they are forgotten.
    StampsIgnored,
    /// A write that later ones of its client have overtaken is acknowledged, although it may never have been applied.
    OvertakenCountsAsDone,
    /// A write is applied although its lane has a later stamp.
    OvertakenIsApplied,
    /// A lane is evicted without raising the watermark.
    EvictionKeepsWatermark,
    /// A write whose stamp is exactly the watermark is applied.
    StampAtWatermarkApplied,
    /// A version's clock may be below the stamp of its write.
    ClockBelowStamp,
    /// A key that was reaped starts again without a watermark.
    FloorIsNoWatermark,
    /// A partition's floor stays behind when its records move.
    FloorNotHandedOver,
    /// A proposer refuses a stale stamp without saying that it has proposed the write before.
    ProposerHidesDoubt,
    /// A client gives a write a new stamp although an earlier attempt may have been applied.
    RestampInDoubt,
    /// The retry of an increment is answered with the key's present number.
    RetryGetsPresentSum,
    /// A round changes a value that no majority is known to have accepted.
    BuildsOnUnchosen,
    /// A watch drops the votes for a proposal when no majority has appeared after two seconds.
    VoteVoidByTimeout,
    /// A watch assumes that a node logged nothing after the connection to it broke.
    GapEndsAtDisconnect,
    /// A watch forgets a node that has left the ring, although it has not read the node's log.
    LeaverLeavesNoGap,
    /// A watch closes a gap while a write that the lost log had is still in flight.
    GapClosedWhileWriting,
    /// A watch delivers a change after the one that has overwritten it.
    OverwrittenChangeDelivered,
    /// A watch does not read a key after changes that conflict or arrive out of order.
    WatchSkipsVerification,
    /// A watch does not verify a change with a recent clock, although only a minority of the owners has logged it.
    WatchTrustsMinority,
    /// A watch drops each copy of a write that a read did not show, although together they are on a majority.
    WatchForgetsHiddenCopies,
    /// A replica logs only the version with the highest clock for watches.
    OlderSiblingNotLogged,
    /// A watch of strong keys continues although another region has decided them meanwhile.
    WatchIgnoresPromotion,
    /// The cluster version rises although a member has not reported its version.
    FinalizeSkipsAbsentNode,
    /// A node uses a cluster version before its data directory refuses older programs.
    EnableBeforeFormat,
    /// A node talks to a program that does not support the cluster version.
    OldNodeAdmitted,
    /// A node that is prepared for a cluster version exchanges data with one that is neither prepared nor a member.
    NewcomerNotPrepared,
    /// Merging cluster settings drops the entries that a node does not know.
    UnknownSettingDropped,
    /// Merging cluster settings takes the cluster version of the table that was written last.
    VersionMergesByClock,
    /// The merge of a group's lists goes past the last key of an owner whose list was cut.
    ListPassesCut,
    /// A page of a group that has only deleted items counts as the end.
    EmptyPageEndsList,
    /// A list returns one owner's value of an item that the others lack, or have in another version.
    ListTrustsOneOwner,
    /// An owner lists every record with the first 32 bits of a group, whatever its names.
    ListIgnoresNames,
    /// The list of an owner counts although it has an unreadable record in the group's range.
    ListCountsUnreadable,
    /// An owner of the oldest configuration lists a moving partition, although the listed owners may be a minority of an
    /// earlier configuration.
    ListTrustsFormerMinority,
    /// A session names the items of a group by the first 48 bits of their ids, of which 32 are the same.
    ItemsShareShortId,
    /// Properties, rights and limits are looked up under the stored name of items, not under their bucket's.
    ItemsHaveOwnProperties,
    /// Dead records are removed when they are old enough, without any check.
    ReapByTimer,
    /// Dead records are removed when all owners have them, without an audit of hints and messages.
    ReapWhenOwnersAgree,
    /// An audit does not wait for running work.
    AuditWithoutDrain,
    /// Calls that were sent before an audit are accepted after it.
    AuditWithoutFence,
    /// A node raises its mark before its running work has ended.
    MarkBeforeDrain,
    /// An audit notes only the hints that exist when it sets the audit fence.
    OnlyPresentHintsNoted,
    /// An audit confirms its records after it has checked for older copies.
    ConfirmAfterFence,
    /// An audit continues although the layout has changed.
    AuditSpansEpochs,
    /// A node continues an audit after a restart, without its notes.
    AuditSurvivesRestart,
    /// A node that audits no longer wait for may still write to the others.
    RemovedNodeHeard,
    /// A tombstone is reaped while retries of the write that it deleted may still arrive.
    ReapWithoutGrace,
    /// The clock that is furthest ahead decides which values have expired.
    OneClockDecides,
    /// A node strips values by its own clock alone.
    StripByOwnClock,
    /// A strong value is stripped because the reaper's copy had expired, although it was touched or replaced since.
    StripTrustsStaleCopy,
    /// A record whose live values are all hidden is removed at once. An owner that misses the removal can reveal them.
    ReapHiddenAtOnce,
    /// An audit under space pressure also removes recent deletes outside cache buckets.
    PressureReapsDeletes,
    /// Eviction takes the keys of other buckets too.
    EvictOtherBuckets,
    /// Eviction deletes an entry that was replaced after it was sampled.
    EvictReplacedEntry,
    /// Stripping drops an expired version, which may hide an older value.
    StripLeavesNoTombstone,
    /// A stripped version gets a new clock, and hides a later write.
    StripTakesNewClock,
    /// A counter remembers no operations, so every retry counts again.
    UpdateWithoutId,
    /// The retry of an increment is counted like a first attempt.
    RetryAsFirstAttempt,
    /// A client keeps using its lane after an attempt whose outcome is unknown.
    LaneContinuesAfterRetry,
    /// Marks are evicted before they have cancelled their pending retries.
    MarksEvictedBeforeSettling,
    /// Of two pending duplicates, each writer keeps its own.
    PendingDuplicatesDropEachOther,
    /// An update is sent to peers before its local commit.
    UpdateSentBeforeCommit,
    /// A fallback keeps its writer after its hints were delivered.
    FallbackKeepsWriter,
    /// A replica keeps its writer after it has rebuilt a record.
    RebuildKeepsWriter,
    /// A replica keeps its writer after it has handed a partition over.
    HandoverKeepsWriter,
    /// A writer that finds none of its dots in a state continues as if it had written none.
    WriterNotReborn,
    /// A removed share returns when its writer adds to it before it learns of the removal.
    RemovedShareReturns,
    /// A removal forgets a pending retry, so that a late attempt of it counts again.
    RemovedRetryForgotten,
    /// A removal removes what its coordinator holds, without reading first.
    RemoveWithoutRead,
    /// An update overwrites what has expired by its coordinator's clock alone.
    UpdateTrustsOwnClock,
    /// The later expiry of a counter, set or map wins even if its replica has only missed a change of the TTL.
    OutdatedTtlWins,
    /// A node sends an update again, as a first attempt, after forwarding it with an unknown outcome.
    NodeResendsUpdate,
    /// A touch writes a new version, which survives a concurrent delete.
    TouchMints,
    /// A touch extends a value that has expired.
    TouchRevivesExpired,
    /// A fallback counts towards the majority of a touch.
    TouchCountsFallback,
    /// A touch that fails after sending its record reports that nothing was written.
    TouchHidesDoubt,
    /// A touch of a counter, set or map extends its versions in place, so a stale update can replace them.
    TouchKeepsStateDot,
    /// An expired counter, set or map is stripped, although it may still take part in a join.
    StateStripped,
    /// A plain write over a counter, set or map does not record what it removed.
    PlainWriteForgetsState,
    /// A state evicts the resets of shares that may still return.
    ResetsEvicted,
    /// A removal covers only the attempts of an update that it has seen.
    RemovalMissesAttempts,
    /// An addition that a removal may still cancel replaces other additions of its member.
    AddInDoubtReplaces,
    /// A canceled increment is subtracted although a reset already covers it.
    CancelIgnoresReset,
    /// The autopilot commits a plan although partitions lack a majority of their copies.
    AutopilotAcceptsLoss,
    /// The autopilot commits everything that is staged, including an operator's changes.
    AutopilotCommitsOperatorsChange,
    /// The autopilot treats a node as dead that only the leader can't reach.
    RemovesOnOwnSuspicion,
    /// The autopilot removes the nodes of a zone that is down, including its last one.
    RemovesWholeZone,
    /// The autopilot replaces a node that still answers.
    ReplacesLiveNode,
    /// The autopilot's timers keep running while it is paused, suspended or not the leader.
    TimerSurvivesPause,
    /// Every write waits for the other regions.
    LocalWriteAwaitsStream,
    /// A write waits for a region whose queue is full.
    FullQueueBlocks,
    /// An import is skipped if its context is known, although a touch changes only the expiry.
    SkipEqualContext,
    /// The sum of a range between two levels of a tree omits a part of it.
    UnalignedSumOmitsRange,
    /// An import creates a new version.
    ImportMints,
    /// An imported record is streamed on.
    ImportIsStreamed,
    /// A pass between regions reads one owner instead of a majority.
    PassAsksOneOwner,
    /// A pass takes a range as empty when an owner reports a newer view.
    PassSurvivesViewChange,
    /// A new region serves clients before it has copied the data.
    ActiveBeforePass,
    /// A secondary region decides strong keys.
    SecondaryDecides,
    /// A coordinator ignores the terms that replicas report, so a promotion does not fence it.
    PromoteBeforeFence,
    /// A new primary region uses ballots below those of the old one.
    PromoteKeepsBallotBase,
    /// A write at `each_quorum` does not wait for a joining region.
    EachQuorumSkipsJoining,
    /// An audit does not drain the queues for other regions.
    ReapIgnoresQueue,
    /// A gateway accepts an import that was sent before an audit.
    BatchHasNoMark,
    /// An audit does not wait for the imports that a gateway is passing on.
    ImportNotNoted,
    /// A removed region may still send records.
    RemovedRegionAccepted,
    /// A stripped version wins a merge with a copy that a touch has extended.
    StrippedBeatsTouch,
    /// The limit of a record counts the owners of one region only.
    FrameLimitOfOneRing,
    /// A node that was removed from its ring, and so missed an audit, still sends its queue to other regions.
    RemovedNodeStreams,
    /// After a region is promoted back, a read trusts the votes from its earlier time as primary.
    ReadTrustsOldTerm,
    /// A region keeps only its latest barrier, so two audits that poll it evict each other's results forever.
    BarrierResultEvicted,
    /// A node that has left its ring stays a gateway, although the owners refuse its writes.
    DepartedGatewayServes,
    /// A strong operation waits for a new term although its deadline comes first.
    ForwardOutlivesDeadline,
    /// A user table without users is open, even if only a merge has emptied it.
    MergedRemovalsOpen,
    /// A merge that leaves no operator brings back the one that was removed last.
    MergeRevivesOperator,
    /// Changes of a removed user merge into its tombstone, or into a new user of the same name.
    EditOutlivesUser,
    /// A grant with a later clock overrides a concurrent revocation.
    GrantBeatsRevocation,
    /// A token gets the permissions that were granted concurrently with it.
    MergeCombinesGrants,
    /// A region replicates without checking whether it runs on old copies of its directories.
    OldRegionReplicates,
    /// Tombstones are reaped before the regions have recorded each other's generations.
    ReapKeepsGeneration,
    /// A layout is proposed before its acceptors have the region's generations.
    LeavesWithGeneration,
    /// A gateway asks only a partition's former owners for its view, even if they are gone.
    GatewayAsksFormerOwners,
    /// A replaced node is locked out after one missed audit.
    EarlyLockOut,
    /// A node joins an audit without storing the departures that come with it.
    DepartureSkipped,
    /// A node strips the values in its hints by its own clock.
    HintStrippedByOwnClock,
    /// A commit takes what is staged now, although the operator reviewed another plan.
    ChangedPlanCommitted,
    /// An owner does not log the records that it merges.
    FeedSkipsRepairs,
    /// A new owner does not log the records that it receives.
    FeedSkipsMovedRecords,
    /// A node does not report that unread entries of its log were trimmed.
    FeedTrimUnnoticed,
    /// A feed delivers one owner's record.
    FeedDeliversLocalRecord,
    /// A feed reads at `quorum`, so a later read can return an older state.
    FeedReadNotAtomic,
    /// A feed's read does not include the owner that logged the change.
    FeedReadOmitsLogOwner,
    /// A feed has several reads of a key in flight.
    FeedReadsOverlap,
    /// A feed's token passes an entry before its event is consumed.
    FeedCursorBeforeDelivery,
    /// A feed reads a new owner's log from its end.
    FeedNewLogStartsAtEnd,
    /// A feed has caught up when it has read one owner's log.
    FeedPassReadsOneOwner,
    /// A feed's pass waits for a majority that includes force-removed owners.
    FeedAwaitsForceRemoved,
    /// A feed reads only the current owners, which know nothing of keys that were reaped earlier.
    FeedIgnoresEarlierOwners,
    /// A feed's pass continues under a new layout, and its token takes the new epoch.
    FeedEpochAtPassEnd,
    /// A feed takes its positions after it has scanned the existing values.
    FeedPositionsAfterScan,
    /// A feed skips the scan of an owner whose position it takes.
    FeedScanOmitsLogOwner,
    /// An absent node blocks only the partitions that it owns.
    AbsentFallbackIgnored,
    /// An absent node blocks only the partitions of which it is a custodian now.
    FormerCustodianIgnored,
    /// A node that joins an audit and misses a later step blocks nothing.
    DropoutCountsAsPresent,
    /// A node that is not a key's custodian repairs it after a read.
    OutsiderRepairs,
    /// A node that is not a key's custodian accepts a hint for it.
    OutsiderKeepsHint,
    /// A node returns or accepts a record before it has its caller's layout.
    ServesNewerEpoch,
    /// A clearance omits the hints and partitions that the node has outside its custody.
    ClearedWithStrays,
    /// An audit fence admits the calls that an absent node sent before it was cleared.
    ClearedWithoutNumber,
    /// A leader relies on clearances from a later epoch than its own.
    LeaderBehindClearance,
    /// An audit passes over absent nodes although a newer layout may have been decided.
    LeaderBehindAcceptors,
    /// A node's mark starts again from zero after a restart.
    MarkNotStored,
    /// An audit fence admits calls of an absent node that the previous one refused.
    FenceLowered,
    /// A put that gave up catching up ignores the sibling that an owner then reports.
    AbandonedCatchUpCounts,
    /// A session takes a reply for local if the client is back in the region in which the operation began.
    SessionMissesFailback,
    /// A watch counts an announcement as a gap before the node's next reply can end it.
    WatchCountsStaleAnnouncement,
    /// A resumed watch still needs a log that it has read to its fence.
    WatchNeedsFinishedLog,
    /// A retry that finds its write overwritten dooms its other attempts, although no later write has replaced them.
    PinSpentBelowFence,
    /// An audit releases the pin that keeps a value from being dropped as a duplicate.
    NeededPinReleased,
    /// A scan or a list counts an owner that was force-removed.
    RangeReadCountsForceRemoved,
    /// A strong read takes a round whenever one of the owners that it has asked lags.
    LaggingOwnerForcesRound,
    /// An old hint that adds a newer sibling to a record is not logged for watches.
    HintedSiblingNotLogged,
    /// A sweep does not report that it has left hidden records or pins for the next audit.
    SweepForgetsUnlisted,
    /// A write spends every pin below the write fence that it has read.
    UnreadPinSpent,
    /// A retry gives way to an overwrite that only looks later, because a clock was once fast.
    RaisedClockRemovesDuplicate,
    /// The pin of a third attempt replaces that of the second, although a write has spent it.
    RetryForgetsSpentPin,
    /// An audit removes a dead strong key that only repair has spread.
    ReapWithoutVotes,
    /// A hint is deleted on the answer of a node that was force-removed while it was sent.
    HintLeftToRemovedNode,
    /// A client sends a call without waiting for its earlier calls on the key.
    CallsOvertake,
    /// A client does not check that the last put of a pipeline has replaced the others.
    PipelineNotVerified,
    /// A coordinator writes a client's puts of one key in the order in which they have caught up.
    CatchUpReordersPuts,
    /// A strong update restores the expiry that it has read.
    UpdateUndoesTouch,
    /// A member takes one place in a page for each score that owners have for it.
    MemberTakesTwoPlaces,
    /// Owners that have skipped equally many items are taken to have the same ones.
    SkipComparesCounts,
    /// A put-if-absent ignores a live value that has a TTL, so a lock gets a second holder.
    PutIfAbsentIgnoresTtl,
    /// A merge keeps the expiry from before an `expire`.
    MergeUndoesExpire,
    /// A node keeps time by its system clock, however far that is from those of its peers.
    OwnClockTrusted,
    /// After a start or a jump of a clock, a node coordinates before peers have confirmed its time.
    ServesBeforeClockSamples,
    /// A counter, set or map forgets an attempt after a number of later ones, and leaves no watermark.
    AttemptsForgottenByCount,
    /// A counter, set or map forgets an old attempt although an owner may hold another one.
    AttemptsForgottenByAge,
    /// A retry is applied although the state may have forgotten its first attempt.
    ForgottenRetryApplied,
    /// The time of a counter, set or map goes back with a clock, so its latest attempts are evicted first.
    StateTimeGoesBack,
    /// A counter, set or map forgets an attempt while an unreachable former owner may hold another one.
    CheckpointIgnoresFormerOwners,
    /// A counter, set or map forgets an attempt while a reachable node has yet to hand over another one.
    CheckpointIgnoresHandoff,
    /// A get that has reached only fallbacks reports that the key is absent.
    FallbacksReportAbsence,
    /// A delete or a removal that has reached only fallbacks is acknowledged.
    DeleteWithoutOwner,
    /// The write of an update is stored although its coordinator holds a version that the update has not read.
    UpdateIgnoresUnseenVersion,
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
