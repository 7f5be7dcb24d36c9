//! The "harms" scenario: injects every kind of fault under load, into one node after another. The faults are kills,
//! pauses, a full disk, and links that are cut, one-way, slow or dropping connections.

use std::{path::Path, time::Duration};

use dynamo::random::Random;
use quorate_tests::{
    cluster::Options,
    disk::{Disk, Hog},
};
use tempfile::TempDir;
use tokio::time::sleep;

use super::{Settings, finish, power::disks, progress, sloppiest_level};
use crate::{
    figures::Finding,
    nemesis::Fault,
    proxied::Proxied,
    workload::{Habits, Workload},
};

const KEYS: u64 = 150;

/// The minimum number of acknowledged writes before each fault.
const WRITES: u64 = 50;

const TIMEOUT: Duration = Duration::from_secs(3);

pub fn harms(settings: &Settings, turns: u64) -> Finding {
    let folder = TempDir::with_prefix("quorate-harms-").expect("a temporary folder");
    let disks = disks(folder.path(), 3);
    if disks.is_none() {
        quorate_tests::skip("row harms: no full disk, which needs root, loop devices and mkfs.ext4");
    }
    let finding = settings.run(in_turn(settings, turns, folder.path(), disks.as_deref()));
    drop(disks);
    finding
}

async fn in_turn(settings: &Settings, turns: u64, folder: &Path, disks: Option<&[Disk]>) -> Finding {
    let mut cluster = Proxied::start(Options { directory: Some(folder.to_owned()), ..Options::default() });
    let clients = [cluster.client(TIMEOUT, 3).await, cluster.client(TIMEOUT, 3).await];
    let level = sloppiest_level(&clients[0]).await;
    let habits = Habits { level, keys: KEYS, reads_percent: 40, value_bytes_max: 800, pause: Duration::from_millis(2) };
    let mut random = Random::new(settings.seed);
    let workload = Workload::start(&clients, 0..10, TIMEOUT, habits, random.next_u64());
    let mut full = 0;
    for turn in 0..turns {
        workload.work(Duration::from_millis(200 + random.below(300)), WRITES).await;
        let node = random.index(cluster.nodes());
        let length = Duration::from_millis(800 + random.below(900));
        let kind = turn as usize % (Fault::ALL.len() + 1);
        match (Fault::ALL.get(kind), disks) {
            (Some(harm), _) => {
                progress("harms", &format!("turn {turn} of {turns}: {harm:?} of n{}", node + 1));
                harm.begin(&mut cluster, node);
                sleep(length).await;
                harm.end(&mut cluster, node);
            }
            (None, Some(disks)) => {
                progress("harms", &format!("turn {turn} of {turns}: the disk of n{} is full", node + 1));
                let hog = Hog::fill(&disks[node]);
                sleep(length).await;
                drop(hog);
                full += 1;
            }
            (None, None) => {}
        }
    }
    let (report, tally, rest) = finish("harms", settings, &mut cluster, &clients, workload, KEYS).await;
    let seen = format!(
        "{turns} harms, {full} of them a full disk, at `{level:?}`: {report}; failed: {}; {rest}",
        tally.failures()
    );
    Finding::new(report.is_clean() && rest.idle_repairs == 0, seen)
}
