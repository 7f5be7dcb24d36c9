//! Helpers for the file system under a data directory: checking its type, measuring and reserving space, and making
//! changes durable.

use std::{
    fs::{DirBuilder, File, OpenOptions},
    io::{self, Write},
    ops::Range,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::Path,
};

#[cfg(target_os = "linux")]
use rustix::fs::{Advice, IFlags};
use rustix::{fs::FallocateFlags, io::Errno};

use crate::error::{OpenError, PageError};

const OVERLAY: u64 = 0x794c_7630;

/// Free space thresholds below which a disk counts as low and as full. They are absolute, because a large disk that is
/// mostly used still has plenty of space. The second exceeds the size of the ballast (a file of reserved space), so
/// that deleting the ballast does not hide a full disk.
const FREE_BYTES_MIN: (u64, u64) = (2 << 30, 64 << 20);

/// Free inode thresholds for low and full. Busy journals create hundreds of segment files, and a compaction a few
/// files.
const FREE_INODES_MIN: (u64, u64) = (1_024, 16);

/// File systems on which LMDB must not be used (its documentation excludes remote ones, because their locks and maps
/// are not coherent) or on which a mapped file may change under its reader (a copy-up in overlayfs).
const UNSAFE: &[(u64, &str)] = &[
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB2"),
    (OVERLAY, "overlayfs"),
    (0x6573_5546, "FUSE"),
    (0x0102_1997, "9p"),
    (0x00c3_6400, "Ceph"),
    (0x5346_414f, "AFS"),
    (0x0bd0_0bd0, "Lustre"),
    (0x4750_4653, "GPFS"),
    (0x786f_4256, "vboxsf"),
];

/// Whether a directory lies in a container's own layers: its files are deleted together with the container.
pub fn is_in_container(directory: &Path) -> bool {
    rustix::fs::statfs(directory).is_ok_and(|found| u64::from(found.f_type as u32) == OVERLAY)
}

/// Refuses file systems that would damage the store.
pub(crate) fn check(directory: &Path) -> Result<(), OpenError> {
    let found = rustix::fs::statfs(directory)
        .map_err(|errno| OpenError::io(directory, "could not inspect the file system")(errno.into()))?;
    // The type is a 32-bit number; some platforms return it in a wider, signed word.
    let magic = u64::from(found.f_type as u32);
    match UNSAFE.iter().find(|(unsafe_magic, _)| *unsafe_magic == magic) {
        Some((_, kind)) => Err(OpenError::UnsafeFilesystem { path: directory.to_owned(), kind }),
        None => Ok(()),
    }
}

/// File systems that overwrite a page in place: ext2 to ext4, XFS, tmpfs, ramfs. Others (btrfs, ZFS, bcachefs, F2FS)
/// need new space for every page that is overwritten, or may need it.
const IN_PLACE: &[u64] = &[0xef53, 0x5846_5342, 0x0102_1994, 0x8584_58f6];
#[cfg(target_os = "linux")]
const BTRFS: u64 = 0x9123_683e;

/// Whether written pages can be overwritten on a full disk.
pub(crate) fn overwrites_in_place(directory: &Path) -> bool {
    rustix::fs::statfs(directory).is_ok_and(|found| IN_PLACE.contains(&u64::from(found.f_type as u32)))
}

/// Like `overwrites_in_place`, for an open file, which its file system may exempt from copy-on-write.
#[cfg(target_os = "linux")]
pub(crate) fn is_overwritten_in_place(file: &File) -> bool {
    let is_usual = rustix::fs::fstatfs(file).is_ok_and(|found| IN_PLACE.contains(&u64::from(found.f_type as u32)));
    is_usual || rustix::fs::ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
}

/// APFS, the macOS file system, is copy-on-write.
#[cfg(not(target_os = "linux"))]
pub(crate) fn is_overwritten_in_place(_file: &File) -> bool {
    false
}

