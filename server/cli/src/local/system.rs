//! Operating system support for local clusters: exclusive locks on names ("claims"), named sockets and process listing.
//!
//! On Linux, it uses `/proc` and abstract sockets, which leave no file behind and belong to a network namespace as
//! ports do. On other systems, it uses `ps` and files in a private directory. The tests' launcher includes this file by
//! its path, so it depends only on `std` and `rustix`.

use std::{
    env,
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, ErrorKind},
    os::{
        fd::OwnedFd,
        unix::fs::{DirBuilderExt, MetadataExt},
    },
    path::PathBuf,
    process::Command,
};

use rustix::process::geteuid;

/// Held for as long as a name is claimed. The kernel releases it when the process exits.
pub type Claim = OwnedFd;

/// Whether to avoid Linux-only interfaces. Tests set an environment variable to run the portable code on Linux.
pub fn is_portable() -> bool {
    !cfg!(target_os = "linux") || env::var_os("_QUORATE_PORTABLE").is_some()
}

/// Claims a name, such as that of a port or a directory. Fails with `AddrInUse` if it is taken.
pub fn claim_name(name: &str) -> io::Result<Claim> {
    #[cfg(target_os = "linux")]
    if !is_portable() {
        use std::os::{
            linux::net::SocketAddrExt,
            unix::net::{SocketAddr, UnixListener},
        };

        return Ok(UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?.into());
    }
    // The file is never removed, or two processes could lock different files of the same name.
    let file = File::options().create(true).append(true).open(private_directory()?.join(name))?;
    match file.try_lock() {
        Ok(()) => Ok(file.into()),
        Err(TryLockError::WouldBlock) => Err(ErrorKind::AddrInUse.into()),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// The path of a named socket. Tokio takes a leading zero byte to mean an abstract socket.
pub fn socket_path(name: &str) -> io::Result<PathBuf> {
    Ok(if is_portable() { private_directory()?.join(name) } else { format!("\0{name}").into() })
}

/// The id and the command line of each process, with spaces between the arguments.
pub fn command_lines() -> io::Result<Vec<(u32, String)>> {
    if is_portable() {
        let listed = Command::new("ps").args(["-A", "-ww", "-o", "pid=", "-o", "args="]).output()?;
        let parse = |line: &str| {
            let (process, command) = line.trim_start().split_once(' ')?;
            Some((process.parse().ok()?, command.to_owned()))
        };
        return Ok(String::from_utf8_lossy(&listed.stdout).lines().filter_map(parse).collect());
    }
    let read = |entry: fs::DirEntry| {
        let process = entry.file_name().to_str()?.parse().ok()?;
        let command = fs::read(entry.path().join("cmdline")).ok()?;
        Some((process, String::from_utf8_lossy(&command).replace('\0', " ")))
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(read).collect())
}

/// It ignores `TMPDIR`, which may differ between terminals or exceed the 104 bytes that macOS allows a socket's path.
fn private_directory() -> io::Result<PathBuf> {
    create_private(format!("/tmp/quorate-{}", geteuid().as_raw()).into())
}

/// Creates a directory that only this user can access. Another user may have taken its name first.
pub(super) fn create_private(path: PathBuf) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    let found = fs::symlink_metadata(&path)?;
    if !found.is_dir() || found.uid() != geteuid().as_raw() || found.mode() & 0o077 != 0 {
        return Err(io::Error::other(format!("{} is not this user's private directory; remove it", path.display())));
    }
    Ok(path)
}
