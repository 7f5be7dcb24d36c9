//! Batches the Redis commands on a key, with one queue for each user and key. A *round* takes the waiting jobs, reads
//! the key, applies the jobs in order, and writes the result with one compare-and-set. So the jobs of a round take
//! effect atomically, and callers of the same proxy do not conflict with each other.
//!
//! Jobs join a round only before its read. A job that joined later could miss a write that completed before the job
//! began.

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, VecDeque},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};

use bytes::Bytes;
use quorate::{Bucket, Client, Context, Error, Lookup, cluster_clock::ClusterClock};
use tokio::{sync::oneshot, task::spawn_local, time::sleep};

use crate::{
    BUFFER_BYTES_MAX,
    commands::Handler,
    memory::Share,
    metrics::Metrics,
    reply::{OK, Reply, TOO_LARGE, error, in_doubt, refusal, try_again},
    script::{Call, TIME_MAX},
    state::{Entry, Expiry, State, Value},
};

/// Maximum number of jobs per round. It bounds the work that is repeated after a conflict, and how long other keys
/// wait.
const ROUND_JOBS_MAX: usize = 256;
pub(crate) const TURN: Duration = Duration::from_millis(20);

/// The upper bound of the random backoff after the first conflict. It doubles with each further conflict, up to a
/// limit.
const BACKOFF: Duration = Duration::from_millis(2);
const DOUBLINGS_MAX: u32 = 4;

/// The per-key queues of one user in one database.
pub(crate) struct Queues {
    pub(crate) client: Client,
    pub(crate) bucket: Bucket,
    clock: ClusterClock,
    timeout: Duration,
    metrics: Arc<Metrics>,
    /// Whether the cluster has stopped accepting the user's token.
    pub(crate) is_rejected: Cell<bool>,
    /// The waiting jobs by key. A key has an entry while a task works on it.
    waiting: RefCell<HashMap<Bytes, VecDeque<Job>>>,
}

pub(crate) enum Step {
    /// A command, with its arguments after the key.
    Command(Handler, Vec<Bytes>),
    Script(Call),
    Store(Entry),
}

/// Steps that take effect together.
pub(crate) struct Work {
    pub(crate) steps: Vec<Step>,
    pub(crate) guard: Guard,
}

pub(crate) enum Guard {
    None,
    /// Reports the key's version and entry.
    Observe,
    /// Runs the steps only if the key still has this version.
    Require(Version),
}

/// Identifies a key's state, for `WATCH`. The causal context alone is not enough, because it does not change when the
/// key expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    context: Context,
    exists: bool,
}

#[derive(Default)]
pub(crate) struct Done {
    /// One for each step; `None` if the guard has failed.
    pub(crate) replies: Option<Vec<Reply>>,
    pub(crate) has_written: bool,
    pub(crate) observed: Option<(Version, Option<Entry>)>,
}

pub(crate) struct Failure {
    pub(crate) reply: Reply,
    pub(crate) maybe_applied: bool,
}

/// The time and the reply bytes that the steps of a transaction have taken.
pub(crate) struct Budget {
    began: Instant,
    pub(crate) bytes: usize,
}

struct Job {
    work: Work,
    deadline: Instant,
    /// Whether it shares no round, because one that it was in has been refused.
    is_alone: bool,
    /// The result counts as buffered until it is taken, which a connection does only as fast as its caller reads.
    sender: oneshot::Sender<Result<(Done, Share), Failure>>,
}

impl Queues {
    pub(crate) fn new(client: &Client, bucket: &str, timeout: Duration, metrics: Arc<Metrics>) -> Self {
        // The queues keep the order themselves.
        let bucket = client.bucket(bucket).unordered();
        Self {
            client: client.clone(),
            bucket,
            clock: client.into(),
            timeout,
            metrics,
            is_rejected: Cell::new(false),
            waiting: RefCell::default(),
        }
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.clock.now().as_millis() as i64
    }

    /// Any other bucket would ignore conditions, and a proxy without a token could not check at startup.
    pub(crate) fn check_bucket(&self) -> Result<(), Reply> {
        let name = self.bucket.name();
        match self.client.cached_ring().is_strong(name) {
            true => Ok(()),
            false => Err(refusal(format!("{name} is not a strong bucket; create it with --conflict-rule strong"))),
        }
    }

    /// Takes its place in the queue at once. The work is done even if the future is dropped.
    pub(crate) fn submit(
        self: &Rc<Self>,
        key: Bytes,
        work: Work,
    ) -> impl Future<Output = Result<Done, Failure>> + use<> {
        let (sender, receiver) = oneshot::channel();
        let job = Job { work, deadline: Instant::now() + self.timeout, is_alone: false, sender };
        let mut waiting = self.waiting.borrow_mut();
        let jobs = waiting.entry(key).or_insert_with_key(|key| {
            spawn_local(Rc::clone(self).work_on(key.clone()));
            VecDeque::new()
        });
        jobs.push_back(job);
        let lost = |_| Err(Failure { reply: in_doubt("the proxy has failed"), maybe_applied: true });
        async move { receiver.await.unwrap_or_else(lost).map(|(done, _)| done) }
    }

