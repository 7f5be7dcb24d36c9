//! Tests for the commit log: reads through the overlays (memtables) and tables compared with a plain map, and recovery
//! after power cuts, kills and corruption.

use std::{
    collections::BTreeMap,
    fs::File,
    ops::ControlFlow,
    os::unix::fs::FileExt,
    path::Path,
    sync::{Arc, atomic::Ordering, mpsc},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use journal::{Journal, Position};
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};

use super::{
    CommitLog, FOLDER, IDLE_JOURNAL_BYTES, JOURNAL_IDLE, METADATA_JOURNAL, SEGMENT_BYTES, create, settings, store,
};
use crate::{
    error::OpenError,
    format::changeset::Changeset,
    lmdb::{
        metadata::put_metadata,
        schema::RECORDS,
        space::{Space, SpaceNeeded},
        tables::Tables,
    },
    wal::{
        edit::Edit,
        overlay::Overlay,
        recovery::{self, RecoveredJournal, ReplayLimits},
        shared_tables::SharedTables,
    },
};

const IDENTITY: [u8; 16] = [5; 16];
const MAP_BYTES: u64 = 64 << 20;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn created(directory: &Path) -> Tables {
    let tables = Tables::create(directory, MAP_BYTES).unwrap();
    create(&tables, IDENTITY).unwrap();
    tables
}

/// Replays the journal, and checkpoints the result.
fn open(tables: &Tables, identity: [u8; 16]) -> Result<RecoveredJournal, OpenError> {
    let recovered = recovery::open(tables, identity, ReplayLimits::NONE)?;
    if !recovered.unstored.is_empty() {
        store(tables, &recovered.unstored, recovered.journal.end()).unwrap();
    }
    Ok(recovered)
}

fn group(entries: &[(&[u8], Option<&[u8]>)]) -> Changeset {
    let mut changes = Changeset::default();
    for (key, value) in entries {
        changes.put(RECORDS, (*key).into(), value.map(Bytes::copy_from_slice));
    }
    changes
}

/// Returns the contents of the LMDB tables, without the overlays.
fn stored(tables: &Tables) -> Model {
    let transaction = tables.env.read_txn().unwrap();
    let entries = tables.records.iter(&transaction).unwrap();
    entries.map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec())).unwrap()).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<(u8, Option<u16>)>),
    /// Freezes the overlay, as at the beginning of a checkpoint.
    Freeze,
    /// Brings the frozen overlay into the tables, but does not remove it yet.
    Store,
    Remove,
    /// The checkpoint found no space.
    Thaw,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let write = proptest::collection::vec((0..40_u8, proptest::option::weighted(0.7, 0..5_000_u16)), 1..6);
    let step = prop_oneof![
        6 => write.prop_map(Step::Write),
        2 => Just(Step::Freeze),
        2 => Just(Step::Store),
        2 => Just(Step::Remove),
        1 => Just(Step::Thaw),
    ];
    proptest::collection::vec(step, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn readers_see_what_a_map_would_hold_at_every_step_of_a_checkpoint(steps in steps(), from in any::<u8>()) {
        let directory = tempfile::tempdir().unwrap();
        let tables = SharedTables::new(created(directory.path()));
        let (mut model, mut frozen): (Model, Option<(Arc<Overlay>, bool)>) = (Model::new(), None);
        let mut version = 0_u8;
        for step in steps {
            match (step, frozen.take()) {
                (Step::Write(entries), before) => {
                    frozen = before;
                    let mut edit = Edit::begin(&tables).unwrap();
                    version = version.wrapping_add(1);
                    for (key, length) in entries {
                        match length {
                            Some(length) => {
                                let value = vec![version; length.into()];
                                edit.put(RECORDS, &[key], value.clone());
                                model.insert(vec![key], value);
                            }
                            None => {
                                edit.delete(RECORDS, &[key]);
                                model.remove(&[key][..]);
                            }
                        }
                    }
                    // The writer reads its own changes before others do.
                    let mut seen = Model::new();
                    edit.walk(RECORDS, &[0], &mut |key, value| {
                        seen.insert(key.to_vec(), value.to_vec());
                        ControlFlow::Continue(())
                    }).unwrap();
                    assert_eq!(seen, model);
                    tables.overlays.add(edit.finish());
                }
                (Step::Freeze, None) => frozen = Some((tables.overlays.freeze(), false)),
                (Step::Store, Some((overlay, _))) => {
                    overlay.read(|changes| store(&*tables.current(), changes, Position(0))).unwrap();
                    frozen = Some((overlay, true));
                }
                (Step::Remove, Some((_, true))) => tables.overlays.remove_frozen(),
                (Step::Thaw, Some((_, false))) => {
                    tables.overlays.thaw();
                }
                (Step::Freeze | Step::Store | Step::Remove | Step::Thaw, before) => {
                    frozen = before;
                    continue;
                }
            }
            let (view, pages) = (tables.view().unwrap(), tables.pages().unwrap());
            for key in 0..40_u8 {
                let found = view.get(RECORDS, &[key]).unwrap().map(|value| value.to_vec());
                assert_eq!(found.as_ref(), model.get(&[key][..]));
            }
            let expected: Vec<_> = model.range(vec![from]..).map(|(key, value)| (key.clone(), value.clone())).collect();
            let mut seen = Vec::new();
            let is_end = pages.walk(RECORDS, Some(&[from]), &mut |key, value| {
                seen.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            });
            assert_eq!((is_end, &seen), (Ok(true), &expected));
            let first = view.first_from(RECORDS, &[from]).unwrap().map(|(key, value)| (key, value.to_vec()));
            assert_eq!(first, expected.into_iter().next());
        }
    }
}

