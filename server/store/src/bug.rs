//! Deliberate bugs in the storage engine's journal, memtables, cache and indexes, each behind a failpoint. Only this
//! crate's tests enable them (`wal/commit_log/bugs.rs`, `index/tests/bugs.rs`, `lmdb/compression/tests.rs`,
//! `index/tests/feed.rs`), to show that they detect every one.

/// Defines the bugs, each with a description and a name. Each list has its own test.
macro_rules! bugs {
    ($([$list:ident] $($(#[doc = $what:literal])+ $name:ident,)+)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[cfg_attr(not(test), allow(dead_code, reason = "some failpoints are compiled only for tests"))]
        pub(crate) enum Bug {
            $($($(#[doc = $what])+ $name,)+)+
        }

        $(
            #[cfg(test)]
            pub(crate) const $list: &[Bug] = &[$(Bug::$name,)+];
        )+
    };
}

bugs! {
    [INDEXES]
    /// A merge does not update the indexes.
    MergeSkipsIndex,
    /// A write that changes only an item's expiry does not update its index entry.
    TouchSkipsIndex,
    /// Readers use an index that is not complete.
    ServePartialIndex,
    /// Writes do not update an index that is being built, even for keys that the build has already passed.
    MissBehindBuild,
    /// Expired index entries are pruned only if a listing runs to completion.
    PruneOnlyAtEnd,
    /// The index entries of purged records and dropped partitions are not deleted.
    DropKeepsEntries,
    /// A scrub keeps the index marker of a group (keys stored together) whose partition was dropped.
    KeepEmptyMarker,
    /// A listing returns sort keys that the index has truncated in index order, without sorting them.
    MisorderCutKeys,
    /// A bucket's index omits the items of its groups.
    BucketOmitsItems,
    /// An index build skips an unreadable record.
    BuildSkipsUnreadable,
    /// A scan through an index does not report an unreadable record.
    ScanSkipsUnreadable,
    /// A member's old score stays in the ranking (an in-memory index by score).
    KeepOldScore,
    /// A ranking does not merge siblings.
    ScoreOneSibling,
    /// A merge does not update the rankings.
    RepairSkipsRanking,
    /// A ranking keeps its expired members.
    RankExpired,
    /// The search for expired records trusts the expiry index, without checking the records.
    TrustExpiryEntry,
    /// A record keeps its old expiry index entry when its TTL is shortened or it is deleted.
    NewTtlKeepsExpiryEntry,
    /// The expiry index is used although a release that does not maintain it has written since.
    ExpiryIndexSurvivesRollback,
    /// The expiry index counts as complete although a full disk has prevented an entry from being written.
    FullDiskHidesTombstones,
    /// A queued correction of an expiry index entry is applied although the record has changed since.
    LateExpiryCorrection,
    /// A scrub does not restore missing entries of the expiry index.
    ScrubSkipsExpiryIndex,

    [SCRUB]
    /// After a restart, the scrub starts from the beginning.
    ForgetScrubCursor,
    /// The scrub skips partitions that were split since its pass began.
    ScrubSkipsSplit,

    [FEED]
    /// The entries of a group are not part of its commit.
    FeedEntryAfterCommit,
    /// A position is accepted by its index alone, also in an old copy of the directory.
    FeedIgnoresRun,
    /// A reader passes over a missing block.
    FeedSkipsMissingBlock,
    /// A log that starts after its bucket was written claims to be complete.
    FeedHidesLateStart,

    [COMPRESSION]
    /// A transaction uses a new dictionary without storing it.
    RecordBeforeDictionary,
    /// A salvage does not decompress the records that it finds in pages.
    SalvageWithoutDictionary,
    /// A scan, such as an offline dump, does not decompress records.
    ScanWithoutDictionary,
    /// The length in a damaged record is allocated.
    AllocateDamagedLength,
    /// A record that can't be decompressed reads as absent.
    UndecodableIsAbsent,
    /// A group reserves only what it would take if it were compressible.
    ReserveCompressedSize,

    [RECOVERY]
    /// Startup compares the rows in the overlay with the record count of the tables.
    StartupIgnoresOverlay,
    /// The record count is not checked after the replayed overlay's checkpoint either.
    SkipDeferredCheck,
    /// A scan, such as an offline dump, reads only the tables.
    ScanIgnoresOverlay,
    /// Replay keeps more in memory than a lowered limit allows.
    ReplayIgnoresMemory,
    /// Replay leaves its checkpoint for later although there is no space for it.
    ReplayIgnoresSpace,
    /// Space accounting omits the replayed overlay.
    ForgetReplayedSize,
    /// A replay in batches stores the journal position with each.
    SpillAdvancesPosition,
    /// The journal is replayed over a salvaged shard, and restores a part of its derived data.
    ReplayAfterSalvage,

    [COMMIT_LOG]
    /// The journal releases records that were replayed only into the overlay.
    ReleaseReplayed,
    /// A group is acknowledged before its record is flushed.
    AcknowledgeBeforeFlush,
    /// Readers see a group before its record is flushed.
    ShowBeforeFlush,
    /// The journal lets go of records when their checkpoint begins, not when it has ended.
    ReleaseBeforeCheckpoint,
    /// A checkpoint does not store up to where the tables have the journal.
    ForgetPosition,
    /// A checkpoint of several transactions stores that position with the first.
    PositionWithFirstPart,
    /// The journal has a value as its difference from one that a running checkpoint takes out of the journal.
    DeltaOfFrozen,
    /// The frozen overlay is removed before its checkpoint is committed.
    RemoveFrozenEarly,
    /// A reader begins its transaction before it takes the overlays.
    SnapshotBeforeOverlays,
    /// An entry that an overlay marks as removed is searched in the tables.
    SearchRemoved,
    /// The frozen overlay hides the active one.
    FrozenFirst,
    /// After a failed checkpoint its overlay hides what was written since.
    ThawOverNewer,
    /// Changes go directly into the tables while overlays hide them there.
    StoreUnderOverlays,
    /// Changes go directly into the tables, and older records stay cached.
    StoreBesideCache,
    /// A write leaves the older record in the cache.
    KeepCached,
    /// A reader caches what it found, although it may be outdated by then.
    CacheOutdated,
    /// A record that has become short goes into a block, where its long predecessor hides it.
    KeepLong,
    /// A record that is removed stays in its block.
    KeepInBlock,
    /// A block whose records were shared with a neighbour stays as well.
    KeepNeighbour,
}

#[cfg(not(test))]
pub(crate) fn is_on(_: Bug) -> bool {
    false
}

#[cfg(not(test))]
pub(crate) fn meanwhile() {}

#[cfg(test)]
pub(crate) use switch::{current, inherit, is_on, meanwhile, set_meanwhile, switch_on};

#[cfg(test)]
mod switch {
    use std::cell::{Cell, RefCell};

    use super::Bug;

    type Interruption = Box<dyn FnOnce()>;

    thread_local! {
        static CURRENT: Cell<Option<Bug>> = const { Cell::new(None) };
        static MEANWHILE: RefCell<Option<Interruption>> = const { RefCell::new(None) };
    }

    /// The mistake that this thread makes.
    pub(crate) fn current() -> Option<Bug> {
        CURRENT.get()
    }

    pub(crate) fn switch_on(bug: Option<Bug>) {
        CURRENT.set(bug);
    }

    /// Wraps the body of a new thread, so that it makes the same mistake as this one.
    pub(crate) fn inherit(run: impl FnOnce() + Send) -> impl FnOnce() + Send {
        let bug = current();
        move || {
            switch_on(bug);
            run();
        }
    }

    pub(crate) fn is_on(bug: Bug) -> bool {
        current() == Some(bug)
    }

    /// Sets what happens in other threads between the two steps with which the next reader of this thread begins.
    pub(crate) fn set_meanwhile(happens: impl FnOnce() + 'static) {
        MEANWHILE.set(Some(Box::new(happens)));
    }

    pub(crate) fn meanwhile() {
        if let Some(happens) = MEANWHILE.take() {
            happens();
        }
    }
}
