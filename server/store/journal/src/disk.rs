//! The [`Disk`] trait, which abstracts the journal's file operations, and its implementation for a real folder. The
//! rest of this crate works on any [`Disk`], so that tests can simulate a power cut at every step.

use std::{
    fmt::Debug,
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

#[cfg(target_os = "linux")]
use rustix::{
    fs::{Advice, fadvise},
    io::{ReadWriteFlags, pwritev2},
};
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::{Errno, retry_on_intr},
};

use super::{
    error::JournalError,
    extension::{Extending, Extension},
    placement::check_in_place,
};

/// The storage for a journal's segment files. Only one journal may use it at a time.
pub trait Disk {
    type File: DiskFile + Debug;

    /// The path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf;

    /// The names of all files, in any order.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Opens a file. As far as possible, reads return what is on disk, not cached data that an earlier process failed
    /// to write.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Creates or replaces a file of `bytes` bytes: `head`, followed by zeros. Its disk space is allocated. The file is
    /// durable when this returns; an earlier power cut leaves the whole file or none.
    fn create(&self, name: &str, head: &[u8], bytes: u64) -> io::Result<Self::File>;

    /// Renames a file to an unused name. The rename is durable when this returns; an earlier power cut leaves one of
    /// the two names.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Deletes a file durably.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Fails unless opening `name` would give `file`.
    fn check(&self, name: &str, file: &Self::File) -> io::Result<()>;

    /// Begins to add a segment. Until that has ended, no other file is created, renamed or deleted.
    fn extend(&self, extension: Extension) -> Extending<Self::File> {
        Extending::Done(extension.apply(self))
    }
}

/// A file whose length never changes.
pub trait DiskFile {
    /// Returns the file's length.
    fn bytes(&self) -> io::Result<u64>;

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;

    /// Overwrites a byte range. Until [`DiskFile::flush`] has returned, a power cut may undo any of the written
    /// sectors.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes all earlier writes durable.
    fn flush(&self) -> io::Result<()>;

    /// Overwrites a byte range and makes it durable. Earlier writes may remain unflushed.
    fn write_durably(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(offset, bytes)?;
        self.flush()
    }
}

/// The name of a file that is being created. One that a crash left is replaced or deleted.
const UNFINISHED: &str = "unfinished";

/// New files are filled in steps of this. The kernel caches a file in pieces as large as they were written, and every
/// later flush of a page goes through its whole piece.
const FILL_BYTES: usize = 32 << 10;

/// Much longer than a process takes to end, and short enough for an operator to wait for the error.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// A folder of a file system, locked for one journal.
#[derive(Clone, Debug)]
pub struct Folder {
    path: PathBuf,
    /// The folder itself. It carries the lock, which the kernel ends with the process, and syncs names.
    handle: Arc<File>,
}

impl Folder {
    /// Locks a folder that exists.
    pub fn open(path: &Path) -> Result<Self, JournalError> {
        let failed = |action| move |source| JournalError::Io { path: path.to_owned(), action, source };
        let handle = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(JournalError::Absent { path: path.to_owned() });
            }
            opened => opened.map_err(failed("open the directory"))?,
        };
        match lock_file(&handle) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(JournalError::Locked { path: path.to_owned() }),
            Err(TryLockError::Error(source)) => return Err(failed("lock the directory")(source)),
        }
        match fs::remove_file(path.join(UNFINISHED)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed("delete an unfinished file")(error));
            }
            Ok(()) | Err(_) => {}
        }
        // Whoever created or renamed the files may have ended before their names were durable.
        handle.sync_all().map_err(failed("sync the directory"))?;
        Ok(Self { path: path.to_owned(), handle: Arc::new(handle) })
    }

    /// Locks a folder, and creates it before if it does not exist. The folder above it must exist.
    pub fn create(path: &Path) -> Result<Self, JournalError> {
        let create = || {
            // Only the node's own user may read it.
            match DirBuilder::new().mode(0o700).create(path) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                Ok(()) | Err(_) => {}
            }
            // Also if the folder existed: whoever created it may have ended before its name was durable.
            File::open(path.canonicalize()?.parent().unwrap_or(path))?.sync_all()
        };
        create().map_err(|source| JournalError::Io {
            path: path.to_owned(),
            action: "create the directory",
            source,
        })?;
        Self::open(path)
    }
}

