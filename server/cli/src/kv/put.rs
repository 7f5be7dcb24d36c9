//! `quorate kv put` and `kv delete`: write a value or a tombstone. The write replaces either the key's current values
//! or exactly those that an earlier read returned. A put can also add a sibling (a concurrent value) and replace
//! nothing. `kv increment` is here too.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use admin::kv::stored_as_json;
use bytes::Bytes;
use clap::Args;
use serde_json::json;

use super::{
    KeyArguments,
    deletion::{self, Deletion},
    group_hints,
};
use crate::{
    arguments::{self, Cluster, Replicas},
    client::{self, Bucket, Context, Key, parse_context},
    encoding,
    exit::{CommandError, Exit},
    output::Output,
    user_session::SessionFile,
};

/// Write a value to a key.
#[derive(Debug, Args)]
#[command(
    after_help = "By default, the value replaces the key's current values. With --context, it replaces exactly the \
        values that were read. With --as-sibling, it is added as a concurrent value.

In a strong bucket, --if-absent, --if-value and --context make the write conditional: exactly one of several \
        competing writers succeeds.

Examples:
  quorate kv put greeting 'hello'
  quorate kv put session 'open' --ttl 30m
  quorate kv put temperature -5
  quorate kv put option -- '-v'
  quorate kv put photo --value-file photo.jpg --level all
  some-command | quorate kv put report -
  quorate kv put cart 'merged' --context AQ…
  quorate kv put ann 'user 17' --bucket names --if-absent
  quorate kv put order-17 shipped --bucket orders --if-value paid"
)]
pub struct Put {
    #[command(flatten)]
    key: KeyArguments,

    /// The value, as text unless --base64 is given. Use - to read standard input. If the value starts with a dash and
    /// is not a number, put it after all options and --.
    #[arg(
        value_name = "VALUE",
        required_unless_present = "value_file",
        conflicts_with = "value_file",
        allow_negative_numbers = true
    )]
    value: Option<String>,

    /// Read the value from this file, byte for byte; - for standard input.
    #[arg(long, value_name = "FILE")]
    value_file: Option<PathBuf>,

    /// Replace exactly the values returned by the read that produced this context.
    #[arg(long, value_name = "CONTEXT", conflicts_with = "beside")]
    context: Option<String>,

    /// Add the value as a sibling instead of replacing the current values.
    #[arg(long = "as-sibling")]
    beside: bool,

    /// Write only if the key has no value; otherwise exit with code 8. Requires a strong bucket.
    #[arg(long, conflicts_with_all = ["beside", "context"])]
    if_absent: bool,

    /// Write only if the key has this value; otherwise exit with code 8. Requires a strong bucket.
    #[arg(long, value_name = "VALUE", conflicts_with_all = ["beside", "context", "if_absent"], allow_negative_numbers = true)]
    if_value: Option<String>,

    /// Time to live, such as 500ms, 10s, 12h or 7d. After that, reads no longer return the value.
    #[arg(long, value_name = "TIME", value_parser = arguments::ttl)]
    ttl: Option<Duration>,

    /// When the value expires: a time such as 2030-01-31T12:00:00Z, or seconds since 1970.
    #[arg(long, value_name = "TIME", value_parser = admin::format::parse_time, conflicts_with = "ttl")]
    expires_at: Option<SystemTime>,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    session: SessionFile,

    #[command(flatten)]
    cluster: Cluster,
}

impl Put {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let address = self.key.address()?;
        let value = self.value_bytes()?;
        let context = match (&self.context, self.beside) {
            (Some(context), _) => Some(parse_context(context)?),
            (None, _) if self.if_absent => Some(Context::ABSENT),
            (None, is_sibling) => is_sibling.then_some(Context::EMPTY),
        };
        let expected = self.if_value.as_deref().map(|text| self.key.value("value", text)).transpose()?;
        self.session.run(&self.cluster, async |connection| {
            let written = match (expected, self.expires_at) {
                (Some(expected), expires_at) => {
                    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(client::cluster_ms());
                    let left = expires_at.map(|time| time.duration_since(now).unwrap_or_default());
                    // A time in the past expires the value at once, but a TTL of zero is refused.
                    let left = left.map(|left| left.max(Duration::from_millis(1)));
                    let bucket = connection.bucket(Key::from(&address), self.replicas.consistency());
                    let bucket = self.ttl.or(left).into_iter().fold(bucket, Bucket::ttl);
                    bucket.compare_and_set(address.key.clone(), expected, value).await?
                }
                (None, Some(time)) => {
                    connection.put_until(Key::from(&address), value, context, self.replicas.consistency(), time).await?
                }
                (None, None) => {
                    connection.put(Key::from(&address), value, context, self.replicas.consistency(), self.ttl).await?
                }
            };
            let receipt = connection.describe(&written.receipt);
            self.cluster.output.print(&stored_as_json("stored", &written, &receipt), &format!("stored: {receipt}"))?;
            if written.siblings > 1 {
                note_siblings(&self.key, self.cluster.output, "now", written.siblings);
            }
            Ok(Exit::Done)
        })
    }

    fn value_bytes(&self) -> Result<Bytes, CommandError> {
        match (&self.value, &self.value_file) {
            (_, Some(path)) => encoding::read_value(path),
            (Some(value), None) if value == "-" => encoding::read_value(Path::new("-")),
            (Some(value), None) => self.key.value("value", value),
            (None, None) => Err(CommandError::usage("no value was given")),
        }
    }
}

