//! Loads a configuration from a file, the environment and flags, each overriding the one before, and checks it.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use server::config::{Config, Secret, check::check};
use store::Store;
use toml::{Table, Value};

use super::{
    fields::{FIELDS, SECRET_FILE, level_notes},
    file,
    paths::RawPath,
    unknown::unknown_setting,
    variables,
};

/// The sources of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Source {
    file: Option<PathBuf>,
    environment: BTreeMap<String, String>,
    flags: Vec<(String, String)>,
}

/// All errors in a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The messages, each in the form "key: what to do" and prefixed with its source.
    pub errors: Vec<String>,
}

/// The value of a key in one of the sources.
struct Setting {
    place: String,
    key: String,
    /// Candidate interpretations, most likely first.
    values: Vec<Value>,
    is_from_file: bool,
}

/// A path as it was written, with its source.
struct PathSetting {
    place: String,
    path: PathBuf,
    /// The path with the quotes around it, if it is not from a file.
    quoted: Option<PathBuf>,
    is_from_file: bool,
}

impl Source {
    /// Only the built-in defaults.
    pub fn defaults() -> Self {
        Self::default()
    }

    /// Reads this file.
    #[must_use]
    pub fn file(mut self, path: impl Into<PathBuf>) -> Self {
        self.file = Some(path.into());
        self
    }

    /// Adds environment variables; only those that begin with `QUORATE_` and name a setting count.
    #[must_use]
    pub fn environment(mut self, all: impl IntoIterator<Item = (String, String)>) -> Self {
        self.environment = all.into_iter().filter(|(name, value)| variables::is_ours(name, value)).collect();
        self
    }

    /// Warnings about unknown `QUORATE_*` variables, with suggested corrections.
    pub fn misspelt_variables(&self) -> Vec<String> {
        self.environment.keys().filter_map(|name| variables::misspelt(name)).collect()
    }

