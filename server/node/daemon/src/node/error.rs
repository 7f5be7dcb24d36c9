//! Startup and fatal errors. Each message says what happened and what to do, and each kind has an exit code.

use std::{io, path::PathBuf};

use dynamo::{operation::Failure, planner::PlanError};
use rustix::io::Errno;
use server::config::MemoryError;
use store::OpenError;
use wire::TlsError;

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// No layout can be planned for the cluster in the configuration.
    #[error("cluster: {0}")]
    Plan(#[from] PlanError),
    /// The files for TLS can't be used.
    #[error("tls: {0}")]
    Tls(#[from] TlsError),
    /// The memory limit is too low.
    #[error(transparent)]
    Memory(#[from] MemoryError),
    /// The node can't join the ring.
    #[error("can't join the ring: {0}")]
    Join(String),
    /// A node on the network has no data, and was told neither to found a ring nor to join one.
    #[error(
        "{} holds no data, and this node has no ring to join; nothing was done. If it had data, mount its volume. To \
         join a ring, or to wait for `quorate init`, pass --join HOST:PORT. To found a new ring, pass --found once",
        .0.display()
    )]
    NoRing(PathBuf),
    /// The cluster can't be raised to the oldest version that this release runs.
    #[error("{0}")]
    Migration(String),
    /// A signal cancelled startup.
    #[error("stopped by a signal during startup; nothing was done")]
    Stopped,
    /// The data directory belongs to another ring than the one the node should join.
    #[error("{0}")]
    OtherRing(String),
    /// The data directory can't be used.
    #[error(transparent)]
    Store(OpenError),
    /// The layout in the data directory can't be read.
    #[error(
        "{path}: the stored layout can't be used ({detail}); replace this node with a new one that has a different \
         name and an empty directory: quorate serve --name NEW --join HOST:PORT --replace OLD"
    )]
    Layout {
        /// The data directory.
        path: PathBuf,
        /// The reason why the layout can't be read.
        detail: String,
    },
    /// The configuration contradicts the data directory.
    #[error(
        "the configuration contradicts the data in {path}:\n  {}\nRestore the previous configuration, or use \
         another directory",
        contradictions.join("\n  ")
    )]
    Contradiction {
        /// The data directory.
        path: PathBuf,
        /// Each difference as a sentence.
        contradictions: Vec<String>,
    },
    /// The store can't adopt the partitions that this node owns.
    #[error("the store can't adopt the node's partitions: {}", .0.message)]
    Adopt(Failure),
    /// The data directory can't be prepared for the cluster version.
    #[error("{}", .0.message)]
    Version(Failure),
    /// Binding the listen address failed.
    #[error("can't listen: {0}. {advice}", advice = listening_advice(.0))]
    Listen(io::Error),
    /// Any other operating system error.
    #[error("operating system error: {0}")]
    System(io::Error),
    /// A peer rejected this node: its data directory is a different one, a stale copy or in use by another process, or
    /// its release is too old for the cluster.
    #[error("this node stopped because a peer rejected it: {0}")]
    OldCopy(String),
    /// A worker panicked.
    #[error(
        "the node stopped because a worker panicked; no acknowledged writes are lost. Please report this with the \
         log"
    )]
    Worker,
}

impl From<OpenError> for ServeError {
    fn from(error: OpenError) -> Self {
        // Supervisors do not restart a node that reports an unusable directory.
        if error.is_out_of_descriptors() {
            return Self::System(io::Error::other(
                "too many open files; no acknowledged data was changed. Raise the limit (ulimit -n, LimitNOFILE=, \
                 fs.file-max) and start the node again",
            ));
        }
        if error.is_full() {
            let advice = "The disk is full; free a few megabytes and start the node again";
            return Self::System(io::Error::other(format!("{error}. {advice}")));
        }
        Self::Store(error)
    }
}

/// What to do when the node can't listen on its address.
fn listening_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "Another process is using the address; stop it, or set `listen` to another address",
        io::ErrorKind::AddrNotAvailable => {
            "The address is not assigned to this machine; `ip address` lists those that are. Set `listen` to one of \
             them, and set `join.address` if other hosts reach the node at a different address"
        }
        io::ErrorKind::PermissionDenied => "Ports below 1024 require privileges; set `listen` to a higher port",
        // Errors that name their address have lost their number.
        _ if error.to_string().contains(&io::Error::from(Errno::MFILE).to_string()) => {
            "Raise the open file limit (ulimit -n, LimitNOFILE=)"
        }
        _ => "Check the `listen` setting",
    }
}
