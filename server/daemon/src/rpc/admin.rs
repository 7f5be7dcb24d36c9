//! Implements the `Admin` RPC interface: operators' requests about this node and the ring. They are rare, and the cost
//! of each is bounded.

mod autopilot;
mod backups;
mod bucket_options;
mod diagnosis;
mod reaping;
mod regions;
mod ring_changes;
mod settings;

use std::{cell::Cell, rc::Rc, sync::Arc};

use capnp::Error;
use control::ring::{buckets, commit, descriptions, overview, plan, rollout};
use dynamo::{
    access::Role,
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
    admin_capnp::{admin, plan_reply},
    convert::{
        ClientsRequest, ClusterOverview, CommitRequest, CommitResult, ConnectedClient, ExportPage, ExportRequest,
        INSPECT_BYTES_MAX, InspectedRecord, Inspection, ReapManyRequest, RepairRun, RepairStatus, ReplyHeader,
        SetBucket, StagedPlan, TokenOnly, Users, UsersRequest, decode_absent, decode_changes, decode_forget,
        decode_import, decode_inspect, decode_json_request, decode_long_json_request, encode_drained, encode_finalized,
        encode_forgotten, encode_history, encode_imported, encode_json_reply, encode_reapable,
    },
};
use server::{
    access::{Caller, audit, describe, hide_from},
    membership::unblocked,
    rpc::{Arrival, unreadable},
    worker::Driver,
};
use store::{CompactionScope, CompactionStatus};
use tokio::sync::Mutex;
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

    async fn decide_plan(&self, commit: CommitRequest, is_recovery: bool) -> Result<CommitResult, Failure> {
        let host = NodeHost::new(&self.driver.node);
        self.audit(is_recovery.then(|| "commit without acceptors".to_owned()));
        let decision = commit::commit_or_recover(&host, commit, is_recovery).await;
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
        // Audit afterwards, when the names have been validated.
        unblocked(move || access.users(request)).await.inspect(|_| self.audit(action))
    }

    async fn change_token_only(&self, change: TokenOnly) -> Result<Users, Failure> {
        self.caller.as_ref().map_or(Ok(()), |caller| caller.check(Role::Operator, "*"))?;
        let node = &self.driver.node;
        node.membership.regions.role().check_open()?;
        let method = if change.is_token_only { "token" } else { "any" };
        let (access, action) = (Arc::clone(&node.access), format!("change user {}: method {method}", change.user));
        let changed = unblocked(move || access.set_token_only(&change).and_then(|()| access.users(UsersRequest::List)));
        changed.await.inspect(|_| self.audit(Some(action)))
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
            return Err(Failure { retryable: true, ..Failure::new(ErrorCode::Unavailable, message) });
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
        // A new region may receive records before the users that protect them.
        if self.driver.node.access.is_open() {
            self.driver.node.membership.regions.role().check_open()?;
        }
        let view = self.view(address);
        let is_owner = self.owns(view);
        let held = match is_owner.then(|| self.held(address, view)).transpose()? {
            Some(InspectedRecord::Record(bytes)) => {
                InspectedRecord::Record(record::without_guard(&address.store_key, bytes))
            }
            other => other.unwrap_or(InspectedRecord::Absent),
        };
        let inspection =
            Inspection { is_owner, record: held, hints: self.hints(address)?, running: self.running(view).await? };
        match inspection.record_bytes() {
            bytes if bytes > INSPECT_BYTES_MAX => Err(Failure::with_message(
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
        let verified = |record: bytes::Bytes| match record::verify(&address.store_key, &record) {
            Ok(_) => InspectedRecord::Record(record::without_guard(&address.store_key, record)),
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

    /// Writes the staged changes and their plan, or the failure.
    fn encode_plan(&self, arrival: &Arrival<'_>, staging: Result<StagedPlan, Failure>, wire: plan_reply::Builder<'_>) {
        let header = self.header(arrival);
        match staging {
            Ok(staging) => staging.encode(&header, wire),
            Err(failure) => StagedPlan::encode_failure(&header, &failure, wire),
        }
    }

    fn begin_repairs(&self, run: RepairRun, accepts_loss: bool) -> RepairStatus {
        self.driver.node.maintenance.run(run);
        if accepts_loss {
            self.driver.node.maintenance.accept_loss();
        }
        self.driver.node.repair_status()
    }
}

/// Implements methods whose requests and replies are JSON: `method(Params, Results): decoder => handler`.
macro_rules! json_methods {
    ($($method:ident($params:ident, $results:ident): $decode:ident => $($handler:ident).+,)+) => {$(
        async fn $method(self: Rc<Self>, params: admin::$params, mut wire: admin::$results) -> Result<(), Error> {
            let arrival = Arrival::now(&self.driver);
            let json = arrival.lifecycle().check_serving().and($decode(params.get()?.get_request()?));
            let reply = async {
                let request = serde_json::from_slice(&json?).map_err(invalid_json)?;
                serde_json::to_vec(&self.$($handler).+(request).await?)
                    .map_err(|error| Failure::with_message(ErrorCode::Internal, error.to_string()))
            };
            encode_json_reply(&reply.await, &self.header(&arrival), wire.get().init_reply());
            Ok(())
        }
    )+};
}

impl admin::Server for Admin {
    json_methods! {
        autopilot(AutopilotParams, AutopilotResults): decode_json_request => answer_autopilot,
        backups(BackupsParams, BackupsResults): decode_long_json_request => answer_backups,
        bucket_options(BucketOptionsParams, BucketOptionsResults): decode_json_request => answer_bucket_options,
        bucket_usage(BucketUsageParams, BucketUsageResults): decode_json_request => buckets.count,
        compact(CompactParams, CompactResults): decode_json_request => answer_compact,
        diagnose(DiagnoseParams, DiagnoseResults): decode_json_request => answer_diagnose,
        drop_bucket(DropBucketParams, DropBucketResults): decode_json_request => buckets.delete,
        load(LoadParams, LoadResults): decode_json_request => answer_load,
        reaping(ReapingParams, ReapingResults): decode_json_request => answer_reaping,
        regions(RegionsParams, RegionsResults): decode_json_request => answer_regions,
        settings(SettingsParams, SettingsResults): decode_json_request => answer_settings,
    }

    async fn repair_status(
        self: Rc<Self>,
        _: admin::RepairStatusParams,
        mut wire: admin::RepairStatusResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        self.driver.node.repair_status().encode(&self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn repair_run(
        self: Rc<Self>,
        params: admin::RepairRunParams,
        mut wire: admin::RepairRunResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let request = params.get()?.get_request()?;
        let (run, accepts_loss) = (RepairRun::decode(request), request.get_accept_loss());
        let status = arrival.lifecycle().check_serving().map(|()| self.begin_repairs(run, accepts_loss));
        let header = self.header(&arrival);
        match status {
            Ok(status) => status.encode(&header, wire.get().init_reply()),
            Err(failure) => RepairStatus::encode_failure(&header, &failure, wire.get().init_reply()),
        }
        Ok(())
    }

    async fn inspect(
        self: Rc<Self>,
        params: admin::InspectParams,
        mut wire: admin::InspectResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let address = arrival.lifecycle().check_serving().and(decode_inspect(params.get()?.get_request()?));
        drop(params);
        // Backpressure: a reply may have megabytes, so a caller that does not read must not make this node build
        // several.
        let _turn = self.turn.lock().await;
        self.connection.wait_for_outgoing_space().await;
        let inspection = async { self.inspect_key(&address?).await }.await;
        let header = self.header(&arrival);
        match inspection {
            Ok(inspection) => inspection.encode(&header, wire.get().init_reply()),
            Err(failure) => Inspection::encode_failure(&header, &failure, wire.get().init_reply()),
        }
        Ok(())
    }

    async fn reap_many(
        self: Rc<Self>,
        params: admin::ReapManyParams,
        mut wire: admin::ReapManyResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let many = arrival.lifecycle().check_serving().and(ReapManyRequest::decode(params.get()?.get_request()?));
        drop(params);
        let results = async { self.check_reapable(&many?).await }.await;
        encode_reapable(&self.header(&arrival), &results, wire.get().init_reply());
        Ok(())
    }

    async fn export_records(
        self: Rc<Self>,
        params: admin::ExportRecordsParams,
        mut wire: admin::ExportRecordsResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        // As for `inspect`: a caller that does not read must not make this node build many pages.
        let _turn = self.turn.lock().await;
        self.connection.wait_for_outgoing_space().await;
        let request = arrival.lifecycle().check_serving().and(ExportRequest::decode(params.get()?.get_request()?));
        let page = async { self.export_counted(request?).await }.await;
        ExportPage::encode(&page, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn import_records(
        self: Rc<Self>,
        params: admin::ImportRecordsParams,
        mut wire: admin::ImportRecordsResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let imported = match arrival.lifecycle().check_serving().and(decode_import(params.get()?.get_request()?)) {
            Ok((epoch, records)) => self.import(epoch, records).await,
            Err(failure) => Err(failure),
        };
        encode_imported(&imported, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn stage(self: Rc<Self>, params: admin::StageParams, mut wire: admin::StageResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let changes = params.get()?.get_request()?.get_changes().map_err(|error| unreadable(&error));
        let changes = changes.and_then(decode_changes);
        drop(params);
        let staging = async { ring_changes::stage(&self.driver.node, changes?).await }.await;
        self.encode_plan(&arrival, staging, wire.get().init_reply());
        Ok(())
    }

    async fn plan(self: Rc<Self>, _: admin::PlanParams, mut wire: admin::PlanResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let staging = plan::staging(&NodeHost::new(&self.driver.node)).await;
        self.encode_plan(&arrival, staging, wire.get().init_reply());
        Ok(())
    }

    async fn clear(self: Rc<Self>, _: admin::ClearParams, mut wire: admin::ClearResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let staging = ring_changes::clear(&self.driver.node).await;
        self.encode_plan(&arrival, staging, wire.get().init_reply());
        Ok(())
    }

    async fn abort(self: Rc<Self>, params: admin::AbortParams, mut wire: admin::AbortResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let epoch = params.get()?.get_request()?.get_epoch();
        drop(params);
        let staging = ring_changes::abort(&self.driver.node, epoch).await;
        self.encode_plan(&arrival, staging, wire.get().init_reply());
        Ok(())
    }

    async fn commit(self: Rc<Self>, params: admin::CommitParams, mut wire: admin::CommitResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let commit = CommitRequest::decode(params.get()?.get_request()?);
        let is_recovery = params.get()?.get_request()?.get_without_acceptors();
        drop(params);
        let decision = async { self.decide_plan(commit?, is_recovery).await }.await;
        CommitResult::encode(&decision, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn set_bucket(
        self: Rc<Self>,
        params: admin::SetBucketParams,
        mut wire: admin::SetBucketResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let wanted = SetBucket::decode(params.get()?.get_request()?);
        drop(params);
        let decision = async { self.decide_bucket(wanted?).await }.await;
        CommitResult::encode(&decision, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn finalize_upgrade(
        self: Rc<Self>,
        _: admin::FinalizeUpgradeParams,
        mut wire: admin::FinalizeUpgradeResults,
    ) -> Result<(), Error> {
        let (arrival, node) = (Arrival::now(&self.driver), &self.driver.node);
        let version = super::finalize::finalize(node).await;
        encode_finalized(&version, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn history(self: Rc<Self>, _: admin::HistoryParams, mut wire: admin::HistoryResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let history = ring_changes::history(&self.driver.node).await;
        encode_history(&history, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn transfers(
        self: Rc<Self>,
        _: admin::TransfersParams,
        mut wire: admin::TransfersResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let transfers = ring_changes::transfers(&self.driver.node);
        transfers.encode(&self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn overview(
        self: Rc<Self>,
        params: admin::OverviewParams,
        mut wire: admin::OverviewResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let absent = decode_absent(params.get()?.get_request()?);
        drop(params);
        let overview = async { overview::overview(&NodeHost::new(&self.driver.node), absent?).await }.await;
        ClusterOverview::encode(&overview, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn forget(self: Rc<Self>, params: admin::ForgetParams, mut wire: admin::ForgetResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let node = decode_forget(params.get()?.get_request()?);
        drop(params);
        let forgotten = async { ring_changes::forget(&self.driver.node, node?).await }.await;
        encode_forgotten(&forgotten, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn users(self: Rc<Self>, params: admin::UsersParams, mut wire: admin::UsersResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let request = params.get()?.get_request()?;
        let (token_only, request) = (TokenOnly::decode(request), UsersRequest::decode(request));
        drop(params);
        let mut users = match (token_only, request) {
            (Some(Ok(change)), _) => self.change_token_only(change).await,
            (None, Ok(request)) => self.change_users(request).await,
            (Some(Err(failure)), _) | (None, Err(failure)) => Err(failure),
        };
        if let (Some(caller), Ok(users)) = (&self.caller, &mut users) {
            hide_from(caller, users);
        }
        let (node, mut reply) = (&self.driver.node, wire.get().init_reply());
        Users::encode(&users, &self.header(&arrival), reply.reborrow());
        TokenOnly::encode_names(&node.access.token_only_users(self.caller.as_deref()), reply);
        Ok(())
    }

    async fn clients(
        self: Rc<Self>,
        params: admin::ClientsParams,
        mut wire: admin::ClientsResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let request = ClientsRequest::decode(params.get()?.get_request()?);
        let clients = request.map(|request| {
            let ClientsRequest { end_user, end_address } = &request;
            let is_ending = !end_user.is_empty() || !end_address.is_empty();
            let whose = format!("{end_user}{end_address}");
            self.audit(is_ending.then(|| format!("end connections of {whose:?}")));
            self.driver.node.access.clients.list(&request)
        });
        ConnectedClient::encode_all(&clients, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn hot_keys(
        self: Rc<Self>,
        params: admin::HotKeysParams,
        mut wire: admin::HotKeysResults,
    ) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let begins = params.get()?.get_request()?.get_begin();
        drop(params);
        let counted = self.driver.node.hot_keys.ask(self.driver.now(), begins);
        counted.encode(&self.header(&arrival), wire.get().init_reply());
        Ok(())
    }

    async fn drain(self: Rc<Self>, params: admin::DrainParams, mut wire: admin::DrainResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let node = &self.driver.node;
        let is_undone = params.get()?.get_request()?.get_undo();
        // Undoing the drain does not stop a shutdown.
        let in_flight = if is_undone { arrival.lifecycle().check_serving() } else { Ok(()) }.map(|()| {
            node.lifecycle.send_clients_away(!is_undone);
            node.counters.iter().map(|counters| counters.client_operations_in_flight.read()).sum()
        });
        encode_drained(&in_flight, &self.header(&arrival), wire.get().init_reply());
        Ok(())
    }
}

fn invalid_json(error: serde_json::Error) -> Failure {
    Failure::with_message(ErrorCode::InvalidRequest, format!("json: {error}; nothing was done"))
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
