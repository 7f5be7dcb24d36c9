//! Decides when to start a checkpoint, which writes the overlay (the memtable) to LMDB. The larger an overlay grows,
//! the more of its entries share a page write, so checkpoints wait as long as memory and disk space allow.

use std::time::{Duration, Instant};

/// The keys and values of the active overlay may take the record cache's size divided by this, within the limits below.
/// The overlay shares its records with the cache.
const OVERLAYS_IN_CACHE: u64 = 8;
const OVERLAY_BYTES_MIN: u64 = 32 << 20;
const OVERLAY_BYTES_MAX: u64 = 256 << 20;

/// Estimated memory per short entry, including its index and allocations.
pub(super) const ENTRY_BYTES: u64 = 256;

/// Start a checkpoint when the journal is this many times the overlay's size, as happens when a few keys are
/// overwritten repeatedly.
const JOURNAL_TO_OVERLAY_RATIO: u64 = 4;

/// Maximum journal space for one overlay. Startup replays twice that in a few seconds.
pub(super) const JOURNAL_BYTES_MAX: u64 = 256 << 20;

/// On a small disk an overlay takes at most the disk's size divided by this, because the journal holds up to three
/// overlays.
const OVERLAYS_ON_DISK: u64 = 64;

/// On a small disk an overlay has at most one entry per this many bytes of disk: each can cost a checkpoint three
/// pages, so that it needs at most a tenth of the disk.
const DISK_BYTES_PER_ENTRY: u64 = 128 << 10;

/// Maximum time between a write and its checkpoint. It bounds how late deletes and compression free space.
const AGE_MAX: Duration = Duration::from_secs(120);

/// The delay before an urgent checkpoint, and before a checkpoint once writes have stopped. Only writes recheck the
/// free disk space, so an idle overlay must not wait long.
const SHORT_WAIT: Duration = Duration::from_secs(5);

/// From this many entries on, even an urgent checkpoint waits somewhat longer, so that more entries share each page
/// write.
const BULK_ENTRIES: u64 = 65_536;
const BULK_WAIT: Duration = Duration::from_secs(15);

/// A checkpoint is urgent if one in this many entries removes a record: until then, the record keeps its space, and
/// scans must skip it.
const ENTRIES_PER_REMOVAL: u64 = 16;

/// The size limits of an overlay.
#[derive(Clone, Copy, Debug)]
pub(super) struct OverlayMax {
    pub(super) entries: u64,
    bytes: u64,
    journal_bytes: u64,
}

/// The current size of an overlay.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OverlaySize {
    pub(super) entries: u64,
    /// How many records were removed.
    pub(super) removals: u64,
    /// The length of the keys and values.
    pub(super) bytes: u64,
    /// The overlay's size in the journal, which holds every intermediate change of an entry.
    pub(super) journal_bytes: u64,
    pub(super) first_write: Option<Instant>,
    pub(super) last_write: Option<Instant>,
}

impl OverlaySize {
    pub(super) fn note_write(&mut self, journal_bytes: u64, now: Instant) {
        self.journal_bytes += journal_bytes;
        self.first_write.get_or_insert(now);
        self.last_write = Some(now);
    }
}

impl OverlayMax {
    pub(super) fn of(capacity_bytes: u64, cache_bytes: u64) -> Self {
        let on_disk = capacity_bytes / OVERLAYS_ON_DISK;
        Self {
            entries: capacity_bytes / DISK_BYTES_PER_ENTRY,
            bytes: (cache_bytes / OVERLAYS_IN_CACHE).clamp(OVERLAY_BYTES_MIN, OVERLAY_BYTES_MAX).min(on_disk),
            journal_bytes: JOURNAL_BYTES_MAX.min(on_disk),
        }
    }

    pub(super) fn within(self, memory_bytes: u64) -> Self {
        Self { entries: self.entries.min(memory_bytes / ENTRY_BYTES), bytes: self.bytes.min(memory_bytes), ..self }
    }

    /// Whether an overlay is full, old or idle enough for a checkpoint.
    pub(super) fn is_due(self, held: OverlaySize, is_urgent: bool, now: Instant) -> bool {
        let has_passed = |since: Option<Instant>, wait| since.is_some_and(|since| now >= since + wait);
        let age_max = match is_urgent || ENTRIES_PER_REMOVAL * held.removals >= held.entries {
            true if held.entries < BULK_ENTRIES => SHORT_WAIT,
            true => BULK_WAIT,
            false => AGE_MAX,
        };
        self.share(held) >= 1.0 || has_passed(held.first_write, age_max) || has_passed(held.last_write, SHORT_WAIT)
    }

    /// How full an overlay is; a checkpoint is due at 1.
    pub(super) fn share(self, held: OverlaySize) -> f64 {
        let journal_bytes = (JOURNAL_TO_OVERLAY_RATIO * held.bytes).max(OVERLAY_BYTES_MIN).min(self.journal_bytes);
        let parts = [(held.entries, self.entries), (held.bytes, self.bytes), (held.journal_bytes, journal_bytes)];
        parts.into_iter().map(|(held, most)| held as f64 / most.max(1) as f64).fold(0.0, f64::max)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{JOURNAL_BYTES_MAX, OverlayMax, OverlaySize};

    /// The second of the first checkpoint, if each second adds `load` until `stop_second`.
    fn first_checkpoint(limits: OverlayMax, load: OverlaySize, is_urgent: bool, stop_second: u64) -> Option<u64> {
        let (began, mut held) = (Instant::now(), OverlaySize::default());
        (0..1_000).find(|second| {
            let now = began + Duration::from_secs(*second);
            if *second < stop_second {
                held.entries += load.entries;
                held.removals += load.removals;
                held.bytes += load.bytes;
                held.note_write(load.journal_bytes, now);
            }
            limits.is_due(held, is_urgent, now)
        })
    }

    fn puts(entries: u64) -> OverlaySize {
        OverlaySize { entries, bytes: 200 * entries, journal_bytes: 400 * entries, ..OverlaySize::default() }
    }

    #[test]
    fn steady_puts_wait_for_minutes_unless_they_end_or_a_checkpoint_is_urgent() {
        let ample = OverlayMax::of(u64::MAX, u64::MAX);
        assert_eq!(first_checkpoint(ample, puts(1_500), false, u64::MAX), Some(120));
        assert_eq!(first_checkpoint(ample, puts(1_500), false, 41), Some(45));
        assert_eq!(first_checkpoint(ample, puts(1_500), true, u64::MAX), Some(5));
        assert_eq!(first_checkpoint(ample, puts(20_000), true, u64::MAX), Some(15));
        assert_eq!(first_checkpoint(ample, OverlaySize { removals: 100, ..puts(1_500) }, false, u64::MAX), Some(5));
        assert_eq!(first_checkpoint(ample, puts(1_500), true, 0), None);
    }

    #[test]
    fn memory_disk_and_journal_limits_start_a_checkpoint_earlier() {
        let ample = OverlayMax::of(u64::MAX, u64::MAX);
        let first = |limits, load| first_checkpoint(limits, load, false, u64::MAX);
        assert_eq!(first(ample.within(4 << 20), puts(1_024)), Some(15));
        assert_eq!(first(ample.within(4 << 20), OverlaySize { bytes: 1 << 20, ..puts(1) }), Some(3));
        assert_eq!(first(OverlayMax::of(1 << 30, u64::MAX), puts(1_024)), Some(7));
        let overwrites = OverlaySize { bytes: 20 << 20, journal_bytes: JOURNAL_BYTES_MAX / 4, ..puts(1) };
        assert_eq!(first(ample, overwrites), Some(3));
    }
}
