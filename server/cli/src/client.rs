//! The command line's only use of the client library: sessions, and errors as exit codes with the next step.

mod nodes;

use std::{
    fmt,
    future::Future,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use dynamo::{
    layout::{Layout, NodeIndex},
    operation::{Consistency, Receipt},
};
use futures_util::future::join_all;
use quorate::{Builder, Client, Delete, Put};
use serde_json::{Value, json};

pub use nodes::{NodeReply, RingRequestError, clock_now, wall_ms};
pub use quorate::{
    Bucket, Change as ChangeOfKey, Content, Context, Error, Held, Hint, Inspection, Lock, Lookup, Marker, Node, Object,
    PeerStatus, RepairRun, RepairStatus, RepairTask, Scan, Scanned, Session as UserSession, Status as StatusAnswer,
    Stored, Version, Watch,
    operators::{
        Change, ClientsRequest, ClusterOverview, CommitRequest, CommitResult, ConnectedClient, Departure, HistoryEntry,
        HotKey, HotKeys, Limits, LoadRange, NodeOverview, PlanNode, PlanReport, QuorumCoverage, Right, Role, SetBucket,
        StagedPlan, Subject, Token, TokenEntry, Transfer, Transfers, UserChange, UserEntry, Users, UsersRequest,
    },
};
pub use tokio::time::sleep;

use super::{
    arguments::{Cluster, Identity},
    exit::{CommandError, Exit},
};

/// The shortest timeout for one attempt of an operation; a third of the operation's timeout if that is longer.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// How often a session looks for a newer layout by itself: a command that waits for a change of the ring sends only
/// requests whose replies do not show one.
const REFRESH_EVERY: Duration = Duration::from_secs(1);

/// How often [`Session::layout_since`] checks whether the layout has arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The timeout of requests over HTTP that name none.
pub const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

/// Most operations in flight in one session; each command has a lower limit of its own.
const IN_FLIGHT_MAX: usize = 16_384;

/// The settings of a client with what a command shows the nodes.
pub fn builder(identity: &Identity) -> Builder {
    let builder = with_tls(identity);
    match given(&identity.token_file) {
        Some(path) => builder.token_file(path),
        None => variable("QUORATE_TOKEN").into_iter().fold(builder, Builder::token),
    }
}

/// A variable, unless it is empty, which is the same as not set.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}

/// A path. Variables may be set and empty, which is the same as not set.
fn given(path: &Option<PathBuf>) -> Option<PathBuf> {
    path.clone().filter(|path| !path.as_os_str().is_empty())
}

fn with_tls(identity: &Identity) -> Builder {
    let builder = given(&identity.tls_ca).into_iter().fold(Client::builder(), Builder::tls_ca);
    let builder = given(&identity.tls_certificate).into_iter().fold(builder, Builder::tls_certificate);
    let builder = given(&identity.tls_key).into_iter().fold(builder, Builder::tls_key);
    let name = identity.tls_server_name.clone().filter(|name| !name.is_empty());
    name.into_iter().fold(builder, Builder::tls_server_name)
}

/// A session for requests that a node takes over HTTP. The token is that of whoever asks, or empty; nothing else identifies the client.
pub async fn connect_for_http(endpoints: &[String], identity: &Identity, token: String) -> Result<Session, Error> {
    let token = Some(token).filter(|token| !token.is_empty());
    let builder = token.into_iter().fold(with_tls(identity), Builder::token);
    let client = builder
        .endpoints(&endpoints.join(","))
        .name(concat!("quorate-http/", env!("CARGO_PKG_VERSION")))
        .in_flight(IN_FLIGHT_MAX)
        .refresh_interval(REFRESH_EVERY)
        .connect()
        .await?;
    Ok(Session {
        client,
        timeout: HTTP_TIMEOUT,
        endpoints: endpoints.to_vec(),
        last_overview: Mutex::default(),
        traceparent: None,
        is_traced: false,
        user: None,
    })
}

pub fn block_on<T>(future: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(future);
    // A thread may be blocked in a read of standard input; it is not waited for.
    runtime.shutdown_background();
    result
}

/// Runs the asynchronous part of a command that needs one session. After an error nothing is waited for but traces.
pub fn with_session<T>(
    cluster: &Cluster,
    work: impl AsyncFnOnce(&Session) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    with_user_session(cluster, None, work)
}

/// The same for the session of a user.
pub fn with_user_session<T>(
    cluster: &Cluster,
    user: Option<UserSession>,
    work: impl AsyncFnOnce(&Session) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    block_on(async {
        let session = Session { user, ..Session::connect(cluster).await? };
        let done = work(&session).await;
        if done.is_ok() || session.is_traced {
            session.close().await;
        }
        done
    })
}

#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    pub bucket: &'a str,
    pub key: &'a Bytes,
}

/// A node with its status, or the reason why it did not answer.
#[derive(Debug)]
pub struct NodeStatus {
    pub index: NodeIndex,
    pub name: String,
    pub address: String,
    pub answer: Result<StatusAnswer, Error>,
    pub repair: Option<RepairStatus>,
}

