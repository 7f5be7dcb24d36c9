//! The "rolling-restart" scenario: every node in turn is drained (`quorate node drain --wait`), stopped and restarted,
//! as in an upgrade, while the clients of every language read and write at `quorum`. No operation may fail, and no read
//! may miss a write.

use std::time::{Duration, Instant};

use quorate::Level;
use quorate_tests::cluster::Options;
use tokio::{task::block_in_place, time::sleep};

use super::{Settings, finish, progress, stability::meet};
use crate::{
    changing::quorate,
    figures::Finding,
    load::{OPERATION_TIMEOUT, strict},
    proxied::Proxied,
    workload::{Habits, Workload},
};

/// Number of keys used by the clients whose history is checked.
const KEYS: u64 = 120;

/// Attempts of the clients whose history is checked: an operation and one retry.
const ATTEMPTS: u32 = 2;

/// How long all nodes run before the next one is stopped.
const BACK: Duration = Duration::from_millis(1500);

pub fn rolling_restart(settings: &Settings, rounds: u64) -> Finding {
    settings.run(async {
        let mut cluster = Proxied::start(Options::default());
        let clients = [cluster.unhurried_client(ATTEMPTS).await, cluster.unhurried_client(ATTEMPTS).await];
        meet(&clients[0]).await;
        let level = Level::Quorum;
        let habits =
            Habits { level, keys: KEYS, reads_percent: 50, value_bytes_max: 600, pause: Duration::from_millis(1) };
        let workload = Workload::start(&clients, 0..12, OPERATION_TIMEOUT, habits, settings.seed);
        let load = strict::Load::start(&cluster.endpoints());
        sleep(BACK).await;
        let mut longest = Duration::ZERO;
        for node in (0..rounds).flat_map(|_| 0..3) {
            let (name, started) = (format!("n{}", node + 1), Instant::now());
            let drained = quorate(&cluster.endpoints(), &["node", "drain", &name, "--wait"]);
            assert_eq!(drained.code, 0, "{name} did not drain: {drained:?}");
            longest = longest.max(started.elapsed());
            let status = block_in_place(|| cluster.stop(node));
            assert!(status.success(), "{name} did not end well: {status}");
            block_in_place(|| cluster.restart(node));
            sleep(BACK).await;
            meet(&clients[0]).await;
        }
        let mut findings = Vec::new();
        for summary in load.finish().await {
            progress("rolling-restart", &summary.to_string());
            findings.push((summary.is_clean(), summary.to_string()));
        }
        let (report, tally, rest) = finish("rolling-restart", settings, &mut cluster, &clients, workload, KEYS).await;
        let failed = tally.failed_count();
        let is_good = findings.iter().all(|(is_right, _)| *is_right) && failed == 0 && report.is_clean();
        let seen: Vec<String> = findings.into_iter().map(|(_, what)| what).collect();
        Finding::new(
            is_good,
            format!(
                "{} restarts, the longest drain {longest:.1?}: {}; with a history: {report}; failed: {}; {rest}",
                3 * rounds,
                seen.join("; "),
                if failed == 0 { "none".to_owned() } else { tally.failures() },
            ),
        )
    })
}
