//! The store's API for scrubbing (reading all records to detect corruption): either the whole store at once, or one
//! partition in small steps.

use std::time::Duration;

use dynamo::{ident::StoreKey, peer::TreePath, replica::find_row};

use super::{scan::ScanError, store::Store};
use crate::{
    format::partitioning::{first_key, last_key, shard_of},
    limits::SCAN_RECORDS_MAX,
    scrub::{
        full::{ScrubReport, audit, audit_dictionaries, verify_shard},
        incremental::ScrubStep,
        progress::ScrubProgress,
    },
};

impl Store {
    /// Verifies all records in the on-disk tables and reports any problems. Earlier commits are first written to the
    /// tables, if there is space. It takes one snapshot per partition, so that none is held for long. A shard that has
    /// lost records or can't be listed is marked as damaged: it then rejects writes, and reports missing keys as
    /// unreadable. Corrupt records alone do not mark their shard as damaged, because their keys are known.
    pub fn verify(&self) -> ScrubReport {
        let mut report = ScrubReport::default();
        for shard in self.shards() {
            shard.queue.wait_for_checkpoint();
            report.add(verify_shard(shard));
        }
        report
    }

    /// Checks the LMDB pages that partition scrubs do not read, and that no page is referenced twice. Returns whether
    /// they are intact; otherwise the affected shard is marked as damaged. A damaged copy of a compression dictionary
    /// is reported too, but is replaced without marking the shard.
    pub fn audit_pages(&self) -> bool {
        let mut is_sound = true;
        for shard in self.shards() {
            is_sound &= audit(shard).is_none();
            if !audit_dictionaries(shard) {
                is_sound = false;
                shard.queue.wait_for_checkpoint();
            }
        }
        is_sound
    }

    /// Asks the shards' writer threads to compare all indexes with the records, and correct them. They do so only in
    /// the time that [`Self::continue_index_scrub`] gives them. The expiry index is scrubbed with the partitions
    /// instead.
    pub fn scrub_indexes(&self) {
        self.shards().for_each(|shard| shard.request(crate::index::jobs::Job::scrub()));
    }

    /// Lets each writer scrub its indexes for about this long, and returns at once. Call it until it returns false: an
    /// index is not pruned while the scrub is paused in it.
    pub fn continue_index_scrub(&self, budget: Duration) -> bool {
        self.shards().filter(|shard| shard.continue_index_scrub(budget)).count() > 0
    }

    pub fn scrub_progress(&self) -> &ScrubProgress {
        &self.scrub_progress
    }

    /// Runs the next step of the current scrub pass in a partition, and saves the cursor. A pass must visit partitions
    /// in order. For a partition before the cursor, the only step is an empty one.
    pub fn continue_scrub(&self, prefix: u32, bits: u8) -> Result<ScrubStep, ScanError> {
        let (cursor, end) = (self.scrub_progress.cursor(), last_key(prefix, bits));
        if cursor.is_some_and(|cursor| cursor >= end) {
            return Ok(ScrubStep::default());
        }
        let step = self.scrub_partition(prefix, bits, cursor.filter(|cursor| *cursor >= first_key(prefix, bits)));
        let step = step.inspect_err(|_| self.scrub_progress.note_gap())?;
        if !step.unreadable.is_empty() {
            self.scrub_progress.note_damage();
        }
        if step.records() > 0 {
            self.scrub_progress.advance(step.next.unwrap_or(end));
        }
        Ok(step)
    }

    /// Verifies the next ranges of a partition after `after`, or from its beginning: about as many records as a chunk
    /// of a scan. The partition only names a range of keys, so the store may have split it since.
    pub fn scrub_partition(&self, prefix: u32, bits: u8, after: Option<StoreKey>) -> Result<ScrubStep, ScanError> {
        let mut step = ScrubStep::default();
        let shards = self.identity().shards;
        let end = last_key(prefix, bits);
        let first_shard = shard_of(&first_key(prefix, bits), shards);
        // Range by range, an empty partition would take hundreds of listings, and a new node has only empty ones.
        if after.is_none() && first_shard == shard_of(&end, shards) && self.shard(first_shard).is_empty(prefix, bits) {
            return Ok(step);
        }
        let mut at = match after.map(|after| TreePath::around(&after, 64).behind()) {
            None => TreePath::around(&first_key(prefix, bits), 64).prefix,
            Some(Some(at)) => at,
            Some(None) => return Ok(step),
        };
        loop {
            let key = TreePath { prefix: at, bits: 64 }.first_key();
            let shard = self.shard(shard_of(&key, shards));
            let forest = shard.forest.read();
            let found = find_row(&key, bits, |bits, prefix| Some((bits, prefix, forest.leaf((bits, prefix), at)?.0)));
            drop(forest);
            let Some((own_bits, own_prefix, leaf)) = found else {
                // The node does not have this partition.
                return Ok(ScrubStep { next: None, ..step });
            };
            let partition = (own_bits, own_prefix);
            let range = shard.scrub_from(leaf, partition, &mut step).map_err(|what| ScanError { after, what })?;
            if range.last_key() >= last_key(own_prefix, own_bits) {
                step.is_missing |= shard.contradicts_row(partition).map_err(|what| ScanError { after, what })?;
            }
            shard
                .scrub_expiry_index(&range)
                .map_err(|error| ScanError { after, what: shard.note_read_error(&error) })?;
            step.next = Some(range.last_key()).filter(|last| *last < end);
            match range.behind() {
                Some(next) if step.next.is_some() && step.records() < SCAN_RECORDS_MAX as u64 => at = next,
                Some(_) | None => return Ok(step),
            }
        }
    }
}

#[cfg(test)]
mod tests;
