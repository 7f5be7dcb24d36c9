//! Validates log filters. `tracing` treats an unknown word as a target and then logs nothing else, not even errors, so
//! unknown words are accepted only together with a default level.

use toml::Value;

use super::readers::text;
use crate::config::nearest::nearest;

/// Level names and their common aliases.
const LEVELS: [(&str, &str); 21] = [
    ("error", "error"),
    ("err", "error"),
    ("fatal", "error"),
    ("critical", "error"),
    ("warn", "warn"),
    ("warning", "warn"),
    ("info", "info"),
    ("information", "info"),
    ("notice", "info"),
    ("debug", "debug"),
    ("verbose", "debug"),
    ("trace", "trace"),
    ("all", "trace"),
    ("off", "off"),
    ("none", "off"),
    // The numbers that `tracing` uses.
    ("0", "off"),
    ("1", "error"),
    ("2", "warn"),
    ("3", "info"),
    ("4", "debug"),
    ("5", "trace"),
];

/// Targets that may be used without a level: the crates of a node.
const TARGETS: [&str; 2] = ["server", "wire"];

/// Parses a filter and normalises the names of its levels.
pub(super) fn filter(value: &Value) -> Result<String, String> {
    let text = text(value)?;
    if parts(&text).next().is_none() {
        return Err(unknown_level(&text));
    }
    let has_level = parts(&text).any(|part| level(part).is_some());
    let directives: Result<Vec<String>, String> = parts(&text).map(|part| directive(part, has_level)).collect();
    Ok(directives?.join(","))
}

/// Warnings about a valid filter: aliases that were normalized, and words that are not levels.
pub(in crate::config) fn notes(written: &str, parsed: &str) -> Vec<String> {
    let normalize = |text: &str| parts(text).map(str::to_lowercase).collect::<Vec<_>>().join(",").replace(' ', "");
    let other = (normalize(written) != normalize(parsed)).then(|| format!("{written:?} is interpreted as {parsed:?}"));
    let unknown = parts(parsed).filter(|part| !part.contains('=') && level(part).is_none() && !is_target(part));
    let unknown = unknown.map(|part| {
        format!(
            "{part:?} is not a level, so it enables all logging for the target of that name; use {part}=debug for \
             less"
        )
    });
    other.into_iter().chain(unknown).collect()
}

fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// Whether a word can only be a target.
fn is_target(part: &str) -> bool {
    part.contains("::") || part.contains('[') || TARGETS.contains(&part)
}

/// `level`, `target`, or `target=level`.
fn directive(part: &str, has_level: bool) -> Result<String, String> {
    match part.rsplit_once('=').filter(|(_, level)| !level.contains(['}', ']'])) {
        Some((target, named)) => Ok(format!("{}={}", target.trim(), level(named).ok_or_else(|| unknown_level(named))?)),
        None => match level(part) {
            Some(level) => Ok(level.to_owned()),
            None if has_level || is_target(part) => Ok(part.to_owned()),
            None => Err(unknown_level(part)),
        },
    }
}

fn level(name: &str) -> Option<&'static str> {
    let name = name.trim().to_lowercase();
    LEVELS.iter().find(|(known, _)| *known == name).map(|(_, level)| *level)
}

fn unknown_level(word: &str) -> String {
    let suggestion = nearest(word, LEVELS.iter().map(|(name, _)| *name)).and_then(level);
    let suggestion = suggestion.map_or(String::new(), |level| format!("; did you mean {level}?"));
    format!(
        "{word:?} is not a level; use error, warn, info, debug or trace, or per-target levels such as \
         info,server::gossip=debug{suggestion}"
    )
}

#[cfg(test)]
mod tests {
    use toml::Value;
    use tracing_subscriber::EnvFilter;

    use super::{filter, notes};

    fn read(text: &str) -> Result<String, String> {
        filter(&Value::String(text.into()))
    }

    #[test]
    fn levels_have_many_names_and_targets_stay() {
        for (written, suggestion) in [
            ("WARNING", "warn"),
            (" Info ", "info"),
            ("info, server::gossip=DEBUG", "info,server::gossip=debug"),
            ("server", "server"),
            ("warn,server::store[write{shard=1}]=trace", "warn,server::store[write{shard=1}]=trace"),
            ("off", "off"),
            ("info,", "info"),
            ("info,capnp_rpc", "info,capnp_rpc"),
        ] {
            assert_eq!(read(written).as_deref(), Ok(suggestion));
            assert!(suggestion.parse::<EnvFilter>().is_ok());
        }
    }

    #[test]
    fn what_is_taken_for_something_else_is_told() {
        assert_eq!(notes("Info, server::gossip=debug,", "info,server::gossip=debug"), Vec::<String>::new());
        assert_eq!(notes("WARNING", "warn"), ["\"WARNING\" is interpreted as \"warn\""]);
        let notes = notes("info,capnp_rpc,server", "info,capnp_rpc,server");
        assert!(notes.len() == 1 && notes[0].contains("capnp_rpc=debug"), "{notes:?}");
    }

    #[test]
    fn a_word_that_is_no_level_is_none() {
        for (written, said) in [
            ("wran", "mean warn?"),
            ("loud", "\"loud\" is not a level"),
            ("", "not a level"),
            (",", "not a level"),
            ("info,server=lots", "lots"),
        ] {
            assert!(read(written).unwrap_err().contains(said), "{written}");
        }
    }
}
