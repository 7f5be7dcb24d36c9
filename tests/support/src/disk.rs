//! Test disks for injecting full-disk and power-loss faults: a small ext4 image, mounted through a loop device. That
//! needs root and loop devices, which not every machine has.
//!
//! It depends on `std` alone, so that the store's tests can include it by its path.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

/// A script that shuts file systems down at once, losing unflushed writes: `EXT4_IOC_SHUTDOWN` without a journal flush.
const POWER_CUT: &str = "import fcntl, os, struct, sys
for place in [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]:
    fcntl.ioctl(place, 0x8004587d, struct.pack('I', 2))";

/// Number of tries to unmount a busy disk, and the pause in between. Processes that other tests fork can hold inherited
/// file descriptors until they exec.
const UNMOUNT_TRIES: usize = 100;
const UNMOUNT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mounted: PathBuf,
}

impl Disk {
    /// Creates and mounts a disk below `folder`, if this machine allows it.
    pub fn mount(folder: &Path, mebibytes: u64) -> Option<Self> {
        Self::mount_made(folder, mebibytes, Command::new("mkfs.ext4").args(["-q", "-F"]))
    }

    /// Like `mount`, with a custom command that creates the file system.
    pub fn mount_made(folder: &Path, mebibytes: u64, make: &mut Command) -> Option<Self> {
        let disk = Self { image: folder.join("image"), mounted: folder.join("mounted") };
        fs::create_dir_all(&disk.mounted).expect("a folder for a disk");
        File::create(&disk.image).and_then(|file| file.set_len(mebibytes << 20)).expect("a file for a disk");
        let made = make.arg(&disk.image).output();
        (made.is_ok_and(|output| output.status.success()) && disk.mount_again()).then_some(disk)
    }

    pub fn path(&self) -> &Path {
        &self.mounted
    }

    /// Unmounts and remounts the disk, which discards unflushed writes.
    pub fn remount(&mut self) {
        let is_unmounted = (0..UNMOUNT_TRIES).any(|_| {
            let unmounted = Command::new("umount").arg(&self.mounted).output();
            unmounted.is_ok_and(|output| output.status.success()) || {
                thread::sleep(UNMOUNT_PAUSE);
                false
            }
        });
        assert!(is_unmounted, "{} is still in use", self.mounted.display());
        // A mount namespace that another test has created meanwhile keeps the stopped file system alive, and mounting
        // the same file would return it. A copy gets a loop device of its own.
        let copy = self.image.with_extension("copy");
        let copied = Command::new("cp").arg("--sparse=always").args([&self.image, &copy]).status();
        assert!(copied.is_ok_and(|status| status.success()), "{} can't be copied", self.image.display());
        fs::rename(copy, &self.image).expect("the copy replaces the image");
        assert!(self.mount_again(), "{} can't be mounted any more", self.mounted.display());
    }

    fn mount_again(&self) -> bool {
        let mounted = Command::new("mount").args(["-o", "loop"]).args([&self.image, &self.mounted]).output();
        mounted.is_ok_and(|output| output.status.success())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.mounted).output();
    }
}

/// Cuts the power of disks, all at the same moment. Returns whether this machine can do that.
pub fn cut_power<'d>(disks: impl IntoIterator<Item = &'d Disk>) -> bool {
    let paths = disks.into_iter().map(Disk::path);
    Command::new("python3").args(["-c", POWER_CUT]).args(paths).status().is_ok_and(|status| status.success())
}

/// Writes a file until its disk is full.
pub fn fill_file(path: &Path) {
    let mut file = File::create(path).expect("a file needs no room");
    for block in [1 << 20, 4 << 10, 1 << 10, 1] {
        let bytes = vec![0xab; block];
        while file.write_all(&bytes).is_ok() {}
    }
    // On a full disk this may fail, too.
    let _ = file.sync_all();
}

/// A file that fills a disk, until it is dropped.
#[derive(Debug)]
pub struct Hog(PathBuf);

impl Hog {
    /// Writes until the disk is full.
    pub fn fill(disk: &Disk) -> Self {
        let path = disk.mounted.join("hog");
        fill_file(&path);
        Self(path)
    }
}

impl Drop for Hog {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