    /// Overrides a key, as a flag does. The value is TOML, but strings need no quotes.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.flags.push((key.into(), value.into()));
        self
    }

    /// Loads the configuration and checks it.
    pub fn load(&self) -> Result<Config, ConfigError> {
        self.load_with(&mut Vec::new())
    }

    /// Like [`Self::load`], and collects warnings about ambiguous values.
    pub fn load_with(&self, notes: &mut Vec<String>) -> Result<Config, ConfigError> {
        let mut errors = Vec::new();
        let mut config = Config::default();
        let mut data =
            PathSetting { place: "data".into(), path: config.data.clone(), quoted: None, is_from_file: false };
        let mut secret_file: Option<PathSetting> = None;
        let mut accepted_file: Option<PathSetting> = None;
        let mut tls_files: BTreeMap<&str, PathSetting> = BTreeMap::new();
        for Setting { place, key, values, is_from_file } in self.settings(&mut errors) {
            let Some(field) = FIELDS.iter().find(|field| field.key == key) else {
                errors.push(format!("{place}: {}", unknown_setting(&key)));
                continue;
            };
            let mut found = Vec::new();
            let fits = |value: &&Value| match (field.read)(&mut config, value) {
                Ok(()) => true,
                Err(errors) => {
                    found = errors;
                    false
                }
            };
            // Earlier releases keep the quotes of a flag or variable, and all nodes must have the same secret.
            let is_secret = field.key == "cluster.secret";
            let fitting = if is_secret { values.iter().rev().find(fits) } else { values.iter().find(fits) };
            let Some(value) = fitting else {
                errors.extend(found.into_iter().map(|error| format!("{place}: {key}: {error}")));
                continue;
            };
            let text = value.as_str().unwrap_or_default();
            let quoted = values.get(1).and_then(Value::as_str).filter(|_| values[0].is_str());
            let written = |path: PathBuf| PathSetting {
                place: format!("{place}: {key}"),
                path,
                quoted: quoted.map(PathBuf::from),
                is_from_file,
            };
            match field.key {
                "data" => data = written(config.data.clone()),
                // Of the two settings for the secret, the later source wins, as for all settings.
                "cluster.secret" => {
                    secret_file = None;
                    notes.extend(quoted.map(|_| {
                        format!(
                            "{place}: {key}: the quotes are part of the secret; remove them unless the other nodes \
                             have them too"
                        )
                    }));
                }
                SECRET_FILE => secret_file = Some(written(text.into())),
                "cluster.accepted_secrets_file" => accepted_file = Some(written(text.into())),
                "tls.ca" | "tls.certificate" | "tls.key" => drop(tls_files.insert(field.key, written(text.into()))),
                "log.level" => {
                    let level = level_notes(text, &config.log.level);
                    notes.extend(level.into_iter().map(|note| format!("{place}: {key}: {note}")));
                }
                _ => {}
            }
        }
        match self.resolve(&data, Store::exists, notes) {
            Ok(path) => config.data = path,
            Err(error) => errors.push(error),
        }
        for (key, written) in tls_files {
            let path = match key {
                "tls.ca" => &mut config.tls.ca,
                "tls.certificate" => &mut config.tls.certificate,
                _ => &mut config.tls.key,
            };
            match self.resolve(&written, Path::exists, notes) {
                Ok(resolved) => *path = resolved,
                Err(error) => errors.push(error),
            }
        }
        if let Some(written) = accepted_file {
            let path = self.resolve(&written, Path::exists, notes);
            let read = path.and_then(|path| file::read_secrets(&path).map(|secrets| (path, secrets)));
            match read {
                Ok((path, secrets)) => {
                    (config.cluster.accepted_secrets_file, config.cluster.accepted_secrets) = (path, secrets)
                }
                Err(error) => errors.push(format!("{}: {error}", written.place)),
            }
        }
        if let Some(written) = secret_file {
            let read = self.resolve(&written, Path::exists, notes).and_then(|path| {
                let secret = file::secret(&path).map_err(|error| format!("{}: {error}", written.place));
                secret.map(|(secret, has_mark)| (path, secret, has_mark))
            });
            match read {
                Ok((path, secret, has_mark)) => {
                    config.cluster.secret_file = path;
                    config.cluster.secret = Secret::new(secret);
                    notes.extend(has_mark.then(|| {
                        format!(
                            "{}: the leading byte order mark is part of the secret; save the file without it unless \
                             the other nodes have it too",
                            written.place
                        )
                    }));
                }
                Err(error) => errors.push(error),
            }
        }
        let is_found_by_flag = self.flags.iter().any(|(key, _)| key == "join.found");
        if config.join.found && config.is_on_network() && !is_found_by_flag {
            config.join.found = false;
            notes.push(
                "join.found is ignored on a non-loopback address, because the node would found another ring after \
                 losing its disk; pass --found for the first start instead"
                    .to_owned(),
            );
        }
        if config.is_on_network() {
            errors.extend(self.environment.keys().filter_map(|name| variables::hazard(name)));
            let secret_files = [&config.cluster.secret_file, &config.cluster.accepted_secrets_file];
            errors.extend(secret_files.into_iter().filter_map(|path| file::check_private(path).err()));
        }
        errors.extend(check(&config));
        if errors.is_empty() { Ok(config) } else { Err(ConfigError { errors }) }
    }

    fn resolve(
        &self,
        written: &PathSetting,
        exists: impl Fn(&Path) -> bool,
        notes: &mut Vec<String>,
    ) -> Result<PathBuf, String> {
        let PathSetting { place, path, quoted, is_from_file } = written;
        if path.as_os_str().is_empty() {
            // The checks report this.
            return Ok(PathBuf::new());
        }
        let file = self.file.as_deref().filter(|_| *is_from_file);
        let (path, note) = RawPath { path, file, quoted: quoted.as_deref() }
            .resolve(exists)
            .map_err(|error| format!("{place}: {error}"))?;
        notes.extend(note.map(|note| format!("{place}: {note}")));
        Ok(path)
    }

    /// All settings in the order in which they apply.
    fn settings(&self, errors: &mut Vec<String>) -> Vec<Setting> {
        let mut settings = Vec::new();
        if let Some(path) = &self.file {
            match file::table(path) {
                Ok(table) => flatten(&path.display().to_string(), "", &table, &mut settings),
                Err(found) => errors.extend(found),
            }
        }
        let outside = |place, key: &str, text: &str| Setting {
            place,
            key: key.to_owned(),
            values: parse(text),
            is_from_file: false,
        };
        for field in FIELDS {
            let variable = variables::of(field);
            if let Some(text) = self.environment.get(&variable) {
                settings.push(outside(variable, field.key, text));
            }
        }
        settings.extend(self.flags.iter().map(|(key, text)| outside("command line".into(), key, text)));
        settings
    }
}

/// Parses a flag or variable both as TOML and as a bare string, because a name may look like a number.
fn parse(text: &str) -> Vec<Value> {
    let table: Result<Table, _> = format!("value = {text}").parse();
    let toml = table.ok().and_then(|mut table| table.remove("value"));
    toml.into_iter().chain([Value::String(text.to_owned())]).collect()
}

/// Converts sections to dotted keys. Tables that are values themselves (buckets) stay whole.
fn flatten(place: &str, section: &str, table: &Table, settings: &mut Vec<Setting>) {
    for (name, value) in table {
        let key = if section.is_empty() { name.clone() } else { format!("{section}.{name}") };
        match value {
            // Descend into unknown sections too, so that each key gets a suggestion.
            Value::Table(inner)
                if (!inner.is_empty() || is_section(&key)) && !FIELDS.iter().any(|field| field.key == key) =>
            {
                flatten(place, &key, inner, settings);
            }
            _ => {
                settings.push(Setting { place: place.to_owned(), key, values: vec![value.clone()], is_from_file: true })
            }
        }
    }
}

/// Whether this is a known section. It may be empty in the file.
fn is_section(key: &str) -> bool {
    FIELDS.iter().any(|field| field.key.strip_prefix(key).is_some_and(|rest| rest.starts_with('.')))
}

impl fmt::Display for ConfigError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the configuration has {} error(s):", self.errors.len())?;
        self.errors.iter().try_for_each(|error| write!(formatter, "\n  {error}"))
    }
}

impl std::error::Error for ConfigError {}
