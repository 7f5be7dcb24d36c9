//! The administration API for a single node: its status, repairs, and inspection of its records for a key. It also
//! makes ring changes, which any node accepts. It is for operators and their tools; applications do not need it.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use dynamo::{
    ident::{NodeId, StoreKey},
    layout::NodeIndex,
    operation::Address,
    record,
    staging::Change,
    upgrade::ClusterVersion,
    version::Object,
};
use schema::bucket_options::{OptionsReply, OptionsRequest};
use schema::convert::{
    self, ClientsRequest, ClusterOverview, CommitRequest, CommitResult, ConnectedClient, HistoryEntry, HotKeys,
    ImportRequest, JsonMethod, OverviewRequest, ReapCheck, ReapManyRequest, RepairRun, RepairStatus, SetBucket,
    StageRequest, StagedPlan, Status, Transfers, Users, UsersRequest,
};
use schema::indexes::{IndexesReply, IndexesRequest};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Client, Error, IntoBytes, deadline,
    driver::{
        Driver,
        jobs::{connection_lost, unanswered},
    },
};

/// A handle for administering one node, created by [`Client::node`].
#[derive(Clone, Debug)]
pub struct Node {
    client: Client,
    index: NodeIndex,
    timeout: Duration,
}

/// The records that one node holds for a key.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// Whether the node is an owner of the key.
    pub is_owner: bool,
    /// The record that the node holds as an owner.
    pub held: Held,
    /// The hints that the node holds for other owners of the key.
    pub hints: Vec<Hint>,
    /// The number of operations in flight on the node for the key's partition.
    pub running: u32,
}

/// A hint: a record that a fallback node holds for an owner.
#[derive(Clone, Debug)]
pub struct Hint {
    /// The owner that the hint is destined for.
    pub target: NodeId,
    /// The record.
    pub held: Held,
}

/// A record of a key on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Held {
    /// The node has no record.
    Absent,
    /// A valid record.
    Object {
        /// The record's causal context and versions, including tombstones and expired versions.
        object: Object,
        /// The record's checksum. Two nodes have the same checksum if and only if they hold the same versions.
        digest: u128,
    },
    /// A record that failed checksum verification, either on the node or in transit.
    Corrupt,
}

impl Client {
    /// Returns a handle to the node with this index in [`Client::ring`].
    pub fn node(&self, index: NodeIndex) -> Node {
        Node { client: self.clone(), index, timeout: self.shared().config.timeout }
    }
}

/// Calls a method of the node's administrative interface: writes the header and the request, and reads the reply. A
/// macro, because the generated types of requests and replies have no trait in common.
macro_rules! admin_call {
    ($node:ident, $method:ident, $request:expr) => {{
        let body = $request;
        let (id, budget) = ($node.id().await?, $node.timeout);
        let call = move |driver: Rc<Driver>| async move {
            let answer = driver.within(budget, async {
                let mut request = driver.admin(id).await?.$method();
                let mut wire = request.get().init_request();
                driver.header(budget).encode(wire.reborrow().init_header());
                convert::write_request(&body, wire);
                let response = request.send().promise.await.map_err(unanswered)?;
                let reply = response.get().and_then(|results| results.get_reply()).map_err(connection_lost)?;
                convert::read_reply(reply).map_err(Error::from_failure)
            });
            answer.await
        };
        $node.client.shared().on_thread(0, call).await?
    }};
}

impl Node {
    /// Returns the node's index.
    pub fn index(&self) -> NodeIndex {
        self.index
    }

    /// Overrides the client's timeout for calls made through this handle.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Returns the node's self-reported status.
    pub async fn status(&self) -> Result<Status, Error> {
        let (id, budget) = (self.id().await?, self.timeout);
        self.client.shared().on_thread(0, move |driver| driver.status(id, budget)).await?
    }

    /// Returns the status of the node's repairs.
    pub async fn repair_status(&self) -> Result<RepairStatus, Error> {
        admin_call!(self, repair_status_request, ())
    }

    /// Starts repairs on the node and returns their status without waiting for them to finish.
    pub async fn repair(&self, run: RepairRun) -> Result<RepairStatus, Error> {
        admin_call!(self, repair_run_request, run)
    }

