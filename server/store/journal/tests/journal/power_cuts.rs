//! Randomized tests that mix appends, flushes, releases, full disks, failed flushes and power cuts. A reopened journal
//! must always contain, in order, every record that was flushed and not released, and none that was never appended.

use dynamo::random::Random;
use journal::{Journal, JournalError, Position, Settings};

use crate::disk::SimulatedDisk;

const SCHEDULES: u64 = 1_000;
const STEPS: usize = 200;

const SEGMENTS_MAX: usize = 6;
const SEGMENT_BYTES: u64 = 3 * 4_096;

/// More than the capacity of all segments: a log that grows beyond this has recycled some of them.
const ALL_SEGMENTS_BYTES: u64 = SEGMENTS_MAX as u64 * SEGMENT_BYTES;

/// Record lengths. They often repeat, so that a record can end exactly where one left by a crash begins. Some exceed a
/// page, and a few fill most of a segment.
const LENGTHS: [usize; 7] = [8, 8, 8, 40, 700, 700, 6_000];

/// Counts how often the random runs hit the cases that they are meant to test.
#[derive(Debug, Default)]
struct Tally {
    lost: u64,
    kept: u64,
    full: u64,
    failed_flushes: u64,
    recycled: u64,
    shrunk: u64,
}

/// The journal's caller, with a model of what the journal should contain.
struct Owner {
    seed: u64,
    disk: SimulatedDisk,
    random: Random,
    settings: Settings,
    /// The records after `released`, each with its end position if that is known.
    records: Vec<(Option<Position>, Vec<u8>)>,
    /// Number of `records` that were flushed.
    flushed: usize,
    released: Position,
    /// A counter that makes every record unique.
    count: u64,
    tally: Tally,
}

#[test]
fn what_was_flushed_survives_power_cuts_and_nothing_else_appears() {
    let mut sum = Tally::default();
    for seed in 0..SCHEDULES {
        let Tally { lost, kept, full, failed_flushes, recycled, shrunk } = Owner::new(seed).run();
        sum.lost += lost;
        sum.kept += kept;
        sum.full += full;
        sum.failed_flushes += failed_flushes;
        sum.recycled += recycled;
        sum.shrunk += shrunk;
    }
    let Tally { lost, kept, full, failed_flushes, recycled, shrunk } = sum;
    assert!(
        [lost, kept, full, failed_flushes, recycled, shrunk].iter().all(|times| *times > SCHEDULES / 10),
        "{sum:?}"
    );
}

