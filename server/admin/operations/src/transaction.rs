//! A transaction as a JSON list of actions, which is how the HTTP interface and the command take it.

use bytes::Bytes;
use dynamo::{
    ident::{BUCKET_DEFAULT, is_bucket_name},
    operation::{self, Address, Consistency, ErrorCode, Failure, Part, PartWrite, Precondition},
    transaction::{BYTES_MAX, KEYS_MAX},
};
use quorate::{Context, Error, Transaction};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};

use crate::{
    client::{ClusterConnection, Key},
    encoding::insert_name,
    fields,
};

/// Maximum size of the JSON text. It leaves room for base64 and escapes in the largest transaction.
pub const TEXT_BYTES_MAX: usize = 2 * BYTES_MAX;

const EXAMPLE: &str = r#"[{"op": "put", "bucket": "names", "key": "ann", "value": "17", "if_absent": true}]"#;

/// The actions of a transaction that is within the limits, and has each key once.
#[derive(Debug)]
pub struct Actions(operation::Transaction);

/// An action as it is written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an action as a JSON object")]
struct Action {
    op: Kind,
    bucket: Option<String>,
    group: Option<String>,
    group_base64: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    context: Option<String>,
    #[serde(default)]
    if_absent: bool,
    #[serde(default)]
    absent: bool,
    ttl: Option<String>,
    expires_at: Option<String>,
    by: Option<i64>,
    minimum: Option<i64>,
    maximum: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Check,
    Put,
    Delete,
    Increment,
}

impl Actions {
    /// Parses JSON in UTF-8 or UTF-16, with or without a byte order mark.
    pub fn parse(json: &[u8]) -> Result<Self, Failure> {
        let invalid = |why: String| Failure::new(ErrorCode::InvalidRequest, format!("{why}; nothing was done"));
        let text = import::text(json).map_err(|line| invalid(format!("line {line} is not UTF-8")))?;
        if !text.trim_start().starts_with('[') {
            return Err(invalid(format!("expected a JSON list of actions, such as {EXAMPLE}")));
        }
        // Counted first, because a parsed action can take many times its length.
        let count = serde_json::from_str::<Vec<IgnoredAny>>(&text).map_err(|error| invalid(error.to_string()))?.len();
        if count > KEYS_MAX {
            let message = format!("the transaction has {count} actions, but at most {KEYS_MAX} are allowed");
            return Err(Failure::new(ErrorCode::TooLarge, format!("{message}; nothing was done")));
        }
        let actions: Vec<Action> = serde_json::from_str(&text).map_err(|error| invalid(error.to_string()))?;
        let mut transaction = operation::Transaction::default();
        for (index, action) in actions.into_iter().enumerate() {
            let part = action.into_part().map_err(|why| invalid(format!("action {index}: {why}")))?;
            let in_action = |failure: Failure| Failure {
                message: format!("action {index}: {}", failure.message).into(),
                ..failure
            };
            part.address.check().map_err(Failure::from).map_err(in_action)?;
            transaction.parts.push(part);
        }
        transaction.check()?;
        Ok(Self(transaction))
    }

    pub fn parts(&self) -> &[Part] {
        &self.0.parts
    }

    /// The client's transaction with these actions, ready for its options and its commit. `traceparent` replaces the
    /// connection's trace.
    pub fn transaction(&self, connection: &ClusterConnection, traceparent: Option<&str>) -> Result<Transaction, Error> {
        self.parts().iter().try_fold(connection.client().transaction(), |transaction, part| {
            let bucket = connection.bucket(Key::from(&part.address), Consistency::default());
            let bucket = traceparent.into_iter().fold(bucket, |bucket, trace| bucket.traceparent(trace));
            let key = part.address.key.clone();
            let context = match &part.precondition {
                Precondition::None => None,
                Precondition::Absent => Some(Context::ABSENT),
                Precondition::Context(context) => Some(Context::from_bytes(context.clone())?),
            };
            let transaction = match part.write {
                PartWrite::Nothing => return Ok(transaction.check(&bucket, key, &context.unwrap_or(Context::EMPTY))),
                PartWrite::Put { ref value, ttl_ms } => transaction.put(&bucket, key, value.clone()).ttl_ms(ttl_ms),
                PartWrite::Delete => transaction.delete(&bucket, key),
                PartWrite::Increment { by, minimum, maximum, ttl_ms } => {
                    transaction.increment(&bucket, key, by).minimum(minimum).maximum(maximum).ttl_ms(ttl_ms)
                }
            };
            Ok(context.iter().fold(transaction, Transaction::context))
        })
    }

