//! The writer's work on the feed's logs between groups: it starts and stops them, and trims them by age and size.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use dynamo::feed::log::{ALL_BUCKETS, Bounds, Position};

use super::writer::Writer;
use crate::{
    bug::{self, Bug},
    feed::{Head, LogEdit, run_of},
    lmdb::space::{DELETES_AT_ONCE, SpaceNeeded},
    wal::{abort_reason::AbortReason, read_view::ReadError},
    wall_clock,
};

/// The share of a shard's capacity that its logs may take together.
const SHARE_PERCENT_MAX: u64 = 10;

/// That share shrinks as the shard's usage nears this, which is before values are refused.
const YIELDED_PERCENT: u64 = 80;

/// Even a full shard keeps this fraction, so that consumers which keep up need no reset.
const KEPT_FRACTION: u64 = 1_024;

/// A trim costs a flush, so it waits this long, unless the logs have grown by an eighth of their limit.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// Bounds a trim to a few milliseconds.
const TRIM_BLOCKS_MAX: usize = 4_096;

impl Writer {
    /// Applies new retentions. To be called before a group, so that writes are logged once the node has asked for it.
    pub(super) fn configure_feeds(&mut self) {
        let logs = &self.shard.feed_logs;
        let has_format = self.shard.indexes.is_enabled.load(Ordering::Acquire);
        if !has_format || !logs.is_outdated.swap(false, Ordering::AcqRel) || !self.shard.health.is_sound() {
            return;
        }
        let (wanted, heads, mut edit) = (logs.retentions_ms().clone(), logs.heads(), LogEdit::default());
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

    /// Deletes some blocks, if that is due. Returns whether there may be more.
    pub(super) fn trim_feeds(&mut self) -> bool {
        if self.shard.feed_logs.heads().is_empty() {
            return false;
        }
        let usage = self.shard.gauges.space().usage;
        let percent = YIELDED_PERCENT.saturating_sub(usage.used_percent()).min(SHARE_PERCENT_MAX);
        let bytes_max = (usage.capacity_bytes / 100 * percent).max(usage.capacity_bytes / KEPT_FRACTION);
        let is_due = self.feed.trimmed_at.elapsed() >= TRIM_INTERVAL || self.feed.appended_bytes > bytes_max / 8;
        // The capacity is 0 until it has been measured.
        if !is_due || usage.capacity_bytes == 0 {
            return false;
        }
        let changes_max = usage.writes_max().clamp(DELETES_AT_ONCE, TRIM_BLOCKS_MAX);
        let edit = self.plan_trim(bytes_max, changes_max).map_err(|error| AbortReason::by(error.kind(), &error));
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
        let is_unused = index == 0 && shard.views().values().all(|row| row.records == 0);
        if is_unused || name != ALL_BUCKETS.as_bytes() && shard.never_had(name) || bug::is_on(Bug::FeedHidesLateStart) {
            return Head::default();
        }
        let start = Position { index: index + 1, run: run_of(name, self.feed.run) };
        let epoch = shard.views().values().map(|row| row.view.hi).max().unwrap_or(0);
        Head { bounds: Bounds { trimmed: start, last: start }, trimmed_epoch: epoch, epoch, ..Head::default() }
    }

    fn plan_trim(&self, mut spare_bytes: u64, changes_max: usize) -> Result<LogEdit, ReadError> {
        let (view, heads) = (self.shard.tables.view()?, self.shard.feed_logs.heads());
        let now_ms = wall_clock::trusted_ms().unwrap_or(0);
        // Each log gets an equal share of what the smaller ones leave, so a busy bucket can't displace a quiet one.
        let mut by_size: Vec<_> = heads.iter().collect();
        by_size.sort_by_key(|(_, head)| head.bytes);
        let mut edit = LogEdit::default();
        for (at, (name, head)) in by_size.into_iter().enumerate() {
            let share = spare_bytes / (heads.len() - at) as u64;
            spare_bytes -= share.min(head.bytes);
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
