//! The node's latest slow requests, in memory, for `quorate slow`.

use std::collections::VecDeque;

use parking_lot::Mutex;
use reports::diagnosis::{SlowRequest, SlowRequests};

/// Maximum number of requests to keep. With the longest names, they take about 500 KB.
const REQUESTS_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct RecentSlowRequests(Mutex<Recent>);

#[derive(Debug, Default)]
struct Recent {
    /// Newest first.
    requests: VecDeque<SlowRequest>,
    total: u64,
}

impl RecentSlowRequests {
    pub(super) fn add(&self, request: SlowRequest) {
        let mut recent = self.0.lock();
        recent.requests.truncate(REQUESTS_MAX - 1);
        recent.requests.push_front(request);
        recent.total += 1;
    }

    /// The number of slow requests since the node started.
    pub fn total(&self) -> u64 {
        self.0.lock().total
    }

    pub fn report(&self, threshold_ms: u32) -> SlowRequests {
        let recent = self.0.lock();
        SlowRequests { threshold_ms, total: recent.total, requests: recent.requests.iter().cloned().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::{REQUESTS_MAX, RecentSlowRequests, SlowRequest};

    #[test]
    fn only_the_latest_requests_are_kept_and_all_are_counted() {
        let (recent, total) = (RecentSlowRequests::default(), REQUESTS_MAX as u64 + 1);
        (1..=total).for_each(|at_ms| recent.add(SlowRequest { at_ms, ..SlowRequest::default() }));
        let report = recent.report(400);
        assert_eq!(report.total, total);
        assert!(report.requests.iter().map(|request| request.at_ms).eq((2..=total).rev()));
    }
}
