//! The change feed parameters of a simulation run. The feed's reads trigger read repair, which could hide other bugs,
//! so half of the runs have no feed.

use super::Plan;
use crate::random::Random;

#[derive(Clone, Copy, Debug)]
pub struct FeedPlan {
    /// Maximum number of change log entries that each shard retains.
    pub entries_max: usize,
    pub page_entries: usize,
    pub cache_keys: usize,
    /// Mean downtime of a feed consumer after a crash.
    pub away_ms: u64,
}

impl Plan {
    #[must_use]
    pub fn with_feed(self) -> Self {
        let random = &mut Random::new(self.seed ^ 0xfeed);
        let feed = FeedPlan {
            entries_max: *random.pick(&[4, 30, usize::MAX, usize::MAX]),
            page_entries: *random.pick(&[3, 16, 1_024]),
            cache_keys: *random.pick(&[2, 1_024]),
            away_ms: *random.pick(&[100, 2_000, 15_000]),
        };
        Self { feed: Some(feed), ..self }
    }
}
