//! The bounded queue of writes in front of the writer thread of a shard or of the hints. It is limited by count and by
//! bytes. When it is full, writes are rejected at once, because waiting beyond their deadline would help no client.
//!
//! *Short* batches, from clients with few writes in flight, overtake the *long* batches of bulk writers. The writer
//! takes batches in *groups*, which share one commit.

use std::{
    collections::VecDeque,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    hint::HintOperation,
    layout::View,
    operation::{Address, Failure},
    replica::{Adoption, Write, WriteOperation},
};
use parking_lot::{Condvar, Mutex};

use super::{
    completion::CompletionQueue,
    pipelines::{Pipelines, pipeline_of},
};
use crate::error;

/// Maximum number of writes in one shard's queue. At the 20,000 per second that a shard handles when it commits
/// directly to its tables (measured with 10 M keys), the last one waits 0.8 s, which is less than a client's usual
/// deadline.
pub const QUEUE_WRITES_MAX: usize = 16_384;

/// Maximum bytes in one shard's queue: about what a slow disk (100 MB/s) writes in 0.8 s. It also bounds the memory for
/// large values.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Maximum writes in flight for a client's batches to count as short. Such a client waits for each write, so its
/// batches overtake the others.
pub const SHORT_WRITES: usize = 16;

/// How long groups stay small after a short batch has competed with long ones, so that its client's next batch does not
/// wait for a large group either.
const SHARED_FOR: Duration = Duration::from_millis(50);

/// How long a client counts as active after a single write.
const SINGLE_PRESENT_FOR: Duration = Duration::from_millis(250);

/// How long after a long batch a checkpoint (memtable flush) may still be writing its data.
const LONG_PENDING_FOR: Duration = Duration::from_secs(10);

/// Maximum bytes from long batches per group while groups are kept small. Writing them takes about as long as a flush.
const SHARED_BYTES: usize = 256 << 10;

/// Lower bound for the limit on writes from long batches per group, when short batches also wait for other replicas'
/// disks.
const REPLICATED_WRITES: usize = 512;

/// Maximum bytes from long batches per group, when short batches also wait for other replicas' disks.
const REPLICATED_BYTES: usize = 1 << 20;

/// Size limits up to which further pipelined puts may join a short batch, which is never split. They allow a full
/// pipeline for each of its keys.
const JOINED_WRITES_MAX: usize = 64 * SHORT_WRITES;
const JOINED_BYTES_MAX: usize = SHORT_WRITES << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission<O = WriteOperation> {
    /// The worker's identifier for the write; `None` if no worker waits for its result.
    pub token: Option<u64>,
    pub operation: O,
}

/// The client connection that writes come from. The default is for all other writes, which keep their places in the queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flow {
    /// Any number but 0 that no other open connection has.
    pub id: usize,
    /// Its writes in flight.
    pub in_flight: usize,
}

/// Writes that the queue did not take. None of them was applied.
#[derive(Debug)]
pub struct Rejected<O = WriteOperation> {
    /// The error to report to their senders.
    pub failure: Failure,
    /// The writes, returned.
    pub submissions: Vec<Submission<O>>,
}

pub(crate) trait Payload: Clone {
    /// The bytes of its data: what it takes in memory, and approximately what it writes.
    fn payload_bytes(&self) -> usize;

    /// Writes of one worker with the same pipeline keep their order.
    fn pipeline(&self) -> Option<u64>;
}

/// What an operation takes in addition: the operation itself, and a record's head around a value.
const OPERATION_OVERHEAD_BYTES: usize = 256;

enum Job<O> {
    /// Only ends the wait of an idle writer.
    Wake,
    Writes(Batch<O>),
    Adopt(RowsRequest),
    /// Bring everything that is committed into the tables, and then reply.
    Checkpoint(mpsc::SyncSender<()>),
}

/// A request to create or change rows, and the channel for its result.
pub(crate) struct RowsRequest {
    pub(crate) rows: RequiredRows,
    pub(crate) answer: mpsc::SyncSender<Result<(), Failure>>,
}

/// Which rows must exist.
pub(crate) enum RequiredRows {
    /// The rows that a layout requires.
    OfRing(Adoption),
    /// The rows of certain partitions, regardless of the layout.
    OfViews(Vec<View>),
}

