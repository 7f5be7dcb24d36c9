//! The cluster settings that operators can change, their validation, and the JSON of `Admin.settings`.
//! [`dynamo::settings`] stores and merges them.

use dynamo::{
    custody::{Custody, FALLBACKS_DEFAULT, SETTING_FALLBACKS},
    index::{self, Catalog},
    maintenance::SETTING_MAX_RATE,
    operation::{ErrorCode, Failure},
    reap::{AFTER_MS_DEFAULT, LOCK_OUT_AFTER_MS_DEFAULT, Policy, SETTING_AFTER, SETTING_LOCK_OUT_AFTER},
    settings::Settings,
};
use schema::units::size;
use serde::{Deserialize, Serialize};

use crate::units::{DURATION_MS_MAX, bytes, duration};

/// Minimum value of `repair.max_rate`, in bytes per second. Repair must be able to finish, and a lower rate most likely
/// means that the unit was left out.
const MAX_RATE_MIN: u64 = 1_000_000;

/// The beginning of the names of index definitions in a backup. The bucket, a slash and the index's name follow.
const SAVED_INDEXES: &str = "index.";

const DEFINITIONS: &[Definition] = &[
    Definition {
        name: SETTING_AFTER,
        description: "How long deleted and expired keys are kept before they are reaped",
        default_ms: AFTER_MS_DEFAULT,
        safe_minimum: (
            AFTER_MS_DEFAULT,
            "a write that is delayed or retried for longer than this counts as a new write, and can bring back a \
             deleted value",
        ),
    },
    Definition {
        name: SETTING_LOCK_OUT_AFTER,
        description: "How long reaping waits for a replaced node before it is locked out",
        default_ms: LOCK_OUT_AFTER_MS_DEFAULT,
        safe_minimum: (
            AFTER_MS_DEFAULT,
            "a node that is locked out loses the writes that no other node has, so it should have time to come back",
        ),
    },
];

/// Each request is answered by a [`SettingsReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum SettingsAction {
    List,
    Set {
        name: String,
        /// `None` for `off`.
        value_ms: Option<u64>,
        /// Accept a value below the safe minimum.
        force: bool,
    },
    /// Sets `ring.fallbacks`, which is not a duration.
    SetFallbacks {
        /// `None` for `off`.
        count: Option<u64>,
        force: bool,
    },
    /// Sets `repair.max_rate`.
    SetMaxRate {
        /// `None` for `off`.
        bytes_per_second: Option<u64>,
    },
    Reset {
        name: String,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsReport {
    pub settings: Vec<Setting>,
    pub fallbacks: Option<Fallbacks>,
    pub max_rate: Option<MaxRate>,
    /// Always true. Without it, the command of 0.4.0 says that the settings do not apply yet.
    pub in_effect: bool,
    /// The nodes that have not confirmed a change. They get it from their peers when they return.
    pub unconfirmed: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setting {
    pub name: String,
    /// `None` for `off`.
    pub value_ms: Option<u64>,
    pub default_ms: u64,
    pub description: String,
}

/// The setting `ring.fallbacks`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fallbacks {
    /// `None` for `off`.
    pub count: Option<u8>,
    /// Whether the change to this value is still waiting for an owner of some partition.
    pub is_pending: bool,
}

/// The setting `repair.max_rate`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaxRate {
    /// `None` for `off`.
    pub bytes_per_second: Option<u64>,
}

/// A validated change.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    pub name: &'static str,
    /// Milliseconds, a count or bytes per second; `None` for `off`.
    pub value: Option<u64>,
}

struct Definition {
    name: &'static str,
    description: &'static str,
    default_ms: u64,
    /// Lower values need `force`, for this reason.
    safe_minimum: (u64, &'static str),
}

/// The values of the settings that a backup holds, by name. Index definitions are in JSON, and others as they are stored.
pub type Saved = std::collections::BTreeMap<String, String>;

#[derive(Serialize, Deserialize)]
struct SavedIndex {
    fields: Vec<String>,
    is_grouped: bool,
}

/// What operators have chosen, in the order in which a restore sets it. All other entries describe one particular ring.
pub fn saved_names() -> impl Iterator<Item = &'static str> {
    DEFINITIONS
        .iter()
        .map(|definition| definition.name)
        .chain([SETTING_FALLBACKS, SETTING_MAX_RATE])
        .chain(dynamo::autopilot::Policy::SETTINGS)
}

