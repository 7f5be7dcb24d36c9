//! Tracks how much disk space the tombstones of cache buckets take on this node, and estimates when the store will have
//! no space for more.

use std::time::Duration;

use dynamo::reap::overflows;

use crate::{Cache, Host, state::reaping::TombstoneBacklog};

/// Growth is averaged over one to two periods of this length: longer than a burst of writes, and shorter than a daily
/// cycle.
const RATE_PERIOD: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Backlog {
    /// When the previous and the current period began, and the size of the tombstones at those times.
    periods: Option<[(Duration, u64); 2]>,
}

impl Backlog {
    /// Publishes the tombstone backlog. `caches` must list all of the node's cache buckets.
    pub(super) fn update(&mut self, host: &impl Host, caches: &[Cache]) {
        let bytes = caches.iter().map(|cache| cache.size.tombstone_bytes).sum();
        let (room, can_reap) = (host.tombstone_budget(bytes), host.reaping().can_reap());
        // Between two audits, it is normal for tombstones to exceed the quota by a little.
        let is_behind = |Cache { size, bytes_max, .. }: &&Cache| match can_reap {
            true => size.entry_bytes <= *bytes_max && overflows(size.bytes(), *bytes_max, *bytes_max),
            false => size.has_many_tombstones(*bytes_max) && (room == 0 || size.bytes() > *bytes_max),
        };
        let caches: Vec<String> = caches.iter().filter(is_behind).map(|cache| cache.name.clone()).collect();
        let time_left = self.time_left(host.uptime(), bytes, room);
        let mut progress = host.reaping().progress();
        progress.lacks_room_for_tombstones = room == 0;
        progress.tombstone_backlog = (!caches.is_empty()).then_some(TombstoneBacklog { caches, bytes, time_left });
    }

    fn time_left(&mut self, now: Duration, bytes: u64, room: u64) -> Option<Duration> {
        let periods = match self.periods {
            Some([_, current]) if now >= current.0 + RATE_PERIOD => [current, (now, bytes)],
            // The rate is measured from the last audit that purged tombstones.
            Some(periods @ [(_, first), (_, second)]) if bytes > first && bytes >= second => periods,
            Some(_) | None => [(now, bytes); 2],
        };
        self.periods = Some(periods);
        let [(since, before), _] = periods;
        let seconds = (now - since).as_secs_f64() * room as f64 / bytes.saturating_sub(before) as f64;
        if room == 0 { Some(Duration::ZERO) } else { Duration::try_from_secs_f64(seconds).ok() }
    }
}

#[cfg(test)]
mod tests {
    use super::{Backlog, Duration};

    #[test]
    fn the_time_left_follows_the_recent_growth() {
        let mut backlog = Backlog::default();
        let mut left =
            |now, bytes, room| backlog.time_left(Duration::from_secs(now), bytes, room).map(|it| it.as_secs());
        assert_eq!([left(0, 50, 1_000), left(500, 50, 1_000)], [None; 2]);
        assert_eq!(left(510, 150, 900), Some(90));
        assert_eq!(left(1_110, 150, 900), Some(5_490), "it has been idle since");
        assert_eq!([left(1_710, 150, 900), left(1_711, 20, 1_030)], [None; 2]);
        assert_eq!([left(1_712, 30, 1_020), left(1_713, 10, 0)], [Some(102), Some(0)]);
    }
}