    /// The action whose false condition caused the error of a commit, if that is its cause.
    pub fn failed(&self, error: &Error) -> Option<FailedAction<'_>> {
        let index = error.failed_action()?;
        Some(FailedAction { index, address: &self.parts().get(index)?.address })
    }
}

/// The action whose condition was false.
#[derive(Clone, Copy, Debug)]
pub struct FailedAction<'a> {
    pub index: usize,
    pub address: &'a Address,
}

impl FailedAction<'_> {
    pub fn as_json(&self) -> Value {
        let mut object = json!({ "index": self.index });
        insert_name(&mut object, self.address.name());
        object
    }
}

impl Action {
    fn into_part(self) -> Result<Part, String> {
        self.check_fields()?;
        let bucket = self.bucket.as_deref().unwrap_or(BUCKET_DEFAULT);
        if !is_bucket_name(bucket.as_bytes()) {
            return Err("a bucket name must be 1 to 64 characters from A-Z a-z 0-9 . _ -".to_owned());
        }
        let group = fields::bytes("group", self.group, self.group_base64)?;
        let key = fields::bytes("key", self.key, self.key_base64)?.ok_or("key: missing")?;
        let precondition = match (fields::context(self.context.as_deref())?, self.if_absent || self.absent) {
            (Some(_), true) => {
                return Err("a key cannot be required both to have a context and to be absent".to_owned());
            }
            (Some(context), false) => Precondition::Context(Bytes::copy_from_slice(context.as_bytes())),
            (None, true) => Precondition::Absent,
            (None, false) if self.op == Kind::Check => return Err("a check needs context or absent".to_owned()),
            (None, false) => Precondition::None,
        };
        let ttl_ms = fields::ttl_or_expiry(self.ttl.as_deref(), self.expires_at.as_deref())?;
        let write = match self.op {
            Kind::Check => PartWrite::Nothing,
            Kind::Put => {
                let value = fields::bytes("value", self.value, self.value_base64)?.ok_or("value: missing")?;
                PartWrite::Put { value, ttl_ms }
            }
            Kind::Delete => PartWrite::Delete,
            Kind::Increment => PartWrite::Increment {
                by: self.by.unwrap_or(1),
                minimum: self.minimum.unwrap_or(i64::MIN),
                maximum: self.maximum.unwrap_or(i64::MAX),
                ttl_ms,
            },
        };
        Ok(Part { address: Address::named(bucket, group.as_deref(), key), precondition, write })
    }

    /// Refuses a field that this kind of action would ignore.
    fn check_fields(&self) -> Result<(), String> {
        let (kind, allowed): (_, &[_]) = match self.op {
            Kind::Check => ("a check", &["context", "absent"]),
            Kind::Put => ("a put", &["value", "context", "if_absent", "ttl", "expires_at"]),
            Kind::Delete => ("a delete", &["context"]),
            Kind::Increment => ("an increment", &["by", "minimum", "maximum", "ttl", "expires_at"]),
        };
        let fields = [
            ("value", self.value.is_some() || self.value_base64.is_some()),
            ("context", self.context.is_some()),
            ("if_absent", self.if_absent),
            ("absent", self.absent),
            ("ttl", self.ttl.is_some()),
            ("expires_at", self.expires_at.is_some()),
            ("by", self.by.is_some()),
            ("minimum", self.minimum.is_some()),
            ("maximum", self.maximum.is_some()),
        ];
        match fields.into_iter().find(|(field, is_given)| *is_given && !allowed.contains(field)) {
            Some((field, _)) => Err(format!("{kind} cannot have {field} (supported here: {})", allowed.join(", "))),
            None => Ok(()),
        }
    }
}
