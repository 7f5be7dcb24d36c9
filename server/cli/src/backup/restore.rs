//! `quorate backup restore`: arguments and output.

use std::{
    cell::RefCell,
    io::{self, IsTerminal},
    time::UNIX_EPOCH,
};

use admin::{AdminError, client::wall_ms, format};
use backup::{RestoreOptions, Restored, Selection};
use clap::Args;
use dynamo::{hlc, operation::Address};
use serde_json::json;

use super::Online;
use crate::{
    arguments::{self, Cluster},
    client,
    encoding::{self, Encoding},
    exit::{CommandError, Exit},
    output::{self, Output, grouped},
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
    #[arg(long, value_name = "TIME", conflicts_with = "backup", value_parser = |text: &str| parse_time(text, wall_ms()))]
    at: Option<u64>,

    /// Restore only the keys that have no value now, into a running cluster. No newer write is lost.
    #[arg(long)]
    only_missing: bool,

    /// Change nothing. For a running cluster, list the keys that would return or be overwritten.
    #[arg(long)]
    dry_run: bool,

    /// Restore what is intact of a damaged backup, and list the rest. The exit code is 5 if anything is missing.
    #[arg(long)]
    skip_damaged: bool,

    /// Do not ask for confirmation in a terminal.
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
        let options = RestoreOptions {
            id: self.backup,
            at_ms: self.at,
            selection,
            is_only_missing: self.only_missing,
            is_dry_run: self.dry_run,
            skips_damaged: self.skip_damaged,
            ignores_clocks: self.ignore_clocks,
            wait,
        };
        let (cluster, changes) = (Cluster { is_background: true, ..cluster }, RefCell::new(Vec::new()));
        let restored = client::with_connection(&cluster, async |connection| {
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
                    self.yes || cluster.output == Output::Json || is_confirmed().await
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

/// Asks a person at a terminal. Scripts are never asked.
pub(super) async fn is_confirmed() -> bool {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return true;
    }
    eprint!("Continue? [y/N] ");
    // On a thread that the runtime does not wait for, so that Ctrl-C still ends the command.
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    matches!(answer.await, Ok(Some(Ok(line))) if matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Returns milliseconds since 1970.
fn parse_time(text: &str, now_ms: u64) -> Result<u64, String> {
    let parse = |text: &str| Some(format::parse_time(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64);
    if let Some(duration) = text.trim().strip_suffix("ago") {
        return Ok(now_ms.saturating_sub(arguments::duration_with_unit(duration.trim())?.as_millis() as u64));
    }
    if let Some(at_ms) = parse(text) {
        return Ok(at_ms);
    }
    let clock = |wall_ms: u64| format::clock(hlc::clock_of(wall_ms));
    let (now, text) = (clock(now_ms), text.trim().to_uppercase().replace("UTC", "Z").replace("GMT", "Z"));
    let dated = text.split_once(['T', ' ']).filter(|(date, _)| !date.contains(':'));
    let time = dated.map_or(text.as_str(), |(_, time)| time);
    let (time, offset) = time.find(['Z', '+', '-']).map_or((time, "Z"), |at| time.split_at(at));
    let offset = match offset.split_at_checked("+01".len()) {
        Some((hours, "")) => format!("{hours}:00"),
        Some((hours, minutes)) if !minutes.starts_with(':') => format!("{hours}:{minutes}"),
        Some(_) | None => offset.to_owned(),
    };
    // Today is the date at that offset, which may not be the date in UTC.
    let shifted_ms = parse(&format!("{}{offset}", now.replace(' ', "T"))).unwrap_or(now_ms);
    let today = clock((2 * now_ms).saturating_sub(shifted_ms));
    let date = dated.map_or(&today[.."2030-01-31".len()], |(date, _)| date);
    let time = [time.trim(), if time.matches(':').count() == 1 { ":00" } else { "" }].concat();
    match parse(&format!("{date}T{time:0>8}{offset}")) {
        None => Err("expected a time such as 14:02, 2030-01-31T14:02:30+01:00 or \"10m ago\"".to_owned()),
        // Probably local time. It would select a backup that already has the mistake.
        Some(at_ms) if at_ms > now_ms => {
            Err(format!("that is in the future (it is {now} UTC); add the date and offset"))
        }
        Some(at_ms) => Ok(at_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_time;

    #[test]
    fn a_time_may_omit_its_date_seconds_and_offset_unless_it_is_in_the_future() {
        let at_ms = parse_time("2030-01-31T14:02:00Z", 0).unwrap();
        let parse = |text| parse_time(text, at_ms + 600_000).ok();
        for text in
            ["14:02", "14:02 UTC", "15:02+01:00", "2030-01-31 14:02:00.000", "2030-01-31T09:02-05:00", "10m ago"]
        {
            assert_eq!(parse(text), Some(at_ms), "{text}");
        }
        for text in ["1:02+11:00", "01:02 +1100", "2030-01-31 15:02:00+01", "14:02 GMT"] {
            assert_eq!(parse(text), Some(at_ms), "{text}");
        }
        assert_eq!(parse_time("06:02-08:00", at_ms + 12 * 3_600_000), Ok(at_ms));
        assert_eq!(["15:02", "2030-01-31", "1402", ""].map(parse), [None; 4]);
    }
}
