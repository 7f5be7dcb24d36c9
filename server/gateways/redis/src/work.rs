//! The steps that a command, transaction or script applies to one key's [`State`], and the conditions under which they
//! run.

use std::{rc::Rc, time::Instant};

use bytes::Bytes;
use quorate::{Context, hlc};

use crate::{
    BUFFER_BYTES_MAX,
    commands::Command,
    reply::{OK, Reply, TOO_LARGE, refusal},
    script::{Call, TIME_MAX},
    state::{Entry, State},
};

pub(crate) enum Step {
    /// A command, with its arguments after the key.
    Command(&'static Command, Vec<Bytes>),
    Script(Rc<Call>),
    Store(Entry),
    /// Deletes the stored value. Its guard must show that there is one.
    Delete,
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
    /// Reports the key's version.
    Identify,
    /// Runs the steps only if the key still has this version.
    Require(Version),
    /// Runs the steps only if the key was not written after this time, in milliseconds since 1970.
    UnchangedSince(u64),
}

/// Identifies a key's state, for `WATCH`. The causal context alone is not enough, because it does not change when the
/// key expires or is touched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) context: Context,
    /// The time of the value's write, if the key has a value.
    pub(crate) written_ms: Option<u64>,
    /// The clock at which the value expires; 0 if it never does.
    pub(crate) expires: u64,
}

#[derive(Default)]
pub(crate) struct Done {
    /// One for each step; `None` if the guard has failed.
    pub(crate) replies: Option<Vec<Reply>>,
    pub(crate) has_written: bool,
    pub(crate) observed: Option<(Version, Option<Entry>)>,
}

/// The time and the reply bytes that the steps of a transaction have taken.
pub(crate) struct Budget {
    began: Instant,
    pub(crate) bytes: usize,
}

impl Work {
    /// Changes nothing if the steps together pass a limit.
    pub(crate) fn apply(&self, state: &mut State, version: Option<&Version>) -> Result<Done, Reply> {
        let changes = state.changes;
        let observed = match &self.guard {
            Guard::None => None,
            Guard::Observe => version.map(|version| (version.clone(), state.entry().cloned())),
            Guard::Identify => version.map(|version| (version.clone(), None)),
            Guard::Require(required) if changes == 0 && version == Some(required) => {
                state.is_expiry_observed = true;
                None
            }
            Guard::UnchangedSince(time_ms)
                if changes == 0 && version.is_some_and(|it| it.precedes(*time_ms, state.now_ms)) =>
            {
                None
            }
            Guard::Require(_) | Guard::UnchangedSince(_) => return Ok(Done::default()),
        };
        // A single step enforces its own limits.
        let mut limits = (self.steps.len() > 1).then(|| (state.clone(), Budget::new()));
        let mut replies = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            let reply = step.apply(state);
            if let Some((before, budget)) = &mut limits
                && let Err(refused) = budget.spend(&reply)
            {
                state.clone_from(before);
                return Err(refused);
            }
            replies.push(reply);
        }
        Ok(Done { replies: Some(replies), has_written: state.changes > changes, observed })
    }

    /// Whether it replaces the key without looking at it, as a plain `SET` does.
    pub(crate) fn overwrites(&self, now_ms: impl FnOnce() -> i64) -> bool {
        match (&self.guard, self.steps.first()) {
            (Guard::None, Some(Step::Command(command, arguments))) => command.overwrites(arguments, now_ms),
            (Guard::None, Some(Step::Store(_))) => true,
            _ => false,
        }
    }
}

impl Version {
    /// The condition for a write that depends on this version, once commands have turned it into `state`.
    pub(crate) fn condition(self, state: &State) -> Context {
        match self {
            Self { written_ms: None, .. } => Context::ABSENT,
            Self { context, expires, .. } if state.is_expiry_observed && expires != 0 => context.untouched(expires),
            Self { context, .. } => context,
        }
    }

    /// A clock that is far in the future says nothing about the time of the write, and must not protect the key forever.
    fn precedes(&self, time_ms: u64, now_ms: i64) -> bool {
        let is_far_ahead = |written_ms| written_ms > now_ms as u64 + 2 * hlc::AHEAD_MS_MAX;
        self.written_ms.is_some_and(|written_ms| written_ms <= time_ms || is_far_ahead(written_ms))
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
            Self::Command(command, arguments) => command.apply_part(state, arguments),
            Self::Script(call) => call.run_on_key(state),
            Self::Store(entry) => {
                state.replace(Some(entry.clone()));
                OK
            }
            Self::Delete => {
                state.replace(None);
                OK
            }
        }
    }
}