    /// Returns the node's records for a key.
    pub async fn inspect(&self, bucket: &str, key: impl IntoBytes) -> Result<Inspection, Error> {
        let address = Address::new(Bytes::copy_from_slice(bucket.as_bytes()), key.into_bytes());
        let answer: convert::Inspection = admin_call!(self, inspect_request, address.clone())?;
        let hint = |(target, held)| Hint { target, held: Held::of(&address, held) };
        Ok(Inspection {
            is_owner: answer.is_owner,
            held: Held::of(&address, answer.record),
            hints: answer.hints.into_iter().map(hint).collect(),
            running: answer.running,
        })
    }

    /// The batch form of [`Node::inspect`], for up to 4,096 keys of a bucket. Returns each record's checksum and whether
    /// it may be removed. It does not report what prevents a removal.
    pub async fn check_reapable(&self, bucket: &str, keys: &[Bytes]) -> Result<Vec<ReapCheck>, Error> {
        let bucket = Bytes::copy_from_slice(bucket.as_bytes());
        let addresses = keys.iter().map(|key| Address::new(bucket.clone(), key.clone())).collect();
        let checks: Vec<_> = admin_call!(self, reap_many_request, ReapManyRequest { addresses })?;
        if checks.len() != keys.len() {
            return Err(Error::internal(format!(
                "the node reported on {} keys instead of {}",
                checks.len(),
                keys.len()
            )));
        }
        Ok(checks)
    }

    /// Stages ring changes on all reachable nodes and returns the plan for everything staged. No data moves until
    /// [`Node::commit`].
    pub async fn stage(&self, changes: Vec<Change>) -> Result<StagedPlan, Error> {
        admin_call!(self, stage_request, StageRequest { changes })
    }

    /// Returns the cluster's staged changes and their plan.
    pub async fn plan(&self) -> Result<StagedPlan, Error> {
        admin_call!(self, plan_request, ())
    }

    /// Discards all staged changes.
    pub async fn clear(&self) -> Result<StagedPlan, Error> {
        admin_call!(self, clear_request, ())
    }

    /// Stages changes that revert the newest layout to its predecessor, and returns their plan. If given, `epoch` must
    /// be that of the newest layout.
    pub async fn abort(&self, epoch: Option<u64>) -> Result<StagedPlan, Error> {
        admin_call!(self, abort_request, epoch.unwrap_or(0))
    }

    /// Commits a plan, either exactly as planned or not at all. This is idempotent: committing the same plan again
    /// returns the earlier result.
    pub async fn commit(&self, commit: CommitRequest) -> Result<CommitResult, Error> {
        admin_call!(self, commit_request, commit)
    }

    /// Commits new properties for one bucket, unless others are staged for it.
    /// Users who own the bucket may also call this.
    pub async fn set_bucket(&self, change: SetBucket) -> Result<CommitResult, Error> {
        admin_call!(self, set_bucket_request, change)
    }

    /// Returns the committed layouts that the node retains, oldest first.
    pub async fn history(&self) -> Result<Vec<HistoryEntry>, Error> {
        admin_call!(self, history_request, ())
    }

    /// Returns the partition transfers to and from the node.
    pub async fn transfers(&self) -> Result<Transfers, Error> {
        admin_call!(self, transfers_request, ())
    }

    /// Drains the node: it rejects new operations, so clients switch to other nodes immediately, but it keeps serving
    /// as a replica.
    ///
    /// Returns the number of operations still in flight. At 0, the process can be stopped without failing any request.
    pub async fn drain(&self) -> Result<u64, Error> {
        admin_call!(self, drain_request, false)
    }

    /// Makes the node accept operations again after [`Node::drain`].
    pub async fn undrain(&self) -> Result<u64, Error> {
        admin_call!(self, drain_request, true)
    }

    /// Applies the requested change, if any, and returns the cluster's users, their permissions and the bucket limits.
    /// A change takes effect on this node immediately and on the others shortly afterward. One that takes rights away
    /// waits for all members, and fails with `maybe_applied` if some have not confirmed it, although it is stored.
    pub async fn users(&self, request: UsersRequest) -> Result<Users, Error> {
        admin_call!(self, users_request, request)
    }

    /// Closes the connections named in the request, if any, and returns the clients connected to the node.
    pub async fn clients(&self, request: ClientsRequest) -> Result<Vec<ConnectedClient>, Error> {
        admin_call!(self, clients_request, request)
    }

    /// Returns the keys and buckets with the most client operations on this node since the last call with `begins` set.
    /// The node counts only for one minute after each call.
    pub async fn hot_keys(&self, begins: bool) -> Result<HotKeys, Error> {
        admin_call!(self, hot_keys_request, begins)
    }