#[test]
fn a_power_cut_at_any_byte_leaves_whole_groups_and_replaying_twice_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let tables = created(directory.path());
    let groups = [
        group(&[(b"a", Some(b"1")), (b"b", Some(b"1"))]),
        group(&[(b"a", None), (b"c", Some(&[7; 40]))]),
        group(&[(b"b", Some(b"2"))]),
    ];
    let mut journal =
        Journal::open(&directory.path().join(FOLDER), &settings(IDENTITY), Position(0), |_, _| {}).unwrap();
    let (mut models, mut model, mut ends) = (vec![Model::new()], Model::new(), Vec::new());
    for changes in &groups {
        ends.push(journal.append_durably(&changes.encode(&Changeset::default())).unwrap().0);
        for (key, changed) in changes.table(RECORDS) {
            match changed {
                Some(value) => drop(model.insert(key.to_vec(), value.to_vec())),
                None => drop(model.remove(&key[..])),
            }
        }
        models.push(model.clone());
    }
    drop(journal);
    let path = directory.path().join(FOLDER).join("segment-0000000000000000");
    let file = File::options().read(true).write(true).open(path).unwrap();
    // The log begins behind the first page.
    let (mut written, end) = (vec![0_u8; *ends.last().unwrap() as usize], *ends.last().unwrap() as usize);
    file.read_exact_at(&mut written, 4_096).unwrap();
    let forget = || {
        let mut transaction = tables.env.write_txn().unwrap();
        tables.records.clear(&mut transaction).unwrap();
        put_metadata(&tables.metadata, &mut transaction, METADATA_JOURNAL, &[0; 8]).unwrap();
        transaction.commit().unwrap();
    };
    for cut in 0..=end {
        forget();
        file.write_all_at(&written[..cut], 4_096).unwrap();
        file.write_all_at(&vec![0; end - cut], 4_096 + cut as u64).unwrap();
        // Padding at the end of a record is zeros, so that a record may be whole some bytes before its end.
        let whole = ends.iter().filter(|end| **end as usize <= cut).count();
        for _ in 0..2 {
            drop(open(&tables, IDENTITY).unwrap());
            let found = stored(&tables);
            let is_whole =
                found == models[whole] || models.get(whole + 1) == Some(&found) && ends[whole] as usize - cut < 8;
            assert!(is_whole, "cut at {cut} of {end}: {found:?}");
        }
        // As if the process had been killed between the checkpoint and the release of the journal.
        let once = stored(&tables);
        forget();
        drop(open(&tables, IDENTITY).unwrap());
        assert_eq!(stored(&tables), once, "cut at {cut} of {end}, replayed again");
    }
    // A record that later ones prove to have been flushed is no torn end.
    forget();
    file.write_all_at(&written, 4_096).unwrap();
    file.write_all_at(&[!written[30]], 4_096 + 30).unwrap();
    let error = open(&tables, IDENTITY).map(drop).unwrap_err();
    assert!(matches!(&error, OpenError::Damaged { detail, .. } if detail.contains("acknowledged")), "{error}");
    assert_eq!(stored(&tables), Model::new(), "nothing of a damaged journal is used");
}

