//! The client's retry policy: a pure function with a rule for each error, the backoff delays, and the retry budget.
//!
//! A write that may have been applied keeps its operation ID, by which nodes recognize the retry. So the policy only
//! has to decide whether to retry, on which node, and after what delay.

use std::time::{Duration, Instant};

use dynamo::{
    layout::NodeIndex,
    operation::{ErrorCode, Failure},
};

use crate::{random::Random, routing::Kind};

/// The initial and the maximum backoff before a retry at the same node.
const PAUSE_BASE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The initial backoff after a node has reported that it is overloaded.
const PAUSE_BASE_OVERLOADED: Duration = Duration::from_millis(100);

/// How many times a full budget can retry every operation in flight. When a node freezes, each operation sent to it is
/// retried first there and then at another node, and none should fail for lack of budget. Later retries are funded by
/// successes, at one retry per fourteen operations.
const BUDGET_RETRIES_PER_OPERATION: u32 = 2;

/// The number of attempts for an operation that does not wait for nodes to recover: one for each of three owners.
pub(crate) const ATTEMPTS_AT_ONCE: u32 = 3;

/// An empty budget refills in this time even without a success. During a long outage, a client with a thousand
/// operations in flight then sends about a hundred retries per second instead of thousands.
const BUDGET_FILLS_IN: Duration = Duration::from_secs(60);

/// The budget tokens that a retry costs: after an attempt that may have caused work on a node, and after a rejection.
const BUDGET_COST_UNCLEAR: u32 = 14;
const BUDGET_COST_REFUSED: u32 = 5;

/// Why an attempt failed.
#[derive(Clone, Debug)]
pub(crate) enum AttemptError {
    /// The attempt was not sent, because there was no connection.
    NotSent,
    /// No answer arrived in time. A write may have been applied.
    TimedOut,
    /// The connection broke before the answer arrived. A write may have been applied.
    ConnectionLost,
    /// A node answered with an error.
    Refused(Failure),
}

impl AttemptError {
    /// Whether a node reported that it is overloaded.
    pub(crate) fn is_overload(&self) -> bool {
        match self {
            Self::Refused(failure) => failure.code == ErrorCode::Overloaded,
            Self::NotSent | Self::TimedOut | Self::ConnectionLost => false,
        }
    }

    /// Returns the key's owners according to a node whose layout differs from the client's.
    pub(crate) fn owners(&self) -> &[NodeIndex] {
        match self {
            Self::Refused(failure) if failure.code == ErrorCode::StaleView => &failure.owners,
            Self::Refused(_) | Self::NotSent | Self::TimedOut | Self::ConnectionLost => &[],
        }
    }

    /// Whether the error may be transient: nodes come back, fallbacks replace them, rebalances finish. A full disk, a
    /// damaged record or a wrong password need an operator, and an overloaded node needs fewer requests.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::NotSent | Self::TimedOut | Self::ConnectionLost => true,
            Self::Refused(failure) => match failure.code {
                ErrorCode::Unavailable | ErrorCode::QuorumTimeout | ErrorCode::StaleView | ErrorCode::ShuttingDown => {
                    failure.retryable
                }
                ErrorCode::Internal
                | ErrorCode::InvalidRequest
                | ErrorCode::TooLarge
                | ErrorCode::TooManySiblings
                | ErrorCode::Overloaded
                | ErrorCode::Unsupported
                | ErrorCode::Unauthenticated
                | ErrorCode::Forbidden
                | ErrorCode::Corrupt
                | ErrorCode::StorageFull
                | ErrorCode::WrongCluster
                | ErrorCode::Conflict => false,
            },
        }
    }

    /// Whether a write may have been stored.
    pub(crate) fn may_have_applied(&self) -> bool {
        match self {
            Self::NotSent => false,
            Self::TimedOut | Self::ConnectionLost => true,
            Self::Refused(failure) => failure.maybe_applied,
        }
    }
}

/// The next step of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// Fail.
    GiveUp,
    /// Retry at the same node.
    Same { cost: u32 },
    /// Retry at another node.
    Other { cost: u32 },
    /// Retry at the same node, in a call of its own: the reply did not fit into a batch.
    Alone,
}

