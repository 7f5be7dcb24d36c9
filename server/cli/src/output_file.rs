//! Writes the files that commands produce, so that a failure never destroys the previous content: a file is written
//! beside its target and renamed when it is complete. Pipes, devices and `-` are written directly.

use std::{
    fs::{self, File, Metadata, Permissions, TryLockError},
    io::{self, BufWriter, IsTerminal, Seek, SeekFrom, Write},
    os::{
        fd::{AsFd, BorrowedFd},
        unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown},
    },
    path::{Path, PathBuf},
};

use rustix::fs::OFlags;
use tempfile::NamedTempFile;

use crate::exit::CommandError;

/// The mode of files that hold keys, values or secrets.
pub(crate) const PRIVATE: u32 = 0o600;
pub(crate) const PUBLIC: u32 = 0o644;

pub(crate) const PARTIAL_SUFFIX: &str = ".partial";

/// Linux follows this many symbolic links, too.
const LINKS_MAX: usize = 40;

/// A private file that is written as `FILE.partial` until [`Self::finish`], or a stream.
#[derive(Debug)]
pub(crate) struct OutputFile {
    out: BufWriter<File>,
    /// The partial file, or the stream.
    path: PathBuf,
    /// The file that the partial one will replace; `None` for a stream.
    target: Option<PathBuf>,
}

impl OutputFile {
    /// Opens the output. What an earlier run left in the partial file stays until [`Self::truncate`].
    pub(crate) fn open(path: &Path) -> Result<Self, CommandError> {
        let failed = |error| CommandError::file("write", path, &error);
        let Some(target) = target_of(path).map_err(failed)? else {
            return Ok(Self {
                out: BufWriter::new(open_stream(path).map_err(failed)?),
                path: path.into(),
                target: None,
            });
        };
        if target.exists() {
            // A rename would replace a write-protected file.
            File::options().write(true).open(&target).map_err(failed)?;
        }
        let path = with_suffix(&target, PARTIAL_SUFFIX);
        let file = open_partial(&path).map_err(|error| {
            CommandError::file("write", &path, &error)
                .next("the output is written there first; choose another file, or - for standard output")
        })?;
        Ok(Self { out: BufWriter::new(file), path, target: Some(target) })
    }

    /// The file that holds the output until it is finished; `None` for a stream.
    pub(crate) fn partial(&self) -> Option<&Path> {
        self.target.as_ref().map(|_| self.path.as_path())
    }

    /// The file with content that [`Self::finish`] would replace, if there is one.
    pub(crate) fn replaced(&self) -> Option<&Path> {
        self.target.as_deref().filter(|target| fs::metadata(target).is_ok_and(|found| found.len() > 0))
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.out.get_ref().is_terminal()
    }

    /// The number of bytes in the partial file.
    pub(crate) fn length(&self) -> io::Result<u64> {
        Ok(self.out.get_ref().metadata()?.len())
    }

    /// Keeps the first `bytes` of the partial file, and continues after them.
    pub(crate) fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        if self.target.is_some() {
            self.out.get_ref().set_len(bytes).map_err(|error| self.named(error))?;
            self.out.seek(SeekFrom::Start(bytes))?;
        }
        Ok(())
    }

    /// Gives the output its final name, durably.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.flush()?;
        let Some(target) = self.target.clone() else { return Ok(()) };
        let file = self.out.get_ref();
        if let Ok(previous) = fs::metadata(&target) {
            // Only root can give a file away.
            drop(fchown(file, Some(previous.uid()), Some(previous.gid())));
        }
        file.sync_all().map_err(|error| self.named(error))?;
        fs::rename(&self.path, &target).map_err(|error| {
            io::Error::other(format!(
                "{} is complete, but can't replace {}: {error}",
                self.path.display(),
                target.display()
            ))
        })?;
        self.target = None;
        // Some file systems can't flush a directory.
        drop(File::open(folder_of(&target)).and_then(|folder| folder.sync_all()));
        Ok(())
    }

    /// Names the file in an error. A closed pipe stays the quiet end of `quorate … | head` only on standard output.
    fn named(&self, error: io::Error) -> io::Error {
        match self.path == Path::new("-") {
            true => error,
            false => io::Error::other(format!("can't write {}: {error}", self.path.display())),
        }
    }
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).map_err(|error| self.named(error))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush().map_err(|error| self.named(error))
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if self.target.is_some() && self.out.flush().is_ok() && self.length().is_ok_and(|bytes| bytes == 0) {
            drop(fs::remove_file(&self.path));
        }
    }
}

/// Writes a small file beside `path`. `persist` then renames it, and dropping it removes it.
pub(crate) fn stage(path: &Path, content: &[u8], mode: u32) -> io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(folder_of(path))?;
    file.write_all(content)?;
    Ok(file)
}

