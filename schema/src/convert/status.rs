//! Encodes and decodes the messages that scan the keys of one partition, and those that report a node's status.

use bytes::Bytes;
use dynamo::{
    ident::{KEY_BYTES_MAX, is_bucket_name},
    layout::NodeIndex,
    operation::Failure,
};

use super::{
    ReplyHeader, bounded_data, check_limit, decode_optional_failure, encode_failure, invalid, lenient_text,
    list_length, malformed, strict_text, too_large,
};
use crate::kv_capnp as wire;

/// The name of the status counter that holds the node's cluster version. Nodes of release 0.1.0 lack it.
pub const COUNTER_CLUSTER: &str = "cluster_version";

/// Maximum number of keys per page. With keys of the maximum length, a page takes 1 MiB.
pub const SCAN_LIMIT_MAX: u32 = 1000;

/// Maximum cursor size: a store key and a version, plus space for extensions.
const CURSOR_BYTES_MAX: usize = 256;

/// Maximum number of entries accepted in each list of a status reply.
const STATUS_ENTRIES_MAX: usize = 65_536;

/// Prefixes of the counters that summarize the peers left out of a status reply. Counters are used because new fields
/// in [`Status`] would break programs that construct it.
const OMITTED: &str = "omitted:";
const OMITTED_PEERS: &str = "omitted:peers:";
const OMITTED_DOWN_PARTNER: &str = "omitted:down_partner:";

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
}

/// A key that a node stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanKey {
    pub bucket: Bytes,
    pub key: Bytes,
    /// The number of live versions on this replica.
    pub siblings: u16,
    /// The size of all live values.
    pub value_bytes: u64,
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
    pub header: ReplyHeader,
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
    /// The other nodes, as seen from this one. A node with more than 32 lists those that it has hints for, and up to 32
    /// others that have a problem.
    pub peers: Vec<PeerStatus>,
    /// Counters since the node started. Entries whose names begin with `omitted:` describe the peers that are not listed;
    /// [`Status::node_counters`] skips them.
    pub counters: Vec<Counter>,
}

/// Another node, as seen from the one that sent the status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub node: NodeIndex,
    /// "up", "suspect", "down" or "unknown".
    pub state: String,
    /// A recent round trip, in microseconds.
    pub round_trip_micros: u32,
    /// "alive", "suspect" or "down", according to gossip; empty if gossip has no information about it.
    pub gossip: String,
    /// The number of hints for it.
    pub hints: u64,
    pub hint_bytes: u64,
}

/// The number of peers with the same [`PeerStatus::state`] and [`PeerStatus::gossip`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCount {
    pub state: String,
    pub gossip: String,
    pub count: u32,
}

/// An entry of [`Status::warnings`] with its code. It is separate because programs construct [`Status`].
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

impl Status {
    /// Adds the summary of the peers that are not listed.
    #[must_use]
    pub fn with_omitted(
        mut self,
        peers: impl IntoIterator<Item = PeerCount>,
        down_partners: impl IntoIterator<Item = NodeIndex>,
    ) -> Self {
        self.counters.extend(peers.into_iter().map(|PeerCount { state, gossip, count }| Counter {
            name: format!("{OMITTED_PEERS}{state}:{gossip}"),
            value: count.into(),
            help: "Unlisted peers in this state".into(),
        }));
        self.counters.extend(down_partners.into_iter().map(|node| Counter {
            name: format!("{OMITTED_DOWN_PARTNER}{}", node.0),
            value: 1,
            help: "An unlisted peer that is down and shares a partition with this node".into(),
        }));
        self
    }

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

    /// How many peers beyond [`Status::peers`] are in each state.
    pub fn omitted_peers(&self) -> impl Iterator<Item = PeerCount> {
        self.counters.iter().filter_map(|counter| {
            let (state, gossip) = counter.name.strip_prefix(OMITTED_PEERS)?.split_once(':')?;
            Some(PeerCount { state: state.into(), gossip: gossip.into(), count: counter.value.try_into().ok()? })
        })
    }

    /// The omitted peers that are down and share a partition with this node.
    pub fn omitted_down_partners(&self) -> impl Iterator<Item = NodeIndex> {
        self.counters
            .iter()
            .filter_map(|counter| counter.name.strip_prefix(OMITTED_DOWN_PARTNER)?.parse().ok())
            .map(NodeIndex)
    }