/// Writes that one worker submitted together.
pub(crate) struct Batch<O> {
    pub(crate) completions: Arc<CompletionQueue>,
    pub(crate) submissions: Vec<Submission<O>>,
    pub(crate) bytes: usize,
    /// Its position among all batches of the queue.
    number: u64,
    flow: usize,
    /// For a long batch of a flow: when its turn is, in the queue's virtual time.
    turn: u64,
}

pub(crate) struct Queue<O> {
    state: Mutex<State<O>>,
    changed: Condvar,
}

/// How much a group may have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupLimits {
    pub(crate) writes: usize,
    pub(crate) bytes: usize,
    /// Writes of longer batches while there are short ones. Each group costs a flush, so larger ones are faster when
    /// nobody waits for them.
    pub(crate) shared_writes: usize,
}

impl GroupLimits {
    /// How much of it long batches may have while there are short ones.
    fn shared(self, is_alone: bool) -> Self {
        let (writes, bytes) = match is_alone {
            true => (self.shared_writes, SHARED_BYTES),
            false => (self.shared_writes.max(REPLICATED_WRITES), REPLICATED_BYTES),
        };
        Self { writes: self.writes.min(writes), bytes: self.bytes.min(bytes), ..self }
    }
}

struct State<O> {
    /// Short batches, and what takes no time.
    short: VecDeque<Job<O>>,
    long: VecDeque<Batch<O>>,
    pipelines: Pipelines,
    /// The turn of the latest long batch that was taken. It advances by bytes.
    virtual_time: u64,
    /// How many batches were submitted.
    submitted: u64,
    /// Threads that wait until the batches up to a number are done.
    barriers: Vec<(u64, mpsc::SyncSender<()>)>,
    /// The last short batch waits for this node alone. Where it waits for others as well, a group of its own costs all
    /// of them more than it saves.
    is_alone: bool,
    /// When the last batch of each kind came.
    short_at: Option<Instant>,
    long_at: Option<Instant>,
    /// When the last short batch of a client came. Those of other nodes may be parts of long ones.
    single_at: Option<Instant>,
    /// The last group had only short batches, so the next one begins with long ones. So they end however many short
    /// ones there are.
    long_is_due: bool,
    writes: usize,
    bytes: usize,
    bytes_max: usize,
    is_closed: bool,
}

/// The work that the writer takes at once.
pub(crate) struct Group<O> {
    pub(crate) batches: Vec<Batch<O>>,
    pub(crate) adoptions: Vec<RowsRequest>,
    pub(crate) checkpoints: Vec<mpsc::SyncSender<()>>,
    pub(crate) writes: usize,
    pub(crate) bytes: usize,
    /// Clients wait for single writes beside others that write a lot.
    pub(crate) is_shared: bool,
}

impl<O> State<O> {
    fn is_empty(&self) -> bool {
        self.short.is_empty() && self.long.is_empty() && self.barriers.is_empty()
    }

    /// Start-time fair queuing: flows get equal bytes however many they have queued, and an idle one saves no credit.
    fn push_long(&mut self, mut batch: Batch<O>) {
        if batch.flow == 0 {
            return self.long.push_back(batch);
        }
        let previous = self.long.iter().rfind(|queued| queued.flow == batch.flow);
        batch.turn = previous.map_or(0, |previous| previous.turn + previous.bytes as u64).max(self.virtual_time);
        let mut at = self.long.len();
        self.long.push_back(batch);
        while let Some(ahead) = self.long.range(..at).rposition(|queued| queued.flow != 0)
            && self.long[ahead].turn > self.long[at].turn
        {
            self.long.swap(ahead, at);
            at = ahead;
        }
    }

    /// Releases the barriers that no queued batch precedes. The writer has finished every batch that it took.
    fn release_barriers(&mut self) {
        if self.barriers.is_empty() {
            return;
        }
        let short = self.short.iter().find_map(|job| if let Job::Writes(batch) = job { Some(batch) } else { None });
        let oldest = short.into_iter().chain(&self.long).map(|batch| batch.number).min();
        for (_, done) in self.barriers.extract_if(.., |(last, _)| oldest.is_none_or(|oldest| oldest > *last)) {
            let _ = done.send(());
        }
    }
}

