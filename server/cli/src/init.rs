//! `quorate init`: bootstraps a new cluster from running nodes that are waiting to join one. The protocol is in
//! [`daemon::init`]. It also creates the first operator, if the nodes need one.

use std::{path::PathBuf, sync::Arc, time::Duration};

use admin::users;
use clap::Args;
use daemon::init::{self, Outcome};
use dynamo::operation::{ErrorCode, Failure};
use reports::names::list;
use serde_json::json;
use server::config::Secret;
use tokio::task::LocalSet;
use wire::{Tls, TlsFiles};

use crate::{
    arguments::{self, Cluster},
    autopilot::PolicyOptions,
    client::{self, Token},
    exit::{CommandError, Exit},
    output::{self, Output},
    secret,
};

const OPERATOR_DEFAULT: &str = "root";

/// The minimum length of a given token's random part: 128 bits in hexadecimal.
const TOKEN_SECRET_BYTES_MIN: usize = 32;

/// The minimum timeout for creating the operator, because nodes that have just started may be slow.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(30);

/// Found a cluster among nodes that were started with --join and have no data.
#[derive(Debug, Args)]
#[command(after_help = "The founders are the endpoints and all nodes in their --join lists. Every one of them must \
respond, because a node that is down may have a ring. If any has a ring, nothing is changed and the exit code is 0. The \
command is safe to repeat, interrupt or run concurrently.

It authenticates with the cluster secret, from --secret-file, QUORATE_CLUSTER_SECRET_FILE, QUORATE_CLUSTER_SECRET or \
--config. With --autopilot, --min-nodes defaults to the number of replicas.

Nodes on a non-loopback address refuse remote clients until the cluster has users, unless they run with --insecure. \
For such nodes, the command creates the operator `root` and prints its token. If it is interrupted before that, run \
`quorate auth add root --operator --secret-file FILE`.

Examples:
  quorate init --endpoints 10.0.0.1:7601 --tls-ca ca.crt --secret-file /etc/quorate/secret > root.token
  quorate init --nodes 5 --autopilot --min-nodes 3 --remove-dead-after 1h")]
pub struct Init {
    /// Minimum number of founders. The default is the nodes' cluster.replicas.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    nodes: Option<u32>,

    /// Turn the autopilot on in the new cluster.
    #[arg(long)]
    autopilot: bool,

    #[command(flatten)]
    policy: PolicyOptions,

    /// Maximum time to wait for the nodes.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = arguments::duration)]
    wait: Duration,

    /// Create a first operator with this name, even on nodes that are on loopback or insecure.
    #[arg(long, value_name = "NAME", value_parser = arguments::user)]
    operator: Option<String>,

    /// Create the first operator with the token in QUORATE_TOKEN instead of a new one. The token is the operator's name,
    /// a dot, and at least 32 random letters and digits.
    #[arg(long, conflicts_with = "operator")]
    operator_from_token: bool,

    /// Create no operator, because the cluster will be linked as a new region or get its users later.
    #[arg(long, conflicts_with_all = ["operator", "operator_from_token"])]
    no_operator: bool,

    /// A node's configuration file, to read the cluster secret from.
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,

    #[command(flatten)]
    cluster: Cluster,
}

impl Init {
    pub fn run(self) -> Result<Exit, CommandError> {
        if !self.autopilot && self.policy != PolicyOptions::default() {
            return Err(CommandError::usage("--min-nodes, --remove-dead-after and --join-delay require --autopilot"));
        }
        let init = init::Init {
            endpoints: self.cluster.url().endpoints,
            tls: self.tls()?,
            secret: secret::read(&self.cluster.identity, self.config.as_deref())?,
            nodes_min: self.nodes,
            autopilot: self.autopilot.then(|| self.policy.action()),
            wait: self.wait,
        };
        if init.endpoints.is_empty() {
            return Err(CommandError::usage("specify a node with --endpoints or QUORATE_ENDPOINTS"));
        }
        let given = self.operator_from_token.then(given_operator).transpose()?;
        let is_requested = self.operator.is_some() || given.is_some();
        if is_requested && init.secret.is_default() {
            return Err(CommandError::usage(
                "users need a private cluster secret; set it on all nodes, and pass --secret-file",
            ));
        }
        let running = init.run(|reason| eprintln!("waiting: {reason}"));
        let outcome = client::block_on(async { LocalSet::new().run_until(running).await.map_err(failed) })?;
        let wants_operator = |needs_users: bool| is_requested || needs_users && !self.no_operator;
        let (mut report, text, needs_operator) = match outcome {
            Outcome::Founded { names, needs_users } => {
                let text = format!("founded a ring of {}", list(&names));
                (json!({"founded": true, "nodes": names}), text, wants_operator(needs_users))
            }
            // An earlier run may have been interrupted before it created the operator.
            Outcome::Exists { address, needs_users }
                if wants_operator(needs_users) && self.lacks_users(&init.secret)? =>
            {
                (json!({"founded": false}), format!("{address} already has a ring"), true)
            }
            Outcome::Exists { address, .. } => {
                (json!({"founded": false}), format!("{address} already has a ring; nothing to do"), false)
            }
        };
        if !needs_operator {
            return self.cluster.output.print(&report, &text);
        }
        eprintln!("{text}");
        let (operator, token) = self.add_operator(given, &init.secret)?;
        eprintln!("created the operator {operator}");
        match (self.cluster.output, token) {
            (Output::Json, token) => {
                (report["operator"], report["token"]) = (json!(operator), json!(token));
                output::print_json(&report)?;
            }
            // Alone, so that it can be written into a file.
            (Output::Table, Some(token)) => output::print_line(token)?,
            (Output::Table, None) => {}
        }
        Ok(Exit::Done)
    }

