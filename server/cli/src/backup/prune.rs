//! `quorate backup prune`, and the retention options that it shares with `create --every`.

use std::time::Duration;

use admin::format::parse_seconds;
use backup::Retention;
use clap::{ArgGroup, Args, value_parser};
use dynamo::hlc;

use super::Offline;
use crate::{
    client,
    exit::{CommandError, Exit},
    output::{self, bytes, is_confirmed},
};

/// Minimum `--keep-within` that is accepted without confirmation. A shorter one may be a mistake: in restic, `m` means
/// months.
const WITHIN_PLAUSIBLE: Duration = Duration::from_secs(3600);

/// Delete old backups. A backup stays if any option keeps it, and the latest always stays.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("retention").required(true).multiple(true)))]
pub struct Prune {
    #[command(flatten)]
    keep: Keep,

    /// Only show what would be deleted.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    offline: Offline,
}

#[derive(Debug, Default, Args)]
pub(super) struct Keep {
    /// Keep this many of the latest backups.
    #[arg(long, value_name = "COUNT", env = "QUORATE_RETENTION_COUNT", group = "retention", value_parser = value_parser!(u32).range(1..))]
    keep: Option<u32>,

    /// Keep the backups that are younger than this, such as 90m (minutes), 30d, 6mo or 1y.
    #[arg(long, value_name = "TIME", env = "QUORATE_RETENTION_AGE", group = "retention", value_parser = parse_age)]
    keep_within: Option<Duration>,

    /// Keep the last backup of each hour, for this many hours that have one.
    #[arg(long, value_name = "COUNT", group = "retention", value_parser = value_parser!(u32).range(1..))]
    keep_hourly: Option<u32>,

    /// Keep the last backup of each day in UTC, for this many days that have one.
    #[arg(long, value_name = "COUNT", group = "retention", value_parser = value_parser!(u32).range(1..))]
    keep_daily: Option<u32>,

    /// Confirm a --keep-within under an hour, as a script must. Apply a longer one even if all backups are far older.
    #[arg(long, short)]
    yes: bool,
}

impl Prune {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let Offline { storage, output } = self.offline;
        if !self.dry_run {
            self.keep.confirm()?;
        }
        let rules = Retention {
            is_dry_run: self.dry_run,
            // A script that must pass --yes for a short retention keeps the protection against a wrong clock.
            trusts_clock: self.keep.yes && self.keep.keep_within >= Some(WITHIN_PLAUSIBLE),
            ..self.keep.retention().unwrap_or_default()
        };
        let pruned =
            client::block_on(storage.run(false, async |from, terminal| backup::prune(from, &rules, terminal).await))?;
        let (remove, free) = if self.dry_run { ("would remove", "would free") } else { ("removed", "freed") };
        let mut lines: Vec<String> = pruned.removed.iter().map(|id| format!("{remove} {id}")).collect();
        lines.extend(pruned.cutoff_ms.map(cutoff));
        lines.push(format!("{free} {}; {} backups remain", bytes(pruned.bytes_freed), pruned.kept.len()));
        output.print(&pruned, &lines.join("\n"))
    }
}

impl Keep {
    /// `None` without any option.
    pub(super) fn retention(&self) -> Option<Retention> {
        let [count, hourly, daily] = [self.keep, self.keep_hourly, self.keep_daily].map(|it| it.unwrap_or(0) as usize);
        let within_ms = self.keep_within.map(|within| within.as_millis().try_into().unwrap_or(u64::MAX));
        let retention = Retention { count, within_ms, hourly, daily, ..Retention::default() };
        (count + hourly + daily > 0 || within_ms.is_some()).then_some(retention)
    }

    pub(super) fn confirm(&self) -> Result<(), CommandError> {
        let Some(within) = self.keep_within.filter(|within| *within < WITHIN_PLAUSIBLE && !self.yes) else {
            return Ok(());
        };
        let cutoff = cutoff(client::wall_ms().saturating_sub(within.as_millis() as u64));
        eprintln!("quorate: warning: {cutoff}; `m` means minutes, and `mo` months");
        client::block_on(async { is_confirmed().await.then_some(()).ok_or_else(output::unconfirmed) })
    }
}

fn cutoff(cutoff_ms: u64) -> String {
    let age = output::duration(client::wall_ms().saturating_sub(cutoff_ms) / 1_000);
    format!("the cutoff of --keep-within is {} UTC, {age} ago", output::clock(hlc::clock_of(cutoff_ms)))
}

/// A duration that may begin with years and months. They have their greatest lengths, so that no backup goes too early.
fn parse_age(text: &str) -> Result<Duration, String> {
    const FORM: &str = "expected a positive number followed by s, m (minutes), h, d, mo or y, such as 30d or 1y6mo";
    let text = text.trim().to_lowercase();
    if !text.ends_with(char::is_alphabetic) {
        return Err("add a unit, such as h or d".to_owned());
    }
    let (mut rest, mut seconds) = (&text[..], 0.0);
    for (unit, days) in [("y", 366.0), ("mo", 31.0)] {
        if let Some((number, after)) = rest.split_once(unit)
            && let Ok(number) = number.trim().parse::<f64>()
        {
            (rest, seconds) = (after, seconds + number * days * 86_400.0);
        }
    }
    if seconds > 0.0 && rest.contains('m') {
        return Err("`m` means minutes; write months as `mo`".to_owned());
    }
    seconds += if rest.is_empty() { 0.0 } else { parse_seconds(rest).map_err(|_| FORM)? };
    Duration::try_from_secs_f64(seconds).ok().filter(|age| !age.is_zero()).ok_or_else(|| FORM.to_owned())
}

#[cfg(test)]
mod tests {
    use super::parse_age;

    #[test]
    fn an_age_may_have_months_and_years() {
        let minutes = |text| parse_age(text).ok().map(|age| age.as_secs() / 60);
        assert_eq!(["1m", "1h30m"].map(minutes), [Some(1), Some(90)]);
        assert_eq!(["1mo", "400d", "2Y", "1y1mo1d"].map(minutes), [31, 400, 732, 398].map(|days| Some(days * 1440)));
        assert_eq!(["30", "0mo", "-1y", "mo", "1y6m", "1y6"].map(minutes), [None; 6]);
    }
}
