//! Encodes and decodes the messages that scan the keys of one partition, and those that report a node's status.

use bytes::Bytes;
use dynamo::{
    ident::{KEY_BYTES_MAX, is_bucket_name},
    layout::NodeIndex,
    operation::{Failure, Reply},
};
use serde::{Serialize, Serializer};

use super::{
    bounded_data, check_limit, decode_optional_failure, decode_replies, encode_failure, encode_replies, invalid,
    list_length, malformed,
    mapping::{Mapped, Source, Target, map_fields, map_values},
    strict_text, too_large,
};
use crate::kv_capnp as wire;

/// The name of the status counter that holds the node's cluster version.
pub const COUNTER_CLUSTER: &str = "cluster_version";

/// Maximum number of keys per page. With keys of the maximum length, a page takes 1 MiB.
pub const SCAN_LIMIT_MAX: u32 = 1000;

/// Maximum cursor size: a store key and a version, plus space for extensions.
const CURSOR_BYTES_MAX: usize = 256;

/// A request for the keys that one node stores of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// `None` for all buckets.
    pub bucket: Option<String>,
    pub partition: u32,
    /// Empty to begin, then the cursor of the last page.
    pub cursor: Bytes,
    /// Maximum number of keys to return, from 1 to [`SCAN_LIMIT_MAX`].
    pub limit: u32,
    /// Whether to include keys that have only tombstones.
    pub with_tombstones: bool,
    /// Restricts the scan to keys, or sort keys, with this prefix.
    pub prefix: Bytes,
    /// Whether to include the items of groups (keys stored together in sorted order, like a Cassandra partition).
    pub with_groups: bool,
    pub with_digests: bool,
    /// Whether keys with a digest also come with the result of a get, as far as they fit.
    pub with_values: bool,
}

/// A key that a node stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanKey {
    pub bucket: Bytes,
    pub key: Bytes,
    /// The number of live versions on this replica.
    pub siblings: u16,
    /// The size of all live values.
    pub value_bytes: u64,
    /// See [`dynamo::group::Item::digest`].
    pub digest: u128,
    /// The result of a get on this replica, without a receipt.
    pub result: Option<Box<Reply>>,
}

/// A page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPage {
    /// The keys, in the order of their ids.
    pub keys: Vec<ScanKey>,
    /// Where the next page begins; empty at the end of the partition.
    pub cursor: Bytes,
    /// Keys that are missing from this page because the node can't verify their records.
    pub unreadable: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub node: u16,
    pub name: String,
    pub version: String,
    /// "serving", "read-only", "draining" or "failed".
    pub state: String,
    /// Seconds since it started.
    pub uptime_seconds: u64,
    /// The epoch of its layout.
    pub epoch: u64,
    /// How many partitions it owns.
    pub partitions: u32,
    /// Records in its store, tombstones included.
    pub keys: u64,
    /// Bytes that its store takes on disk.
    pub disk_bytes: u64,
    /// Maximum size of the node's store; 0 if only the disk limits it.
    pub disk_bytes_max: u64,
    /// Bytes of memory it uses.
    pub resident_bytes: u64,
    /// Open connections.
    pub connections: u32,
    /// Problems that an operator should know of.
    pub warnings: Vec<String>,
    /// The same problems with their codes.
    pub coded_warnings: Vec<Warning>,
    /// The other nodes, as seen from this one. A node with more than 32 lists those that it has hints for, and up to 32
    /// others that have a problem.
    pub peers: Vec<PeerStatus>,
    /// How many peers beyond `peers` are in each state.
    pub omitted_peers: Vec<PeerCount>,
    /// The omitted peers that are down and share a partition with this node.
    pub omitted_down_partners: Vec<NodeIndex>,
    /// Counters since the node started.
    pub counters: Vec<Counter>,
}

/// Another node, as seen from the one that sent the status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PeerStatus {
    #[serde(serialize_with = "number")]
    pub node: NodeIndex,
    /// "up", "suspect", "down" or "unknown".
    pub state: String,
    /// A recent round trip, in microseconds.
    #[serde(rename = "round_trip_us")]
    pub round_trip_micros: u32,
    /// "alive", "suspect" or "down", according to gossip; empty if gossip has no information about it.
    pub gossip: String,
    /// The number of hints for it.
    pub hints: u64,
    pub hint_bytes: u64,
}

/// The number of peers with the same [`PeerStatus::state`] and [`PeerStatus::gossip`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PeerCount {
    pub state: String,
    pub gossip: String,
    pub count: u32,
}

/// An entry of [`Status::warnings`] with its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    pub code: wire::WarningCode,
    /// The name of the peer that it concerns, or empty.
    pub node: String,
    pub text: String,
}

/// A number that never decreases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counter {
    pub name: String,
    pub value: u64,
    pub help: String,
}

/// Followed by a bucket's name.
const UNCONFIRMED_STRONG: &str = "unconfirmed_strong_bucket:";

impl wire::WarningCode {
    /// The name in output and in the manual: that in the schema, in snake case.
    pub fn name(self) -> String {
        let mut name = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_ascii_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }

    pub fn warning(self, text: impl Into<String>) -> Warning {
        self.warning_about("", text)
    }

    pub fn warning_about(self, node: &str, text: impl Into<String>) -> Warning {
        Warning { code: self, node: node.to_owned(), text: text.into() }
    }
}