    /// Returns the operator's name, and its token if that is new.
    fn add_operator(
        &self,
        given: Option<(String, Token)>,
        secret: &Secret,
    ) -> Result<(String, Option<String>), CommandError> {
        let (name, stored, token) = match given {
            Some((name, stored)) => (name, stored, None),
            None => {
                let name = self.operator.as_deref().unwrap_or(OPERATOR_DEFAULT);
                let (token, stored) = users::new_token(name, None)?;
                (name.to_owned(), stored, Some(token))
            }
        };
        let added = client::block_on(async {
            Ok(users::add_first_operator(&self.connect(secret).await?, &name, stored).await?)
        });
        added.map_err(|error| error.next(format!("quorate auth add {name} --operator --secret-file FILE")))?;
        Ok((name, token))
    }

    fn lacks_users(&self, secret: &Secret) -> Result<bool, CommandError> {
        match client::block_on(async { Ok(users::is_open(&self.connect(secret).await?).await?) }) {
            // Nodes accept the cluster secret only until there are users.
            Err(CommandError { exit: Exit::Refused, .. }) => Ok(false),
            result => result,
        }
    }

    async fn connect(&self, secret: &Secret) -> Result<client::ClusterConnection, CommandError> {
        let mut cluster = self.cluster.clone();
        // The shell may have created the token file, empty, for this command's output.
        (cluster.identity.token_file, cluster.timeout) = (None, cluster.timeout.max(OPERATOR_TIMEOUT));
        client::connect_with(&cluster, secret::token(&cluster, secret)).await
    }

    fn tls(&self) -> Result<Option<Arc<Tls>>, CommandError> {
        let (url, identity) = (self.cluster.url(), self.cluster.identity.clone());
        let given = |path: Option<PathBuf>| path.filter(|path| !path.as_os_str().is_empty());
        let files = TlsFiles {
            ca: given(identity.tls_ca).or(url.tls_ca).unwrap_or_default(),
            certificate: given(identity.tls_certificate).or(url.tls_certificate),
            key: given(identity.tls_key).or(url.tls_key),
            server_name: identity.tls_server_name.filter(|name| !name.is_empty()).or(url.tls_server_name),
        };
        match files.ca.as_os_str().is_empty() {
            true if url.requires_tls || files != TlsFiles::default() => {
                Err(CommandError::usage("TLS requires --tls-ca"))
            }
            true => Ok(None),
            false => Tls::load(files).map(Some).map_err(|error| CommandError::usage(format!("tls: {error}"))),
        }
    }
}

/// The name and the stored form of the token in `QUORATE_TOKEN`.
fn given_operator() -> Result<(String, Token), CommandError> {
    let token = client::variable("QUORATE_TOKEN").unwrap_or_default();
    let (name, random) = token.trim().rsplit_once('.').unwrap_or_default();
    let is_plain = random.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    match arguments::user(name) {
        Ok(name) if is_plain && random.len() >= TOKEN_SECRET_BYTES_MIN => Ok((name, users::stored_token(token.trim()))),
        Ok(_) | Err(_) => Err(CommandError::usage(format!(
            "QUORATE_TOKEN must be a user name, a dot, and at least {TOKEN_SECRET_BYTES_MIN} random letters and digits"
        ))
        .next("export QUORATE_TOKEN=root.$(openssl rand -hex 32)")),
    }
}

fn failed(failure: Failure) -> CommandError {
    let exit = match failure.code {
        _ if failure.maybe_applied => Exit::MaybeApplied,
        ErrorCode::Unavailable => Exit::Unavailable,
        ErrorCode::Internal => Exit::Failed,
        _ => return CommandError::new(Exit::Refused, failure.message),
    };
    CommandError::new(exit, failure.message).next("check the nodes' logs, then run the command again")
}
