//! Implements the `Admin` RPC interface: operators' requests about this node and the ring. They are rare, and the cost
//! of each is bounded.

mod autopilot;
mod backups;
mod bucket_options;
mod diagnosis;
mod indexes;
mod reaping;
mod regions;
mod revocations;
mod ring_changes;
mod settings;

use std::{cell::Cell, rc::Rc, sync::Arc};

use bytes::Bytes;
use capnp::Error;
use control::ring::{buckets, commit, descriptions, overview, plan, rollout};
use dynamo::{
    ident::NodeId,
    layout::{ConflictRule, View},
    operation::{Address, ErrorCode, Failure},
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
};
use reports::{
    compact::{CompactReport, CompactRequest},
    load::{LoadRequest, NodeLoad},
};
use schema::{
    admin_capnp::admin,
    convert::{
        ClientsRequest, CommitRequest, CommitResult, ConnectedClient, ExportPage, ExportRequest, INSPECT_BYTES_MAX,
        ImportRequest, InspectedRecord, Inspection, LIST_MAX, OverviewRequest, ReapManyRequest, RepairRun,
        RepairStatus, ReplyHeader, SetBucket, StageRequest, Users, UsersRequest, decode_json_request, read_request,
        write_reply,
    },
};
use server::{
    access::{Caller, audit, describe, hide_from},
    membership::unblocked,
    rpc::Arrival,
    worker::Driver,
};
use store::{CompactionScope, CompactionStatus};
use tokio::sync::{Mutex, MutexGuard};
use wire::ConnectionHandle;

use crate::{buckets::BucketPages, host::NodeHost};

/// The `Admin` interface of one connection.
pub(super) struct Admin {
    driver: Rc<Driver>,
    connection: ConnectionHandle,
    /// The authenticated client; `None` if the caller is another node.
    caller: Option<Rc<Caller>>,
    /// Held during an inspection, an export or a diagnosis.
    turn: Mutex<()>,
    /// True once this connection's export of records has been written to the audit log.
    has_exported: Cell<bool>,
    buckets: BucketPages,
}

impl Admin {
    /// Makes the interface for a connection.
    pub(super) fn new(driver: Rc<Driver>, connection: ConnectionHandle, caller: Option<Rc<Caller>>) -> Self {
        let buckets = BucketPages::new(&driver, caller.clone());
        let (turn, has_exported) = Default::default();
        Self { driver, connection, caller, buckets, turn, has_exported }
    }

    /// Writes an action to the audit log.
    fn audit(&self, action: Option<String>) {
        if let (Some(caller), Some(action)) = (&self.caller, action) {
            audit(caller, &action);
        }
    }

    /// Records the caller as the author of a commit, for the ring's history.
    async fn note_author(&self, decision: &Result<CommitResult, Failure>) {
        let author = self.caller.as_ref().map_or("", |caller| caller.user()).to_owned();
        if let (Ok(CommitResult { epoch, is_conflict: false, .. }), false) = (decision, author.is_empty()) {
            let (epoch, access) = (*epoch, Arc::clone(&self.driver.node.access));
            // Disk I/O must not block this thread.
            let _ = tokio::task::spawn_blocking(move || access.note_commit(epoch, &author)).await;
        }
    }

    async fn decide_bucket(&self, change: SetBucket) -> Result<CommitResult, Failure> {
        let node = &self.driver.node;
        if let Some(caller) = &self.caller {
            caller.check_properties(&change.bucket, &node.membership.layout())?;
        }
        let action = descriptions::bucket(&change.bucket, &change.properties);
        if node.membership.regions.role().is_linked {
            return self.set_bucket_in_regions(change, action).await;
        }
        let strong = (change.properties.conflict_rule == ConflictRule::Strong).then(|| change.bucket.clone());
        let (host, author) = (
            NodeHost::reusing(node, self.driver.open_connections()),
            self.caller.as_ref().map_or("", |caller| caller.user()),
        );
        let decision = buckets::set_bucket(&host, change, author).await;
        match &decision {
            Ok(decided) if decided.changes.is_empty() => {}
            Ok(_) => {
                self.audit(Some(format!("setBucket: {action}")));
                self.note_author(&decision).await;
            }
            Err(failure) => {
                self.audit(failure.maybe_applied.then(|| format!("setBucket (may have been applied): {action}")))
            }
        }
        let decided = decision?;
        rollout::confirm(&host, decided.epoch, strong.as_deref()).await?;
        Ok(decided)
    }

