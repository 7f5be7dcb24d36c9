//! A one-shot slot that passes an operation's result from an I/O thread to the future that awaits it.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

use dynamo::operation::Reply;

use crate::{Completer, Error, submission::Order};

pub(crate) struct Slot {
    state: Mutex<State>,
    order: Order,
    is_quiet: bool,
}

#[derive(Default)]
enum State {
    #[default]
    Empty,
    Awaited(Waker),
    Full(Result<Reply, Error>),
    /// The future was dropped, or has its result.
    Left,
}

impl Slot {
    pub(crate) fn new(order: Order, is_quiet: bool) -> Self {
        Self { state: Mutex::default(), order, is_quiet }
    }

    /// The result, once it has arrived.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> Poll<Result<Reply, Error>> {
        let mut state = self.lock();
        match &mut *state {
            State::Full(_) => match std::mem::replace(&mut *state, State::Left) {
                State::Full(result) => Poll::Ready(result),
                State::Empty | State::Awaited(_) | State::Left => Poll::Pending,
            },
            State::Awaited(waker) if waker.will_wake(context.waker()) => Poll::Pending,
            State::Empty | State::Awaited(_) => {
                *state = State::Awaited(context.waker().clone());
                Poll::Pending
            }
            State::Left => Poll::Ready(Err(Error::internal("the future was polled after it was ready"))),
        }
    }

    /// Records that the future was dropped, so the result is no longer wanted.
    pub(crate) fn leave(&self) {
        *self.lock() = State::Left;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Completer for Slot {
    fn complete(&self, _token: u64, result: Result<Reply, Error>) {
        let mut state = self.lock();
        match std::mem::replace(&mut *state, State::Full(result)) {
            State::Awaited(waker) => {
                drop(state);
                waker.wake();
            }
            State::Left => *state = State::Left,
            State::Empty | State::Full(_) => {}
        }
    }

    fn wake(&self, _token: u64) -> bool {
        let waker = match &*self.lock() {
            State::Awaited(waker) => waker.clone(),
            State::Empty | State::Full(_) | State::Left => return false,
        };
        waker.wake();
        true
    }

    fn is_wanted(&self, _token: u64) -> bool {
        !matches!(*self.lock(), State::Left)
    }

    fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    fn order(&self) -> Order {
        self.order.clone()
    }
}
