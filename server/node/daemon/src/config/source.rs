//! Loads a configuration from a file, the environment and flags, each overriding the one before, and checks it.

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf, absolute},
};

use confique::Layer;
use server::config::{Config, ConfigLayer, Secret, check::check};
use store::Store;
use toml::{Table, Value};

use super::{
    file,
    settings::{SETTINGS, Setting},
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
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the configuration has {} error(s):\n  {}", errors.len(), errors.join("\n  "))]
pub struct ConfigError {
    /// The messages, each in the form "key: what to do" and prefixed with its source.
    pub errors: Vec<String>,
}

/// A key and its value in one of the sources.
struct Entry {
    /// The file, the variable or "command line".
    place: String,
    key: String,
    value: Written,
}

enum Written {
    InFile(Value),
    Outside(String),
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
        let entries = self.entries(&mut errors);
        let mut given = ConfigLayer::empty();
        let mut in_effect = BTreeMap::new();
        for entry in &entries {
            match entry.layer(notes) {
                Ok(layer) => {
                    given = layer.with_fallback(given);
                    in_effect.insert(entry.key.as_str(), entry);
                    // Of the two settings for the secret, the later source wins, as for all settings.
                    if entry.key == "cluster.secret" {
                        given.cluster.secret_file = None;
                        in_effect.remove("cluster.secret_file");
                    }
                }
                Err(error) => errors.push(format!("{}: {error}", entry.place)),
            }
        }
        let mut config = Config::with_defaults(given);
        errors.extend(self.resolve_paths(&mut config, &in_effect));
        let cluster = &mut config.cluster;
        if let Some(entry) = in_effect.get("cluster.accepted_secrets_file") {
            match file::read_secrets(&cluster.accepted_secrets_file) {
                Ok(secrets) => cluster.accepted_secrets = secrets,
                Err(error) => errors.push(entry.describe(&error)),
            }
        }
        if let Some(entry) = in_effect.get("cluster.secret_file") {
            match file::secret(&cluster.secret_file) {
                Ok(secret) => {
                    notes.extend(secret.starts_with('\u{feff}').then(|| entry.describe(MARK_IN_SECRET)));
                    cluster.secret = Secret::new(secret);
                }
                Err(error) => errors.push(entry.describe(&error)),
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

    /// All entries in the order in which they apply.
    fn entries(&self, errors: &mut Vec<String>) -> Vec<Entry> {
        let mut entries = Vec::new();
        if let Some(path) = &self.file {
            match file::table(path) {
                Ok(table) => flatten(&path.display().to_string(), "", table, &mut entries),
                Err(found) => errors.extend(found),
            }
        }
        let outside =
            |place, key: &str, text: &str| Entry { place, key: key.into(), value: Written::Outside(text.into()) };
        for setting in SETTINGS.iter() {
            if let Some(text) = self.environment.get(&setting.variable()) {
                entries.push(outside(setting.variable(), &setting.key, text));
            }
        }
        entries.extend(self.flags.iter().map(|(key, text)| outside("command line".into(), key, text)));
        entries
    }

    /// Makes all paths absolute, and returns the errors. A path in the file starts at that file's directory, and any
    /// other at the working directory.
    fn resolve_paths(&self, config: &mut Config, in_effect: &BTreeMap<&str, &Entry>) -> Vec<String> {
        let mut errors = Vec::new();
        let paths = [
            ("data", &mut config.data),
            ("tls.ca", &mut config.tls.ca),
            ("tls.certificate", &mut config.tls.certificate),
            ("tls.key", &mut config.tls.key),
            ("cluster.secret_file", &mut config.cluster.secret_file),
            ("cluster.accepted_secrets_file", &mut config.cluster.accepted_secrets_file),
        ];
        for (key, path) in paths.into_iter().filter(|(_, path)| !path.as_os_str().is_empty()) {
            let entry = in_effect.get(key);
            let (folder, literal) = match entry.map(|entry| &entry.value) {
                Some(Written::InFile(_)) => (self.file.as_deref().and_then(Path::parent), path.clone()),
                Some(Written::Outside(text)) => (None, text.into()),
                None => (None, path.clone()),
            };
            let describe = |error: String| entry.map_or(format!("{key}: {error}"), |entry| entry.describe(&error));
            match resolve(path.to_string_lossy().trim(), folder) {
                Ok(resolved) => *path = resolved,
                Err(error) => errors.push(describe(error)),
            }
            // A node that overlooks its data starts empty, and may found a second ring.
            if key == "data" && Store::exists(&literal) && !Store::exists(path) {
                errors.push(describe(format!(
                    "this means {}, but the data is in {} below the working directory; use an absolute path",
                    path.display(),
                    literal.display()
                )));
            }
        }
        errors
    }
}

const MARK_IN_SECRET: &str =
    "the leading byte order mark is part of the secret; save the file without it unless the other nodes have it too";
const QUOTES_IN_SECRET: &str = "the quotes are part of the secret; remove them unless the other nodes have them too";

impl Entry {
    fn layer(&self, notes: &mut Vec<String>) -> Result<ConfigLayer, String> {
        let setting = Setting::named(&self.key).ok_or_else(|| unknown_setting(&self.key))?;
        let value = match &self.value {
            Written::InFile(value) => value.clone(),
            // The secret is used verbatim, because all nodes must have the same one.
            Written::Outside(text) if self.key == "cluster.secret" => {
                let is_quoted = setting.value_of(text).as_str() != Some(text);
                notes.extend(is_quoted.then(|| self.describe(QUOTES_IN_SECRET)));
                text.as_str().into()
            }
            Written::Outside(text) => setting.value_of(text),
        };
        setting.layer(value).map_err(|error| format!("{}: {error}", self.key))
    }

    fn describe(&self, problem: &str) -> String {
        format!("{}: {}: {problem}", self.place, self.key)
    }
}

/// Converts sections to dotted keys. Tables that are values themselves (buckets) stay whole.
fn flatten(place: &str, section: &str, table: Table, entries: &mut Vec<Entry>) {
    for (name, value) in table {
        let key = if section.is_empty() { name } else { format!("{section}.{name}") };
        let is_section = SETTINGS.iter().any(|setting| setting.section == key);
        match value {
            // Descend into unknown sections too, so that each key gets a suggestion.
            Value::Table(inner) if (is_section || !inner.is_empty()) && Setting::named(&key).is_none() => {
                flatten(place, &key, inner, entries);
            }
            value => entries.push(Entry { place: place.to_owned(), key, value: Written::InFile(value) }),
        }
    }
}

/// Expands `~`, and makes a path absolute. Refuses what would become a directory with a name such as `$HOME`.
fn resolve(text: &str, folder: Option<&Path>) -> Result<PathBuf, String> {
    let is_variable = |part: &str| {
        part.strip_prefix('$').is_some_and(|name| name.starts_with(|c: char| c == '{' || c.is_ascii_alphabetic()))
    };
    let path = if text.contains("://") {
        return Err("expected a path, not a URL; use an absolute path such as /srv/quorate".into());
    } else if text.split('/').any(is_variable) {
        return Err(format!("the variable in {text} is expanded only by shells; use an absolute path"));
    } else if let Ok(rest) = Path::new(text).strip_prefix("~") {
        let home = env::var_os("HOME").filter(|home| !home.is_empty());
        Path::new(&home.ok_or("cannot expand ~ because HOME is not set; use an absolute path")?).join(rest)
    } else if text.starts_with('~') {
        return Err(format!("{text} is expanded only by shells; use an absolute path"));
    } else {
        folder.unwrap_or(Path::new("")).join(text)
    };
    absolute(path).map_err(|error| format!("cannot make the path absolute: {error}"))
}
