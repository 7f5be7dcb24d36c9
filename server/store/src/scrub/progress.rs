//! Persists the background scrub's progress across restarts, in the file `data/scrub`: its cursor, and the time since
//! its last complete pass over the data.
//!
//! Losing the file only repeats work, so it is never flushed, and errors in accessing it are not fatal. It is
//! overwritten in place, which needs no free space. Earlier releases ignore it.

use std::{
    fs::File,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use dynamo::{ident::StoreKey, tick::Tick};
use parking_lot::Mutex;

use crate::{
    disk::filesystem,
    lmdb::metadata::{encode_metadata, metadata_content},
    wall_clock::{tick, wall_ms},
};

const FILE: &str = "scrub";

/// The scrub's progress. Only one scrub may change it at a time. Changes can block on the disk; reads never do.
#[derive(Debug)]
pub struct ScrubProgress {
    path: PathBuf,
    state: Mutex<State>,
    is_save_failing: AtomicBool,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    /// The last key that the current pass has verified. Unlike a partition number, a key stays valid across a partition
    /// split.
    cursor: Option<StoreKey>,
    is_requested: bool,
    has_completed: bool,
    /// The current pass has skipped records, so it will not count as a full one.
    has_gaps: bool,
    /// The current pass has found damaged records. A restart loses their pending repairs, and so turns this into
    /// `has_gaps`.
    has_damage: bool,
    /// Time since the end of the last pass, or since the start of the first.
    age: Option<Age>,
}

/// Elapsed time across restarts. The wall clock covers downtime, and uptime is a lower bound in case it is wrong.
#[derive(Clone, Copy, Debug)]
struct Age {
    since_wall_ms: u64,
    /// The uptime accumulated by earlier processes; `None` if the measurement began in this process.
    earlier_uptime_ms: Option<u64>,
    since_tick: Tick,
}

impl ScrubProgress {
    pub(crate) fn load(data: &Path) -> Self {
        let path = data.join(FILE);
        let mut bytes = State::default().encode();
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, 0));
        let state = read.ok().and_then(|()| State::decode(&bytes));
        if state.is_none() && path.exists() {
            tracing::info!(path = %path.display(), "the scrub's cursor is invalid; starting a new pass");
        }
        Self { path, state: Mutex::new(state.unwrap_or_default()), is_save_failing: AtomicBool::new(false) }
    }

    /// The share of the key space that the current pass has covered.
    pub fn ratio(&self) -> f64 {
        self.cursor().map_or(0.0, |cursor| cursor.first_bits() as f64 / u64::MAX as f64)
    }

    /// The time since the last pass ended, or since the first one began.
    pub fn age(&self) -> Duration {
        Duration::from_millis(self.state.lock().age.map_or(0, |age| age.elapsed_ms(tick(), wall_ms())))
    }

    /// Whether any pass has ended.
    pub fn has_completed(&self) -> bool {
        self.state.lock().has_completed
    }

    /// Whether the current pass was requested, rather than scheduled.
    pub fn is_requested(&self) -> bool {
        self.state.lock().is_requested
    }

    /// The key after which the current pass continues; `None` until it has met a record.
    pub fn cursor(&self) -> Option<StoreKey> {
        self.state.lock().cursor
    }

    /// Starts the age if this is the first pass, and creates the file while the disk has space for it.
    pub fn start(&self) {
        self.update(|_| {});
    }

    /// Replaces the current pass with a requested one.
    pub fn request(&self) {
        self.update(|state| *state = State { is_requested: true, ..state.restarted() });
    }

    /// Ends the current pass.
    pub fn complete(&self) {
        self.update(|state| {
            *state = if state.has_gaps { state.restarted() } else { State { has_completed: true, ..State::default() } };
        });
    }

    pub fn note_gap(&self) {
        self.update(|state| state.has_gaps = true);
    }

    pub(crate) fn note_damage(&self) {
        self.update(|state| state.has_damage = true);
    }

    pub(crate) fn advance(&self, cursor: StoreKey) {
        self.update(|state| state.cursor = Some(cursor));
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let bytes = {
            let mut state = self.state.lock();
            change(&mut state);
            state.age.get_or_insert(Age { since_wall_ms: wall_ms(), earlier_uptime_ms: None, since_tick: tick() });
            state.encode()
        };
        let file = filesystem::private_file().open(&self.path);
        let saved = file.and_then(|file| file.write_all_at(&bytes, 0));
        let was_failing = self.is_save_failing.swap(saved.is_err(), Ordering::Relaxed);
        if let Err(error) = saved
            && !was_failing
        {
            tracing::warn!(%error, "could not save the scrub's cursor; after a restart, the scrub will repeat work");
        }
    }
}

impl State {
    fn restarted(self) -> Self {
        Self { has_completed: self.has_completed, age: self.age, ..Self::default() }
    }

    /// A metadata entry of `cursor | wall time u64 | uptime u64 | has a cursor, is requested, has completed, has gaps:
    /// u8 each`.
    fn encode(&self) -> Vec<u8> {
        let (since_wall_ms, uptime_ms) = self.age.map_or((0, 0), |age| (age.since_wall_ms, age.uptime_ms(tick())));
        let cursor = self.cursor.map_or([0; 32], |cursor| cursor.0);
        let flags = [self.cursor.is_some(), self.is_requested, self.has_completed, self.has_gaps || self.has_damage]
            .map(u8::from);
        encode_metadata(FILE, &[&cursor[..], &since_wall_ms.to_le_bytes(), &uptime_ms.to_le_bytes(), &flags].concat())
    }

    fn decode(metadata_entry: &[u8]) -> Option<Self> {
        let (cursor, rest) = metadata_content(FILE, metadata_entry)?.split_first_chunk()?;
        let (since_wall_ms, rest) = rest.split_first_chunk()?;
        let (uptime_ms, rest) = rest.split_first_chunk()?;
        let [has_cursor, is_requested, has_completed, has_gaps] = rest.first_chunk::<4>()?.map(|flag| flag != 0);
        let age = Age {
            since_wall_ms: u64::from_le_bytes(*since_wall_ms),
            earlier_uptime_ms: Some(u64::from_le_bytes(*uptime_ms)),
            since_tick: tick(),
        };
        let cursor = has_cursor.then_some(StoreKey(*cursor));
        Some(Self { cursor, is_requested, has_completed, has_gaps, has_damage: false, age: Some(age) })
    }
}

impl Age {
    fn uptime_ms(self, now: Tick) -> u64 {
        self.earlier_uptime_ms.unwrap_or(0).saturating_add(now.since(self.since_tick))
    }

    fn elapsed_ms(self, now: Tick, wall_ms: u64) -> u64 {
        match self.earlier_uptime_ms {
            None => self.uptime_ms(now),
            Some(_) => self.uptime_ms(now).max(wall_ms.saturating_sub(self.since_wall_ms)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ScrubProgress;

    #[test]
    fn a_pass_is_not_full_if_it_skipped_records_or_a_restart_forgot_its_findings() {
        let directory = tempfile::tempdir().unwrap();
        ScrubProgress::load(directory.path()).note_damage();
        let progress = ScrubProgress::load(directory.path());
        progress.complete();
        progress.note_gap();
        progress.complete();
        assert!(!progress.has_completed());
        progress.note_damage();
        progress.complete();
        assert!(progress.has_completed());
    }
}
