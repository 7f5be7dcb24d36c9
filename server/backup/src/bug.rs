//! Deliberate bugs in the backup code, each behind a failpoint. Only this crate's simulation enables them, to show that
//! it detects every one.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A page is read from one owner instead of a majority.
    BackupReadsOneOwner,
    /// An incremental backup skips records whose writes predate the previous backup.
    IncrementByClock,
    /// An incremental backup does not list the keys that were removed.
    IncrementKeepsRemovedKey,
    /// An incremental backup uses a change log that has lost entries.
    IncrementIgnoresGap,
    /// An incremental backup uses the change logs although partitions have moved.
    IncrementIgnoresRingChange,
    /// Records are read from a majority that need not include the nodes whose logs were read.
    IncrementOmitsWitness,
    /// Merging layers (the sorted runs that incremental backups write) drops their deletion markers.
    LayerMergeDropsRemovals,
    /// A strongly consistent key is copied from its replicas without a Paxos read.
    BackupTakesUndecidedValue,
    /// The manifest is published before all segments are stored.
    ManifestBeforeSegments,
    /// Pruning ignores the lock.
    PruneDuringCreate,
    /// A restored strongly consistent key keeps the Paxos ballot of the old cluster.
    RestoreImportsRegister,
    /// A key's replaced records are merged with its newest record.
    RestoreMergesIncrements,
    /// Records are merged into a serving cluster instead of being written as new versions.
    RestoreMergesIntoLiveRing,
    /// A restored value's TTL starts over.
    RestoreRenewsTtl,
}

#[cfg(test)]
thread_local! {
    pub(crate) static CURRENT: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    #[cfg(test)]
    pub(crate) fn is_on(self) -> bool {
        CURRENT.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(crate) fn is_on(self) -> bool {
        false
    }
}
