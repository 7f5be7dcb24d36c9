//! Scrubs a whole shard: reads it page by page, and compares it with the record count and digest sum in each
//! partition's metadata row. Checksums find corrupt records, but only those totals find *missing* ones, because a
//! corrupt page can lose keys without any error.

use std::{collections::BTreeMap, ops::ControlFlow};

use dynamo::{ident::StoreKey, record, replica::PartitionRow};

use crate::{
    error::PageError,
    format::partitioning::{first_key, last_key},
    lmdb::{
        cursor::Visit,
        dictionaries, packing,
        pages::Pages,
        schema::{PARTITIONS, RECORDS, parse_partition_key, partition_key},
        tables::Tables,
    },
    merkle::listing::is_misplaced,
    shard::state::Shard,
    wal::shared_tables::SharedTables,
};

/// Maximum number of damaged keys that a report lists by name. It counts all of them.
const KEYS_NAMED_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// Records that could be verified.
    pub sound: u64,
    /// Records that could not be verified.
    pub damaged: u64,
    /// Number of records that the partition metadata counts but that were not found.
    pub missing: u64,
    /// Number of records found in excess of the counts in the partition metadata.
    pub surplus: u64,
    /// Number of partitions that do not match their metadata, including those where only the digest sums differ.
    pub partitions_wrong: u64,
    pub partitions: u64,
    /// Number of partitions whose digest sums are inexact because corrupt records were replaced. They await a recount.
    pub partitions_inexact: u64,
    /// Partitions that could not be read, for example because no snapshot was available; their state is unknown.
    pub partitions_unread: u64,
    /// Some of the damaged keys.
    pub damaged_keys: Vec<StoreKey>,
    /// Descriptions of corrupt pages and metadata rows, and of read errors. A partition is not read beyond a damaged
    /// page.
    pub errors: Vec<String>,
}

impl ScrubReport {
    pub fn is_sound(&self) -> bool {
        self.damaged == 0 && self.partitions_unread == 0 && self.errors.is_empty() && !self.has_losses()
    }

    /// Whether there are problems other than known damaged records.
    fn has_losses(&self) -> bool {
        self.missing > 0 || self.surplus > 0 || self.partitions_wrong > 0
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.sound += other.sound;
        self.damaged += other.damaged;
        self.missing += other.missing;
        self.surplus += other.surplus;
        self.partitions_wrong += other.partitions_wrong;
        self.partitions += other.partitions;
        self.partitions_inexact += other.partitions_inexact;
        self.partitions_unread += other.partitions_unread;
        let room = KEYS_NAMED_MAX.saturating_sub(self.damaged_keys.len());
        self.damaged_keys.extend(other.damaged_keys.into_iter().take(room));
        self.errors.extend(other.errors);
    }
}

/// Verifies a shard that was just opened, if an earlier process found damage in it and opening did not.
pub(crate) fn verify_if_marked(shard: &Shard) {
    if shard.health.is_sound() && shard.health.is_marked() {
        tracing::warn!(shard = shard.number, "this shard was previously found damaged; verifying all of it");
        let report = verify_shard(shard);
        if let Some(error) = report.errors.first() {
            shard.damaged(error.as_str());
        } else if shard.health.is_sound() {
            shard.health.unmark();
        }
    }
}

pub(crate) fn audit(shard: &Shard) -> Option<String> {
    shard.tables.audit().map(|error| shard.damaged(error.to_string()))
}

/// Whether all dictionaries have their copies. The next checkpoint replaces damaged ones.
pub(crate) fn audit_dictionaries(shard: &Shard) -> bool {
    let tables = shard.tables.for_reading();
    // Unreadable metadata entries are a finding of the page audit.
    let damaged = Pages::copied(&*tables).ok().and_then(|pages| dictionaries::scrub(&pages).ok()).unwrap_or_default();
    for bucket in &damaged {
        tracing::warn!(
            shard = shard.number,
            %bucket,
            "a compression dictionary is damaged; check the disk, and run `quorate node compact` if this recurs"
        );
        tables.mapping.state.compression.damaged.lock().insert(bucket.clone());
    }
    damaged.is_empty()
}

pub(crate) fn verify_shard(shard: &Shard) -> ScrubReport {
    let mut report = ScrubReport::default();
    audit_dictionaries(shard);
    report.errors.extend(audit(shard));
    let partitions: BTreeMap<(u8, u32), ()> = shard.views.read().keys().map(|partition| (*partition, ())).collect();
    for (bits, prefix) in partitions.into_keys() {
        match shard.tables.stored_pages() {
            Ok(pages) => report.add(verify_partition(&pages, prefix, bits)),
            Err(error) => {
                report.partitions_unread += 1;
                report.errors.push(format!("partition {prefix:#x}/{bits}: {error}"));
            }
        }
    }
    match shard.tables.stored_pages() {
        Ok(pages) => match count_strays(&pages) {
            Ok(strays) => report.surplus += strays,
            Err(error) => {
                report.partitions_wrong += 1;
                report.errors.push(error);
            }
        },
        Err(error) => report.errors.push(format!("counting all records: {error}")),
    }
    if report.has_losses() {
        let ScrubReport { missing, surplus, partitions_wrong, .. } = &report;
        shard.damaged(format!(
            "a scrub found {partitions_wrong} inconsistent partitions, {missing} records missing and {surplus} \
             unexpected"
        ));
    }
    report
}