impl Status {
    /// Adds the buckets that have become strong without the confirmation of every member.
    #[must_use]
    pub fn with_unconfirmed<'b>(mut self, buckets: impl IntoIterator<Item = &'b str>) -> Self {
        self.counters.extend(buckets.into_iter().map(|bucket| Counter {
            name: format!("{UNCONFIRMED_STRONG}{bucket}"),
            value: 1,
            help: "A bucket that not every member has confirmed as strong".into(),
        }));
        self
    }

    /// Whether a member may not know that this strong bucket is strong. Always false up to release 0.4.0.
    pub fn is_unconfirmed(&self, bucket: &str) -> bool {
        self.counters.iter().any(|counter| counter.name.strip_prefix(UNCONFIRMED_STRONG) == Some(bucket))
    }
}

pub fn encode_scan(mut wire: wire::scan_request::Builder<'_>, scan: &Scan) {
    if let Some(bucket) = &scan.bucket {
        wire.set_bucket(bucket);
    }
    wire.set_partition(scan.partition);
    wire.set_cursor(&scan.cursor);
    wire.set_limit(scan.limit);
    wire.set_with_tombstones(scan.with_tombstones);
    wire.set_prefix(&scan.prefix);
    wire.set_with_groups(scan.with_groups);
    wire.set_with_digests(scan.with_digests);
    wire.set_with_values(scan.with_values);
}

/// Whether the partition exists is not checked here, because that needs the layout.
pub fn decode_scan(wire: wire::scan_request::Reader<'_>) -> Result<Scan, Failure> {
    let bucket = strict_text("bucket", wire.get_bucket())?;
    if !bucket.is_empty() && !is_bucket_name(bucket.as_bytes()) {
        return Err(invalid("bucket", "a name must be 1 to 64 bytes from [A-Za-z0-9._-]"));
    }
    let limit = match wire.get_limit() {
        0 => SCAN_LIMIT_MAX,
        limit @ 1..=SCAN_LIMIT_MAX => limit,
        limit => return Err(too_large("limit", SCAN_LIMIT_MAX as usize, limit as usize, "keys")),
    };
    Ok(Scan {
        bucket: (!bucket.is_empty()).then_some(bucket),
        partition: wire.get_partition(),
        cursor: bounded_data("cursor", wire.get_cursor(), CURSOR_BYTES_MAX)?,
        limit,
        with_tombstones: wire.get_with_tombstones(),
        prefix: bounded_data("prefix", wire.get_prefix(), KEY_BYTES_MAX)?,
        with_groups: wire.get_with_groups(),
        with_digests: wire.get_with_digests(),
        with_values: wire.get_with_values(),
    })
}

/// Writes a page, or the error if there is none; the header is written separately.
pub fn encode_scan_page(mut wire: wire::scan_reply::Builder<'_>, page: &Result<ScanPage, Failure>) {
    let page = match page {
        Ok(page) => page,
        Err(failure) => return encode_failure(wire.init_error(), failure),
    };
    wire.set_cursor(&page.cursor);
    wire.set_unreadable(page.unreadable);
    let results = page.keys.iter().filter_map(|key| key.result.as_deref());
    encode_replies(wire.reborrow().init_results(list_length(results.clone().count())), results);
    let mut keys = wire.init_keys(list_length(page.keys.len()));
    for (at, key) in (0..).zip(&page.keys) {
        let mut entry = keys.reborrow().get(at);
        entry.set_bucket(capnp::text::Reader::from(&*key.bucket));
        entry.set_key(&key.key);
        entry.set_siblings(key.siblings);
        entry.set_value_bytes(key.value_bytes);
        entry.set_digest_low(key.digest as u64);
        entry.set_digest_high((key.digest >> 64) as u64);
        entry.set_has_result(key.result.is_some());
    }
}

pub fn decode_scan_page(wire: wire::scan_reply::Reader<'_>) -> Result<ScanPage, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    let keys = wire.get_keys().map_err(|error| malformed("keys", error))?;
    check_limit("keys", SCAN_LIMIT_MAX as usize, keys.len() as usize, "keys")?;
    let results = wire.get_results().map_err(|error| malformed("results", error))?;
    check_limit("results", keys.len() as usize, results.len() as usize, "results")?;
    let (mut results, mut bucket) = (decode_replies(results, results.len() as usize)?.into_iter(), Bytes::new());
    let key = |key: wire::scan_key::Reader<'_>| {
        // Most keys can share the name of the last.
        if !key.get_bucket().is_ok_and(|name| name.as_bytes() == bucket) {
            bucket = strict_text("keys.bucket", key.get_bucket())?.into();
        }
        Ok(ScanKey {
            bucket: bucket.clone(),
            key: bounded_data("keys.key", key.get_key(), KEY_BYTES_MAX)?,
            siblings: key.get_siblings(),
            value_bytes: key.get_value_bytes(),
            digest: u128::from(key.get_digest_high()) << 64 | u128::from(key.get_digest_low()),
            result: key.get_has_result().then(|| results.next()).flatten().map(Box::new),
        })
    };
    Ok(ScanPage {
        keys: keys.iter().map(key).collect::<Result<_, Failure>>()?,
        cursor: bounded_data("cursor", wire.get_cursor(), CURSOR_BYTES_MAX)?,
        unreadable: wire.get_unreadable(),
    })
}

map_fields! {
    Status: node, name, version, state, uptime_seconds, epoch, partitions, keys, disk_bytes, disk_bytes_max,
    resident_bytes, connections, warnings, coded_warnings, peers, omitted_peers, omitted_down_partners, counters,
}
map_fields! { PeerStatus: node, state, round_trip_micros, gossip, hints, hint_bytes }
map_fields! { PeerCount: state, gossip, count }
map_fields! { Warning: code, node, text }
map_fields! { Counter: name, value, help }
map_values! { wire::WarningCode: |source| Ok(source.enumerant().try_into().unwrap_or(Self::Other)), |code| *code; }

fn number<S: Serializer>(index: &NodeIndex, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u16(index.0)
}
