//! Runs commands and transactions on the queues of their keys. Each key's part is atomic, but several keys together are
//! not: that is what [`atomic`](crate::atomic) is for.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};

use crate::{
    BUFFER_BYTES_MAX, KEY_BYTES_MAX,
    commands::{Command, Keys},
    deadline::Deadline,
    memory::Share,
    queue::{Failure, Queues},
    reply::{OK, Reply, TOO_LARGE, error, in_doubt, refusal, try_again},
    rounds::{ROUNDS_MAX, TINY_BYTES_MAX, TINY_WRITES_MAX},
    script::Call,
    state::{Entry, State, States},
    work::{Budget, Done, Guard, Step, Version, Work},
};

/// How many keys of one command are in flight at first. The work for the others does not exist yet, and is never begun
/// after a failure. Each key with a tiny reply adds one, up to the number of rounds that can run.
pub(crate) const KEYS_IN_FLIGHT: usize = 128;

/// A request that is valid as far as can be told without its keys.
pub(crate) enum Plan {
    /// A command, with its arguments after the name.
    Command(&'static Command, Vec<Bytes>),
    Script(Rc<Call>),
}

/// What a plan does to one of its keys.
struct Part<'a> {
    plan: &'a Plan,
    /// They begin with the key.
    arguments: &'a [Bytes],
    /// The index of its reply.
    place: usize,
}

/// A key that must not change until `EXEC`.
pub(crate) struct Watch {
    pub(crate) key: Bytes,
    pub(crate) version: Version,
    _memory: Share,
}

impl Plan {
    pub(crate) fn of_command(request: &[Bytes]) -> Result<Self, Reply> {
        let (command, arguments) = (Command::of(request)?, &request[1..]);
        // Otherwise the command would fail only after its other keys have changed.
        if let Some(part) = command.parts(arguments).find(|part| !(1..=KEY_BYTES_MAX).contains(&part[0].len())) {
            let bytes = part[0].len();
            return Err(refusal(format!("a key has 1 to {KEY_BYTES_MAX} bytes, not {bytes}; nothing was changed")));
        }
        Ok(Self::Command(command, arguments.to_vec()))
    }

    /// Returns the plan's key, if it is separable and has exactly one part.
    pub(crate) fn only_key(&self) -> Option<&Bytes> {
        let mut parts = self.parts();
        parts.next().filter(|_| parts.next().is_none() && self.is_separable()).map(|part| &part[0])
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.parts().next().is_some()
    }

    /// Whether it can run key by key.
    pub(crate) fn is_separable(&self) -> bool {
        match self {
            Self::Command(command, _) => command.is_separable(),
            Self::Script(call) => call.declared.len() <= 1,
        }
    }

    /// Its keys, each with whether it is [replaced without a look](Command::overwrites).
    pub(crate) fn overwrites(&self, now_ms: i64) -> impl Iterator<Item = (&Bytes, bool)> {
        self.parts().map(move |part| {
            (&part[0], matches!(self, Self::Command(command, _) if command.overwrites(&part[1..], || now_ms)))
        })
    }

    /// Runs it on all its keys at once.
    pub(crate) fn apply(&self, states: &mut States) -> Reply {
        match self {
            Self::Command(command, arguments) => command.apply(states, arguments).unwrap_or_else(|error| error),
            Self::Script(call) => call.run(states),
        }
    }

    /// See [`Command::only_reads_value`].
    pub(crate) fn only_reads_value(&self) -> bool {
        matches!(self, Self::Command(command, _) if command.only_reads_value())
    }

    /// Submits a plan with [one key](Self::only_key) at once.
    pub(crate) fn start(
        self,
        queues: &Rc<Queues>,
        connection: u64,
        key: Bytes,
        deadline: Deadline,
    ) -> impl Future<Output = Reply> + use<> {
        let (work, keys) = (self.work(Guard::None), self.keys());
        let done = queues.submit_in_order(Some(connection), key, work, deadline);
        done.map(move |done| reply_of(keys, done.map_err(|failure| failure.reply)))
    }

