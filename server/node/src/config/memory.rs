//! The memory limit of the process, and the buffer sizes that follow from it. The limit is the machine's memory, or less
//! where a cgroup (v1 or v2) has one, as in a container or a systemd service. Nothing here measures or enforces usage.

use std::{fs, path::Path};

use super::{Config, check::batch_bytes};

/// Minimum memory limit at which a node starts. Below it, threads, code and one batch of each kind leave no memory for
/// the page cache.
const LIMIT_BYTES_MIN: u64 = 128 << 20;

/// The limit must also be at least this many times the maximum value size, because a record with siblings is copied
/// several times while it is processed.
const VALUES_MIN: u64 = 32;

/// At or above this limit, buffers have their full sizes. When all are full, they take about half of it.
const FULL_SIZE_BYTES: u64 = 2 << 30;

/// The record cache gets the limit divided by this. The remaining memory is just as useful as the kernel's page cache.
const CACHE_DIVISOR: u64 = 16;

/// A checkpoint (memtable flush) starts when the store's overlay (its memtable) reaches the limit divided by this. The
/// store holds two overlays, each with its index.
const OVERLAY_DIVISOR: u64 = 32;

/// A queue for a slow disk or peer may use the limit divided by this, which is more than admission control lets in at
/// once.
const QUEUE_DIVISOR: u64 = 8;

/// The indexes of rankings (sorted sets) may use the limit divided by this, and only while rankings are being read.
const RANKING_DIVISOR: u64 = 8;

/// Memory required per worker when the number of workers is chosen automatically. Each has its own heap and connections
/// to all peers, and a container may see many CPUs.
const BYTES_PER_WORKER: u64 = 32 << 20;

/// The bytes of memory that the process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
pub struct MemoryLimit(u64);

/// The limit is below the minimum.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this process is limited to {limit_mib} MiB of memory, but a node with this value_bytes_max needs at least \
     {needed_mib} MiB; raise the limit of its container or service"
)]
pub struct MemoryError {
    limit_mib: u64,
    needed_mib: u64,
}

#[cfg(test)]
impl From<u64> for MemoryLimit {
    fn from(bytes: u64) -> Self {
        Self(bytes)
    }
}

impl MemoryLimit {
    pub(super) const NONE: Self = Self(u64::MAX);

    pub fn of_process() -> Self {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self(machine_bytes().min(cgroup_limit(Path::new("/sys/fs/cgroup"), &groups).unwrap_or(u64::MAX)))
    }

    pub fn bytes(self) -> u64 {
        self.0
    }

    /// Whether buffers are smaller than their full sizes.
    pub fn is_tight(self) -> bool {
        self.0 < FULL_SIZE_BYTES
    }

    /// The size of a buffer whose full size is `full`, in any unit.
    pub fn scale(self, full: usize) -> usize {
        (full as u128 * u128::from(self.0.min(FULL_SIZE_BYTES)) / u128::from(FULL_SIZE_BYTES)) as usize
    }

    pub fn overlay_bytes(self) -> u64 {
        self.0 / OVERLAY_DIVISOR
    }

    pub fn queue_bytes(self) -> usize {
        usize::try_from(self.0 / QUEUE_DIVISOR).unwrap_or(usize::MAX)
    }

    pub fn ranking_bytes(self) -> usize {
        usize::try_from(self.0 / RANKING_DIVISOR).unwrap_or(usize::MAX)
    }

    pub(super) fn workers_max(self) -> usize {
        usize::try_from(self.0 / BYTES_PER_WORKER).unwrap_or(usize::MAX).max(1)
    }
}

#[cfg(target_os = "linux")]
fn machine_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    machine.totalram.saturating_mul(u64::from(machine.mem_unit))
}

/// Runs the `sysctl` command, because calling the function would need `unsafe`.
#[cfg(not(target_os = "linux"))]
fn machine_bytes() -> u64 {
    const ASSUMED_BYTES: u64 = 8 << 30;
    let output = std::process::Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output();
    output.ok().and_then(|output| String::from_utf8_lossy(&output.stdout).trim().parse().ok()).unwrap_or(ASSUMED_BYTES)
}

impl Config {
    /// Derives the settings that have their default values from the limit. Other values are the operator's choice, and stay.
    pub fn fit_memory(&mut self, limit: MemoryLimit) -> Result<(), MemoryError> {
        let needed_bytes = LIMIT_BYTES_MIN.max(VALUES_MIN * u64::from(self.value_bytes_max));
        if limit.0 < needed_bytes {
            return Err(MemoryError { limit_mib: limit.0 >> 20, needed_mib: needed_bytes.div_ceil(1 << 20) });
        }
        self.memory = limit;
        let Self { watch_bytes, admission: full, .. } = Self::default();
        if self.cache_bytes == 0 {
            self.cache_bytes = limit.0 / CACHE_DIVISOR;
        }
        if self.watch_bytes == watch_bytes {
            self.watch_bytes = (limit.scale(watch_bytes as usize) as u64).max(2 * u64::from(self.value_bytes_max));
        }
        let fit = |value: &mut usize, full: usize, least: usize| {
            if *value == full {
                *value = limit.scale(full).max(least).min(full);
            }
        };
        let batch = batch_bytes(self);
        let own = &mut self.admission;
        fit(&mut own.connections_max, full.connections_max, 0);
        fit(&mut own.operations_per_connection_max, full.operations_per_connection_max, 0);
        fit(&mut own.operations_max, full.operations_max, own.operations_per_connection_max);
        fit(&mut own.bytes_per_connection_max, full.bytes_per_connection_max, batch);
        // One connection must not be able to take all of it.
        fit(&mut own.bytes_max, full.bytes_max, own.bytes_per_connection_max.saturating_mul(2));
        Ok(())
    }
}

