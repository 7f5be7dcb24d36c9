//! Deliberate bugs in the backup code, each behind a failpoint. Only this crate's simulation enables them, to show that
//! it detects every one.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A page is read from one owner instead of a majority.
    BackupReadsOneOwner,
    /// An increment skips records whose writes predate the previous backup.
    IncrementByClock,
    /// An increment does not list the keys that are gone.
    IncrementKeepsRemovedKey,
    /// An increment uses a log that has lost entries.
    IncrementIgnoresGap,
    /// An increment uses the logs although partitions have moved.
    IncrementIgnoresRingChange,
    /// Records are read from a majority that need not include the nodes whose logs were read.
    IncrementOmitsWitness,
    /// Merging layers forgets the keys that they removed.
    LayerMergeDropsRemovals,
    /// A strong key is taken from its replicas without a strong read.
    BackupTakesUndecidedValue,
    /// The manifest is published before all segments are stored.
    ManifestBeforeSegments,
    /// Pruning ignores the lock.
    PruneDuringCreate,
    /// A strong key keeps the ballot of the old cluster.
    RestoreImportsRegister,
    /// A key's replaced records are merged with its newest one.
    RestoreMergesIncrements,
    /// Records are merged into a serving cluster instead of being written anew.
    RestoreMergesIntoLiveRing,
    /// A restored value gets its whole TTL again.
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