    /// Tries a plan that [only reads](Self::only_reads_value) one key as a [lone read](Queues::read_alone).
    pub(crate) async fn read_alone(
        &self,
        queues: &Rc<Queues>,
        key: &Bytes,
        deadline: Deadline,
        interruption: impl Future<Output = ()>,
    ) -> Option<Reply> {
        let done = queues.read_alone(key, &self.work(Guard::None), deadline, interruption).await?;
        Some(reply_of(self.keys(), done))
    }

    /// The work of a plan with one key.
    pub(crate) fn work(&self, guard: Guard) -> Work {
        Work { steps: self.parts().map(|part| self.step(&part[1..])).collect(), guard }
    }

    pub(crate) fn keys(&self) -> Keys {
        match self {
            Self::Command(command, _) => command.keys,
            Self::Script(_) => Keys::First,
        }
    }

    /// The arguments for each key, beginning with that key.
    fn parts(&self) -> impl Iterator<Item = &[Bytes]> {
        match self {
            Self::Command(command, arguments) => command.parts(arguments),
            Self::Script(call) => call.declared.chunks(1),
        }
    }

    fn step(&self, arguments: &[Bytes]) -> Step {
        match self {
            Self::Command(command, _) => Step::Command(command, arguments.to_vec()),
            Self::Script(call) => Step::Script(Rc::clone(call)),
        }
    }

    /// Commands such as `PING` are answered however late they are, but a script would delay other callers.
    fn run_without_key(&self, now_ms: i64, deadline: Deadline) -> Result<Reply, Reply> {
        let step = match self {
            Self::Command(_, arguments) => self.step(arguments),
            Self::Script(_) => deadline.check().map(|()| self.step(&[]))?,
        };
        Ok(step.apply(&mut State::new(None, now_ms)))
    }
}

impl Watch {
    pub(crate) async fn begin(queues: &Rc<Queues>, key: &Bytes, deadline: Deadline) -> Result<Self, Reply> {
        let (version, _) = observe(queues, key, deadline).await?;
        let mut memory = Share::of(&queues.metrics.buffered_bytes);
        memory.grow(size_of::<Self>() + key.len())?;
        // The original may keep its whole request in memory.
        Ok(Self { key: Bytes::copy_from_slice(key), version, _memory: memory })
    }
}

/// Returns the reply of each plan, or `None` if the watched key has changed. The plans must be
/// [separable](Plan::is_separable), and use no other key than a watched one.
pub(crate) async fn run(
    queues: &Rc<Queues>,
    plans: &[Plan],
    watch: Option<Watch>,
    deadline: Deadline,
) -> Result<Option<Vec<Reply>>, Reply> {
    let (mut parts, mut replies, mut budget) = (Vec::new(), Vec::new(), Budget::new());
    for plan in plans {
        if !plan.has_keys() {
            replies.push(plan.run_without_key(queues.now_ms(), deadline)?);
            budget.spend(&replies[replies.len() - 1])?;
            continue;
        }
        deadline.check()?;
        for arguments in plan.parts() {
            parts.push(Part { plan, arguments, place: replies.len() });
            replies.push(Reply::Null);
        }
    }
    parts.sort_unstable_by_key(|part| (&part.arguments[0], part.place));
    let only_watched = watch.iter().filter(|_| parts.is_empty()).map(|watch| (&watch.key, &parts[..]));
    let by_key = parts.chunk_by(|one, other| one.arguments[0] == other.arguments[0]);
    let mut by_key = by_key.map(|parts| (&parts[0].arguments[0], parts)).chain(only_watched);
    let (mut running, mut outcome) = (FuturesUnordered::new(), Outcome::default());
    let mut memory = Share::of(&queues.metrics.buffered_bytes);
    memory.grow(budget.bytes)?;
    // With the heads of the lists.
    let mut bytes = budget.bytes + (plans.len() + 1) * Reply::Null.bytes();
    let (mut window, mut window_memory) = (KEYS_IN_FLIGHT, Share::of(&queues.metrics.buffered_bytes));
    loop {
        while outcome.failure.is_none()
            && (running.len() < KEYS_IN_FLIGHT || running.len() < window && deadline.is_early())
            && let Some((key, parts)) = by_key.next()
        {
            let steps = parts.iter().map(|part| part.plan.step(&part.arguments[1..])).collect();
            let guard = watch.as_ref().map_or(Guard::None, |watch| Guard::Require(watch.version.clone()));
            running
                .push(queues.submit(key.clone(), Work { steps, guard }, deadline).map(move |result| (result, parts)));
        }
        // After a failure, the keys in flight still decide whether anything was written.
        let Some((result, parts)) = running.next().await else { break };
        let Some(done) = outcome.add(result).filter(|_| outcome.failure.is_none()) else { continue };
        let Some(its_replies) = done.replies else { return Ok(None) };
        let its_bytes = its_replies.iter().map(Reply::bytes).sum::<usize>();
        bytes += its_bytes;
        let window_max = if done.has_written { TINY_WRITES_MAX } else { ROUNDS_MAX };
        window += usize::from(window < window_max && its_bytes <= TINY_BYTES_MAX && window_memory.add_key());
        let counted = memory.grow(its_replies.iter().map(Reply::memory_bytes).sum());
        outcome.failure = if bytes > BUFFER_BYTES_MAX { Some(TOO_LARGE) } else { counted.err() };
        parts.iter().zip(its_replies).for_each(|(part, reply)| replies[part.place] = reply);
    }
    outcome.check()?;
    let mut replies = replies.into_iter();
    let combine = |plan: &Plan| plan.keys().combine(replies.by_ref().take(plan.parts().count().max(1)).collect());
    Ok(Some(plans.iter().map(combine).collect()))
}

