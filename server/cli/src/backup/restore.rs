//! `quorate backup restore`: restores a whole backup, or selected buckets or keys. This module handles the arguments
//! and the output.

use std::cell::RefCell;

use admin::AdminError;
use backup::{RestoreOptions, Restored, Selection};
use clap::Args;
use dynamo::operation::Address;
use serde_json::json;

use super::{Online, time};
use crate::{
    arguments::{self, Cluster},
    client,
    encoding::{self, Encoding},
    exit::{CommandError, Exit},
    output::{self, Output, grouped, is_confirmed},
};

/// Restore a backup into an empty cluster, or some buckets or keys into a running one.
///
/// The backup is verified before anything is changed. If the command is interrupted, run it again.
#[derive(Debug, Args)]
pub struct Restore {
    /// The backup to restore; the latest by default.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,

    /// Restore the last backup that was complete at this time: 14:02, "2030-01-31 14:02:30+01:00" or "10m ago". Times
    /// without an offset are in UTC.
    #[arg(long, value_name = "TIME", conflicts_with = "backup", value_parser = time::argument)]
    at: Option<String>,

    /// Restore only the keys that have no value now, into a running cluster. No newer write is lost.
    #[arg(long)]
    only_missing: bool,

    /// Change nothing. For a running cluster, list the keys that would return or be overwritten.
    #[arg(long)]
    dry_run: bool,

    /// Restore what is intact of a damaged backup, and list the rest. The exit code is 5 if anything is missing.
    #[arg(long)]
    skip_damaged: bool,

    /// Confirm overwriting newer values, or restoring another cluster's backup into a running one, as a script must.
    #[arg(long)]
    yes: bool,

    /// Restore only this bucket, overwriting the keys that have a value in the backup. Can be repeated.
    #[arg(long = "bucket", short, value_name = "NAME", value_delimiter = ',', value_parser = arguments::bucket)]
    buckets: Vec<String>,

    /// Restore only this ordered group of the bucket.
    #[arg(long, value_name = "NAME", requires = "buckets", value_parser = arguments::group)]
    group: Option<String>,

    /// Restore only this key of the bucket or group. Can be repeated.
    #[arg(long, value_name = "KEY", requires = "buckets", allow_negative_numbers = true)]
    key: Vec<String>,

    /// Interpret each --key as hexadecimal.
    #[arg(long, requires = "key")]
    key_hex: bool,

    /// Write to this bucket, and leave the original as it is.
    #[arg(long, value_name = "NAME", requires = "buckets", value_parser = arguments::bucket)]
    as_bucket: Option<String>,

    /// Restore even if a node's clock is behind the backup's fencing tokens, which may then go back.
    #[arg(long)]
    ignore_clocks: bool,

    #[command(flatten)]
    online: Online,
}

impl Restore {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        if self.buckets.len() > 1 && (self.as_bucket.is_some() || self.group.is_some() || !self.key.is_empty()) {
            return Err(CommandError::usage("--key, --group and --as-bucket need exactly one --bucket"));
        }
        let notation = if self.key_hex { Encoding::Hex } else { Encoding::Text };
        let selection = Selection {
            buckets: self.buckets.into_iter().collect(),
            group: self.group.map(Into::into),
            keys: self.key.iter().map(|key| encoding::parse("key", key, notation)).collect::<Result<_, _>>()?,
            target: self.as_bucket,
        };
        let Online { storage, wait_timeout: wait, cluster } = self.online;
        let mut options = RestoreOptions {
            id: self.backup,
            at_ms: None,
            selection,
            is_only_missing: self.only_missing,
            is_dry_run: self.dry_run,
            skips_damaged: self.skip_damaged,
            ignores_clocks: self.ignore_clocks,
            wait,
        };
        let (cluster, changes) = (Cluster { is_background: true, ..cluster }, RefCell::new(Vec::new()));
        let restored = client::with_connection(&cluster, async |connection| {
            let at_ms = self.at.map(|text| time::resolve(&text, client::cluster_ms()));
            options.at_ms = at_ms.transpose().map_err(CommandError::usage)?;
            let restore = storage.run(false, async |from, terminal| {
                let list = |action: &'static str, address: &Address| {
                    let name = address.name();
                    let (bucket, group, key) =
                        (name.bucket, name.group.map(encoding::escaped), encoding::escaped(name.key));
                    if cluster.output == Output::Json {
                        changes
                            .borrow_mut()
                            .push(json!({"action": action, "bucket": bucket, "group": group, "key": key}));
                        return Ok(());
                    }
                    terminal.0.take();
                    let group = group.map(|group| format!(" (group {group})")).unwrap_or_default();
                    output::say!("{action} {bucket} {key}{group}")
                        .map_err(|error| AdminError::failed(format!("can't print the keys: {error}")))
                };
                let confirm = async || {
                    terminal.0.take();
                    self.yes || is_confirmed().await
                };
                backup::restore(connection, from, &options, terminal, list, confirm).await
            });
            restore.await
        })?;
        if restored.users > 0 && !restored.dry_run {
            eprintln!("quorate: tokens that were revoked after this backup are valid again\n  next: quorate auth list");
        }
        let mut json = json!(restored);
        if restored.dry_run {
            json["changes"] = changes.take().into();
        }
        let is_complete = restored.skipped == 0 && restored.damaged.is_empty();
        cluster.output.print(&json, &describe(&restored)).map(|done| if is_complete { done } else { Exit::Different })
    }
}

fn describe(restored: &Restored) -> String {
    let (verb, were) = if restored.dry_run { ("would restore", "would be") } else { ("restored", "were") };
    let mut text =
        format!("{verb} backup {}: {} keys in {} buckets", restored.id, grouped(restored.keys), restored.buckets);
    if restored.users > 0 {
        text += &format!(", {} users", restored.users);
    }
    for (keys, what) in [(restored.overwritten, "overwritten"), (restored.kept, "kept"), (restored.skipped, "skipped")]
    {
        if keys > 0 {
            text += &format!("; {} keys {were} {what}", grouped(keys));
        }
    }
    if restored.resumed {
        text += "; resumed after an interruption";
    }
    for lost in &restored.damaged {
        let (records, from, to) = (grouped(lost.records), &lost.from, &lost.to);
        text += &format!(
            "\nmissing: some or all of about {records} keys at ring positions {from} to {to} ({})",
            lost.problem
        );
    }
    text
}
