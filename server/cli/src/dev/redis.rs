//! `quorate dev --redis`: the Redis proxy, in the process that runs the cluster.

use std::{collections::BTreeMap, io::ErrorKind};

use dynamo::layout::ConflictRule;
use redis_proxy::{Database, Proxy};

use super::{arguments_for, is_denied};
use crate::{
    arguments::Cluster,
    client,
    exit::CommandError,
    local::LocalCluster,
    output,
    redis::{PORT_DEFAULT, config, loopback, not_started},
};

const BUCKET: &str = "redis";

/// Number of further ports to try if the default is taken, since a developer's machine may run Redis itself.
const PORTS_TRIED: u16 = 20;

pub(super) async fn start(cluster: &LocalCluster) -> Result<Proxy, CommandError> {
    let arguments = arguments_for(cluster.url(), cluster.identity());
    match create_bucket(&arguments).await {
        Err(error) if is_denied(&error) => output::say!(
            "\n# Redis clients must send a token with AUTH. If the bucket {BUCKET} is missing, create it as an \
             operator\nquorate bucket create {BUCKET} --conflict-rule strong"
        )?,
        created => created?,
    }
    let databases = BTreeMap::from([(0, Database { bucket: BUCKET.to_owned(), has_independent_keys: true })]);
    let mut port = PORT_DEFAULT;
    let proxy = loop {
        match Proxy::start(config(&arguments, loopback(port), databases.clone())).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && port < PORT_DEFAULT + PORTS_TRIED => port += 1,
            started => break started.map_err(not_started)?,
        }
    };
    output::say!("\n# the Redis protocol at redis://127.0.0.1:{port}/0: the bucket {BUCKET}, with independent-keys")?;
    output::say!("redis-cli -p {port} set greeting hello")?;
    Ok(proxy)
}

async fn create_bucket(arguments: &Cluster) -> Result<(), CommandError> {
    let creator = client::builder(arguments.url(), &arguments.identity).timeout(arguments.timeout).connect().await?;
    creator.ensure_bucket(BUCKET).conflict_rule(ConflictRule::Strong).await?;
    creator.close().await;
    Ok(())
}
