//! `quorate bench`: benchmarks a cluster, optionally a local one that it starts itself, and measures the machine's
//! network and disk limits for comparison.

mod print;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use clap::Args;
use daemon::signals::TerminationSignals;
use quorate_bench::{
    cpu,
    keys::Keys,
    load,
    report::{Batches, Cost, Limits, Report, Stores},
    target::{Access, ClusterTarget},
    workload::{Distribution, Workload},
};
use tokio::{select, task::spawn_blocking};

use super::{
    arguments::{self, Cluster, Replicas},
    client,
    exit::{CommandError, Exit},
    local::{LocalCluster, NODES_MAX, Setup},
    output,
};

/// The default bucket for benchmark data, so that no other bucket is touched.
const BUCKET: &str = "bench";

/// The default Zipf exponent, as is usual in storage benchmarks.
const ZIPF_EXPONENT: f64 = 0.99;

/// Benchmark a cluster, and measure this machine's limits for comparison.
#[derive(Debug, Args)]
#[command(after_help = "By default the load is a closed loop: --in-flight operations run concurrently, and a new one \
        starts when one finishes. With --rate it is an open loop: operations start at a fixed rate, and latency is \
        measured from each operation's scheduled start, which avoids coordinated omission.

The machine's limits are measured with the same batch sizes: RPC without a store, and LMDB without RPC.

Examples:
  quorate bench --start 1 --reads 100 --in-flight 1024
  quorate bench --start 3 --reads 0 --in-flight 1024 --value-bytes 100
  quorate bench --endpoints 10.0.0.1:7601 --reads 90 --distribution zipf --rate 20000 --output json")]
pub struct Bench {
    /// Start a local cluster of COUNT nodes for the run, and remove it afterward.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    start: Option<u16>,

    /// Directory for the local cluster, on the disk to measure; kept after the run. Default: a temporary directory.
    #[arg(long, value_name = "DIRECTORY", requires = "start")]
    dir: Option<PathBuf>,

    /// Setting for the local nodes, in configuration file syntax, such as shards=1.
    #[arg(long = "set", value_name = "KEY=VALUE", requires = "start")]
    settings: Vec<String>,

    /// Bucket to use.
    #[arg(long, short, value_name = "NAME", default_value = BUCKET, value_parser = arguments::bucket)]
    bucket: String,

    /// Number of distinct keys.
    #[arg(long, value_name = "COUNT", default_value = "100000", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,

    /// Key distribution: uniform, zipf, or zipf:EXPONENT.
    #[arg(long, value_name = "NAME", default_value = "uniform", value_parser = distribution)]
    distribution: Distribution,

    /// Value size in bytes.
    #[arg(long, value_name = "COUNT", default_value = "100", value_parser = clap::value_parser!(u32).range(0..=16_777_216))]
    value_bytes: u32,

    /// Percentage of operations that are reads; the rest are writes.
    #[arg(long, value_name = "PERCENT", default_value = "90", value_parser = clap::value_parser!(u8).range(0..=100))]
    reads: u8,

    /// Increment counters instead of putting values. Needs --reads 0, and a bucket without plain values.
    #[arg(long)]
    increments: bool,

    /// Maximum number of operations in flight.
    #[arg(long, value_name = "COUNT", default_value = "1024", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    in_flight: u32,

    /// Operations to start per second (open loop).
    #[arg(long, value_name = "PER SECOND", value_parser = rate)]
    rate: Option<f64>,

    /// Duration of the measurement.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = arguments::duration)]
    seconds: Duration,

    /// Duration of the warm-up before the measurement.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = arguments::duration)]
    warm_up: Duration,

    /// Skip writing every key once before the run.
    #[arg(long)]
    no_preload: bool,

    /// Number of client I/O threads.
    #[arg(long, value_name = "COUNT", default_value = "1", value_parser = clap::value_parser!(u8).range(1..=64))]
    io_threads: u8,

    /// Send each operation to a random node, as a load balancer would, instead of to an owner of its key.
    #[arg(long)]
    random_node: bool,

    /// Let nodes delay the writes while they serve other clients, as `kv load` does.
    #[arg(long)]
    background: bool,