impl<O> Group<O> {
    fn add(&mut self, batch: Batch<O>) {
        self.writes += batch.submissions.len();
        self.bytes += batch.bytes;
        self.batches.push(batch);
    }
}

impl<O: Payload> Batch<O> {
    /// Returns what is left when this keeps its first writes: at least one, and no more than `writes` or `bytes`.
    fn split_off(&mut self, writes: usize, bytes: usize) -> Option<Self> {
        if self.submissions.len() <= writes && self.bytes <= bytes {
            return None;
        }
        let mut kept = 0;
        let fits = |submission: &&Submission<O>| {
            kept += bytes_of(std::slice::from_ref(*submission));
            kept <= bytes
        };
        let writes = self.submissions.iter().take(writes).take_while(fits).count().max(1);
        let submissions = self.submissions.split_off(writes);
        let bytes = bytes_of(&submissions);
        self.bytes -= bytes;
        Some(Self { completions: Arc::clone(&self.completions), submissions, bytes, ..*self })
    }
}

impl<O: Payload> State<O> {
    /// Moves the puts of a new batch that continue a pipeline into the batch where that is queued.
    fn join_pipelines(&mut self, new: &mut Batch<O>) {
        let short = self.short.iter().filter_map(|job| if let Job::Writes(batch) = job { Some(batch) } else { None });
        self.pipelines.trim(short.chain(&self.long).map(|batch| batch.number), self.writes);
        new.submissions.retain(|submission| {
            let number = submission.operation.pipeline().map(|it| self.pipelines.batch(it, new.number));
            let Some(number) = number.filter(|number| **number != new.number) else { return true };
            let short = self.short.iter_mut().filter_map(|job| match job {
                Job::Writes(it) if it.submissions.len() < JOINED_WRITES_MAX && it.bytes < JOINED_BYTES_MAX => Some(it),
                _ => None,
            });
            let queued = short.chain(&mut self.long).find(|batch| batch.number == *number);
            let Some(queued) = queued.filter(|batch| Arc::ptr_eq(&batch.completions, &new.completions)) else {
                *number = new.number;
                return true;
            };
            let bytes = bytes_of(std::slice::from_ref(submission));
            (queued.bytes, new.bytes) = (queued.bytes + bytes, new.bytes - bytes);
            queued.submissions.push(submission.clone());
            false
        });
    }

    /// Adds the first writes of long batches to a group, as far as they fit. Returns whether there were any.
    fn take_long(&mut self, group: &mut Group<O>, limits: GroupLimits) -> bool {
        let before = group.batches.len();
        while group.writes < limits.writes
            && group.bytes < limits.bytes
            && let Some(mut batch) = self.long.pop_front()
        {
            self.virtual_time = self.virtual_time.max(batch.turn);
            if let Some(rest) = batch.split_off(limits.writes - group.writes, limits.bytes - group.bytes) {
                self.long.push_front(rest);
            }
            group.add(batch);
        }
        group.batches.len() > before
    }

    /// Adds whole short batches to a group, as far as they fit, and what takes no time.
    fn take_short(&mut self, group: &mut Group<O>, limits: GroupLimits) {
        while let Some(job) = self.short.pop_front() {
            match job {
                Job::Wake => {}
                Job::Adopt(adoption) => group.adoptions.push(adoption),
                Job::Checkpoint(done) => group.checkpoints.push(done),
                Job::Writes(batch) => {
                    let (writes, bytes) = (group.writes + batch.submissions.len(), group.bytes + batch.bytes);
                    if group.writes > 0 && (writes > limits.writes || bytes > limits.bytes) {
                        self.short.push_front(Job::Writes(batch));
                        break;
                    }
                    group.add(batch);
                }
            }
        }
    }
}

/// What writes take in memory.
fn bytes_of<O: Payload>(submissions: &[Submission<O>]) -> usize {
    submissions.iter().map(|submission| OPERATION_OVERHEAD_BYTES + submission.operation.payload_bytes()).sum()
}