    async fn work_on(self: Rc<Self>, key: Bytes) {
        let mut conflicts = 0;
        while let Some(jobs) = self.take_round(&key) {
            let (again, has_conflicted) = self.round(&key, jobs).await;
            if let Some(jobs) = self.waiting.borrow_mut().get_mut(&key) {
                again.into_iter().rev().for_each(|job| jobs.push_front(job));
            }
            conflicts = if has_conflicted { conflicts + 1 } else { 0 };
            if has_conflicted {
                let share = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
                sleep((BACKOFF * (1 << DOUBLINGS_MAX.min(conflicts - 1))).mul_f64(share)).await;
            }
        }
    }

    /// Removes the queue if it is empty.
    fn take_round(&self, key: &Bytes) -> Option<Vec<Job>> {
        let (mut waiting, now) = (self.waiting.borrow_mut(), Instant::now());
        let jobs = waiting.get_mut(key)?;
        while jobs.front().is_some_and(|job| job.deadline <= now) {
            jobs.pop_front()?.refuse(try_again("the key was busy or unavailable for too long; nothing was changed"));
        }
        let Some(first) = jobs.front() else { return waiting.remove(key).and(None) };
        let count = if first.is_alone { 1 } else { jobs.len().min(ROUND_JOBS_MAX) };
        Some(jobs.drain(..count).collect())
    }

    /// Returns the jobs for the next round, and whether that is because of a conflict.
    async fn round(&self, key: &Bytes, jobs: Vec<Job>) -> (Vec<Job>, bool) {
        let (mut state, version) = match self.read(key, &jobs[0].work).await {
            Ok(read) => read,
            Err(reply) => {
                jobs.into_iter().for_each(|job| job.refuse(reply.clone()));
                return (Vec::new(), false);
            }
        };
        let (mut applied, mut later, mut reply_bytes, began) = (Vec::new(), Vec::new(), 0, Instant::now());
        for (at, job) in jobs.into_iter().enumerate() {
            let is_full = at > 0 && (reply_bytes > BUFFER_BYTES_MAX || began.elapsed() > TURN);
            // The job that was to overwrite the key has been refused, so the others need a read after all.
            let is_unknown = at > 0 && version.is_none() && state.changes == 0;
            // The version after this round's write is not known yet.
            if is_full
                || is_unknown
                || !later.is_empty()
                || state.changes > 0 && matches!(job.work.guard, Guard::Observe)
            {
                later.push(job);
                continue;
            }
            let done = match job.work.apply(&mut state, version.as_ref()) {
                Ok(done) => done,
                Err(refused) => {
                    job.refuse(refused);
                    continue;
                }
            };
            reply_bytes += done.reply_bytes();
            // Until the first change, jobs depend only on the read.
            match state.changes {
                0 => self.finish(job, done),
                _ => applied.push((job, done)),
            }
        }
        let written = if applied.is_empty() { Ok(()) } else { self.write(key, &mut state, version).await };
        let Err(error) = written else {
            applied.into_iter().for_each(|(job, done)| self.finish(job, done));
            return (later, false);
        };
        let has_conflicted = matches!(error, Error::Conflict(_)) && !error.maybe_applied();
        // Such as a value that is too large: only the job that has caused it should fail.
        let is_refused = !error.maybe_applied() && (!error.retryable() || error.code() == "storage_full");
        let is_split = !has_conflicted && is_refused && applied.len() > 1;
        let mut again = Vec::new();
        for (job, done) in applied {
            if has_conflicted || is_split {
                again.push(Job { is_alone: job.is_alone || is_split, ..job });
            } else if !done.has_written {
                // In another round, it could see the write of a later command.
                job.refuse(try_again(&format!("an earlier write of the key has failed: {}", error.message())));
            } else {
                let failure = Failure { reply: error.clone().into(), maybe_applied: error.maybe_applied() };
                drop(job.sender.send(Err(failure)));
            }
        }
        again.extend(later);
        (again, has_conflicted)
    }

    fn finish(&self, job: Job, done: Done) {
        const FULL: &str = "unread replies fill the proxy's memory";
        let mut memory = Share::of(&self.metrics.buffered_bytes);
        if memory.resize(done.reply_bytes()) {
            return drop(job.sender.send(Ok((done, memory))));
        }
        self.metrics.refuse(b"buffers", FULL);
        let reply = if done.has_written { in_doubt(FULL) } else { error(format!("OOM {FULL}; nothing was changed")) };
        drop(job.sender.send(Err(Failure { reply, maybe_applied: done.has_written })));
    }

