//! Tracks a connection's unfinished incoming calls and counts its outgoing ones, to enforce the limit on calls in
//! flight.
//!
//! It follows each call through the states that Cap'n Proto's `rpc.capnp` defines, by the type of each message. It does
//! not validate the protocol: the RPC layer (`capnp-rpc`) does, and closes the connection on a violation.
//!
//! A caller may cancel a call before it is answered. The protocol still requires an answer, or the caller can never
//! reuse the question id; the `cancel` module explains how it is produced.

use std::collections::{HashMap, VecDeque};
use std::task::{Poll, Waker};

use capnp_rpc::rpc_capnp::{cap_descriptor, message, message_target, payload, return_};

/// What a message means for a call. Numbers are question ids, chosen by the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `Call` or `Bootstrap`.
    Ask(u32),
    /// `Return`.
    Answer {
        question: u32,
        /// The caller will not send `Finish`, and need not.
        is_final: bool,
    },
    /// `Finish`.
    Finish(u32),
    /// Any other message; it neither begins nor ends a call.
    Other,
}

/// The kind of a message, and the number of capabilities it carries.
pub(crate) fn classify(root: message::Reader<'_>) -> capnp::Result<(Kind, u32)> {
    match root.which() {
        Ok(message::Bootstrap(bootstrap)) => Ok((Kind::Ask(bootstrap?.get_question_id()), 0)),
        Ok(message::Call(call)) => {
            let call = call?;
            Ok((Kind::Ask(call.get_question_id()), call.get_params()?.get_cap_table()?.len()))
        }
        Ok(message::Return(answer)) => {
            let answer = answer?;
            let kind = Kind::Answer { question: answer.get_answer_id(), is_final: answer.get_no_finish_needed() };
            match answer.which() {
                Ok(return_::Results(results)) => Ok((kind, results?.get_cap_table()?.len())),
                Ok(_) | Err(capnp::NotInSchema(_)) => Ok((kind, 0)),
            }
        }
        Ok(message::Finish(finish)) => Ok((Kind::Finish(finish?.get_question_id()), 0)),
        Ok(_) | Err(capnp::NotInSchema(_)) => Ok((Kind::Other, 0)),
    }
}

/// Calls `note` for each question on whose pending results a new call is pipelined, as its target or in its parameters.
pub(crate) fn pipelined_on(root: message::Reader<'_>, mut note: impl FnMut(u32)) -> capnp::Result<()> {
    let Ok(message::Call(call)) = root.which() else { return Ok(()) };
    let call = call?;
    if let Ok(message_target::PromisedAnswer(answer)) = call.get_target()?.which() {
        note(answer?.get_question_id());
    }
    for descriptor in call.get_params()?.get_cap_table()? {
        if let Ok(cap_descriptor::ReceiverAnswer(answer)) = descriptor.which() {
            note(answer?.get_question_id());
        }
    }
    Ok(())
}

/// The payload of a call or of an answer with results.
pub(crate) fn payload_of(root: message::Reader<'_>) -> capnp::Result<Option<payload::Reader<'_>>> {
    match root.which() {
        Ok(message::Call(call)) => Ok(Some(call?.get_params()?)),
        Ok(message::Return(answer)) => match answer?.which() {
            Ok(return_::Results(results)) => Ok(Some(results?)),
            Ok(_) | Err(capnp::NotInSchema(_)) => Ok(None),
        },
        Ok(_) | Err(capnp::NotInSchema(_)) => Ok(None),
    }
}

#[derive(Debug)]
enum State {
    Running(Running),
    /// Answered; the peer may still use the results in pipelined calls.
    Answered,
}

#[derive(Debug, Default)]
struct Running {
    /// The peer has sent `Finish`.
    is_cancelled: bool,
    /// Another call uses its results, and would fail without them.
    is_built_upon: bool,
    /// The task that executes it.
    handler: Option<Waker>,
}

/// Unfinished calls in both directions.
///
/// Invariant: `running` is the number of `Running` entries of `answers`.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    answers: HashMap<u32, State>,
    running: usize,
    own: usize,
    /// Cancelled calls that have been answered, but whose `Finish` has not been passed to the RPC layer.
    closing: VecDeque<u32>,
}

impl Calls {
    /// The number of the peer's calls that are running.
    pub(crate) fn running(&self) -> usize {
        self.running
    }

    /// The number of the peer's calls that are running, or answered but not finished.
    pub(crate) fn unfinished(&self) -> usize {
        self.answers.len()
    }

    /// The number of this side's calls without an answer.
    pub(crate) fn own(&self) -> usize {
        self.own
    }

    /// Follows a message from the peer.
    pub(crate) fn on_received(&mut self, kind: Kind) {
        match kind {
            Kind::Ask(question) => {
                let former = self.answers.insert(question, State::Running(Running::default()));
                if !matches!(former, Some(State::Running(_))) {
                    self.running += 1;
                }
            }
            Kind::Answer { .. } => self.own = self.own.saturating_sub(1),
            Kind::Finish(question) => self.forget(question),
            Kind::Other => {}
        }
    }

    /// Follows a message to the peer.
    pub(crate) fn on_sent(&mut self, kind: Kind) {
        match kind {
            Kind::Ask(_) => self.own += 1,
            Kind::Answer { question, is_final } => {
                if self.is_cancelled(question) {
                    self.closing.push_back(question);
                }
                match self.answers.get_mut(&question) {
                    Some(state @ State::Running(_)) if !is_final => {
                        *state = State::Answered;
                        self.running -= 1;
                    }
                    Some(_) if is_final => self.forget(question),
                    Some(_) | None => {}
                }
            }
            Kind::Finish(_) | Kind::Other => {}
        }
    }

