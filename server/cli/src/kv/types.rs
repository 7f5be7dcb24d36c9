//! `quorate kv counter`, `kv set` and `kv map`: commands for the CRDT types, which merge concurrent updates
//! automatically.

use std::{collections::BTreeMap, fmt::Display, str::FromStr, time::Duration};

use admin::kv::{stored_as_json, typed_as_json};
use clap::{Args, Subcommand, ValueEnum};
use dynamo::{
    crdt::{self, State},
    ident::idempotency::IdempotencyKey,
};
use import::readable;
use serde_json::{Value, json, value::RawValue};

use super::{
    KeyArguments,
    deletion::{self, Deletion},
};
use crate::{
    arguments::{self, Cluster, Replicas},
    client::{Edit, Error, Key, Kind, Lookup, Update},
    encoding::{cell, escaped},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
    user_session::SessionFile,
};

/// Change and read counters that merge by themselves.
#[derive(Debug, Subcommand)]
pub enum Counter {
    /// Add to a counter.
    #[command(after_help = "A key without a value counts as 0. The bucket must keep siblings; to count in a strong \
        bucket, use `quorate kv increment`.

Examples:
  quorate kv counter add visits
  quorate kv counter add stock -3 --bucket shop --ttl 7d")]
    Add {
        #[command(flatten)]
        change: Change,

        /// Amount to add, which may be negative.
        #[arg(value_name = "NUMBER", default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Print the total of a counter; 0 if the key has no value.
    Get(Subject),
    /// Delete a counter. Concurrent increments survive.
    Delete(Subject),
}

/// Change and read sets of strings that merge by themselves.
#[derive(Debug, Subcommand)]
pub enum Set {
    /// Add members to a set.
    #[command(after_help = "Example:
  quorate kv set add tags green loose")]
    Add {
        #[command(flatten)]
        change: Change,

        /// The members to add.
        #[arg(value_name = "MEMBER", required = true, allow_negative_numbers = true)]
        members: Vec<String>,
    },
    /// Remove members from a set. A concurrent addition wins.
    Remove {
        #[command(flatten)]
        change: Change,

        /// The members to remove.
        #[arg(value_name = "MEMBER", required = true, allow_negative_numbers = true)]
        members: Vec<String>,
    },
    /// Print the members of a set, one per line; none if the key has no value.
    Get(Subject),
    /// Delete a set. Concurrent additions survive.
    Delete(Subject),
}

/// Change and read maps of JSON values and counters that merge by themselves.
#[derive(Debug, Subcommand)]
pub enum Map {
    /// Set a field of a map.
    #[command(after_help = "Of concurrent puts of one field, the last one wins.

Examples:
  quorate kv map put ann city Oslo
  quorate kv map put ann address '{\"street\":\"Main\",\"number\":3}' --type json
  quorate kv map put ann zip 10115 --type string")]
    Put {
        #[command(flatten)]
        change: Change,

        /// The name of the field.
        #[arg(value_name = "FIELD", allow_negative_numbers = true)]
        field: String,

        /// The value: a string, or JSON.
        #[arg(value_name = "VALUE", allow_negative_numbers = true)]
        value: String,

        #[command(flatten)]
        value_type: ValueType,
    },
    /// Add to a field of a map that is absent or an integer.
    Increment {
        #[command(flatten)]
        change: Change,

        /// The name of the field.
        #[arg(value_name = "FIELD", allow_negative_numbers = true)]
        field: String,

        /// Amount to add, which may be negative.
        #[arg(value_name = "NUMBER", default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Remove fields from a map.
    Remove {
        #[command(flatten)]
        change: Change,

        /// The fields to remove.
        #[arg(value_name = "FIELD", required = true, allow_negative_numbers = true)]
        fields: Vec<String>,
    },
    /// Change several fields of a map atomically.
    #[command(after_help = "Removals come first, then puts, then increments. Each option can be repeated.

Example:
  quorate kv map edit ann --put theme=dark --increment saves=1 --remove beta")]
    Edit {
        #[command(flatten)]
        change: Change,

        /// Set a field to a string, or to JSON.
        #[arg(long, value_name = "FIELD=VALUE", value_parser = assignment::<String>)]
        put: Vec<(String, String)>,

        #[command(flatten)]
        value_type: ValueType,

        /// Add to a field that is absent or an integer.
        #[arg(long, value_name = "FIELD=NUMBER", value_parser = assignment::<i64>)]
        increment: Vec<(String, i64)>,

        /// Remove a field.
        #[arg(long, value_name = "FIELD", required_unless_present_any = ["put", "increment"])]
        remove: Vec<String>,
    },
    /// Print a map as a JSON object; an empty one if the key has no value.
    Get(Subject),
    /// Print the highest integer fields of a map, the highest first.
    Top {
        #[command(flatten)]
        subject: Subject,

        /// How many fields to print.
        #[arg(value_name = "COUNT", default_value_t = 10)]
        limit: usize,
    },
    /// Delete a map. Concurrent changes survive.
    Delete(Subject),
}

#[derive(Debug, Args)]
pub struct ValueType {
    /// How to interpret VALUE. Required if it is valid JSON, such as 10115 or true; other text is a string.
    #[arg(long = "type", value_name = "TYPE", ignore_case = true)]
    notation: Option<Notation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Notation {
    /// JSON if it is valid JSON, otherwise a string.
    Auto,
    /// JSON; anything else is an error.
    Json,
    /// A string, even if it looks like JSON.
    String,
}

/// The key of a counter, set or map, and how to reach it.
#[derive(Debug, Args)]
pub struct Subject {
    #[command(flatten)]
    key: KeyArguments,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    session: SessionFile,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Args)]
pub struct Change {
    /// Time to live of the whole key, such as 10s, 12h or 7d. Default: the key keeps its expiry.
    #[arg(long, value_name = "TIME", value_parser = arguments::ttl)]
    ttl: Option<Duration>,

