//! Tightens admission control while a node with little memory nears its limit.
//!
//! Each buffer has its own bound, but under overload with large values all are full at once, and the size of what a get
//! will find is unknown when it is admitted. So the node measures its memory, and admits less the more it has in use.

use std::{
    fs,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::config::Config;

/// The memory beyond the record cache and the watch log is divided into this many steps. Each halves the limits.
const STEPS: u64 = 64;

/// The step at which the limits for clients begin to shrink. A full load of small values stays below it.
pub(super) const CLIENTS_FROM_STEP: u64 = 38;

/// The same for peers. It is later, because a refused copy has to be repaired.
pub(super) const PEERS_FROM_STEP: u64 = 46;

/// The smallest node then still admits eight operations at once.
const HALVINGS_MAX: u64 = 9;

/// How long a measurement is used. It takes about 20 µs, and a node can copy a few megabytes in this time.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(4);

#[derive(Debug)]
pub(super) struct MemoryPressure {
    start_bytes: u64,
    step_bytes: u64,
    measure: fn() -> u64,
    /// When the last measurement expires, and its result.
    sample: Mutex<(Instant, u64)>,
}

impl MemoryPressure {
    /// `None` if the memory suffices for all buffers at their full sizes.
    pub(super) fn new(config: &Config, from_step: u64) -> Option<Self> {
        let (limit, resident_bytes) = (config.memory, config.cache_bytes.saturating_add(config.watch_bytes));
        let step_bytes = limit.bytes().saturating_sub(resident_bytes) / STEPS;
        limit.is_tight().then(|| {
            let start_bytes = limit.bytes() - (STEPS - from_step) * step_bytes;
            Self::measuring(start_bytes, step_bytes, || anonymous_bytes().unwrap_or(0))
        })
    }

    pub(super) fn measuring(start_bytes: u64, step_bytes: u64, measure: fn() -> u64) -> Self {
        Self { start_bytes, step_bytes: step_bytes.max(1), measure, sample: Mutex::new((Instant::now(), 0)) }
    }

    /// How many times the limits are to be halved now.
    pub(super) fn halvings(&self) -> u32 {
        let (now, mut sample) = (Instant::now(), self.sample.lock());
        if now >= sample.0 {
            *sample = (now + SAMPLE_INTERVAL, (self.measure)());
        }
        sample.1.saturating_sub(self.start_bytes).div_ceil(self.step_bytes).min(HALVINGS_MAX) as u32
    }
}

/// The memory of this process that the kernel can't reclaim. Only Linux reports it.
fn anonymous_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::{CLIENTS_FROM_STEP, Config, HALVINGS_MAX, MemoryPressure, PEERS_FROM_STEP};

    #[test]
    fn the_limits_are_smallest_before_memory_runs_out_and_a_large_cache_is_no_pressure() {
        let pressure = |limit_mib: u64, cache_mib: u64, from_step| {
            let mut config = Config { cache_bytes: cache_mib << 20, ..Config::default() };
            config.fit_memory((limit_mib << 20).into()).unwrap();
            let MemoryPressure { start_bytes, step_bytes, .. } = MemoryPressure::new(&config, from_step)?;
            Some((start_bytes >> 20, (start_bytes + HALVINGS_MAX * step_bytes) >> 20))
        };
        assert_eq!(pressure(128, 0, CLIENTS_FROM_STEP), Some((80, 96)));
        assert_eq!(pressure(128, 0, PEERS_FROM_STEP), Some((94, 111)));
        assert_eq!(pressure(1_024, 688, CLIENTS_FROM_STEP), Some((894, 939)));
        assert_eq!(pressure(2_048, 0, CLIENTS_FROM_STEP), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn memory_that_was_written_is_measured() {
        let written = std::hint::black_box(vec![1_u8; 16 << 20]);
        assert!(super::anonymous_bytes().unwrap() >= written.len() as u64);
    }
}
