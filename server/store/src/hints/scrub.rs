//! Scrubs the hint store: reads all hints and compares them with the totals stored for each owner (its *row*).
//! Checksums find corrupt hints, but only the sums over their keys find missing ones.

use std::ops::ControlFlow;

use dynamo::{
    hint::{HintKey, HintUsage},
    ident::NodeId,
    record,
};

use super::{
    environment::{HINTS, usages},
    handle::Hints,
};
use crate::lmdb::pages::Pages;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintScrubReport {
    /// Hints that could be verified.
    pub sound: u64,
    /// Hints that could not be verified. They are quarantined.
    pub damaged: u64,
    /// Number of owners whose hints do not match their stored totals.
    pub targets_wrong: u64,
    /// Descriptions of corrupt pages and rows, and of read errors.
    pub errors: Vec<String>,
}

impl HintScrubReport {
    pub fn is_sound(&self) -> bool {
        self.damaged == 0 && self.targets_wrong == 0 && self.errors.is_empty()
    }
}

impl Hints {
    /// Verifies all hints in the on-disk tables and reports any problems. Earlier commits are first written to the
    /// tables, if there is space. It takes one snapshot per owner, so that none is held for long. Corrupt hints are
    /// quarantined. If hints are missing, or pages can't be read, the hint store is marked as damaged.
    pub fn verify(&self) -> HintScrubReport {
        self.shared.queue.wait_for_checkpoint();
        let mut report = HintScrubReport::default();
        for (target, _) in self.backlog() {
            self.verify_target(target, &mut report);
        }
        match self.pages() {
            Ok(pages) => match count_strays(&pages) {
                Ok(0) => {}
                Ok(strays) => {
                    report.errors.push(self.shared.damaged(format!("{strays} hints are missing from the metadata")))
                }
                Err(error) => report.errors.push(self.shared.damaged(error)),
            },
            Err(error) => report.errors.push(error),
        }
        report.errors.extend(self.shared.tables.audit().map(|error| self.shared.damaged(error.to_string())));
        if report.targets_wrong > 0 {
            let what =
                format!("a scrub found that the hints for {} nodes do not match their metadata", report.targets_wrong);
            self.shared.damaged(what);
        }
        report
    }

    fn verify_target(&self, target: NodeId, report: &mut HintScrubReport) {
        let pages = match self.pages() {
            Ok(pages) => pages,
            Err(error) => return report.errors.push(error),
        };
        let row = match usages(&pages) {
            Ok(rows) => rows.into_iter().find(|(of, _)| *of == target).map_or_else(HintUsage::default, |(_, row)| row),
            Err(error) => return report.errors.push(self.shared.damaged(error)),
        };
        let (mut found, mut unreadable, mut sound) = (HintUsage::default(), Vec::new(), 0);
        let walked = pages.table(HINTS).and_then(|tree| {
            pages.walk(&tree, Some(&HintKey::first_of(target).encode()), &mut |key, hint| {
                let Some(key) = HintKey::decode(key).filter(|key| key.target == target) else {
                    return ControlFlow::Break(());
                };
                found.add(&key, hint.len());
                if record::verify(&key.store_key, hint).is_ok() {
                    sound += 1;
                } else {
                    unreadable.push(key);
                }
                ControlFlow::Continue(())
            })
        });
        report.sound += sound;
        report.damaged += unreadable.len() as u64;
        match walked {
            Ok(_) => report.targets_wrong += u64::from(row != found),
            Err(error) => report.errors.push(self.shared.damaged(error.to_string())),
        }
        self.set_aside(unreadable);
    }

    fn pages(&self) -> Result<Pages<'_>, String> {
        self.shared.tables.stored_pages().map_err(|error| error.to_string())
    }
}

/// Hints in the table whose owners have no row.
fn count_strays(pages: &Pages<'_>) -> Result<u64, String> {
    let counted: u64 = usages(pages)?.iter().map(|(_, usage)| usage.records).sum();
    let entries = pages.table(HINTS).map_err(|error| error.to_string())?.entries;
    Ok(entries.abs_diff(counted))
}