/// Tells a person that the key has more values than it should have after a write.
fn note_siblings(key: &KeyArguments, output: Output, when: &str, siblings: u16) {
    if output == Output::Table {
        eprintln!(
            "quorate: the key {when} has {siblings} concurrent values\n  next: quorate kv get {}",
            key.repeated()
        );
    }
}

/// Add to a counter in a strong bucket and print the result.
#[derive(Debug, Args)]
#[command(after_help = "A key without a value counts as 0. Each call returns a distinct result, even if nodes fail.

Examples:
  quorate kv increment visits --bucket counters
  quorate kv increment stock --bucket counters --by -3 --minimum 0
  quorate kv increment requests/ann --bucket counters --ttl 1m")]
pub struct Increment {
    #[command(flatten)]
    key: KeyArguments,

    /// Amount to add.
    #[arg(long, value_name = "NUMBER", default_value_t = 1, allow_negative_numbers = true)]
    by: i64,

    /// Fail and change nothing if the result would be lower.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    minimum: Option<i64>,

    /// Fail and change nothing if the result would be higher.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    maximum: Option<i64>,

    /// Time to live, if this call creates the key. Later increments keep the original expiry.
    #[arg(long, value_name = "TIME", value_parser = arguments::ttl)]
    ttl: Option<Duration>,

    /// Count once, even if the command is repeated with this key within at least 30 seconds.
    #[arg(long, value_name = "TEXT", value_parser = super::types::idempotency_key)]
    idempotency_key: Option<dynamo::ident::idempotency::IdempotencyKey>,

    #[command(flatten)]
    cluster: Cluster,
}

impl Increment {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let address = self.key.address()?;
        client::with_connection(&self.cluster, async |connection| {
            let bucket = connection.whole_bucket(Key::from(&address).bucket).with_idempotency_key(self.idempotency_key);
            let range = self.minimum.unwrap_or(i64::MIN)..=self.maximum.unwrap_or(i64::MAX);
            let total = bucket.increment_within(address.key.clone(), self.by, range, self.ttl).await?;
            self.cluster.output.print(&json!({ "number": total }), &total.to_string())
        })
    }
}

/// Delete a key.
#[derive(Debug, Args)]
#[command(
    after_help = "For a key without a value, the command prints \"no value found\" and succeeds. Without --context, \
        the cluster reads the key and deletes the versions it finds, so a concurrent write survives.

Examples:
  quorate kv delete greeting
  quorate kv delete cart --context AQ…"
)]
pub struct Delete {
    #[command(flatten)]
    key: KeyArguments,

    /// Delete exactly the values returned by the read that produced this context.
    #[arg(long, value_name = "CONTEXT")]
    context: Option<String>,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    session: SessionFile,

    #[command(flatten)]
    cluster: Cluster,
}

impl Delete {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let address = self.key.address()?;
        let context = self.context.as_deref().map(parse_context).transpose()?;
        self.session.run(&self.cluster, async |connection| {
            let (key, consistency) = (Key::from(&address), self.replicas.consistency());
            let (hint, before) = tokio::join!(
                group_hints::before_delete(connection, &address),
                deletion::versions(connection, key, consistency)
            );
            let written = connection.delete(key, context, consistency).await?;
            let mut outcome = Deletion::of(before.as_ref().map(|before| !before.is_empty()));
            if let Some(before) = before.filter(|_| outcome == Deletion::Removed && written.siblings > 0) {
                outcome = match deletion::versions(connection, key, consistency).await {
                    Some(after) if before.iter().all(|version| after.contains(version)) => Deletion::OnlyNewer,
                    Some(_) => Deletion::Removed,
                    None => Deletion::Unknown,
                };
            }
            outcome.print(connection, self.cluster.output, &written)?;
            hint.iter().for_each(|hint| eprintln!("quorate: {hint}"));
            if written.siblings > 0 {
                note_siblings(&self.key, self.cluster.output, "still", written.siblings);
            }
            Ok(Exit::Done)
        })
    }
}
