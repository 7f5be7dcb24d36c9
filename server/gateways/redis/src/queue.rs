//! Batches the Redis commands on a key, with one queue for each user and key. A *round* takes the waiting jobs, reads
//! the key, applies the jobs in order, and writes the result with one compare-and-set. So the jobs of a round take
//! effect atomically, and callers of the same proxy do not conflict with each other.
//!
//! Jobs join a round only before its read. A job that joined later could miss a write that completed before the job
//! began. No write is sent after the deadline of any job in it.

mod hold;
mod lone_read;

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, HashSet, VecDeque, hash_map},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};

use bytes::Bytes;
use quorate::{Bucket, Client, Context, Error, Get, cluster_clock::ClusterClock, hlc};
use tokio::{
    sync::{Mutex, Semaphore, oneshot},
    task::spawn_local,
    time::{sleep, timeout_at},
};

use crate::{
    BUFFER_BYTES_MAX,
    addition::{Addition, is_additive, may_write},
    deadline::{Deadline, LATE},
    memory::{FULL, Share},
    metrics::Metrics,
    reply::{Reply, TOO_LARGE, in_doubt, refusal, try_again},
    rounds::{Room, Rounds},
    state::{Entry, Expiry, State, Value},
    work::{Done, Guard, Version, Work},
};
pub(crate) use hold::Hold;
use lone_read::Gathering;

/// Maximum number of scans in flight, each of which holds several pages.
const SCANS_MAX: usize = 8;

/// How long after its deadline a job waits for its round's error, which names the cause.
const ERROR_WAIT: Duration = Duration::from_millis(50);

/// Maximum number of jobs per round. It bounds the work that is repeated after a conflict, and how long other keys
/// wait.
const ROUND_JOBS_MAX: usize = 256;
const TURN: Duration = Duration::from_millis(20);

/// The upper bound of the random backoff after the first conflict. It doubles with each further conflict, up to a
/// limit.
const BACKOFF: Duration = Duration::from_millis(2);
const DOUBLINGS_MAX: u32 = 4;

/// After this many conflicts in a row, a job lets those of other connections go first.
const CONFLICTS_BEFORE_YIELDING: u32 = 3;

/// How many contended counters are remembered. Forgetting one costs one conflict.
const COUNTERS_MAX: usize = 256;

/// The per-key queues of one user in one database.
pub(crate) struct Queues {
    pub(crate) client: Client,
    pub(crate) bucket: Bucket,
    clock: ClusterClock,
    pub(crate) timeout: Duration,
    pub(crate) metrics: Arc<Metrics>,
    rounds: Rc<Rounds>,
    pub(crate) scans: Semaphore,
    /// Held by the `FLUSHDB` that is deleting.
    pub(crate) flushing: Mutex<()>,
    /// The keys that have needed an [`Addition`]. Trying a compare-and-set first each time would look like starvation to
    /// the nodes, which would pause the other clients' increments for it.
    counters: RefCell<HashSet<Vec<u8>>>,
    /// The latest clock of the versions that were written, in milliseconds.
    pub(crate) written_ms: Cell<u64>,
    /// Whether the cluster has stopped accepting the user's token.
    pub(crate) is_rejected: Cell<bool>,
    /// A key has an entry while a task works on it, or it has a [`Hold`].
    waiting: RefCell<HashMap<Bytes, Rc<Waiting>>>,
    gathering: Gathering,
}

#[derive(Default)]
struct Waiting {
    jobs: RefCell<VecDeque<Job>>,
    holders: RefCell<VecDeque<oneshot::Sender<Hold>>>,
}

pub(crate) struct Failure {
    pub(crate) reply: Reply,
    pub(crate) maybe_applied: bool,
}

struct Job {
    work: Work,
    deadline: Deadline,
    /// The connection whose other jobs must stay in order with it, if it can have any.
    connection: Option<u64>,
    /// Whether a write with its changes is in flight.
    is_writing: Rc<Cell<bool>>,
    /// Whether it shares no round, because one that it was in has been refused.
    is_alone: bool,
    /// The result counts as buffered until it is taken, which a connection does only as fast as its caller reads.
    sender: oneshot::Sender<Result<(Done, Share), Failure>>,
}

/// The jobs that need another round, and whether that is because of a conflict.
type Again = (Vec<Job>, bool);