    async fn decide_plan(&self, commit: CommitRequest) -> Result<CommitResult, Failure> {
        let host = NodeHost::new(&self.driver.node);
        self.audit(commit.without_acceptors.then(|| "commit without acceptors".to_owned()));
        let decision = commit::commit(&host, commit).await;
        self.note_author(&decision).await;
        let decided = decision?;
        rollout::confirm_commit(&host, &decided).await?;
        if host.ring_snapshot().is_large() {
            tokio::task::spawn_local(async move { commit::announce(&host).await });
        }
        Ok(decided)
    }

    async fn change_users(&self, request: UsersRequest) -> Result<Users, Failure> {
        self.check_change(&request)?;
        let node = &self.driver.node;
        // A change in a closed region might never reach the others.
        if !matches!(request, UsersRequest::List) {
            node.membership.regions.role().check_open()?;
        }
        let (access, action) = (Arc::clone(&node.access), describe(&request));
        let is_revocation = revocations::is_revocation(&request);
        // Audit afterwards, when the names have been validated.
        let mut users = unblocked(move || access.users(request)).await?;
        self.audit(action);
        if let Some(caller) = &self.caller {
            hide_from(caller, &mut users);
        }
        if is_revocation {
            revocations::confirm(&NodeHost::new(node)).await?;
        }
        Ok(users)
    }

    /// Checks the caller's permissions. Users also require a cluster secret, or anyone could impersonate a node.
    fn check_change(&self, request: &UsersRequest) -> Result<(), Failure> {
        self.caller.as_ref().map_or(Ok(()), |caller| caller.check_request(request))?;
        if !matches!(request, UsersRequest::User(change) if !change.is_removal) {
            return Ok(());
        }
        if self.driver.node.membership.secrets.known().current.is_default() {
            return Err(Failure::new(
                ErrorCode::InvalidRequest,
                "the cluster still uses the public default secret, so anyone could impersonate a node; nothing was \
                 changed. Set cluster.secret on all nodes first",
            ));
        }
        if self.driver.ring_snapshot().me.is_none() {
            let message = "this node is not in the ring yet; nothing was changed. Use another node";
            return Err(Failure::new(ErrorCode::Unavailable, message));
        }
        Ok(())
    }

    /// The local replica's view of the key's partition. These requests involve no quorum.
    fn view(&self, address: &Address) -> View {
        let known = self.driver.ring_snapshot();
        let layout = known.layout();
        let assumed = layout.view(layout.partition(&address.store_key.id()));
        self.driver.node.store.partition_status(assumed.bits, assumed.prefix).map_or(assumed, |status| status.view)
    }

    /// Everything that this node has stored for a key.
    async fn inspect_key(&self, address: &Address) -> Result<Inspection, Failure> {
        let _turn = self.take_turn().await;
        // A new region may receive records before the users that protect them.
        if self.driver.node.access.is_open() {
            self.driver.node.membership.regions.role().check_open()?;
        }
        let view = self.view(address);
        let is_owner = self.owns(view);
        let held = match is_owner.then(|| self.held(address, view)).transpose()? {
            Some(InspectedRecord::Record(bytes)) => {
                InspectedRecord::Record(record::as_inspected(&address.store_key, bytes))
            }
            other => other.unwrap_or(InspectedRecord::Absent),
        };
        let inspection =
            Inspection { is_owner, record: held, hints: self.hints(address)?, running: self.running(view).await? };
        match inspection.record_bytes() {
            bytes if bytes > INSPECT_BYTES_MAX => Err(Failure::new(
                ErrorCode::TooLarge,
                format!("this node holds {bytes} bytes for the key, but a response is limited to {INSPECT_BYTES_MAX}"),
            )),
            _ => Ok(inspection),
        }
    }

