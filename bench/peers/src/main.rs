//! One client under load, in a process of its own, for Quorate and other stores alike. It starts and compares nothing: that
//! is the room of `bench/peers/comparison`, which writes commands as lines of JSON and gets a line for each, as from the
//! workers in `bench/sdk/workers`.
//!
//! The load is that of `quorate bench` for every store: one thread with a fixed number of slots, each with one operation
//! in flight, and one more thread for the client's connections. So what differs between two stores is the store and its
//! client. The disk alone takes part, too, as the limit of what any of them could store.

mod cassandra;
mod cql;
mod disk;
mod etcd;
mod garage;
mod histogram;
mod redis;

use std::{
    error::Error,
    fmt::Display,
    io::{self, BufRead, Write},
    process::ExitCode,
    sync::Once,
    thread,
    time::Duration,
};

use quorate::Consistency;
use quorate_bench::{
    keys::{KEY_BYTES, Keys},
    load::{self, Target},
    measure::{Measured, OperationResult},
    target::{Access, ClusterTarget},
    workload::{Distribution, Workload},
};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::runtime::{self, Handle};

use crate::{cassandra::Cassandra, disk::Logs, etcd::Etcd, garage::Garage, histogram::Histogram, redis::Redis};

/// Loading keeps this many writes under way, like the workers for Python and Node.
const LOAD_IN_FLIGHT: usize = 64;

/// Longer than any stall of a disk that others use: an operation that fails ends the comparison.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The bucket in Quorate and in Garage.
const BUCKET: &str = "bench";

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The first line: which client, and the properties of the load.
#[derive(Debug, Deserialize)]
struct Opening {
    client: ClientKind,
    /// Addresses with commas between them; for Garage, behind `key:secret@`; for the disk, a folder.
    endpoint: String,
    /// Most operations in flight that a run will ask for.
    most: usize,
    keys: u64,
    value_bytes: usize,
    seed: u64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ClientKind {
    Quorate,
    /// One connection, on which commands follow one another without waiting for answers.
    Redis,
    /// A connection for each operation in flight.
    RedisUnpipelined,
    Etcd,
    Cassandra,
    Garage,
    /// One log, written and flushed for all operations in flight at once.
    Disk,
    /// Three logs at the same time, as three nodes on one machine have them.
    DiskThrice,
}

/// Every further line.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
enum Command {
    /// Write every key once.
    Load,
    /// Measure.
    Run(Run),
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct Run {
    operation: Operation,
    in_flight: usize,
    seconds: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    Get,
    Put,
}

/// The answer to a run.
#[derive(Debug, Serialize)]
struct Figures {
    operations: u64,
    elapsed_ns: u128,
    processor_ns: u128,
    buckets: Histogram,
}

/// What commands are carried out on.
trait Subject {
    fn load(&self) -> Outcome<()>;
    /// Measures, and returns how many operations took how long.
    fn run(&self, run: Run) -> Outcome<Histogram>;
}

fn main() -> ExitCode {
    match converse() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Answers commands until there are no more.
fn converse() -> Outcome<()> {
    let mut lines = io::stdin().lock().lines();
    let opening: Opening = serde_json::from_str(&lines.next().ok_or("no command arrived")??)?;
    let connections = start_connections()?;
    // Timers of the clients need the runtime, although their futures are polled on this thread.
    let _context = connections.enter();
    let subject = subject(opening, &connections)?;
    answer(&serde_json::json!({ "ready": true }))?;
    for line in lines {
        match serde_json::from_str(&line?)? {
            Command::Load => {
                subject.load()?;
                answer(&serde_json::json!({}))?;
            }
            Command::Run(run) => {
                let before = processor_time();
                let buckets = subject.run(run)?;
                let processor_ns = (processor_time() - before).as_nanos();
                let elapsed_ns = Duration::from_secs_f64(run.seconds).as_nanos();
                answer(&Figures { operations: buckets.count(), elapsed_ns, processor_ns, buckets })?;
            }
        }
    }
    Ok(())
}

fn answer(answer: &impl Serialize) -> Outcome<()> {
    let mut output = io::stdout().lock();
    serde_json::to_writer(&mut output, answer)?;
    output.write_all(b"\n")?;
    Ok(output.flush()?)
}

/// The thread on which the clients of other stores have their connections, as that of Quorate has one of its own. It
/// ends with the process.
fn start_connections() -> Outcome<Handle> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new()
        .name("connections".to_owned())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(handle)
}

fn subject(opening: Opening, connections: &Handle) -> Outcome<Box<dyn Subject>> {
    let most = opening.most.max(LOAD_IN_FLIGHT);
    let endpoint = opening.endpoint.clone();
    Ok(match opening.client {
        ClientKind::Quorate => {
            let access = Access {
                builder: quorate::Client::builder(),
                endpoints: vec![endpoint],
                bucket: BUCKET.to_owned(),
                consistency: Consistency::default(),
                timeout: TIMEOUT,
                in_flight: most,
                io_threads: 1,
                random_node: false,
                increments: false,
            };
            Box::new(Store::new(connections.block_on(ClusterTarget::connect(&access))?, opening))
        }
        ClientKind::Redis => Box::new(Store::new(connections.block_on(Redis::connect(&endpoint, 1, most))?, opening)),
        ClientKind::RedisUnpipelined => {
            Box::new(Store::new(connections.block_on(Redis::connect(&endpoint, most, 1))?, opening))
        }
        ClientKind::Etcd => Box::new(Store::new(connections.block_on(Etcd::connect(&endpoint, most))?, opening)),
        ClientKind::Cassandra => {
            Box::new(Store::new(connections.block_on(Cassandra::connect(&endpoint, most))?, opening))
        }
        ClientKind::Garage => Box::new(Store::new(connections.block_on(Garage::connect(&endpoint, most))?, opening)),
        ClientKind::Disk => Box::new(Logs::create(endpoint.as_ref(), 1, KEY_BYTES + opening.value_bytes)?),
        ClientKind::DiskThrice => Box::new(Logs::create(endpoint.as_ref(), 3, KEY_BYTES + opening.value_bytes)?),
    })
}

/// A store behind its client.
struct Store<T> {
    target: T,
    keys: Keys,
    opening: Opening,
}

impl<T: Target> Store<T> {
    fn new(target: T, opening: Opening) -> Self {
        Self { target, keys: Keys::new(opening.keys), opening }
    }

