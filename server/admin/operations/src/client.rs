//! The admin tools' connection to a cluster. It wraps the client library, and adds requests to individual nodes and
//! errors that suggest a next step.

mod clock;
mod nodes;

use std::{
    fmt,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use dynamo::{
    layout::{Layout, NodeIndex},
    operation::{Address, Consistency, Receipt},
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate::{Builder, Client, Delete, Put};
use reports::warnings::Warning;
use serde_json::{Value, json};

use crate::{AdminError, ErrorKind};

pub use clock::{clock_now, cluster_ms, wall_ms};
pub use nodes::{Answers, NodeReply, RingRequestError};
pub use quorate::{
    Bucket, Change as ChangeOfKey, Content, Context, Error, Group, Held, Hint, IndexInfo, IndexOptions, IndexSpec,
    Inspection, List, Lock, Lookup, Marker, Node, Object, Page, PeerStatus, Ranking, RankingPage, RepairRun,
    RepairStatus, RepairTask, Scan, Scanned, Session as UserSession, Status as StatusAnswer, Stored, Url, Version,
    Watch,
    bridge::parse_conflict_rule,
    operators::{
        Change, ClientsRequest, ClusterOverview, CommitRequest, CommitResult, ConnectedClient, Departure, HistoryEntry,
        HotKey, HotKeys, JsonMethod, Limits, LoadRange, NodeOverview, PlanNode, PlanReport, QuorumCoverage, Right,
        Role, SetBucket, StagedPlan, Subject, Token, TokenEntry, Transfer, Transfers, UserChange, UserEntry, Users,
        UsersRequest,
    },
    types::{Edit, Kind, Update},
};
pub use tokio::time::sleep;

/// How often a connection polls for a newer layout. A command that waits for a ring change needs this, because the
/// replies to its requests do not reveal one.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How often [`ClusterConnection::layout_since`] checks whether the layout has arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The default timeout of HTTP requests.
pub const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of operations in flight per connection; each command has a lower limit of its own.
pub const IN_FLIGHT_MAX: usize = 16_384;

/// How a client uses TLS. An empty path or name is the same as none.
#[derive(Clone, Debug, Default)]
pub struct TlsOptions {
    pub tls_ca: Option<PathBuf>,
    pub tls_certificate: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub tls_server_name: Option<String>,
}

impl TlsOptions {
    /// The settings of a client with these options.
    pub fn builder(&self) -> Builder {
        let given = |path: &Option<PathBuf>| path.clone().filter(|path| !path.as_os_str().is_empty());
        let builder = given(&self.tls_ca).into_iter().fold(Client::builder(), Builder::tls_ca);
        let builder = given(&self.tls_certificate).into_iter().fold(builder, Builder::tls_certificate);
        let builder = given(&self.tls_key).into_iter().fold(builder, Builder::tls_key);
        let name = self.tls_server_name.clone().filter(|name| !name.is_empty());
        name.into_iter().fold(builder, Builder::tls_server_name)
    }
}

/// Connects on behalf of an HTTP request that a node received. `token` is the caller's, or empty; nothing else
/// identifies the client.
pub async fn connect_for_http(
    endpoints: &[String],
    tls: &TlsOptions,
    token: String,
    name_suffix: &str,
) -> Result<ClusterConnection, Error> {
    let token = Some(token).filter(|token| !token.is_empty());
    let builder = token.into_iter().fold(tls.builder(), Builder::token);
    let client = builder
        .endpoints(&endpoints.join(","))
        // A node without TLS listens off loopback only if its operator has accepted that.
        .insecure(true)
        .name(format!("quorate-http/{}{name_suffix}", env!("CARGO_PKG_VERSION")))
        .in_flight(IN_FLIGHT_MAX)
        .refresh_interval(REFRESH_INTERVAL)
        .connect()
        .await?;
    Ok(ClusterConnection::new(client, HTTP_TIMEOUT, endpoints.to_vec()))
}

/// The names that a key is stored under. The client accepts them for the items of groups, too.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    pub bucket: &'a str,
    pub key: &'a Bytes,
}

impl<'a> From<&'a Address> for Key<'a> {
    fn from(address: &'a Address) -> Self {
        Self { bucket: std::str::from_utf8(&address.bucket).unwrap_or_default(), key: &address.key }
    }
}

