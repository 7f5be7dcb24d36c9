//! Orders and dates the backups in a location, for pruning and point-in-time restores. Ids give the order, and
//! manifests the dates. The two disagree if a clock was wrong, and it may be impossible to know which date is the wrong
//! one, so every decision here must be safe for both.

use admin::{AdminError, format};
use dynamo::hlc;
use futures_util::StreamExt;

use crate::{DAMAGED, Repository, Result, ids, manifest::time_of, summaries};

/// Upper bound on the clock skew between healthy nodes.
const SKEW_MS_MAX: u64 = 2_000;

/// A backup counts as dated in the future if it is more than this ahead of the current time, which may come from an
/// unsynchronized machine.
const FUTURE_MS_MIN: u64 = 300_000;

/// The backups, oldest first.
pub(crate) struct Timeline(pub(crate) Vec<Dated>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Dated {
    pub(crate) id: String,
    pub(crate) started_ms: u64,
    pub(crate) finished_ms: u64,
    /// True if the manifest is unreadable, in which case the date is derived from the id.
    pub(crate) is_damaged: bool,
    pub(crate) is_in_future: bool,
    /// The id of an earlier backup that has a later date than this one, unless that date is in the future.
    pub(crate) behind: Option<String>,
    /// True if the dates of this backup and an adjacent one are out of order.
    pub(crate) is_inverted: bool,
    /// Upper bound on the backup's real start time.
    pub(crate) started_by_ms: u64,
}

impl Timeline {
    pub(crate) async fn read(repository: &Repository, now_ms: u64) -> Result<Self> {
        let (ids, mut backups) = (ids(repository).await?, Vec::new());
        let mut summaries = std::pin::pin!(summaries(repository, &ids).zip(futures_util::stream::iter(&ids)));
        while let Some((summary, id)) = summaries.next().await {
            let (named_ms, dated) = (time_of(id).unwrap_or(0), Dated { id: id.clone(), ..Dated::default() });
            backups.push(match summary {
                Ok(it) => Dated { started_ms: it.started_ms, finished_ms: it.finished_ms, ..dated },
                // Only the latest manifest must be readable: an old one may be archived or on a bad sector, and a wrong
                // key fails for the latest too.
                Err(error) if error.code != DAMAGED && Some(id) == ids.last() => return Err(error),
                Err(_) => Dated { started_ms: named_ms, finished_ms: named_ms, is_damaged: true, ..dated },
            });
        }
        Ok(Self::new(backups, now_ms))
    }

    pub(crate) fn new(mut backups: Vec<Dated>, now_ms: u64) -> Self {
        let (mut latest, mut previous) = ((0, String::new()), None::<&mut Dated>);
        for backup in backups.iter_mut().filter(|backup| !backup.is_damaged) {
            backup.is_in_future = backup.started_ms > now_ms.saturating_add(FUTURE_MS_MIN);
            backup.behind = (backup.started_ms + SKEW_MS_MAX < latest.0).then(|| latest.1.clone());
            if !backup.is_in_future && backup.started_ms > latest.0 {
                latest = (backup.started_ms, backup.id.clone());
            }
            if let Some(previous) = previous.filter(|it| backup.started_ms + SKEW_MS_MAX < it.started_ms) {
                (previous.is_inverted, backup.is_inverted) = (true, true);
            }
            previous = Some(backup);
        }
        let mut started_by_ms = u64::MAX;
        for backup in backups.iter_mut().rev() {
            if backup.behind.is_none() {
                started_by_ms = backup.started_ms;
            }
            backup.started_by_ms = started_by_ms;
        }
        Self(backups)
    }

    /// The last backup that was complete at this time, and the next one if it may have been too, but has a wrong date.
    /// A backup that was still running may already include the mistake that a restore is to undo.
    pub(crate) fn at(&self, at_ms: u64) -> Result<(&Dated, Option<&Dated>)> {
        let found = self.0.iter().rposition(|backup| backup.finished_ms <= at_ms);
        let misdated = self.0.get(found.map_or(0, |found| found + 1)).filter(|next| next.is_in_future);
        let reason = match (found.map(|found| &self.0[found]), misdated) {
            (Some(backup), _) if backup.behind.is_none() || backup.started_by_ms <= at_ms => {
                return Ok((backup, misdated));
            }
            (Some(backup), _) => format!("{}, but was made after one with a later date", backup.describe()),
            (None, Some(backup)) => format!("{}, which is in the future", backup.describe()),
            (None, None) => {
                let message = format!("no backup was complete at {}; nothing was changed", utc(at_ms));
                return Err(AdminError::invalid(message).next("quorate backup list"));
            }
        };
        let message = format!("can't tell which backup was the last at {}: {reason}; nothing was changed", utc(at_ms));
        Err(AdminError::invalid(message).next("choose one with --backup; quorate backup list shows their true order"))
    }
}

impl Dated {
    pub(crate) fn describe(&self) -> String {
        format!("backup {} is dated {}", self.id, utc(self.started_ms))
    }
}

pub(crate) fn utc(wall_ms: u64) -> String {
    format!("{} UTC", format::clock(hlc::clock_of(wall_ms)))
}
