//! The fault injection scenarios, one for each row of the results table, and their shared helpers: scaling a run,
//! waiting for the cluster to converge, and checking the history.

mod availability;
mod clients;
mod corruptions;
mod debian;
mod harms;
mod hostile;
mod hot_keys;
mod kills;
mod month;
mod power;
mod reap;
mod reconfigure;
mod reconfigure_kills;
mod reshape;
mod rolling;

mod stability;
mod storm;

use std::{fs, future::Future, path::PathBuf, sync::Arc, time::Duration};

use quorate::{Client, Layout, Level};
use quorate_history::{Event, Report, Rules, check, print};
use quorate_tests::TEST_TIMEOUT;

use crate::{
    proxied::Proxied,
    recorder::Recorder,
    replicas,
    workload::{BUCKET, Tally, Workload},
};

pub use self::{
    availability::{availability, fallbacks},
    clients::{forwards, memory, one_retry},
    corruptions::corruptions,
    debian::debian,
    harms::harms,
    hostile::{hostile, malformed},
    hot_keys::hot_keys,
    kills::kills,
    month::month,
    power::power,
    reap::reap,
    reconfigure::reconfigure,
    reconfigure_kills::reconfigure_kills,
    reshape::reshape,
    rolling::rolling_restart,
    stability::{Stability, wait_until_stable},
    storm::refresh_storm,
};

/// The size of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Multiplies every count.
    pub times: f64,
    pub seconds: u64,
    pub seed: u64,
    /// The folder for the histories and logs of failed runs.
    pub keep: PathBuf,
}

impl Settings {
    /// A count at this scale, at least 1.
    pub fn scaled(&self, count: u64) -> u64 {
        ((count as f64 * self.times).round() as u64).max(1)
    }

    /// Runs a scenario to its end; one that takes longer than several of its own waits together has hung and panics.
    pub fn run<T>(&self, scenario: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let limit = TEST_TIMEOUT.mul_f64(20.0 * self.times.max(1.0)) + Duration::from_secs(self.seconds);
            tokio::time::timeout(limit, scenario).await.expect("the scenario hangs")
        })
    }
}

/// Prints the progress of a row on standard error: the table goes to standard output.
pub fn progress(name: &str, what: &str) {
    eprintln!("  {name}: {what}");
}

/// Level `available`, or `quorum` as long as nodes don't offer it.
pub async fn sloppiest_level(client: &Client) -> Level {
    match client.put("which level", "?").level(Level::Available).await {
        Err(error) if error.code() == "unsupported" => Level::Quorum,
        Ok(_) | Err(_) => Level::Available,
    }
}

/// Ends a load: waits until the cluster is stable, closes the clients, and checks the history.
pub async fn finish(
    name: &str,
    settings: &Settings,
    cluster: &mut Proxied,
    clients: &[Client],
    workload: Workload,
    keys: u64,
) -> (Report, Arc<Tally>, Stability) {
    let (recorder, tally) = workload.finish().await;
    let rest = wait_until_stable(&clients[0], keys).await;
    let layout = clients[0].ring();
    for client in clients {
        client.close().await;
    }
    (conclude(name, settings, cluster, &layout, &recorder, keys), tally, rest)
}

/// Stops a stable cluster, reads every replica's disk, and checks the history. The files of a failed check are kept.
pub fn conclude(
    name: &str,
    settings: &Settings,
    cluster: &mut Proxied,
    layout: &Layout,
    recorder: &Recorder,
    keys: u64,
) -> Report {
    cluster.stop_all();
    let replicas: Vec<_> = (0..cluster.nodes())
        .map(|node| replicas::read(cluster.data(node), node).expect("a stopped node's directory can be read"))
        .collect();
    let names: Vec<String> = (0..keys).map(|key| format!("k{key}")).collect();
    recorder.add(replicas::finals(&replicas, layout, names.iter().map(String::as_str), BUCKET, recorder.now()));
    let history = recorder.history();
    let rules = Rules { replicas: cluster.nodes().min(usize::from(layout.replicas)), bytes_equal: true };
    let report = check(&history, &rules);
    if !report.is_clean() {
        keep(name, settings, (0..cluster.nodes()).map(|node| cluster.log(node)), &history);
    }
    report
}

/// Keeps what is needed to find the cause of a failure: the history, and the nodes' logs.
fn keep(name: &str, settings: &Settings, logs: impl IntoIterator<Item = String>, history: &[Event]) {
    let folder = settings.keep.join(format!("{name}-{}", settings.seed));
    let mut kept = fs::create_dir_all(&folder).and_then(|()| fs::write(folder.join("history.jsonl"), print(history)));
    for (node, log) in (1..).zip(logs) {
        kept = kept.and_then(|()| fs::write(folder.join(format!("n{node}.log")), log));
    }
    match kept {
        Ok(()) => progress(name, &format!("the history and the logs are in {}", folder.display())),
        Err(error) => progress(name, &format!("the history could not be kept: {error}")),
    }
}