/// The lowest limit of the process's cgroups and their ancestors. `groups` is the text of `/proc/self/cgroup`. A container
/// may see its own group at the root of the mount, whatever path that text has.
fn cgroup_limit(mount: &Path, groups: &str) -> Option<u64> {
    let path_of = |controller: &str| {
        let path = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == controller).then_some(path)
        });
        Path::new(path.unwrap_or_default().trim_start_matches('/'))
    };
    let read = |folder: &Path, file: &str| fs::read_to_string(folder.join(file)).unwrap_or_default();
    let mut limits = Vec::new();
    for folder in path_of("").ancestors().map(|group| mount.join(group)) {
        limits.extend([read(&folder, "memory.max"), read(&folder, "memory.high")]);
    }
    for folder in path_of("memory").ancestors().map(|group| mount.join("memory").join(group)) {
        limits.push(read(&folder, "memory.limit_in_bytes"));
        // Includes ancestors that the container does not see.
        let stat = read(&folder, "memory.stat");
        limits.extend(stat.lines().filter_map(|line| line.strip_prefix("hierarchical_memory_limit")).map(String::from));
    }
    limits.iter().filter_map(|limit| limit.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Config, FULL_SIZE_BYTES, LIMIT_BYTES_MIN, MemoryLimit, cgroup_limit};
    use crate::config::check::check;

    fn fitted(mut config: Config, limit: u64) -> Config {
        config.fit_memory(MemoryLimit(limit)).unwrap();
        assert_eq!(check(&config), Vec::<String>::new());
        config
    }

    #[test]
    fn the_lowest_limit_of_either_cgroup_version_counts() {
        let limit = |groups: &str, files: &[(&str, &str)]| {
            let mount = tempfile::tempdir().unwrap();
            for (name, text) in files {
                let path = mount.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            cgroup_limit(mount.path(), groups)
        };
        assert_eq!(limit("0::/a/b\n", &[("a/b/memory.max", "max\n")]), None);
        assert_eq!(limit("0::/a/b\n", &[("a/b/memory.max", "9\n"), ("a/memory.max", "7\n")]), Some(7));
        assert_eq!(limit("0::/\n", &[("memory.max", "9\n"), ("memory.high", "8\n")]), Some(8));
        let first = "5:cpu:/other\n4:blkio,memory:/docker/a\n0::/\n";
        assert_eq!(limit(first, &[("memory/docker/a/memory.limit_in_bytes", "6\n")]), Some(6));
        assert_eq!(limit(first, &[("memory/memory.limit_in_bytes", "5\n")]), Some(5));
        assert_eq!(limit(first, &[("memory/memory.stat", "rss 1\nhierarchical_memory_limit 4\n")]), Some(4));
        assert_eq!(limit(first, &[("memory/other/memory.limit_in_bytes", "3\n")]), None);
    }

    #[test]
    fn a_limit_below_the_minimum_is_refused() {
        let refused = Config::default().fit_memory(MemoryLimit(LIMIT_BYTES_MIN - 1)).unwrap_err();
        assert!(refused.to_string().contains("at least 128 MiB"), "{refused}");
        let long_values = || Config { value_bytes_max: 16 << 20, ..Config::default() };
        assert!(long_values().fit_memory(MemoryLimit((512 << 20) - 1)).is_err());
        fitted(long_values(), 512 << 20);
    }

    #[test]
    fn defaults_shrink_with_the_limit_and_chosen_values_stay() {
        let small = fitted(Config::default(), LIMIT_BYTES_MIN);
        assert_eq!((small.cache_bytes, small.watch_bytes, small.admission.bytes_max), (8 << 20, 2 << 20, 8 << 20));
        assert!(small.admission.connections_max == 256 && small.worker_count() <= 4);
        let (large, full) = (fitted(Config::default(), FULL_SIZE_BYTES), Config::default());
        assert_eq!((large.watch_bytes, large.admission), (full.watch_bytes, full.admission));

        let mut chosen = Config { cache_bytes: 1 << 20, watch_bytes: 0, ..full };
        chosen.admission.bytes_per_connection_max = 40 << 20;
        let chosen = fitted(chosen, LIMIT_BYTES_MIN);
        assert_eq!((chosen.cache_bytes, chosen.watch_bytes), (1 << 20, 0));
        assert_eq!(chosen.admission.bytes_per_connection_max, 40 << 20);
    }
}
