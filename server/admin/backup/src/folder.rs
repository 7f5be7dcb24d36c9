//! Writes the files of a backup in a folder. They hold all data, so only the folder's owner gets access, and its
//! group if the folder has the setgid bit.

use std::{
    fs::{self, DirBuilder, File, Metadata, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown},
    path::Path,
};

use bytes::Bytes;

const FILE_MODE: u32 = 0o660;
const FOLDER_MODE: u32 = 0o2770;
const SETGID: u32 = 0o2000;
const GROUP_BITS: u32 = SETGID | 0o070;
const INHERITED: u32 = SETGID | 0o050;

/// Stores a file atomically and durably. Until it is complete, its name is `NAME#1`, which listings hide.
pub(crate) fn put(root: &Path, name: &str, content: &[Bytes]) -> io::Result<()> {
    let (path, partial, access) = (root.join(name), root.join(format!("{name}#1")), fs::metadata(root)?);
    let parent = path.parent().unwrap_or(root);
    if !parent.is_dir() {
        create_folder(parent, &access)?;
        File::open(root)?.sync_all()?;
    }
    drop(fs::remove_file(&partial));
    let write = || {
        let mut file = create(&partial, &access)?;
        content.iter().try_for_each(|part| file.write_all(part))?;
        file.sync_all()?;
        fs::rename(&partial, &path)?;
        File::open(parent)?.sync_all()
    };
    write().inspect_err(|_| drop(fs::remove_file(&partial)))
}

/// Opens the empty file on which processes take their lock.
pub(crate) fn open_lock(root: &Path) -> io::Result<File> {
    let path = root.join("lock");
    match create(&path, &fs::metadata(root)?) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => File::options().append(true).open(path),
        created => created,
    }
}

fn create_folder(path: &Path, root: &Metadata) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700 | group_bits(root)).create(path)?;
    let folder = File::open(path)?;
    // The folder may have inherited the group. A `chmod` by a user outside that group would clear the setgid bit.
    let own = folder.metadata()?;
    if own.mode() & INHERITED != INHERITED || own.uid() != root.uid() && own.uid() == 0 {
        share(&folder, root, FOLDER_MODE);
    }
    Ok(())
}

fn create(path: &Path, root: &Metadata) -> io::Result<File> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    share(&file, root, FILE_MODE);
    Ok(file)
}

/// Gives a file the ownership of the root folder and a mode, where possible. Only root can change a file's owner, and
/// some file systems have no owners or modes. The file then stays private.
fn share(file: &File, root: &Metadata, mode: u32) {
    drop(fchown(file, Some(root.uid()), Some(root.gid())).or_else(|_| fchown(file, None, Some(root.gid()))));
    if file.metadata().is_ok_and(|own| own.gid() == root.gid()) {
        drop(file.set_permissions(Permissions::from_mode(mode & (group_bits(root) | !GROUP_BITS))));
    }
}

/// The access that the root folder passes on to its group. Without the setgid bit, its mode may be just the umask's.
fn group_bits(root: &Metadata) -> u32 {
    if root.mode() & SETGID == 0 { 0 } else { root.mode() & GROUP_BITS }
}