    /// Random seed.
    #[arg(long, value_name = "NUMBER", default_value = "1")]
    seed: u64,

    /// Measure this machine's limits even without --start.
    #[arg(long, conflicts_with = "no_limits")]
    limits: bool,

    /// Do not measure this machine's limits.
    #[arg(long)]
    no_limits: bool,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    cluster: Cluster,
}

fn distribution(text: &str) -> Result<Distribution, String> {
    let exponent = match text.split_once(':') {
        None if text == "uniform" => return Ok(Distribution::Uniform),
        None if text == "zipf" => ZIPF_EXPONENT,
        Some(("zipf", exponent)) => exponent.parse().map_err(|_| format!("{exponent} is not a number"))?,
        None | Some(_) => return Err("expected uniform, zipf, or zipf:EXPONENT".to_owned()),
    };
    if !(0.0..1.0).contains(&exponent) {
        return Err("the exponent must be at least 0 and less than 1".to_owned());
    }
    Ok(Distribution::Zipf { exponent })
}

fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if (0.001..=1e8).contains(&rate) => Ok(rate),
        Ok(_) | Err(_) => Err("expected a number of operations per second".to_owned()),
    }
}

impl Bench {
    pub fn run(self) -> Result<Exit, CommandError> {
        client::block_on(self.bench())
    }

    async fn bench(self) -> Result<Exit, CommandError> {
        if self.increments && self.reads > 0 {
            return Err(CommandError::new(Exit::Usage, "--increments needs --reads 0"));
        }
        if let Some(warning) = crate::unoptimized_warning() {
            eprintln!("quorate: warning: {warning}");
        }
        let mut endings = TerminationSignals::listen()?;
        // Dropping the work ends the nodes that it started and removes their temporary directory.
        select! {
            done = self.work() => done,
            _ = endings.next() => Err(CommandError::new(Exit::Interrupted, "interrupted; there is no result")),
        }
    }

    async fn work(&self) -> Result<Exit, CommandError> {
        let local = self.start_nodes().await?;
        let url = local.as_ref().map_or_else(|| self.cluster.url(), LocalCluster::url);
        let target = Arc::new(ClusterTarget::connect(&self.access(url)).await?);
        let nodes = local.as_ref().map_or_else(Vec::new, LocalCluster::processes);
        let report = self.measure(&target, &nodes).await?;
        let stores = target.stores();
        target.close().await;
        let directory = local.as_ref().map_or_else(std::env::temp_dir, |cluster| cluster.directory().to_owned());
        // The nodes end first, so that the limits are measured without them.
        let kept = match local {
            Some(cluster) => Some(cluster.stop().await?),
            None => None,
        };
        let has_limits = self.limits || (self.start.is_some() && !self.no_limits);
        let report = if has_limits { self.with_limits(report, stores, &directory).await? } else { report };
        // With it goes a temporary directory, in which the limits were measured.
        drop(kept);
        self.cluster.output.show(&report, || print::print(&report, &self.replicas, self.random_node))?;
        let measured = &report.measured;
        let bad = !measured.wrong.is_empty() || !measured.errors.is_empty() || measured.unfinished > 0;
        Ok(if bad { Exit::Different } else { Exit::Done })
    }

    async fn start_nodes(&self) -> Result<Option<LocalCluster>, CommandError> {
        let Some(nodes) = self.start else { return Ok(None) };
        let setup = Setup {
            nodes: Some(nodes),
            directory: self.dir.clone(),
            serve_arguments: self.settings.iter().flat_map(|setting| ["--set".to_owned(), setting.clone()]).collect(),
            ..Setup::default()
        };
        let cluster = LocalCluster::start(&setup, |_, _, _| {}).await?;
        eprintln!("started {nodes} nodes in {}", cluster.directory().display());
        Ok(Some(cluster))
    }

    fn access(&self, url: client::Url) -> Access {
        Access {
            endpoints: url.endpoints.clone(),
            builder: client::builder(url, &self.cluster.identity),
            bucket: self.bucket.clone(),
            consistency: self.replicas.consistency(),
            timeout: self.cluster.timeout,
            in_flight: self.in_flight as usize,
            io_threads: usize::from(self.io_threads),
            random_node: self.random_node,
            is_background: self.background,
            increments: self.increments,
        }
    }