    fn held(&self, address: &Address, view: View) -> Result<InspectedRecord, Failure> {
        let question = ReplicaRequest { view, store_key: address.store_key, action: ReplicaAction::Read };
        let node = &self.driver.node;
        let result = node.store.snapshot().read(&question);
        if result == ReplicaReply::Corrupt && node.store.is_sound(&address.store_key) {
            node.maintenance.corrupt(address.store_key);
        }
        held(result)
    }

    /// The hints that this node keeps for the key.
    fn hints(&self, address: &Address) -> Result<Vec<(NodeId, InspectedRecord)>, Failure> {
        let kept = self.driver.node.store.hints().hints_for_key(&address.store_key)?;
        let verified = |record: Bytes| match record::verify(&address.store_key, &record) {
            Ok(_) => InspectedRecord::Record(record::as_inspected(&address.store_key, record)),
            Err(_) => InspectedRecord::Corrupt,
        };
        Ok(kept.into_iter().map(|(target, record)| (target, verified(record))).collect())
    }

    async fn running(&self, view: View) -> Result<u32, Failure> {
        let unknown = || {
            Failure::new(
                ErrorCode::Overloaded,
                "not all workers of this node reported their running operations; nothing was done, try again",
            )
        };
        let running = self.driver.node.worker_tasks.running(view.prefix).await.ok_or_else(unknown)?;
        // Sync and rebuild count as in flight, because they may write a record that they read earlier. So does a
        // pending handoff from a former owner, which may bring back an old value.
        let repairs = usize::from(self.driver.node.maintenance.works_on(view.prefix));
        let is_owner = self.owns(view);
        let leaving = usize::from(!is_owner && self.driver.node.store.has_leftover_records(&view));
        Ok(u32::try_from(running + repairs + leaving).unwrap_or(u32::MAX))
    }

    /// Fails while the node shuts down.
    fn serving(&self) -> Result<&Self, Failure> {
        self.driver.node.lifecycle.check_serving().map(|()| self)
    }

    /// Backpressure: a reply may have megabytes, so a caller that does not read must not make this node build several.
    async fn take_turn(&self) -> MutexGuard<'_, ()> {
        let turn = self.turn.lock().await;
        self.connection.wait_for_outgoing_space().await;
        turn
    }

    fn header(&self, arrival: &Arrival<'_>) -> ReplyHeader {
        arrival.reply_header(&self.driver.node.client_limit)
    }

    fn owns(&self, view: View) -> bool {
        let known = self.driver.ring_snapshot();
        known.layout().owners(view.prefix).any(|owner| Some(owner) == known.me)
    }

    async fn answer_load(&self, request: LoadRequest) -> Result<NodeLoad, Failure> {
        self.driver.node.load(request)
    }

    async fn answer_compact(&self, request: CompactRequest) -> Result<CompactReport, Failure> {
        let compactor = self.driver.node.store.compactor();
        let CompactionStatus { id, is_running, copied_bytes, total_bytes, freed_bytes, errors } = match request {
            CompactRequest::Start => {
                self.audit(Some("compact".to_owned()));
                compactor.request(CompactionScope::All)
            }
            CompactRequest::Status => compactor.status(),
        };
        Ok(CompactReport { id, is_running, copied_bytes, total_bytes, freed_bytes, errors })
    }

    fn begin_repairs(&self, run: RepairRun) -> RepairStatus {
        self.driver.node.maintenance.run(run);
        if run.accept_loss {
            self.driver.node.maintenance.accept_loss();
        }
        self.driver.node.repair_status()
    }

    async fn export_in_turn(&self, request: ExportRequest) -> Result<ExportPage, Failure> {
        let _turn = self.take_turn().await;
        self.serving()?.export_counted(request).await
    }

    fn list_clients(&self, request: &ClientsRequest) -> Vec<ConnectedClient> {
        let whose = format!("{}{}", request.end_user, request.end_address);
        self.audit((!whose.is_empty()).then(|| format!("end connections of {whose:?}")));
        let mut clients = self.driver.node.access.clients.list(request);
        clients.truncate(LIST_MAX);
        clients
    }

    /// Returns the number of operations in flight.
    fn send_clients_away(&self, is_undone: bool) -> Result<u64, Failure> {
        // Undoing the drain does not stop a shutdown.
        if is_undone {
            self.serving()?;
        }
        self.driver.node.lifecycle.send_clients_away(!is_undone);
        Ok(self.driver.node.counters.iter().map(|counters| counters.client_operations_in_flight.read()).sum())
    }
}

