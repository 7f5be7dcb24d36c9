//! The HTTP routes for cluster administration. They mirror the commands `status`, `ring`, `repair`, `clients`, `bucket`,
//! `node`, `upgrade` and `region`, with the same JSON output and the same checks.

pub(super) mod autopilot;
pub(super) mod bucket_settings;
mod fields;
pub(super) mod indexes;
pub(super) mod load;
pub(super) mod users;

use std::{convert::Infallible, time::Duration};

use admin::{
    AdminError, ErrorKind, backup, bucket,
    client::{ClientsRequest, ClusterConnection, CommitRequest, RepairRun},
    clients,
    drain::DrainRequest,
    regions,
    repair::{self, RepairReport},
    ring::{self, names::Names, staged_plan, transfers::TransfersReport},
    status, upgrade,
};
use axum::{
    body::{Body, to_bytes},
    extract::Path,
    http::{HeaderValue, Method, Response, header},
};
use dynamo::{
    layout::REPLICAS_MAX,
    staging::{Change, Subject},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{runtime::Handle, sync::oneshot, task::spawn_blocking, time::timeout};

use super::{
    call::Call,
    keys::json_response,
    parameters::{Parameters, bucket_of},
    problem::Problem,
};

/// Maximum body size of an administrative request.
const BODY_BYTES: usize = 64 << 10;

/// The timeout for receiving that body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of a query to all nodes. The slowest query counts the keys of a large bucket.
const TIMEOUT: Duration = Duration::from_secs(60);

type Answer = Result<Response<Body>, Problem>;

impl Call {
    /// Runs an action that involves several nodes, on behalf of the caller. It runs to completion even if the caller
    /// disconnects, because a drain that would leave too few nodes serving is rolled back in its last step.
    async fn ask<T: Serialize>(
        self,
        work: impl AsyncFnOnce(&ClusterConnection) -> Result<T, AdminError> + Send + 'static,
    ) -> Answer {
        self.parameters(&[])?;
        let connection = self.gateway.audited_session(&self.origin, &self.head.headers).await?;
        // These futures are not `Send`, and are rare, so each gets a blocking thread.
        let runtime = Handle::current();
        let done = spawn_blocking(move || runtime.block_on(work(&connection)).map(|report| json!(report))).await;
        let done = done.map_err(|error| Problem::new("internal", error.to_string()).unknown())?;
        done.map(|value| answer(&value)).map_err(|error| Problem::of_admin(&error))
    }

    /// Like `ask`, for a read-only request, which is canceled when the caller disconnects.
    async fn query<T: Serialize>(
        self,
        work: impl AsyncFnOnce(&ClusterConnection) -> Result<T, AdminError> + Send + 'static,
    ) -> Answer {
        let (waits, gone) = oneshot::channel::<Infallible>();
        let found = self.ask(async move |connection| {
            let late = || AdminError {
                code: "timeout",
                ..AdminError::new(ErrorKind::Unavailable, "the nodes did not answer in time")
            };
            tokio::select! {
                found = timeout(TIMEOUT, work(connection)) => found.unwrap_or_else(|_| Err(late())),
                _ = gone => Err(late()),
            }
        });
        let found = found.await.map_err(Problem::of_read);
        drop(waits);
        found
    }

    /// Removes the query parameters from a request that has some, because `ask` refuses any that remain.
    fn take_parameters(&mut self, known: &[&str]) -> Result<Parameters, Problem> {
        Parameters::of(&std::mem::take(&mut self.head.uri), known)
    }

    /// Reads the body, after authenticating its sender.
    async fn read<T: DeserializeOwned>(&self, body: Body) -> Result<T, Problem> {
        self.gateway.audited_session(&self.origin, &self.head.headers).await?;
        let late = |_| Problem::new("request_timeout", "timed out reading the request; nothing was done");
        let body = timeout(BODY_TIMEOUT, to_bytes(body, BODY_BYTES)).await.map_err(late)?;
        let body = body.map_err(|error| fields::invalid("the request could not be read", error))?;
        super::deadline::check_after_body(&self.head.headers)?;
        serde_json::from_slice(&body).map_err(|error| Problem::invalid(format!("{error}; nothing was done")))
    }
}

/// Fails if the caller is no user of the cluster, as the nodes decide.
async fn confirm(connection: &ClusterConnection) -> Result<(), AdminError> {
    Ok(connection.ask_in_turn(async |node| node.status().await).await.map(drop)?)
}

pub(super) fn answer(value: &Value) -> Response<Body> {
    let mut response = json_response(value.to_string()).map(Body::from);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) async fn status(call: Call) -> Answer {
    call.query(async move |connection| {
        confirm(connection).await?;
        Ok(status::as_json(&status::query(connection).await))
    })
    .await
}

pub(super) async fn ring(call: Call) -> Answer {
    call.query(async move |connection| {
        confirm(connection).await?;
        Ok(ring::show::as_json(&*ring::show::query(connection).await))
    })
    .await
}

pub(super) async fn transfers(call: Call) -> Answer {
    call.query(async move |connection| {
        // Each node refuses whoever may not know its moves, and then the list would be one of errors.
        connection.staging().await?;
        connection.refresh_overview().await;
        Ok(TransfersReport::query(connection).await.as_json())
    })
    .await
}

pub(super) async fn history(call: Call) -> Answer {
    call.query(ring::commit::history).await
}

pub(super) async fn plan(call: Call) -> Answer {
    call.query(async move |connection| Ok(staged_plan::query(connection).await?.as_json())).await
}

/// A change of the ring, as the command `ring stage` takes it.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case", deny_unknown_fields)]
enum RingChange {
    Leave { node: String },
    Replace { old: String, new: String },
    Reweight { node: String, weight: u32 },
    Zone { node: String, zone: String },
    ForceRemove { node: String },
    Replicas { count: u8 },
    Undo { node: String },
}

impl RingChange {
    fn resolve(&self, names: &Names) -> Result<Change, AdminError> {
        Ok(match self {
            Self::Leave { node } => Change::Leave(names.find(node)?),
            Self::Replace { old, new } => Change::Replace { old: names.find(old)?, new: names.find(new)? },
            Self::Reweight { weight: 0, .. } => {
                return Err(AdminError::invalid("weight: must be at least 1; nothing was done"));
            }
            Self::Reweight { node, weight } => Change::Reweight { node: names.find(node)?, weight: *weight },
            Self::Zone { node, zone } => Change::Zone { node: names.find(node)?, zone: zone.clone() },
            Self::ForceRemove { node } => Change::Lost(names.find(node)?),
            Self::Replicas { count } if !(1..=REPLICAS_MAX).contains(count) => {
                return Err(AdminError::invalid(format!("count: must be 1 to {REPLICAS_MAX}; nothing was done")));
            }
            Self::Replicas { count } => Change::Replicas(*count),
            Self::Undo { node } => Change::Undo(Subject::Node(names.find(node)?)),
        })
    }
}

/// Stages a change. Nothing moves before it is committed.
pub(super) async fn stage(call: Call, body: Body) -> Answer {
    let change: RingChange = call.read(body).await?;
    call.ask(async move |connection| {
        let report = staged_plan::stage(connection, |_, names, _| Ok(vec![change.resolve(names)?])).await?;
        Ok(report.as_json())
    })
    .await
}

/// Discards all staged changes.
pub(super) async fn clear(call: Call) -> Answer {
    call.ask(async move |connection| Ok(staged_plan::clear(connection).await?.as_json())).await
}

/// The plan to commit, as it was shown.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Commit {
    epoch: u64,
    plan: String,
    #[serde(default)]
    allow_data_loss: bool,
}

