//! The "hot-keys" scenario: independent clients put and delete a few keys at `quorum`, with and without contexts, while
//! one node at a time is frozen, killed or cut off. A write's first attempt can be stuck at that node while its retry
//! succeeds elsewhere and is overwritten many times.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use dynamo::random::Random;
use quorate::{Bucket, Client, Context, Delete, Level, NodeIndex, Put};
use quorate_history::{Basis, Kind, Report, Resolution, Stage, check_hot_keys};
use quorate_tests::{TEST_TIMEOUT, cluster::Options};
use tokio::{task::JoinSet, time::sleep};

use super::{Settings, keep, progress};
use crate::{
    figures::Finding,
    load::{connect, unhurried},
    nemesis::Fault,
    proxied::Proxied,
    recorder::Recorder,
    values,
};

const BUCKETS: [&str; 2] = ["siblings", "lww"];
const KEYS_PER_BUCKET: u64 = 3;
const FAULTS: [Fault; 5] = [Fault::Pause, Fault::Kill, Fault::CutOff, Fault::Pause, Fault::Split];

/// The operation timeout. It exceeds any fault's duration, so that few writes have an unknown outcome.
const TIMEOUT: Duration = Duration::from_secs(10);
const ATTEMPTS: u32 = 100;

/// The longest pause between a client's steps. 200 clients make about 1,000 calls a second, or a quarter of that in an
/// unoptimized build, whose proxies would otherwise delay every message by seconds.
const THINK_MS_MAX: u64 = if cfg!(debug_assertions) { 2_000 } else { 500 };

/// Number of clients (one per key) that write almost without pause during a fault. This pushes the delayed writes out
/// of the key's bounded deduplication history.
const EAGER_CLIENTS: u32 = 6;
const EAGER_THINK_MS: u64 = 10;

/// State shared by all clients.
#[derive(Default)]
struct Run {
    /// One history for each bucket.
    recorders: [Recorder; 2],
    has_fault: AtomicBool,
    is_read_only: AtomicBool,
    is_over: AtomicBool,
}

