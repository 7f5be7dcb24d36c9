//! Delays cache eviction on a node that has just started, for as long as other owners are evicting. The node has seen
//! no reads yet, and still counts the entries that the others evicted while it was down. It would therefore evict hot
//! entries from a cache that is not even full.

use std::time::Duration;

use dynamo::reap::CacheSize;

const WARM_UP_MAX: Duration = Duration::from_secs(60);

/// If no delete arrives for this long at a cache that exceeds its quota, the other owners are not evicting either.
const WAIT_MAX: Duration = Duration::from_secs(10);

pub(super) struct WarmUp {
    began: Duration,
    /// When the cache was last within its quota, or last received tombstones.
    relieved_at: Duration,
    tombstone_bytes: u64,
}

impl WarmUp {
    pub(super) fn new(now: Duration, size: CacheSize) -> Self {
        Self { began: now, relieved_at: now, tombstone_bytes: size.tombstone_bytes }
    }

    pub(super) fn continues(&mut self, now: Duration, size: CacheSize, quota: u64) -> bool {
        if size.entry_bytes < quota || size.tombstone_bytes > self.tombstone_bytes {
            self.relieved_at = now;
        }
        self.tombstone_bytes = size.tombstone_bytes;
        now < self.began + WARM_UP_MAX && now < self.relieved_at + WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::{CacheSize, Duration, WarmUp};

    fn seconds(size: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
        let mut warm_up = WarmUp::new(Duration::ZERO, CacheSize::default());
        (0..100).find(|&now| {
            let (entry_bytes, tombstone_bytes) = size(now);
            !warm_up.continues(Duration::from_secs(now), CacheSize { entry_bytes, tombstone_bytes }, 100)
        })
    }

    #[test]
    fn it_lasts_a_minute_unless_the_cache_is_too_large_and_nobody_evicts() {
        assert_eq!([seconds(|_| (99, 0)), seconds(|now| (150, now))], [Some(60); 2]);
        assert_eq!([seconds(|_| (100, 0)), seconds(|now| (150, now.min(5)))], [Some(10), Some(15)]);
    }
}
