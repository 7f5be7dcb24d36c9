//! The JSON requests and replies of the `Admin.diagnose` RPC: hot groups, slow requests, client rates and disk usage. A
//! *group* is a set of keys stored together in sorted order, like a Cassandra partition. Each reply covers one node;
//! `server/admin/operations` combines them.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(tag = "report", rename_all = "snake_case")]
pub enum DiagnosisRequest {
    /// Returns a list of [`HotGroup`], from the sampling that `Admin.hotKeys` started.
    HotGroups,
    /// Returns [`SlowRequests`].
    SlowRequests,
    /// Returns a list of [`ClientRate`].
    ClientRates,
    /// Returns [`NodeDisk`].
    DiskUse,
}

/// Operation counts for a group or a ranking (a group ordered by score), including operations on its items.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotGroup {
    pub bucket: String,
    pub group: Vec<u8>,
    pub reads: u64,
    pub writes: u64,
    /// Number of reads that listed the group in key order.
    pub lists: u64,
    /// Number of reads that listed the group in score order.
    pub rankings: u64,
}

/// The recent rate of a connection, or of a client's connections that have closed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientRate {
    pub user: String,
    pub address: String,
    pub client: String,
    /// The `User-Agent` of an HTTP connection.
    pub agent: String,
    pub is_encrypted: bool,
    pub is_closed: bool,
    pub operations_per_second: f64,
    pub bytes_per_second: f64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowRequests {
    /// The node's `log.slow_ms`; 0 if it records nothing.
    pub threshold_ms: u32,
    /// Number of slow requests since the node started; `requests` holds the latest.
    pub total: u64,
    /// Newest first.
    pub requests: Vec<SlowRequest>,
}

/// A slow call. A batch is described by the operation that finished last.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowRequest {
    /// When it ended, in milliseconds since 1970.
    pub at_ms: u64,
    pub took_ms: u64,
    /// The operation's name, as labeled in the metrics.
    pub operation: String,
    pub outcome: String,
    /// `*` for all buckets.
    pub bucket: String,
    pub group: Option<Vec<u8>>,
    pub key: Option<Vec<u8>>,
    /// The operations of the batch, or the items that a range read returned.
    pub items: u64,
    /// These three are empty for the node's own operations, such as evictions.
    pub user: String,
    pub client: String,
    pub address: String,
    pub timing: Timing,
    pub cause: Cause,
    /// The node at which the cause lies.
    pub cause_node: String,
}

/// Where the time of a request went.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Timing {
    /// Before it started: behind the earlier parts of its batch, or waiting for memory, eviction, pacing or the clock.
    pub queue_ms: u64,
    /// Waiting for a ranking to be built.
    pub index_ms: u64,
    /// The longest time for which the worker served nothing else.
    pub stall_ms: u64,
    /// The node that was asked to coordinate it.
    pub forwarded_to: Option<String>,
    /// The owners of its key. Empty for a range read, which uses only the node's own replica.
    pub replicas: Vec<ReplicaTiming>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaTiming {
    pub node: String,
    /// Whether its answer counted toward the quorum.
    pub answered: bool,
    /// When it answered, if that was after half of the threshold.
    pub answered_ms: Option<u64>,
    /// Its latest disk wait and round-trip time when the request ended.
    pub disk_ms: u64,
    pub round_trip_ms: u64,
}

/// The likeliest reason why a request was slow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    Queue,
    Index,
    Stall,
    Disk,
    Network,
    /// Reading the records took that long.
    Read,
    /// A node answered late or never, for an unknown reason. Also stands for the causes of later releases.
    #[default]
    #[serde(other)]
    Node,
}

/// The disk use of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDisk {
    pub parts: DiskParts,
    /// The free space of the file system.
    pub free_bytes: u64,
    /// How long a write waits for the disk.
    pub wait_ms: u32,
    /// The largest buckets, and all that have a change log.
    pub buckets: Vec<BucketDisk>,
}

/// What the files of a node hold, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskParts {
    pub data: u64,
    pub tombstones: u64,
    pub indexes: u64,
    pub logs: u64,
    pub hints: u64,
    pub journals: u64,
    pub ballast: u64,
    pub unused: u64,
}

/// The share of a bucket in [`DiskParts`]. The log of all buckets is named `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BucketDisk {
    pub bucket: String,
    pub data: u64,
    pub tombstones: u64,
    pub log: u64,
    /// The retention of the log; 0 if the feed is off.
    pub feed_ms: u64,
}

/// The name of a client, with the `User-Agent` if it has one.
pub fn client_name(client: &str, agent: &str) -> String {
    if agent.is_empty() { client.to_owned() } else { format!("{client} ({agent})") }
}