#[test]
fn checkpoints_empty_the_journal_while_groups_go_on_and_a_start_finds_all() {
    let directory = tempfile::tempdir().unwrap();
    let tables = created(directory.path());
    let journal = open(&tables, IDENTITY).unwrap().journal;
    let mut space = Space::new(Arc::clone(&tables.file), Some(MAP_BYTES), 1);
    let tables = Arc::new(SharedTables::new(tables));
    let mut log = CommitLog::new("test".to_owned(), Arc::clone(&tables), journal).unwrap();
    let (mut model, mut checkpoints, mut before) = (Model::new(), 0, Position(0));
    let need = SpaceNeeded { writes: 20, bytes: 20_000, is_delete: false, only_frees: false };
    for round in 0..600_u32 {
        let usage = log.measure(&space).unwrap();
        log.prepare(&mut space, &usage, &need).unwrap_or_else(|_| panic!("no space in round {round}"));
        let mut edit = Edit::begin(&tables).unwrap();
        for number in 0..20_u32 {
            let key = (round.wrapping_mul(2_654_435_761) ^ number << 16).to_be_bytes();
            let key = [key[0] % 64, key[1] % 64];
            let value = vec![round as u8; 900];
            edit.put(RECORDS, &key, value.clone());
            model.insert(key.to_vec(), value);
        }
        log.commit(edit.finish()).unwrap();
        log.turn(&space).unwrap_or_else(|_| panic!("a checkpoint failed in round {round}"));
        let is_running = log.running.is_some_and(|end| std::mem::replace(&mut before, end) != end);
        checkpoints += u32::from(is_running);
    }
    assert!(checkpoints >= 5, "{checkpoints} checkpoints");
    // Without a last checkpoint, as after a kill.
    log.end_checkpoint(Duration::MAX).unwrap();
    log.commit(group(&[(b"last", Some(b"one"))])).unwrap();
    model.insert(b"last".to_vec(), b"one".to_vec());
    drop(log);
    let Ok(tables) = Arc::try_unwrap(tables) else { panic!("a thread still has the tables") };
    let tables = tables.current();
    assert_ne!(stored(&tables), model);
    drop(open(&tables, IDENTITY).unwrap());
    assert_eq!(stored(&tables), model);
}

#[test]
fn a_group_that_is_longer_than_a_record_goes_to_the_tables() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = large(directory.path());
    let tables = log.tables.current();
    log.commit(group(&[(b"a", Some(b"before"))])).unwrap();
    let long = Bytes::from(vec![1; journal::RECORD_BYTES_MAX / 2]);
    let mut changes = Changeset::default();
    for key in [b"b", b"c", b"d"] {
        changes.put(RECORDS, key[..].into(), Some(long.clone()));
    }
    log.commit(changes).unwrap();
    let found = stored(&tables);
    assert_eq!(found.len(), 4);
    assert_eq!(found[&b"a"[..]], b"before");
}

/// A log with space for all that these tests write.
fn large(directory: &Path) -> (CommitLog<Tables>, Space) {
    let tables = Tables::create(directory, 1 << 30).unwrap();
    create(&tables, IDENTITY).unwrap();
    let (journal, space) = (open(&tables, IDENTITY).unwrap().journal, Space::new(Arc::clone(&tables.file), None, 1));
    (CommitLog::new("test".to_owned(), Arc::new(SharedTables::new(tables)), journal).unwrap(), space)
}

#[test]
fn writes_that_are_ahead_of_a_checkpoint_wait_for_its_progress_and_not_for_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, space) = large(directory.path());
    let (tables, current) = (Arc::clone(&log.tables), log.tables.current());
    log.overlay_max.entries = 10;
    // The checkpoint can't begin a transaction while this one is open.
    let blocking = current.env.write_txn().unwrap();
    let (written_in, written) = mpsc::channel();
    let writer = thread::spawn(move || {
        for key in 1..=20 {
            log.commit(group(&[(&[key], Some(b"v"))])).unwrap();
            written_in.send(key).unwrap();
            assert!(log.turn(&space).is_ok());
        }
    });
    let stops_at = |last: u8| {
        while written.recv_timeout(Duration::from_secs(60)).unwrap() != last {}
        assert!(written.recv_timeout(Duration::from_millis(100)).is_err(), "more than {last} were written");
    };
    stops_at(15);
    tables.entries_left.store(5, Ordering::Relaxed);
    stops_at(18);
    drop(blocking);
    writer.join().unwrap();
}

