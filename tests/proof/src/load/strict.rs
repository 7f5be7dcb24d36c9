//! A workload that writes and reads at `quorum` while a scenario stops nodes. Clients may retry each operation once;
//! failed operations and wrong reads are counted.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures_util::future::{join_all, try_join_all};
use serde_json::json;
use tokio::task::JoinHandle;

use crate::programs::{Running, programs};

/// Number of keys per worker: enough for every node to coordinate some.
const KEYS: usize = 20;

/// Maximum attempts per operation: the first and one retry.
const ATTEMPTS: u32 = 2;

/// The running workload of all client languages. They run concurrently, so that they see the same failures.
pub struct Load {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Summary>>,
}

/// The results of one client.
#[derive(Default)]
pub struct Summary {
    name: &'static str,
    operations: u64,
    pub retries: u64,
    /// Failed operations and wrong reads, counted by message.
    errors: BTreeMap<String, u64>,
}

impl Load {
    pub fn start(endpoints: &str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = programs().into_iter().map(|program| program.start(endpoints, Some(ATTEMPTS)));
        let tasks = clients.map(|client| tokio::spawn(run(client, Arc::clone(&stop)))).collect();
        Self { stop, tasks }
    }

    pub async fn finish(self) -> Vec<Summary> {
        self.stop.store(true, Ordering::Relaxed);
        try_join_all(self.tasks).await.expect("every client runs to the end")
    }
}

impl Summary {
    pub fn is_clean(&self) -> bool {
        self.operations > 0 && self.errors.is_empty()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, operations, retries, errors } = self;
        write!(formatter, "{name}: {operations} operations, {retries} retried, ")?;
        if errors.is_empty() { write!(formatter, "no errors") } else { write!(formatter, "errors: {errors:?}") }
    }
}

async fn run(client: Running, stop: Arc<AtomicBool>) -> Summary {
    let mut summary = Summary { name: client.name, ..Summary::default() };
    for round in join_all((0..client.workers).map(|worker| work(&client, worker, &stop))).await.into_iter().flatten() {
        summary.operations += 2;
        if let Err(error) = round {
            *summary.errors.entry(error).or_default() += 1;
        }
    }
    summary.retries = client.call(json!(["stats", [], {}])).await["retries"].as_u64().expect("a count");
    client.finish().await;
    summary
}

/// Replaces each of its values in turn, with the context of its last read, and reads it back.
async fn work(client: &Running, worker: u64, stop: &AtomicBool) -> Vec<Result<(), String>> {
    let mut rounds = Vec::new();
    let mut contexts = vec![json!(""); KEYS];
    while !stop.load(Ordering::Relaxed) {
        let at = rounds.len() % KEYS;
        let key = format!("strict {} {worker} {at}", client.process_id());
        let value = format!("{worker}/{}", rounds.len());
        let round = async {
            client.try_call(json!(["put", [key, value], { "context": contexts[at], "level": "quorum" }])).await?;
            let found = client.try_call(json!(["get", [key], { "level": "quorum" }])).await?;
            if found["value"] != value || found["siblings"] != 1 {
                return Err("wrong read".to_owned());
            }
            contexts[at] = found["context"].clone();
            Ok(())
        };
        rounds.push(round.await);
    }
    rounds
}
