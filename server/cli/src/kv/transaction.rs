//! `quorate kv transaction`: commits a JSON list of actions on strong keys.

use std::path::PathBuf;

use admin::transaction::Actions;
use clap::{
    Args,
    builder::{EnumValueParser, NonEmptyStringValueParser, TypedValueParser},
};
use serde_json::json;

use crate::{
    arguments::{Cluster, LevelName},
    client::{self, Error},
    encoding::{self, key_cell},
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Change several keys in strong buckets at once: all of them, or none.
#[derive(Debug, Args)]
#[command(after_help = r#"The input is a JSON list of up to 100 actions on distinct keys. Each has op, bucket, key and
optionally group. For binary data, use key_base64, group_base64 and value_base64.

  op         Other fields
  check      context, or "absent": true
  put        value; context, or "if_absent": true; ttl or expires_at
  delete     context
  increment  by (1 by default); minimum; maximum; ttl or expires_at

If a condition is false, nothing changes, and the exit code is 8.

Examples:
  quorate kv transaction order.json --idempotency-key order-17
  echo '[{"op": "increment", "bucket": "accounts", "key": "ann", "by": -5, "minimum": 0},
         {"op": "increment", "bucket": "accounts", "key": "bob", "by": 5}]' | quorate kv transaction -"#)]
pub struct Transaction {
    /// The file with the actions; - for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Commit at most once: for a day, a repeat with this key only reports the first outcome.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    idempotency_key: Option<String>,

    /// quorum, or each_quorum to wait for every region.
    #[arg(long, ignore_case = true, hide_possible_values = true, value_parser = majority_level())]
    level: Option<LevelName>,

    #[command(flatten)]
    cluster: Cluster,
}

impl Transaction {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let actions = Actions::parse(&encoding::read_value(&self.file)?)
            .map_err(|failure| CommandError::usage(failure.message).next("quorate help kv transaction"))?;
        client::with_connection(&self.cluster, async |connection| {
            let transaction = actions.transaction(connection, None)?;
            let transaction = self.idempotency_key.iter().fold(transaction, |it, key| it.idempotency_key(key.clone()));
            let is_each_quorum = self.level == Some(LevelName::EachQuorum);
            let transaction = if is_each_quorum { transaction.each_quorum() } else { transaction };
            match transaction.commit().await {
                Ok(()) => self.cluster.output.print(&json!({ "committed": true }), "committed"),
                Err(error) => Err(self.report(&actions, error)),
            }
        })
    }

    /// Explains a failed commit. In JSON output, a false condition is a result too.
    fn report(&self, actions: &Actions, error: Error) -> CommandError {
        let Some(failed) = actions.failed(&error) else {
            return match CommandError::from(error) {
                error if error.exit != Exit::MaybeApplied => error,
                error if self.idempotency_key.is_some() => error.next("repeat the command to learn the outcome"),
                error => error.next("read a key that it writes, and use --idempotency-key to make repeats safe"),
            };
        };
        if self.cluster.output == Output::Json {
            let mut result = failed.as_json();
            result["committed"] = false.into();
            // The exit code must report the conflict, even if the output is closed.
            let _ = output::print_json(&result);
        }
        let name = failed.address.name();
        let action = format!("action {}, on key {} in bucket {}", failed.index, key_cell(name), name.bucket);
        CommandError::new(Exit::Refused, format!("conflict: {action}: {}", error.message()))
    }
}

fn majority_level() -> impl TypedValueParser<Value = LevelName> {
    EnumValueParser::<LevelName>::new().try_map(|name| match name {
        LevelName::Quorum | LevelName::EachQuorum => Ok(name),
        _ => Err("transactions support only quorum and each_quorum"),
    })
}
