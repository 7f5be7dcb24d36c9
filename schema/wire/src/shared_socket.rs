//! A client's socket, shared between the RPC layer (`capnp-rpc`) and the [direct calls](crate::direct) that bypass it
//! from any thread.
//!
//! Both write whole frames to one queue. Normally the connection's own task reads. While that task expects no answer,
//! another thread may borrow the socket and poll it. The socket is then deregistered from the Tokio runtime, so that
//! replies do not wake the runtime.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind, Read, Write},
    mem, net,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::{TlsStream, rustls};

use crate::{
    pool::BUFFER_BYTES,
    tls::{Socket, explain},
};

/// A handle to the shared socket. Clones refer to the same socket.
#[derive(Clone)]
pub(crate) struct SharedSocket(Arc<Mutex<State>>);

pub(crate) struct State {
    tcp: Tcp,
    tls: Option<rustls::Connection>,
    outgoing: VecDeque<u8>,
    outgoing_bytes_max: usize,
    /// Data that a borrowing thread has read, and that is not yet consumed. Only the first `filled_bytes` are valid.
    incoming: Vec<u8>,
    filled_bytes: usize,
    /// The connection's task is between two frames, and the RPC layer expects no answer.
    is_quiet: bool,
    is_borrowed: bool,
    /// A pending error, which closes the connection once all received data has been read.
    error: Option<io::Error>,
    reader: Waker,
    flusher: Waker,
}

enum Tcp {
    Registered(TcpStream),
    Unregistered(net::TcpStream),
    Closed,
}

/// The RPC layer's writing half. It holds back bytes until a flush, which comes only at the end of a frame. Dropping it
/// closes the socket.
pub(crate) struct FrameWriter {
    socket: SharedSocket,
    held: Vec<u8>,
}

impl SharedSocket {
    pub(crate) fn new(socket: Socket, outgoing_bytes_max: usize) -> (Self, FrameWriter) {
        let (tcp, tls) = match socket {
            Socket::Plain(tcp) => (tcp, None),
            Socket::Encrypted(stream) => match *stream {
                TlsStream::Client(stream) => with_tls(stream.into_inner()),
                TlsStream::Server(stream) => with_tls(stream.into_inner()),
            },
        };
        let socket = Self(Arc::new(Mutex::new(State {
            tcp: Tcp::Registered(tcp),
            tls,
            outgoing: VecDeque::new(),
            outgoing_bytes_max,
            incoming: Vec::new(),
            filled_bytes: 0,
            is_quiet: false,
            is_borrowed: false,
            error: None,
            reader: Waker::noop().clone(),
            flusher: Waker::noop().clone(),
        })));
        (socket.clone(), FrameWriter { socket, held: Vec::new() })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes what the socket did not take at once. Ready when the socket is closed or has failed.
    pub(crate) fn poll_backlog(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        state.flusher.clone_from(context.waker());
        match ready!(state.poll_flush(context)) {
            Ok(()) if matches!(state.tcp, Tcp::Closed) => {}
            Ok(()) => return Poll::Pending,
            Err(error) => state.fail(error),
        }
        Poll::Ready(())
    }
}

fn with_tls((tcp, tls): (TcpStream, impl Into<rustls::Connection>)) -> (TcpStream, Option<rustls::Connection>) {
    (tcp, Some(tls.into()))
}

impl State {
    /// Sends whole frames, given in pieces. It never waits: if too much is queued, the connection ends.
    pub(crate) fn send<'b>(&mut self, pieces: impl IntoIterator<Item = &'b [u8]>) {
        if self.error.is_some() {
            return;
        }
        pieces.into_iter().for_each(|piece| self.outgoing.extend(piece));
        match self.flush() {
            Ok(()) => {}
            Err(error) if error.kind() != ErrorKind::WouldBlock => self.fail(error),
            Err(_) if self.outgoing.len() > self.outgoing_bytes_max => {
                self.fail(io::Error::other(format!("more than {} bytes wait to be sent", self.outgoing_bytes_max)));
            }
            Err(_) => {
                self.give_back();
                self.flusher.wake_by_ref();
            }
        }
    }

