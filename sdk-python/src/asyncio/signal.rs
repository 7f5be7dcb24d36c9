//! Lets an I/O thread wake a Python event loop. The signal is a file descriptor that becomes readable, or a callback
//! for loops that can't watch descriptors.

use std::io;

/// A level-triggered signal: raising it several times has the same effect as raising it once.
pub(crate) enum Signal {
    /// A file descriptor that is readable while the signal is raised.
    Descriptor(Descriptor),
    /// A callback that runs whenever the signal is raised.
    Calls(Box<dyn Fn() + Send + Sync>),
}

impl Signal {
    pub(crate) fn descriptor() -> io::Result<Self> {
        Descriptor::new().map(Self::Descriptor)
    }

    pub(super) fn calls(call: impl Fn() + Send + Sync + 'static) -> Self {
        Self::Calls(Box::new(call))
    }

    /// Raises the signal. Called on an I/O thread.
    pub(crate) fn raise(&self) {
        match self {
            Self::Descriptor(descriptor) => descriptor.raise(),
            Self::Calls(call) => call(),
        }
    }

    /// Clears the signal. Called by the loop before it drains answers.
    pub(crate) fn lower(&self) {
        match self {
            Self::Descriptor(descriptor) => descriptor.lower(),
            Self::Calls(_) => {}
        }
    }

    /// The descriptor for the loop to watch; -1 if there is none.
    pub(crate) fn raw_descriptor(&self) -> i32 {
        match self {
            Self::Descriptor(descriptor) => descriptor.raw(),
            Self::Calls(_) => -1,
        }
    }
}

use platform::Descriptor;

#[cfg(target_os = "linux")]
mod platform {
    use std::{
        io,
        os::fd::{AsRawFd, OwnedFd},
    };

    use rustix::event::{EventfdFlags, eventfd};

    /// An eventfd: a kernel counter that is readable while it is above zero.
    pub(crate) struct Descriptor(OwnedFd);

    impl Descriptor {
        pub(super) fn new() -> io::Result<Self> {
            Ok(Self(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
        }

        pub(super) fn raise(&self) {
            // This fails only if the counter is full, in which case the signal is already raised.
            let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
        }

        pub(super) fn lower(&self) {
            // This fails only if the signal is already clear.
            let _ = rustix::io::read(&self.0, &mut [0_u8; 8]);
        }

        pub(super) fn raw(&self) -> i32 {
            self.0.as_raw_fd()
        }
    }
}

#[cfg(all(unix, not(target_os = "linux")))]
mod platform {
    use std::{
        io::{self, Read, Write},
        os::{fd::AsRawFd, unix::net::UnixStream},
    };

    /// A pair of sockets: one is written to, the other is watched.
    pub(crate) struct Descriptor {
        watched: UnixStream,
        written: UnixStream,
    }

    impl Descriptor {
        pub(super) fn new() -> io::Result<Self> {
            let (watched, written) = UnixStream::pair()?;
            watched.set_nonblocking(true)?;
            written.set_nonblocking(true)?;
            Ok(Self { watched, written })
        }

        pub(super) fn raise(&self) {
            // This fails only if the socket is full, in which case the signal is already raised.
            let _ = (&self.written).write(&[1]);
        }

        pub(super) fn lower(&self) {
            // The signal is raised once between two drains, so one read empties the socket. Leftover bytes would wake
            // the loop again.
            let _ = (&self.watched).read(&mut [0; 64]);
        }

        pub(super) fn raw(&self) -> i32 {
            self.watched.as_raw_fd()
        }
    }
}

#[cfg(not(unix))]
mod platform {
    use std::io;

    /// Event loops on this platform can't watch our descriptors.
    pub(crate) struct Descriptor(std::convert::Infallible);

    impl Descriptor {
        pub(super) fn new() -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(super) fn raise(&self) {
            match self.0 {}
        }

        pub(super) fn lower(&self) {
            match self.0 {}
        }

        pub(super) fn raw(&self) -> i32 {
            match self.0 {}
        }
    }
}
