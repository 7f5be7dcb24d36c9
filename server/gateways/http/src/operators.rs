//! The HTTP routes for cluster administration. They mirror the commands `status`, `ring`, `repair`, `clients`, `bucket`
//! and `node`, with the same JSON output and the same checks.

pub(super) mod autopilot;
pub(super) mod backups;
pub(super) mod bucket_settings;
mod fields;
pub(super) mod load;
pub(super) mod regions;
pub(super) mod upgrade;
pub(super) mod users;

use std::{convert::Infallible, sync::Arc, time::Duration};

use admin::{
    AdminError, ErrorKind, bucket,
    client::{ClientsRequest, ClusterConnection, CommitRequest, parse_conflict_rule},
    clients,
    drain::DrainRequest,
    repair::{self, RepairReport, RepairRequest},
    ring::{self, names::Names, staged_plan, transfers::TransfersReport},
    status,
};
use axum::{
    Extension,
    body::{Body, to_bytes},
    extract::{Path, State},
    http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header, request::Parts},
};
use dynamo::{
    layout::REPLICAS_MAX,
    staging::{Change, Subject},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{runtime::Handle, sync::oneshot, task::spawn_blocking, time::timeout};

use super::{
    Gateway,
    keys::with_status,
    parameters::{self, Parameters, bucket_of},
    problem::Problem,
    sessions::Origin,
};

/// Maximum body size of an administrative request.
const BODY_BYTES: usize = 64 << 10;

/// The timeout for receiving that body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of a query to all nodes. The slowest query counts the keys of a large bucket.
const TIMEOUT: Duration = Duration::from_secs(60);

type Answer = Result<Response<Body>, Problem>;
type Node = State<Arc<Gateway>>;
type Caller = Extension<Arc<Origin>>;

/// Runs an action that involves several nodes, on behalf of the caller. It runs to completion even if the caller
/// disconnects, because a drain that would leave too few nodes serving is rolled back in its last step.
async fn ask<F: Future<Output = Result<Value, AdminError>>>(
    gateway: &Gateway,
    origin: &Origin,
    (uri, headers): (&Uri, &HeaderMap),
    work: impl FnOnce(Arc<ClusterConnection>) -> F + Send + 'static,
) -> Answer {
    Parameters::of(uri, &[])?;
    let connection = gateway.audited_session(origin, headers).await?;
    // These futures are not `Send`, and are rare, so each gets a blocking thread.
    let runtime = Handle::current();
    let done = spawn_blocking(move || runtime.block_on(work(connection))).await;
    let done = done.map_err(|error| Problem::new("internal", error.to_string()).unknown())?;
    done.map(|value| answer(&value)).map_err(|error| Problem::of_admin(&error))
}

/// Like `ask`, for a read-only request, which is canceled when the caller disconnects.
async fn query<F: Future<Output = Result<Value, AdminError>>>(
    gateway: &Gateway,
    origin: &Origin,
    head: (&Uri, &HeaderMap),
    work: impl FnOnce(Arc<ClusterConnection>) -> F + Send + 'static,
) -> Answer {
    let (waits, gone) = oneshot::channel::<Infallible>();
    let found = ask(gateway, origin, head, |connection| async move {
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

/// Fails if the caller is no user of the cluster, as the nodes decide.
async fn confirm(connection: &ClusterConnection) -> Result<(), AdminError> {
    Ok(connection.ask_in_turn(async |node| node.status().await).await.map(drop)?)
}

fn answer(value: &Value) -> Response<Body> {
    let mut response = with_status(StatusCode::OK, Body::from(value.to_string()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Reads the head and the body of a request, after authenticating its sender.
async fn read<T: DeserializeOwned>(
    gateway: &Gateway,
    origin: &Origin,
    request: Request<Body>,
) -> Result<(Parts, T), Problem> {
    let (head, body) = request.into_parts();
    gateway.audited_session(origin, &head.headers).await?;
    let late = |_| Problem::new("request_timeout", "timed out reading the request; nothing was done");
    let body = timeout(BODY_TIMEOUT, to_bytes(body, BODY_BYTES)).await.map_err(late)?;
    let body =
        body.map_err(|error| Problem::invalid(format!("the request could not be read: {error}; nothing was done")))?;
    super::deadline::check_after_body(&head.headers)?;
    let body = serde_json::from_slice(&body);
    Ok((head, body.map_err(|error| Problem::invalid(format!("{error}; nothing was done")))?))
}

pub(super) async fn status(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    let report = |connection: Arc<ClusterConnection>| async move {
        confirm(&connection).await?;
        Ok(status::as_json(&status::query(&connection).await))
    };
    query(&gateway, &origin, (&uri, &headers), report).await
}

pub(super) async fn ring(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    let layout = |connection: Arc<ClusterConnection>| async move {
        confirm(&connection).await?;
        Ok(ring::show::as_json(&*ring::show::query(&connection).await))
    };
    query(&gateway, &origin, (&uri, &headers), layout).await
}

pub(super) async fn transfers(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    let moves = |connection: Arc<ClusterConnection>| async move {
        // Each node refuses whoever may not know its moves, and then the list would be one of errors.
        connection.staging().await?;
        connection.refresh_overview().await;
        Ok(TransfersReport::query(&connection).await.as_json())
    };
    query(&gateway, &origin, (&uri, &headers), moves).await
}

pub(super) async fn history(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    let history =
        |connection: Arc<ClusterConnection>| async move { Ok(json!(ring::commit::history(&connection).await?)) };
    query(&gateway, &origin, (&uri, &headers), history).await
}

pub(super) async fn plan(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    let plan = |connection: Arc<ClusterConnection>| async move { Ok(staged_plan::query(&connection).await?.as_json()) };
    query(&gateway, &origin, (&uri, &headers), plan).await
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
pub(super) async fn stage(State(gateway): Node, origin: Caller, request: Request<Body>) -> Answer {
    let (head, change): (_, RingChange) = read(&gateway, &origin, request).await?;
    let stage = |connection: Arc<ClusterConnection>| async move {
        let report = staged_plan::stage(&connection, |_, names, _| Ok(vec![change.resolve(names)?])).await?;
        Ok(report.as_json())
    };
    ask(&gateway, &origin, (&head.uri, &head.headers), stage).await
}

/// Discards all staged changes.
pub(super) async fn clear(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    let clear =
        |connection: Arc<ClusterConnection>| async move { Ok(staged_plan::clear(&connection).await?.as_json()) };
    ask(&gateway, &origin, (&uri, &headers), clear).await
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

pub(super) async fn commit(State(gateway): Node, origin: Caller, request: Request<Body>) -> Answer {
    let (head, Commit { epoch, plan, allow_data_loss }) = read(&gateway, &origin, request).await?;
    let plan =
        ring::commit::hash(&plan).map_err(|error| Problem::invalid(format!("plan: {error}; nothing was done")))?;
    let commit = CommitRequest { epoch, plan, accept_loss: allow_data_loss, without_acceptors: false };
    let decide = move |connection: Arc<ClusterConnection>| async move {
        Ok(json!(ring::commit::decide(&connection, commit).await?))
    };
    ask(&gateway, &origin, (&head.uri, &head.headers), decide).await
}

pub(super) async fn repairs(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    let repairs = |connection: Arc<ClusterConnection>| async move {
        connection.ask_in_turn(async |node| node.repair_status().await).await?;
        let nodes = repair::select_nodes(&connection, &[]).await?;
        Ok(RepairReport::query(&connection, &nodes).await.as_json())
    };
    query(&gateway, &origin, (&uri, &headers), repairs).await
}

/// Which repairs to start; all of them if none is named.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Repairs {
    exchange: bool,
    hints: bool,
    scrub: bool,
}

pub(super) async fn repair(State(gateway): Node, origin: Caller, request: Request<Body>) -> Answer {
    let (head, Repairs { exchange, hints, scrub }) = read(&gateway, &origin, request).await?;
    let request = RepairRequest { exchange, hints, scrub, accept_loss: false };
    let start = move |connection: Arc<ClusterConnection>| async move {
        connection.ask_in_turn(async |node| node.repair(request.tasks()).await).await?;
        connection.refresh_overview().await;
        Ok(request.start(&connection, &connection.present()).await.as_json())
    };
    ask(&gateway, &origin, (&head.uri, &head.headers), start).await
}

pub(super) async fn clients(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    let clients = |connection: Arc<ClusterConnection>| async move {
        let list_only = ClientsRequest::default();
        connection.ask_in_turn(async |node| node.clients(list_only.clone()).await).await?;
        let replies = clients::query_with_rates(&connection, &list_only).await;
        Ok(clients::as_json(&replies))
    };
    query(&gateway, &origin, (&uri, &headers), clients).await
}

pub(super) async fn buckets(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    let buckets = |connection: Arc<ClusterConnection>| async move { bucket_report(&connection, None).await };
    query(&gateway, &origin, (&uri, &headers), buckets).await
}

pub(super) async fn one_bucket(
    State(gateway): Node,
    origin: Caller,
    Path(name): Path<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Answer {
    let name = bucket_of(&name)?;
    let bucket = |connection: Arc<ClusterConnection>| async move { bucket_report(&connection, Some(&name)).await };
    query(&gateway, &origin, (&uri, &headers), bucket).await
}

/// The properties that a bucket must have; any if they are left out.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Properties {
    conflict_rule: Option<String>,
    level: Option<String>,
    max_bytes: Option<fields::Size>,
    when_full: Option<bucket::WhenFull>,
    compression: Option<bucket::Compression>,
    feed: Option<String>,
    deletion_protection: Option<bool>,
}

/// Creates a bucket unless it exists.
pub(super) async fn ensure_bucket(
    State(gateway): Node,
    origin: Caller,
    Path(name): Path<String>,
    request: Request<Body>,
) -> Answer {
    let name = bucket_of(&name)?;
    let (head, Properties { conflict_rule, level, max_bytes, when_full, compression, feed, deletion_protection }) =
        read(&gateway, &origin, request).await?;
    let options = bucket::OptionChange::new(fields::size("max_bytes", max_bytes)?, when_full, compression)
        .with_feed(fields::retention_ms(feed.as_deref())?)
        .with_deletion_protection(deletion_protection);
    let rule = conflict_rule.as_deref().map(parse_conflict_rule).transpose()?;
    let level = level.as_deref().map(parameters::level).transpose();
    let level =
        level.map_err(|_| Problem::invalid("level: expected one, available, quorum or all; nothing was done"))?;
    let ensure = move |connection: Arc<ClusterConnection>| async move {
        bucket::create::ensure(&connection, &name, rule, level, options).await
    };
    ask(&gateway, &origin, (&head.uri, &head.headers), ensure).await
}

/// Deletes all keys of a bucket, and resets its properties. The name is given twice, since a path of a key may be cut short by mistake.
pub(super) async fn drop_bucket(
    State(gateway): Node,
    origin: Caller,
    Path(name): Path<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Answer {
    let name = bucket_of(&name)?;
    if Parameters::of(&uri, &["confirm"])?.confirm.as_ref() != Some(&name) {
        return Err(Problem::invalid(format!(
            "this would delete all keys of {name}; nothing was done. Add ?confirm={name}"
        )));
    }
    let drop = move |connection: Arc<ClusterConnection>| async move {
        let keys = bucket::empty::delete_keys(&connection, &name, true, |_, _| ()).await?;
        bucket::empty::remove_limits(&connection, &name).await?;
        Ok(json!({"bucket": name, "keys": keys, "deleted": true}))
    };
    // The query has been checked.
    ask(&gateway, &origin, (&Uri::default(), &headers), drop).await
}

async fn bucket_report(connection: &ClusterConnection, name: Option<&str>) -> Result<Value, AdminError> {
    let buckets = bucket::list(connection, name, |_, _| ()).await?;
    Ok(bucket::list_as_json(&buckets, &connection.layout(), name))
}

/// Drains a node, or undoes that, with the checks of the command.
pub(super) async fn drain(
    State(gateway): Node,
    origin: Caller,
    Path(name): Path<String>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
) -> Answer {
    let drain = move |connection: Arc<ClusterConnection>| async move {
        let request = DrainRequest { name: &name, undo: method == Method::DELETE, force: false, wait: None };
        let (in_flight, _) = request.run(&connection).await?;
        Ok(request.as_json(in_flight))
    };
    ask(&gateway, &origin, (&uri, &headers), drain).await
}

/// Whether this process serves at all.
pub(super) async fn live() -> Response<Body> {
    answer(&json!({"live": true}))
}

/// Whether clients should use this node. Draining ends it before the node refuses anything.
pub(super) async fn ready(State(gateway): State<Arc<Gateway>>) -> Response<Body> {
    match gateway.node.readiness() {
        Ok(()) => answer(&json!({"ready": true})),
        Err(why) => {
            let mut response = answer(&json!({"ready": false, "reason": why}));
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            response
        }
    }
}
