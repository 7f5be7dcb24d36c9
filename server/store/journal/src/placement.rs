//! Checks that an open file is still the one at its path. Writes and flushes keep succeeding after a file was deleted,
//! replaced or lazily unmounted, but the next start would not find their data.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
};

/// Fails unless `path` leads to `file`. It takes two system calls, and no disk access.
pub fn check_in_place(path: &Path, file: &File) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if has_same_inode(path, file) == Ok(true) {
        return Ok(());
    }
    let (found, open) = (fs::metadata(path)?, file.metadata()?);
    if (found.dev(), found.ino()) == (open.dev(), open.ino()) {
        Ok(())
    } else {
        Err(io::Error::other("another file is in its place"))
    }
}

/// Does not ask for timestamps. After that, Linux 6.13 and later would update the inode with the next write.
#[cfg(target_os = "linux")]
fn has_same_inode(path: &Path, file: &File) -> rustix::io::Result<bool> {
    use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, statx};

    let inode = |status: Statx| (status.stx_dev_major, status.stx_dev_minor, status.stx_ino);
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::INO)?;
    Ok(inode(found) == inode(statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::INO)?))
}
