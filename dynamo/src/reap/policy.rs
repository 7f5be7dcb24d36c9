//! The cluster settings for automatic tombstone garbage collection (reaping), and the intervals and grace periods
//! derived from them.

use crate::settings::Settings;

/// How long a record stays after it was deleted or has expired. Values are milliseconds in decimal, or `off`.
pub const SETTING_AFTER: &str = "reap.after";

/// How long a replaced node may be unreachable before the other nodes refuse its data.
pub const SETTING_LOCK_OUT_AFTER: &str = "reap.lock_out_after";

/// The default grace period, far longer than clients retry a write. A retry that arrives after the key was reaped is a
/// new write.
pub const AFTER_MS_DEFAULT: u64 = 3_600_000;

/// By default, an operator has this long to bring the node back, in case it has hints that no other node has.
pub const LOCK_OUT_AFTER_MS_DEFAULT: u64 = 86_400_000;

/// Audits per grace period, so that dead records stay at most a sixth longer than they must.
const AUDITS_PER_GRACE: u64 = 6;

/// Bounds of the time between audits. An audit costs a few calls per node if nothing is due.
const INTERVAL_MS_MIN: u64 = 250;
const INTERVAL_MS_MAX: u64 = 600_000;

/// The number of audits that must be missed before values are stripped. Stripped records have to be synced to the
/// absent node, which is not worthwhile for a mere restart.
const MISSED_AUDITS: u64 = 3;

/// The grace period for stripping on a node that refuses writes for lack of space. A stripped version still recognizes
/// its retries, so this only has to cover ordinary clock skew.
const STRIP_GRACE_MS: u64 = 1_000;

/// The grace period for removing expired keys on such a full node: a client's default timeout.
const FULL_GRACE_MS: u64 = 5_000;

/// The grace period of a cache's tombstones when they crowd out its entries. Write fences and floors stop late attempts
/// regardless; this lets a prompt retry be recognized.
const CACHE_GRACE_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The grace period; never 0.
    pub after_ms: u64,
    /// `None` if only operators lock out nodes.
    pub lock_out_after_ms: Option<u64>,
}

impl Policy {
    /// `None` if automatic reaping is off.
    pub fn of(settings: &Settings) -> Option<Self> {
        let after_ms = Self::duration_ms(settings, SETTING_AFTER, AFTER_MS_DEFAULT)?;
        let lock_out_after_ms = Self::duration_ms(settings, SETTING_LOCK_OUT_AFTER, LOCK_OUT_AFTER_MS_DEFAULT);
        Some(Self { after_ms, lock_out_after_ms })
    }

    /// The value of a setting; `None` for `off`, and for a value that only a later release understands.
    pub fn duration_ms(settings: &Settings, name: &str, default_ms: u64) -> Option<u64> {
        let Some(value) = settings.get(name) else { return Some(default_ms) };
        core::str::from_utf8(value).ok()?.parse().ok().filter(|ms| *ms > 0)
    }

    /// The time between audits.
    pub fn interval_ms(&self) -> u64 {
        (self.after_ms / AUDITS_PER_GRACE).clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX)
    }

    /// Whether reaping has stalled, if the last audit that this node completed is `since_audit_ms` ago.
    pub fn is_stalled(&self, since_audit_ms: u64) -> bool {
        since_audit_ms >= MISSED_AUDITS * self.interval_ms()
    }

    /// The grace period of an audit with [`super::Scope::Pressure`].
    pub fn pressure_grace_ms(&self, has_full_buckets: bool) -> u64 {
        self.after_ms.min(if has_full_buckets { FULL_GRACE_MS } else { CACHE_GRACE_MS })
    }

    /// The grace period with which a node strips expired values; `None` if it has no reason to.
    pub fn strip_grace_ms(&self, since_audit_ms: u64, is_full: bool) -> Option<u64> {
        match is_full {
            true => Some(self.after_ms.min(STRIP_GRACE_MS)),
            false => self.is_stalled(since_audit_ms).then_some(self.after_ms),
        }
    }
}
