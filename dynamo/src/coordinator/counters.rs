//! What a coordinator counts.

/// Totals since the start, for monitoring and for tests that check that a case occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Merged objects sent to owners that were behind (read repair).
    pub repairs: u64,
    /// Records fetched after the reply because only their digest was known.
    pub fetches: u64,
    /// Puts without a context that first merged newer records of other owners into this node's.
    pub caught_up: u64,
    /// Records requested from a further node because another failed to return its own.
    pub upgrades: u64,
    /// Additional requests sent because a node was slow.
    pub hedges: u64,
    /// Hedges that were due and not sent, because their budget was used up.
    pub hedges_withheld: u64,
    /// Hints sent to fallbacks, for owners that failed.
    pub hints: u64,
    /// Hints that a fallback refused, or did not confirm.
    pub hints_refused: u64,
    /// Reads of hints, at fallbacks or here.
    pub hints_read: u64,
    pub coordinated_as_fallback: u64,
    /// Records that failed verification, here or at a peer.
    pub corrupt: u64,
    /// Answers that matched no operation: late, duplicated or forged.
    pub unclaimed: u64,
    pub forwarded: u64,
    /// Of these, writes that an owner with a slow disk forwarded to one with a faster disk.
    pub slow_disk_avoided: u64,
    /// Forwarded writes whose second copy was confirmed in this zone.
    pub witnessed: u64,
    /// Restarts of operations because a replica reported a newer view, or a witness did not confirm a write.
    pub renewals: u64,
    /// Times that an operation had to wait for a layout.
    pub parked: u64,
    pub timeouts: u64,
    /// Operations refused because too many clients were waiting.
    pub overloads: u64,
    /// Attempts in strong buckets that other proposers forestalled.
    pub register_retries: u64,
    /// Operations that ended with their reply because too many others were waiting for late answers.
    pub late_replies_skipped: u64,
    /// Attempts that were refused because of their limit.
    pub late_attempts: u64,
    /// Writes of keys whose pins have overflowed.
    pub pin_overflows: u64,
}