    fn workload(&self) -> Workload {
        Workload {
            keys: self.keys,
            distribution: self.distribution,
            value_bytes: self.value_bytes as usize,
            reads_percent: self.reads,
            in_flight: self.in_flight as usize,
            rate: self.rate,
            duration: self.seconds,
            warm_up: self.warm_up,
            seed: self.seed,
        }
    }

    /// Runs the load on a thread of its own, because it polls without pause.
    async fn measure(&self, target: &Arc<ClusterTarget>, nodes: &[u32]) -> Result<Report, CommandError> {
        let (workload, keys) = (self.workload(), Keys::new(self.keys));
        if !self.no_preload {
            eprintln!("writing {} keys", output::grouped(self.keys));
            let (target, workload, keys) = (Arc::clone(target), workload.clone(), keys.clone());
            let written = on_thread(move || load::preload(&*target, &workload, &keys)).await?;
            written.map_err(|ended| {
                CommandError::new(Exit::Unavailable, format!("writing the keys failed: {ended}")).next("quorate status")
            })?;
        }
        let seconds = (self.warm_up + self.seconds).as_secs_f64();
        eprintln!("running for {seconds} s, including {} s of warm-up", self.warm_up.as_secs_f64());
        let (client, nodes_before) = (processor_time(&[std::process::id()]), processor_time(nodes));
        let commits = target.commits().await;
        let calls = target.calls().await?;
        let (loaded, running) = (Arc::clone(target), workload.clone());
        let measured = on_thread(move || load::run(&*loaded, &running, &keys)).await?;
        let calls_after = target.calls().await?;
        let batches = Batches {
            operations_per_call: calls_after.batch_since(&calls),
            writes_per_commit: target.commits().await.group_since(&commits),
            retries: calls_after.retries - calls.retries,
        };
        let operations = calls_after.operations_since(&calls).max(1) as f64;
        let each = |before: Option<Duration>, processes: &[u32]| {
            let taken = processor_time(processes)?.checked_sub(before?)?;
            Some(taken.as_secs_f64() * 1e6 / operations)
        };
        let cost = Cost { client_us: each(client, &[std::process::id()]), nodes_us: each(nodes_before, nodes) };
        Ok(Report { workload, measured, batches, cost, limits: None })
    }

    async fn with_limits(&self, report: Report, stores: Stores, directory: &Path) -> Result<Report, CommandError> {
        eprintln!("measuring this machine's limits");
        let directory = directory.to_owned();
        on_thread(move || {
            let limits = Limits::measure(&report.workload, &report.measured, &report.batches, stores, &directory)?;
            Ok(Report { limits: Some(limits), ..report })
        })
        .await?
    }
}

async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, CommandError> {
    spawn_blocking(work).await.map_err(|error| CommandError::failed(format!("the load failed: {error}")))
}

/// The total CPU time of these processes; `None` if there are none, or one can't be read.
fn processor_time(processes: &[u32]) -> Option<Duration> {
    processes.iter().map(|process| cpu::time_of(*process)).sum::<Option<Duration>>().filter(|_| !processes.is_empty())
}

/// "3 timeout, 1 unavailable".
fn counts(counts: &BTreeMap<&'static str, u64>) -> String {
    counts.iter().map(|(kind, count)| format!("{} {kind}", output::grouped(*count))).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use quorate_bench::workload::Distribution;

    use super::{distribution, rate};

    #[test]
    fn distributions_have_names_and_an_exponent() {
        assert_eq!(distribution("uniform"), Ok(Distribution::Uniform));
        assert_eq!(distribution("zipf"), Ok(Distribution::Zipf { exponent: 0.99 }));
        assert_eq!(distribution("zipf:0.5"), Ok(Distribution::Zipf { exponent: 0.5 }));
        for wrong in ["", "zipf:1", "zipf:x", "normal", "uniform:1", "zipf:NaN"] {
            assert!(distribution(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_rate_is_positive_and_finite() {
        assert_eq!(rate("2000"), Ok(2_000.0));
        for wrong in ["0", "-1", "inf", "NaN", "x"] {
            assert!(rate(wrong).is_err(), "{wrong}");
        }
    }
}
