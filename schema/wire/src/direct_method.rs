//! Makes calls that bypass `capnp-rpc` (see [`crate::direct`]) from the connection's own thread. Unlike such calls from
//! other threads, these are futures, are batched into the same socket writes as other messages, and are cancelled when
//! dropped.

use std::cell::RefCell;
use std::mem;
use std::rc::Rc;

use capnp::capability::Client;
use capnp::message::{Builder, HeapAllocator};
use capnp::{Error, any_pointer};
use capnp_rpc::rpc_capnp::message;
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::close_reason::CloseReason;
use crate::connection_state::ConnectionState;
use crate::direct::{DirectAnswer, Method, QUESTION_FIRST};
use crate::network::SizeGuess;

/// A method of one of the peer's capabilities. Its parameters and results must have no capabilities.
pub struct DirectMethod {
    link: Rc<ConnectionState>,
    method: Method,
    call_words: SizeGuess,
    /// Keeps the import id valid.
    _capability: Client,
}

/// The unanswered calls of a connection's [`DirectMethod`]s, by question id from [`QUESTION_FIRST`].
#[derive(Default)]
pub(crate) struct Questions(RefCell<Vec<Question>>);

enum Question {
    Free,
    Awaited(oneshot::Sender<DirectAnswer>),
    /// The call's `Finish` has been sent, but its id stays in use until the answer arrives.
    Cancelled,
}

/// Cancels its call if it is dropped before the answer.
struct Awaiting {
    link: Rc<ConnectionState>,
    at: usize,
    answer: oneshot::Receiver<DirectAnswer>,
}

impl DirectMethod {
    pub(crate) fn new(link: Rc<ConnectionState>, method: Method, capability: Client) -> Self {
        Self { link, method, call_words: SizeGuess::default(), _capability: capability }
    }

    /// Sends a call at once, with the parameters that `build` writes. The future fails if the connection ends first.
    pub fn call<B>(&self, build: B) -> impl Future<Output = capnp::Result<DirectAnswer>> + use<B>
    where
        B: FnOnce(any_pointer::Builder<'_>),
    {
        let awaiting = self.link.reason().is_none().then(|| self.send(build));
        async move {
            let ended = || Error::disconnected("the connection ended before the answer".to_owned());
            let mut awaiting = awaiting.ok_or_else(ended)?;
            (&mut awaiting.answer).await.map_err(|_| ended())
        }
    }

    fn send(&self, build: impl FnOnce(any_pointer::Builder<'_>)) -> Awaiting {
        let (sender, answer) = oneshot::channel();
        let at = self.link.questions.open(sender);
        let mut message = Builder::new(HeapAllocator::new().first_segment_words(self.call_words.words()));
        build(self.method.init_call(message.init_root(), at));
        self.call_words.learn(message.size_in_words());
        self.link.send(&Rc::new(message));
        Awaiting { link: Rc::clone(&self.link), at, answer }
    }
}

impl Questions {
    fn open(&self, sender: oneshot::Sender<DirectAnswer>) -> usize {
        let mut questions = self.0.borrow_mut();
        let at = questions.iter().position(|question| matches!(question, Question::Free)).unwrap_or_else(|| {
            questions.push(Question::Free);
            questions.len() - 1
        });
        questions[at] = Question::Awaited(sender);
        at
    }

    fn replace(&self, at: usize, state: Question) -> Question {
        self.0.borrow_mut().get_mut(at).map_or(Question::Free, |question| mem::replace(question, state))
    }

    /// Passes an answer to its caller.
    pub(crate) fn answer(&self, link: &ConnectionState, answer: DirectAnswer) -> Result<(), CloseReason> {
        let at = (answer.question - QUESTION_FIRST) as usize;
        match self.replace(at, Question::Free) {
            Question::Free => return Err(CloseReason::Protocol { detail: "an answer to no question".to_owned() }),
            Question::Awaited(sender) => {
                if !answer.is_final {
                    send_finish(link, at);
                }
                _ = sender.send(answer);
            }
            Question::Cancelled => {}
        }
        Ok(())
    }

    /// The connection has ended.
    pub(crate) fn fail_all(&self) {
        self.0.take();
    }
}

impl Drop for Awaiting {
    fn drop(&mut self) {
        if matches!(self.answer.try_recv(), Err(TryRecvError::Empty)) {
            self.link.questions.replace(self.at, Question::Cancelled);
            send_finish(&self.link, self.at);
        }
    }
}

fn send_finish(link: &ConnectionState, at: usize) {
    let mut message = Builder::new(HeapAllocator::new().first_segment_words(SizeGuess::LEAST_WORDS));
    message.init_root::<message::Builder<'_>>().init_finish().set_question_id(QUESTION_FIRST + at as u32);
    link.send(&Rc::new(message));
}
