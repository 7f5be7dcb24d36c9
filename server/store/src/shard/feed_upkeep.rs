//! Maintains a shard's change feed logs between group commits: the writer enables and disables them, and trims them by
//! age and size.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use dynamo::feed::log::{ALL_BUCKETS, Bounds, Position};

use super::writer::Writer;
use crate::{
    feed::{Head, LogEdit, run_of},
    lmdb::space::{DELETES_AT_ONCE, SpaceNeeded, SpaceUsage},
    wal::{abort_reason::AbortReason, read_view::ReadError},
    wall_clock,
};

/// Maximum percentage of a shard's capacity for all of its buckets' logs together.
const SHARE_PERCENT_MAX: u64 = 10;

/// The logs' share shrinks as the shard's usage nears this percentage, which is below the level at which puts are
/// refused.
const YIELDED_PERCENT: u64 = 80;

/// The logs' minimum share is the shard's capacity divided by this, so that consumers that keep up lose no entries even
/// when the shard is full.
const KEPT_FRACTION: u64 = 1_024;

/// Minimum time between trims, each of which costs a flush. It is ignored if the logs have grown by an eighth of their
/// limit.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of log blocks deleted per trim, which bounds it to a few milliseconds.
const TRIM_BLOCKS_MAX: usize = 4_096;

impl Writer {
    /// Applies new retention settings. Must be called before a group commit, so that writes are logged as soon as a
    /// feed is enabled.
    pub(super) fn configure_feeds(&mut self) {
        let logs = &self.shard.feed_logs;
        let has_format = self.shard.indexes.is_enabled.load(Ordering::Acquire);
        if !has_format || !logs.is_outdated.swap(false, Ordering::AcqRel) || !self.shard.health.is_sound() {
            return;
        }
        let (wanted, heads, mut edit) = (logs.retentions_ms.lock().clone(), logs.heads.read(), LogEdit::default());
        for name in heads.keys().map(Vec::as_slice).chain(wanted.keys().map(String::as_bytes)) {
            let retention_ms = wanted.get(&*String::from_utf8_lossy(name)).copied().unwrap_or(0);
            let head = heads.get(name).copied().unwrap_or_default();
            if retention_ms != head.retention_ms {
                let head = if head.retention_ms == 0 { Head { bytes: head.bytes, ..self.new_log(name) } } else { head };
                edit.put_head(name, Head { retention_ms, ..head });
            }
        }
        drop(heads);
        if let Err(aborted) = self.commit_logs(edit) {
            self.shard.feed_logs.is_outdated.store(true, Ordering::Release);
            let _ = self.outcome_of(aborted);
        }
    }

    /// Deletes a batch of old log blocks, if a trim is due. Returns whether there may be more to delete.
    pub(super) fn trim_feeds(&mut self) -> bool {
        if self.shard.feed_logs.heads.read().is_empty() {
            return false;
        }
        let usage = self.shard.gauges.space.lock().usage;
        let bytes_max = budget(usage.capacity_bytes, usage.used_percent());
        let is_due = self.feed.trimmed_at.elapsed() >= TRIM_INTERVAL || self.feed.appended_bytes > bytes_max / 8;
        // The capacity is 0 until it has been measured.
        if !is_due || usage.capacity_bytes == 0 {
            return false;
        }
        let changes_max = usage.writes_max().clamp(DELETES_AT_ONCE, TRIM_BLOCKS_MAX);
        let edit = self.plan_trim(&usage, changes_max).map_err(AbortReason::from);
        let has_more = edit.as_ref().is_ok_and(|edit| edit.changes.len() >= changes_max);
        match edit.and_then(|edit| self.commit_logs(edit)) {
            Ok(()) if has_more => return true,
            Ok(()) => {}
            Err(AbortReason::Full) if self.ballast.release() => return true,
            Err(aborted) => drop(self.outcome_of(aborted)),
        }
        (self.feed.trimmed_at, self.feed.appended_bytes) = (Instant::now(), 0);
        false
    }

    /// If the shard may have had changes that the log lacks, it starts trimmed. Every entry is a change of a record,
    /// so the shard's position is beyond the entries of any earlier log of this name.
    fn new_log(&self, name: &[u8]) -> Head {
        let (shard, index) = (&self.shard, self.shard.position());
        let is_unused = index == 0 && shard.views.read().values().all(|row| row.records == 0);
        if is_unused || name != ALL_BUCKETS.as_bytes() && shard.never_had(name) {
            return Head::default();
        }
        let start = Position { index: index + 1, run: run_of(name, self.feed.run) };
        let epoch = shard.views.read().values().map(|row| row.view.hi).max().unwrap_or(0);
        Head { bounds: Bounds { trimmed: start, last: start }, trimmed_epoch: epoch, epoch, ..Head::default() }
    }