    /// The counters, without those that describe omitted peers.
    pub fn node_counters(&self) -> impl Iterator<Item = &Counter> {
        self.counters.iter().filter(|counter| !counter.name.starts_with(OMITTED))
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
    let mut keys = wire.init_keys(list_length(page.keys.len()));
    for (at, key) in (0..).zip(&page.keys) {
        let mut entry = keys.reborrow().get(at);
        entry.set_bucket(capnp::text::Reader::from(&*key.bucket));
        entry.set_key(&key.key);
        entry.set_siblings(key.siblings);
        entry.set_value_bytes(key.value_bytes);
    }
}

pub fn decode_scan_page(wire: wire::scan_reply::Reader<'_>) -> Result<ScanPage, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    let keys = wire.get_keys().map_err(|error| malformed("keys", error))?;
    check_limit("keys", SCAN_LIMIT_MAX as usize, keys.len() as usize, "keys")?;
    let key = |key: wire::scan_key::Reader<'_>| {
        let bucket = strict_text("keys.bucket", key.get_bucket())?;
        Ok(ScanKey {
            bucket: Bytes::from(bucket),
            key: bounded_data("keys.key", key.get_key(), KEY_BYTES_MAX)?,
            siblings: key.get_siblings(),
            value_bytes: key.get_value_bytes(),
        })
    };
    Ok(ScanPage {
        keys: keys.iter().map(key).collect::<Result<_, Failure>>()?,
        cursor: bounded_data("cursor", wire.get_cursor(), CURSOR_BYTES_MAX)?,
        unreadable: wire.get_unreadable(),
    })
}

pub fn encode_status(mut wire: wire::status_reply::Builder<'_>, status: &Status) {
    status.header.encode(wire.reborrow().init_header());
    wire.set_node(status.node);
    wire.set_name(&status.name);
    wire.set_version(&status.version);
    wire.set_state(&status.state);
    wire.set_uptime_seconds(status.uptime_seconds);
    wire.set_epoch(status.epoch);
    wire.set_partitions(status.partitions);
    wire.set_keys(status.keys);
    wire.set_disk_bytes(status.disk_bytes);
    wire.set_disk_bytes_max(status.disk_bytes_max);
    wire.set_resident_bytes(status.resident_bytes);
    wire.set_connections(status.connections);
    let mut warnings = wire.reborrow().init_warnings(list_length(status.warnings.len()));
    for (at, warning) in (0..).zip(&status.warnings) {
        warnings.set(at, warning);
    }
    let mut peers = wire.reborrow().init_peers(list_length(status.peers.len()));
    for (at, peer) in (0..).zip(&status.peers) {
        let mut entry = peers.reborrow().get(at);
        entry.set_node(peer.node.0);
        entry.set_state(&peer.state);
        entry.set_round_trip_micros(peer.round_trip_micros);
        entry.set_gossip(&peer.gossip);
        entry.set_hints(peer.hints);
        entry.set_hint_bytes(peer.hint_bytes);
    }
    let mut omitted = wire.reborrow().init_omitted_peers(list_length(status.omitted_peers().count()));
    for (at, peers) in (0..).zip(status.omitted_peers()) {
        let mut entry = omitted.reborrow().get(at);
        entry.set_state(&peers.state);
        entry.set_gossip(&peers.gossip);
        entry.set_count(peers.count);
    }
    let mut down = wire.reborrow().init_omitted_down_partners(list_length(status.omitted_down_partners().count()));
    for (at, node) in (0..).zip(status.omitted_down_partners()) {
        down.set(at, node.0);
    }
    let mut counters = wire.init_counters(list_length(status.node_counters().count()));
    for (at, counter) in (0..).zip(status.node_counters()) {
        let mut entry = counters.reborrow().get(at);
        entry.set_name(&counter.name);
        entry.set_value(counter.value);
        entry.set_help(&counter.help);
    }
}

