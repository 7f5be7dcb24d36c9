//! Keeps LMDB's lock file, `lock.mdb`, writable on a full disk. The file holds the reader table, which every read
//! writes to through a memory map.
//!
//! LMDB sets the file's length without reserving disk space. On a full disk, the first reader to touch a new page of it
//! would kill the process with SIGBUS; on copy-on-write file systems (btrfs, ZFS), any reader would. So the space is
//! reserved before LMDB maps the file. Where it can't be reserved permanently, the file is kept in memory: only this
//! process uses it ([`crate::disk::directory_lock`]), and its content is worthless after the process exits.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use crate::{disk::filesystem, error::OpenError};

/// Maximum number of concurrent snapshots. Each worker has one per shard, and background work has a few. LMDB's default
/// of 126 is too small for that, and each reader costs only 64 bytes.
pub(crate) const READERS_MAX: u32 = 2048;

const REGION_FILE: &str = "lock.mdb";

/// Size of the lock file. LMDB takes 64 bytes per reader and less than a page for the header, and allows more readers
/// if the file is longer.
const REGION_BYTES: usize = READERS_MAX as usize * 64 + 4096;

/// The lock file of an environment. To be kept until the environment is open.
#[derive(Debug)]
pub(crate) struct ReaderTable {
    /// If the lock file is kept in memory: the symlink through which LMDB opens it, and the file itself.
    link: Option<(PathBuf, File)>,
}

impl ReaderTable {
    /// Makes sure that an environment's lock file can be written even when the disk is full.
    pub(crate) fn prepare(directory: &Path) -> Result<Self, OpenError> {
        let path = directory.join(REGION_FILE);
        // Without /proc, a file in memory has no path that LMDB could open.
        let is_on_disk = filesystem::overwrites_in_place(directory) || !Path::new("/proc/self/fd").exists();
        let prepared = if is_on_disk { on_disk(&path).map(|()| None) } else { in_memory(&path).map(Some) };
        let link = prepared.map_err(OpenError::io(&path, "could not reserve space for the lock file"))?;
        Ok(Self { link: link.map(|file| (path, file)) })
    }
}

impl Drop for ReaderTable {
    fn drop(&mut self) {
        if let Some((path, _)) = &self.link
            && let Err(error) = fs::remove_file(path)
        {
            tracing::warn!(path = %path.display(), %error, "could not remove the link to a lock file in memory");
        }
    }
}

/// Reserves the lock file on disk. It is written, not only allocated, because a file system may need space to record
/// that an allocated page was written.
fn on_disk(path: &Path) -> io::Result<()> {
    if path.is_symlink() {
        // The link is left from a process that was killed while it opened the directory on another file system.
        fs::remove_file(path)?;
    }
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.write_all(&[0; REGION_BYTES])
}

#[cfg(target_os = "linux")]
fn in_memory(path: &Path) -> io::Result<File> {
    use std::os::{fd::AsRawFd, unix::fs::symlink};

    use rustix::fs::{MemfdFlags, memfd_create};

    let mut file = File::from(memfd_create("quorate-lock", MemfdFlags::CLOEXEC)?);
    file.write_all(&[0; REGION_BYTES])?;
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    // Not through `/proc/self`: a link that is left after a kill must not lead another process to one of its own files.
    // The number comes from /proc, because in a container it may differ from the process's own id.
    let myself = fs::read_link("/proc/self")?;
    symlink(Path::new("/proc").join(myself).join("fd").join(file.as_raw_fd().to_string()), path)?;
    Ok(file)
}

#[cfg(not(target_os = "linux"))]
fn in_memory(_path: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::MetadataExt};

    use super::{REGION_BYTES, in_memory, on_disk};
    use crate::lmdb::tables::Environment;

    #[test]
    fn the_lock_file_has_all_its_room_before_anybody_reads() {
        let directory = tempfile::tempdir().unwrap();
        let environment = Environment::open(directory.path(), 1 << 24).unwrap();
        let metadata = fs::metadata(directory.path().join("lock.mdb")).unwrap();
        assert!(metadata.len() >= REGION_BYTES as u64, "{}", metadata.len());
        assert!(metadata.blocks() * 512 >= metadata.len(), "{} blocks of {} bytes", metadata.blocks(), metadata.len());
        assert!(environment.env.info().maximum_number_of_readers >= super::READERS_MAX);
    }

    #[test]
    fn a_lock_file_in_memory_serves_as_well_and_leaves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lock.mdb");
        on_disk(&path).unwrap();
        let link = Some((path.clone(), in_memory(&path).unwrap()));
        let env = crate::lmdb::tables::map(directory.path(), 1 << 24, heed::EnvFlags::empty()).unwrap();
        drop(super::ReaderTable { link });
        assert!(!path.exists() && !path.is_symlink());
        let readers: Vec<_> = (0..1_000).map(|_| env.read_txn().unwrap()).collect();
        assert_eq!(env.info().number_of_readers as usize, readers.len());
        env.write_txn().unwrap().commit().unwrap();
    }
}