/// Implements methods whose requests and replies are JSON: `method(Params, Results): decoder => handler`.
macro_rules! json_methods {
    ($($method:ident($params:ident, $results:ident): $decode:ident => $($handler:ident).+,)+) => {$(
        async fn $method(self: Rc<Self>, params: admin::$params, mut wire: admin::$results) -> Result<(), Error> {
            let arrival = Arrival::now(&self.driver);
            let json: Result<Bytes, _> = arrival.lifecycle().check_serving().and($decode(params.get()?.get_request()?));
            let reply = async {
                let request = serde_json::from_slice(&json?).map_err(invalid_json)?;
                serde_json::to_vec(&self.$($handler).+(request).await?)
                    .map_err(|error| Failure::new(ErrorCode::Internal, error.to_string()))
            };
            write_reply(&reply.await.map(Bytes::from), &self.header(&arrival), wire.get().init_reply());
            Ok(())
        }
    )+};
}

/// Implements methods whose requests and replies are schema structs: `method(Params, Results): |admin, request| reply`.
macro_rules! methods {
    ($($method:ident($params:ident, $results:ident): |$admin:ident, $request:ident: $type:ty| $reply:expr,)+) => {$(
        async fn $method(self: Rc<Self>, params: admin::$params, mut wire: admin::$results) -> Result<(), Error> {
            let arrival = Arrival::now(&self.driver);
            let request = read_request::<$type>(params.get()?.get_request()?);
            drop(params);
            let $admin = &*self;
            let reply = async {
                let $request = request?;
                $reply
            };
            write_reply(&reply.await, &self.header(&arrival), wire.get().init_reply());
            Ok(())
        }
    )+};
}

impl admin::Server for Admin {
    json_methods! {
        autopilot(AutopilotParams, AutopilotResults): decode_json_request => answer_autopilot,
        // A request may contain the whole user table, so only the frame size limits it.
        backups(BackupsParams, BackupsResults): read_request => answer_backups,
        bucket_options(BucketOptionsParams, BucketOptionsResults): decode_json_request => answer_bucket_options,
        bucket_usage(BucketUsageParams, BucketUsageResults): decode_json_request => buckets.count,
        compact(CompactParams, CompactResults): decode_json_request => answer_compact,
        diagnose(DiagnoseParams, DiagnoseResults): decode_json_request => answer_diagnose,
        drop_bucket(DropBucketParams, DropBucketResults): decode_json_request => buckets.delete,
        indexes(IndexesParams, IndexesResults): decode_json_request => answer_indexes,
        load(LoadParams, LoadResults): decode_json_request => answer_load,
        reaping(ReapingParams, ReapingResults): decode_json_request => answer_reaping,
        regions(RegionsParams, RegionsResults): decode_json_request => answer_regions,
        settings(SettingsParams, SettingsResults): decode_json_request => answer_settings,
    }

