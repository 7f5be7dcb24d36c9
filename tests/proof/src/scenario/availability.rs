//! The "availability" scenario: clients write at consistency level `available` while nodes are killed, paused and cut
//! off in turn. Operations must keep succeeding, no acknowledged write may be lost, and in the end all replicas must be
//! equal with no repair pending. Missed deadlines are only reported, because a busy machine causes some, too.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use dynamo::random::Random;
use quorate_tests::cluster::Options;
use tokio::time::sleep;

use super::{Settings, finish, progress, sloppiest_level};
use crate::{
    figures::Finding,
    nemesis::Fault,
    proxied::Proxied,
    recorder::Recorder,
    workload::{Habits, Tally, Workload},
};

/// The number of keys: enough to produce many hints, few enough that each is written often.
const KEYS: u64 = 300;

/// The timeout of an operation: about as long as a person would wait.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum attempts per operation for two of the clients: the default of one try and two retries.
const ATTEMPTS: u32 = 3;

/// A third client sends an operation at most twice, and shows how many succeed within one retry.
const ATTEMPTS_OF_ONE_RETRY: u32 = 2;

const HARMS: [Fault; 3] = [Fault::Kill, Fault::Pause, Fault::CutOff];

/// Maximum percentage of failed operations. A ring that can't tolerate a down node fails over half of them. A correct
/// ring fails none, unless the machine is so busy that operations miss their deadlines.
const FAILED_PERCENT_MAX: u64 = 10;

/// Minimum number of acknowledged writes before each fault.
const WRITES: u64 = 20;

/// Maximum number of faults to inject while waiting for a fallback node to store a hinted write.
const TURNS_MAX: usize = 200;

/// Runs the scenario with three nodes.
pub fn availability(settings: &Settings) -> Finding {
    settings.run(run(settings, 3))
}

/// Runs the scenario with five nodes and three replicas per key. Two nodes fail at a time, and non-owners act as
/// fallbacks (sloppy quorum).
pub fn fallbacks(settings: &Settings) -> Finding {
    settings.run(run(settings, 5))
}

async fn run(settings: &Settings, nodes: usize) -> Finding {
    let mut cluster = Proxied::start(Options { nodes, ..Options::default() });
    // With two nodes down, an operation may try both before it reaches a live one.
    let (timeout, attempts) = if nodes == 3 { (TIMEOUT, ATTEMPTS) } else { (2 * TIMEOUT, 2 * ATTEMPTS) };
    let name = if nodes == 3 { "availability" } else { "fallbacks" };
    let clients = [cluster.client(timeout, attempts).await, cluster.client(timeout, attempts).await];
    let once_more = [cluster.client(timeout, ATTEMPTS_OF_ONE_RETRY).await];
    let level = sloppiest_level(&clients[0]).await;
    let habits = Habits { level, keys: KEYS, reads_percent: 25, value_bytes_max: 400, pause: Duration::from_millis(4) };
    let mut random = Random::new(settings.seed);
    let recorder = Arc::<Recorder>::default();
    let start =
        |clients, processes, seed| Workload::start_in(Arc::clone(&recorder), clients, processes, timeout, habits, seed);
    let (workload, once_more) = (start(&clients, 0..8, random.next_u64()), start(&once_more, 8..10, random.next_u64()));
    let turns = harm_in_turn(name, settings.seconds, &mut cluster, &workload, &mut random).await;
    let (_, tally_of_one_retry) = once_more.finish().await;
    let (report, tally, rest) = finish(name, settings, &mut cluster, &clients, workload, KEYS).await;
    let (succeeded, failed) = (tally.succeeded.load(Ordering::Relaxed), tally.failed_count());
    let late = Duration::from_micros(tally.late_us.load(Ordering::Relaxed));
    let used_fallbacks = tally.with_fallbacks.load(Ordering::Relaxed);
    let has_used_fallbacks = nodes == 3 || used_fallbacks > 0;
    let goes_on = failed * 100 <= FAILED_PERCENT_MAX * (succeeded + failed);
    let is_good = has_used_fallbacks && report.is_clean() && rest.idle_repairs == 0 && goes_on;
    let seen = format!(
        "{turns} failures in {} s at `{level:?}`: {report}; of the two clients' {} operations {failed} failed ({}), none was \
         later than its deadline by more than {late:.0?}; {} within one retry; {} acknowledged with fallbacks; {rest}",
        settings.seconds,
        succeeded + failed,
        tally.failures(),
        share(&tally_of_one_retry),
        used_fallbacks,
    );
    Finding::new(is_good, seen)
}

/// Kills, pauses and cuts off one node after the other until the time is over. Returns the number of faults.
async fn harm_in_turn(
    name: &str,
    seconds: u64,
    cluster: &mut Proxied,
    workload: &Workload,
    random: &mut Random,
) -> usize {
    let cluster_size = cluster.nodes();
    let (started, mut turns) = (Instant::now(), 0);
    let lacks_fallbacks = |turns| {
        let used_fallbacks = workload.tally.with_fallbacks.load(Ordering::Relaxed);
        cluster_size > 3 && used_fallbacks == 0 && turns < TURNS_MAX
    };
    while started.elapsed() < Duration::from_secs(seconds) || turns < HARMS.len() || lacks_fallbacks(turns) {
        workload.work(Duration::from_millis(500 + random.below(500)), WRITES).await;
        let (harm, node) = (HARMS[turns % HARMS.len()], (turns / HARMS.len() + turns) % cluster.nodes());
        let (succeeded, failed) = (workload.tally.succeeded.load(Ordering::Relaxed), workload.tally.failed_count());
        let age = started.elapsed().as_secs_f64();
        let what =
            format!("after {age:.0} s: {harm:?} of n{}, {succeeded} operations succeeded, {failed} failed", node + 1);
        progress(name, &what);
        // With more nodes than replicas, two nodes may be down at a time.
        let victims = if cluster.nodes() > 3 { vec![node, (node + 1) % cluster.nodes()] } else { vec![node] };
        victims.iter().for_each(|node| harm.begin(cluster, *node));
        sleep(Duration::from_millis(1_500 + random.below(2_000))).await;
        victims.iter().for_each(|node| harm.end(cluster, *node));
        turns += 1;
    }
    turns
}

fn share(tally: &Tally) -> String {
    let (succeeded, failed) = (tally.succeeded.load(Ordering::Relaxed), tally.failed_count());
    let all = succeeded + failed;
    format!("{:.4} % of {all} operations", 100.0 * succeeded as f64 / all.max(1) as f64)
}
