//! `quorate bucket`: lists, describes, creates, configures, empties and drops buckets (namespaces for keys).

mod claim;
mod create;
mod empty;

use admin::{
    bucket::{self, Compression, Options, WhenFull, level_word, list_as_json, properties, rule_word},
    coverage,
    users::limits_as_json,
};
use clap::{Args, Subcommand};
use dynamo::layout::BucketProperties;
use serde_json::json;

use self::{
    create::{Create, Set},
    empty::{Drop, Empty},
};
use super::{
    arguments::{self, Cluster},
    auth::{LimitArguments, limits_text},
    client::{self, ClusterConnection, Limits},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
    progress::{Progress, Unit},
};

#[derive(Debug, Subcommand)]
pub enum Bucket {
    /// List all buckets with the number and size of their live keys and dead records.
    #[command(
        after_help = "Dead records are deleted or expired, but not reaped yet. Each key counts once, however many replicas \
        it has. Every node reads all of its records to count them."
    )]
    List(Cluster),
    Describe(Describe),
    Create(Create),
    Ensure(create::Ensure),
    Set(Set),
    Limit(Limit),
    Claim(claim::Claim),
    Empty(Empty),
    Drop(Drop),
}

/// Show a bucket's live keys, dead records, consistency level, conflict rule and limits.
#[derive(Debug, Args)]
#[command(after_help = "Use `quorate bucket set` to change the consistency level or the conflict rule.")]
pub struct Describe {
    /// Bucket name.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    cluster: Cluster,
}

/// Set a bucket's rate limits and storage quota, per node and across all clients.
#[derive(Debug, Args)]
#[command(
    after_help = "Limits you omit are unchanged. A bucket that reaches its storage limit rejects new values, but \
        reads and deletes still work. The bucket's own quota stays, and applies if it is lower; change it with \
        `quorate bucket set --max-bytes`. Eviction ends if no quota remains.

Examples:
  quorate bucket limit logs --operations 2000 --bytes 5MB --stored 100GB
  quorate bucket limit logs --operations 0"
)]
pub struct Limit {
    /// Bucket name.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    limits: LimitArguments,

    #[command(flatten)]
    cluster: Cluster,
}

impl Bucket {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::List(cluster) => show(&cluster, None),
            Self::Describe(Describe { name, cluster }) => show(&cluster, Some(&name)),
            Self::Limit(Limit { name, limits, cluster }) => {
                let change = limits.change();
                let limits = client::with_connection(&cluster, async |connection| {
                    Ok(change.limit_bucket(connection, &name).await?)
                })?;
                if change.stored_bytes.is_some_and(|asked| asked != limits.stored_bytes) {
                    eprintln!(
                        "warning: the bucket's own quota applies; change it with `quorate bucket set {name} --max-bytes \
                         SIZE`, or remove it with `--max-bytes 0 --when-full reject`"
                    );
                }
                match cluster.output {
                    Output::Json => output::print_json(&json!({"bucket": name, "limits": limits_as_json(&limits)}))?,
                    Output::Table if limits == Limits::default() => output::say!("{name} has no limits")?,
                    Output::Table => output::say!("{name}: {} on each node", limits_text(&limits))?,
                }
                Ok(Exit::Done)
            }
            Self::Create(command) => command.run(),
            Self::Ensure(command) => command.run(),
            Self::Set(command) => command.run(),
            Self::Claim(command) => command.run(),
            Self::Empty(command) => command.deletion.delete(false),
            Self::Drop(command) => command.deletion.delete(true),
        }
    }
}

/// Shows one bucket, or all.
fn show(cluster: &Cluster, name: Option<&str>) -> Result<Exit, CommandError> {
    client::with_connection(cluster, async |connection| show_on(connection, cluster.output, name).await)
}

async fn show_on(connection: &ClusterConnection, format: Output, name: Option<&str>) -> Result<Exit, CommandError> {
    let mut progress = partition_progress("counting", connection);
    let found = bucket::list(connection, name, |done, records| progress.show(u64::from(done), records)).await;
    progress.finish();
    let found = found?;
    if found.is_restricted {
        eprintln!("this user can't read every bucket; listing only accessible buckets");
    }
    warn_if_partial(connection).await;
    let layout = connection.layout();
    if format == Output::Json {
        output::print_json(&list_as_json(&found, &layout, name))?;
        return Ok(Exit::Done);
    }
    let mut rows =
        Rows::new("BUCKET | >KEYS | >VALUES | >DEAD RECORDS | >DEAD BYTES | LEVEL | CONFLICTS | LIMITS | STORAGE");
    for (name, (content, limits, options)) in found.buckets {
        let BucketProperties { level, r, w, conflict_rule } = properties(&layout, &name);
        let replicas = [("r", r), ("w", w)].into_iter().filter(|(_, count)| *count > 0);
        let replicas: String = replicas.map(|(what, count)| format!(" {what}={count}")).collect();
        rows.push([
            name,
            output::grouped(content.keys),
            output::bytes(content.value_bytes),
            output::grouped(content.dead_records),
            output::bytes(content.dead_bytes),
            format!("{}{replicas}", level_word(level)),
            rule_word(conflict_rule).to_owned(),
            limits_text(&limits),
            storage_text(&options),
        ]);
    }
    rows.print()?;
    Ok(Exit::Done)
}

/// Such as "evict, zstd 3.1x". Defaults are left out.
fn storage_text(options: &Options) -> String {
    let ratio = options.ratio().map(|ratio| format!(" {ratio:.1}x")).unwrap_or_default();
    let evict = (options.when_full == WhenFull::Evict).then(|| "evict".to_owned());
    let zstd = (options.compression == Compression::Zstd).then(|| format!("zstd{ratio}"));
    let feed = (options.feed_ms > 0).then(|| format!("feed {}", reports::units::duration(options.feed_ms)));
    let protected = options.deletion_protection.then(|| "protected".to_owned());
    [evict, zstd, feed, protected].into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn partition_progress(doing: &'static str, connection: &ClusterConnection) -> Progress {
    Progress::new(doing, Unit::Partitions, Some(u64::from(connection.layout().partitions())), 0)
}

/// For commands that count what can be reached: warns if that need not include a majority of the owners that are in sync.
pub(crate) async fn warn_if_partial(connection: &ClusterConnection) {
    if let Some(owners) = coverage::unreliable_owners(connection).await {
        eprintln!(
            "warning: keys may be missing because these owners are down or waiting for hints: {}",
            owners.join(", ")
        );
    }
}