    /// Returns the state of the cluster, which this node collects from all others. If they all respond, the result also
    /// reports, for each set of nodes in `absent`, how many owners the partitions would have left without those nodes.
    pub async fn overview(&self, absent: Vec<Vec<NodeId>>) -> Result<ClusterOverview, Error> {
        admin_call!(self, overview_request, OverviewRequest { absent })
    }

    /// Makes this node reject all further data from a replaced node that is offline, so that the replaced node cannot
    /// bring back reaped tombstones. Must be called on every node; `quorate reap` does so.
    pub async fn forget(&self, node: NodeId) -> Result<(), Error> {
        admin_call!(self, forget_request, node)
    }

    /// Finalizes a rolling upgrade and returns the cluster version. Afterward, no node can be downgraded to the
    /// previous release. Every member must be reachable and run the new release. Idempotent.
    pub async fn finalize_upgrade(&self) -> Result<ClusterVersion, Error> {
        admin_call!(self, finalize_upgrade_request, ())
    }

    /// Returns a page of the node's records. For `quorate backup`.
    #[doc(hidden)]
    pub async fn export_records(&self, request: convert::ExportRequest) -> Result<convert::ExportPage, Error> {
        admin_call!(self, export_records_request, request)
    }

    /// Merges records into the node's replicas during a restore. For `quorate backup`.
    #[doc(hidden)]
    pub async fn import_records(&self, epoch: u64, records: Vec<Bytes>) -> Result<(), Error> {
        admin_call!(self, import_records_request, ImportRequest { epoch, records })
    }

    async fn call_json(&self, method: JsonMethod, json: Bytes) -> Result<Bytes, Error> {
        match method {
            JsonMethod::Backups => admin_call!(self, backups_request, json),
            JsonMethod::Reaping => admin_call!(self, reaping_request, json),
            JsonMethod::Settings => admin_call!(self, settings_request, json),
            JsonMethod::BucketUsage => admin_call!(self, bucket_usage_request, json),
            JsonMethod::DropBucket => admin_call!(self, drop_bucket_request, json),
            JsonMethod::Compact => admin_call!(self, compact_request, json),
            JsonMethod::Autopilot => admin_call!(self, autopilot_request, json),
            JsonMethod::Load => admin_call!(self, load_request, json),
            JsonMethod::Regions => admin_call!(self, regions_request, json),
            JsonMethod::BucketOptions => admin_call!(self, bucket_options_request, json),
            JsonMethod::Diagnose => admin_call!(self, diagnose_request, json),
            JsonMethod::Indexes => admin_call!(self, indexes_request, json),
        }
    }

    /// Calls an administrative method whose request and reply are JSON. An older node fails with `unsupported`.
    #[doc(hidden)]
    pub async fn call_serialized<Reply: DeserializeOwned>(
        &self,
        method: JsonMethod,
        request: &impl Serialize,
    ) -> Result<Reply, Error> {
        let malformed = |error: serde_json::Error| Error::internal(format!("{method:?}: malformed JSON ({error})"));
        let reply = self.call_json(method, serde_json::to_vec(request).map_err(malformed)?.into()).await?;
        serde_json::from_slice(&reply).map_err(malformed)
    }

    pub(crate) async fn bucket_options(&self, request: &OptionsRequest) -> Result<OptionsReply, Error> {
        self.call_serialized(JsonMethod::BucketOptions, request).await
    }

    /// Lists or changes secondary indexes, and reports how far this node has built them.
    #[doc(hidden)]
    pub async fn indexes(&self, request: &IndexesRequest) -> Result<IndexesReply, Error> {
        self.call_serialized(JsonMethod::Indexes, request).await
    }

    pub(crate) async fn id(&self) -> Result<NodeId, Error> {
        self.client.shared().ready(deadline::after(self.timeout)).await?;
        let layout = self.client.cached_ring();
        let no_node = || Error::invalid(format!("the ring has no node {}", self.index.0));
        Ok(layout.member(self.index).ok_or_else(no_node)?.id)
    }
}

impl Held {
    /// Decodes the object in a record, if the record passes its checksum and belongs to this key.
    fn of(address: &Address, held: convert::InspectedRecord) -> Self {
        match held {
            convert::InspectedRecord::Absent => Self::Absent,
            convert::InspectedRecord::Corrupt => Self::Corrupt,
            convert::InspectedRecord::Record(bytes) => match record::decode(&StoreKey(address.store_key.0), &bytes) {
                Ok(record) if record.is_of(address) => Self::Object { object: record.object, digest: record.digest },
                Ok(_) | Err(_) => Self::Corrupt,
            },
        }
    }
}
