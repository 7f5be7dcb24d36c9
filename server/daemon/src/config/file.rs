//! Reads a configuration file in any common encoding, and reports each syntax error with a suggested fix. Errors never
//! quote values, because one may be the secret.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use server::config::{Secret, check::SECRET_BYTES_MIN};
use toml::{Table, de::DeTable};

/// Maximum size of a configuration file. Thousands of members and buckets take far less.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Spellings of true and false in other languages and tools.
const BOOLEANS: [&str; 6] = ["true", "false", "yes", "no", "on", "off"];

/// The text of a file in any of the usual encodings, without a byte order mark.
pub(super) fn text(path: &Path) -> Result<String, String> {
    decoded(&bytes(path)?, path)
}

/// Reads a secret, and whether it starts with a byte order mark. Earlier releases treat the mark as part of the secret,
/// and all nodes must agree, so only files that are not UTF-8 are transcoded.
pub(super) fn secret(path: &Path) -> Result<(String, bool), String> {
    let text = String::from_utf8(bytes(path)?).or_else(|error| decoded(error.as_bytes(), path))?;
    let secret = text.trim();
    Ok((secret.to_owned(), secret.starts_with('\u{feff}')))
}

/// Refuses a file with secrets that every local account can reach and read.
pub(super) fn check_private(path: &Path) -> Result<(), String> {
    let Ok(real) = path.canonicalize() else { return Ok(()) };
    let allows = |path: &Path, bit: u32| path.metadata().is_ok_and(|it| it.permissions().mode() & bit != 0);
    if allows(&real, 0o004) && real.ancestors().skip(1).all(|directory| allows(directory, 0o001)) {
        let path = path.display();
        return Err(format!(
            "every account on this machine can read the cluster secret in {path}; run `chmod o-r {path}`"
        ));
    }
    Ok(())
}

/// Reads and validates a secret for a reload.
pub(crate) fn read_secret(path: &Path) -> Result<Secret, String> {
    let (secret, _) = secret(path)?;
    if secret.len() < SECRET_BYTES_MIN {
        return Err(format!("{} has fewer than {SECRET_BYTES_MIN} characters", path.display()));
    }
    Ok(Secret::new(secret))
}

/// The secrets in a file, one on each line.
pub(crate) fn read_secrets(path: &Path) -> Result<Vec<Secret>, String> {
    let (text, _) = secret(path)?;
    let secrets = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let short = |line: &&str| line.len() < SECRET_BYTES_MIN;
    if secrets.clone().any(|line| short(&line)) {
        return Err(format!("{} contains a secret with fewer than {SECRET_BYTES_MIN} characters", path.display()));
    }
    Ok(secrets.map(Secret::new).collect())
}

fn bytes(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| format!("can't read {}: {}", path.display(), plain(&error)))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "{} is larger than {FILE_BYTES_MAX} bytes, the limit for a configuration file",
            path.display()
        ));
    }
    Ok(bytes)
}

fn decoded(bytes: &[u8], path: &Path) -> Result<String, String> {
    let text = import::text(bytes);
    // Conversions may add a second byte order mark.
    let text = text.map(|text| text.trim_start_matches('\u{feff}').to_owned());
    // Classic Mac OS line endings.
    let text = text.map(|text| if text.contains('\n') { text } else { text.replace('\r', "\n") });
    text.map_err(|line| format!("line {line}: the text is not UTF-8: save {} as UTF-8", path.display()))
}

fn plain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file".into(),
        io::ErrorKind::IsADirectory => "it is a directory".into(),
        _ => error.to_string(),
    }
}

/// Parses a file, or returns all of its syntax errors.
pub(super) fn table(path: &Path) -> Result<Table, Vec<String>> {
    let place = path.display();
    let text = text(path).map_err(|error| vec![format!("{place}: {error}")])?;
    let first = match text.parse::<Table>() {
        Ok(table) => return Ok(table),
        Err(error) => error,
    };
    if text.trim_start().starts_with('{') {
        return Err(vec![format!(
            "{place}: it is JSON, but must be TOML, with lines such as name = \"n1\" (see `quorate config default`)"
        )]);
    }
    let mut errors = DeTable::parse_recoverable(&text).1;
    if errors.is_empty() {
        errors.push(first);
    }
    let mut described: Vec<(usize, String)> = Vec::new();
    for error in errors {
        let at = error.span().map_or(0, |span| span.start).min(text.len());
        let line = text[..at].matches('\n').count() + 1;
        // Only the first error in a line is reported, because the others follow from it.
        if !described.iter().any(|(other, _)| *other == line) {
            described.push((line, suggest_fix(&text, at).unwrap_or_else(|| format!("not TOML: {}", error.message()))));
        }
    }
    Err(described.into_iter().map(|(line, what)| format!("{place}: line {line}: {what}")).collect())
}

/// Suggests a fix for the syntax error at an offset, if it is a common one.
fn suggest_fix(text: &str, at: usize) -> Option<String> {
    let begin = text[..at].rfind('\n').map_or(0, |newline| newline + 1);
    let line = text[begin..].lines().next().unwrap_or_default();
    if line.contains('\u{a0}') {
        return Some("it contains a no-break space, probably pasted from a web page; use a regular space".into());
    }
    if line.trim_start().starts_with("```") {
        return Some("``` is Markdown, not TOML; remove it".into());
    }
    if [";", "//", "--"].iter().any(|sign| line.trim_start().starts_with(sign)) {
        return Some("comments start with #".into());
    }
    // The last one before the mistake: a line may have several.
    let equals = line.get(..at - begin).and_then(|before| before.rfind('=')).or_else(|| line.find('='));
    let Some(equals) = equals else {
        let (key, _) = line.split_once(':')?;
        let key = name_at_end(key)?;
        return Some(format!("write {key} = …, with an equals sign"));
    };
    let is_value = |text: &str| format!("value = {text}").parse::<Table>().is_ok();
    if !line.contains(['{', '[']) && line[equals + 1..].trim().strip_suffix(',').is_some_and(is_value) {
        return Some("remove the trailing comma".into());
    }
    let key = name_at_end(&line[..equals])?;
    let value = line[equals + 1..].split([',', '}', ']', '#']).next().unwrap_or_default().trim();
    let is_boolean = BOOLEANS.iter().any(|word| value.eq_ignore_ascii_case(word));
    match value.chars().next() {
        None if line[equals + 1..].trim().is_empty() => Some(format!("the value is missing after {key} =")),
        None | Some('[' | '{' | '\'') => None,
        Some('"') if value.contains('\\') => {
            Some(format!("a backslash inside \"…\" starts an escape sequence; use {key} = '…'"))
        }
        Some('"') => None,
        Some('“' | '”' | '„' | '‟' | '‘' | '’' | '‚' | '«' | '»' | '`' | '´') => {
            Some(format!("write {key} in straight quotes: {key} = \"…\""))
        }
        Some(_) if is_boolean => Some(format!("write {key} = true or {key} = false")),
        Some(_) => Some(format!("write {key} in quotes: {key} = \"…\"")),
    }
}

/// The key at the end of a text.
fn name_at_end(text: &str) -> Option<&str> {
    let text = text.trim_end();
    let is_of_key = |character: char| character.is_ascii_alphanumeric() || matches!(character, '_' | '-' | '.');
    let begin = text
        .rfind(|character| !is_of_key(character))
        .map_or(0, |at| at + text[at..].chars().next().map_or(1, char::len_utf8));
    Some(&text[begin..]).filter(|key| !key.is_empty())
}