    /// Follows a `Finish`. Returns true if its call is still running: then the call must end, and the RPC layer must
    /// not receive the `Finish` before the answer has been sent.
    pub(crate) fn cancel(&mut self, question: u32) -> bool {
        let Some(State::Running(call)) = self.answers.get_mut(&question) else { return false };
        call.is_cancelled = true;
        if !call.is_built_upon
            && let Some(handler) = call.handler.take()
        {
            handler.wake();
        }
        true
    }

    /// Another call uses the results of this one, which therefore runs to its end.
    pub(crate) fn build_upon(&mut self, question: u32) {
        if let Some(State::Running(call)) = self.answers.get_mut(&question) {
            call.is_built_upon = true;
        }
    }

    pub(crate) fn is_unfinished(&self, question: u32) -> bool {
        self.answers.contains_key(&question)
    }

    /// Whether the peer has cancelled a running call.
    pub(crate) fn is_cancelled(&self, question: u32) -> bool {
        matches!(self.answers.get(&question), Some(State::Running(Running { is_cancelled: true, .. })))
    }

    /// Ready when a running call must end; otherwise wakes the task of `handler` then.
    pub(crate) fn poll_cancelled(&mut self, question: u32, handler: &Waker) -> Poll<()> {
        match self.answers.get_mut(&question) {
            Some(State::Running(call)) if call.is_cancelled && !call.is_built_upon => Poll::Ready(()),
            Some(State::Running(call)) => {
                match &mut call.handler {
                    Some(parked) => parked.clone_from(handler),
                    None => call.handler = Some(handler.clone()),
                }
                Poll::Pending
            }
            Some(State::Answered) | None => Poll::Pending,
        }
    }

    /// The next call whose `Finish` may be passed to the RPC layer.
    pub(crate) fn next_closing(&mut self) -> Option<u32> {
        self.closing.pop_front()
    }

    fn forget(&mut self, question: u32) {
        if let Some(State::Running(_)) = self.answers.remove(&question) {
            self.running -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::{Calls, Kind};

    fn answer(question: u32, is_final: bool) -> Kind {
        Kind::Answer { question, is_final }
    }

    #[test]
    fn a_call_runs_until_its_answer_and_is_unfinished_until_finish() {
        let mut calls = Calls::default();
        calls.on_received(Kind::Ask(7));
        assert_eq!((calls.running(), calls.unfinished()), (1, 1));
        calls.on_sent(answer(7, false));
        assert_eq!((calls.running(), calls.unfinished()), (0, 1));
        calls.on_received(Kind::Finish(7));
        assert_eq!((calls.running(), calls.unfinished()), (0, 0));
    }

    #[test]
    fn a_final_answer_needs_no_finish_and_tolerates_one() {
        let mut calls = Calls::default();
        calls.on_received(Kind::Ask(0));
        calls.on_sent(answer(0, true));
        calls.on_received(Kind::Finish(0));
        assert_eq!((calls.running(), calls.unfinished()), (0, 0));
    }

    #[test]
    fn a_cancelled_call_runs_until_its_answer_and_is_closed_after_it() {
        for is_final in [false, true] {
            let mut calls = Calls::default();
            calls.on_received(Kind::Ask(3));
            assert!(calls.poll_cancelled(3, Waker::noop()).is_pending());
            assert!(calls.cancel(3));
            assert!(calls.poll_cancelled(3, Waker::noop()).is_ready());
            assert_eq!((calls.running(), calls.unfinished(), calls.next_closing()), (1, 1, None));
            calls.on_sent(answer(3, is_final));
            assert_eq!((calls.running(), calls.next_closing(), calls.next_closing()), (0, Some(3), None));
            calls.on_received(Kind::Finish(3));
            assert_eq!((calls.running(), calls.unfinished()), (0, 0));
        }
    }

    #[test]
    fn a_call_on_whose_results_another_builds_is_not_stopped() {
        let mut calls = Calls::default();
        calls.on_received(Kind::Ask(3));
        calls.build_upon(3);
        assert!(calls.cancel(3));
        assert!(calls.poll_cancelled(3, Waker::noop()).is_pending());
        calls.on_sent(answer(3, false));
        assert_eq!(calls.next_closing(), Some(3));
    }

    #[test]
    fn what_has_been_answered_is_finished_and_not_cancelled() {
        let mut calls = Calls::default();
        calls.on_received(Kind::Ask(3));
        calls.on_sent(answer(3, false));
        assert!(!calls.cancel(3) && !calls.cancel(4));
    }

    #[test]
    fn a_reused_question_is_not_counted_twice() {
        let mut calls = Calls::default();
        calls.on_received(Kind::Ask(1));
        calls.on_received(Kind::Ask(1));
        assert_eq!((calls.running(), calls.unfinished()), (1, 1));
    }

    #[test]
    fn own_calls_are_counted_apart() {
        let mut calls = Calls::default();
        calls.on_sent(Kind::Ask(0));
        calls.on_received(answer(0, true));
        calls.on_received(answer(9, true));
        assert_eq!((calls.own(), calls.running()), (0, 0));
    }
}
