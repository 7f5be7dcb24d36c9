//! A single-threaded executor on simulated time. Tasks run in the order in which they were woken.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    fmt,
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Wake, Waker},
};

/// `P` identifies the process that owns a task.
pub(super) struct Executor<P> {
    now_us: Cell<u64>,
    /// The last ID assigned to a task or timer.
    serial: Cell<u64>,
    tasks: RefCell<BTreeMap<u64, Task<P>>>,
    woken: Woken,
    /// Pending timers, ordered by deadline and ID.
    timers: RefCell<BTreeMap<(u64, u64), Waker>>,
}

/// A one-shot value that one task awaits. Only the first value that is set counts.
#[derive(Debug)]
pub(super) struct Promise<T>(Rc<RefCell<(Option<T>, Option<Waker>)>>);

struct Task<P> {
    owner: Option<P>,
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

struct TaskWaker(u64, Woken);

/// The numbers of the tasks to poll.
#[derive(Clone, Default)]
struct Woken(Arc<Mutex<VecDeque<u64>>>);

struct OnDrop<F: FnMut()>(F);

impl<P: Copy> Executor<P> {
    pub(super) fn now_us(&self) -> u64 {
        self.now_us.get()
    }

    pub(super) fn spawn(&self, owner: Option<P>, future: Pin<Box<dyn Future<Output = ()>>>) {
        let number = self.next_serial();
        let waker = Waker::from(Arc::new(TaskWaker(number, self.woken.clone())));
        waker.wake_by_ref();
        self.tasks.borrow_mut().insert(number, Task { owner, future, waker });
    }

    /// Spawns a task whose result can be awaited. The result is `None` if the task is cancelled.
    pub(super) fn spawn_joinable<F: Future + 'static>(
        &self,
        owner: Option<P>,
        future: F,
    ) -> Promise<Option<F::Output>> {
        let result = Promise::new();
        let (finished, cancelled, future) = (result.clone(), result.clone(), Box::pin(future));
        let guard = OnDrop(move || cancelled.set(None));
        let task = async move {
            finished.set(Some(future.await));
            drop(guard);
        };
        self.spawn(owner, Box::pin(task));
        result
    }

    pub(super) fn cancel(&self, is_ended: impl Fn(Option<P>) -> bool) {
        self.tasks.borrow_mut().retain(|_, task| !is_ended(task.owner));
    }

    pub(super) fn has_woken(&self) -> bool {
        !self.woken.queue().is_empty()
    }

    /// Polls the next task that was woken, or postpones it while its process is paused. Returns its number.
    pub(super) fn poll_next(&self, paused_until_us: impl Fn(P) -> u64) -> Option<u64> {
        let take = |number| self.tasks.borrow_mut().remove_entry(&number);
        let (number, mut task) = std::iter::from_fn(|| self.woken.queue().pop_front()).find_map(take)?;
        let resumes_us = task.owner.map_or(0, paused_until_us);
        if resumes_us > self.now_us() {
            self.timers.borrow_mut().insert((resumes_us, number), task.waker.clone());
        } else if task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_ready() {
            return Some(number);
        }
        self.tasks.borrow_mut().insert(number, task);
        Some(number)
    }

    /// Advances to the next timer and fires it, or to `limit_us` if that is earlier. Returns whether a timer fired.
    pub(super) fn advance(&self, limit_us: u64) -> bool {
        let mut timers = self.timers.borrow_mut();
        let due = timers.first_entry().filter(|timer| timer.key().0 <= limit_us);
        self.now_us.set(due.as_ref().map_or(limit_us, |timer| timer.key().0).max(self.now_us()));
        due.map(|timer| timer.remove().wake()).is_some()
    }

    pub(super) async fn sleep(&self, duration_us: u64) {
        let (timer, mut armed_for) = ((self.now_us() + duration_us.max(1), self.next_serial()), None);
        let _disarm = OnDrop(|| drop(self.timers.borrow_mut().remove(&timer)));
        poll_fn(|context| {
            // A future may move to another task.
            if armed_for.replace(context.waker().data()) != Some(context.waker().data()) {
                self.timers.borrow_mut().insert(timer, context.waker().clone());
            }
            if self.now_us() < timer.0 { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    pub(super) async fn timeout<T>(&self, duration_us: u64, future: impl Future<Output = T>) -> Option<T> {
        let (mut future, mut timer) = (pin!(future), pin!(self.sleep(duration_us)));
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => timer.as_mut().poll(context).map(|()| None),
        })
        .await
    }

    fn next_serial(&self) -> u64 {
        self.serial.replace(self.serial.get() + 1)
    }
}

impl<P> Default for Executor<P> {
    fn default() -> Self {
        let (now_us, serial, tasks, timers) = Default::default();
        Self { now_us, serial, tasks, woken: Woken::default(), timers }
    }
}

impl<P> fmt::Debug for Executor<P> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} tasks", self.tasks.borrow().len())
    }
}

impl Woken {
    fn queue(&self) -> MutexGuard<'_, VecDeque<u64>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl<T> Promise<T> {
    pub(super) fn new() -> Self {
        Self(Rc::default())
    }

    pub(super) fn of(value: T) -> Self {
        Self(Rc::new(RefCell::new((Some(value), None))))
    }

    pub(super) fn set(&self, value: T) {
        let (slot, waker) = &mut *self.0.borrow_mut();
        slot.get_or_insert(value);
        waker.take().into_iter().for_each(Waker::wake);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.borrow().0.is_some()
    }

    pub(super) fn take(self) -> Option<T> {
        self.0.take().0
    }

    pub(super) async fn all(promises: impl IntoIterator<Item = Self>) -> Vec<T> {
        let (started, mut values) = (Vec::from_iter(promises), Vec::new());
        for promise in started {
            values.push(promise.await);
        }
        values
    }
}

impl<T> Clone for Promise<T> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<T> Future for Promise<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let (slot, waker) = &mut *self.0.borrow_mut();
        *waker = slot.is_none().then(|| context.waker().clone());
        slot.take().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.queue().push_back(self.0);
    }
}

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
