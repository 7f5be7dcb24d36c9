//! The "kills" scenario: nodes are killed with SIGKILL and restarted while clients read and write. Usually one node is
//! killed at a time, and sometimes all at once.

use std::time::Duration;

use dynamo::random::Random;
use quorate_tests::cluster::Options;
use tokio::time::sleep;

use super::{Settings, finish, progress, sloppiest_level};
use crate::{
    figures::Finding,
    proxied::Proxied,
    workload::{Habits, Workload},
};

/// Number of keys: few enough that most are written in every cycle.
const KEYS: u64 = 120;

/// Timeout of an operation: more than a restart takes.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum number of acknowledged writes before each kill.
const WRITES: u64 = 20;

/// All nodes are killed at once in one of this many cycles.
const ALL_EVERY: u64 = 5;

pub fn kills(settings: &Settings, cycles: u64) -> Finding {
    settings.run(async {
        let mut cluster = Proxied::start(Options::default());
        let clients = [cluster.client(TIMEOUT, 3).await, cluster.client(TIMEOUT, 3).await];
        let level = sloppiest_level(&clients[0]).await;
        let habits =
            Habits { level, keys: KEYS, reads_percent: 35, value_bytes_max: 600, pause: Duration::from_millis(1) };
        let mut random = Random::new(settings.seed);
        let workload = Workload::start(&clients, 0..12, TIMEOUT, habits, random.next_u64());
        for cycle in 0..cycles {
            if cycle % 10 == 0 {
                progress("kills", &format!("cycle {cycle} of {cycles}, {} lines of history", workload.recorder.len()));
            }
            workload.work(Duration::from_millis(150 + random.below(250)), WRITES).await;
            let victims: Vec<usize> = match (cycle + 1) % ALL_EVERY {
                0 => (0..cluster.nodes()).collect(),
                _ => vec![random.index(cluster.nodes())],
            };
            victims.iter().for_each(|node| cluster.kill(*node));
            sleep(Duration::from_millis(50 + random.below(250))).await;
            victims.iter().for_each(|node| cluster.spawn(*node));
            victims.iter().for_each(|node| cluster.wait_until_serving(*node));
        }
        let (report, tally, rest) = finish("kills", settings, &mut cluster, &clients, workload, KEYS).await;
        let seen = format!("{cycles} cycles at `{level:?}`: {report}; failed: {}; {rest}", tally.failures());
        Finding::new(report.is_clean() && rest.idle_repairs == 0, seen)
    })
}
