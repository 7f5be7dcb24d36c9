//! A lock file that allows only one process per data directory. LMDB relies on that rule but does not enforce it.
//!
//! The lock is an `flock`, so the kernel releases it however the process dies. The text in the file is only used for
//! the error message.

use std::{
    fs::{File, TryLockError},
    io::{Read, Seek, Write},
    path::Path,
    process,
};

use super::filesystem;
use crate::error::OpenError;

/// The name of the lock file inside a data directory.
pub(crate) const LOCK_FILE: &str = "LOCK";

/// The lock on a data directory, held until it is dropped or the process ends.
#[derive(Debug)]
pub(crate) struct Lock {
    _file: File,
}

impl Lock {
    /// Takes the lock of a directory; the error names the process that holds it.
    pub(crate) fn take(directory: &Path) -> Result<Self, OpenError> {
        let path = directory.join(LOCK_FILE);
        let mut file = filesystem::private_file()
            .read(true)
            .open(&path)
            .map_err(OpenError::io(&path, "could not open the lock file"))?;
        match journal::lock_file(&file) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut owner = String::new();
                // An unreadable text is left out of the error.
                let _ = file.read_to_string(&mut owner);
                let owner = owner.lines().next().unwrap_or_default().trim();
                let owner = if owner.is_empty() { "(unknown)".to_owned() } else { owner.to_owned() };
                return Err(OpenError::Locked { path: directory.to_owned(), owner });
            }
            Err(TryLockError::Error(source)) => {
                return Err(OpenError::Io { path, action: "could not take the lock", source });
            }
        }
        let text = format!("{} (boot {})\n", process::id(), boot_id());
        // Overwritten and then truncated, because a full disk has no space for a file that was emptied first.
        file.rewind()
            .and_then(|()| file.write_all(text.as_bytes()))
            .and_then(|()| file.set_len(text.len() as u64))
            .map_err(OpenError::io(&path, "could not write the lock file"))?;
        Ok(Self { _file: file })
    }
}

/// Returns the boot ID, which shows whether the PID in a lock file can still be valid: PIDs start over at every boot.
fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map_or_else(|_| "unknown".to_owned(), |text| text.trim().to_owned())
}