    fn plan_trim(&self, usage: &SpaceUsage, changes_max: usize) -> Result<LogEdit, ReadError> {
        let (view, heads) = (self.shard.tables.view()?, self.shard.feed_logs.heads.read());
        let now_ms = wall_clock::trusted_ms().unwrap_or(0);
        let sizes = heads.iter().map(|(name, head)| (name.as_slice(), head.bytes)).collect();
        let (shares, mut edit) = (shares(sizes, usage.capacity_bytes, usage.used_percent()), LogEdit::default());
        for (name, share) in shares {
            let head = &heads[name];
            let is_excessive = |head: &Head| head.bytes > share || head.may_have_expired(now_ms);
            if is_excessive(head) && edit.changes.len() < changes_max {
                edit.trim(&view, (name, *head), changes_max, is_excessive)?;
            }
        }
        Ok(edit)
    }

    fn commit_logs(&mut self, LogEdit { changes, heads }: LogEdit) -> Result<(), AbortReason> {
        if changes.is_empty() {
            return Ok(());
        }
        let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
        let need = SpaceNeeded { writes: changes.len() as u64, bytes: 0, is_delete: true, only_frees: true };
        self.log.prepare_at_least(&mut self.space, &usage, &need, 1)?;
        self.log.commit(changes).map_err(|error| self.log.aborted(error, &self.space))?;
        self.feed.publish(&self.shard, heads);
        Ok(())
    }
}

fn budget(capacity_bytes: u64, used_percent: u64) -> u64 {
    let percent = YIELDED_PERCENT.saturating_sub(used_percent).min(SHARE_PERCENT_MAX);
    (capacity_bytes / 100 * percent).max(capacity_bytes / KEPT_FRACTION)
}

/// Returns the maximum bytes that each log may keep, given its size. Backups enable the log of all buckets, which must
/// not shorten an application's feed, so the other logs get what they would without it.
fn shares(mut sizes: Vec<(&[u8], u64)>, capacity_bytes: u64, used_percent: u64) -> Vec<(&[u8], u64)> {
    let is_of_all = |(name, _): &(&[u8], u64)| *name == ALL_BUCKETS.as_bytes();
    sizes.sort_by_key(|(_, bytes)| *bytes);
    let of_all = divide(&sizes, budget(capacity_bytes, used_percent)).find(is_of_all);
    let its_bytes: u64 = sizes.extract_if(.., |log| is_of_all(log)).map(|(_, bytes)| bytes).sum();
    let others_percent = used_percent.saturating_sub(its_bytes * 100 / capacity_bytes);
    of_all.into_iter().chain(divide(&sizes, budget(capacity_bytes, others_percent))).collect()
}

/// Each log gets an equal share of what the smaller ones leave, so a busy bucket can't displace a quiet one.
fn divide<'n>(by_size: &[(&'n [u8], u64)], mut spare_bytes: u64) -> impl Iterator<Item = (&'n [u8], u64)> {
    by_size.iter().enumerate().map(move |(at, &(name, bytes))| {
        let share = spare_bytes / (by_size.len() - at) as u64;
        spare_bytes -= share.min(bytes);
        (name, share)
    })
}

#[cfg(test)]
mod tests {
    use super::shares;

    const MB: u64 = 1_000_000;

    /// In a shard of 100 MB, the megabytes that the logs of all buckets and of one bucket may keep.
    fn kept(of_all: u64, of_bucket: u64, data: u64) -> Vec<u64> {
        let sizes = vec![(&b"*"[..], of_all * MB), (&b"products"[..], of_bucket * MB)];
        shares(sizes, 100 * MB, data + of_all + of_bucket).into_iter().map(|(_, bytes)| bytes / MB).collect()
    }

    #[test]
    fn the_log_of_all_buckets_takes_nothing_from_a_feed_and_yields_first() {
        assert_eq!(kept(9, 9, 20), [5, 10]);
        assert_eq!(kept(9, 1, 20), [9, 10]);
        assert_eq!(kept(5, 9, 66), [0, 5]);
        assert_eq!(kept(0, 9, 66)[1], 5);
    }
}
