//! The "power" scenario: disks lose power while clients read and write, either on one node or on all at the same
//! moment. Unflushed writes are lost, but acknowledged ones must survive.

use std::{path::Path, process::Command, time::Duration};

use dynamo::random::Random;
use quorate_tests::{
    cluster::Options,
    disk::{Disk, cut_power},
};
use tempfile::TempDir;
use tokio::time::sleep;

use super::{Settings, finish, progress, sloppiest_level};
use crate::{
    figures::Finding,
    proxied::Proxied,
    workload::{Habits, Workload},
};

/// Number of keys: few enough that most are written between two power cuts.
const KEYS: u64 = 120;

/// Timeout of an operation: more than a restart takes.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Size of each disk: enough for the store's reserved space and many times the test data.
const DISK_MEBIBYTES: u64 = 128;

/// The minimum number of acknowledged writes before each power cut.
const WRITES: u64 = 20;

/// One in this many power cuts hits a single node. The others hit all nodes, so that no replica can mask a loss.
const ONE_EVERY: u64 = 3;

pub fn power(settings: &Settings, cuts: u64) -> Finding {
    let folder = TempDir::with_prefix("quorate-power-").expect("a temporary folder");
    let Some(mut disks) = disks(folder.path(), 3) else {
        return Finding::not_run("a loop-mounted ext4 needs root, loop devices, mkfs.ext4 and mount");
    };
    let finding = settings.run(under_load(settings, cuts, folder.path(), &mut disks));
    drop(disks);
    finding
}

/// Disks for the data directories of nodes, if this machine allows it.
pub(super) fn disks(folder: &Path, nodes: usize) -> Option<Vec<Disk>> {
    (0..nodes)
        .map(|node| {
            let disk = Disk::mount_made(
                &folder.join(format!("disk-{}", node + 1)),
                DISK_MEBIBYTES,
                Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]),
            )?;
            let data = disk.path().join("data");
            std::fs::create_dir(&data).expect("a folder on a new disk");
            std::os::unix::fs::symlink(data, folder.join(format!("n{}", node + 1))).expect("a link to it");
            Some(disk)
        })
        .collect()
}

async fn under_load(settings: &Settings, cuts: u64, folder: &Path, disks: &mut [Disk]) -> Finding {
    let mut cluster = Proxied::start(Options { directory: Some(folder.to_owned()), ..Options::default() });
    let clients = [cluster.client(TIMEOUT, 3).await, cluster.client(TIMEOUT, 3).await];
    let level = sloppiest_level(&clients[0]).await;
    let habits = Habits { level, keys: KEYS, reads_percent: 30, value_bytes_max: 600, pause: Duration::from_millis(1) };
    let mut random = Random::new(settings.seed);
    let workload = Workload::start(&clients, 0..12, TIMEOUT, habits, random.next_u64());
    for cut in 0..cuts {
        if cut % 10 == 0 {
            progress("power", &format!("cut {cut} of {cuts}, {} lines of history", workload.recorder.len()));
        }
        workload.work(Duration::from_millis(100 + random.below(250)), WRITES).await;
        let victims: Vec<usize> = match (cut + 1) % ONE_EVERY {
            0 => vec![random.index(cluster.nodes())],
            _ => (0..cluster.nodes()).collect(),
        };
        if !cut_power(victims.iter().map(|node| &disks[*node])) {
            workload.finish().await;
            return Finding::not_run("cutting the power of a file system needs python3 and ext4");
        }
        // Meanwhile the nodes run on failing disks.
        sleep(Duration::from_millis(random.below(60))).await;
        victims.iter().for_each(|node| cluster.kill(*node));
        victims.iter().for_each(|node| disks[*node].remount());
        victims.iter().for_each(|node| cluster.spawn(*node));
        victims.iter().for_each(|node| cluster.wait_until_serving(*node));
    }
    let (report, tally, rest) = finish("power", settings, &mut cluster, &clients, workload, KEYS).await;
    let seen = format!("{cuts} cuts at `{level:?}`: {report}; failed: {}; {rest}", tally.failures());
    Finding::new(report.is_clean() && rest.idle_repairs == 0, seen)
}
