//! Measures the recent rates of anti-entropy, hinted handoff and rebalancing, and estimates the work that remains.

use super::{MaintenanceScheduler, move_task::MoveTask, rate::Rate, task::Task};
use crate::{exchange::WHOLE_PARTITION, tick::Tick};

/// The progress of a node's own tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairProgress {
    pub sync: Throughput,
    pub hints: Throughput,
    pub moves: Throughput,
    /// Whether tasks have recently paused for a rate limit, here or at a peer.
    pub is_throttled: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Throughput {
    pub records_per_second: u64,
    pub bytes_per_second: u64,
    /// An estimate, which leaves out work that waits for an unreachable node.
    pub records_left: u64,
}

#[derive(Debug, Default)]
pub(super) struct Meters {
    sync: Meter,
    hints: Meter,
    moves: Meter,
    /// The key space that syncs have covered, in units of which a partition has [`WHOLE_PARTITION`].
    covered: Rate,
    /// A moving average of the records in the partitions that were copied.
    partition_records: u64,
}

#[derive(Debug, Default)]
struct Meter {
    records: Rate,
    bytes: Rate,
}

/// The progress of one task.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    records: u64,
    uncovered: u64,
}

impl MaintenanceScheduler {
    pub fn progress(&self, now: Tick) -> RepairProgress {
        let meters = &self.meters;
        let mut uncovered = self.sync_peers.waiting_partitions() as u64 * WHOLE_PARTITION;
        let mut uncopied = self.moves.waiting_copies() as u64 * meters.partition_records;
        for work in self.work.values() {
            uncovered += Position::of(&work.task).uncovered;
            if let Task::Move(MoveTask::Copy(copy)) = &work.task {
                uncopied += copy.report.records_total.saturating_sub(copy.report.records);
            }
        }
        // Partitions are synced in random order, so the recent ones are a fair sample of the rest.
        let differences = uncovered.saturating_mul(meters.sync.records.recent(now).0);
        RepairProgress {
            sync: meters.sync.throughput(now, differences.checked_div(meters.covered.recent(now).0).unwrap_or(0)),
            hints: meters.hints.throughput(now, self.backlog.hints_in_delivery()),
            moves: meters.moves.throughput(now, uncopied),
            is_throttled: self.pacer.is_throttled(now),
        }
    }
}

impl Meters {
    pub(super) fn transferred(&mut self, now: Tick, task: &Task, bytes: u64) {
        if let Some(meter) = self.of(task) {
            meter.bytes.add(now, bytes);
        }
    }

    pub(super) fn advanced(&mut self, now: Tick, task: &Task, before: Position) {
        let after = Position::of(task);
        self.covered.add(now, before.uncovered.saturating_sub(after.uncovered));
        if let Some(meter) = self.of(task) {
            meter.records.add(now, after.records.saturating_sub(before.records));
        }
        if let Task::Move(MoveTask::Copy(copy)) = task {
            self.partition_records = match (self.partition_records, copy.report.records_total) {
                (0, known) | (known, 0) => known,
                (mean, records) => (7 * mean + records) / 8,
            };
        }
    }

    fn of(&mut self, task: &Task) -> Option<&mut Meter> {
        match task {
            Task::Exchange(_) => Some(&mut self.sync),
            Task::Handoff(_) => Some(&mut self.hints),
            Task::Move(_) => Some(&mut self.moves),
            Task::Survey | Task::Rebuild(_) | Task::Learn { .. } | Task::FetchLayout { .. } => None,
        }
    }
}

impl Meter {
    fn throughput(&self, now: Tick, records_left: u64) -> Throughput {
        let (records_per_second, bytes_per_second) = (self.records.per_second(now), self.bytes.per_second(now));
        Throughput { records_per_second, bytes_per_second, records_left }
    }
}

impl Position {
    pub(super) fn of(task: &Task) -> Self {
        match task {
            Task::Exchange(exchange) => {
                Self { records: exchange.report().pulled + exchange.report().pushed, uncovered: exchange.uncovered() }
            }
            Task::Handoff(handoff) => Self { records: handoff.report().delivered, uncovered: 0 },
            Task::Move(step) => Self { records: step.shown().records, uncovered: 0 },
            Task::Survey | Task::Rebuild(_) | Task::Learn { .. } | Task::FetchLayout { .. } => Self::default(),
        }
    }
}
