//! Checks that the calls on a strong key are linearizable, against a sequential register with expiry. It sees only the
//! responses that clients received.
//!
//! The key holds a number. Every put starts an *epoch* of its own, as a multiple of [`EPOCH`], and an increment adds 1.
//! So a number identifies its put and the increments since. Epoch 0 counts from an absent key.
//!
//! This file records the calls and compares them in pairs. [`replay`] runs them in the order of their versions' clocks.

use bytes::Bytes;
use dynamo::{hlc, operation::Sibling};

use crate::{documents::id_of, exemption::Exemption, world::WALL_MS};

mod replay;
#[cfg(test)]
mod tests;

pub const EPOCH: i64 = 1_000_000;

const NEVER: u64 = u64::MAX;

/// Allowed rounding error: both the writer's and the reader's time are rounded to milliseconds.
const ROUNDING_MS: u64 = 2;

/// The operation that a client requests. A TTL of 0 means no expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    Read,
    Touch,
    Put {
        epoch: i64,
        if_absent: bool,
        ttl_ms: u64,
    },
    Delete,
    /// Adds 1. The TTL applies only if the increment creates the key.
    Increment {
        ttl_ms: u64,
    },
    /// A compare-and-swap with the context of `sum - 1`. It succeeds even if that version has expired since.
    Swap {
        sum: i64,
        ttl_ms: u64,
    },
}

/// The result of a successful call. The default is "not found".
#[derive(Clone, Copy, Debug, Default)]
pub struct Response {
    pub value: Option<i64>,
    /// The version's timestamp; 0 if the key is absent, or if another write had already replaced this call's version.
    pub clock: u64,
    expires_ms: Option<u64>,
}

/// How far a node's time may be from the true time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockError {
    /// The clock error that the guarantees allow.
    pub allowed_ms: u64,
    /// The clock error caused by faults that the guarantees do not cover.
    pub excused_ms: u64,
}

/// The calls on one key.
#[derive(Debug, Default)]
pub struct StrongHistory {
    events: usize,
    calls: Vec<Call>,
    /// The calls as they stood at each loss of a primary region.
    before_losses: Vec<Vec<Call>>,
}

#[derive(Clone, Copy, Debug)]
struct Call {
    intent: Intent,
    began: Moment,
    /// [`Moment::NEVER`] unless it has succeeded.
    ended: Moment,
    response: Option<Response>,
    is_denied: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    event: usize,
    /// The true time since the start of the run.
    ms: u64,
}

type Verdict = Result<(), String>;

impl StrongHistory {
    /// An epoch that no put has had.
    pub fn next_epoch(&self) -> i64 {
        self.calls.len() as i64 + 1
    }

    /// Returns the number of the call, which is in doubt until it succeeds or is denied.
    pub fn begin(&mut self, intent: Intent, now_us: u64) -> usize {
        let began = self.next_moment(now_us);
        self.calls.push(Call { intent, began, ended: Moment::NEVER, response: None, is_denied: false });
        self.calls.len() - 1
    }

    /// A call has failed, and its client received an error saying that nothing was written.
    pub fn deny(&mut self, call: usize) {
        self.calls[call].is_denied = true;
    }

    /// Returns the number that the call has read or written, if that is known.
    pub fn succeed(&mut self, call: usize, response: Response, now_us: u64) -> Option<i64> {
        let value = match self.calls[call].intent {
            // A touch returns no value, so it counts only if another call has returned its version.
            Intent::Touch if response.clock != 0 => self.calls.iter().find(|it| it.clock() == response.clock)?.value(),
            Intent::Read | Intent::Touch | Intent::Increment { .. } => response.value,
            Intent::Put { epoch, .. } => Some(epoch * EPOCH),
            Intent::Swap { sum, .. } => Some(sum),
            Intent::Delete => None,
        };
        self.calls[call].ended = self.next_moment(now_us);
        self.calls[call].response = Some(Response { value, ..response });
        value
    }

    /// Any write so far may have been lost, so all are in doubt from now on.
    pub fn forget_results(&mut self) {
        self.before_losses.push(self.calls.clone());
        self.calls.iter_mut().for_each(|call| (call.ended, call.response) = (Moment::NEVER, None));
    }

    pub fn judge(&self, error: ClockError) -> Verdict {
        let histories = || self.before_losses.iter().chain([&self.calls]);
        let within = |error_ms| histories().try_for_each(|calls| Self::judge_within(calls, error_ms));
        within(error.allowed_ms)
            .or_else(|_| within(error.allowed_ms + error.excused_ms).inspect(|()| Exemption::FastClock.fire()))
    }

    fn judge_within(calls: &[Call], error_ms: u64) -> Verdict {
        let calls: Vec<Call> = calls.iter().filter(|call| !call.is_denied).copied().collect();
        let has_touches = calls.iter().any(|call| call.intent == Intent::Touch);
        let checker = Checker { calls: &calls, has_touches, slack_ms: 2 * error_ms + ROUNDING_MS };
        for call in checker.successes() {
            if call.shown_expiry_ms().is_some_and(|ms| ms.saturating_add(checker.slack_ms) < call.began.ms) {
                return Err(format!("{call} returned an expired value"));
            }
            for other in checker.successes().filter(|other| other.began != call.began) {
                checker.check_pair(other, call).map_err(|problem| format!("{call} {problem} {other}"))?;
            }
        }
        replay::run(checker)
    }

    fn next_moment(&mut self, now_us: u64) -> Moment {
        self.events += 1;
        Moment { event: self.events, ms: now_us / 1_000 }
    }
}

