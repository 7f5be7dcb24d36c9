//! Reads configuration files and secret files. Errors never quote values, because one may be the secret.

use std::{collections::BTreeMap, fs::File, io::Read, os::unix::fs::PermissionsExt, path::Path};

use encoding_rs::UTF_8;
use server::config::{Secret, check::SECRET_BYTES_MIN};
use toml::{Table, de::DeTable};

/// Maximum size of a configuration file. Thousands of members and buckets take far less.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Parses a file, or returns its syntax errors: the first of each line, because the others follow from it.
pub(super) fn table(path: &Path) -> Result<Table, Vec<String>> {
    let text = bytes(path).and_then(|bytes| decode(&bytes, path)).map_err(|error| vec![error])?;
    let first = match text.parse::<Table>() {
        Ok(table) => return Ok(table),
        Err(error) => error,
    };
    let mut by_line = BTreeMap::new();
    for error in [first].into_iter().chain(DeTable::parse_recoverable(&text).1) {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        by_line.entry(before.filter(|byte| *byte == b'\n').count()).or_insert(error);
    }
    let lines: Vec<&str> = text.split('\n').collect();
    let describe = |(index, error): (usize, toml::de::Error)| {
        // The parser's own words mislead here: it takes `n1` for a misspelled `nan`.
        let hint = match lines[index] {
            line if !line.is_ascii() => "; look for curly quotes and no-break spaces",
            _ if error.message().starts_with("invalid") => "; write text, sizes and durations in quotes",
            _ => "",
        };
        format!("{}: line {}: not TOML: {}{hint}", path.display(), index + 1, error.message())
    };
    Err(by_line.into_iter().map(describe).collect())
}

/// Reads a secret. In UTF-8, a byte order mark is part of it, because all nodes must agree, whatever their release.
pub(super) fn secret(path: &Path) -> Result<String, String> {
    let text = String::from_utf8(bytes(path)?).or_else(|error| decode(error.as_bytes(), path))?;
    Ok(text.trim().to_owned())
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
    let secret = secret(path)?;
    if secret.len() < SECRET_BYTES_MIN {
        return Err(format!("{} has fewer than {SECRET_BYTES_MIN} characters", path.display()));
    }
    Ok(Secret::new(secret))
}

/// The secrets in a file, one on each line.
pub(crate) fn read_secrets(path: &Path) -> Result<Vec<Secret>, String> {
    let text = secret(path)?;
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
    read.map_err(|error| format!("can't read {}: {error}", path.display()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "{} is larger than {FILE_BYTES_MAX} bytes, the limit for a configuration file",
            path.display()
        ));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. UTF-16 without one is full of zeros.
fn decode(bytes: &[u8], path: &Path) -> Result<String, String> {
    match UTF_8.decode(bytes) {
        (text, _, false) if !text.contains('\0') => Ok(text.into_owned()),
        _ => Err(format!("{} is not UTF-8 text; save it as UTF-8", path.display())),
    }
}
