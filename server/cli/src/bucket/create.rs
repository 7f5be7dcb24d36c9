//! `quorate bucket create` and `set`: give a bucket its properties. They are a change of the ring, which is decided by itself.

use admin::{
    AdminError,
    bucket::{
        create::{check_absent, checked, create, ensure, set_properties},
        settings::changed,
    },
    ring::commit,
};
use clap::Args;
use dynamo::layout::{BucketProperties, ConflictRule, Level};

use super::{old_clients, show_on};
use crate::{
    arguments::{self, Cluster},
    auth::LimitArguments,
    client,
    exit::{CommandError, Exit},
    output::{self, Output},
    ring::PropertyArguments,
};

/// Create a bucket with its own consistency level, conflict rule and limits.
#[derive(Debug, Args)]
#[command(
    after_help = "A bucket with default properties does not need to be created: it exists as soon as you write to \
        it.

Every node must confirm a strong bucket. If one does not respond, the exit code is 7; run `quorate bucket set` to \
        check again.

Examples:
  quorate bucket create carts --level quorum
  quorate bucket create logs --conflict-rule last-writer-wins --stored 100GB"
)]
pub struct Create {
    /// Bucket name.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    properties: PropertyArguments,

    #[command(flatten)]
    limits: LimitArguments,

    #[command(flatten)]
    cluster: Cluster,
}

/// Create a bucket unless it exists, and check its conflict rule and consistency level.
#[derive(Debug, Args)]
#[command(
    after_help = "Only the properties that you give are compared. If the bucket has others, nothing changes and \
    the exit code is 8. Any number of scripts may run this concurrently.

Example:
  quorate bucket ensure names --conflict-rule strong"
)]
pub struct Ensure {
    /// Bucket name.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    /// Consistency level: how many owners must respond.
    #[arg(long, ignore_case = true, value_parser = arguments::bucket_level())]
    level: Option<Level>,

    /// How concurrent writes are resolved: siblings, last-writer-wins or strong.
    #[arg(long, value_name = "RULE", value_parser = client::parse_conflict_rule)]
    conflict_rule: Option<ConflictRule>,

    #[command(flatten)]
    cluster: Cluster,
}

/// Change the consistency level or the conflict rule of a bucket.
#[derive(Debug, Args)]
#[command(
    after_help = "Properties you omit are unchanged. While ring changes are staged, only a bucket with default properties can be changed.

Examples:
  quorate bucket set carts --level all
  quorate bucket set logs --level one --conflict-rule last-writer-wins"
)]
pub struct Set {
    /// Bucket name.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    properties: PropertyArguments,

    /// Confirm making the bucket strong, which can't be undone.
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
            create(connection, name, &properties, limits).await?;
            show_on(connection, self.cluster.output, Some(name)).await
        })
    }
}

impl Ensure {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let report = client::with_connection(&self.cluster, async |connection| {
            Ok(ensure(connection, &self.name, self.conflict_rule, self.level).await?)
        })?;
        self.cluster.output.print(&report, &format!("bucket {} is ready", self.name))
    }
}

impl Set {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let name = &self.name;
        let change = |before: BucketProperties| {
            let (properties, becomes_strong) = changed(before, |properties| self.properties.apply(properties))?;
            if becomes_strong && !self.yes {
                let message = format!("making {name} strong can't be undone; nothing was changed");
                return Err(AdminError::invalid(message).next("repeat the command with --yes"));
            }
            Ok(properties)
        };
        let decision = client::with_connection(&self.cluster, async |connection| {
            old_clients::warn(connection, &self.properties.apply(BucketProperties::default())).await;
            Ok(set_properties(connection, name, change).await?)
        })?;
        match self.cluster.output {
            Output::Json => output::print_json(&commit::as_json(&decision))?,
            Output::Table if decision.changes.is_empty() => output::say!("{name} already has these properties")?,
            Output::Table => decision.changes.iter().try_for_each(output::print_line)?,
        }
        Ok(Exit::Done)
    }
}