/// Replaces a small file atomically.
pub(crate) fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    stage(path, content, mode)?.persist(path)?;
    Ok(())
}

/// The regular file that writing to `path` would create or change, after symbolic links; `None` for a stream.
pub(crate) fn target_of(path: &Path) -> io::Result<Option<PathBuf>> {
    let is_folder_name = path.as_os_str().as_encoded_bytes().ends_with(b"/");
    if path == Path::new("-") || is_folder_name || fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return Ok(None);
    }
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let folder = folder_of(&path).canonicalize()?;
        // `/dev/stdout` and its like name an open descriptor, even if the shell has redirected it to a file.
        if folder.starts_with("/proc") || folder == Path::new("/dev/fd") {
            return Ok(None);
        }
        match fs::read_link(&path) {
            Ok(link) => path = folder.join(link),
            Err(_) => return Ok(Some(folder.join(path.file_name().ok_or(io::ErrorKind::InvalidFilename)?))),
        }
    }
    Err(rustix::io::Errno::LOOP.into())
}

/// Fails if an output is the same file as an input or another output, under any name. Each output has its description.
/// `-` is standard input among the inputs, and standard output among the outputs.
pub(crate) fn check_distinct(outputs: &[(&str, PathBuf)], inputs: &[&Path]) -> Result<(), CommandError> {
    let mut taken: Vec<_> = inputs.iter().map(|path| ("an input", FileId::of(path, io::stdin().as_fd()))).collect();
    for (role, path) in outputs {
        let Some(id) = FileId::of(path, io::stdout().as_fd()) else { continue };
        if let Some((other, _)) = taken.iter().find(|(_, other)| other.as_ref() == Some(&id)) {
            let message = format!("{role} ({}) is also {other}; nothing was done", path.display());
            return Err(CommandError::usage(message).next("write to another file"));
        }
        // Streams may share a log file.
        if target_of(path).is_ok_and(|target| target.is_some()) {
            taken.push((role, Some(id)));
        }
    }
    Ok(())
}

/// The files that an [`OutputFile`] for `path` writes, for [`check_distinct`].
pub(crate) fn files_of<'a>(role: &'a str, path: &Path) -> Vec<(&'a str, PathBuf)> {
    let partial = target_of(path).ok().flatten().map(|target| with_suffix(&target, PARTIAL_SUFFIX));
    [path.to_owned()].into_iter().chain(partial).map(|path| (role, path)).collect()
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

pub(crate) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."))
}

/// Identifies a regular file, whichever name or link leads to it.
#[derive(PartialEq, Eq)]
enum FileId {
    Existing((u64, u64)),
    New(PathBuf),
}

impl FileId {
    fn of(path: &Path, standard: BorrowedFd<'_>) -> Option<Self> {
        let found = match path == Path::new("-") {
            true => duplicate(standard).and_then(|file| file.metadata()),
            false => fs::metadata(path),
        };
        match found {
            Ok(found) => found.is_file().then(|| Self::Existing(inode(&found))),
            Err(_) => target_of(path).ok()?.map(Self::New),
        }
    }
}

fn inode(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

fn duplicate(descriptor: BorrowedFd<'_>) -> io::Result<File> {
    descriptor.try_clone_to_owned().map(File::from)
}

fn open_stream(path: &Path) -> io::Result<File> {
    let (stdout, stderr) = (duplicate(io::stdout().as_fd())?, duplicate(io::stderr().as_fd())?);
    if path == Path::new("-") {
        return Ok(stdout);
    }
    // Opening them again would lose the shell's position in a file, and fails for a socket.
    let wanted = inode(&fs::metadata(path)?);
    let standard = [stdout, stderr].into_iter().find(|file| file.metadata().is_ok_and(|it| inode(&it) == wanted));
    standard.map_or_else(|| File::options().append(true).open(path), Ok)
}

/// Opens and locks a partial file. It must not be a link, because its content is about to be replaced.
fn open_partial(path: &Path) -> io::Result<File> {
    let is_usable = |found: Metadata| found.is_file() && found.nlink() == 1;
    if !fs::symlink_metadata(path).map_or(true, is_usable) {
        return Err(io::Error::other("it is a link or not a regular file; remove it"));
    }
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(PRIVATE).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    let file = options.open(path)?;
    // Some file systems have no locks. The command that held the lock may have renamed the file meanwhile.
    let (is_locked, opened) = (matches!(file.try_lock(), Err(TryLockError::WouldBlock)), inode(&file.metadata()?));
    if is_locked || !fs::metadata(path).is_ok_and(|found| inode(&found) == opened) {
        return Err(io::Error::other("another command is writing it"));
    }
    // Only its owner can change an existing file's mode, and some file systems have none.
    drop(file.set_permissions(Permissions::from_mode(PRIVATE)));
    Ok(file)
}
