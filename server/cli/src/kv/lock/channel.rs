//! The socket between `kv lock` and its guard, the child process that supervises the user's command. The socket is the
//! guard's standard input, so the real standard input's descriptor is passed through it first. Lines of JSON follow.

use std::{
    fs,
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, OwnedFd},
        unix::net,
    },
    time::Duration,
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    net::UnixStream,
};

/// The maximum time between SIGTERM and SIGKILL.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum margin between SIGKILL and the lock's expiry, which allows for signal delivery and clock skew.
const MARGIN_MAX: Duration = Duration::from_secs(1);

/// A message to the guard.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// The lock was renewed. The first of these starts the command.
    Extend(Lease),
    /// `kv lock` has received the signal with this name.
    Forward(String),
    /// The lock is lost.
    Stop,
}

/// A message from the guard.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The command has ended, but some of its descendants have not.
    Lingering,
    /// All processes have ended, the command with this exit code.
    Ended(i32),
    /// All processes were stopped, because the lease was not extended in time.
    Expired,
}

/// When the command gets SIGTERM and SIGKILL unless the lock is renewed, on the clock of [`uptime`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Lease {
    pub(super) terminate_at: Duration,
    pub(super) kill_at: Duration,
}

impl Lease {
    /// The lease from a successful request that was sent at `requested`: the lock lasts at least `ttl` from then.
    pub(super) fn new(requested: Duration, ttl: Duration) -> Self {
        let kill_at = requested + ttl - MARGIN_MAX.min(ttl / 10);
        Self { terminate_at: kill_at - STOP_TIMEOUT.min(ttl / 6), kill_at }
    }
}

/// The time since boot. Unlike an `Instant`, it can be sent to another process, and advances while the machine sleeps.
pub(super) fn uptime() -> io::Result<Duration> {
    let text = fs::read_to_string("/proc/uptime")?;
    let seconds = text.split_whitespace().next().and_then(|seconds| seconds.parse().ok());
    seconds.map(Duration::from_secs_f64).ok_or_else(|| io::Error::other("can't parse /proc/uptime"))
}

/// One end of the socket.
pub(super) struct Channel(Lines<BufReader<UnixStream>>);

impl Channel {
    /// The end of `kv lock`, and the standard input for the guard.
    pub(super) fn open() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = net::UnixStream::pair()?;
        let stdin = io::stdin();
        let passed = [stdin.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&passed));
        sendmsg(&ours, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
        Ok((Self::new(ours)?, theirs.into()))
    }

    /// The guard's end, and the standard input for the command.
    pub(super) fn accept() -> io::Result<(Self, OwnedFd)> {
        let socket = net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        #[cfg(target_os = "linux")]
        let flags = RecvFlags::CMSG_CLOEXEC;
        #[cfg(not(target_os = "linux"))]
        let flags = RecvFlags::empty();
        recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut control, flags)?;
        let stdin = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut passed) => passed.next(),
            _ => None,
        });
        Ok((Self::new(socket)?, stdin.ok_or_else(|| io::Error::other("no standard input was passed"))?))
    }

    /// Sends a message. If the other process has ended, [`Self::receive`] reports it.
    pub(super) async fn send(&mut self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("messages are plain data") + "\n";
        _ = self.0.get_mut().write_all(line.as_bytes()).await;
    }

    /// The next message, or `None` if the other process has ended. Cancellation-safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }

    fn new(socket: net::UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self(BufReader::new(UnixStream::from_std(socket)?).lines()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Lease;

    #[test]
    fn a_lease_ends_after_two_renewals_were_due_and_before_the_lock_expires() {
        for ttl in [1, 3_000, 30_000, 3_600_000].map(Duration::from_millis) {
            let Lease { terminate_at, kill_at } = Lease::new(Duration::ZERO, ttl);
            assert!(ttl * 2 / 3 < terminate_at && terminate_at < kill_at && kill_at < ttl, "{ttl:?}");
        }
    }
}