/// Chooses the next step. `repeats` counts how often this operation was retried at the same node.
pub(crate) fn next(kind: Kind, error: &AttemptError, repeats: u32) -> NextStep {
    let failure = match error {
        AttemptError::NotSent => return NextStep::Other { cost: 0 },
        AttemptError::TimedOut | AttemptError::ConnectionLost => {
            return match kind {
                Kind::Write if repeats == 0 => NextStep::Same { cost: BUDGET_COST_UNCLEAR },
                Kind::Read | Kind::Write => NextStep::Other { cost: BUDGET_COST_UNCLEAR },
            };
        }
        AttemptError::Refused(failure) => failure,
    };
    match failure.code {
        ErrorCode::TooLarge if failure.retryable && kind == Kind::Read => NextStep::Alone,
        _ if !failure.retryable => NextStep::GiveUp,
        // The node has not executed the operation and never will, like an unreachable one. A rolling restart must not
        // use up an operation's retries.
        ErrorCode::ShuttingDown if !failure.maybe_applied => NextStep::Other { cost: 0 },
        ErrorCode::Overloaded | ErrorCode::ShuttingDown => NextStep::Other { cost: BUDGET_COST_REFUSED },
        ErrorCode::Unavailable | ErrorCode::StaleView | ErrorCode::StorageFull | ErrorCode::Corrupt => {
            NextStep::Other { cost: BUDGET_COST_REFUSED }
        }
        ErrorCode::QuorumTimeout => match kind {
            Kind::Write if repeats == 0 => NextStep::Same { cost: BUDGET_COST_UNCLEAR },
            Kind::Read | Kind::Write => NextStep::Other { cost: BUDGET_COST_UNCLEAR },
        },
        ErrorCode::Unauthenticated | ErrorCode::WrongCluster => NextStep::Other { cost: BUDGET_COST_REFUSED },
        ErrorCode::Internal
        | ErrorCode::InvalidRequest
        | ErrorCode::TooLarge
        | ErrorCode::TooManySiblings
        | ErrorCode::Unsupported
        | ErrorCode::Forbidden
        | ErrorCode::Conflict => NextStep::GiveUp,
    }
}

/// The backoff before a retry at the same node, or at any node once all have been tried. It uses full jitter, so that
/// clients that failed together do not retry together.
pub(crate) fn pause(error: &AttemptError, attempt: u32, random: &mut Random) -> Duration {
    let (base, at_least_ms) = match error {
        AttemptError::Refused(failure) if failure.code == ErrorCode::Overloaded => {
            (PAUSE_BASE_OVERLOADED, failure.retry_after_ms)
        }
        AttemptError::Refused(failure) => (PAUSE_BASE, failure.retry_after_ms),
        AttemptError::NotSent | AttemptError::TimedOut | AttemptError::ConnectionLost => (PAUSE_BASE, 0),
    };
    let longest = base.saturating_mul(1 << attempt.min(10)).min(PAUSE_MAX);
    let jitter = Duration::from_micros(random.below(longest.as_micros() as u64 + 1));
    Duration::from_millis(at_least_ms.into()).min(PAUSE_MAX) + jitter
}

/// The retry budget, a token bucket. Retries cost tokens and successes refund them, so that retries remain a small
/// share of the traffic when most of it fails.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    tokens: u32,
    capacity: u32,
    /// The time up to which tokens were added.
    filled: Instant,
}

impl Budget {
    /// A full budget for a client with at most `in_flight` operations in flight.
    pub(crate) fn full(in_flight: usize, now: Instant) -> Self {
        let operations = u32::try_from(in_flight).unwrap_or(u32::MAX);
        let capacity = operations.saturating_mul(BUDGET_RETRIES_PER_OPERATION * BUDGET_COST_UNCLEAR);
        Self { tokens: capacity, capacity, filled: now }
    }

    /// Charges a retry to the budget, if there are enough tokens.
    pub(crate) fn spend(&mut self, cost: u32) -> bool {
        let enough = self.tokens >= cost;
        if enough {
            self.tokens -= cost;
        }
        enough
    }

    /// Refunds the `cost` of the last retry of an operation that has succeeded. So when an outage ends, each success
    /// lets other operations retry.
    pub(crate) fn refund(&mut self, cost: u32) {
        self.tokens = (self.tokens + cost + 1).min(self.capacity);
    }

    /// Adds tokens for the elapsed time, so that retries continue at a low rate even without any success.
    pub(crate) fn fill(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.filled).min(BUDGET_FILLS_IN);
        let tokens = u128::from(self.capacity) * passed.as_micros() / BUDGET_FILLS_IN.as_micros();
        if tokens > 0 {
            self.tokens = (self.tokens + tokens as u32).min(self.capacity);
            let rest = passed.as_micros() - tokens * BUDGET_FILLS_IN.as_micros() / u128::from(self.capacity);
            self.filled = now.checked_sub(Duration::from_micros(rest as u64)).unwrap_or(now);
        }
    }

    pub(crate) fn tokens(self) -> u32 {
        self.tokens
    }
}

#[cfg(test)]
mod tests;
