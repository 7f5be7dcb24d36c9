//! The main workload of the fault injection scenarios: clients that read and write during faults, and record their
//! operations and results in a history.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use dynamo::random::Random;
use quorate::{Bucket, Client, Context, Error, Level, Lookup, Stored};
use quorate_history::{Basis, Kind, Stage};
use quorate_tests::TEST_TIMEOUT;
use tokio::{task::JoinHandle, time::sleep};

use crate::{recorder::Recorder, values};

pub const BUCKET: &str = "default";

/// Maximum number of error messages to keep, since they mostly repeat.
const ERROR_SAMPLES_MAX: usize = 5;

#[derive(Clone, Copy, Debug)]
pub struct Habits {
    pub level: Level,
    pub keys: u64,
    /// The percentage of operations that are reads. Most of the others replace a value that was read; some add a
    /// sibling, and some delete.
    pub reads_percent: u64,
    pub value_bytes_max: u64,
    pub pause: Duration,
}

/// Counters of the operations' results, kept in addition to the history.
#[derive(Debug, Default)]
pub struct Tally {
    pub succeeded: AtomicU64,
    /// Number of failed operations, by error code.
    pub failed: Mutex<BTreeMap<&'static str, u64>>,
    /// The longest time an operation took beyond its deadline, in microseconds.
    pub late_us: AtomicU64,
    pub acknowledged: AtomicU64,
    /// Number of acknowledged writes whose quorum included a fallback node (a sloppy quorum).
    pub with_fallbacks: AtomicU64,
    /// The text of the first failures.
    told: Mutex<Vec<String>>,
    /// The times in which no node could serve.
    outages: Mutex<Vec<(Instant, Option<Instant>)>>,
}

pub struct Workload {
    pub recorder: Arc<Recorder>,
    pub tally: Arc<Tally>,
    stop: Arc<AtomicBool>,
    processes: Vec<JoinHandle<()>>,
}

/// A sequential process: it has one operation at a time.
struct Process {
    number: u32,
    bucket: Bucket,
    timeout: Duration,
    habits: Habits,
    recorder: Arc<Recorder>,
    tally: Arc<Tally>,
    random: Random,
    /// The last context of each key.
    seen: BTreeMap<String, Context>,
}

impl Workload {
    /// Starts processes with these numbers that share `clients`, whose operations have `timeout`.
    pub fn start(clients: &[Client], processes: Range<u32>, timeout: Duration, habits: Habits, seed: u64) -> Self {
        Self::start_in(Arc::default(), clients, processes, timeout, habits, seed)
    }

    /// Like `start`, but records into an existing history that other workloads share.
    pub fn start_in(
        recorder: Arc<Recorder>,
        clients: &[Client],
        processes: Range<u32>,
        timeout: Duration,
        habits: Habits,
        seed: u64,
    ) -> Self {
        let (tally, stop) = (Arc::<Tally>::default(), Arc::<AtomicBool>::default());
        // A small run also has a light load: it shares the CPU with other tests.
        let pause = habits.pause.div_f64(quorate_tests::times().min(1.0));
        let mut handles = Vec::new();
        for number in processes {
            let client = &clients[number as usize % clients.len()];
            let mut process = Process {
                number,
                bucket: client.bucket(BUCKET).level(habits.level).timeout(timeout),
                timeout,
                habits,
                recorder: Arc::clone(&recorder),
                tally: Arc::clone(&tally),
                random: Random::new(seed ^ u64::from(number) << 32),
                seen: BTreeMap::new(),
            };
            let stop = Arc::clone(&stop);
            handles.push(tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    process.step().await;
                    sleep(pause).await;
                }
            }));
        }
        Self { recorder, tally, stop, processes: handles }
    }

    /// Lets the processes work for at least `least`, and until `writes` more writes are acknowledged, so that the next
    /// fault happens under load even on a busy machine.
    pub async fn work(&self, least: Duration, writes: u64) {
        let acknowledged = || self.tally.acknowledged.load(Ordering::Relaxed);
        let (started, before) = (Instant::now(), acknowledged());
        sleep(least).await;
        while acknowledged() < before + writes {
            let failures = self.tally.failures();
            assert!(
                started.elapsed() < TEST_TIMEOUT,
                "no more than {} of {writes} writes: {failures}",
                acknowledged() - before
            );
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Lets every process finish its operation.
    pub async fn finish(self) -> (Arc<Recorder>, Arc<Tally>) {
        self.stop.store(true, Ordering::Relaxed);
        for process in self.processes {
            process.await.expect("a process of the workload does not panic");
        }
        (self.recorder, self.tally)
    }
}

impl Tally {
    pub fn failures(&self) -> String {
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        failed.iter().map(|(code, count)| format!("{count} {code}")).collect::<Vec<_>>().join(", ")
    }

    pub fn first_failures(&self) -> String {
        self.told.lock().unwrap_or_else(PoisonError::into_inner).join("; ")
    }

    /// Marks the beginning or the end of a time in which no node can serve, so that operations may fail.
    pub fn note_outage(&self, is_out: bool) {
        let mut outages = self.outages.lock().unwrap_or_else(PoisonError::into_inner);
        match outages.last_mut().filter(|(_, ended)| ended.is_none()) {
            Some((_, ended)) if !is_out => *ended = Some(Instant::now()),
            None if is_out => outages.push((Instant::now(), None)),
            Some(_) | None => {}
        }
    }

    /// Whether no node could serve at some moment since then.
    fn is_excused(&self, since: Instant) -> bool {
        let outages = self.outages.lock().unwrap_or_else(PoisonError::into_inner);
        outages.iter().any(|(_, ended)| ended.is_none_or(|ended| ended >= since))
    }

    pub fn failed_count(&self) -> u64 {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).values().sum()
    }
}