pub fn saved(settings: &Settings) -> Saved {
    let chosen = saved_names().filter_map(|name| Some((name.to_owned(), crate::backup::text_of(settings, name)?)));
    let catalog = Catalog::of(settings);
    let indexes = catalog.iter().map(|index| {
        let saved = SavedIndex { fields: index.fields.clone(), is_grouped: index.is_grouped };
        (format!("{SAVED_INDEXES}{}/{}", index.bucket, index.name), serde_json::json!(saved).to_string())
    });
    chosen.chain(indexes).collect()
}

/// The index definitions in a backup's settings, or `None` if one is malformed.
pub fn saved_indexes(saved: &Saved) -> Option<Vec<index::Definition>> {
    let parse = |(names, json): (&str, &String)| {
        let (bucket, name) = names.split_once('/')?;
        let SavedIndex { fields, is_grouped } = serde_json::from_str(json).ok()?;
        Some(index::Definition { bucket: bucket.to_owned(), name: name.to_owned(), fields, is_grouped })
    };
    saved.iter().filter_map(|(name, json)| Some((name.strip_prefix(SAVED_INDEXES)?, json))).map(parse).collect()
}

/// Formats a value for display.
pub fn show(value_ms: Option<u64>) -> String {
    value_ms.map_or_else(|| "off".to_owned(), duration)
}

pub fn show_rate(bytes_per_second: Option<u64>) -> String {
    bytes_per_second.map_or_else(|| show(None), |rate| format!("{}/s", bytes(rate)))
}

/// Parses bytes per second, rounded to a whole number. Accepts the rates that [`show_rate`] prints.
pub fn parse_rate(text: &str) -> Result<u64, &'static str> {
    const EXPECTED: &str = "expected a rate such as 50MB/s, or `off`";
    let text = text.trim();
    let amount = text.strip_suffix("/s").or_else(|| text.strip_suffix("/S")).unwrap_or(text).trim_end();
    let (number, unit) = amount.split_at(amount.find(char::is_alphabetic).unwrap_or(amount.len()));
    let is_bits = unit.starts_with(char::is_uppercase) && unit.ends_with('b');
    if is_bits || unit.contains("bit") || unit.ends_with("bps") {
        return Err("expected bytes per second, not bits: for 100Mb/s, write 12.5MB/s");
    }
    let factor = size(&format!("1{unit}")).ok_or(EXPECTED)?;
    let number: f64 = number.trim_end().replace('_', "").parse().ok().ok_or(EXPECTED)?;
    let rate = (number * factor as f64).round();
    (0.0..i64::MAX as f64).contains(&rate).then_some(rate as u64).ok_or(EXPECTED)
}

pub fn list(settings: &Settings) -> Vec<Setting> {
    let setting = |definition: &Definition| Setting {
        name: definition.name.to_owned(),
        value_ms: Policy::duration_ms(settings, definition.name, definition.default_ms),
        default_ms: definition.default_ms,
        description: definition.description.to_owned(),
    };
    DEFINITIONS.iter().map(setting).collect()
}

pub fn fallbacks(settings: &Settings) -> Fallbacks {
    let pending = Custody::pending(settings);
    let count = pending.unwrap_or_else(|| Custody::of(settings)).fallbacks;
    Fallbacks { count, is_pending: pending.is_some() }
}

fn change_fallbacks(count: Option<u64>, force: bool) -> Result<Change, Failure> {
    let (name, most) = (SETTING_FALLBACKS, u64::from(FALLBACKS_DEFAULT));
    match count {
        Some(count) if !(1..=most).contains(&count) => {
            Err(invalid(format!("{name} must be between 1 and {most}, or off")))
        }
        Some(count) if count < most && !force => Err(invalid(format!(
            "{name} below {most} needs --force: fewer nodes can accept a write while its owners are down"
        ))),
        value => Ok(Change { name, value }),
    }
}

fn change_max_rate(value: Option<u64>) -> Result<Change, Failure> {
    if value.is_some_and(|rate| rate < MAX_RATE_MIN) {
        return Err(invalid(format!("{SETTING_MAX_RATE} must be at least 1MB per second, or off")));
    }
    Ok(Change { name: SETTING_MAX_RATE, value })
}

fn invalid(why: String) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, why + "; nothing was changed")
}