    /// Count once, even if the command is repeated with this key within at least 30 seconds.
    #[arg(long, value_name = "TEXT", value_parser = idempotency_key)]
    idempotency_key: Option<IdempotencyKey>,

    #[command(flatten)]
    subject: Subject,
}

impl Counter {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Add { change, by } => change.apply(Kind::Counter, [Ok(Edit::Increment(String::new(), by))]),
            Self::Get(subject) => subject.show(crdt::Kind::Counter),
            Self::Delete(subject) => subject.delete(Kind::Counter),
        }
    }
}

impl Set {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Add { change, members } => {
                change.apply(Kind::Set, members.iter().map(|member| change.text("member", member).map(Edit::Add)))
            }
            Self::Remove { change, members } => {
                change.apply(Kind::Set, members.iter().map(|member| change.text("member", member).map(Edit::Remove)))
            }
            Self::Get(subject) => subject.show(crdt::Kind::Set),
            Self::Delete(subject) => subject.delete(Kind::Set),
        }
    }
}

impl Map {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Put { change, field, value, value_type } => {
                let json = value_type.json(change.text("value", &value)?)?;
                change.apply(Kind::Map, [change.text("field", &field).map(|field| Edit::Put(field, json))])
            }
            Self::Increment { change, field, by } => {
                change.apply(Kind::Map, [change.text("field", &field).map(|field| Edit::Increment(field, by))])
            }
            Self::Remove { change, fields } => {
                change.apply(Kind::Map, fields.iter().map(|field| change.text("field", field).map(Edit::Remove)))
            }
            Self::Edit { change, put, value_type, increment, remove } => {
                let name = |field: &str| change.text("field", field);
                let json = |value: &str| value_type.json(change.text("value", value)?);
                let edits = (remove.iter().map(|field| name(field).map(Edit::Remove)))
                    .chain(put.iter().map(|(field, value)| Ok(Edit::Put(name(field)?, json(value)?))))
                    .chain(increment.iter().map(|(field, by)| Ok(Edit::Increment(name(field)?, *by))));
                change.apply(Kind::Map, edits)
            }
            Self::Get(subject) => subject.show(crdt::Kind::Map),
            Self::Top { subject, limit } => subject.show_top(limit),
            Self::Delete(subject) => subject.delete(Kind::Map),
        }
    }
}

impl ValueType {
    fn json(&self, value: String) -> Result<String, CommandError> {
        match (self.notation, readable::compact(&value)) {
            (Some(Notation::Auto | Notation::Json), Ok(json)) => Ok(json),
            (Some(Notation::Json), Err(error)) => Err(CommandError::usage(format!("the value is not JSON: {error}"))),
            (None, Ok(_)) => Err(CommandError::usage("the value can be a string or JSON; nothing was written")
                .next("add --type string or --type json")),
            (Some(Notation::String), _) | (None | Some(Notation::Auto), Err(_)) => Ok(Value::from(value).to_string()),
        }
    }
}

impl Change {
    fn apply(
        &self,
        kind: Kind,
        edits: impl IntoIterator<Item = Result<Edit, CommandError>>,
    ) -> Result<Exit, CommandError> {
        self.subject.edit(kind, edits.into_iter().collect::<Result<_, _>>()?, self.ttl, self.idempotency_key)
    }

    fn text(&self, what: &str, argument: &str) -> Result<String, CommandError> {
        String::from_utf8(self.subject.key.value(what, argument)?.into())
            .map_err(|_| CommandError::usage(format!("the {what} is not UTF-8 text")))
    }
}