pub(super) async fn commit(call: Call, body: Body) -> Answer {
    let Commit { epoch, plan, allow_data_loss } = call.read(body).await?;
    let plan =
        ring::commit::hash(&plan).map_err(|error| Problem::invalid(format!("plan: {error}; nothing was done")))?;
    let commit = CommitRequest { epoch, plan, accept_loss: allow_data_loss, without_acceptors: false };
    call.ask(async move |connection| ring::commit::decide(connection, commit).await).await
}

pub(super) async fn repairs(call: Call) -> Answer {
    call.query(async move |connection| {
        connection.ask_in_turn(async |node| node.repair_status().await).await?;
        let nodes = repair::select_nodes(connection, &[]).await?;
        Ok(RepairReport::query(connection, &nodes).await.as_json())
    })
    .await
}

/// Which repairs to start; all of them if none is named.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Repairs {
    exchange: bool,
    hints: bool,
    scrub: bool,
}

pub(super) async fn repair(call: Call, body: Body) -> Answer {
    let Repairs { exchange, hints, scrub } = call.read(body).await?;
    let run = repair::tasks(RepairRun { exchange, hints, scrub, accept_loss: false });
    call.ask(async move |connection| {
        connection.ask_in_turn(async |node| node.repair(run).await).await?;
        connection.refresh_overview().await;
        Ok(RepairReport::start(connection, &connection.present(), run).await.as_json())
    })
    .await
}

