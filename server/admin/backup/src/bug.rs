//! Deliberate bugs in the backup code, each behind a failpoint. Only this crate's simulation enables them, to show that
//! it detects every one.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A page is read from one owner instead of a majority.
    BackupReadsOneOwner,
    /// A record with intents is stored without waiting for them.
    BackupIgnoresIntent,
    /// A record with saved values is stored with its current one.
    BackupIgnoresSaved,
    /// A backup is published although its announcement has expired.
    BackupIgnoresExpiry,
    /// A backup of a secondary region does not wait for the primary's writes.
    BackupSkipsPull,
    /// A record keeps its intents and saved values.
    BackupStoresPending,
    /// The change logs are not read again after the announcement.
    LogReadTooEarly,
    /// The next increment starts where the logs ended after the announcement.
    LogPositionTooLate,
    /// An incremental backup uses a change log that has lost entries.
    IncrementIgnoresGap,
    /// The manifest is published before all segments are stored.
    ManifestBeforeSegments,
    /// Pruning ignores the lock.
    PruneDuringCreate,
    /// A restored strongly consistent key keeps the Paxos ballot of the old cluster.
    RestoreImportsRegister,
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