/// A node with its status, or the reason why it did not answer.
#[derive(Debug)]
pub struct NodeStatus {
    pub index: NodeIndex,
    pub name: String,
    pub address: String,
    pub answer: Result<StatusAnswer, Error>,
    pub warnings: Vec<Warning>,
    pub repair: Option<RepairStatus>,
}

/// A client of one cluster, for operations on keys and for requests to its nodes.
#[derive(Debug)]
pub struct ClusterConnection {
    client: Client,
    timeout: Duration,
    /// The endpoints that the operator named.
    endpoints: Vec<String>,
    last_overview: Mutex<Option<ClusterOverview>>,
    /// The W3C trace context of the trace that the command belongs to.
    traceparent: Option<String>,
    /// Whether it exports spans of that trace, at the latest when it is closed.
    is_traced: bool,
    /// The read-your-writes session, for commands that continue one.
    user: Option<UserSession>,
}

impl ClusterConnection {
    /// Wraps a client that was connected to `endpoints` and has this timeout.
    pub fn new(client: Client, timeout: Duration, endpoints: Vec<String>) -> Self {
        clock::follow(&client);
        Self {
            client,
            timeout,
            endpoints,
            last_overview: Mutex::default(),
            traceparent: None,
            is_traced: false,
            user: None,
        }
    }

    /// Makes its operations part of a trace. `is_traced` says whether the client exports spans.
    #[must_use]
    pub fn with_trace(self, traceparent: Option<String>, is_traced: bool) -> Self {
        Self { traceparent, is_traced, ..self }
    }