pub fn decode_status(wire: wire::status_reply::Reader<'_>) -> Result<Status, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    let warnings = wire.get_warnings().map_err(|error| malformed("warnings", error))?;
    let peers = wire.get_peers().map_err(|error| malformed("peers", error))?;
    let counters = wire.get_counters().map_err(|error| malformed("counters", error))?;
    let omitted = wire.get_omitted_peers().map_err(|error| malformed("omittedPeers", error))?;
    let down = wire.get_omitted_down_partners().map_err(|error| malformed("omittedDownPartners", error))?;
    let omitted = omitted.iter().take(STATUS_ENTRIES_MAX).map(|peers| PeerCount {
        state: lenient_text(peers.get_state()),
        gossip: lenient_text(peers.get_gossip()),
        count: peers.get_count(),
    });
    let status = Status {
        header: ReplyHeader::decode(wire.get_header()),
        node: wire.get_node(),
        name: lenient_text(wire.get_name()),
        version: lenient_text(wire.get_version()),
        state: lenient_text(wire.get_state()),
        uptime_seconds: wire.get_uptime_seconds(),
        epoch: wire.get_epoch(),
        partitions: wire.get_partitions(),
        keys: wire.get_keys(),
        disk_bytes: wire.get_disk_bytes(),
        disk_bytes_max: wire.get_disk_bytes_max(),
        resident_bytes: wire.get_resident_bytes(),
        connections: wire.get_connections(),
        warnings: warnings.iter().take(STATUS_ENTRIES_MAX).map(lenient_text).collect(),
        peers: peers
            .iter()
            .take(STATUS_ENTRIES_MAX)
            .map(|peer| PeerStatus {
                node: NodeIndex(peer.get_node()),
                state: lenient_text(peer.get_state()),
                round_trip_micros: peer.get_round_trip_micros(),
                gossip: lenient_text(peer.get_gossip()),
                hints: peer.get_hints(),
                hint_bytes: peer.get_hint_bytes(),
            })
            .collect(),
        counters: counters
            .iter()
            .take(STATUS_ENTRIES_MAX)
            .map(|counter| Counter {
                name: lenient_text(counter.get_name()),
                value: counter.get_value(),
                help: lenient_text(counter.get_help()),
            })
            .collect(),
    };
    Ok(status.with_omitted(omitted, down.iter().take(STATUS_ENTRIES_MAX).map(NodeIndex)))
}

pub fn encode_warnings(wire: wire::status_reply::Builder<'_>, warnings: &[Warning]) {
    let mut list = wire.init_coded_warnings(list_length(warnings.len()));
    for (at, warning) in (0..).zip(warnings) {
        let mut entry = list.reborrow().get(at);
        entry.set_code(warning.code);
        entry.set_node(&warning.node);
        entry.set_text(&warning.text);
    }
}

pub fn decode_warnings(wire: wire::status_reply::Reader<'_>) -> Result<Vec<Warning>, Failure> {
    let list = wire.get_coded_warnings().map_err(|error| malformed("codedWarnings", error))?;
    let warnings = list.iter().take(STATUS_ENTRIES_MAX).map(|entry| Warning {
        code: entry.get_code().unwrap_or(wire::WarningCode::Other),
        node: lenient_text(entry.get_node()),
        text: lenient_text(entry.get_text()),
    });
    Ok(warnings.collect())
}

#[cfg(test)]
mod tests {
    use super::{Counter, NodeIndex, PeerCount, Status, decode_status, encode_status, wire};

    #[test]
    fn omitted_peers_survive_a_round_trip_and_are_not_sent_as_counters() {
        let peers = PeerCount { state: "down".into(), gossip: String::new(), count: 40 };
        let counters = vec![Counter { name: "gets".into(), value: 1, help: String::new() }];
        let status = Status { counters, ..Status::default() }.with_omitted([peers.clone()], [NodeIndex(7)]);
        assert_eq!(status.omitted_peers().collect::<Vec<_>>(), [peers]);
        assert_eq!(status.omitted_down_partners().collect::<Vec<_>>(), [NodeIndex(7)]);
        let mut message = capnp::message::Builder::new_default();
        encode_status(message.init_root(), &status);
        let reply: wire::status_reply::Reader<'_> = message.get_root_as_reader().unwrap();
        assert_eq!(reply.get_counters().unwrap().len(), 1);
        assert_eq!(decode_status(reply).unwrap().counters, status.counters);
    }
}