impl SettingsAction {
    /// The change that this asks for, if any.
    pub fn change(&self) -> Result<Option<Change>, Failure> {
        let name = match self {
            Self::List => return Ok(None),
            Self::SetFallbacks { count, force } => return change_fallbacks(*count, *force).map(Some),
            Self::Reset { name } if name == SETTING_FALLBACKS => {
                return change_fallbacks(Some(FALLBACKS_DEFAULT.into()), false).map(Some);
            }
            Self::Set { name, .. } if name == SETTING_FALLBACKS => {
                return Err(invalid(format!("{name} takes a number of nodes, not a duration")));
            }
            Self::SetMaxRate { bytes_per_second } => return change_max_rate(*bytes_per_second).map(Some),
            Self::Reset { name } | Self::Set { name, value_ms: None, .. } if name == SETTING_MAX_RATE => {
                return change_max_rate(None).map(Some);
            }
            Self::Set { name, .. } if name == SETTING_MAX_RATE => {
                return Err(invalid(format!("{name} takes bytes per second, not a duration")));
            }
            Self::Set { name, .. } | Self::Reset { name } => name,
        };
        let Some(definition) = DEFINITIONS.iter().find(|definition| definition.name == name.as_str()) else {
            let names: Vec<&str> = DEFINITIONS
                .iter()
                .map(|definition| definition.name)
                .chain([SETTING_FALLBACKS, SETTING_MAX_RATE])
                .collect();
            return Err(invalid(format!("there is no such setting (the settings are {})", names.join(", "))));
        };
        // The table has no way to remove an entry, so a reset stores the default.
        let (value_ms, force) = match self {
            Self::Set { value_ms, force, .. } => (*value_ms, *force),
            Self::List | Self::SetFallbacks { .. } | Self::SetMaxRate { .. } | Self::Reset { .. } => {
                (Some(definition.default_ms), false)
            }
        };
        match (value_ms, definition.safe_minimum) {
            (Some(ms), _) if !(1..=DURATION_MS_MAX).contains(&ms) => {
                Err(invalid(format!("{name} must be between 1 millisecond and 1 year, or off")))
            }
            (Some(ms), (minimum_ms, why)) if ms < minimum_ms && !force => {
                Err(invalid(format!("{name} below {} needs --force: {why}", duration(minimum_ms))))
            }
            _ => Ok(Some(Change { name: definition.name, value: value_ms })),
        }
    }
}

impl Change {
    /// The value as it is stored.
    pub fn encode(&self) -> String {
        self.value.map_or_else(|| "off".to_owned(), |value| value.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::{AFTER_MS_DEFAULT, DURATION_MS_MAX, SETTING_AFTER, SettingsAction, parse_rate, show_rate};

    #[test]
    fn values_outside_the_bounds_are_refused() {
        let accepts =
            |value_ms, force| SettingsAction::Set { name: SETTING_AFTER.to_owned(), value_ms, force }.change().is_ok();
        assert!(
            accepts(None, false) && accepts(Some(AFTER_MS_DEFAULT), false) && accepts(Some(DURATION_MS_MAX), false)
        );
        assert!(!accepts(Some(AFTER_MS_DEFAULT - 1), false) && accepts(Some(1), true));
        assert!(!accepts(Some(0), true) && !accepts(Some(DURATION_MS_MAX + 1), true));
        let accepts = |(count, force)| SettingsAction::SetFallbacks { count: Some(count), force }.change().is_ok();
        assert_eq!(
            [(14, false), (1, true), (13, false), (0, true), (15, true)].map(accepts),
            [true, true, false, false, false]
        );
        let accepts = |bytes_per_second| SettingsAction::SetMaxRate { bytes_per_second }.change().is_ok();
        assert_eq!([None, Some(1_000_000), Some(999_999)].map(accepts), [true, true, false]);
        assert!(SettingsAction::Reset { name: "reap".to_owned() }.change().is_err());
    }

    #[test]
    fn rates_may_have_fractions_but_are_never_bits() {
        assert_eq!(parse_rate(&show_rate(Some(50_000_000))), Ok(50_017_075));
        assert_eq!(parse_rate("1.2GiB/s"), Ok(1_288_490_189));
        for text in ["50MB/S", "50mb", "50_000_000"] {
            assert_eq!(parse_rate(text), Ok(50_000_000), "{text}");
        }
        for text in ["100Mb/s", "1Gbit/s", "100Mbps"] {
            assert!(parse_rate(text).unwrap_err().contains("not bits"), "{text}");
        }
        for text in ["", "MB", "-5MB", "inf", "5MB/h", "99999999TB"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