    /// Makes its reads and writes part of a read-your-writes session.
    #[must_use]
    pub fn with_user(self, user: Option<UserSession>) -> Self {
        Self { user, ..self }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub fn defaults_to_each_quorum(&self) -> bool {
        self.client.defaults_to_each_quorum()
    }

    pub fn is_traced(&self) -> bool {
        self.is_traced
    }

    /// A bucket with the defaults of the cluster.
    pub fn whole_bucket(&self, name: &str) -> Bucket {
        self.client.bucket(name)
    }

    /// Waits for the operations in flight and closes the connections.
    pub async fn close(&self) {
        self.client.close().await;
    }

    pub fn layout(&self) -> Arc<Layout> {
        self.client.ring()
    }

    /// The layout of this epoch, or a newer one. A node may have a layout that the connection has not received yet: it is
    /// waited for briefly, and then the newest one that was received is returned.
    pub async fn layout_since(&self, epoch: u64) -> Arc<Layout> {
        let is_here = async {
            while self.layout().epoch < epoch {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(REFRESH_INTERVAL * 3, is_here).await;
        self.layout()
    }

    pub fn partition(&self, key: Key<'_>) -> u32 {
        self.layout().partition(&dynamo::ident::Id::of(key.bucket.as_bytes(), key.key))
    }

    /// A receipt with the names of its nodes.
    pub fn describe(&self, receipt: &Receipt) -> ReceiptText {
        ReceiptText { region: self.client.region(), ..ReceiptText::new(receipt, &self.layout()) }
    }

    /// What a write must replace so that its value becomes the only one of the key: exactly the versions that a read
    /// finds; or, if it finds none, whatever the coordinator has by then (`None`), because the last write of an
    /// interrupted load may still arrive. Transfers no values.
    pub async fn present_versions(&self, key: Key<'_>, consistency: Consistency) -> Result<Option<Context>, Error> {
        let get = self.bucket(key, consistency).get(key.key.clone()).n(consistency.n);
        let found = get.without_values().lookup().await?.found();
        Ok(found.map(|found| found.context().clone()))
    }

    pub async fn get(&self, key: Key<'_>, consistency: Consistency) -> Result<Lookup, Error> {
        self.bucket(key, consistency).get(key.key.clone()).n(consistency.n).lookup().await
    }

    /// A read with a sliding expiry.
    pub async fn get_and_renew(&self, key: Key<'_>, consistency: Consistency, ttl: Duration) -> Result<Lookup, Error> {
        self.bucket(key, consistency).get(key.key.clone()).n(consistency.n).lookup_and_renew(ttl).await
    }

    /// Writes a value over the versions that `context` names: none if it is empty, and those that the coordinator has if
    /// there is no context.
    pub async fn put(
        &self,
        key: Key<'_>,
        value: Bytes,
        context: Option<Context>,
        consistency: Consistency,
        ttl: Option<Duration>,
    ) -> Result<Stored, Error> {
        let put = self.bucket(key, consistency).put(key.key.clone(), value).n(consistency.n);
        let put = context.into_iter().fold(put, Put::context);
        ttl.into_iter().fold(put, Put::ttl).await
    }

    /// Like [`ClusterConnection::put`], for a value that expires at a time.
    pub async fn put_until(
        &self,
        key: Key<'_>,
        value: Bytes,
        context: Option<Context>,
        consistency: Consistency,
        time: SystemTime,
    ) -> Result<Stored, Error> {
        let put = self.bucket(key, consistency).put(key.key.clone(), value).n(consistency.n);
        context.into_iter().fold(put, Put::context).expires_at(time).await
    }

    pub async fn delete(
        &self,
        key: Key<'_>,
        context: Option<Context>,
        consistency: Consistency,
    ) -> Result<Stored, Error> {
        let delete = self.bucket(key, consistency).delete(key.key.clone()).n(consistency.n);
        context.into_iter().fold(delete, Delete::context).await
    }

    /// The handle of a key's bucket, with the consistency options except the number of owners, which is set per
    /// request.
    pub fn bucket(&self, key: Key<'_>, consistency: Consistency) -> Bucket {
        let bucket = self.client.bucket(key.bucket);
        let bucket = self.traceparent.iter().fold(bucket, |bucket, trace| bucket.traceparent(trace));
        let bucket = self.user.iter().fold(bucket, |bucket, user| bucket.session(user));
        bucket.consistency(consistency)
    }

    /// Lists the keys of a bucket, or of all, in the order of their store keys, partition by partition. Ends after the first
    /// failure.
    pub fn scan(&self, bucket: Option<&str>, consistency: Consistency) -> Scan {
        let scan = bucket.map_or_else(|| self.client.scan_all(), |bucket| self.client.bucket(bucket).scan());
        scan.consistency(consistency)
    }

    /// The changes of a bucket, or of all.
    pub fn watch(&self, bucket: Option<&str>) -> Watch {
        bucket.map_or_else(|| self.client.watch_all(), |bucket| self.client.bucket(bucket).watch())
    }

    /// A request for a page of a group.
    pub fn list(&self, bucket: &str, group: Bytes, consistency: Consistency) -> List {
        self.client.bucket(bucket).group(group).list().consistency(consistency)
    }

    pub async fn status(&self, nodes: &[NodeIndex]) -> Vec<NodeStatus> {
        let layout = self.layout();
        let present = nodes.iter().filter_map(|index| Some((*index, layout.member(*index)?)));
        join_all(present.map(|(index, member)| async move {
            let node = self.client.node(index);
            let (answer, repair) = futures_util::future::join(node.status(), node.repair_status()).await;
            let warnings = answer.iter().flat_map(|status| status.coded_warnings.clone());
            NodeStatus {
                index,
                name: member.name.clone(),
                address: member.addresses.join(" "),
                warnings: warnings.collect(),
                answer,
                repair: repair.ok(),
            }
        }))
        .await
    }
}

/// Classifies an error of the client. `maybe_applied` also counts earlier attempts, of which `error` does not know.
fn classify(error: &Error, maybe_applied: bool) -> AdminError {
    let (kind, next) = match error {
        Error::Connection(_) if error.code() != "connection_lost" => (
            ErrorKind::Unavailable,
            "check --endpoints or QUORATE_ENDPOINTS, or start a cluster with `quorate dev`. If the node is running, \
             check its log: a node with an empty disk serves no clients until it reaches the other members",
        ),
        Error::Connection(_) | Error::Timeout(_) | Error::Unavailable(_) | Error::QuorumTimeout(_) => {
            (ErrorKind::Unavailable, "quorate status")
        }
        Error::Overloaded(_) => (ErrorKind::Unavailable, "try again later; quorate status shows which nodes are up"),
        Error::Conflict(_) => (ErrorKind::Refused, "quorate kv get KEY to see the current value"),
        Error::TooManySiblings(_) => {
            (ErrorKind::Refused, "quorate kv get KEY, merge the values, and put with --context")
        }
        Error::Siblings(_)
        | Error::TooLarge(_)
        | Error::InvalidRequest(_)
        | Error::Unauthenticated(_)
        | Error::Forbidden(_) => (ErrorKind::Refused, "correct the request before retrying; --help lists the options"),
        Error::Corrupt(_) => (ErrorKind::Failed, "quorate repair run --scrub --wait, then retry"),
        // A bug; or a kind of error that the client library has added, for which no better advice is known here.
        _ => (ErrorKind::Failed, "check quorate status and the node's log"),
    };
    let described = match kind {
        ErrorKind::Unavailable if maybe_applied => AdminError::new(ErrorKind::MaybeApplied, error.to_string())
            .next("quorate kv get KEY to see whether it was written"),
        _ => AdminError::new(kind, error.to_string()).next(next),
    };
    AdminError { code: error.code(), ..described }
}

impl From<Error> for AdminError {
    fn from(error: Error) -> Self {
        classify(&error, error.maybe_applied())
    }
}

/// Parses the text of a context. An empty one is that of a read that found nothing: a put under it replaces nothing.
pub fn parse_context(text: &str) -> Result<Context, AdminError> {
    text.parse().map_err(|error: Error| {
        AdminError::invalid(format!("--context: {}", error.message()))
            .next("copy it from `quorate kv get KEY --output json`")
    })
}

/// A receipt as text and as JSON, with the names of the nodes.
#[derive(Clone, Debug)]
pub struct ReceiptText {
    nodes: Vec<String>,
    receipt: Receipt,
    region: Option<Arc<str>>,
}

impl ReceiptText {
    pub fn new(receipt: &Receipt, layout: &Layout) -> Self {
        let name = |index| match layout.member(index) {
            Some(member) if layout.epoch == receipt.epoch => member.name.clone(),
            // A node index is valid only within its epoch.
            Some(_) | None => format!("#{}", index.0),
        };
        let nodes = receipt.answered.iter().map(|index| name(*index)).collect();
        Self { nodes, receipt: receipt.clone(), region: None }
    }

    pub fn json(&self) -> Value {
        let mut json = json!({
            "answered": self.nodes,
            "need": self.receipt.need,
            "durable": self.receipt.durable,
            "replicas": self.receipt.replicas,
            "stand_ins": self.receipt.stand_ins,
            "repaired": self.receipt.repaired,
            "epoch": self.receipt.epoch,
        });
        if let Some(region) = &self.region {
            json["region"] = json!(&**region);
        }
        json
    }
}

impl fmt::Display for ReceiptText {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Receipt { durable, replicas, repaired, stand_ins, .. } = self.receipt;
        let nodes = self.nodes.join(", ");
        if stand_ins > 0 {
            let did = if durable > 0 { "on disk at" } else { "answered by" };
            let fallbacks = match stand_ins {
                1 => "one of them is a fallback for an unreachable owner",
                _ => "some of them are fallbacks for unreachable owners",
            };
            write!(formatter, "{did} {} nodes ({nodes}); {fallbacks}", self.nodes.len())?;
        } else if durable > 0 {
            write!(formatter, "on disk at {durable} of {replicas} owners ({nodes})")?;
        } else {
            write!(formatter, "answered by {} of {replicas} owners ({nodes})", self.nodes.len())?;
        }
        if let Some(region) = &self.region {
            write!(formatter, " in region {region}")?;
        }
        if repaired {
            formatter.write_str(", others are being repaired")?;
        }
        Ok(())
    }
}
