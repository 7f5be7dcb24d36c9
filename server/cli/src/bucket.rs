//! `quorate bucket`: what is in the buckets, and how they work.

mod create;
mod empty;
mod old_clients;

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
};

use clap::{Args, Subcommand};
use dynamo::{
    access::{Role, User},
    layout::{BucketProperties, ConflictRule, Layout, Level},
    operation::Consistency,
};
use futures_util::StreamExt;
use serde_json::{Value, json};

use self::{
    create::{Create, Set},
    empty::{Drop, Empty},
};
use super::{
    arguments::{self, Cluster},
    auth::{LimitArguments, ask, limits_as_json, limits_text},
    client::{self, Limits, Session, UsersRequest},
    coverage,
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

#[derive(Debug, Subcommand)]
pub enum Bucket {
    List(List),
    Describe(Describe),
    Create(Create),
    Set(Set),
    Limit(Limit),
    Empty(Empty),
    Drop(Drop),
}

/// Show all buckets with the number and size of their values. Reads all keys.
#[derive(Debug, Args)]
pub struct List {
    #[command(flatten)]
    cluster: Cluster,
}

/// Show one bucket: its keys, consistency, conflict rule and limits. Reads all of its keys.
#[derive(Debug, Args)]
#[command(after_help = "`quorate bucket set` changes its consistency and conflict rule.")]
pub struct Describe {
    /// The bucket.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    cluster: Cluster,
}

/// Limit what all clients together may do and store in a bucket on each node.
#[derive(Debug, Args)]
#[command(
    after_help = "Limits that are left out are removed. In a bucket that stores as much as it may, new values are refused, and reads and deletes go on.

Examples:
  quorate bucket limit logs --operations 2000 --bytes 5MB --stored 100GB
  quorate bucket limit logs"
)]
pub struct Limit {
    /// The bucket.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    limits: LimitArguments,

    #[command(flatten)]
    cluster: Cluster,
}

/// What a scan has found in a bucket.
#[derive(Clone, Copy, Debug, Default)]
struct Content {
    keys: u64,
    value_bytes: u64,
}

impl Bucket {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::List(List { cluster }) => show(&cluster, None),
            Self::Describe(Describe { name, cluster }) => show(&cluster, Some(&name)),
            Self::Limit(Limit { name, limits, cluster }) => {
                let limits = limits.limits();
                ask(&cluster, UsersRequest::Bucket { bucket: name.clone(), limits })?;
                match cluster.output {
                    Output::Json => output::print_json(&json!({"bucket": name, "limits": limits_as_json(&limits)}))?,
                    Output::Table if limits == Limits::default() => output::say!("{name} has no limits")?,
                    Output::Table => output::say!("{name}: {} on each node", limits_text(&limits))?,
                }
                Ok(Exit::Done)
            }
            Self::Create(command) => command.run(),
            Self::Set(command) => command.run(),
            Self::Empty(command) => command.run(),
            Self::Drop(command) => command.run(),
        }
    }
}

/// Shows one bucket, or all.
fn show(cluster: &Cluster, name: Option<&str>) -> Result<Exit, CommandError> {
    let (found, layout) = client::with_session(cluster, async |session| {
        let found = match look(session, name).await {
            Err(error) if error.code == "forbidden" && name.is_none() => look_as_owner(session).await?.ok_or(error),
            found => found,
        };
        let found = found?;
        coverage::warn_if_partial(session).await;
        Ok((found, session.layout()))
    })?;
    if cluster.output == Output::Json {
        output::print_json(&list_as_json(&found, &layout, name))?;
        return Ok(Exit::Done);
    }
    let mut rows = Rows::new("BUCKET | >KEYS | >VALUES | LEVEL | CONFLICTS | LIMITS");
    for (name, (content, limits)) in found {
        let BucketProperties { level, r, w, conflict_rule } = properties(&layout, &name);
        let replicas = [("r", r), ("w", w)].into_iter().filter(|(_, count)| *count > 0);
        let replicas: String = replicas.map(|(what, count)| format!(" {what}={count}")).collect();
        rows.push([
            name,
            output::grouped(content.keys),
            output::bytes(content.value_bytes),
            format!("{}{replicas}", level_word(level)),
            rule_word(conflict_rule).to_owned(),
            limits_text(&limits),
        ]);
    }
    rows.print()?;
    Ok(Exit::Done)
}

/// The buckets by name.
type Buckets = BTreeMap<String, (Content, Limits)>;