    /// Has no version if the round begins by overwriting the key, and so needs no read.
    async fn read(&self, key: &Bytes, first: &Work) -> Result<(State, Option<Version>), Reply> {
        self.check_bucket()?;
        if first.overwrites(self.now_ms()) {
            return Ok((State::new(None, self.now_ms()), None));
        }
        let lookup = self.bucket.get(key.clone()).lookup().await.inspect_err(|error| self.note(error))?;
        let version = Version { context: lookup.context().clone(), exists: matches!(lookup, Lookup::Found(_)) };
        let entry = match lookup.found() {
            Some(found) => {
                let time = found.expires_at().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
                let expiry = time.map_or(Expiry::Never, |time| Expiry::At(time.as_millis() as i64));
                Some(Entry { value: Value::decode(found.into_value()?), expiry })
            }
            None => None,
        };
        Ok((State::new(entry, self.now_ms()), Some(version)))
    }

    async fn write(&self, key: &Bytes, state: &mut State, version: Option<Version>) -> Result<(), Error> {
        let context = version.map(|version| if version.exists { version.context } else { Context::ABSENT });
        let written = match state.entry() {
            // The key has come and gone. A delete can't be conditional on absence, but `WATCH` must see a new version.
            None if context == Some(Context::ABSENT) => {
                self.bucket.put(key.clone(), "").if_absent().expires_at(UNIX_EPOCH).await
            }
            None => context.into_iter().fold(self.bucket.delete(key.clone()), quorate::Delete::context).await,
            Some(Entry { value, expiry }) => {
                let put = context.into_iter().fold(self.bucket.put(key.clone(), value.encode()), quorate::Put::context);
                match *expiry {
                    Expiry::Never => put.await,
                    Expiry::At(time_ms) => put.expires_at(UNIX_EPOCH + Duration::from_millis(time_ms as u64)).await,
                    Expiry::After(ttl_ms) => put.ttl(Duration::from_millis(ttl_ms as u64)).await,
                }
            }
        };
        written.map(drop).inspect_err(|error| self.note(error))
    }

    fn note(&self, error: &Error) {
        self.is_rejected.update(|is_rejected| is_rejected || matches!(error, Error::Unauthenticated(_)));
    }
}

impl Done {
    fn reply_bytes(&self) -> usize {
        self.replies.iter().flatten().map(Reply::bytes).sum()
    }
}

impl Job {
    fn refuse(self, reply: Reply) {
        drop(self.sender.send(Err(Failure { reply, maybe_applied: false })));
    }
}

impl Work {
    /// Changes nothing if the steps together pass a limit.
    fn apply(&self, state: &mut State, version: Option<&Version>) -> Result<Done, Reply> {
        let changes = state.changes;
        let observed = match &self.guard {
            Guard::None => None,
            Guard::Observe => version.map(|version| (version.clone(), state.entry().cloned())),
            Guard::Require(required) if changes == 0 && version == Some(required) => None,
            Guard::Require(_) => return Ok(Done::default()),
        };
        // A single step enforces its own limits.
        let (before, mut budget, mut replies) =
            ((self.steps.len() > 1).then(|| state.clone()), Budget::new(), Vec::new());
        for step in &self.steps {
            let reply = step.apply(state);
            if let (Some(before), Err(refused)) = (&before, budget.spend(&reply)) {
                state.clone_from(before);
                return Err(refused);
            }
            replies.push(reply);
        }
        Ok(Done { replies: Some(replies), has_written: state.changes > changes, observed })
    }

    /// Whether it replaces the key without looking at it, as a plain `SET` does.
    fn overwrites(&self, now_ms: i64) -> bool {
        let (Guard::None, Some(step @ (Step::Command(..) | Step::Store(_)))) = (&self.guard, self.steps.first()) else {
            return false;
        };
        let mut probe = State::new(None, now_ms);
        step.apply(&mut probe);
        probe.changes > 0 && !probe.is_observed
    }
}

impl Budget {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), bytes: 0 }
    }

    pub(crate) fn spend(&mut self, reply: &Reply) -> Result<(), Reply> {
        self.bytes += reply.bytes();
        match self.began.elapsed() > 2 * TIME_MAX {
            true => Err(refusal(format!("the transaction ran for more than {:?}; nothing was changed", 2 * TIME_MAX))),
            false if self.bytes > BUFFER_BYTES_MAX => Err(TOO_LARGE),
            false => Ok(()),
        }
    }
}

impl Step {
    pub(crate) fn apply(&self, state: &mut State) -> Reply {
        match self {
            Self::Command(handler, arguments) => handler(state, arguments).unwrap_or_else(|error| error),
            Self::Script(call) => call.run(state),
            Self::Store(entry) => {
                state.replace(Some(entry.clone()));
                OK
            }
        }
    }
}