/// Makes btrfs overwrite in place the files that will be created in a directory, as is advised for every database.
/// Existing files are not changed.
#[cfg(target_os = "linux")]
pub(crate) fn ask_for_writing_in_place(directory: &Path) {
    let is_btrfs = rustix::fs::statfs(directory).is_ok_and(|found| u64::from(found.f_type as u32) == BTRFS);
    if !is_btrfs {
        return;
    }
    let asked = File::open(directory).and_then(|open| {
        let flags = rustix::fs::ioctl_getflags(&open)?;
        Ok(rustix::fs::ioctl_setflags(&open, flags | IFlags::NOCOW)?)
    });
    if let Err(error) = asked {
        tracing::warn!(%error, path = %directory.display(), "btrfs will use copy-on-write for every rewritten page");
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn ask_for_writing_in_place(_directory: &Path) {}

/// Bytes that an unprivileged process may still take from the file system of an open file; the maximum if the file
/// system does not report it.
pub(crate) fn available_bytes(file: &File) -> u64 {
    rustix::fs::fstatvfs(file).map_or(u64::MAX, |found| found.f_bavail.saturating_mul(found.f_frsize))
}

/// How short of space a store or its disk is. It is only reported, and does not decide which writes are admitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceLevel {
    #[default]
    Ample,
    Low,
    /// Some writes still fit into space that the store already holds, but any may be refused.
    Full,
    ReadOnly,
}

/// The levels of a file system's blocks and of its inodes, if it had `extra_bytes` more free space.
pub(crate) fn space_levels(file: &File, extra_bytes: u64) -> (SpaceLevel, SpaceLevel) {
    let Ok(found) = rustix::fs::fstatvfs(file) else { return Default::default() };
    let [free, total] = [found.f_bavail, found.f_blocks].map(|blocks| blocks.saturating_mul(found.f_frsize));
    (
        space_level(free.saturating_add(extra_bytes), total, FREE_BYTES_MIN),
        space_level(found.f_favail, found.f_files, FREE_INODES_MIN),
    )
}

/// The thresholds scale down on small file systems. Those without a fixed total report 0, and are never short.
fn space_level(free: u64, total: u64, (low, full): (u64, u64)) -> SpaceLevel {
    if free < full.min(total / 16) {
        SpaceLevel::Full
    } else if free < low.min(total / 8) {
        SpaceLevel::Low
    } else {
        SpaceLevel::Ample
    }
}

/// Bytes that this process may still take: some are reserved for root.
fn takeable_bytes(file: &File) -> u64 {
    let blocks = |found: &rustix::fs::StatVfs| match rustix::process::geteuid().is_root() {
        true => found.f_bfree,
        false => found.f_bavail,
    };
    rustix::fs::fstatvfs(file).map_or(u64::MAX, |found| blocks(&found).saturating_mul(found.f_frsize))
}

/// The size of the file system that a path is on, used space included.
pub(crate) fn total_bytes(path: &Path) -> Result<u64, OpenError> {
    let found = rustix::fs::statvfs(path)
        .map_err(|errno| OpenError::io(path, "could not inspect the file system")(errno.into()))?;
    Ok(found.f_blocks.saturating_mul(found.f_frsize))
}

/// Bytes that a file takes on disk.
pub(crate) fn occupied_bytes(file: &File) -> u64 {
    file.metadata().map_or(0, |metadata| metadata.blocks().saturating_mul(512))
}

/// Reserves disk space for the bytes `from..to` of a file, so that writing there can't fail for lack of it. Returns
/// whether the file system supports that.
pub(crate) fn allocate(file: &File, from: u64, to: u64) -> Result<bool, Errno> {
    // Some file systems keep the part they could reserve of a request that was too large, and leave no space for any
    // other file.
    let unreserved_from = from.max(occupied_bytes(file));
    if to.saturating_sub(unreserved_from) > takeable_bytes(file) {
        return Err(Errno::NOSPC);
    }
    // On macOS, rustix emulates the call with `ftruncate`, which would cut off the file after `to`.
    if cfg!(target_vendor = "apple") {
        return Ok(false);
    }
    let reserve = |from: u64| rustix::fs::fallocate(file, FallocateFlags::empty(), from, to.saturating_sub(from));
    let reserved = match reserve(from) {
        // XFS demands free space for the whole range, even for the part that the file already has.
        Err(Errno::NOSPC | Errno::DQUOT) if unreserved_from >= to => Ok(()),
        Err(Errno::NOSPC | Errno::DQUOT) if unreserved_from > from => reserve(unreserved_from),
        reserved => reserved,
    };
    match reserved {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        Err(errno) => Err(errno),
    }
}

/// Has the kernel begin to read a part of a file into its cache, where that lacks it.
#[cfg(target_os = "linux")]
pub(crate) fn fetch(file: &File, bytes: Range<u64>) {
    /// It reads no more at once than it would read ahead, which is this unless configured.
    const STEP_BYTES: u64 = 128 << 10;
    for from in bytes.clone().step_by(STEP_BYTES as usize) {
        // It is only advice.
        let _ = rustix::fs::fadvise(
            file,
            from,
            std::num::NonZeroU64::new(STEP_BYTES.min(bytes.end - from)),
            Advice::WillNeed,
        );
    }
}

/// Other systems rely on their own readahead.
#[cfg(not(target_os = "linux"))]
pub(crate) fn fetch(_file: &File, _bytes: Range<u64>) {}

/// Makes the creation, renaming and removal of files in a directory durable.
pub(crate) fn sync_directory(directory: &Path) -> Result<(), OpenError> {
    File::open(directory)
        .and_then(|open| open.sync_all())
        .map_err(OpenError::io(directory, "could not sync the directory"))
}

/// Makes the parent folders of a directory durable, so that it is found after a crash.
pub(crate) fn sync_parents(directory: &Path) -> Result<(), OpenError> {
    for parent in directory.ancestors().skip(1) {
        // A folder that this process may not read was not created for it just now; one on a read-only file system can't
        // lose anything.
        let Ok(open) = File::open(parent) else { continue };
        match open.sync_all() {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {
                return Err(OpenError::io(parent, "could not sync the directory")(error));
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Creates a folder and its missing parents, for the node's own user only.
pub(crate) fn create_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Removes a folder with all that it holds, if it exists.
pub(crate) fn remove_folder(path: &Path) -> io::Result<()> {
    std::fs::remove_dir_all(path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Options that open a file for writing, or create it for the node's own user only.
pub(crate) fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    options
}

/// Writes a small file so that after a crash it exists completely or not at all.
pub(crate) fn write_durably(path: &Path, text: &str) -> Result<(), OpenError> {
    let temporary = path.with_extension("new");
    let write = || {
        let mut file = private_file().truncate(true).open(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)
    };
    write().map_err(OpenError::io(path, "could not write the file"))?;
    path.parent().map_or(Ok(()), sync_directory)
}

impl OpenError {
    /// Converts errors of a transaction that writes to `file` without having reserved space. LMDB shows a full disk as
    /// another error.
    pub(crate) fn of_write(path: &Path, file: &File, action: &'static str) -> impl FnOnce(heed::Error) -> Self {
        /// More than such a transaction takes.
        const NEEDED_BYTES: u64 = 32 << 20;
        move |error| match error {
            heed::Error::Io(_) if PageError::within(&error).is_none() && available_bytes(file) < NEEDED_BYTES => {
                Self::Engine {
                    path: path.to_owned(),
                    action,
                    source: io::Error::from(io::ErrorKind::StorageFull).into(),
                }
            }
            error => Self::engine(path, action)(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{FREE_BYTES_MIN, SpaceLevel, space_level};

    #[test]
    fn a_disk_is_low_only_if_both_its_free_share_and_its_free_bytes_are_small() {
        for (free, total, level) in [
            (20 << 30, 4 << 40, SpaceLevel::Ample),
            (1 << 30, 4 << 40, SpaceLevel::Low),
            (32 << 20, 4 << 40, SpaceLevel::Full),
            (30 << 20, 200 << 20, SpaceLevel::Ample),
            (20 << 20, 200 << 20, SpaceLevel::Low),
            (0, 200 << 20, SpaceLevel::Full),
            (0, 0, SpaceLevel::Ample),
        ] {
            assert_eq!(space_level(free, total, FREE_BYTES_MIN), level, "{free} of {total}");
        }
    }
}
