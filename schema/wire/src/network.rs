//! Implements the network traits of `capnp-rpc` on top of a [`ConnectionState`]. This is all that the RPC layer sees of
//! a connection.
//!
//! The RPC layer would print any error that it received, so it receives none: the connection's state keeps the reason
//! for closing, and the RPC layer sees only a disconnect.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};

use capnp::capability::Promise;
use capnp::message::{Builder, HeapAllocator};
use capnp::{Error, ErrorKind};
use capnp_rpc::rpc_twoparty_capnp::Side;
use capnp_rpc::{Connection, IncomingMessage, OutgoingMessage, VatNetwork};
use futures_util::future::pending;
use tokio::io::AsyncRead;

use crate::close_reason::CloseReason;
use crate::connection_state::ConnectionState;
use crate::reader::{FrameReader, Incoming};

/// The first segment of a message is at most this large, because an answer that is begun early holds it while its call
/// runs. Larger messages continue in further segments.
const FIRST_SEGMENT_MOST_WORDS: u32 = 1024;

/// The size hint that `capnp-rpc` passes for every call, whatever its real size. For answers it always passes 100.
const CALL_HINT_WORDS: u32 = 1024;

/// A connection in the form that `capnp-rpc` requires: a network with a single peer.
pub(crate) struct Network<R> {
    side: Side,
    link: Rc<ConnectionState>,
    /// The connection, which the RPC layer takes on its single `accept`.
    ends: Option<Rc<Ends<R>>>,
    /// A weak reference for `connect`, which clients call before the first message is read.
    weak_ends: Weak<Ends<R>>,
}

/// The state shared by the RPC layer's connection objects, which all refer to the same socket.
struct Ends<R> {
    link: Rc<ConnectionState>,
    reader: RefCell<FrameReader<R>>,
    call_words: Rc<SizeGuess>,
    answer_words: Rc<SizeGuess>,
}

impl<R: AsyncRead + Unpin + 'static> Network<R> {
    pub(crate) fn new(side: Side, stream: R, link: Rc<ConnectionState>) -> Self {
        let ends = Rc::new(Ends {
            link: Rc::clone(&link),
            reader: RefCell::new(FrameReader::new(stream, Rc::clone(&link))),
            call_words: Rc::default(),
            answer_words: Rc::default(),
        });
        Self { side, link, weak_ends: Rc::downgrade(&ends), ends: Some(ends) }
    }
}

impl<R: AsyncRead + Unpin + 'static> VatNetwork<Side> for Network<R> {
    fn connect(&mut self, host: Side) -> Option<Box<dyn Connection<Side>>> {
        if host == self.side {
            return None;
        }
        let ends = self.weak_ends.upgrade()?;
        Some(Box::new(Wire { side: self.side, ends }))
    }

    fn accept(&mut self) -> Promise<Box<dyn Connection<Side>>, Error> {
        match self.ends.take() {
            Some(ends) => Promise::ok(Box::new(Wire { side: self.side, ends })),
            None => Promise::from_future(pending()),
        }
    }

    fn drive_until_shutdown(&mut self) -> Promise<(), Error> {
        let link = Rc::clone(&self.link);
        Promise::from_future(async move {
            link.writer_stopped().await;
            Ok(())
        })
    }
}

/// The connection as the RPC layer sees it.
struct Wire<R> {
    side: Side,
    ends: Rc<Ends<R>>,
}

impl<R: AsyncRead + Unpin + 'static> Connection<Side> for Wire<R> {
    fn get_peer_vat_id(&self) -> Side {
        match self.side {
            Side::Client => Side::Server,
            Side::Server => Side::Client,
        }
    }

    fn new_outgoing_message(&mut self, first_segment_word_size: u32) -> Box<dyn OutgoingMessage> {
        let guess =
            if first_segment_word_size == CALL_HINT_WORDS { &self.ends.call_words } else { &self.ends.answer_words };
        let allocator = HeapAllocator::new().first_segment_words(guess.words());
        Box::new(Outgoing {
            message: Builder::new(allocator),
            guess: Rc::clone(guess),
            link: Rc::clone(&self.ends.link),
        })
    }

    fn receive_incoming_message(&mut self) -> Promise<Option<Box<dyn IncomingMessage>>, Error> {
        let ends = Rc::clone(&self.ends);
        Promise::from_future(poll_fn(move |context| {
            let received = ends.reader.borrow_mut().poll_message(context);
            received.map(|received| match received {
                Ok(Some(message)) => Ok(Some(Box::new(message) as Box<dyn IncomingMessage>)),
                Ok(None) => {
                    ends.link.end(CloseReason::PeerClosed);
                    Ok(None)
                }
                Err(reason) => {
                    let error = reason.to_rpc_error();
                    ends.link.end(reason);
                    Err(error)
                }
            })
        }))
    }

    fn shutdown(&mut self, result: capnp::Result<()>) -> Promise<(), Error> {
        let link = Rc::clone(&self.ends.link);
        link.end(match result {
            Ok(()) => CloseReason::Closed,
            Err(error) if error.kind == ErrorKind::Disconnected => CloseReason::PeerClosed,
            Err(error) => CloseReason::Protocol { detail: error.to_string() },
        });
        link.shut_down();
        Promise::from_future(async move {
            link.writer_stopped().await;
            Ok(())
        })
    }
}

impl IncomingMessage for Incoming {
    fn get_body(&self) -> capnp::Result<capnp::any_pointer::Reader<'_>> {
        self.root()
    }
}

/// A message under construction.
struct Outgoing {
    message: Builder<HeapAllocator>,
    guess: Rc<SizeGuess>,
    link: Rc<ConnectionState>,
}

impl OutgoingMessage for Outgoing {
    fn get_body(&mut self) -> capnp::Result<capnp::any_pointer::Builder<'_>> {
        self.message.get_root()
    }

    fn get_body_as_reader(&self) -> capnp::Result<capnp::any_pointer::Reader<'_>> {
        self.message.get_root_as_reader()
    }

    fn send(self: Box<Self>) -> (Promise<(), Error>, Rc<Builder<HeapAllocator>>) {
        let Self { message, guess, link } = *self;
        guess.learn(message.size_in_words());
        let message = Rc::new(message);
        link.send(&message);
        // The RPC layer ignores this result: after a failure to send, it sees the end of the connection.
        (Promise::ok(()), message)
    }

    fn take(self: Box<Self>) -> Builder<HeapAllocator> {
        self.message
    }

    fn size_in_words(&self) -> usize {
        self.message.size_in_words()
    }
}

/// Estimates the size of the next message from those before: memory that is reserved must be cleared first, and memory
/// that is missing costs another segment.
pub(crate) struct SizeGuess(Cell<u32>);

impl Default for SizeGuess {
    fn default() -> Self {
        Self(Cell::new(Self::LEAST_WORDS))
    }
}

impl SizeGuess {
    /// A small call or answer, envelope included.
    pub(crate) const LEAST_WORDS: u32 = 32;

    pub(crate) fn words(&self) -> u32 {
        self.0.get()
    }

    /// Grows at once after a larger message and shrinks slowly after smaller ones, so that mixed sizes get enough for
    /// the larger.
    pub(crate) fn learn(&self, words: usize) {
        let words = u32::try_from(words).unwrap_or(u32::MAX).clamp(Self::LEAST_WORDS, FIRST_SEGMENT_MOST_WORDS);
        let guess = self.0.get();
        self.0.set(if words >= guess { words } else { guess - (guess - words).div_ceil(16) });
    }
}