impl<O> Default for Queue<O> {
    fn default() -> Self {
        let (short, long) = (VecDeque::new(), VecDeque::new());
        let (short_at, long_at) = (None, None);
        let state = State {
            short,
            long,
            pipelines: Pipelines::default(),
            virtual_time: 0,
            submitted: 0,
            barriers: Vec::new(),
            is_alone: false,
            short_at,
            long_at,
            single_at: None,
            long_is_due: false,
            writes: 0,
            bytes: 0,
            bytes_max: QUEUE_BYTES_MAX,
            is_closed: false,
        };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }
}

impl<O: Payload> Queue<O> {
    /// Lowers the limit of queued bytes.
    pub(crate) fn limit_bytes(&self, bytes_max: usize) {
        self.state.lock().bytes_max = bytes_max.min(QUEUE_BYTES_MAX);
    }

    /// Adds a batch, or returns it if the queue is full.
    /// An empty queue takes a single batch of any size: otherwise that batch could never be written.
    pub(crate) fn submit(
        &self,
        completions: &Arc<CompletionQueue>,
        submissions: Vec<Submission<O>>,
        Flow { id: flow, in_flight }: Flow,
    ) -> Result<(), Rejected<O>> {
        let bytes = bytes_of(&submissions);
        let mut state = self.state.lock();
        let refuse = |failure, submissions| Err(Rejected { failure, submissions });
        if state.is_closed {
            return refuse(error::closing(), submissions);
        }
        let is_over = state.writes + submissions.len() > QUEUE_WRITES_MAX || state.bytes + bytes > state.bytes_max;
        if is_over && state.writes > 0 {
            return refuse(error::overloaded(), submissions);
        }
        state.writes += submissions.len();
        state.bytes += bytes;
        let now = Instant::now();
        state.submitted += 1;
        let mut batch =
            Batch { completions: Arc::clone(completions), submissions, bytes, number: state.submitted, flow, turn: 0 };
        let writes = batch.submissions.len();
        state.join_pipelines(&mut batch);
        if batch.submissions.is_empty() && writes > 0 {
            return Ok(());
        }
        if in_flight.max(writes) <= SHORT_WRITES {
            state.is_alone = !completions.takes_minted();
            state.short_at = Some(now);
            if in_flight > 0 {
                state.single_at = Some(now);
            }
            state.short.push_back(Job::Writes(batch));
        } else {
            state.long_at = Some(now);
            state.push_long(batch);
        }
        drop(state);
        self.changed.notify_one();
        Ok(())
    }

    /// Adds a request to create or change rows.
    pub(crate) fn adopt(&self, adoption: RowsRequest) -> Result<(), Failure> {
        self.enqueue(|state| state.short.push_back(Job::Adopt(adoption)))
    }

