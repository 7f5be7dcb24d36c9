//! Finds and signals the descendants of this process, whatever their process group or session. A subreaper adopts
//! orphans, so none of its descendants can leave the tree.

use std::{collections::HashMap, fs, io};

use rustix::process::{Pid, Signal, getpid, kill_process};

/// Makes this process a subreaper.
#[cfg(target_os = "linux")]
pub(super) fn adopt_orphans() -> io::Result<()> {
    Ok(rustix::process::set_child_subreaper(Some(getpid()))?)
}

/// Fails on systems without subreapers, where a process could outlive the lock unnoticed.
#[cfg(not(target_os = "linux"))]
pub(super) fn adopt_orphans() -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "`quorate kv lock` requires Linux"))
}

/// The descendants, parents first and zombies included, without the subtrees of `except`.
pub(super) fn list(except: &[Pid]) -> io::Result<Vec<Pid>> {
    let parse = |text: &str| text.parse().ok().and_then(Pid::from_raw);
    if fs::read_link("/proc/self")?.to_str().and_then(parse) != Some(getpid()) {
        return Err(io::Error::other("/proc belongs to another PID namespace"));
    }
    let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let Some(process) = entry.file_name().to_str().and_then(parse) else { continue };
        // A process may end meanwhile. Its name, in parentheses, may contain any byte; the state and the parent follow.
        let stat = fs::read(entry.path().join("stat")).unwrap_or_default();
        let stat = String::from_utf8_lossy(&stat);
        let parent = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(1)).and_then(parse);
        if let Some(parent) = parent.filter(|_| !except.contains(&process)) {
            children.entry(parent).or_default().push(process);
        }
    }
    let (mut found, mut visited) = (children.remove(&getpid()).unwrap_or_default(), 0);
    while let Some(parent) = found.get(visited).copied() {
        found.extend(children.remove(&parent).unwrap_or_default());
        visited += 1;
    }
    Ok(found)
}

/// Signals processes; one that has ended meanwhile needs no signal.
pub(super) fn signal(processes: &[Pid], signal: Signal) {
    for process in processes {
        _ = kill_process(*process, signal);
    }
}
