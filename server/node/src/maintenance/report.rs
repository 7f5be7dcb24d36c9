//! Builds the status of background repair (anti-entropy, hints, scrub and rebuild) that the `Admin` interface reports.

use dynamo::{
    maintenance::{TaskProgress, TaskState},
    tick::Tick,
};
use schema::convert::{HintBacklog, RepairStatus, RepairTask};
use store::{ScrubProgress, Store};

use super::{MaintenanceHandle, scrub::ScrubStatus};
use crate::membership::RingSnapshot;

impl MaintenanceHandle {
    /// Returns this node's repair status, including the hint backlog in `store`.
    pub fn status(&self, store: &Store, known: &RingSnapshot, now: Tick) -> RepairStatus {
        let super::handle::StatusSnapshot { status, scrub, slowdown_permille, .. } = self.seen();
        let kept = backlogs(store, known);
        let mut hints = task("hints", &status.hints, now);
        // Hinted handoff has finished when no hints are left.
        hints.total = hints.done + kept.iter().map(|backlog| backlog.objects).sum::<u64>();
        RepairStatus {
            tasks: vec![
                task("exchange", &status.exchange, now),
                hints,
                scrub_task(&scrub, store.scrub_progress()),
                task("rebuild", &status.rebuild, now),
            ],
            hints: kept,
            unreadable: status.unreadable,
            throttle: (1_000 - slowdown_permille) as f32 / 1_000.0,
        }
    }
}

fn task(name: &str, progress: &TaskProgress, now: Tick) -> RepairTask {
    let TaskProgress { state, done, total, repaired, failed, ended_at } = *progress;
    RepairTask {
        name: name.to_owned(),
        state: word(state).to_owned(),
        done,
        total,
        repaired,
        failed,
        last_milliseconds_ago: ended_at.map(|ended_at| now.since(ended_at)),
    }
}

fn scrub_task(scrub: &ScrubStatus, progress: &ScrubProgress) -> RepairTask {
    RepairTask {
        name: "scrub".to_owned(),
        state: word(if scrub.is_running { TaskState::Running } else { TaskState::Idle }).to_owned(),
        done: scrub.done,
        total: scrub.total,
        // A scrub only finds damage; rebuild and sync repair it.
        repaired: 0,
        failed: scrub.failed,
        last_milliseconds_ago: progress.has_completed().then(|| progress.age().as_millis() as u64),
    }
}

fn word(state: TaskState) -> &'static str {
    match state {
        TaskState::Idle => "idle",
        TaskState::Running => "running",
        TaskState::Waiting => "waiting",
    }
}

fn backlogs(store: &Store, known: &RingSnapshot) -> Vec<HintBacklog> {
    let hints = store.hints();
    let entry = |(target, usage): (dynamo::ident::NodeId, dynamo::hint::HintUsage)| {
        let index = known.index_of(target)?;
        let refused = hints.refused_for(target);
        Some(HintBacklog { target: index, objects: usage.records, bytes: usage.bytes, refused })
    };
    hints.backlog().into_iter().filter_map(entry).collect()
}