/// What is in one bucket, or in all, with its limits.
async fn look(session: &Session, name: Option<&str>) -> Result<Buckets, CommandError> {
    let contents = count(session, name, Consistency::default()).await?;
    // Only operators and a bucket's owners may see its limits.
    let users = session.ask_in_turn(async |node| node.users(UsersRequest::List).await).await;
    let limits: BTreeMap<String, Limits> = users.map(|users| users.buckets).unwrap_or_default().into_iter().collect();
    let layout = session.layout();
    let configured = layout.buckets.keys().chain(limits.keys()).filter(|_| name.is_none()).cloned();
    let names: BTreeSet<String> = configured.chain(name.map(str::to_owned)).chain(contents.keys().cloned()).collect();
    let of = |name: &String| {
        (contents.get(name).copied().unwrap_or_default(), limits.get(name).copied().unwrap_or_default())
    };
    Ok(names.into_iter().map(|name| (name.clone(), of(&name))).collect())
}

/// The buckets of a user who may not read all, as far as their names are known without that. `None` if it owns none.
async fn look_as_owner(session: &Session) -> Result<Option<Buckets>, CommandError> {
    let Ok(table) = session.ask_in_turn(async |node| node.users(UsersRequest::List).await).await else {
        return Ok(None);
    };
    // It is shown its own rights, and those of others in its buckets.
    let shown = User { rights: table.users.into_iter().flat_map(|user| user.rights).collect(), ..User::default() };
    let (layout, limited) = (session.layout(), table.buckets.iter().map(|(name, _)| name));
    let named = layout.buckets.keys().chain(limited).chain(shown.rights.iter().map(|right| &right.buckets));
    let names: BTreeSet<&String> = named.filter(|name| !name.ends_with('*') && shown.may(Role::Read, name)).collect();
    let mut found = Buckets::new();
    for name in names {
        found.extend(look(session, Some(name)).await?);
    }
    eprintln!(
        "this user may not read all buckets; these are those of its own that have properties, limits or rights by name"
    );
    Ok(Some(found))
}

/// One bucket, or all, for programs.
pub(crate) async fn report(session: &Session, name: Option<&str>) -> Result<Value, CommandError> {
    Ok(list_as_json(&look(session, name).await?, &session.layout(), name))
}

fn list_as_json(found: &Buckets, layout: &Layout, name: Option<&str>) -> Value {
    let mut buckets: Vec<Value> = found.iter().map(|(name, of)| as_json(name, layout, *of)).collect();
    if name.is_some() { buckets.pop().unwrap_or_default() } else { Value::Array(buckets) }
}

/// Counts the keys of one bucket, or of all.
async fn count(
    session: &Session,
    name: Option<&str>,
    consistency: Consistency,
) -> Result<BTreeMap<String, Content>, CommandError> {
    let (mut scan, mut contents) = (pin!(session.scan(name, consistency)), BTreeMap::<String, Content>::new());
    while let Some(scanned) = scan.next().await {
        let scanned = scanned?;
        let content = contents.entry(scanned.bucket).or_default();
        content.keys += 1;
        content.value_bytes += scanned.value_bytes;
    }
    Ok(contents)
}

fn as_json(name: &str, layout: &Layout, (content, limits): (Content, Limits)) -> Value {
    let BucketProperties { level, r, w, conflict_rule } = properties(layout, name);
    json!({
        "bucket": name, "keys": content.keys, "value_bytes": content.value_bytes, "level": level_word(level), "r": r, "w": w,
        "conflict_rule": rule_word(conflict_rule), "limits": limits_as_json(&limits),
    })
}

/// How a bucket works. A strong one has one level, whatever was set.
fn properties(layout: &Layout, name: &str) -> BucketProperties {
    match layout.bucket(name) {
        BucketProperties { conflict_rule: ConflictRule::Strong, .. } => {
            BucketProperties { level: Level::Quorum, r: 0, w: 0, conflict_rule: ConflictRule::Strong }
        }
        other => other,
    }
}

fn level_word(level: Level) -> &'static str {
    match level {
        Level::One => "one",
        Level::Available => "available",
        Level::Quorum => "quorum",
        Level::All => "all",
    }
}

fn rule_word(rule: ConflictRule) -> &'static str {
    match rule {
        ConflictRule::Siblings => "siblings",
        ConflictRule::LastWriterWins => "lww",
        ConflictRule::Strong => "strong",
    }
}
