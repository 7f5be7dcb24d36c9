//! Tests of journals in real folders: the errors for what a journal refuses, and that a torn write is distinguished
//! from corruption.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
};

use journal::{Journal, JournalError, Position, Settings};

/// Settings under which each segment has two pages for records.
const SETTINGS: Settings = Settings { identity: [7; 16], segment_bytes: 3 * 4_096, segments_max: 3 };

const FIRST: &str = "segment-0000000000000000";
const SECOND: &str = "segment-0000000000000001";

/// The offset of the first record, after the segment's header.
const FIRST_OFFSET: u64 = 4_096;

/// Returns the records after a position, or the error from opening the journal.
fn records(path: &Path, from: Position) -> Result<Vec<Vec<u8>>, JournalError> {
    let mut found = Vec::new();
    Journal::open(path, &SETTINGS, from, |_, record| found.push(record.to_vec()))?;
    Ok(found)
}

/// Creates a journal with records that were flushed one by one. Returns their end positions.
fn create(path: &Path, records: &[&[u8]]) -> Vec<Position> {
    let mut journal = Journal::create(path, &SETTINGS, Position(0)).unwrap();
    records.iter().map(|record| journal.append_durably(record).unwrap()).collect()
}

fn flip_a_bit(path: &Path, offset: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}

#[test]
fn records_are_replayed_from_any_position() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("journal");
    let positions = create(&path, &[b"one", b"", b"three"]);
    assert!(positions.is_sorted());
    assert_eq!(records(&path, Position(0)).unwrap(), [&b"one"[..], b"", b"three"]);
    assert_eq!(records(&path, positions[0]).unwrap(), [&b""[..], b"three"]);
    assert!(records(&path, positions[2]).unwrap().is_empty());
}

#[test]
fn damage_before_the_last_flush_is_reported_with_its_place_and_left_as_it_is() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("journal");
    let positions = create(&path, &[b"one", b"two", b"three"]);
    let file = path.join(FIRST);
    // Corrupt the second record's header, then its content.
    for place in [1, 25] {
        flip_a_bit(&file, FIRST_OFFSET + positions[0].0 + place);
        let before = fs::read(&file).unwrap();
        let error = records(&path, Position(0)).unwrap_err();
        let expected = FIRST_OFFSET + positions[0].0;
        let is_named = matches!(&error, JournalError::Damaged { path, offset } if *path == file && *offset == expected);
        assert!(is_named, "{error}");
        assert!(fs::read(&file).unwrap() == before);
        flip_a_bit(&file, FIRST_OFFSET + positions[0].0 + place);
    }
    assert_eq!(records(&path, Position(0)).unwrap().len(), 3);
}

#[test]
fn a_torn_last_record_ends_the_log_and_is_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("journal");
    let positions = create(&path, &[b"one", b"two"]);
    flip_a_bit(&path.join(FIRST), FIRST_OFFSET + positions[0].0 + 25);
    let mut journal = Journal::open(&path, &SETTINGS, Position(0), |_, _| ()).unwrap();
    assert_eq!(journal.end(), positions[0]);
    journal.append_durably(b"new").unwrap();
    drop(journal);
    assert_eq!(records(&path, Position(0)).unwrap(), [b"one", b"new"]);
}

#[test]
fn halves_of_two_torn_records_make_no_whole_one() {
    const SECTOR: u64 = 512;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("journal");
    // The sector ends within the second head, behind all that does not depend on the content.
    let end = create(&path, &[&[1; 472], b"old"])[0];
    assert_eq!(end.0, SECTOR - 16);
    let file = File::options().read(true).write(true).open(path.join(FIRST)).unwrap();
    file.write_all_at(&[0; 16], FIRST_OFFSET + end.0).unwrap();
    let mut journal = Journal::open(&path, &SETTINGS, end, |_, _| panic!("its first sector was lost")).unwrap();
    let mut second = [0; SECTOR as usize];
    file.read_exact_at(&mut second, FIRST_OFFSET + SECTOR).unwrap();
    journal.append(b"new").unwrap();
    drop(journal);
    file.write_all_at(&second, FIRST_OFFSET + SECTOR).unwrap();
    assert_eq!(records(&path, end).unwrap(), [b""; 0], "its second sector was lost");
}

#[test]
fn a_missing_segment_is_noticed_wherever_it_was() {
    for missing in [FIRST, SECOND] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        create(&path, &[&[1; 5_000], &[2; 5_000]]);
        fs::remove_file(path.join(missing)).unwrap();
        let error = records(&path, Position(0)).unwrap_err();
        assert!(matches!(&error, JournalError::Missing { path } if path.ends_with(missing)), "{error}");
    }
}

#[test]
fn a_full_journal_refuses_records_until_some_are_released() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("journal");
    let mut journal = Journal::create(&path, &SETTINGS, Position(0)).unwrap();
    let mut positions = Vec::new();
    let error = loop {
        match journal.append_durably(&[3_u8; 1_000]) {
            Ok(position) => positions.push(position),
            Err(error) => break error,
        }
    };
    assert!(error.is_full(), "{error}");
    // Three segments with two pages each, less what a record and a head take.
    assert!(positions.len() >= 22, "{} records fit", positions.len());
    let half = positions.len() / 2;
    journal.release(positions[half]);
    assert!(path.join(FIRST).exists(), "nothing is renamed before it is needed");
    assert_eq!(journal.append_durably(&[4; 1_000]).unwrap(), journal.end());
    drop(journal);
    let found = records(&path, positions[half]).unwrap();
    assert_eq!(found.len(), positions.len() - half);
    assert_eq!(found.last().unwrap(), &[4; 1_000]);
    let error = records(&path, Position(0)).unwrap_err();
    assert!(matches!(&error, JournalError::Missing { path } if path.ends_with(FIRST)), "{error}");
}

#[test]
fn segments_that_are_added_in_the_background_hold_records_and_keep_to_the_limit() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("journal");
    let mut journal = Journal::create(&path, &SETTINGS, Position(0)).unwrap();
    journal.reserve_ahead(u64::MAX);
    drop(journal);
    assert!(path.join(SECOND).exists(), "before any record needs it");

    let mut journal = Journal::open(&path, &SETTINGS, Position(0), |_, _| {}).unwrap();
    let mut ends = vec![Position(0); 3];
    for number in 0..100 {
        ends.push(journal.append_durably(&[number; 3_000]).unwrap());
        journal.release(ends[ends.len() - 3]);
        journal.reserve_ahead(SETTINGS.segment_bytes);
        journal.check_files().unwrap();
    }
    drop(journal);
    assert_eq!(fs::read_dir(&path).unwrap().count(), SETTINGS.segments_max);
    assert_eq!(records(&path, ends[ends.len() - 3]).unwrap(), [[98; 3_000], [99; 3_000]]);
}

#[test]
fn only_one_may_use_a_journal_and_only_its_owner() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("journal");
    assert!(matches!(records(&path, Position(0)), Err(JournalError::Absent { .. })));
    let journal = Journal::create(&path, &SETTINGS, Position(0)).unwrap();
    assert!(matches!(records(&path, Position(0)), Err(JournalError::Locked { .. })));
    drop(journal);
    let created = Journal::create(&path, &SETTINGS, Position(0));
    assert!(matches!(created, Err(JournalError::Exists { .. })));
    for other in [Settings { identity: [8; 16], ..SETTINGS }, Settings { segment_bytes: 4 * 4_096, ..SETTINGS }] {
        let opened = Journal::open(&path, &other, Position(0), |_, _| ());
        assert!(matches!(opened, Err(JournalError::OtherFormat { .. })), "{other:?}");
    }
}