    fn workload(&self, run: Run) -> Workload {
        Workload {
            keys: self.opening.keys,
            distribution: Distribution::Uniform,
            value_bytes: self.opening.value_bytes,
            reads_percent: if run.operation == Operation::Get { 100 } else { 0 },
            in_flight: run.in_flight,
            rate: None,
            duration: Duration::from_secs_f64(run.seconds),
            warm_up: Duration::ZERO,
            seed: self.opening.seed,
        }
    }
}

impl<T: Target> Subject for Store<T> {
    fn load(&self) -> Outcome<()> {
        let workload = self.workload(Run { operation: Operation::Put, in_flight: LOAD_IN_FLIGHT, seconds: 0.0 });
        load::preload(&self.target, &workload, &self.keys)
            .map_err(|result| format!("writing the keys failed: {result}").into())
    }

    fn run(&self, run: Run) -> Outcome<Histogram> {
        let measured = load::run(&self.target, &self.workload(run), &self.keys);
        let Measured { reads, writes, wrong, errors, .. } = measured;
        if !wrong.is_empty() || !errors.is_empty() {
            return Err(format!("not every operation succeeded; errors: {errors:?}, wrong answers: {wrong:?}").into());
        }
        let latencies = reads.or(writes).ok_or("no operation ended within the measured time")?;
        Ok(latencies.counts.into_iter().collect())
    }
}

/// The result of an operation that a client reports as failed. The first error is printed: thousands may follow within a
/// moment.
fn failed(error: &dyn Display) -> OperationResult {
    static FIRST: Once = Once::new();
    FIRST.call_once(|| eprintln!("{error}"));
    OperationResult::Failed("see above")
}

/// The processor time of all threads of this process.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
