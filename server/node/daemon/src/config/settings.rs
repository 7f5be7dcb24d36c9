//! The fields of [`Config`] as a list of settings, and the notations that all settings of one type accept.

use std::sync::LazyLock;

use confique::meta::{Expr, FieldKind, LeafKind, Meta};
use server::config::{Config, ConfigLayer};
use toml::{Table, Value};

/// Every setting, in the order of the default file.
pub(super) static SETTINGS: LazyLock<Vec<Setting>> =
    LazyLock::new(|| settings_of("", &<Config as confique::Config>::META));

pub(super) struct Setting {
    /// The full name, such as `deadlines.default_ms`.
    pub(super) key: String,
    /// Empty at the top level.
    pub(super) section: &'static str,
    pub(super) name: &'static str,
    /// The lines of its comment. Those that start with `#` are examples.
    help: Vec<&'static str>,
    default: Option<Expr>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Boolean,
    Integer,
    Size,
    Milliseconds,
    Hours,
    List,
    Table,
}

fn settings_of(section: &'static str, meta: &Meta) -> Vec<Setting> {
    let mut settings = Vec::new();
    for field in meta.fields {
        let help: Vec<&str> = field.doc.iter().map(|line| line.trim_start()).collect();
        match field.kind {
            FieldKind::Nested { meta } => settings.extend(settings_of(field.name, meta)),
            FieldKind::Leaf { .. } if help[0].starts_with("Not a setting") => {}
            FieldKind::Leaf { kind, .. } => {
                let default = if let LeafKind::Required { default } = kind { default } else { None };
                let key = if section.is_empty() { field.name.into() } else { format!("{section}.{}", field.name) };
                settings.push(Setting { key, section, name: field.name, help, default });
            }
        }
    }
    settings
}

impl Setting {
    pub(super) fn named(key: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.key == key)
    }

    pub(super) fn variable(&self) -> String {
        format!("QUORATE_{}", self.key.replace('.', "_").to_uppercase())
    }

    fn kind(&self) -> Kind {
        match self.default {
            Some(Expr::Str(_)) => Kind::Text,
            Some(Expr::Bool(_)) => Kind::Boolean,
            Some(Expr::Array(_)) => Kind::List,
            Some(Expr::Map(_)) => Kind::Table,
            _ if self.name.contains("bytes") => Kind::Size,
            _ if self.name.ends_with("_ms") => Kind::Milliseconds,
            _ if self.name.ends_with("_hours") => Kind::Hours,
            _ => Kind::Integer,
        }
    }

    /// The TOML table in which a file has this setting, or its entries.
    fn heading(&self) -> &'static str {
        if self.kind() == Kind::Table { self.name } else { self.section }
    }

    /// The default as TOML; `None` if the help has an example instead.
    fn shown_default(&self) -> Option<Value> {
        let has_example = self.help.iter().any(|line| line.starts_with('#'));
        Value::try_from(self.default.filter(|_| !has_example)?).ok()
    }

    /// The value of a flag or variable: TOML, but a string needs no quotes, even if it looks like a number.
    pub(super) fn value_of(&self, text: &str) -> Value {
        let value = text.trim().parse::<Value>().ok();
        value.filter(|value| value.is_str() || self.kind() != Kind::Text).unwrap_or_else(|| text.into())
    }

    /// A configuration with only this setting.
    pub(super) fn layer(&self, value: Value) -> Result<ConfigLayer, String> {
        let value = self.kind().convert(value)?;
        let number = value.as_integer();
        let nest = |value, name: &str| Value::Table(Table::from_iter([(name.to_owned(), value)]));
        self.key.rsplit('.').fold(value, nest).try_into().map_err(|error: toml::de::Error| match number {
            Some(number) => format!("{number} is out of range"),
            // The whole text also names the key inside the list or table.
            None if self.kind() != Kind::Text => error.to_string().trim().replace('\n', " "),
            None => error.message().to_owned(),
        })
    }
}

impl Kind {
    /// Converts units and other notations to the field's own type. Errors never quote the value, which may be a secret.
    fn convert(self, value: Value) -> Result<Value, &'static str> {
        let text = value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_owned());
        match self {
            Self::Text if value.is_str() => Ok(value),
            Self::Text => Err("expected a quoted string"),
            Self::Boolean => match text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" | "1" => Ok(true.into()),
                "false" | "no" | "off" | "0" => Ok(false.into()),
                _ => Err("expected true or false"),
            },
            Self::Integer => text.parse().map(Value::Integer).map_err(|_| "expected an integer"),
            Self::Size => schema::units::size(&text).map(Value::Integer).ok_or(SIZE_FORM),
            Self::Milliseconds => duration(&text, 1e-3)
                .ok_or("expected a whole number of milliseconds, or a duration with a unit such as \"5s\""),
            Self::Hours => duration(&text, 3_600.0)
                .ok_or("expected a whole number of hours, or a duration with a unit such as \"12h\" or \"7d\""),
            Self::List if value.is_str() => {
                Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect::<Vec<_>>().into())
            }
            Self::List if value.is_array() => Ok(value),
            Self::List => Err("expected a list"),
            Self::Table if value.is_table() => Ok(value),
            Self::Table => Err("expected a table"),
        }
    }
}

const SIZE_FORM: &str = "expected a whole number of bytes, or a size with a unit such as \"20GB\" or \"512MiB\"";

/// Parses a size with an optional unit.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    schema::units::size(text).map(i64::cast_unsigned).ok_or_else(|| SIZE_FORM.to_owned())
}

/// Converts a duration to a whole number of a setting's unit, which is also the unit of a number alone.
fn duration(text: &str, unit_seconds: f64) -> Option<Value> {
    let text = text.replace('_', "");
    if !text.ends_with(char::is_alphabetic) {
        return text.parse().ok().map(Value::Integer);
    }
    let count = wire::parse_seconds(&text).ok()? / unit_seconds;
    ((count - count.round()).abs() < 1e-6).then(|| Value::Integer(count.round() as i64))
}

/// A configuration file with every key, its default and its meaning.
pub fn default_file() -> String {
    let mut file = String::from(
        "# Quorate node configuration, with the default for every setting.\n\
         # Sizes and durations accept units: max_bytes = \"20GB\", default_ms = \"5s\".\n\
         # Flags override QUORATE_* environment variables, which override this file.\n\
         # For example, the variable for deadlines.default_ms is QUORATE_DEADLINES_DEFAULT_MS.\n",
    );
    let mut heading = "";
    for setting in SETTINGS.iter() {
        if setting.heading() != heading {
            heading = setting.heading();
            file += &format!("\n[{heading}]\n");
        }
        file.push('\n');
        for line in &setting.help {
            file.extend([if line.starts_with('#') { "" } else { "# " }, line, "\n"]);
        }
        if let Some(default) = setting.shown_default() {
            file += &format!("{} = {default}\n", setting.name);
        }
    }
    file
}
