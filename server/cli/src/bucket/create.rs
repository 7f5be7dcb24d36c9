//! `quorate bucket create` and `set`: give a bucket its properties. They are a change of the ring, which is decided by itself.

use admin::{
    AdminError,
    bucket::create::{check_absent, checked, create, set_properties},
    ring::commit,
};
use clap::Args;
use dynamo::layout::{BucketProperties, ConflictRule};

use super::{old_clients, show};
use crate::{
    arguments::{self, Cluster},
    auth::LimitArguments,
    client,
    exit::{CommandError, Exit},
    output::{self, Output},
    ring::PropertyArguments,
};

/// Create a bucket with a consistency level, a conflict rule and limits of its own.
#[derive(Debug, Args)]
#[command(
    after_help = "Buckets that work like all others need no creating: they exist as soon as something is written to them.
A strong bucket must be confirmed by every node. If one does not answer, the exit code is 7, and `quorate bucket set` checks again.

Examples:
  quorate bucket create carts --level quorum
  quorate bucket create logs --conflict-rule last-writer-wins --stored 100GB"
)]
pub struct Create {
    /// The bucket.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    properties: PropertyArguments,

    #[command(flatten)]
    limits: LimitArguments,

    #[command(flatten)]
    cluster: Cluster,
}

/// Change the consistency level or the conflict rule of a bucket.
#[derive(Debug, Args)]
#[command(after_help = "What is not given stays as it is. It is refused while changes of the ring are staged.

Examples:
  quorate bucket set carts --level all
  quorate bucket set logs --level one --conflict-rule last-writer-wins")]
pub struct Set {
    /// The bucket.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    properties: PropertyArguments,

    /// Make the bucket strong, although that can't be undone.
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Create {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let (name, limits) = (&self.name, self.limits.limits());
        let properties = checked(self.properties.apply(BucketProperties::default()))?;
        client::with_connection(&self.cluster, async |connection| {
            check_absent(connection, name).await?;
            old_clients::warn(connection, &properties).await;
            Ok(create(connection, name, &properties, limits).await?)
        })?;
        show(&self.cluster, Some(name))
    }
}

impl Set {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let name = &self.name;
        let change = |before: BucketProperties| {
            let is_strong = |properties: &BucketProperties| properties.conflict_rule == ConflictRule::Strong;
            let becomes_strong = is_strong(&self.properties.apply(before.clone())) && !is_strong(&before);
            let properties =
                checked(self.properties.apply(if becomes_strong { BucketProperties::default() } else { before }))?;
            if becomes_strong && !self.yes {
                let message = format!("{name} would stay strong for good; nothing was changed");
                return Err(AdminError::invalid(message).next("the same command with --yes"));
            }
            Ok(properties)
        };
        let decision = client::with_connection(&self.cluster, async |connection| {
            old_clients::warn(connection, &self.properties.apply(BucketProperties::default())).await;
            Ok(set_properties(connection, name, change).await?)
        })?;
        match self.cluster.output {
            Output::Json => output::print_json(&commit::as_json(&decision))?,
            Output::Table if decision.changes.is_empty() => output::say!("{name} has these properties already")?,
            Output::Table => decision.changes.iter().try_for_each(output::print_line)?,
        }
        Ok(Exit::Done)
    }
}