impl Process {
    async fn step(&mut self) {
        let key = format!("k{}", self.random.below(self.habits.keys));
        if self.random.below(100) < self.habits.reads_percent {
            return self.read(&key).await;
        }
        match (self.random.below(20), self.seen.remove(&key)) {
            (0, Some(context)) if !context.is_empty() => self.delete(&key, context).await,
            (0..=15, Some(context)) => self.put(&key, context).await,
            // Only a version that was read can be replaced; without a read, siblings would only accumulate.
            (0..=15, None) => self.read(&key).await,
            (_, _) => self.put(&key, Context::EMPTY).await,
        }
    }

    async fn read(&mut self, key: &str) {
        let begun = self.recorder.read(self.number, key, is_strict(self.habits.level));
        let started = Instant::now();
        let answer = self.bucket.get(key).lookup().await;
        self.count(started, answer.as_ref().err());
        match answer {
            Ok(lookup) => {
                let ids = lookup.siblings().iter().map(|sibling| values::decode(&sibling.value)).collect();
                self.recorder.end(begun, Stage::Ok, ids, Some(name(lookup.context())));
                self.saw(key, lookup);
            }
            Err(_) => self.recorder.end(begun, Stage::Fail, Vec::new(), None),
        }
    }

    async fn put(&mut self, key: &str, context: Context) {
        let id = self.recorder.id();
        let length = self.random.below(self.habits.value_bytes_max) as usize;
        let put = self.bucket.put(key, values::encode(id, length)).context(&context);
        let begun = self.recorder.write(self.number, Kind::Put, key, is_strict(self.habits.level), id, basis(&context));
        let started = Instant::now();
        let answer = put.await;
        self.count(started, answer.as_ref().err());
        self.wrote(key, begun, answer);
    }

    async fn delete(&mut self, key: &str, context: Context) {
        let id = self.recorder.id();
        let delete = self.bucket.delete(key).context(&context);
        let strict = is_strict(self.habits.level);
        let begun = self.recorder.write(self.number, Kind::Delete, key, strict, id, basis(&context));
        let started = Instant::now();
        let answer = delete.await;
        self.count(started, answer.as_ref().err());
        self.wrote(key, begun, answer);
    }

    fn wrote(&mut self, key: &str, begun: crate::recorder::Begun, answer: Result<Stored, Error>) {
        match answer {
            Ok(stored) => {
                self.tally.acknowledged.fetch_add(1, Ordering::Relaxed);
                let has_fallbacks = stored.receipt.stand_ins > 0;
                self.tally.with_fallbacks.fetch_add(u64::from(has_fallbacks), Ordering::Relaxed);
                let context = stored.context.filter(|context| !context.is_empty());
                self.recorder.end(begun, Stage::Ok, Vec::new(), context.as_ref().map(name));
                if let Some(context) = context {
                    self.seen.insert(key.to_owned(), context);
                }
            }
            Err(error) if error.maybe_applied() => self.recorder.end(begun, Stage::Unclear, Vec::new(), None),
            Err(_) => self.recorder.end(begun, Stage::Fail, Vec::new(), None),
        }
    }

    fn saw(&mut self, key: &str, lookup: Lookup) {
        self.seen.insert(key.to_owned(), lookup.context().clone());
    }

    fn count(&self, started: Instant, error: Option<&Error>) {
        let late = started.elapsed().saturating_sub(self.timeout);
        self.tally.late_us.fetch_max(u64::try_from(late.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        match error {
            None => drop(self.tally.succeeded.fetch_add(1, Ordering::Relaxed)),
            Some(_) if self.tally.is_excused(started) => {}
            Some(error) => {
                *self.tally.failed.lock().unwrap_or_else(PoisonError::into_inner).entry(error.code()).or_default() += 1;
                let mut told = self.tally.told.lock().unwrap_or_else(PoisonError::into_inner);
                if told.len() < ERROR_SAMPLES_MAX {
                    told.push(error.to_string());
                }
            }
        }
    }
}

/// Whether reads at this level return all writes that were acknowledged before.
pub fn is_strict(level: Level) -> bool {
    match level {
        Level::Quorum | Level::All => true,
        Level::One | Level::Available => false,
    }
}

fn basis(context: &Context) -> Basis {
    if context.is_empty() { Basis::Beside } else { Basis::Context(name(context)) }
}

fn name(context: &Context) -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(context.as_bytes()))
}
