//! Rate-limits the audit log lines for denied requests on non-RPC interfaces. Over HTTP, each request presents its
//! token, so one connection could otherwise fill the log.

use std::{
    collections::HashMap,
    mem,
    net::IpAddr,
    time::{Duration, Instant},
};

const WINDOW: Duration = Duration::from_secs(10);

/// Maximum number of lines per address in one time window, so that a noisy caller does not hide the others.
const LINES_MAX: u32 = 5;

/// Maximum number of addresses that are logged in one time window.
const ADDRESSES_MAX: usize = 100;

#[derive(Default)]
pub(crate) struct RefusalLog {
    window_start: Option<Instant>,
    lines: HashMap<IpAddr, u32>,
    suppressed: u64,
}

impl RefusalLog {
    /// If this denial should be logged, returns the number that were suppressed since the last line.
    pub(super) fn admit(&mut self, address: IpAddr, now: Instant) -> Option<u64> {
        if self.window_start.is_none_or(|start| now >= start + WINDOW) {
            self.window_start = Some(now);
            self.lines.clear();
        }
        let lines = self.lines.get(&address).copied().unwrap_or_default();
        if lines >= LINES_MAX || lines == 0 && self.lines.len() >= ADDRESSES_MAX {
            self.suppressed += 1;
            return None;
        }
        self.lines.insert(address, lines + 1);
        Some(mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::{ADDRESSES_MAX, Instant, IpAddr, LINES_MAX, RefusalLog, WINDOW};

    #[test]
    fn lines_are_bounded_by_address_and_in_total_and_the_next_one_counts_the_rest() {
        let (mut log, now) = (RefusalLog::default(), Instant::now());
        let address = |last: u8| IpAddr::from([127, 0, 0, last]);
        assert_eq!((0..=LINES_MAX).filter_map(|_| log.admit(address(0), now)).count(), LINES_MAX as usize);
        assert_eq!(log.admit(address(1), now), Some(1));
        assert_eq!(
            (2..=ADDRESSES_MAX).filter_map(|last| log.admit(address(last as u8), now)).count(),
            ADDRESSES_MAX - 2
        );
        assert_eq!(log.admit(address(0), now + WINDOW), Some(1));
    }
}