    /// Adds work with `add` and wakes the writer, unless the queue is closed.
    fn enqueue(&self, add: impl FnOnce(&mut State<O>)) -> Result<(), Failure> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(error::closing());
        }
        add(&mut state);
        drop(state);
        self.changed.notify_one();
        Ok(())
    }

    /// Waits until the tables have everything that was committed before this call, or can't have it: then there is no
    /// space, or the writer has stopped.
    pub(crate) fn wait_for_checkpoint(&self) {
        let (done, answer) = mpsc::sync_channel(1);
        if self.enqueue(|state| state.short.push_back(Job::Checkpoint(done))).is_ok() {
            // An error means that the writer has ended.
            let _ = answer.recv();
        }
    }

    /// Makes an idle writer do what it does between groups. Does not block.
    pub(crate) fn wake(&self) {
        let mut state = self.state.lock();
        if state.is_empty() {
            state.short.push_back(Job::Wake);
        }
        drop(state);
        self.changed.notify_one();
    }

    /// Waits until every write that was submitted before this call has its result. Short batches overtake long ones, so
    /// the result of a later write does not show that.
    pub(crate) fn wait_for_submitted(&self) -> Result<(), Failure> {
        let (done, answer) = mpsc::sync_channel(1);
        self.enqueue(|state| state.barriers.push((state.submitted, done)))?;
        answer.recv().map_err(|_| error::closing())
    }

    /// Waits for work and takes batches until the group is full. While short batches are present, groups take only
    /// parts of long ones. If, in addition, no write waits for other nodes, every second group has only short batches,
    /// so that they are durable sooner. Returns `None` when the queue is closed and empty, and an empty group after the
    /// timeout.
    pub(crate) fn take(&self, limits: GroupLimits, timeout: Duration) -> Option<Group<O>> {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| state.is_empty() && !state.is_closed, timeout);
        if state.is_empty() && state.is_closed {
            return None;
        }
        state.release_barriers();
        let now = Instant::now();
        let is_within = |at: Option<Instant>, time| at.is_some_and(|at| now.saturating_duration_since(at) < time);
        let is_recent = |at| is_within(at, SHARED_FOR);
        let has_both = is_recent(state.short_at) && (is_recent(state.long_at) || !state.long.is_empty());
        let is_shared = is_within(state.single_at, SINGLE_PRESENT_FOR) && is_within(state.long_at, LONG_PENDING_FOR);
        let (batches, adoptions, checkpoints) = Default::default();
        let mut group = Group { batches, adoptions, checkpoints, writes: 0, bytes: 0, is_shared };
        let share = if has_both { limits.shared(state.is_alone) } else { limits };
        let mut has_long = (state.long_is_due || state.short.is_empty()) && state.take_long(&mut group, share);
        state.take_short(&mut group, limits);
        if !has_long && !state.is_alone {
            has_long = state.take_long(&mut group, share);
        }
        state.long_is_due = !has_long && !state.long.is_empty();
        state.writes -= group.writes;
        state.bytes -= group.bytes;
        Some(group)
    }

    /// Refuses new work. What is in the queue is still taken.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Whether [`Queue::take`] would have to wait. It never waits itself, so that it can be asked again and again.
    pub(crate) fn looks_empty(&self) -> bool {
        self.state.try_lock().is_some_and(|state| state.is_empty() && !state.is_closed)
    }

    /// The number of writes in the queue, and their bytes.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.writes, state.bytes)
    }
}

impl Payload for WriteOperation {
    fn payload_bytes(&self) -> usize {
        match self {
            Self::Merge { record, .. } | Self::Import { record, .. } | Self::Vote { record, .. } => record.len(),
            Self::Rebuild { record, .. } => record.as_ref().map_or(0, Bytes::len),
            Self::Reap { .. } | Self::Strip { .. } | Self::Move(_) => 0,
            Self::Mint { address, write, .. } => minted_bytes(address, write),
        }
    }

    fn pipeline(&self) -> Option<u64> {
        if let Self::Mint { address, write, .. } = self { pipeline_of(address, write) } else { None }
    }
}

impl Payload for HintOperation {
    fn payload_bytes(&self) -> usize {
        match self {
            Self::Keep { record, .. } => record.len(),
            Self::Mint { address, write, .. } => minted_bytes(address, write),
            Self::Drop { .. } => 0,
        }
    }

    fn pipeline(&self) -> Option<u64> {
        if let Self::Mint { address, write, .. } = self { pipeline_of(address, write) } else { None }
    }
}