pub(crate) fn verify_partition(pages: &Pages<'_>, prefix: u32, bits: u8) -> ScrubReport {
    let (first, last) = (first_key(prefix, bits), last_key(prefix, bits));
    let mut report = ScrubReport { partitions: 1, ..ScrubReport::default() };
    let mut sum = 0_u128;
    let mut misplaced = 0_u64;
    let visit = |key, record: &[u8]| {
        match (record::verify(&key, record), is_misplaced(&key, record)) {
            (Ok(digest), false) => {
                report.sound += 1;
                sum = sum.wrapping_add(digest);
            }
            (Ok(_) | Err(_), is_misplaced) => {
                report.damaged += 1;
                report.damaged_keys.push(key);
                misplaced += u64::from(is_misplaced);
            }
        }
        ControlFlow::Continue(())
    };
    let walked = packing::records_up_to(last, |visit| packing::walk(pages, RECORDS, Some(&first.0), visit), visit);
    let mut note = |what: &dyn std::fmt::Display| report.errors.push(format!("partition {prefix:#x}/{bits}: {what}"));
    if let Err(error) = walked {
        note(&error);
    }
    if misplaced > 0 {
        note(&format_args!("{misplaced} records are stored under the wrong keys"));
    }
    let row = match stored_row(pages, (bits, prefix)) {
        Ok(row) => row,
        Err(error) => {
            note(&error);
            report.partitions_wrong = 1;
            return report;
        }
    };
    report.partitions_inexact = u64::from(row.inexact > 0);
    let records = report.sound + report.damaged;
    report.missing = row.records.saturating_sub(records);
    report.surplus = records.saturating_sub(row.records);
    // The sum is unknown while records are damaged, and after one was rebuilt until the partition is counted again.
    let is_sum_wrong = report.damaged == 0 && row.inexact == 0 && sum != row.sum;
    report.partitions_wrong = u64::from(row.records != records || is_sum_wrong || !report.errors.is_empty());
    report
}

/// The current row of a partition.
pub(crate) fn read_row(tables: &SharedTables<Tables>, partition: (u8, u32)) -> Result<PartitionRow, String> {
    let pages = tables.pages().map_err(|error| error.to_string())?;
    find_row(partition, |from, visit| pages.walk(PARTITIONS, Some(from), visit))
}

/// The row of a partition as of the last checkpoint.
fn stored_row(pages: &Pages<'_>, partition: (u8, u32)) -> Result<PartitionRow, String> {
    find_row(partition, |from, visit| pages.walk(&pages.table(PARTITIONS)?, Some(from), visit))
}

fn find_row(
    (bits, prefix): (u8, u32),
    walk: impl FnOnce(&[u8], &mut Visit<'_>) -> Result<bool, PageError>,
) -> Result<PartitionRow, String> {
    let key = partition_key(prefix, bits);
    let mut found = None;
    let visit = &mut |at: &[u8], row: &[u8]| {
        found = (at == key).then(|| PartitionRow::decode(prefix, bits, row));
        ControlFlow::Break(())
    };
    walk(&key, visit).map_err(|error| error.to_string())?;
    found.ok_or("its metadata is missing")?.map_err(|error| format!("its metadata is invalid: {error:?}"))
}

/// Records that belong to no partition with a row in this shard.
fn count_strays(pages: &Pages<'_>) -> Result<u64, String> {
    let mut counted = Ok(0_u64);
    let tree = pages.table(PARTITIONS).map_err(|error| error.to_string())?;
    let visit = &mut |key: &[u8], row: &[u8]| {
        let row = parse_partition_key(key).and_then(|(prefix, bits)| PartitionRow::decode(prefix, bits, row).ok());
        match (&mut counted, row) {
            (Ok(counted), Some(row)) => *counted += row.records,
            (Ok(_), None) => counted = Err("a partition's metadata is invalid".to_owned()),
            (Err(_), _) => {}
        }
        ControlFlow::Continue(())
    };
    pages.walk(&tree, None, visit).map_err(|error| error.to_string())?;
    let all = packing::records(pages).map_err(|error| error.to_string())?;
    Ok(all.saturating_sub(counted?))
}
