//! `quorate settings`: shows and changes the settings that apply to the whole cluster.

use admin::settings::{self, SettingsAction, show, show_rate};
use clap::{Args, Subcommand};
use dynamo::{
    custody::{FALLBACKS_DEFAULT, SETTING_FALLBACKS},
    maintenance::SETTING_MAX_RATE,
};
use reports::{names::list, settings::parse_rate};

use crate::{
    arguments::{self, Cluster},
    client,
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

/// Show or change the settings that apply to the whole cluster.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "A change takes effect without a restart. Nodes that are down get it when they return.

Examples:
  quorate settings
  quorate settings set reap.after 6h
  quorate settings set reap.lock_out_after off
  quorate settings reset reap.after"
)]
pub struct Settings {
    #[command(subcommand)]
    action: Option<Action>,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the settings with their values and defaults.
    List(Cluster),
    /// Change a setting.
    Set {
        /// The setting: reap.after, reap.lock_out_after, repair.max_rate or ring.fallbacks.
        #[arg(value_name = "NAME")]
        name: String,

        /// A duration such as 90m or 7d, a rate such as 50MB/s for repair.max_rate, a number for ring.fallbacks, or `off`.
        #[arg(value_name = "VALUE")]
        value: String,

        /// Accept a value below the safe minimum, such as a reap.after of less than an hour.
        #[arg(long)]
        force: bool,

        #[command(flatten)]
        cluster: Cluster,
    },
    /// Restore the default of a setting.
    Reset {
        /// The setting.
        #[arg(value_name = "NAME")]
        name: String,

        #[command(flatten)]
        cluster: Cluster,
    },
}

impl Settings {
    pub fn run(self) -> Result<Exit, CommandError> {
        let (cluster, action) = match self.action {
            None => (self.cluster, SettingsAction::List),
            Some(Action::List(cluster)) => (cluster, SettingsAction::List),
            Some(Action::Set { name, value, force, cluster }) => {
                let invalid = |why| CommandError::usage(format!("invalid value '{value}': {why}"));
                (cluster, parse_change(name, &value, force).map_err(invalid)?)
            }
            Some(Action::Reset { name, cluster }) => (cluster, SettingsAction::Reset { name }),
        };
        let report =
            client::with_connection(&cluster, async |connection| Ok(settings::apply(connection, &action).await?))?;
        if cluster.output == Output::Json {
            output::print_json(&report)?;
            return Ok(Exit::Done);
        }
        let mut rows = Rows::new("NAME | VALUE | DEFAULT | DESCRIPTION");
        for setting in report.settings {
            rows.push([setting.name, show(setting.value_ms), show(Some(setting.default_ms)), setting.description]);
        }
        if let Some(fallbacks) = &report.fallbacks {
            let count = fallbacks.count.map_or_else(|| show(None), |count| count.to_string());
            let description = "How many nodes besides its owners may hold a key; reaping ignores all others";
            rows.push([SETTING_FALLBACKS.to_owned(), count, FALLBACKS_DEFAULT.to_string(), description.to_owned()]);
        }
        if let Some(rate) = &report.max_rate {
            let description = "Ceiling on each node's traffic for anti-entropy, hinted handoff and moves".to_owned();
            rows.push([SETTING_MAX_RATE.to_owned(), show_rate(rate.bytes_per_second), show_rate(None), description]);
        }
        rows.print()?;
        if report.fallbacks.is_some_and(|fallbacks| fallbacks.is_pending) {
            eprintln!("quorate: {SETTING_FALLBACKS} applies once an owner of every partition has confirmed it");
        }
        if !report.unconfirmed.is_empty() {
            eprintln!("quorate: {} did not confirm the change, and will get it later", list(&report.unconfirmed));
        }
        Ok(Exit::Done)
    }
}

fn parse_change(name: String, text: &str, force: bool) -> Result<SettingsAction, String> {
    let value = Some(text).filter(|text| !text.eq_ignore_ascii_case("off"));
    if name == SETTING_MAX_RATE {
        return Ok(SettingsAction::SetMaxRate { bytes_per_second: value.map(parse_rate).transpose()? });
    }
    let count = text.parse().ok();
    if count == Some(0) {
        return Err("expected a positive count or duration, or `off`".to_owned());
    }
    let duration = value.map(arguments::duration).transpose()?;
    if name == SETTING_FALLBACKS && duration.is_some() == count.is_some() {
        return Ok(SettingsAction::SetFallbacks { count, force });
    }
    let value_ms = duration.map(|duration| (duration.as_secs_f64() * 1e3).round() as u64);
    Ok(SettingsAction::Set { name, value_ms, force })
}