    /// Takes the socket from the runtime. Returns false if the connection's task needs it.
    pub(crate) fn borrow(&mut self) -> bool {
        let has_backlog = !self.outgoing.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.wants_write());
        if !self.is_borrowed && self.is_quiet && !has_backlog {
            match self.tcp.unregister() {
                Ok(()) => self.is_borrowed = true,
                Err(error) => self.fail(error),
            }
        }
        self.is_borrowed
    }

    /// Lets the connection's task read again, beginning with what the borrower has not consumed.
    pub(crate) fn give_back(&mut self) {
        if mem::take(&mut self.is_borrowed) {
            self.is_quiet = false;
            self.reader.wake_by_ref();
        }
    }

    /// To be called by the connection's task when it is between two frames and expects no answer.
    pub(crate) fn set_quiet(&mut self) {
        self.is_quiet = true;
    }

    /// Reads once for the borrower. If the buffer is full or the stream has ended, the socket is given back.
    pub(crate) fn fill(&mut self) {
        let mut incoming = mem::take(&mut self.incoming);
        incoming.resize(BUFFER_BYTES, 0);
        let room = &mut incoming[self.filled_bytes..];
        match if room.is_empty() { Ok(0) } else { self.read(room) } {
            Ok(0) => self.give_back(),
            Ok(bytes) => self.filled_bytes += bytes,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => self.fail(error),
        }
        self.incoming = incoming;
    }

    pub(crate) fn filled(&self) -> &[u8] {
        &self.incoming[..self.filled_bytes]
    }

    pub(crate) fn consume(&mut self, bytes: usize) {
        self.incoming.copy_within(bytes..self.filled_bytes, 0);
        self.filled_bytes -= bytes;
    }

    fn fail(&mut self, error: io::Error) {
        self.error.get_or_insert(error);
        (self.is_borrowed, self.is_quiet) = (false, false);
        self.reader.wake_by_ref();
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.tcp.read(buffer) };
        let mut decrypt = || loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
            tls.read_tls(&mut self.tcp)?;
            tls.process_new_packets().map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        };
        decrypt().map_err(|error| if error.kind() == ErrorKind::WouldBlock { error } else { explain::later(error) })
    }

    fn flush(&mut self) -> io::Result<()> {
        loop {
            if let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
                tls.write_tls(&mut self.tcp)?;
                continue;
            }
            let written = match (self.outgoing.as_slices().0, &mut self.tls) {
                ([], _) => break,
                (bytes, Some(tls)) => tls.writer().write(bytes)?,
                (bytes, None) => self.tcp.write(bytes)?,
            };
            if written == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            self.outgoing.drain(..written);
        }
        self.outgoing.shrink_to(BUFFER_BYTES);
        Ok(())
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match self.flush() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.give_back(),
                result => return Poll::Ready(result),
            }
            ready!(self.tcp.register()?.poll_write_ready(context))?;
        }
    }
}

impl AsyncRead for SharedSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.lock();
        state.reader.clone_from(context.waker());
        if state.is_borrowed {
            return Poll::Pending;
        }
        state.is_quiet = false;
        if state.filled_bytes > 0 {
            let bytes = state.filled_bytes.min(buffer.remaining());
            buffer.put_slice(&state.incoming[..bytes]);
            state.consume(bytes);
            return Poll::Ready(Ok(()));
        }
        state.incoming = Vec::new();
        let read = match state.tls {
            None => Pin::new(state.tcp.register()?).poll_read(context, buffer),
            Some(_) => poll_decrypt(state, context, buffer),
        };
        match state.error.take_if(|_| read.is_pending()) {
            Some(error) => Poll::Ready(Err(error)),
            None => read,
        }
    }
}

fn poll_decrypt(state: &mut State, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
    /// Maximum payload of one TLS record. Clearing more of the buffer would be wasted.
    const RECORD_BYTES: usize = 16 * 1024;
    loop {
        match state.read(buffer.initialize_unfilled_to(buffer.remaining().min(RECORD_BYTES))) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return Poll::Ready(result.map(|bytes| buffer.advance(bytes))),
        }
        ready!(state.tcp.register()?.poll_read_ready(context))?;
    }
}

impl AsyncWrite for FrameWriter {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.held.write(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let frames = mem::take(&mut self.held);
        let mut state = self.socket.lock();
        state.give_back();
        state.is_quiet = false;
        state.send([&frames[..]]);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.socket.lock();
        ready!(state.poll_flush(context))?;
        state.tls.iter_mut().for_each(|tls| tls.send_close_notify());
        state.poll_flush(context)
    }
}

impl Drop for FrameWriter {
    fn drop(&mut self) {
        let mut state = self.socket.lock();
        // A child of `fork` may have a copy of the descriptor, which would keep the connection open.
        if let (Ok(()), Tcp::Unregistered(tcp)) = (state.tcp.unregister(), &state.tcp) {
            _ = tcp.shutdown(net::Shutdown::Write);
        }
        state.tcp = Tcp::Closed;
        state.fail(ErrorKind::NotConnected.into());
        state.flusher.wake_by_ref();
    }
}

impl Tcp {
    /// Must be called inside the connection's runtime.
    fn register(&mut self) -> io::Result<&mut TcpStream> {
        *self = match mem::replace(self, Self::Closed) {
            Self::Unregistered(tcp) => Self::Registered(TcpStream::from_std(tcp)?),
            other => other,
        };
        match self {
            Self::Registered(tcp) => Ok(tcp),
            Self::Unregistered(_) | Self::Closed => Err(ErrorKind::NotConnected.into()),
        }
    }

    fn unregister(&mut self) -> io::Result<()> {
        *self = match mem::replace(self, Self::Closed) {
            Self::Registered(tcp) => Self::Unregistered(tcp.into_std()?),
            other => other,
        };
        Ok(())
    }
}

impl Read for Tcp {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Registered(tcp) => tcp.try_read(buffer),
            Self::Unregistered(tcp) => tcp.read(buffer),
            Self::Closed => Ok(0),
        }
    }
}

impl Write for Tcp {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Registered(tcp) => tcp.try_write(bytes),
            Self::Unregistered(tcp) => tcp.write(bytes),
            Self::Closed => Err(ErrorKind::NotConnected.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