fn minted_bytes(address: &Address, write: &Write) -> usize {
    address.key.len() + write.content.bytes().map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use std::{
        iter,
        ops::Range,
        sync::Arc,
        time::{Duration, Instant},
    };

    use super::{Flow, GroupLimits, Payload, Queue, REPLICATED_BYTES, REPLICATED_WRITES, Submission};
    use crate::group_commit::completion::CompletionQueue;

    const LIMITS: GroupLimits = GroupLimits { writes: 4_096, bytes: 1 << 30, shared_writes: 64 };

    impl Payload for usize {
        fn payload_bytes(&self) -> usize {
            *self
        }

        fn pipeline(&self) -> Option<u64> {
            PIPELINED.contains(self).then_some(1)
        }
    }

    const PIPELINED: Range<usize> = 77_701..77_707;

    #[test]
    fn a_short_batch_overtakes_a_long_one_except_for_the_puts_that_continue_its_pipelines() {
        let (queue, completions) = (Queue::default(), alone());
        let middle = PIPELINED.start + 3;
        submit(&queue, &completions, middle - 40..middle);
        submit(&queue, &completions, middle..PIPELINED.end + 1);
        let groups = iter::repeat_with(|| take(&queue, LIMITS)).take_while(|group| !group.is_empty());
        let expected = iter::once(PIPELINED.end).chain(middle - 40..PIPELINED.end);
        assert_eq!(groups.flatten().collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        assert_eq!(queue.waiting(), (0, 0));
    }

    /// Of a worker whose writes go to no other node.
    fn alone() -> Arc<CompletionQueue> {
        let completions = CompletionQueue::new();
        completions.wait_for_commits(true);
        completions
    }

    fn submit(queue: &Queue<usize>, completions: &Arc<CompletionQueue>, writes: Range<usize>) {
        let batch = writes.map(|operation| Submission { token: None, operation }).collect();
        queue.submit(completions, batch, Flow::default()).unwrap();
        // However slowly this test runs.
        let later = Some(Instant::now() + Duration::from_secs(3_600));
        let mut state = queue.state.lock();
        (state.short_at, state.long_at) = (later, later);
    }

    fn take(queue: &Queue<usize>, limits: GroupLimits) -> Vec<usize> {
        let group = queue.take(limits, Duration::ZERO).unwrap();
        group.batches.into_iter().flat_map(|batch| batch.submissions).map(|one| one.operation).collect()
    }

    #[test]
    fn busy_connections_take_turns_by_bytes_and_an_idle_one_saves_no_credit() {
        let (queue, completions) = (Queue::default(), alone());
        let submit = |id, writes: &[usize]| {
            for &operation in writes {
                let batch = vec![Submission { token: None, operation }];
                queue.submit(&completions, batch, Flow { id, in_flight: 100 }).unwrap();
            }
        };
        for _ in 0..2 {
            submit(1, &[300, 301, 302]);
            submit(0, &[99]);
            submit(2, &[1, 2, 3, 4]);
            assert_eq!(take(&queue, LIMITS), [300, 1, 2, 99, 3, 301, 4, 302]);
            submit(1, &[10_000; 5]);
            take(&queue, LIMITS);
        }
    }

    #[test]
    fn a_single_write_does_not_wait_for_a_thousand_of_others() {
        let (queue, completions) = (Queue::default(), alone());
        submit(&queue, &completions, 0..1_000);
        submit(&queue, &completions, 5_000..5_001);
        assert_eq!(take(&queue, LIMITS), [5_000]);
        submit(&queue, &completions, 5_001..5_002);
        let both: Vec<usize> = (0..64).chain([5_001]).collect();
        assert_eq!(take(&queue, LIMITS), both, "every second group is for both");
        submit(&queue, &completions, 5_002..5_003);
        assert_eq!(take(&queue, LIMITS), [5_002]);
        assert_eq!(take(&queue, LIMITS), (64..128).collect::<Vec<_>>());
        queue.state.lock().short_at = None;
        assert_eq!(take(&queue, LIMITS), (128..1_000).collect::<Vec<_>>());
        assert_eq!(queue.waiting(), (0, 0));
    }

    #[test]
    fn groups_stay_small_while_the_rest_of_a_long_batch_waits() {
        let (queue, completions) = (Queue::default(), alone());
        submit(&queue, &completions, 0..1_000);
        submit(&queue, &completions, 5_000..5_001);
        assert_eq!(take(&queue, LIMITS), [5_000]);
        queue.state.lock().long_at = None;
        assert_eq!(take(&queue, LIMITS).len(), 64);
        queue.close();
        assert_eq!(take(&queue, LIMITS).len(), 64, "what is in the queue is still taken");
    }

    #[test]
    fn long_batches_end_however_many_short_ones_there_are() {
        let (queue, completions) = (Queue::default(), alone());
        submit(&queue, &completions, 0..100);
        (0..100).for_each(|one| submit(&queue, &completions, 1_000 + one..1_001 + one));
        let few = GroupLimits { writes: 64, ..LIMITS };
        let taken: Vec<(usize, usize)> =
            (0..4).map(|_| take(&queue, few)).map(|group| (group[0], group.len())).collect();
        assert_eq!(taken, [(1_000, 64), (0, 64), (1_064, 36), (64, 36)]);
        // Repeat with byte limits. The number of a write is also the length of its data.
        submit(&queue, &completions, 100_000..100_020);
        (0..4).for_each(|one| submit(&queue, &completions, 200_000 + one..200_001 + one));
        let few = GroupLimits { bytes: 500_000, ..LIMITS };
        assert_eq!(take(&queue, few), [200_000, 200_001]);
        assert_eq!(take(&queue, few), [100_000, 100_001, 100_002], "up to SHARED_BYTES, and the write beyond");
    }

    #[test]
    fn a_memory_limit_lowers_the_bytes_that_may_wait() {
        let (queue, completions) = (Queue::<usize>::default(), alone());
        queue.limit_bytes(100 + 2 * super::OPERATION_OVERHEAD_BYTES);
        let submit = |operation| {
            queue.submit(&completions, vec![Submission { token: None, operation }], Flow::default()).is_ok()
        };
        assert_eq!([60, 41, 40].map(submit), [true, false, true]);
    }

    #[test]
    fn single_writes_that_wait_for_other_nodes_share_their_groups() {
        let (queue, completions) = (Queue::default(), CompletionQueue::new());
        submit(&queue, &completions, 0..1_000);
        submit(&queue, &completions, 5_000..5_001);
        let both: Vec<usize> = iter::once(5_000).chain(0..REPLICATED_WRITES - 1).collect();
        assert_eq!(take(&queue, LIMITS), both);
        (0..2).for_each(|one| submit(&queue, &completions, 6_000 + one..6_001 + one));
        let one = GroupLimits { writes: 1, ..LIMITS };
        let taken: Vec<usize> = (0..4).flat_map(|_| take(&queue, one)).collect();
        assert_eq!(taken, [6_000, 511, 6_001, 512], "they take turns where only one fits");
        let large = Queue::default();
        submit(&large, &completions, 100_000..100_020);
        submit(&large, &completions, 5_000..5_001);
        assert_eq!(take(&large, LIMITS).len(), 1 + REPLICATED_BYTES.div_ceil(100_256), "in bytes, too");
    }

    #[test]
    fn checkpoints_give_way_to_single_writes_also_between_long_batches_and_after_them() {
        let (queue, completions) = (Queue::default(), alone());
        let is_shared = |single_ago, long_ago| {
            submit(&queue, &completions, 0..1);
            let ago = |seconds| Instant::now().checked_sub(Duration::from_secs(seconds));
            let mut state = queue.state.lock();
            (state.single_at, state.long_at) = (ago(single_ago).map(|at| at + Duration::from_secs(60)), ago(long_ago));
            drop(state);
            queue.take(LIMITS, Duration::ZERO).unwrap().is_shared
        };
        assert_eq!([is_shared(0, 1), is_shared(0, 11), is_shared(61, 0)], [true, false, false]);
    }

    #[test]
    fn few_writes_of_a_client_with_many_in_flight_are_not_short() {
        let (queue, completions) = (Queue::default(), alone());
        let batch = |operation: usize| vec![Submission { token: None, operation }];
        queue.submit(&completions, batch(1), Flow { id: 1, in_flight: 1_000 }).unwrap();
        queue.submit(&completions, batch(2), Flow { id: 2, in_flight: 1 }).unwrap();
        assert_eq!(take(&queue, LIMITS), [2]);
        assert_eq!(take(&queue, LIMITS), [1]);
    }

    #[test]
    fn a_barrier_waits_for_a_long_batch_that_short_ones_overtake_and_for_no_later_one() {
        let (queue, completions) = (Arc::new(Queue::default()), alone());
        submit(&queue, &completions, 0..200);
        let shared = Arc::clone(&queue);
        let waiter = std::thread::spawn(move || shared.wait_for_submitted());
        while queue.state.lock().barriers.is_empty() {
            std::thread::yield_now();
        }
        let mut taken = Vec::new();
        while !taken.contains(&199) {
            submit(&queue, &completions, 5_000..5_001);
            taken = take(&queue, LIMITS);
            assert_eq!(queue.state.lock().barriers.len(), 1, "the writer has not finished {taken:?}");
        }
        submit(&queue, &completions, 1_000..2_000);
        take(&queue, LIMITS);
        assert_eq!(waiter.join().unwrap(), Ok(()));
        queue.close();
        assert!(queue.wait_for_submitted().is_err());
    }
}
