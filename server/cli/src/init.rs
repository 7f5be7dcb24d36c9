//! `quorate init`: bootstraps a new cluster from running nodes that are waiting to join one. The protocol is in
//! [`daemon::init`].

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::Args;
use daemon::{
    config::Source,
    init::{self, Outcome},
};
use dynamo::operation::{ErrorCode, Failure};
use reports::names::list;
use serde_json::json;
use server::config::Secret;
use tokio::task::LocalSet;
use wire::{Tls, TlsFiles};

use crate::{
    arguments::{self, Cluster},
    autopilot::PolicyOptions,
    client,
    exit::{CommandError, Exit},
    output::{self, Output},
    serve,
};

/// Found a cluster among nodes that were started with --join and have no data.
#[derive(Debug, Args)]
#[command(after_help = "The founders are the endpoints and all nodes in their --join lists. Every one of them must \
respond, because a node that is down may have a ring. If any has a ring, nothing is changed and the exit code is 0. The \
command is safe to repeat, interrupt or run concurrently.

It authenticates with the cluster secret, from --secret-file, QUORATE_CLUSTER_SECRET_FILE, QUORATE_CLUSTER_SECRET or \
--config. With --autopilot, --min-nodes defaults to the number of replicas.

Examples:
  quorate init --endpoints 10.0.0.1:7601 --secret-file /etc/quorate/secret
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

    /// File that contains the cluster secret.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,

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
            secret: self.secret()?,
            nodes_min: self.nodes,
            autopilot: self.autopilot.then(|| self.policy.action()),
            wait: self.wait,
        };
        if init.endpoints.is_empty() {
            return Err(CommandError::usage("specify a node with --endpoints or QUORATE_ENDPOINTS"));
        }
        let running = init.run(|reason| eprintln!("waiting: {reason}"));
        let outcome = client::block_on(async { LocalSet::new().run_until(running).await.map_err(failed) })?;
        match (self.cluster.output, outcome) {
            (Output::Json, Outcome::Founded { names }) => output::print_json(&json!({"founded": true, "nodes": names})),
            (Output::Json, Outcome::Exists { .. }) => output::print_json(&json!({"founded": false})),
            (Output::Table, Outcome::Founded { names }) => output::say!("founded a ring of {}", list(&names)),
            (Output::Table, Outcome::Exists { address }) => output::say!("{address} already has a ring; nothing to do"),
        }?;
        Ok(Exit::Done)
    }

    /// Reads the secret as a node does, so that both get the same bytes.
    fn secret(&self) -> Result<Secret, CommandError> {
        let variables =
            serve::variables().filter(|(name, _)| self.config.is_some() || name.starts_with("QUORATE_CLUSTER_SECRET"));
        let mut source = Source::defaults().environment(variables).set("insecure", "true");
        if let Some(file) = &self.config {
            source = source.file(file);
        }
        if let Some(file) = &self.secret_file {
            source = source.set("cluster.secret_file", file);
        }
        source.load().map(|config| config.cluster.secret).map_err(|error| CommandError::usage(error.to_string()))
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

fn failed(failure: Failure) -> CommandError {
    let exit = match failure.code {
        _ if failure.maybe_applied => Exit::MaybeApplied,
        ErrorCode::Unavailable => Exit::Unavailable,
        ErrorCode::Internal => Exit::Failed,
        _ => return CommandError::new(Exit::Refused, failure.message),
    };
    CommandError::new(exit, failure.message).next("check the nodes' logs, then run the command again")
}
