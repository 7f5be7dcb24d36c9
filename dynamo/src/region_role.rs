//! The role of one ring in a multi-region cluster, as its coordinators and its tombstone purging need to know it:
//! whether it serves clients, and whether it decides strong keys. `control::regions` derives it from the list of
//! regions.

use crate::{
    operation::{ErrorCode, Failure},
    version::register::Ballot,
};

/// The cluster setting that counts the takeovers (forced removals of a primary region) before a restore, in decimal.
pub const SETTING_TAKEOVERS: &str = "lock.takeovers";

/// What each takeover adds to the fencing tokens of locks: 34 years of clock. Over 120 takeovers fit in a signed 64-bit
/// integer.
const TOKENS_PER_TAKEOVER: u64 = 1 << 56;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionRole {
    /// Rises whenever the regions or their roles change; 0 for a ring that was never linked.
    pub term: u64,
    /// Whether there are other regions.
    pub is_linked: bool,
    /// Whether the region serves clients.
    pub is_open: bool,
    pub is_primary: bool,
    /// Whether it decides strong keys. The primary does, except during a handover.
    pub decides: bool,
    /// Whether a region is being added, removed or promoted.
    pub is_changing: bool,
    /// Added to the epochs in ballots, so that they exceed those of every earlier primary.
    pub ballot_base: u64,
    /// The highest clock of the strong keys that earlier primaries have reaped.
    pub floor_clock: u64,
    /// The number of times that a primary was force-removed.
    pub takeovers: u64,
}

impl RegionRole {
    pub const STANDALONE: Self = Self {
        term: 0,
        is_linked: false,
        is_open: true,
        is_primary: true,
        decides: true,
        is_changing: false,
        ballot_base: 0,
        floor_clock: 0,
        takeovers: 0,
    };

    /// The fencing token of a lock that was granted at this clock. It exceeds those of a removed primary that still
    /// runs.
    pub(crate) fn lock_token(&self, clock: u64) -> u64 {
        clock.saturating_add(self.takeovers.saturating_mul(TOKENS_PER_TAKEOVER))
    }

    /// The number of epochs left during which this ring, as the primary, can still hand over that role. `None` while
    /// over half of them remain.
    pub fn promotion_epochs_left(&self, epoch: u64) -> Option<u64> {
        let left = (Ballot::BASE_MAX / 2).saturating_sub(self.ballot_base + epoch);
        (self.is_linked && left < Ballot::BASE_MAX / 4).then_some(left)
    }

    pub fn check_open(&self) -> Result<(), Failure> {
        let message = "this region is joining, leaving or removed, and serves no clients; nothing was done. Use \
                       another region, or see `quorate region status`";
        if self.is_open { Ok(()) } else { Err(Failure::new(ErrorCode::Unavailable, message)) }
    }
}
