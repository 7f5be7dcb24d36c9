//! Randomized tests of the commit log, which mix writes, checkpoints, readers, failed flushes and power cuts, with the
//! journal on a simulated disk. Readers must always find the last acknowledged writes, and nothing that was not
//! acknowledged. Each deliberate bug in the engine must make one of the schedules fail.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    ops::ControlFlow,
    path::Path,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use dynamo::{ident::StoreKey, random::Random};
use journal::{Journal, Settings};

use super::{CommitLog, store};
use crate::{
    bug::{self, Bug},
    format::changeset::Changeset,
    lmdb::{
        compression::tests::{record_with, select},
        schema::RECORDS,
        tables::Tables,
    },
    wal::{
        edit::Edit,
        overlay::Overlays,
        read_view::View,
        recovery::{RecoveredJournal, ReplayLimits, open_with},
        shared_tables::SharedTables,
    },
};

#[path = "../../../journal/tests/journal/disk.rs"]
#[allow(dead_code)]
mod disk;

use disk::SimulatedDisk;

const SCHEDULES: u64 = 40;
const STEPS: usize = 60;
const KEYS: u64 = 32;
const MAP_BYTES: u64 = 16 << 20;

/// Settings for a journal so small that some group commits do not fit into it.
const SETTINGS: Settings = Settings { identity: [7; 16], segment_bytes: 3 * 4_096, segments_max: 3 };

type Model = BTreeMap<StoreKey, Bytes>;
type Log = CommitLog<Tables, SimulatedDisk>;

struct Engine {
    tables: Arc<SharedTables<Tables>>,
    log: Rc<RefCell<Log>>,
}

struct Schedule<'d> {
    directory: &'d Path,
    disk: SimulatedDisk,
    random: Random,
    /// The expected contents, according to the acknowledged writes.
    model: Model,
    /// `model` plus a group commit whose outcome was never reported.
    unsure: Option<Model>,
    /// A counter that makes every value unique.
    count: u64,
    cache_bytes: u64,
    /// Whether the values are records of a compressed bucket.
    is_compressed: bool,
}

impl Engine {
    /// Starts as after a crash.
    fn open(directory: &Path, disk: &SimulatedDisk, cache_bytes: u64, overlay_bytes: u64) -> Result<Self, String> {
        disk.restart();
        let tables = Tables::open(directory, MAP_BYTES).map_err(|error| error.to_string())?;
        let open = |from, visit: &mut dyn FnMut(_, &[u8])| Journal::open_on(disk.clone(), &SETTINGS, from, visit);
        let recovered = open_with(&tables, ReplayLimits { overlay_bytes, ..ReplayLimits::NONE }, open);
        let RecoveredJournal { journal, unstored, .. } = recovered.map_err(|error| error.to_string())?;
        select(&tables);
        let tables = Arc::new(SharedTables::with(tables, Overlays::with_cache(cache_bytes)));
        tables.overlays.restore(unstored);
        let log = CommitLog::new("test".to_owned(), Arc::clone(&tables), journal).map_err(|error| error.to_string())?;
        Ok(Self { tables, log: Rc::new(RefCell::new(log)) })
    }

    /// What readers find.
    fn found(&self) -> Result<Model, String> {
        let view = self.tables.view().map_err(|error| error.to_string())?;
        let mut found = Model::new();
        for key in (0..KEYS).map(key) {
            if let Some(record) = self.read(&view, &key)? {
                found.insert(key, record);
            }
        }
        let mut listed = Vec::new();
        let walked = view.walk(RECORDS, &[0], &mut |key, _| {
            listed.push(key.to_vec());
            ControlFlow::Continue(())
        });
        walked.map_err(|error| error.to_string())?;
        if listed.iter().eq(found.keys().map(|key| &key.0)) { Ok(found) } else { Err(format!("{listed:?} are listed")) }
    }

    /// Reads as a snapshot of the store does.
    fn read(&self, view: &View<'_, Tables>, key: &StoreKey) -> Result<Option<Bytes>, String> {
        if let Some(record) = self.tables.overlays.cached(key) {
            return Ok(Some(record));
        }
        let found = view.get(RECORDS, &key.0).map_err(|error| error.to_string())?.map(|record| record.into_bytes());
        if let Some(record) = &found {
            self.tables.overlays.cache(key, record, || view.is_current());
        }
        Ok(found)
    }
}