pub(crate) async fn observe(
    queues: &Rc<Queues>,
    key: &Bytes,
    deadline: Deadline,
) -> Result<(Version, Option<Entry>), Reply> {
    let done = queues.submit(key.clone(), Work { steps: Vec::new(), guard: Guard::Observe }, deadline).await;
    done.map_err(|failure| failure.reply)?.observed.ok_or_else(|| try_again("the key was not read"))
}

/// `RENAME` for independent keys: copies the key, and then deletes it unless it has changed.
pub(crate) async fn rename(queues: &Rc<Queues>, from: &Bytes, to: &Bytes, deadline: Deadline) -> Result<Reply, Reply> {
    let (version, entry) = observe(queues, from, deadline).await?;
    let entry = entry.ok_or_else(|| error("ERR no such key"))?;
    if from == to {
        return Ok(OK);
    }
    let mut memory = Share::of(&queues.metrics.buffered_bytes);
    memory.grow(entry.value.memory_bytes())?;
    let copy = Work { steps: vec![Step::Store(entry)], guard: Guard::None };
    queues.submit(to.clone(), copy, deadline).await.map_err(|failure| failure.reply)?;
    let removal = Work { steps: vec![Step::Delete], guard: Guard::Require(version) };
    match queues.submit(from.clone(), removal, deadline).await {
        Ok(Done { replies: Some(_), .. }) => Ok(OK),
        Ok(_) => Err(in_doubt("the key was copied, but has changed meanwhile, so it was not deleted")),
        Err(failure) if failure.maybe_applied => Err(failure.reply),
        Err(failure) => Err(in_doubt(&format!("the key was copied, but not deleted: {}", failure.reply.reason()))),
    }
}

/// What the parts of a command have done so far.
#[derive(Default)]
pub(crate) struct Outcome {
    may_have_written: bool,
    pub(crate) failure: Option<Reply>,
}

impl Outcome {
    pub(crate) fn add(&mut self, result: Result<Done, Failure>) -> Option<Done> {
        self.may_have_written |= result.as_ref().map_or_else(|it| it.maybe_applied, |done| done.has_written);
        result.map_err(|failure| self.failure.get_or_insert(failure.reply)).ok()
    }

    /// The error of a single part would wrongly imply that nothing has changed.
    pub(crate) fn check(self) -> Result<(), Reply> {
        match self.failure {
            None => Ok(()),
            Some(reply) if !self.may_have_written || reply.message().starts_with("INDOUBT") => Err(reply),
            Some(reply) => Err(in_doubt(&format!("for one of its keys, {}", reply.reason()))),
        }
    }
}

fn reply_of(keys: Keys, done: Result<Done, Reply>) -> Reply {
    done.map_or_else(|error| error, |done| keys.combine(done.replies.unwrap_or_default()))
}

pub(crate) fn keys_of(plans: &[Plan]) -> impl Iterator<Item = &Bytes> {
    plans.iter().flat_map(Plan::parts).map(|part| &part[0])
}