    methods! {
        abort(AbortParams, AbortResults): |admin, epoch: u64| ring_changes::abort(&admin.driver.node, epoch).await,
        clear(ClearParams, ClearResults): |admin, _request: ()| ring_changes::clear(&admin.driver.node).await,
        clients(ClientsParams, ClientsResults): |admin, request: ClientsRequest| Ok(admin.list_clients(&request)),
        commit(CommitParams, CommitResults): |admin, commit: CommitRequest| admin.decide_plan(commit).await,
        drain(DrainParams, DrainResults): |admin, is_undone: bool| admin.send_clients_away(is_undone),
        export_records(ExportRecordsParams, ExportRecordsResults):
            |admin, request: ExportRequest| admin.export_in_turn(request).await,
        finalize_upgrade(FinalizeUpgradeParams, FinalizeUpgradeResults):
            |admin, _request: ()| super::finalize::finalize(&admin.driver.node).await,
        forget(ForgetParams, ForgetResults): |admin, node: NodeId| ring_changes::forget(&admin.driver.node, node).await,
        history(HistoryParams, HistoryResults): |admin, _request: ()| ring_changes::history(&admin.driver.node).await,
        hot_keys(HotKeysParams, HotKeysResults):
            |admin, begins: bool| Ok(admin.driver.node.hot_keys.ask(admin.driver.now(), begins)),
        import_records(ImportRecordsParams, ImportRecordsResults):
            |admin, request: ImportRequest| admin.serving()?.import(request.epoch, request.records).await,
        inspect(InspectParams, InspectResults): |admin, address: Address| admin.serving()?.inspect_key(&address).await,
        overview(OverviewParams, OverviewResults):
            |admin, request: OverviewRequest| overview::overview(&NodeHost::new(&admin.driver.node), request.absent).await,
        plan(PlanParams, PlanResults): |admin, _request: ()| plan::staging(&NodeHost::new(&admin.driver.node)).await,
        reap_many(ReapManyParams, ReapManyResults):
            |admin, request: ReapManyRequest| admin.serving()?.check_reapable(&request).await,
        repair_run(RepairRunParams, RepairRunResults): |admin, run: RepairRun| Ok(admin.serving()?.begin_repairs(run)),
        repair_status(RepairStatusParams, RepairStatusResults):
            |admin, _request: ()| Ok(admin.driver.node.repair_status()),
        set_bucket(SetBucketParams, SetBucketResults): |admin, change: SetBucket| admin.decide_bucket(change).await,
        stage(StageParams, StageResults):
            |admin, request: StageRequest| ring_changes::stage(&admin.driver.node, request.changes).await,
        transfers(TransfersParams, TransfersResults):
            |admin, _request: ()| Ok(ring_changes::transfers(&admin.driver.node)),
        users(UsersParams, UsersResults): |admin, request: UsersRequest| admin.change_users(request).await,
    }
}

fn invalid_json(error: serde_json::Error) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, format!("json: {error}; nothing was done"))
}

fn held(result: ReplicaReply) -> Result<InspectedRecord, Failure> {
    match result {
        ReplicaReply::Record(record) => Ok(InspectedRecord::Record(record)),
        ReplicaReply::Absent => Ok(InspectedRecord::Absent),
        ReplicaReply::Corrupt => Ok(InspectedRecord::Corrupt),
        ReplicaReply::Failed(failure) => Err(failure),
        ReplicaReply::Stale(_) => {
            Err(Failure::new(ErrorCode::StaleView, "the view of the partition has changed on this node; try again"))
        }
        ReplicaReply::Digest(_)
        | ReplicaReply::Stored
        | ReplicaReply::Minted(_)
        | ReplicaReply::NeedsQuorumRead
        | ReplicaReply::Moved { .. } => Err(Failure::new(
            ErrorCode::Internal,
            "the store returned the wrong kind of result for a read; please report this bug",
        )),
    }
}
