//! `quorate bucket create` and `set`: give a bucket its properties. They are a change of the ring, which is decided by itself.

use clap::Args;
use dynamo::layout::{BucketProperties, ConflictRule};

use super::{count, show};
use crate::{
    arguments::{self, Cluster},
    auth::LimitArguments,
    client::{self, CommitResult, Limits, Session, UsersRequest},
    exit::{CommandError, Exit},
    output::{self, Output},
    ring::{PropertyArguments, decided, decision_as_json},
};

/// Create a bucket with a consistency level, a conflict rule and limits of its own.
#[derive(Debug, Args)]
#[command(
    after_help = "Buckets that work like all others need no creating: they exist as soon as something is written to them.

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
#[command(after_help = "What is not given stays as it is. Other changes of the ring that are staged stay staged.

Examples:
  quorate bucket set carts --level all
  quorate bucket set logs --level one --conflict-rule last-writer-wins")]
pub struct Set {
    /// The bucket.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    properties: PropertyArguments,

    #[command(flatten)]
    cluster: Cluster,
}

impl Create {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let (name, limits) = (&self.name, self.limits.limits());
        let properties = checked(self.properties.apply(BucketProperties::default()))?;
        client::with_session(&self.cluster, async |session| {
            let exists = session.layout().buckets.contains_key(name) || !count(session, Some(name)).await?.is_empty();
            if exists {
                let message = format!("there is a bucket {name} already; nothing was changed");
                return Err(CommandError::new(Exit::Refused, message).next("quorate bucket set changes its properties"));
            }
            // First, because the owner of a bucket may not.
            if limits != Limits::default() {
                set_limits(session, name, limits).await?;
            }
            set_properties(session, name, properties.clone()).await.map(drop)
        })?;
        show(&self.cluster, Some(name))
    }
}

impl Set {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let name = &self.name;
        let decision = client::with_session(&self.cluster, async |session| {
            let before = session.layout().bucket(name);
            let is_strong = |properties: &BucketProperties| properties.conflict_rule == ConflictRule::Strong;
            let becomes_strong = is_strong(&self.properties.apply(before.clone())) && !is_strong(&before);
            let kept = if becomes_strong { BucketProperties::default() } else { before };
            set_properties(session, name, checked(self.properties.apply(kept))?).await
        })?;
        match self.cluster.output {
            Output::Json => output::print_json(&decision_as_json(&decision))?,
            Output::Table if decision.changes.is_empty() => output::say!("{name} has these properties already")?,
            Output::Table => decision.changes.iter().try_for_each(output::print_line)?,
        }
        Ok(Exit::Done)
    }
}

fn checked(properties: BucketProperties) -> Result<BucketProperties, CommandError> {
    let plain = BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
    if properties.conflict_rule == ConflictRule::Strong && properties != plain {
        let message =
            "in a strong bucket a majority decides everything: leave out --level, -r and -w; nothing was changed";
        return Err(CommandError::usage(message));
    }
    Ok(properties)
}

pub(super) async fn set_limits(session: &Session, name: &str, limits: Limits) -> Result<(), CommandError> {
    let request = UsersRequest::Bucket { bucket: name.to_owned(), limits };
    Ok(session.ask_in_turn(async |node| node.users(request.clone()).await).await.map(drop)?)
}

pub(super) async fn set_properties(
    session: &Session,
    name: &str,
    properties: BucketProperties,
) -> Result<CommitResult, CommandError> {
    decided(session.ask_in_turn(async |node| node.set_bucket(name, properties.clone()).await).await)
}