/// Takes an exclusive `flock`. Retries briefly: the holder may be exiting, or its child may be between fork and exec.
pub fn lock_file(handle: &File) -> Result<(), TryLockError> {
    let began = Instant::now();
    loop {
        match handle.try_lock() {
            Err(TryLockError::WouldBlock) if began.elapsed() < LOCK_TIMEOUT => thread::sleep(LOCK_TIMEOUT / 50),
            result => return result,
        }
    }
}

impl Disk for Folder {
    type File = File;

    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        // Names that are not UTF-8 are not the journal's.
        fs::read_dir(&self.path)?
            .filter_map(|entry| entry.map(|entry| entry.file_name().into_string().ok()).transpose())
            .collect()
    }

    fn open(&self, name: &str) -> io::Result<File> {
        let file = File::options().read(true).write(true).open(self.path(name))?;
        file.sync_data()?;
        // After a failed flush the kernel may still show what it has given up writing. It forgets that now, and reads
        // what the disk has. Where it keeps it all the same, the last records are written again.
        #[cfg(target_os = "linux")]
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
        Ok(file)
    }

    /// Zeros are written, not only reserved: the first write to a reserved block changes the file's metadata, and then a
    /// flush takes twice as long.
    fn create(&self, name: &str, head: &[u8], bytes: u64) -> io::Result<File> {
        let unfinished = self.path(UNFINISHED);
        let create = || -> io::Result<File> {
            let file =
                File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
            match retry_on_intr(|| fallocate(&file, FallocateFlags::empty(), 0, bytes)) {
                // Writing takes the space, too, only later and in more pieces.
                Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
                Err(errno) => return Err(errno.into()),
            }
            let zeros = vec![0; FILL_BYTES];
            let mut offset = 0;
            while offset < bytes {
                let length = usize::try_from(bytes - offset).map_or(FILL_BYTES, |left| left.min(FILL_BYTES));
                file.write_all_at(&zeros[..length], offset)?;
                offset += length as u64;
            }
            file.write_all_at(head, 0)?;
            file.sync_all()?;
            fs::rename(&unfinished, self.path(name))?;
            self.handle.sync_all()?;
            Ok(file)
        };
        let created = create();
        if created.is_err() {
            // It takes the space that others need. If it can't be deleted now, it is when the journal is opened.
            let _ = fs::remove_file(&unfinished);
        }
        created
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))?;
        self.handle.sync_all()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))?;
        self.handle.sync_all()
    }

    fn check(&self, name: &str, file: &File) -> io::Result<()> {
        check_in_place(&self.path(name), file)
    }

    fn extend(&self, extension: Extension) -> Extending<File> {
        let (folder, copy) = (self.clone(), extension.clone());
        let thread = thread::Builder::new().name("journal".to_owned()).spawn(move || copy.apply(&folder));
        thread.map_or_else(|_| Extending::Done(extension.apply(self)), Extending::Running)
    }
}

impl DiskFile for File {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(into, offset)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn flush(&self) -> io::Result<()> {
        self.sync_data()
    }

    #[cfg(target_os = "linux")]
    fn write_durably(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            let part = [io::IoSlice::new(&bytes[done..])];
            match pwritev2(self, &part, offset + done as u64, ReadWriteFlags::DSYNC) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => done += written,
                Err(Errno::INTR) => {}
                // A file system that can't do both at once.
                Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) if done == 0 => {
                    self.write(offset, bytes)?;
                    return self.flush();
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
