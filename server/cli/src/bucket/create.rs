//! `quorate bucket create`, `ensure` and `set`: set a bucket's properties. The properties are cluster metadata, so
//! setting them is a ring change, which these commands commit on its own.

use admin::{
    AdminError,
    bucket::{
        Compression, OptionChange, WhenFull,
        create::{check_absent, checked, create, ensure, set},
        parse_retention,
        settings::changed,
    },
};
use clap::{Args, builder::BoolishValueParser};
use dynamo::{
    feed::log::ALL_BUCKETS,
    layout::{BucketProperties, ConflictRule, Level},
};

use super::{show_on, storage_text};
use crate::{
    arguments::{self, Cluster},
    auth::LimitArguments,
    client::{self, Limits},
    exit::{CommandError, Exit},
    output::{self, Output},
    ring::PropertyArguments,
};

/// Create a bucket with its own consistency level, conflict rule, storage options and limits.
#[derive(Debug, Args)]
#[command(
    after_help = "A bucket with default properties does not need to be created: it exists as soon as you write to \
        it.

Every node must confirm a strong bucket. If one does not respond, the exit code is 7; run `quorate bucket set` to \
        check again.

Examples:
  quorate bucket create carts --level quorum
  quorate bucket create logs --conflict-rule last-writer-wins --stored 100GB --compression zstd
  quorate bucket create pages --max-bytes 2GiB --when-full evict"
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
    options: OptionArguments,

    #[command(flatten)]
    cluster: Cluster,
}

/// Create a bucket unless it exists, and check its conflict rule and consistency level.
#[derive(Debug, Args)]
#[command(
    after_help = "Only the properties that you give are compared. If the bucket has others, nothing changes and \
    the exit code is 8. Storage options are applied to an existing bucket too. \
    Any number of scripts may run this concurrently.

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
    options: OptionArguments,

    #[command(flatten)]
    cluster: Cluster,
}

/// Change the consistency level, the conflict rule or the storage options of a bucket.
#[derive(Debug, Args)]
#[command(after_help = "Properties you omit are unchanged. Staged ring changes stay staged, and need a new plan.

Examples:
  quorate bucket set carts --level all
  quorate bucket set logs --level one --conflict-rule last-writer-wins")]
pub struct Set {
    /// Bucket name. With only --feed, also `*` for all buckets.
    #[arg(value_parser = bucket_or_all)]
    name: String,

    #[command(flatten)]
    properties: PropertyArguments,

    /// Confirm making the bucket strong, which can't be undone, or another change of the conflict rule in a bucket that
    /// has keys, which hides or discards concurrent values.
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    options: OptionArguments,

    #[command(flatten)]
    cluster: Cluster,
}

/// How a bucket is stored. What is not given stays as it is.
#[derive(Debug, Args)]
struct OptionArguments {
    /// The bucket's own quota on each node, such as 2GiB; 0 removes it. A lower quota from `bucket limit` still applies.
    #[arg(long, value_name = "SIZE", value_parser = arguments::size)]
    max_bytes: Option<u64>,

    /// What happens at the quota: reject (writes fail) or evict (nodes delete entries).
    #[arg(long, value_name = "POLICY")]
    when_full: Option<WhenFull>,

    /// How records are compressed on disk: zstd or none.
    #[arg(long, value_name = "METHOD")]
    compression: Option<Compression>,

    /// Enable the change feed and keep changes for this long, such as 1d; off disables it.
    #[arg(long, value_name = "RETENTION", value_parser = parse_retention)]
    feed: Option<u64>,

    /// Refuse to empty or drop the bucket, or to turn on eviction: on or off.
    #[arg(long, value_name = "STATE", num_args = 0..=1, default_missing_value = "on")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    deletion_protection: Option<bool>,
}

fn bucket_or_all(text: &str) -> Result<String, String> {
    if text == ALL_BUCKETS { Ok(text.to_owned()) } else { arguments::bucket(text) }
}

impl OptionArguments {
    fn change(&self) -> OptionChange {
        OptionChange::new(self.max_bytes, self.when_full, self.compression)
            .with_feed(self.feed)
            .with_deletion_protection(self.deletion_protection)
    }
}

impl Create {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let (name, limits) = (&self.name, self.limits.change().apply(Limits::default()));
        let properties = checked(self.properties.apply(BucketProperties::default()))?;
        client::with_connection(&self.cluster, async |connection| {
            check_absent(connection, name).await?;
            create(connection, name, &properties, limits, self.options.change()).await?;
            show_on(connection, self.cluster.output, Some(name)).await
        })
    }
}

impl Ensure {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let report = client::with_connection(&self.cluster, async |connection| {
            Ok(ensure(connection, &self.name, self.conflict_rule, self.level, self.options.change()).await?)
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
        let done = client::with_connection(&self.cluster, async |connection| {
            if !self.yes {
                self.properties.check_rule_change(connection, name).await?;
            }
            Ok(set(connection, name, change, !self.properties.is_empty(), self.options.change()).await?)
        })?;
        if self.cluster.output == Output::Json {
            output::print_json(&done.as_json())?;
            return Ok(Exit::Done);
        }
        match done.decision {
            Some(decision) if decision.changes.is_empty() => output::say!("{name} already has these properties")?,
            Some(decision) => decision.changes.iter().try_for_each(output::print_line)?,
            None => {}
        }
        if let Some(options) = done.options {
            let quota = match options.max_bytes {
                0 => "no quota".to_owned(),
                bytes => format!("{} on each node", output::bytes(bytes)),
            };
            let rest = storage_text(&options);
            let rest = if rest.is_empty() { "no eviction or compression" } else { &rest };
            output::say!("{name}: {quota}, {rest}")?;
            if self.options.max_bytes.is_some_and(|wanted| wanted != options.max_bytes) {
                eprintln!("warning: an operator's quota applies; change it with `quorate bucket limit`");
            }
        }
        Ok(Exit::Done)
    }
}