impl Timing {
    /// The cause, and the node at which it lies. `own` is the node that received the request.
    pub fn cause<'t>(&'t self, own: &'t str, took_ms: u64, is_write: bool, has_failed: bool) -> (Cause, &'t str) {
        let phases = [(self.index_ms, Cause::Index), (self.stall_ms, Cause::Stall), (self.queue_ms, Cause::Queue)];
        if let Some((_, cause)) = phases.into_iter().find(|(ms, _)| 2 * ms > took_ms) {
            return (cause, own);
        }
        // The gauges are moving averages, so a single slow flush shows as only a fraction of its time.
        let has_slow_disk = |replica: &ReplicaTiming| is_write && 10 * replica.disk_ms > took_ms;
        let Some(replica) = self.awaited(has_failed, has_slow_disk) else { return (Cause::Read, own) };
        let cause = match replica.node == own {
            _ if has_slow_disk(replica) => Cause::Disk,
            false if 2 * replica.round_trip_ms > took_ms => Cause::Network,
            true if replica.answered_ms.is_some() && is_write => Cause::Queue,
            true if replica.answered_ms.is_some() => Cause::Read,
            true | false => Cause::Node,
        };
        (cause, &replica.node)
    }

    /// The owner that the request most likely waited for.
    fn awaited(&self, has_failed: bool, has_slow_disk: impl Fn(&ReplicaTiming) -> bool) -> Option<&ReplicaTiming> {
        let slowest = |answered: bool| {
            let replicas = self.replicas.iter().filter(move |replica| replica.answered == answered);
            replicas.max_by_key(|replica| replica.disk_ms + replica.round_trip_ms)
        };
        let late = self.replicas.iter().filter(|it| it.answered_ms.is_some()).max_by_key(|it| it.answered_ms);
        let coordinator = self.replicas.iter().find(|replica| Some(&replica.node) == self.forwarded_to.as_ref());
        let silent = slowest(false);
        let candidates = match has_failed {
            true => [silent.filter(|it| has_slow_disk(it)), coordinator, silent, late],
            false => [slowest(true).filter(|it| late.is_none() && has_slow_disk(it)), coordinator, late, silent],
        };
        candidates.into_iter().flatten().next().or_else(|| slowest(true))
    }
}

impl Cause {
    /// The cause in words, given the node at which it lies.
    pub fn describe(self, node: &str) -> String {
        match self {
            Self::Queue => format!("queued on {node}"),
            Self::Index => format!("building the ranking on {node}"),
            Self::Stall => format!("{node} was busy or paused"),
            Self::Disk => format!("disk of {node}"),
            Self::Network => format!("network to {node}"),
            Self::Read => format!("reading on {node}"),
            Self::Node => format!("waiting for {node}"),
        }
    }
}

impl DiskParts {
    /// Each part with its name in the JSON and the metrics.
    pub fn named(&self) -> [(&'static str, u64); 8] {
        let Self { data, tombstones, indexes, logs, hints, journals, ballast, unused } = *self;
        [
            ("data", data),
            ("tombstones", tombstones),
            ("indexes", indexes),
            ("logs", logs),
            ("hints", hints),
            ("journals", journals),
            ("ballast", ballast),
            ("unused", unused),
        ]
    }

    pub fn total(&self) -> u64 {
        self.named().iter().map(|(_, bytes)| bytes).sum()
    }
}

impl BucketDisk {
    pub fn total(&self) -> u64 {
        self.data + self.tombstones + self.log
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, ReplicaTiming, Timing};

    /// A request that n1 coordinated with n2, while n3 has not answered.
    fn timing(change: impl FnOnce(&mut Timing)) -> Timing {
        let replica = |(node, answered): (&str, _)| ReplicaTiming { node: node.into(), answered, ..Default::default() };
        let replicas = [("n1", true), ("n2", true), ("n3", false)].map(replica).to_vec();
        let mut timing = Timing { replicas, ..Timing::default() };
        change(&mut timing);
        timing
    }

    #[test]
    fn a_late_answer_is_explained_by_the_disk_or_the_network_of_its_node() {
        let late = |disk_ms, round_trip_ms| {
            timing(|it| {
                it.replicas[1] =
                    ReplicaTiming { answered_ms: Some(990), disk_ms, round_trip_ms, ..it.replicas[1].clone() };
                it.replicas[2].disk_ms = 5_000;
            })
        };
        assert_eq!(late(900, 1).cause("n1", 1_000, true, false), (Cause::Disk, "n2"));
        assert_eq!(late(1, 900).cause("n1", 1_000, true, false), (Cause::Network, "n2"));
        assert_eq!(late(900, 1).cause("n1", 1_000, false, false), (Cause::Node, "n2"), "reads wait for no flush");
    }

    #[test]
    fn a_late_write_to_a_fast_disk_has_waited_behind_others() {
        let late = timing(|it| (it.replicas[0].answered_ms, it.replicas[0].disk_ms) = (Some(990), 4));
        assert_eq!(late.cause("n1", 1_000, true, false), (Cause::Queue, "n1"));
    }

    #[test]
    fn a_failed_request_waited_for_the_owner_that_did_not_answer() {
        let failed = timing(|it| it.replicas[1].answered_ms = Some(300));
        assert_eq!(failed.cause("n1", 2_000, true, true), (Cause::Node, "n3"));
    }

    #[test]
    fn a_forwarded_write_waited_for_a_slow_disk_or_else_for_its_coordinator() {
        let mut forwarded = timing(|it| it.forwarded_to = Some("n1".into()));
        assert_eq!(forwarded.cause("n4", 1_000, true, false), (Cause::Node, "n1"));
        forwarded.replicas[1].disk_ms = 900;
        assert_eq!(forwarded.cause("n4", 1_000, true, false), (Cause::Disk, "n2"));
    }

    #[test]
    fn time_spent_on_the_receiving_node_is_not_blamed_on_others() {
        let cause = |change: fn(&mut Timing)| timing(change).cause("n1", 1_000, false, false).0;
        assert_eq!(cause(|it| it.queue_ms = 600), Cause::Queue);
        assert_eq!(cause(|it| it.stall_ms = 600), Cause::Stall);
        assert_eq!(cause(|it| it.index_ms = 600), Cause::Index);
        assert_eq!(cause(|it| it.replicas.clear()), Cause::Read);
    }

    #[test]
    fn a_cause_of_a_later_release_can_be_read() {
        assert_eq!(serde_json::from_str::<Cause>(r#""sunspots""#).unwrap(), Cause::Node);
    }
}