#[test]
fn an_idle_journal_gives_back_the_segments_of_heavy_writes() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, space) = large(directory.path());
    let segments = || directory.path().join(FOLDER).read_dir().unwrap().count() as u64;
    (0..20).for_each(|key| log.commit(group(&[(&[key], Some(&vec![key; 1 << 20]))])).unwrap());
    assert!(log.store_all(&space).is_ok());
    log.heavy_at = Instant::now();
    assert!(log.turn(&space).is_ok());
    assert_eq!(segments(), 11);
    log.heavy_at -= JOURNAL_IDLE;
    log.commit(group(&[(b"light", Some(b"write"))])).unwrap();
    assert!(log.turn(&space).is_ok());
    assert_eq!(segments(), IDLE_JOURNAL_BYTES / SEGMENT_BYTES + 1);
    log.commit(group(&[(b"last", Some(b"one"))])).unwrap();
    let tables = log.tables.current();
    drop(log);
    drop(open(&tables, IDENTITY).unwrap());
    assert_eq!(stored(&tables).len(), 22);
}

#[test]
fn a_shutdown_cancels_a_long_checkpoint_and_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, space) = large(directory.path());
    let tables = log.tables.current();
    (0..10).for_each(|key| log.commit(group(&[(&[key], Some(b"v"))])).unwrap());
    let blocking = tables.env.write_txn().unwrap();
    assert!(log.close_within(&space, Duration::from_millis(10)).is_ok());
    drop(blocking);
    drop(log);
    assert!(stored(&tables).len() <= super::TEST_PART_ENTRIES);
    assert_eq!(recovery::open(&*tables, IDENTITY, ReplayLimits::NONE).unwrap().unstored.len(), 10);
}

#[test]
fn a_checkpoint_changes_no_more_pages_at_once_than_fit_into_its_memory() {
    let directory = tempfile::tempdir().unwrap();
    let (log, space) = large(directory.path());
    let tables = log.tables.current();
    let mut log = log.with_memory(100 * u64::from(tables.env.unnamed_database_stat().page_size));
    let mut changes = Changeset::default();
    (0..1_000_u16).for_each(|key| changes.put(RECORDS, key.to_be_bytes()[..].into(), Some(Bytes::from_static(b"v"))));
    log.commit(changes).unwrap();
    let before = tables.env.info().last_txn_id;
    assert!(log.store_all(&space).is_ok());
    assert_eq!((tables.env.info().last_txn_id - before, stored(&tables).len()), (10, 1_000));
}

#[test]
fn checkpoints_are_urgent_in_a_nearly_full_store() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = large(directory.path());
    log.commit(group(&[(b"long", Some(&vec![1; 7 << 20]))])).unwrap();
    assert!(!log.is_urgent());
    let mut space = Space::new(Arc::clone(&log.tables.current().file), Some(9 << 20), 1);
    let usage = log.measure(&space).unwrap();
    let need = SpaceNeeded { writes: 1, bytes: 0, is_delete: true, only_frees: true };
    assert!(log.prepare(&mut space, &usage, &need).is_ok() && log.is_urgent());
}

#[test]
fn no_checkpoint_commits_to_an_older_copy_of_the_data_file() {
    let directory = tempfile::tempdir().unwrap();
    let (tables, path) = (created(directory.path()), directory.path().join("data.mdb"));
    store(&tables, &group(&[(b"first", Some(b"value"))]), Position(0)).unwrap();
    let copy = std::fs::read(&path).unwrap();
    store(&tables, &group(&[(b"second", Some(b"value"))]), Position(0)).unwrap();
    File::options().write(true).open(&path).unwrap().write_all_at(&copy, 0).unwrap();
    let error = store(&tables, &group(&[(b"third", Some(b"value"))]), Position(0)).unwrap_err();
    assert!(error.to_string().contains("an older copy was written over it"), "{error}");
}