pub fn hot_keys(settings: &Settings, clients: u64) -> Finding {
    settings.run(async {
        let mut cluster = Proxied::start(Options::default().set(&[r#"buckets={lww={conflict_rule="lww"}}"#]));
        let mut connected = Vec::new();
        for _ in 0..clients {
            connected.push(cluster.client(TIMEOUT, ATTEMPTS).await);
        }
        let (run, mut random, mut tasks) = (Arc::<Run>::default(), Random::new(settings.seed), JoinSet::new());
        for (process, client) in (0..).zip(connected) {
            tasks.spawn(work(client, process, Random::new(random.next_u64()), Arc::clone(&run)));
        }
        let (began, mut faults, mut overflow_us, mut checked_us) = (Instant::now(), 0, None, 0);
        while began.elapsed().as_secs() < settings.seconds {
            let (fault, node) = (FAULTS[faults % FAULTS.len()], random.index(cluster.nodes()));
            progress("hot-keys", &format!("{fault:?} of n{} at {} µs", node + 1, run.recorders[0].now()));
            fault.begin(&mut cluster, node);
            run.has_fault.store(true, Ordering::Relaxed);
            sleep(Duration::from_millis(1_200 + random.below(5_000))).await;
            run.has_fault.store(false, Ordering::Relaxed);
            // Further writes would soon hide what a late attempt does, so every other recovery has only reads.
            run.is_read_only.store(faults % 2 == 0, Ordering::Relaxed);
            sleep(Duration::from_millis(300)).await;
            fault.end(&mut cluster, node);
            sleep(Duration::from_secs(1)).await;
            run.is_read_only.store(false, Ordering::Relaxed);
            sleep(Duration::from_secs(1)).await;
            // Before the next fault, because a kill resets the node's counters.
            let now_us = run.recorders[0].now();
            if overflow_us.is_none() && has_overflowed(&cluster).await {
                overflow_us = Some(checked_us);
            }
            (faults, checked_us) = (faults + 1, now_us);
        }
        run.is_over.store(true, Ordering::Relaxed);
        tasks.join_all().await;
        let check = |bucket: usize, resolution| {
            let history = run.recorders[bucket].history();
            let report = check_hot_keys(&history, resolution);
            if !report.is_clean() {
                let logs = (0..cluster.nodes()).map(|node| cluster.log(node));
                keep(&format!("hot-keys-{}", BUCKETS[bucket]), settings, logs, &history);
            }
            report
        };
        let (siblings, lww) = (check(0, Resolution::Siblings { overflow_us }), check(1, Resolution::LastWriterWins));
        // A history in which most calls fail proves nothing.
        let passes = |report: &Report| {
            report.is_clean() && report.acknowledged.min(report.reads) > report.failed + report.unclear
        };
        let pins =
            overflow_us.map_or("never overflowed".to_owned(), |at| format!("overflowed after {} s", at / 1_000_000));
        Finding::new(
            passes(&siblings) && passes(&lww),
            format!("{faults} faults, pins {pins}; siblings: {siblings}; lww: {lww}"),
        )
    })
}

async fn has_overflowed(cluster: &Proxied) -> bool {
    let builder = unhurried(Client::builder()).connect_timeout(TEST_TIMEOUT).endpoints(&cluster.endpoints());
    let (client, mut counters) = (connect(builder).await, Vec::new());
    for node in 0..cluster.nodes() as u16 {
        counters.extend(client.status(NodeIndex(node)).await.expect("every node is up between faults").counters);
    }
    client.close().await;
    counters.iter().any(|counter| counter.name == "pin_overflows" && counter.value > 0)
}

/// A third of the steps are reads, a third blind writes, and a third reads followed by a write with their context.
async fn work(client: Client, process: u32, mut random: Random, run: Arc<Run>) {
    while !run.is_over.load(Ordering::Relaxed) {
        let is_eager = process < EAGER_CLIENTS && run.has_fault.load(Ordering::Relaxed);
        let place = if is_eager { process.into() } else { random.next_u64() };
        let (index, key) = (place as usize % BUCKETS.len(), format!("k{}", place % KEYS_PER_BUCKET));
        let bucket = client.bucket(BUCKETS[index]).level(Level::Quorum);
        let step = Step { process, bucket, key, recorder: &run.recorders[index] };
        let kind = if random.below(8) == 0 { Kind::Delete } else { Kind::Put };
        match (run.is_read_only.load(Ordering::Relaxed), if is_eager { 1 } else { random.below(3) }) {
            (true, _) | (false, 0) => drop(step.read().await),
            (false, 1) => step.write(kind, None).await,
            (false, _) => step.write(kind, step.read().await).await,
        }
        sleep(Duration::from_millis(random.below(if is_eager { EAGER_THINK_MS } else { THINK_MS_MAX }))).await;
    }
    client.close().await;
}

struct Step<'r> {
    process: u32,
    bucket: Bucket,
    key: String,
    recorder: &'r Recorder,
}

impl Step<'_> {
    /// The name of every context in the history: a write uses only that of its process's last read.
    const CONTEXT: &'static str = "last";

    async fn read(&self) -> Option<Context> {
        let begun = self.recorder.read(self.process, &self.key, true);
        let Ok(lookup) = self.bucket.get(&self.key).lookup().await else {
            self.recorder.end(begun, Stage::Fail, Vec::new(), None);
            return None;
        };
        let ids = lookup.siblings().iter().map(|sibling| values::decode(&sibling.value)).collect();
        self.recorder.end(begun, Stage::Ok, ids, Some(Self::CONTEXT.to_owned()));
        Some(lookup.context().clone())
    }

    async fn write(&self, kind: Kind, context: Option<Context>) {
        let basis = if context.is_some() { Basis::Context(Self::CONTEXT.to_owned()) } else { Basis::Local };
        let (id, context) = (self.recorder.id(), context.into_iter());
        let begun = self.recorder.write(self.process, kind, &self.key, true, id, basis);
        let result = if kind == Kind::Delete {
            context.fold(self.bucket.delete(&self.key), Delete::context).await
        } else {
            context.fold(self.bucket.put(&self.key, values::encode(id, 0)), Put::context).await
        };
        let stage = match result {
            Ok(_) => Stage::Ok,
            Err(error) if error.maybe_applied() => Stage::Unclear,
            Err(_) => Stage::Fail,
        };
        self.recorder.end(begun, stage, Vec::new(), None);
    }
}
