//! Tests that the end marker written at a clean shutdown saves reads at startup, and hides neither records nor
//! corruption.

use journal::{Disk, DiskFile, Journal, JournalError, Position, Settings};

use crate::disk::SimulatedDisk;

const SETTINGS: Settings = Settings { identity: [7; 16], segment_bytes: 3 * 4_096, segments_max: 200 };

/// A journal with one record, which is not flushed.
fn create(seed: u64, record: &[u8]) -> (SimulatedDisk, Journal<SimulatedDisk>) {
    let disk = SimulatedDisk::new(seed, SETTINGS.segments_max);
    let mut journal = Journal::create_on(disk.clone(), &SETTINGS, Position(0)).unwrap();
    journal.append(record).unwrap();
    (disk, journal)
}

fn open(disk: &SimulatedDisk) -> Result<Journal<SimulatedDisk>, JournalError> {
    Journal::open_on(disk.clone(), &SETTINGS, Position(0), |_, _| ())
}

#[test]
fn spare_segments_are_searched_only_after_a_crash() {
    let (disk, mut journal) = create(0, b"one");
    journal.reserve(1 << 20).unwrap();
    journal.mark_end().unwrap();
    disk.restart();
    disk.take_traffic();

    let mut reopened = open(&disk).unwrap();
    assert_eq!(reopened.end(), journal.end());
    reopened.mark_end().unwrap();
    let traffic = disk.take_traffic();
    assert!(traffic.read_bytes < 160 << 10 && traffic.writes == 0, "{traffic:?}");

    reopened.append_durably(b"two").unwrap();
    assert_eq!(disk.take_traffic().writes, 2, "the marker is erased first");
    let end = reopened.append_durably(b"three").unwrap();
    assert_eq!(disk.take_traffic().writes, 1);
    disk.restart();
    assert_eq!(open(&disk).unwrap().end(), end);
    assert!(disk.take_traffic().read_bytes > 1 << 20);
}

#[test]
fn no_marker_is_written_after_a_failed_flush() {
    let (disk, mut journal) = create(0, b"one");
    disk.take_traffic();
    disk.fail_next_flush();
    assert!(matches!(journal.mark_end(), Err(JournalError::Unsure { .. })));
    assert!(matches!(journal.mark_end(), Err(JournalError::Stopped(_))));
    assert_eq!(disk.take_traffic().writes, 0);
}

#[test]
fn damage_before_a_marker_is_reported() {
    // Corrupt the first record's header, then its content.
    for offset in [1, 25] {
        let (disk, mut journal) = create(0, b"one");
        journal.append(b"two").unwrap();
        journal.mark_end().unwrap();
        disk.open("segment-0000000000000000").unwrap().write(4_096 + offset, &[0xff]).unwrap();
        assert!(matches!(open(&disk), Err(JournalError::Damaged { offset: 4_096, .. })));
    }
}

#[test]
fn a_power_cut_at_any_step_of_a_restart_loses_nothing() {
    // These lengths put the marker within one sector, or split it at either possible offset across two sectors or
    // segments.
    for length in [8, 472, 480, 8_152, 8_160] {
        let records = [vec![1; length], vec![2; 700], vec![3; 8]];
        for seed in 0..10 {
            assert!((1..100).any(|operations| restarts_complete(seed, operations, &records)));
        }
    }
}

/// Restarts cleanly between records until the power fails, and checks what is left. Returns whether the power lasted.
fn restarts_complete(seed: u64, operations: u64, records: &[Vec<u8>]) -> bool {
    let (disk, mut journal) = create(100 * seed + operations, &records[0]);
    disk.fail_power_in(operations);
    let mut flushed = 0;
    let result = records[1..].iter().try_for_each(|record| {
        journal.mark_end()?;
        flushed += 1;
        journal = open(&disk)?;
        journal.append(record).map(drop)
    });
    assert!(result.is_ok() || disk.is_out(), "{result:?}");
    disk.restart();
    let mut found = Vec::new();
    Journal::open_on(disk, &SETTINGS, Position(0), |_, record| found.push(record.to_vec())).unwrap();
    assert!(found.len() >= flushed && records.starts_with(&found), "seed {seed}, cut at operation {operations}");
    result.is_ok()
}
