//! Resolves configured paths. A path in a file is relative to that file's directory, and one in a flag or variable to
//! the working directory. `~` expands to the home directory.
//!
//! Earlier releases resolved every path against the working directory, and took `~` and quotes literally. Such a legacy
//! path is still used if it exists, because a node that starts with an empty directory may bootstrap a second ring.

use std::{
    env, fs, io,
    path::{Path, PathBuf, absolute},
};

/// A path as it was written, and its source.
#[derive(Clone, Debug)]
pub(super) struct RawPath<'a> {
    pub(super) path: &'a Path,
    /// The file that contains it; `None` for the command line and the environment.
    pub(super) file: Option<&'a Path>,
    /// The path with the quotes around it, if it is not from a file.
    pub(super) quoted: Option<&'a Path>,
}

impl RawPath<'_> {
    /// Returns the absolute path, with a warning if it is a legacy path. `exists` checks for the expected content.
    pub(super) fn resolve(&self, exists: impl Fn(&Path) -> bool) -> Result<(PathBuf, Option<String>), String> {
        let started = |error: io::Error| format!("cannot determine the working directory: {error}");
        let legacy = absolute(self.quoted.unwrap_or(self.path)).map_err(started)?;
        let usual = match self.usual() {
            // A directory with this literal name exists.
            Err(_) if exists(&legacy) => return Ok((legacy, None)),
            usual => absolute(usual?).map_err(started)?,
        };
        if usual == legacy || !exists(&legacy) || is_same(&usual, &legacy) {
            return Ok((usual, None));
        }
        let (written, there, other) = (self.path.display(), legacy.display(), usual.display());
        if exists(&usual) {
            return Err(format!("{written} is ambiguous: both {there} and {other} exist; use an absolute path"));
        }
        let note =
            format!("{written} resolves to {there} in the working directory, not to {other}; use an absolute path");
        Ok((legacy, Some(note)))
    }

    fn usual(&self) -> Result<PathBuf, String> {
        let text = self.path.to_string_lossy();
        let path = Path::new(text.trim());
        if text.contains("://") {
            return Err("expected a path, not a URL; use an absolute path such as /srv/quorate".into());
        }
        let is_variable = |part: &str| {
            part.strip_prefix('$').is_some_and(|name| name.starts_with(|c: char| c == '{' || c.is_ascii_alphabetic()))
        };
        if let Some(variable) = text.split('/').find(|part| is_variable(part)) {
            return Err(format!("{variable} is expanded only by shells; use an absolute path"));
        }
        let mut parts = path.components();
        let first = parts.next().map(|part| part.as_os_str().to_string_lossy()).unwrap_or_default();
        if first == "~" {
            let home = env::var_os("HOME").filter(|home| !home.is_empty());
            let home = home.ok_or("cannot expand ~ because HOME is missing or invalid; use an absolute path")?;
            return Ok(Path::new(&home).join(parts.as_path()));
        }
        if first.starts_with('~') {
            return Err(format!("{first} is expanded only by shells; use an absolute path"));
        }
        let folder = self.file.and_then(Path::parent);
        Ok(folder.map_or_else(|| path.to_owned(), |folder| folder.join(path)))
    }
}

/// Whether two paths lead to the same file or folder, or to files with the same content.
fn is_same(one: &Path, other: &Path) -> bool {
    let are_equal = |one: io::Result<Vec<u8>>, other: io::Result<Vec<u8>>| matches!((one, other), (Ok(one), Ok(other)) if one == other);
    let canonical = |path: &Path| fs::canonicalize(path).ok();
    canonical(one).is_some_and(|one| Some(one) == canonical(other)) || are_equal(fs::read(one), fs::read(other))
}

#[cfg(test)]
mod tests {
    use std::{env, path::Path};

    use super::RawPath;

    #[test]
    fn a_path_in_a_file_is_relative_to_that_file() {
        let written = RawPath { path: Path::new("data"), file: Some(Path::new("/etc/quorate/n1.toml")), quoted: None };
        let (beside, started) = (Path::new("/etc/quorate/data"), env::current_dir().unwrap().join("data"));
        assert_eq!(written.resolve(|_| false), Ok((beside.into(), None)));
        assert_eq!(written.resolve(|path| path == beside), Ok((beside.into(), None)));
        // The data of an earlier version in the current folder is used, not replaced by an empty directory.
        let (path, note) = written.resolve(|path| path == started).unwrap();
        assert_eq!(path, started);
        assert!(note.unwrap().contains("use an absolute path"));
        assert!(written.resolve(|_| true).unwrap_err().contains("is ambiguous"));
        let flag = RawPath { path: Path::new("data"), file: None, quoted: None };
        assert_eq!(flag.resolve(|_| true), Ok((started, None)));
        let full = RawPath { path: Path::new("/srv/data"), ..written };
        assert_eq!(full.resolve(|_| true), Ok(("/srv/data".into(), None)));
    }

    #[test]
    fn a_folder_whose_name_has_the_quotes_of_a_variable_is_found() {
        let (path, quoted) = (Path::new("/srv/data"), Path::new("\"/srv/data\""));
        let written = RawPath { path, file: None, quoted: Some(quoted) };
        assert_eq!(written.resolve(|_| false), Ok((path.into(), None)));
        let legacy = env::current_dir().unwrap().join(quoted);
        let (found, note) = written.resolve(|path| path == legacy).unwrap();
        assert!(found == legacy && note.is_some());
        assert!(written.resolve(|_| true).unwrap_err().contains("is ambiguous"));
    }

    #[test]
    fn a_tilde_is_the_home_folder() {
        let resolve = |path| RawPath { path: Path::new(path), file: None, quoted: None }.resolve(|_| false);
        match env::var_os("HOME") {
            Some(home) => assert_eq!(resolve("~/quorate").unwrap().0, Path::new(&home).join("quorate")),
            None => assert!(resolve("~/quorate").is_err()),
        }
        assert!(resolve("~ann/quorate").unwrap_err().contains("absolute path"));
    }

    #[test]
    fn what_only_shells_and_browsers_know_makes_no_folder() {
        for path in ["$HOME/quorate", "/srv/${HOST}/quorate", "file:///srv/quorate"] {
            let written = RawPath { path: Path::new(path), file: None, quoted: None };
            assert!(written.resolve(|_| false).unwrap_err().contains("absolute path"), "{path}");
            // An earlier version has made one.
            assert_eq!(written.resolve(|_| true), Ok((std::path::absolute(path).unwrap(), None)));
        }
        let spaced = RawPath { path: Path::new("/srv/data "), file: None, quoted: None };
        assert_eq!(spaced.resolve(|_| false), Ok(("/srv/data".into(), None)));
        let dollar = RawPath { path: Path::new("/srv/data$1"), file: None, quoted: None };
        assert_eq!(dollar.resolve(|_| false), Ok(("/srv/data$1".into(), None)));
    }
}
