//! Opens the files in which bulk commands store keys and values, so that only their owner can read them.

use std::{
    fs::{File, OpenOptions, Permissions},
    io,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
};

const MODE: u32 = 0o600;

/// Creates or empties a file for writing.
pub(super) fn create(path: &Path) -> io::Result<File> {
    open(File::options().truncate(true), path)
}

/// Opens or creates a file for writing. An empty file gets the mode too, because its content will be new.
pub(super) fn open(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.write(true).create(true).mode(MODE).open(path)?;
    let found = file.metadata()?;
    if found.is_file() && found.len() == 0 {
        // Only its owner can change an existing file's mode, and some file systems have none.
        let _ = file.set_permissions(Permissions::from_mode(MODE));
    }
    Ok(file)
}
