//! Connects a command to a cluster, using its arguments and environment variables. The connection itself is implemented
//! in [`admin::client`].

use std::{
    fs,
    future::Future,
    os::unix::fs::FileTypeExt,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use dynamo::layout::Layout;
use futures_util::future::LocalBoxFuture;
use quorate::Builder;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{
    arguments::{Cluster, Identity},
    exit::CommandError,
    secret,
};

pub use admin::client::*;

/// Minimum timeout for one attempt of an operation. A third of the operation's timeout is used if that is longer.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// File descriptors that a command may need beside its connections to nodes: for its runtime, its files and S3.
const OTHER_FILES: u64 = 128;

/// The settings of a client with the URL and the credentials of a command.
pub fn builder(url: Url, identity: &Identity) -> Builder {
    let tls = TlsOptions {
        tls_ca: identity.tls_ca.clone(),
        tls_certificate: identity.tls_certificate.clone(),
        tls_key: identity.tls_key.clone(),
        tls_server_name: identity.tls_server_name.clone(),
    };
    let token = variable("QUORATE_TOKEN").filter(|_| !url.has_token());
    let builder = tls.builder().parsed_url(url);
    match identity.token_file.as_ref().filter(|path| !path.as_os_str().is_empty()).cloned() {
        Some(path) => match piped_token(&path) {
            Some(token) => builder.token(token),
            None => builder.token_file(path),
        },
        None => token.into_iter().fold(builder, Builder::token),
    }
}

/// The token in a pipe such as `/dev/stdin`. A pipe can be read only once, but the client rereads token files.
fn piped_token(path: &Path) -> Option<String> {
    static TOKEN: OnceLock<Option<String>> = OnceLock::new();
    let is_pipe = fs::metadata(path).is_ok_and(|file| file.file_type().is_fifo());
    is_pipe.then(|| TOKEN.get_or_init(|| quorate::read_token_file(path).ok()).clone())?
}

/// Reads an environment variable, treating an empty one as unset.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}

/// Connects to the cluster that the arguments name. If the command has the cluster secret, it shows that in place of
/// missing or refused credentials, which a cluster without users does not know.
pub async fn connect(cluster: &Cluster) -> Result<ClusterConnection, CommandError> {
    let Some(proof) = secret::find_token(cluster)? else { return connect_with(cluster, None).await };
    if !secret::has_credentials(cluster) {
        return connect_with(cluster, Some(proof)).await;
    }
    match connect_with(cluster, None).await {
        Err(refusal) if refusal.code == "unauthenticated" => match connect_with(cluster, Some(proof)).await {
            // With users, the command would silently act as `anonymous`.
            Ok(connection) if admin::users::is_open(&connection).await.unwrap_or(false) => Ok(connection),
            Ok(_) | Err(_) => Err(refusal),
        },
        connected => connected,
    }
}

/// Connects with a token, if one is given, in place of the command's own.
pub(crate) async fn connect_with(cluster: &Cluster, token: Option<String>) -> Result<ClusterConnection, CommandError> {
    let traceparent = variable("TRACEPARENT");
    let url = cluster.url();
    let plain = token
        .into_iter()
        .fold(builder(url.clone(), &cluster.identity), Builder::token)
        .name(concat!("quorate-cli/", env!("CARGO_PKG_VERSION")))
        .timeout(cluster.timeout)
        .attempt_timeout(url.attempt_timeout.unwrap_or(ATTEMPT_TIMEOUT_MIN.max(cluster.timeout / 3)))
        .fail_fast(cluster.fail_fast)
        .background(cluster.is_background)
        .in_flight(IN_FLIGHT_MAX)
        .refresh_interval(REFRESH_INTERVAL);
    // The variable that also nodes have.
    let collector = variable("QUORATE_TRACES_ENDPOINT").filter(|_| traceparent.is_some());
    let is_traced = collector.is_some();
    let connected = match collector {
        Some(collector) => match plain.clone().traces_endpoint(collector).connect().await {
            Err(error) => match error.message().strip_prefix("traces_endpoint") {
                // An invalid tracing endpoint must not stop the command.
                Some(why) => {
                    eprintln!("QUORATE_TRACES_ENDPOINT{why}; tracing is disabled for this command");
                    plain.connect().await
                }
                None => Err(error),
            },
            connected => connected,
        },
        None => plain.connect().await,
    };
    let client = connected.map_err(unconnected)?;
    allow_open_files(client.ring().members.len() as u64 + OTHER_FILES);
    Ok(ClusterConnection::new(client, cluster.timeout, url.endpoints).with_trace(traceparent, is_traced))
}

/// Raises the soft open file limit: with the usual 1,024, the remaining nodes of a larger ring would seem to be down. It
/// rises no further than needed, because the programs that a command starts inherit it.
pub fn allow_open_files(needed: u64) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_some_and(|current| current < needed) {
        let current = Some(maximum.map_or(needed, |maximum| maximum.min(needed)));
        // Most commands need only a few nodes, so a failure is not fatal.
        let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
    }
}

pub fn block_on<T>(future: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    let mut result = None;
    run_to_completion(Box::pin(async { result = Some(future.await) }))?;
    result.expect("the future has completed")
}

/// Not generic, so that the scheduler is compiled once instead of for every command.
fn run_to_completion(future: LocalBoxFuture<'_, ()>) -> Result<(), CommandError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(future);
    // A thread may be blocked in a read of standard input; it is not waited for.
    runtime.shutdown_background();
    Ok(())
}

/// Runs the asynchronous part of a command that needs one connection. After an error nothing is waited for but traces.
pub fn with_connection<T>(
    cluster: &Cluster,
    work: impl AsyncFnOnce(&ClusterConnection) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    with_user_session(cluster, None, work)
}

/// Like `with_connection`, with an optional session for read-your-writes.
pub fn with_user_session<T>(
    cluster: &Cluster,
    user: Option<UserSession>,
    work: impl AsyncFnOnce(&ClusterConnection) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    block_on(async {
        let connection = connect(cluster).await?.with_user(user);
        let done = work(&connection).await;
        if done.is_ok() || connection.is_traced() {
            connection.close().await;
        }
        done
    })
}

/// The error when a connection can't be opened. Wrong endpoints are a usage error, because a retry can't help.
fn unconnected(error: Error) -> CommandError {
    match error.code() {
        "wrong_cluster" => CommandError::usage(error.to_string()).next(
            "list nodes of only one cluster in --endpoints or QUORATE_ENDPOINTS; quorate ring show --endpoints \
                 HOST:PORT shows which ring a node belongs to",
        ),
        // No endpoint is named: the option or the variable has nothing but commas, or is empty.
        "invalid_request" => {
            CommandError::usage(error.to_string()).next("specify a node with --endpoints or QUORATE_ENDPOINTS")
        }
        _ => error.into(),
    }
}

pub fn layout(cluster: &Cluster) -> Result<Arc<Layout>, CommandError> {
    with_connection(cluster, async |connection| Ok(connection.layout()))
}

/// How an application begins: one line for each language with a client library.
pub fn example(endpoint: &str) -> String {
    format!(
        "quorate::Client::connect(\"{endpoint}\").await?.get(\"greeting\").await?\n\
         quorate.connect(\"{endpoint}\").get(\"greeting\")\n\
         await (await Client.connect('{endpoint}')).get('greeting')"
    )
}