impl Schedule<'_> {
    fn run(mut self) -> Result<(), String> {
        let tables = Tables::create(self.directory, MAP_BYTES).unwrap();
        let journal = Journal::create_on(self.disk.clone(), &SETTINGS, Default::default()).unwrap();
        store(&tables, &Changeset::default(), journal.end()).unwrap();
        drop((tables, journal));
        let mut engine = Engine::open(self.directory, &self.disk, self.cache_bytes, u64::MAX)?;
        for _ in 0..STEPS {
            let is_running = engine.log.borrow().running.is_some();
            let is_going_on = match self.random.below(100) {
                0..45 => self.write(&engine, false)?,
                45..55 => self.write(&engine, true)?,
                55..70 if !is_running => {
                    engine.log.borrow_mut().begin_checkpoint(None);
                    true
                }
                55..70 => engine.log.borrow_mut().end_checkpoint(Duration::MAX).is_ok(),
                70..76 if !is_running && engine.log.borrow().journal.free_bytes() > 8_192 => {
                    // A checkpoint that finds no space.
                    engine.tables.overlays.freeze();
                    let is_going_on = self.write(&engine, false)?;
                    engine.tables.overlays.thaw();
                    is_going_on
                }
                76..82 => {
                    self.disk.fail_power_in(1 + self.random.below(6));
                    true
                }
                82..86 => {
                    self.disk.fail_next_flush();
                    self.write(&engine, false)?
                }
                86..93 => self.read_during_writes(&engine)?,
                // A kill before a checkpoint has begun, or between two of its transactions.
                93..97 if !is_running => {
                    let (mut log, parts) = (engine.log.borrow_mut(), self.random.below(3) as usize);
                    engine.tables.parts_until_failure.store(parts, Ordering::Relaxed);
                    log.begin_checkpoint(None);
                    let _ = log.end_checkpoint(Duration::MAX);
                    false
                }
                _ => true,
            };
            // Now and then released segments are used at once, as under heavy writes.
            let is_going_on = (self.random.below(2) == 0
                || engine.log.borrow_mut().journal.reserve(u64::MAX).is_err_and(|error| error.is_full()))
                && is_going_on;
            if is_going_on {
                self.check(&engine)?;
                continue;
            }
            drop(engine);
            // Some restarts have too little memory for the journal.
            let overlay_bytes = *self.random.choose(&[u64::MAX, u64::MAX, 500]);
            engine = Engine::open(self.directory, &self.disk, self.cache_bytes, overlay_bytes)?;
            let (found, unsure) = (engine.found()?, self.unsure.take());
            if found != self.model && unsure.as_ref() != Some(&found) {
                return Err(format!("after a start: {found:?}, and not {:?}", self.model));
            }
            self.model = found;
        }
        Ok(())
    }

    /// Commits a group. Returns whether the engine goes on.
    fn write(&mut self, engine: &Engine, is_direct: bool) -> Result<bool, String> {
        let mut edit = Edit::begin(&engine.tables).map_err(|error| error.to_string())?;
        let mut after = self.model.clone();
        for _ in 0..=self.random.below(3) {
            let key = key(self.random.below(KEYS));
            if self.random.below(4) == 0 {
                edit.delete(RECORDS, &key.0);
                after.remove(&key);
            } else {
                self.count += 1;
                let value = format!("{:0>1$}", self.count, 10 + self.random.below(900) as usize).into_bytes();
                let record = if self.is_compressed { record_with(self.count, &[value]) } else { value.into() };
                edit.put(RECORDS, &key.0, record.clone());
                after.insert(key, record);
            }
        }
        let mut log = engine.log.borrow_mut();
        log.is_direct = is_direct;
        let committed = log.commit(edit.finish());
        drop(log);
        if committed.is_ok() {
            self.model = after;
            return Ok(true);
        }
        // It was never acknowledged. So it may be there after a start, whole; and if a reader has seen it, it must be.
        let found = engine.found()?;
        if found == after {
            self.model = after;
        } else if found == self.model {
            self.unsure = Some(after);
        } else {
            return Err(format!("after a failed write: {found:?}, and not {:?}", self.model));
        }
        Ok(false)
    }

    /// A reader that began before a checkpoint and a write, and goes on after them.
    fn read_during_writes(&mut self, engine: &Engine) -> Result<bool, String> {
        let view = engine.tables.view().map_err(|error| error.to_string())?;
        let is_going_on = engine.log.borrow_mut().empty_overlays().is_ok() && self.write(engine, false)?;
        for key in (0..KEYS).map(key) {
            engine.read(&view, &key)?;
            if let Some(record) = view.get(RECORDS, &key.0).map_err(|error| error.to_string())? {
                engine.tables.overlays.cache(&key, &record.into_bytes(), || view.is_current());
            }
        }
        Ok(is_going_on)
    }

    /// Compares what readers find with what was acknowledged. Sometimes a checkpoint ends while they begin.
    fn check(&mut self, engine: &Engine) -> Result<(), String> {
        if self.random.below(2) == 0 {
            let log = Rc::clone(&engine.log);
            // If it fails, the next write does, too.
            bug::set_meanwhile(move || drop(log.borrow_mut().end_checkpoint(Duration::MAX)));
        }
        let found = engine.found()?;
        if found == self.model { Ok(()) } else { Err(format!("{found:?}, and not {:?}", self.model)) }
    }
}

fn key(number: u64) -> StoreKey {
    StoreKey([number as u8; 32])
}

fn run(seed: u64) -> Result<(), String> {
    let directory = tempfile::tempdir().unwrap();
    let mut random = Random::new(seed);
    let disk = SimulatedDisk::new(random.next_u64(), SETTINGS.segments_max);
    // What is cached hides the overlays from readers.
    let cache_bytes = (seed % 2) << 20;
    let (model, unsure, is_compressed) = (Model::new(), None, seed % 5 == 4);
    Schedule { directory: directory.path(), disk, random, model, unsure, count: 0, cache_bytes, is_compressed }.run()
}

#[test]
fn readers_find_what_was_acknowledged_and_every_bug_is_noticed() {
    bug::switch_on(None);
    for seed in 0..SCHEDULES {
        run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    for made in [
        Bug::AcknowledgeBeforeFlush,
        Bug::ShowBeforeFlush,
        Bug::ReleaseBeforeCheckpoint,
        Bug::ForgetPosition,
        Bug::DeltaOfFrozen,
        Bug::SnapshotBeforeOverlays,
        Bug::CacheOutdated,
    ] {
        bug::switch_on(Some(made));
        let noticed = (0..10 * SCHEDULES).find_map(|seed| run(seed).err().map(|error| (seed, error)));
        bug::switch_on(None);
        let (seed, error) = noticed.unwrap_or_else(|| panic!("{made:?} is not noticed"));
        println!("{made:?}: seed {seed}, {}", error.chars().take(80).collect::<String>());
    }
}