#[derive(Debug)]
pub struct Session {
    client: Client,
    timeout: Duration,
    /// The endpoints that the operator named.
    endpoints: Vec<String>,
    last_overview: Mutex<Option<ClusterOverview>>,
    /// The trace that the command belongs to, as OpenTelemetry passes it on to programs.
    traceparent: Option<String>,
    /// Whether it sends its own part of that trace, at the latest when it is closed.
    is_traced: bool,
    /// What the user has written and read, for commands that go on with it.
    user: Option<UserSession>,
}

impl Session {
    pub async fn connect(cluster: &Cluster) -> Result<Self, CommandError> {
        let traceparent = variable("TRACEPARENT");
        let plain = builder(&cluster.identity)
            .endpoints(&cluster.endpoints.join(","))
            .name(concat!("quorate-cli/", env!("CARGO_PKG_VERSION")))
            .timeout(cluster.timeout)
            .attempt_timeout(ATTEMPT_TIMEOUT_MIN.max(cluster.timeout / 3))
            .fail_fast(cluster.fail_fast)
            .in_flight(IN_FLIGHT_MAX)
            .refresh_interval(REFRESH_EVERY);
        // The variable that also nodes have.
        let collector = variable("QUORATE_TRACES_ENDPOINT").filter(|_| traceparent.is_some());
        let is_traced = collector.is_some();
        let connected = match collector {
            Some(collector) => match plain.clone().traces_endpoint(collector).connect().await {
                Err(error) => match error.message().strip_prefix("traces_endpoint") {
                    // What it says must not keep a command from its work.
                    Some(why) => {
                        eprintln!("QUORATE_TRACES_ENDPOINT{why}; this command sends no traces");
                        plain.connect().await
                    }
                    None => Err(error),
                },
                connected => connected,
            },
            None => plain.connect().await,
        };
        let client = connected.map_err(unconnected)?;
        Ok(Self {
            client,
            timeout: cluster.timeout,
            endpoints: cluster.endpoints.clone(),
            last_overview: Mutex::default(),
            traceparent,
            is_traced,
            user: None,
        })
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

    /// The layout of this epoch, or a newer one. A node may have a layout that the session has not received yet: it is
    /// waited for briefly, and then the newest one that was received is returned.
    pub async fn layout_since(&self, epoch: u64) -> Arc<Layout> {
        let is_here = async {
            while self.layout().epoch < epoch {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(REFRESH_EVERY * 3, is_here).await;
        self.layout()
    }

    pub fn partition(&self, key: Key<'_>) -> u32 {
        self.layout().partition(&dynamo::ident::Id::of(key.bucket.as_bytes(), key.key))
    }

    /// A receipt with the names of its nodes.
    pub fn describe(&self, receipt: &Receipt) -> ReceiptText {
        ReceiptText::new(receipt, &self.layout())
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

    pub async fn delete(
        &self,
        key: Key<'_>,
        context: Option<Context>,
        consistency: Consistency,
    ) -> Result<Stored, Error> {
        let delete = self.bucket(key, consistency).delete(key.key.clone()).n(consistency.n);
        context.into_iter().fold(delete, Delete::context).await
    }

    /// The bucket of a key, with all of a consistency but the number of owners, which only a request has.
    pub fn bucket(&self, key: Key<'_>, consistency: Consistency) -> Bucket {
        let bucket = self.client.bucket(key.bucket).replicas(consistency.r, consistency.w);
        let bucket = self.traceparent.iter().fold(bucket, |bucket, trace| bucket.traceparent(trace));
        let bucket = self.user.iter().fold(bucket, |bucket, user| bucket.session(user));
        consistency.level.into_iter().fold(bucket, Bucket::level)
    }

    /// Lists the keys of a bucket, or of all, in the order of their store keys, partition by partition. Ends after the first
    /// failure.
    pub fn scan(&self, bucket: Option<&str>, consistency: Consistency) -> Scan {
        let scan = bucket.map_or_else(|| self.client.scan_all(), |bucket| self.client.bucket(bucket).scan());
        consistency.level.into_iter().fold(scan.r(consistency.r), Scan::level)
    }

    /// The changes of a bucket, or of all, from now on or since another watch.
    pub fn watch(&self, bucket: Option<&str>, prefix: &[u8], since: &str) -> Watch {
        let watch = bucket.map_or_else(|| self.client.watch_all(), |bucket| self.client.bucket(bucket).watch());
        watch.prefix(prefix.to_vec()).since(since)
    }

    pub async fn status(&self, nodes: &[NodeIndex]) -> Vec<NodeStatus> {
        let layout = self.layout();
        let present = nodes.iter().filter_map(|index| Some((*index, layout.member(*index)?)));
        join_all(present.map(|(index, member)| async move {
            let node = self.client.node(index);
            let (answer, repair) = futures_util::future::join(node.status(), node.repair_status()).await;
            NodeStatus {
                index,
                name: member.name.clone(),
                address: member.addresses.join(" "),
                answer,
                repair: repair.ok(),
            }
        }))
        .await
    }
}

/// The error of a command. `maybe_applied` also counts earlier attempts, of which `error` does not know.
fn command_error(error: &Error, maybe_applied: bool) -> CommandError {
    let (exit, next) = match error {
        Error::Connection(_) if error.code() != "connection_lost" => (
            Exit::Unavailable,
            "name a node that runs with --endpoints or QUORATE_ENDPOINTS, or start a cluster with `quorate dev`",
        ),
        Error::Connection(_) | Error::Timeout(_) | Error::Unavailable(_) | Error::QuorumTimeout(_) => {
            (Exit::Unavailable, "quorate status")
        }
        Error::Overloaded(_) => (Exit::Unavailable, "try again later; quorate status shows the nodes"),
        Error::Conflict(_) => (Exit::Refused, "quorate kv get KEY, and decide anew"),
        Error::TooManySiblings(_) => (Exit::Refused, "quorate kv get KEY, merge the values, and put with --context"),
        Error::Siblings(_)
        | Error::TooLarge(_)
        | Error::InvalidRequest(_)
        | Error::Unauthenticated(_)
        | Error::Forbidden(_) => (Exit::Refused, "do not repeat it unchanged; --help shows the options"),
        Error::Corrupt(_) => (Exit::Failed, "quorate repair run --scrub --wait, then the same command again"),
        // A bug; or a kind of error that the client library has added, for which no better advice is known here.
        _ => (Exit::Failed, "quorate status, and the log of the node"),
    };
    let described = match exit {
        Exit::Unavailable if maybe_applied => CommandError::new(Exit::MaybeApplied, error.to_string())
            .next("quorate kv get KEY to see whether it was written"),
        _ => CommandError::new(exit, error.to_string()).next(next),
    };
    CommandError { code: error.code(), ..described }
}

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        command_error(&error, error.maybe_applied())
    }
}

/// The error when a session can't be opened. Wrong endpoints are a usage error, because a retry can't help.
fn unconnected(error: Error) -> CommandError {
    match error.code() {
        "wrong_cluster" => CommandError::usage(error.to_string())
            .next("name nodes of one cluster with --endpoints or QUORATE_ENDPOINTS; quorate ring show --endpoints HOST:PORT shows the ring of a node"),
        // No endpoint is named: the option or the variable has nothing but commas, or is empty.
        "invalid_request" => {
            CommandError::usage(error.to_string()).next("name a node with --endpoints or QUORATE_ENDPOINTS")
        }
        _ => error.into(),
    }
}

pub fn layout(cluster: &Cluster) -> Result<Arc<Layout>, CommandError> {
    with_session(cluster, async |session| Ok(session.layout()))
}

/// How an application begins: one line for each language with a client library.
pub fn example(endpoint: &str) -> String {
    format!(
        "quorate::Client::connect(\"{endpoint}\").await?.get(\"greeting\").await?\n\
         quorate.connect(\"{endpoint}\").get(\"greeting\")\n\
         await (await Client.connect('{endpoint}')).get('greeting')"
    )
}

/// Parses the text of a context. An empty one is that of a read that found nothing: a put under it replaces nothing.
pub fn parse_context(text: &str) -> Result<Context, CommandError> {
    text.parse().map_err(|error: Error| {
        CommandError::usage(format!("--context: {}", error.message()))
            .next("copy it from `quorate kv get KEY --output json`")
    })
}

/// A receipt as text and as JSON, with the names of the nodes.
#[derive(Clone, Debug)]
pub struct ReceiptText {
    nodes: Vec<String>,
    receipt: Receipt,
}

impl ReceiptText {
    fn new(receipt: &Receipt, layout: &Layout) -> Self {
        let name = |index| match layout.member(index) {
            Some(member) if layout.epoch == receipt.epoch => member.name.clone(),
            // A node index is valid only within its epoch.
            Some(_) | None => format!("#{}", index.0),
        };
        Self { nodes: receipt.answered.iter().map(|index| name(*index)).collect(), receipt: receipt.clone() }
    }

    pub fn json(&self) -> Value {
        json!({
            "answered": self.nodes,
            "need": self.receipt.need,
            "durable": self.receipt.durable,
            "replicas": self.receipt.replicas,
            "stand_ins": self.receipt.stand_ins,
            "repaired": self.receipt.repaired,
            "epoch": self.receipt.epoch,
        })
    }
}

impl fmt::Display for ReceiptText {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Receipt { durable, replicas, repaired, stand_ins, .. } = self.receipt;
        let nodes = self.nodes.join(", ");
        if stand_ins > 0 {
            let did = if durable > 0 { "on disk at" } else { "answered by" };
            let fallbacks = match stand_ins {
                1 => "one of them is a fallback for an owner that does not answer",
                _ => "some of them are fallbacks for owners that do not answer",
            };
            write!(formatter, "{did} {} nodes ({nodes}); {fallbacks}", self.nodes.len())?;
        } else if durable > 0 {
            write!(formatter, "on disk at {durable} of {replicas} owners ({nodes})")?;
        } else {
            write!(formatter, "answered by {} of {replicas} owners ({nodes})", self.nodes.len())?;
        }
        if repaired {
            formatter.write_str(", others are being repaired")?;
        }
        Ok(())
    }
}
