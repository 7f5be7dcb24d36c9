//! `quorate bucket create` and `set`: give a bucket its properties. They are a change of the ring, which is decided by itself.

use std::time::Duration;

use clap::Args;
use dynamo::{
    layout::{BucketProperties, ConflictRule},
    operation::Consistency,
};

use super::{count, old_clients, show};
use crate::{
    arguments::{self, Cluster},
    auth::LimitArguments,
    client::{self, CommitResult, Limits, Session, SetBucket, UsersRequest},
    exit::{CommandError, Exit},
    output::{self, Output},
    ring::{PropertyArguments, decision_as_json},
};

/// How often a change is made anew when the bucket's properties were others than the command knew, and the pause before that: a session
/// looks for a newer layout every second.
const ATTEMPTS: u32 = 10;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);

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
        let exists = || {
            let message = format!("there is a bucket {name} already; nothing was changed");
            CommandError::new(Exit::Refused, message).next("quorate bucket set changes its properties")
        };
        client::with_session(&self.cluster, async |session| {
            if session.layout().buckets.contains_key(name)
                || !count(session, Some(name), Consistency::default()).await?.is_empty()
            {
                return Err(exists());
            }
            old_clients::warn(session, &properties).await;
            // First, because the owner of a bucket may not. Those that an operator has set beforehand stay.
            let replaced =
                if limits == Limits::default() { None } else { replace_limits(session, name, limits).await? };
            let first =
                |before| if before == BucketProperties::default() { Ok(properties.clone()) } else { Err(exists()) };
            let set = set_properties(session, name, first).await;
            if let (Err(error), Some(replaced)) = (&set, replaced)
                && error.exit != Exit::MaybeApplied
            {
                replace_limits(session, name, replaced).await?;
            }
            set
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
                return Err(CommandError::usage(message).next("the same command with --yes"));
            }
            Ok(properties)
        };
        let decision = client::with_session(&self.cluster, async |session| {
            old_clients::warn(session, &self.properties.apply(BucketProperties::default())).await;
            set_properties(session, name, change).await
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

/// Gives a bucket limits, and returns those that it had if they were others.
pub(super) async fn replace_limits(
    session: &Session,
    name: &str,
    limits: Limits,
) -> Result<Option<Limits>, CommandError> {
    let known = session.ask_in_turn(async |node| node.users(UsersRequest::List).await).await?.buckets;
    let before = known.into_iter().find(|(bucket, _)| bucket == name).map(|(_, limits)| limits).unwrap_or_default();
    if before == limits {
        return Ok(None);
    }
    let request = UsersRequest::Bucket { bucket: name.to_owned(), limits };
    session.ask_for_feature(async |node| node.users(request.clone()).await).await?;
    Ok(Some(before))
}

/// Has the properties decided that `change` makes of those that the bucket has then.
pub(super) async fn set_properties(
    session: &Session,
    name: &str,
    change: impl Fn(BucketProperties) -> Result<BucketProperties, CommandError>,
) -> Result<CommitResult, CommandError> {
    let mut attempts = 1;
    loop {
        let before = session.layout().bucket(name);
        let wanted = SetBucket { bucket: name.to_owned(), properties: change(before.clone())?, before };
        let error = match session.ask_for_feature(async |node| node.set_bucket(wanted.clone()).await).await {
            Ok(decision) => return Ok(decision),
            Err(failed) => CommandError::from(failed),
        };
        if error.code == "unsupported" {
            return Err(error);
        }
        if error.code != "conflict" || attempts == ATTEMPTS {
            return Err(error.next(format!("quorate bucket describe {name}")));
        }
        attempts += 1;
        client::sleep(ATTEMPT_PAUSE).await;
    }
}