impl Queues {
    pub(crate) fn new(
        client: &Client,
        bucket: &str,
        timeout: Duration,
        rounds: Rc<Rounds>,
        metrics: Arc<Metrics>,
    ) -> Self {
        // The queues keep the order themselves.
        let bucket = client.bucket(bucket).unordered();
        Self {
            client: client.clone(),
            bucket,
            clock: client.into(),
            timeout,
            metrics,
            rounds,
            scans: Semaphore::new(SCANS_MAX),
            flushing: Mutex::default(),
            counters: RefCell::default(),
            written_ms: Cell::new(0),
            is_rejected: Cell::new(false),
            waiting: RefCell::default(),
            gathering: Gathering::default(),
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
        deadline: Deadline,
    ) -> impl Future<Output = Result<Done, Failure>> + use<> {
        self.submit_in_order(None, key, work, deadline)
    }

    /// The same, for a connection that may have several jobs in the queue.
    pub(crate) fn submit_in_order(
        self: &Rc<Self>,
        connection: Option<u64>,
        key: Bytes,
        work: Work,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Done, Failure>> + use<> {
        let ((sender, mut receiver), is_writing) = (oneshot::channel(), Rc::new(Cell::new(false)));
        let job = Job { work, deadline, connection, is_writing: Rc::clone(&is_writing), is_alone: false, sender };
        if deadline.is_late() {
            job.refuse(LATE);
        } else {
            match self.waiting.borrow_mut().entry(key) {
                hash_map::Entry::Occupied(waiting) => waiting.get().jobs.borrow_mut().push_back(job),
                hash_map::Entry::Vacant(place) => {
                    let waiting = Rc::new(Waiting { jobs: RefCell::new([job].into()), ..Waiting::default() });
                    spawn_local(Rc::clone(self).work_on(place.key().clone(), Rc::clone(&waiting)));
                    place.insert(waiting);
                }
            }
        }
        async move {
            let received = match timeout_at((deadline.end + ERROR_WAIT).into(), &mut receiver).await {
                Ok(received) => received,
                Err(_) if is_writing.get() => receiver.await,
                // It waits for a round with a later deadline, and will never be written.
                Err(_) => return Err(Failure::unchanged(timed_out())),
            };
            let lost = |_| Err(Failure { reply: in_doubt("the proxy has failed"), maybe_applied: true });
            received.unwrap_or_else(lost).map(|(done, _)| done)
        }
    }

    async fn work_on(self: Rc<Self>, key: Bytes, waiting: Rc<Waiting>) {
        let mut conflicts = 0;
        let mut is_contended = self.counters.borrow().contains(&key[..]);
        let mut lacked_bytes = 0;
        while !waiting.jobs.borrow().is_empty() {
            let mut room = self.rounds.enter(lacked_bytes).await;
            let jobs = take_round(&mut waiting.jobs.borrow_mut());
            let (again, has_conflicted) = self.round(&key, jobs, is_contended, &mut room).await;
            lacked_bytes = room.lacked_bytes;
            drop(room);
            conflicts = if has_conflicted { conflicts + 1 } else { 0 };
            again.into_iter().rev().for_each(|job| waiting.jobs.borrow_mut().push_front(job));
            if conflicts > CONFLICTS_BEFORE_YIELDING {
                send_first_to_back(&mut waiting.jobs.borrow_mut());
            }
            if has_conflicted {
                is_contended = true;
                back_off(conflicts).await;
            }
            // A round that has lacked room must wait for it in this task, or it would never get any.
            if lacked_bytes == 0 && self.lend(&key, &waiting) {
                return;
            }
        }
        if !self.lend(&key, &waiting) {
            self.waiting.borrow_mut().remove(&key);
        }
    }

    /// The futures that write are boxed, so that the task of a key that is only read stays small.
    async fn round(&self, key: &Bytes, jobs: Vec<Job>, is_contended: bool, room: &mut Room<'_>) -> Again {
        let Some(last) = jobs.iter().map(|job| job.deadline).max() else { return Again::default() };
        let (mut state, version) = match self.read(key, &jobs[0].work, last).await {
            Ok(read) => read,
            Err(reply) => {
                jobs.into_iter().for_each(|job| job.refuse(reply.clone()));
                return Again::default();
            }
        };
        if is_contended
            && version.is_some()
            && let Some((addition, count)) = self.find_addition(&jobs, &mut state)
        {
            self.remember_counter(key);
            return Box::pin(self.add(key, addition, jobs, count)).await;
        }
        let read_bytes = state.memory_bytes();
        let (applied, later) = self.apply(jobs, &mut state, version.as_ref());
        if applied.is_empty() {
            return (later, false);
        }
        let held_bytes = write_bytes(read_bytes, &state, &applied);
        let mut memory = Share::of(&self.metrics.buffered_bytes);
        let written = if room.hold(held_bytes) {
            memory.resize(held_bytes);
            if applied.iter().all(|(job, _)| job.deadline.is_early()) {
                room.step_aside(held_bytes);
            }
            self.send(&applied, |deadline| Box::pin(self.write(key, state, version, deadline))).await
        } else {
            None
        };
        drop(memory);
        let (mut again, has_conflicted) = match written {
            None => (applied.into_iter().map(|(job, _)| job).collect(), false),
            Some(Err(error)) => fail(applied, &error, matches!(error, Error::Conflict(_))),
            Some(Ok(())) => {
                applied.into_iter().for_each(|(job, done)| self.finish(job, done));
                Again::default()
            }
        };
        again.extend(later);
        (again, has_conflicted)
    }

    fn remember_counter(&self, key: &[u8]) {
        let mut counters = self.counters.borrow_mut();
        if counters.len() >= COUNTERS_MAX {
            counters.clear();
        }
        counters.insert(key.to_vec());
    }

    /// Returns the jobs that wait for the round's write, and those that must wait for the next round.
    fn apply(&self, jobs: Vec<Job>, state: &mut State, version: Option<&Version>) -> (Vec<(Job, Done)>, Vec<Job>) {
        let (mut applied, mut later, mut reply_bytes, began) = (Vec::new(), Vec::new(), 0, Instant::now());
        for (at, job) in jobs.into_iter().enumerate() {
            let is_full = at > 0 && (reply_bytes > BUFFER_BYTES_MAX || began.elapsed() > TURN);
            // The job that was to overwrite the key has been refused, so the others need a read after all.
            let is_unknown = at > 0 && version.is_none() && state.changes == 0;
            // The version after this round's write is not known yet.
            let needs_version = state.changes > 0 && matches!(job.work.guard, Guard::Observe | Guard::Identify);
            let is_apart = applied.first().is_some_and(|(first, _)| !self.may_share_write(first, &job));
            if is_full || is_unknown || needs_version || is_apart || !later.is_empty() || job.deadline.left().is_zero()
            {
                later.push(job);
                continue;
            }
            match job.work.apply(state, version) {
                Err(refused) => job.refuse(refused),
                Ok(done) => {
                    reply_bytes += replies(&done).map(Reply::memory_bytes).sum::<usize>();
                    // Until the first change, jobs depend only on the read.
                    state.is_expiry_observed &= state.changes > 0;
                    if state.changes == 0 { self.finish(job, done) } else { applied.push((job, done)) }
                }
            }
        }
        (applied, later)
    }

    /// A write ends at the earliest deadline of its jobs, which must not leave a much newer job in doubt.
    fn may_share_write(&self, one: &Job, other: &Job) -> bool {
        one.deadline.left().abs_diff(other.deadline.left()) < self.timeout / 2
    }

    /// Makes the write of these jobs, unless there are none or it is too late for one of them.
    async fn send<T, F: Future<Output = Result<T, Error>>>(
        &self,
        jobs: &[(Job, Done)],
        write: impl FnOnce(Deadline) -> F,
    ) -> Option<Result<T, Error>> {
        let deadline = jobs.iter().map(|(job, _)| job.deadline).min().filter(|first| !first.left().is_zero())?;
        jobs.iter().for_each(|(job, _)| job.is_writing.set(true));
        let result = write(deadline).await;
        jobs.iter().for_each(|(job, _)| job.is_writing.set(false));
        Some(result.inspect_err(|error| self.note(error)))
    }

    /// Also returns how many of the first jobs it stands for.
    fn find_addition(&self, jobs: &[Job], state: &mut State) -> Option<(Addition, usize)> {
        let works = jobs.iter().take_while(|job| self.may_share_write(&jobs[0], job)).map(|job| &job.work);
        let additive: Vec<_> = works.take_while(|work| is_additive(work)).collect();
        Addition::of_additive(&additive, state).map(|addition| (addition, additive.len()))
    }

    /// Lets a node apply the first `count` jobs.
    async fn add(&self, key: &Bytes, addition: Addition, mut jobs: Vec<Job>, count: usize) -> Again {
        let (by, sums, ttl, later) = (addition.by, addition.sums.clone(), addition.ttl, jobs.split_off(count));
        let expect = |job: Job| {
            let has_written = may_write(&job.work);
            (job, Done { has_written, ..Done::default() })
        };
        let applied: Vec<_> = jobs.into_iter().map(expect).collect();
        let increment = |deadline: Deadline| async move {
            let bucket = ttl.into_iter().fold(self.bucket.clone().timeout(deadline.left()), Bucket::ttl);
            bucket.increment_within(key.clone(), by, sums, None).await
        };
        let (mut again, has_conflicted) = match self.send(&applied, increment).await {
            None => (applied.into_iter().map(|(job, _)| job).collect(), false),
            // If the key is no longer such a number, the next read shows that.
            Some(Err(error)) => fail(applied, &error, matches!(error, Error::Conflict(_) | Error::InvalidRequest(_))),
            Some(Ok(sum)) => {
                let works: Vec<_> = applied.iter().map(|(job, _)| &job.work).collect();
                let mut results = addition.replay(&works, sum).into_iter().flatten();
                let unknown = "its reply could not be computed from the new number";
                for (job, expected) in applied {
                    match results.next() {
                        Some(done) => self.finish(job, done),
                        None if expected.has_written => job.fail(in_doubt(unknown), true),
                        None => job.refuse(try_again(unknown)),
                    }
                }
                Again::default()
            }
        };
        again.extend(later);
        (again, has_conflicted)
    }

    fn finish(&self, job: Job, mut done: Done) {
        match self.reserve_replies(&done) {
            Ok(memory) => {
                done.replies.iter_mut().flatten().for_each(Reply::detach);
                drop(job.sender.send(Ok((done, memory))));
            }
            Err(reply) => job.fail(reply, done.has_written),
        }
    }

    /// Counts the memory of replies, or returns the error that replaces them.
    fn reserve_replies(&self, done: &Done) -> Result<Share, Reply> {
        if replies(done).map(Reply::bytes).sum::<usize>() > BUFFER_BYTES_MAX {
            return Err(if done.has_written { in_doubt(&TOO_LARGE.reason()) } else { TOO_LARGE });
        }
        let mut memory = Share::of(&self.metrics.buffered_bytes);
        if let Err(reply) = memory.grow(replies(done).map(Reply::memory_bytes).sum()) {
            self.metrics.refuse(b"buffers", FULL);
            return Err(if done.has_written { in_doubt(FULL) } else { reply });
        }
        Ok(memory)
    }

    /// Has no version if the round begins by overwriting the key, and so needs no read.
    async fn read(&self, key: &Bytes, first: &Work, deadline: Deadline) -> Result<(State, Option<Version>), Reply> {
        self.check_bucket()?;
        if first.overwrites(|| self.now_ms()) {
            return Ok((State::new(None, self.now_ms()), None));
        }
        let (state, version) = self.fetch(self.bucket.get(key.clone()), deadline).await?;
        Ok((state, Some(version)))
    }

    async fn fetch(&self, get: Get, deadline: Deadline) -> Result<(State, Version), Reply> {
        let lookup = get.timeout(deadline.left()).lookup().await.inspect_err(|error| self.note(error))?;
        let written_ms = lookup.siblings().last().map(|sibling| hlc::wall_ms_of(sibling.clock));
        let expires = lookup.siblings().last().map_or(0, |sibling| sibling.expires);
        let version = Version { context: lookup.context().clone(), written_ms, expires };
        let entry = match lookup.found() {
            Some(found) => {
                let time = found.expires_at().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
                let expiry = time.map_or(Expiry::Never, |time| Expiry::At(time.as_millis() as i64));
                Some(Entry { value: Value::decode(found.into_value()?), expiry })
            }
            None => None,
        };
        Ok((State::new(entry, self.now_ms()), version))
    }

    async fn write(
        &self,
        key: &Bytes,
        mut state: State,
        version: Option<Version>,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let context = version.map(|version| version.condition(&state));
        let entry = state.entry().map(|entry| (entry.value.encode(), entry.expiry));
        let has_new_expiry = state.has_new_expiry;
        // A decoded hash can be many times the size of its value.
        drop(state);
        let bucket = self.bucket.clone().timeout(deadline.left());
        let stored = match entry {
            // The key has come and gone. A delete can't be conditional on absence, but `WATCH` must see a new version.
            None if context == Some(Context::ABSENT) => {
                bucket.put(key.clone(), "").if_absent().expires_at(UNIX_EPOCH).await
            }
            None => context.into_iter().fold(bucket.delete(key.clone()), quorate::Delete::context).await,
            Some((value, expiry)) => {
                let put = context.into_iter().fold(bucket.put(key.clone(), value), quorate::Put::context);
                let time = |time_ms: i64| UNIX_EPOCH + Duration::from_millis(time_ms as u64);
                match expiry {
                    Expiry::Never => put.await,
                    Expiry::At(time_ms) if has_new_expiry => put.expires_at(time(time_ms)).await,
                    // A touch changes no version, so the compare-and-set would not notice one since the read.
                    Expiry::At(time_ms) => put.inherit_expiry(time(time_ms)).await,
                    Expiry::After(ttl_ms) => put.ttl(Duration::from_millis(ttl_ms as u64)).await,
                }
            }
        }?;
        self.note_write(stored.clock);
        Ok(())
    }

    pub(crate) fn note_write(&self, clock: u64) {
        let ahead_max_ms = self.now_ms() as u64 + hlc::AHEAD_MS_MAX;
        self.written_ms.update(|written_ms| written_ms.max(hlc::wall_ms_of(clock).min(ahead_max_ms)));
    }

    pub(crate) fn note(&self, error: &Error) {
        self.is_rejected.update(|is_rejected| is_rejected || matches!(error, Error::Unauthenticated(_)));
    }
}

impl Waiting {
    fn is_empty(&self) -> bool {
        self.jobs.borrow().is_empty() && self.holders.borrow().is_empty()
    }
}

impl Failure {
    pub(crate) fn unchanged(reply: Reply) -> Self {
        Self { reply, maybe_applied: false }
    }
}

impl Job {
    fn refuse(self, reply: Reply) {
        self.fail(reply, false);
    }

    fn fail(self, reply: Reply, maybe_applied: bool) {
        drop(self.sender.send(Err(Failure { reply, maybe_applied })));
    }
}

/// Waits for a random time after this many conflicts in a row.
pub(crate) async fn back_off(conflicts: u32) {
    let share = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
    sleep((BACKOFF * (1 << DOUBLINGS_MAX.min(conflicts - 1))).mul_f64(share)).await;
}

fn take_round(waiting: &mut VecDeque<Job>) -> Vec<Job> {
    let mut round = Vec::<Job>::with_capacity(waiting.len().min(ROUND_JOBS_MAX));
    while round.len() < ROUND_JOBS_MAX
        && round.first().is_none_or(|first| !first.is_alone)
        && let Some(job) = waiting.pop_front()
    {
        if job.deadline.is_late() { job.refuse(timed_out()) } else { round.push(job) }
    }
    round
}

/// Ends the jobs of a write that has failed, except for those that deserve another round.
fn fail(applied: Vec<(Job, Done)>, error: &Error, is_conflict: bool) -> Again {
    let has_conflicted = is_conflict && !error.maybe_applied();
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
            job.fail(error.clone().into(), error.maybe_applied());
        }
    }
    (again, has_conflicted)
}

/// A job that loses to every native increment must not hold up the increments of other callers.
fn send_first_to_back(jobs: &mut VecDeque<Job>) {
    match jobs.front().map(|first| first.connection) {
        Some(connection @ Some(_)) => jobs.make_contiguous().sort_by_key(|job| job.connection == connection),
        Some(None) => jobs.rotate_left(1),
        None => {}
    }
}

/// What a round holds during its write: the old value, to which replies may refer, the new one with its message, and the
/// replies.
fn write_bytes(read_bytes: usize, state: &State, applied: &[(Job, Done)]) -> usize {
    let reply_bytes: usize = applied.iter().flat_map(|(_, done)| replies(done)).map(Reply::memory_bytes).sum();
    read_bytes + 2 * state.memory_bytes() + reply_bytes
}

fn replies(done: &Done) -> impl Iterator<Item = &Reply> {
    done.replies.iter().flatten()
}

pub(crate) fn timed_out() -> Reply {
    try_again("the key was busy or unavailable for too long; nothing was changed")
}