impl Owner {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        // Some disks are full before the journal is.
        let files_max = 2 + random.below(SEGMENTS_MAX as u64) as usize;
        Self {
            seed,
            disk: SimulatedDisk::new(random.next_u64(), files_max),
            random,
            settings: Settings { identity: [7; 16], segment_bytes: SEGMENT_BYTES, segments_max: SEGMENTS_MAX },
            records: Vec::new(),
            flushed: 0,
            released: Position(0),
            count: 0,
            tally: Tally::default(),
        }
    }

    fn run(mut self) -> Tally {
        let mut journal = Journal::create_on(self.disk.clone(), &self.settings, self.released).unwrap();
        for _ in 0..STEPS {
            let Err(error) = self.act(&mut journal) else { continue };
            if matches!(error, JournalError::Unsure { .. }) {
                let refusals = [journal.append(b"more"), journal.flush()];
                let are_all = refusals.iter().all(|refusal| matches!(refusal, Err(JournalError::Stopped(_))));
                assert!(are_all, "seed {}: after {error}: {refusals:?}", self.seed);
            }
            journal = if self.disk.is_out() { self.restart() } else { self.open().unwrap_or_else(|| self.restart()) };
        }
        self.tally.recycled += u64::from(journal.end().0 > ALL_SEGMENTS_BYTES);
        self.restart();
        self.tally
    }

    /// Does something. After an error the journal must be opened again.
    fn act(&mut self, journal: &mut Journal<SimulatedDisk>) -> Result<(), JournalError> {
        match self.random.below(100) {
            0..50 => self.append(journal),
            50..56 => {
                journal.reserve_ahead(SEGMENT_BYTES);
                Ok(())
            }
            56..60 => journal.shrink(0).map(|is_shrunk| self.tally.shrunk += u64::from(is_shrunk)),
            60..80 => self.flush(journal),
            80..90 => {
                let count = self.random.below(self.flushed as u64 + 1) as usize;
                self.release(journal, count);
                Ok(())
            }
            90..96 => {
                self.disk.fail_power_in(1 + self.random.below(6));
                Ok(())
            }
            _ => {
                self.append(journal)?;
                if self.records.len() > self.flushed {
                    self.disk.fail_next_flush();
                    self.tally.failed_flushes += 1;
                }
                self.flush(journal)
            }
        }
    }

    fn append(&mut self, journal: &mut Journal<SimulatedDisk>) -> Result<(), JournalError> {
        let (record, before, is_durable) = (self.record(), journal.end(), self.random.below(3) == 0);
        let appended = if is_durable { journal.append_durably(&record) } else { journal.append(&record) };
        if appended.as_ref().is_err_and(JournalError::is_full) {
            assert_eq!(journal.end(), before, "seed {}", self.seed);
            self.tally.full += 1;
            self.flush(journal)?;
            self.release(journal, self.flushed);
            return Ok(());
        }
        // Also after an error they may be stored.
        self.records.push((None, record));
        let end = appended?;
        if let Some((position, _)) = self.records.last_mut() {
            *position = Some(end);
        }
        self.flushed = self.records.len() - usize::from(!is_durable);
        Ok(())
    }

    fn record(&mut self) -> Vec<u8> {
        self.count += 1;
        let length = *self.random.choose(&LENGTHS);
        let mut record = self.count.to_le_bytes().to_vec();
        record.resize(length, self.count as u8);
        record
    }

    fn flush(&mut self, journal: &mut Journal<SimulatedDisk>) -> Result<(), JournalError> {
        journal.flush()?;
        self.flushed = self.records.len();
        Ok(())
    }

    /// Releases some of the first `count` records.
    fn release(&mut self, journal: &mut Journal<SimulatedDisk>, count: usize) {
        let known =
            self.records[..count].iter().enumerate().rev().find_map(|(at, (position, _))| Some((at, (*position)?)));
        let Some((last, position)) = known else { return };
        self.released = position;
        self.records.drain(..=last);
        self.flushed -= last + 1;
        journal.release(position);
    }

    /// Cuts the power, and opens the journal, however often the power fails meanwhile.
    fn restart(&mut self) -> Journal<SimulatedDisk> {
        loop {
            self.disk.restart();
            if self.random.below(4) == 0 {
                self.disk.fail_power_in(1 + self.random.below(30));
            }
            if let Some(journal) = self.open() {
                return journal;
            }
        }
    }

    /// Opens the journal and compares it with what it must have; `None` if the power fails.
    fn open(&mut self) -> Option<Journal<SimulatedDisk>> {
        let (seed, mut found) = (self.seed, Vec::new());
        let visit = |position, record: &[u8]| found.push((Some(position), record.to_vec()));
        let journal = match Journal::open_on(self.disk.clone(), &self.settings, self.released, visit) {
            Ok(journal) => journal,
            Err(_) if self.disk.is_out() => return None,
            Err(error) => panic!("seed {seed}: {error}"),
        };
        let (appended, flushed) = (self.records.len(), self.flushed);
        assert!(found.len() >= flushed, "seed {seed}: {} of {flushed} flushed records are left", found.len());
        assert!(found.len() <= appended, "seed {seed}: {} records, and only {appended} were appended", found.len());
        for (number, ((position, record), (known, expected))) in found.iter().zip(&self.records).enumerate() {
            assert!(record == expected, "seed {seed}: record {number} is another one");
            assert!(known.is_none() || known == position, "seed {seed}: record {number} has another position");
        }
        let end = found.last().map_or(Some(self.released), |(position, _)| *position);
        assert_eq!(Some(journal.end()), end, "seed {seed}");
        self.tally.lost += u64::from(found.len() < appended);
        self.tally.kept += u64::from(found.len() > flushed);
        // What was replayed counts as flushed.
        (self.flushed, self.records) = (found.len(), found);
        Some(journal)
    }
}
