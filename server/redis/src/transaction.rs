//! Runs commands and transactions on the queues of their keys. Each key's part is atomic, but several keys together are not.

use std::{
    collections::BTreeMap,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::sleep;

use crate::{
    BUFFER_BYTES_MAX, KEY_BYTES_MAX,
    commands::{Command, Keys, delete},
    queue::{Budget, Done, Failure, Guard, Queues, Step, TURN, Version, Work},
    reply::{OK, Reply, TOO_LARGE, error, in_doubt, refusal, try_again},
    script::Call,
    state::{Entry, State},
};

/// How many keys of one command are in flight. It bounds the memory of a reply that turns out to be too large.
pub(crate) const KEYS_IN_FLIGHT: usize = 64;

/// A command split into one step per key, with the rule that combines the steps' replies.
pub(crate) struct Plan {
    steps: Vec<(Option<Bytes>, Step)>,
    keys: Keys,
}

/// A key that must not change until `EXEC`.
pub(crate) struct Watch {
    pub(crate) key: Bytes,
    pub(crate) version: Version,
}

impl Plan {
    pub(crate) fn of_command(request: &[Bytes]) -> Result<Self, Reply> {
        let (command, arguments) = (Command::of(request)?, &request[1..]);
        let step = |arguments: &[Bytes]| Step::Command(command.handler, arguments.to_vec());
        // Otherwise the command would fail only after its other keys have changed.
        if let Some(part) = command.parts(arguments).find(|part| !(1..=KEY_BYTES_MAX).contains(&part[0].len())) {
            let bytes = part[0].len();
            return Err(refusal(format!("a key has 1 to {KEY_BYTES_MAX} bytes, not {bytes}; nothing was changed")));
        }
        let steps = match command.keys {
            Keys::None => vec![(None, step(arguments))],
            _ => command.parts(arguments).map(|part| (Some(part[0].clone()), step(&part[1..]))).collect(),
        };
        Ok(Self { steps, keys: command.keys })
    }

    pub(crate) fn of_script(call: Call) -> Self {
        Self { steps: vec![(call.key().cloned(), Step::Script(call))], keys: Keys::First }
    }

    /// Returns the plan's key, if it has exactly one step.
    pub(crate) fn only_key(&self) -> Option<&Bytes> {
        if let [(key, _)] = &self.steps[..] { key.as_ref() } else { None }
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.steps.iter().any(|(key, _)| key.is_some())
    }

    /// Whether Redis users rely on this command being atomic across keys.
    pub(crate) fn needs_atomicity(&self) -> bool {
        self.keys == Keys::Pairs && has_several_keys(std::slice::from_ref(self))
    }

    /// Submits a plan with [one key](Self::only_key) at once.
    pub(crate) fn start(self, queues: &Rc<Queues>, key: Bytes) -> impl Future<Output = Reply> + use<> {
        let (steps, keys) = (self.steps.into_iter().map(|(_, step)| step).collect(), self.keys);
        let done = queues.submit(key, Work { steps, guard: Guard::None });
        async move { done.await.map_or_else(|it| it.reply, |done| keys.combine(done.replies.unwrap_or_default())) }
    }
}

pub(crate) fn has_several_keys(plans: &[Plan]) -> bool {
    let mut keys = keys_of(plans);
    keys.next().is_some_and(|first| keys.any(|key| key != first))
}

pub(crate) fn not_atomic(what: &str) -> Reply {
    refusal(format!(
        "{what} can't be atomic across keys; nothing was changed. If atomicity for each key is enough, give this database \
         the option independent-keys"
    ))
}

/// Returns the reply of each plan, or `None` if the watched key has changed.
pub(crate) async fn run(
    queues: &Rc<Queues>,
    plans: Vec<Plan>,
    watch: Option<Watch>,
) -> Result<Option<Vec<Reply>>, Reply> {
    if watch.as_ref().is_some_and(|watch| keys_of(&plans).any(|key| *key != watch.key)) {
        return Err(refusal("after WATCH, a transaction may use only the watched key; nothing was changed"));
    }
    let mut parts: BTreeMap<Bytes, (Work, Vec<usize>)> = BTreeMap::new();
    let part = |guard| (Work { steps: Vec::new(), guard }, Vec::new());
    parts.extend(watch.map(|Watch { key, version }| (key, part(Guard::Require(version)))));
    let (mut replies, mut shapes, mut budget, began) = (Vec::new(), Vec::new(), Budget::new(), Instant::now());
    for Plan { steps, keys } in plans {
        shapes.push((steps.len(), keys));
        for (key, step) in steps {
            let Some(key) = key else {
                let reply = step.apply(&mut State::new(None, queues.now_ms()));
                budget.spend(&reply)?;
                replies.push(reply);
                continue;
            };
            let (work, places) = parts.entry(key).or_insert_with(|| part(Guard::None));
            work.steps.push(step);
            places.push(replies.len());
            replies.push(Reply::Null);
        }
    }
    if began.elapsed() > TURN {
        // Unlike a yield, this lets the runtime poll the sockets of other callers.
        sleep(Duration::from_millis(1)).await;
    }
    let runs = stream::iter(parts).map(async |(key, (work, places))| (queues.submit(key, work).await, places));
    let (mut runs, mut outcome) = (std::pin::pin!(runs.buffer_unordered(KEYS_IN_FLIGHT)), Outcome::default());
    // With the heads of the lists.
    let mut bytes = budget.bytes + (shapes.len() + 1) * Reply::Null.bytes();
    while let Some((result, places)) = runs.next().await {
        let Some(done) = outcome.add(result) else { continue };
        let Some(its_replies) = done.replies else { return Ok(None) };
        bytes += its_replies.iter().map(Reply::bytes).sum::<usize>();
        if bytes > BUFFER_BYTES_MAX {
            outcome.failure.get_or_insert(TOO_LARGE);
        } else {
            places.into_iter().zip(its_replies).for_each(|(place, reply)| replies[place] = reply);
        }
    }
    outcome.check()?;
    let mut replies = replies.into_iter();
    Ok(Some(shapes.into_iter().map(|(count, keys)| keys.combine(replies.by_ref().take(count).collect())).collect()))
}

pub(crate) async fn observe(queues: &Rc<Queues>, key: &Bytes) -> Result<(Version, Option<Entry>), Reply> {
    let done = queues.submit(key.clone(), Work { steps: Vec::new(), guard: Guard::Observe }).await;
    done.map_err(|failure| failure.reply)?.observed.ok_or_else(|| try_again("the key was not read"))
}

/// Copies the key, and then deletes it unless it has changed.
pub(crate) async fn rename(queues: &Rc<Queues>, from: &Bytes, to: &Bytes) -> Result<Reply, Reply> {
    let (version, entry) = observe(queues, from).await?;
    let entry = entry.ok_or_else(|| error("ERR no such key"))?;
    if from == to {
        return Ok(OK);
    }
    let copy = Work { steps: vec![Step::Store(entry)], guard: Guard::None };
    queues.submit(to.clone(), copy).await.map_err(|failure| failure.reply)?;
    let removal = Work { steps: vec![Step::Command(delete, Vec::new())], guard: Guard::Require(version) };
    match queues.submit(from.clone(), removal).await {
        Ok(Done { replies: Some(_), .. }) => Ok(OK),
        Ok(_) => Err(in_doubt("the key was copied, but has changed meanwhile, so it was not deleted")),
        Err(failure) => Err(in_doubt(&failure.reply.message())),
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
            Some(reply) => Err(in_doubt(&format!("for one of its keys, {}", reply.message()))),
        }
    }
}

fn keys_of(plans: &[Plan]) -> impl Iterator<Item = &Bytes> {
    plans.iter().flat_map(|plan| &plan.steps).filter_map(|(key, _)| key.as_ref())
}
