//! The JSON requests and reports of the `Admin.regions` RPC, which adds, removes and promotes regions and reports the
//! replication between them. A region is like a Cassandra datacenter.

use serde::{Deserialize, Serialize};

/// The reply is always a [`RegionsReport`]. It is sent once a change has started, and a request may safely be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum RegionAction {
    Status,
    /// Links the empty cluster at `endpoints`. For an existing region, replaces its endpoints and cancels its removal.
    Add {
        name: String,
        endpoints: Vec<String>,
        /// The region name and endpoints to give the cluster that receives the request, if it is not a region yet.
        this_region: Option<String>,
        this_endpoints: Vec<String>,
    },
    /// Removes a region after the others have copied its data. One that is still joining is removed at once.
    Remove {
        name: String,
    },
    /// Removes regions at once. If the primary is among them, the region that gets the request takes over.
    ForceRemove {
        names: Vec<String>,
    },
    /// Naming the current primary cancels a promotion.
    Promote {
        name: String,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionsReport {
    /// The region of the node that answers; `None` if its cluster has no regions, or its region was removed.
    pub this_region: Option<String>,
    pub primary: Option<String>,
    /// A version number that increases whenever the regions or their roles change; 0 without regions.
    pub term: u64,
    pub change: Option<RegionChange>,
    pub regions: Vec<RegionStatus>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionChange {
    pub region: String,
    /// `joining`; `draining`, then `leaving`; `preparing`, then `promoting`; or `recovering`.
    pub phase: String,
    /// How much of this phase is done.
    pub percent: u32,
    pub waiting_for: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionStatus {
    pub name: String,
    /// `active`, or the phase of its change.
    pub state: String,
    pub endpoints: Vec<String>,
    /// Why the region sent no report. The fields below are then empty.
    pub error: Option<String>,
    pub nodes_up: u32,
    pub nodes_down: Vec<String>,
    /// Replaced nodes that do not respond, and whose data is not yet permanently rejected (*locked out*).
    pub nodes_replaced: Vec<String>,
    /// Number of records, counting every replica and tombstone.
    pub records: u64,
    pub links: Vec<RegionLink>,
}

/// Replication between a region and another one, as the first reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionLink {
    /// The other region.
    pub region: String,
    /// Whether every node reaches it, and every partition here has a majority of its owners.
    pub up: bool,
    pub error: Option<String>,
    pub round_trip_ms: u64,
    /// Writes that it has not confirmed, and the age of the oldest.
    pub queued_records: u64,
    pub queued_bytes: u64,
    pub queue_age_ms: u64,
    /// Partitions that have to be synced to it, because the stream has lost writes.
    pub dirty_partitions: u64,
    /// Everything that it acknowledged at `quorum` before this long ago has arrived.
    pub sync_age_ms: u64,
    /// Records streamed to it, and copied by sync in either direction, since the nodes started.
    pub sent_records: u64,
    pub synced_records: u64,
}
