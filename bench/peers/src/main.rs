//! The load generator for Quorate and the stores it is compared with. It reads commands as JSON lines and answers each
//! with a line. Starting the stores and comparing them is left to `bench/peers/comparison`. As an argument, it takes one
//! [turn](transactions::Turn) of the transaction benchmark instead.
//!
//! One thread issues the operations and runs the other stores' connections, so they pay for no handoff between threads.

mod cassandra;
mod cql;
mod driver;
mod etcd;
mod failover;
mod histogram;
mod quorate_client;
mod store;
mod transactions;
mod valkey;
mod workload;

use std::{
    error::Error,
    io::{self, Write},
    process::ExitCode,
    rc::Rc,
    time::Duration,
};

use quorate::Level;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;
use tokio::task::{JoinSet, LocalSet, spawn_blocking};

use crate::{
    cassandra::Cassandra,
    driver::{Run, Tally},
    etcd::Etcd,
    failover::Failover,
    store::Store,
    valkey::Valkey,
    workload::Workload,
};

/// Number of writes in flight while the data is loaded, as in the Python and Node.js workers.
const LOAD_IN_FLIGHT: usize = 64;

/// The operation timeout, after which an operation counts as an error. It exceeds any stall of a shared disk.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The bucket in Quorate.
const BUCKET: &str = "bench";

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The first input line, which selects the client and gives the parameters of the load.
#[derive(Debug, Deserialize)]
struct LoadSpec {
    client: ClientKind,
    /// Comma-separated addresses.
    endpoint: String,
    /// Maximum number of operations in flight in any run.
    most: usize,
    keys: u64,
    value_bytes: usize,
    seed: u64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ClientKind {
    Quorate,
    /// Reads at level `one`.
    QuorateOne,
    /// One client for reads and one for writes.
    QuorateSplit,
    /// One pipelined connection for reads and one for writes.
    Valkey,
    /// Four of each, so that batches overlap.
    ValkeyPool,
    ValkeyFailover,
    Etcd,
    EtcdFailover,
    Cassandra,
}

/// Every further line.
#[derive(Debug, Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
enum Command {
    /// Write every record once.
    Load {
        #[serde(default)]
        grouped: bool,
    },
    /// Measure, and fail unless every operation succeeds.
    Run(Run),
    /// Measure, and count the operations that fail.
    Tally(Run),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match LocalSet::new().run_until(connect_and_serve()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn connect_and_serve() -> Outcome<()> {
    if let Some(turn) = std::env::args().nth(1) {
        return answer(&serde_json::from_str::<transactions::Turn>(&turn)?.measure().await?);
    }
    let opening: LoadSpec = read_line().await?.ok_or("no command arrived")?;
    let (endpoint, most) = (&opening.endpoint, opening.most.max(LOAD_IN_FLIGHT));
    match opening.client {
        ClientKind::Quorate => serve_store(quorate_client::connect(endpoint, Level::Available).await?, &opening).await,
        ClientKind::QuorateOne => serve_store(quorate_client::connect(endpoint, Level::One).await?, &opening).await,
        ClientKind::QuorateSplit => serve_store(quorate_client::connect_split(endpoint).await?, &opening).await,
        ClientKind::Valkey => serve_store(Valkey::connect(endpoint, 1, most).await?, &opening).await,
        ClientKind::ValkeyPool => {
            serve_store(Valkey::connect(endpoint, valkey::POOL_SIZE, most).await?, &opening).await
        }
        ClientKind::ValkeyFailover => serve_store(Failover::<Valkey>::connect(endpoint, most).await?, &opening).await,
        ClientKind::EtcdFailover => serve_store(Failover::<Etcd>::connect(endpoint, most).await?, &opening).await,
        ClientKind::Etcd => serve_store(Etcd::connect(endpoint, most).await?, &opening).await,
        ClientKind::Cassandra => serve_store(Cassandra::connect(endpoint, most).await?, &opening).await,
    }
}

/// Answers commands until there are no more.
async fn serve_store(store: impl Store, opening: &LoadSpec) -> Outcome<()> {
    let workload = Rc::new(Workload::new(store, opening.keys, opening.value_bytes, opening.seed)?);
    answer(&json!({ "ready": true }))?;
    while let Some(command) = read_line().await? {
        match command {
            Command::Load { grouped } => {
                load(&workload, grouped).await?;
                answer(&json!({}))?;
            }
            Command::Run(run) => {
                let before = cpu_time();
                let Tally { operations, elapsed_ns, buckets, errors, first_error, invalid, .. } =
                    measure(&workload, &run).await?;
                let cpu_ns = (cpu_time() - before).as_nanos();
                if errors + invalid > 0 {
                    let first = first_error.unwrap_or_default();
                    return Err(format!("{invalid} reads were invalid and {errors} operations failed. {first}").into());
                }
                answer(&json!({
                    "operations": operations, "elapsed_ns": elapsed_ns, "processor_ns": cpu_ns, "buckets": buckets
                }))?;
            }
            Command::Tally(run) => answer(&measure(&workload, &run).await?)?,
        }
    }
    Ok(())
}

/// Waits on another thread, so that the connections stay alive between commands.
async fn read_line<T: DeserializeOwned>() -> Outcome<Option<T>> {
    let line = spawn_blocking(|| io::stdin().lines().next().transpose()).await??;
    Ok(line.map(|line| serde_json::from_str(&line)).transpose()?)
}

fn answer(answer: &impl Serialize) -> Outcome<()> {
    let mut output = io::stdout().lock();
    serde_json::to_writer(&mut output, answer)?;
    output.write_all(b"\n")?;
    Ok(output.flush()?)
}

async fn load<S: Store>(workload: &Rc<Workload<S>>, grouped: bool) -> Outcome<()> {
    let mut slots = JoinSet::new();
    for slot in 0..LOAD_IN_FLIGHT {
        let workload = workload.clone();
        slots.spawn_local(async move {
            for record in (slot as u64..workload.records()).step_by(LOAD_IN_FLIGHT) {
                workload.load(slot, record, grouped).await?;
            }
            Ok(())
        });
    }
    slots.join_all().await.into_iter().collect()
}

async fn measure<S: Store>(workload: &Rc<Workload<S>>, run: &Run) -> Outcome<Tally> {
    let (workload, operation) = (workload.clone(), run.operation);
    driver::run(run, async move |slot, is_write| workload.step(slot, operation, is_write).await).await
}

/// The CPU time of all threads of this process.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