impl Subject {
    fn edit(
        &self,
        kind: Kind,
        edits: Vec<Edit>,
        ttl: Option<Duration>,
        idempotency_key: Option<IdempotencyKey>,
    ) -> Result<Exit, CommandError> {
        let (address, consistency) = (self.key.address()?, self.replicas.consistency());
        self.session.run(&self.cluster, async |connection| {
            let mut missing = None;
            if edits.iter().all(|edit| matches!(edit, Edit::Remove(_))) {
                // The cluster acknowledges any removal. A failed read must not stop one, which may need fewer nodes.
                let before = connection.get(Key::from(&address), consistency).await.ok();
                missing = before.and_then(|before| nothing_to_remove(&before, &edits, ttl.is_some()));
            }
            let bucket = connection.bucket(Key::from(&address), consistency).with_idempotency_key(idempotency_key);
            let update = bucket.edit(address.key.clone(), kind, edits);
            let written = ttl.into_iter().fold(update.n(consistency.n), Update::ttl).await?;
            let receipt = connection.describe(&written.receipt);
            let mut json = stored_as_json("stored", &written, &receipt);
            json["stored"] = missing.is_none().into();
            self.cluster.output.print(&json, missing.unwrap_or(&format!("stored: {receipt}")))
        })
    }

    fn delete(&self, kind: Kind) -> Result<Exit, CommandError> {
        let (address, consistency) = (self.key.address()?, self.replicas.consistency());
        self.session.run(&self.cluster, async |connection| {
            let key = Key::from(&address);
            let before = deletion::versions(connection, key, consistency).await;
            let update = connection.bucket(key, consistency).edit(address.key.clone(), kind, vec![Edit::Clear]);
            let written = update.n(consistency.n).await?;
            Deletion::of(before.map(|before| !before.is_empty())).print(connection, self.cluster.output, &written)
        })
    }

    fn show(&self, kind: crdt::Kind) -> Result<Exit, CommandError> {
        let (value, report) = self.read(kind)?;
        let text = readable::text(&value)
            .map_err(|error| CommandError::failed(format!("the {kind} is malformed: {error}")))?;
        match (self.cluster.output, value) {
            (Output::Json, _) => print_report(&report, &kind.to_string(), text)?,
            (Output::Table, crdt::Value::Set(members)) => {
                members.iter().try_for_each(|member| output::print_line(escaped(member)))?;
            }
            (Output::Table, crdt::Value::Counter(_) | crdt::Value::Map(_)) => output::print_line(text)?,
        }
        Ok(Exit::Done)
    }

    fn show_top(&self, limit: usize) -> Result<Exit, CommandError> {
        let (value, report) = self.read(crdt::Kind::Map)?;
        match self.cluster.output {
            Output::Json => print_report(&report, "top", json!(readable::top(&value, limit)).to_string())?,
            Output::Table => {
                let mut rows = Rows::new("FIELD | >NUMBER");
                for (field, number) in readable::top(&value, limit) {
                    rows.push([cell(field.as_bytes()), number.to_string()]);
                }
                rows.print()?;
            }
        }
        Ok(Exit::Done)
    }

    /// The value, and the rest of the JSON output.
    fn read(&self, kind: crdt::Kind) -> Result<(crdt::Value, Value), CommandError> {
        let address = self.key.address()?;
        self.session.run(&self.cluster, async |connection| {
            let got = connection.get(Key::from(&address), self.replicas.consistency()).await?;
            let states = got.siblings().iter().map(|sibling| State::decode(&sibling.value));
            let value = crdt::read(states, kind).map_err(Error::from_failure)?;
            Ok((value, typed_as_json(address.name(), &got, &connection.describe(got.receipt()))))
        })
    }
}

/// What to print if removals have no effect on a key.
fn nothing_to_remove(key: &Lookup, removals: &[Edit], sets_ttl: bool) -> Option<&'static str> {
    if key.siblings().is_empty() {
        return Some("no value found");
    }
    let read = |kind| crdt::read(key.siblings().iter().map(|sibling| State::decode(&sibling.value)), kind);
    let names: Vec<_> = match read(crdt::Kind::Set).or_else(|_| read(crdt::Kind::Map)).ok()? {
        crdt::Value::Set(members) => members,
        crdt::Value::Map(fields) => fields.into_iter().map(|(name, _)| name).collect(),
        crdt::Value::Counter(_) => return None,
    };
    let has_effect = |edit: &Edit| matches!(edit, Edit::Remove(name) if names.iter().any(|it| it == name.as_bytes()));
    (!sets_ttl && !removals.iter().any(has_effect)).then_some("nothing removed: the key has no such member or field")
}

pub(super) fn idempotency_key(text: &str) -> Result<IdempotencyKey, &'static str> {
    IdempotencyKey::new(text.as_bytes()).ok_or("must not be empty")
}

fn assignment<T: FromStr<Err: Display>>(text: &str) -> Result<(String, T), String> {
    let (field, value) = text.split_once('=').ok_or("expected = after the field")?;
    Ok((field.to_owned(), value.parse::<T>().map_err(|error| error.to_string())?))
}

/// Prints a report with one more field, whose JSON text is not parsed: that would round long numbers.
fn print_report(report: &Value, name: &str, json: String) -> std::io::Result<()> {
    let report = report.to_string();
    let (mut fields, json): (BTreeMap<&str, &RawValue>, _) =
        (serde_json::from_str(&report)?, RawValue::from_string(json)?);
    fields.insert(name, &json);
    output::print_json(&fields)
}