pub(super) async fn clients(call: Call) -> Answer {
    call.query(async move |connection| {
        let list_only = ClientsRequest::default();
        connection.ask_in_turn(async |node| node.clients(list_only.clone()).await).await?;
        let replies = clients::query_with_rates(connection, &list_only).await;
        Ok(clients::as_json(&replies))
    })
    .await
}

pub(super) async fn buckets(call: Call) -> Answer {
    call.query(async move |connection| bucket_report(connection, None).await).await
}

pub(super) async fn one_bucket(call: Call, Path(name): Path<String>) -> Answer {
    let name = bucket_of(&name)?;
    call.query(async move |connection| bucket_report(connection, Some(&name)).await).await
}

/// Deletes all keys of a bucket, and resets its properties. The name is given twice, since a path of a key may be cut short by mistake.
pub(super) async fn drop_bucket(mut call: Call, Path(name): Path<String>) -> Answer {
    let name = bucket_of(&name)?;
    if call.take_parameters(&["confirm"])?.confirm.as_ref() != Some(&name) {
        return Err(Problem::invalid(format!(
            "this would delete all keys of {name}; nothing was done. Add ?confirm={name}"
        )));
    }
    call.ask(async move |connection| {
        let keys = bucket::empty::delete_keys(connection, &name, true, |_, _| ()).await?;
        bucket::empty::remove_limits(connection, &name).await?;
        Ok(json!({"bucket": name, "keys": keys, "deleted": true}))
    })
    .await
}

async fn bucket_report(connection: &ClusterConnection, name: Option<&str>) -> Result<Value, AdminError> {
    let buckets = bucket::list(connection, name, |_, _| ()).await?;
    Ok(bucket::list_as_json(&buckets, &connection.layout(), name))
}

/// Drains a node, or undoes that, with the checks of the command.
pub(super) async fn drain(call: Call, Path(name): Path<String>) -> Answer {
    let undo = call.head.method == Method::DELETE;
    call.ask(async move |connection| {
        let request = DrainRequest { name: &name, undo, force: false, wait: None };
        let (in_flight, _) = request.run(connection).await?;
        Ok(request.as_json(in_flight))
    })
    .await
}

pub(super) async fn upgrade(call: Call) -> Answer {
    call.query(async |connection| Ok(upgrade::as_json(&upgrade::query(connection).await))).await
}

pub(super) async fn finalize(call: Call) -> Answer {
    call.ask(upgrade::finalize).await
}

/// Changes are made with `quorate region`.
pub(super) async fn regions(call: Call) -> Answer {
    call.query(regions::status).await
}

/// The backups that the cluster has recorded. Nodes hold no storage credentials, so no route creates or restores one.
pub(super) async fn backups(call: Call) -> Answer {
    call.query(backup::history).await
}