#[derive(Clone, Copy)]
struct Checker<'c> {
    /// All that were not denied.
    calls: &'c [Call],
    /// A late attempt of a touch can extend any value. [`super::expiries`] checks by how much.
    has_touches: bool,
    /// By how much a value may expire early or late.
    slack_ms: u64,
}

impl<'c> Checker<'c> {
    fn successes(self) -> impl Iterator<Item = &'c Call> {
        self.calls.iter().filter(|call| call.response.is_some())
    }

    fn check_pair(self, other: &Call, call: &Call) -> Result<(), &'static str> {
        let is_same_version = call.clock() != 0 && call.clock() == other.clock();
        let is_same_epoch = call.epoch() > Some(0) && call.epoch() == other.epoch();
        let is_same_value = is_same_epoch && call.value() == other.value();
        let follows = other.ended < call.began;
        if is_same_version && call.value() != other.value() {
            return Err("has the clock of");
        }
        if (is_same_version || is_same_value) && call.is_write() && (other.is_write() || follows) {
            return Err("repeats the result of");
        }
        if follows && ((1..other.clock()).contains(&call.clock()) || is_same_epoch && call.value() < other.value()) {
            return Err("goes back before");
        }
        if is_same_version && call.shown_expiry_ms().is_some_and(|ms| !self.fits_ttl(other, ms)) {
            return Err("shows an expiry that does not fit");
        }
        if follows && call.finds_absent() && self.outlasts(other, call) {
            return Err("found no value during the lifetime of");
        }
        Ok(())
    }

    fn fits_ttl(self, writer: &Call, expires_ms: u64) -> bool {
        writer.expiry_from(writer.began).zip(writer.expiry_from(writer.ended)).is_none_or(|(earliest, latest)| {
            self.has_passed(earliest, expires_ms) && (self.has_touches || self.has_passed(expires_ms, latest))
        })
    }

    /// Whether the key must still have a value from `holder` on when `call` ends.
    fn outlasts(self, holder: &Call, call: &Call) -> bool {
        let may_erase = |it: &Call| holder.began < it.ended && it.began < call.ended && self.erases(it, call.ended.ms);
        holder.expiry_from(holder.began).is_some_and(|ms| !self.has_passed(ms, call.ended.ms))
            && !self.calls.iter().filter(|it| it.began != call.began).any(may_erase)
    }

    /// Whether a call can make a live key absent by then: it deletes the value, or replaces it with one that expires.
    fn erases(self, call: &Call, by_ms: u64) -> bool {
        match call.intent {
            Intent::Delete => true,
            Intent::Put { if_absent: false, .. } | Intent::Swap { sum: 2.., .. } => {
                call.expiry_from(call.began).is_some_and(|ms| self.has_passed(ms, by_ms))
            }
            Intent::Read | Intent::Touch | Intent::Put { .. } | Intent::Swap { .. } | Intent::Increment { .. } => false,
        }
    }

    fn has_passed(self, expires_ms: u64, now_ms: u64) -> bool {
        expires_ms <= now_ms.saturating_add(self.slack_ms)
    }
}

impl Call {
    fn value(&self) -> Option<i64> {
        self.response?.value
    }

    fn epoch(&self) -> Option<i64> {
        Some(self.value()? / EPOCH)
    }

    fn clock(&self) -> u64 {
        self.response.map_or(0, |response| response.clock)
    }

    fn shown_expiry_ms(&self) -> Option<u64> {
        self.response?.expires_ms
    }

    fn is_write(&self) -> bool {
        !matches!(self.intent, Intent::Read | Intent::Touch)
    }

    /// Whether its success means that the key had no live value.
    fn finds_absent(&self) -> bool {
        match self.intent {
            Intent::Read | Intent::Touch => self.value().is_none(),
            Intent::Put { if_absent, .. } => if_absent,
            Intent::Increment { .. } | Intent::Swap { .. } => self.value() == Some(1),
            Intent::Delete => false,
        }
    }

    /// The expiry that it sets if it runs at this moment; `None` if it sets none or keeps the key's.
    fn expiry_from(&self, moment: Moment) -> Option<u64> {
        let ttl_ms = match self.intent {
            Intent::Put { ttl_ms, .. } | Intent::Swap { ttl_ms, .. } => ttl_ms,
            Intent::Increment { ttl_ms } if self.finds_absent() => ttl_ms,
            Intent::Read | Intent::Touch | Intent::Delete | Intent::Increment { .. } => return None,
        };
        Some(if ttl_ms == 0 { NEVER } else { moment.ms.saturating_add(ttl_ms) })
    }
}

impl std::fmt::Display for Call {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { intent, began, ended, response, .. } = self;
        write!(formatter, "{intent:?} ({}..{} ms, {:?})", began.ms, ended.ms, response.unwrap_or_default())
    }
}

impl Moment {
    const START: Self = Self { event: 0, ms: 0 };
    const NEVER: Self = Self { event: usize::MAX, ms: NEVER };
}

impl Response {
    pub fn found(sibling: &Sibling) -> Self {
        let expires_ms = match sibling.expires {
            0 => NEVER,
            clock => hlc::wall_ms_of(clock).saturating_sub(WALL_MS),
        };
        let expires_ms = (sibling.clock != 0).then_some(expires_ms);
        Self { value: parse(&sibling.value), clock: sibling.clock, expires_ms }
    }

    pub fn stored(clock: u64) -> Self {
        Self { clock, ..Self::default() }
    }
}

/// A value that expires is padded, because short ones are not stripped.
pub fn encode(number: i64, ttl_ms: u64) -> Bytes {
    if ttl_ms > 0 { format!("{number:<40}") } else { number.to_string() }.into()
}

pub fn parse(value: &[u8]) -> Option<i64> {
    str::from_utf8(id_of(value)).ok()?.trim_end().parse().ok()
}
