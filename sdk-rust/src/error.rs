//! The client's error type. Each error has a kind to match on, and reports which nodes were tried, for how long, and
//! whether a write may have been applied.

use std::{fmt, time::Duration};

use bytes::Bytes;
use dynamo::{
    ident::{KeyName, NameError},
    operation::{Address, ErrorCode, Failure, Operation, describe_uncertainty},
};

/// The error type for all operations. Match on the variant and use the methods for details; message text may change
/// between releases.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The operation timed out.
    Timeout(Details),
    /// Too few replicas are reachable or able to serve the request.
    Unavailable(Details),
    /// Too few replicas responded to the coordinator in time.
    QuorumTimeout(Details),
    /// A node or the client's own limits rejected the request before it had any effect. Retry later.
    Overloaded(Details),
    /// The key has reached the sibling limit. Read it, merge the values, and write the result with the read's context.
    TooManySiblings(Details),
    /// A conditional write failed because the key's current value did not match. Read the key again
    /// before retrying. From `ensure_bucket`: the bucket exists with other properties.
    Conflict(Details),
    /// A single value was requested, but the key has siblings. Merge them, or use `update`.
    Siblings(Details),
    /// A key, value or context exceeds its size limit.
    TooLarge(Details),
    /// The request is invalid. Retrying it unchanged will not help.
    InvalidRequest(Details),
    /// The credentials are missing or invalid.
    Unauthenticated(Details),
    /// The user lacks permission for the request.
    Forbidden(Details),
    /// No node was reachable, the node belongs to a different cluster, or the connection was lost before the response
    /// arrived (`connection_lost`; a write may have been applied).
    Connection(Details),
    /// The client was closed.
    ClientClosed(Details),
    /// The replicas' records for the key failed checksum verification.
    Corrupt(Details),
    /// A bug in the client or a node.
    Internal(Details),
    /// A stored value is not valid text or JSON, or its [`Codec`](crate::Codec) rejected it.
    Decode(Details),
}

/// The details of an error.
#[derive(Clone)]
pub struct Details(Box<Fields>);

#[derive(Clone)]
struct Fields {
    code: &'static str,
    message: String,
    retryable: bool,
    maybe_applied: bool,
    node: Option<String>,
    /// The nodes that were tried without success.
    asked: Vec<String>,
    attempts: u32,
    elapsed: Duration,
    need: u8,
    got: u8,
    failed_action: Option<usize>,
    retry_after: Duration,
}

/// The bucket and key that an error message names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) bucket: Bytes,
    pub(crate) key: Bytes,
}

impl Origin {
    pub(crate) fn of(address: &Address) -> Self {
        Self { bucket: address.bucket.clone(), key: address.key.clone() }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let KeyName { bucket, group, key } = KeyName::of(str::from_utf8(&self.bucket).unwrap_or_default(), &self.key);
        let group = group.map_or_else(String::new, |group| format!("group {:?} of ", String::from_utf8_lossy(group)));
        write!(formatter, "key {:?} in {group}bucket {bucket}", String::from_utf8_lossy(key))
    }
}

impl Error {
    /// Returns the variant's name, such as `QuorumTimeout`. Exception classes in other languages are named after it.
    pub fn kind(&self) -> &'static str {
        self.parts().0
    }

    /// A stable, machine-readable error code such as `timeout` or `storage_full`. More specific than the error's type.
    pub fn code(&self) -> &'static str {
        self.fields().code
    }

    /// Whether retrying the same call later may succeed.
    pub fn retryable(&self) -> bool {
        self.fields().retryable
    }

    /// Whether the write may have been stored, and may therefore become visible, even though the call failed.
    pub fn maybe_applied(&self) -> bool {
        self.fields().maybe_applied
    }

    /// The last node that was tried.
    pub fn node(&self) -> Option<&str> {
        self.fields().node.as_deref()
    }

    /// The number of attempts, not counting those rejected by a draining node.
    pub fn attempts(&self) -> u32 {
        self.fields().attempts
    }

    /// The time between the start of the call and the failure.
    pub fn elapsed(&self) -> Duration {
        self.fields().elapsed
    }

    /// The number of replicas required and the number that succeeded, if too few did.
    pub fn need_and_got(&self) -> Option<(u8, u8)> {
        let fields = self.fields();
        (fields.need > 0).then_some((fields.need, fields.got))
    }

    /// For the conflict of a [`Transaction`](crate::Transaction): the index of the action whose condition was false.
    pub fn failed_action(&self) -> Option<usize> {
        self.fields().failed_action
    }

    /// The error message, without the other details.
    pub fn message(&self) -> &str {
        &self.fields().message
    }

    pub(crate) fn timeout(message: impl Into<String>) -> Self {
        Self::Timeout(Details::new("timeout", true, message))
    }

    pub(crate) fn overloaded(message: impl Into<String>) -> Self {
        Self::Overloaded(Details::new("overloaded", true, message))
    }

    pub(crate) fn siblings(count: usize) -> Self {
        let message =
            format!("{count} concurrent values; merge `siblings()` and put with the `context()`, or use `update`");
        Self::Siblings(Details::new("siblings", false, message))
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::InvalidRequest(Details::new("invalid_request", false, message))
    }

    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::Conflict(Details::new("conflict", false, message))
    }

    pub(crate) fn decode(message: impl Into<String>) -> Self {
        Self::Decode(Details::new("decode", false, message))
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::Unavailable(Details::new("unavailable", true, message))
    }

    pub(crate) fn failed_over() -> Self {
        Self::unavailable(
            "the client has failed over to another region, where operations at quorum or above could miss recent writes. \
             Retry later, use a lower level, or set failover_quorum",
        )
    }

    pub(crate) fn too_large(message: impl Into<String>) -> Self {
        Self::TooLarge(Details::new("too_large", false, message))
    }

    pub(crate) fn connection(message: impl Into<String>) -> Self {
        Self::Connection(Details::new("connection", true, message))
    }

    pub(crate) fn connection_lost(message: impl Into<String>) -> Self {
        Self::Connection(Details::new("connection_lost", true, message))
    }

    /// The error for a watch that would miss changes.
    pub(crate) fn compacted() -> Self {
        let message = "changes may be missing: the nodes no longer retain this watch's unread changes, or too many \
                       nodes have crashed or left. Start a new watch and read the keys again, or enable resync";
        Self::Unavailable(Details::new("compacted", false, message))
    }

    /// The error for a watch that is waiting for unresponsive nodes and can't buffer more changes.
    pub(crate) fn watch_stuck() -> Self {
        let message = "too few owners of some keys are responding, and the watch cannot buffer any more of their \
                       changes; resume from its token when more nodes are reachable";
        Self::Unavailable(Details::new("unavailable", true, message))
    }

    /// The error when the responding nodes lack versions that a session has seen.
    pub(crate) fn session_behind(cause: &str) -> Self {
        let message = format!(
            "the reachable nodes have not caught up with this session's writes and reads{cause}; retry, or read \
             without the session"
        );
        Self::Unavailable(Details::new("session_behind", true, message))
    }

    pub(crate) fn index_building(message: impl Into<String>) -> Self {
        Self::Unavailable(Details::new("index_building", true, message))
    }

    pub(crate) fn corrupt(message: impl Into<String>) -> Self {
        Self::Corrupt(Details::new("corrupt", true, message))
    }

    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::InvalidRequest(Details::new("unsupported", false, message))
    }

    pub(crate) fn of_names(error: NameError) -> Self {
        let message = format!("{error}; nothing was sent");
        if error.is_too_large() { Self::too_large(message) } else { Self::invalid(message) }
    }

    pub(crate) fn wrong_cluster(message: impl Into<String>) -> Self {
        Self::Connection(Details::new("wrong_cluster", false, message))
    }

    pub(crate) fn closed() -> Self {
        Self::ClientClosed(Details::new("client_closed", false, "the client was closed"))
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::Internal(Details::new("internal", false, message))
    }

    /// Converts an error returned by a node.
    #[doc(hidden)]
    pub fn from_failure(failure: Failure) -> Self {
        // This is how a node of the previous release refuses an operation that it does not know.
        if failure.code == ErrorCode::InvalidRequest && failure.message.starts_with("operation: kind ") {
            return Self::unsupported(
                "the node is too old for this operation; nothing was done. Upgrade the cluster and run `quorate \
                 upgrade finalize`",
            );
        }
        let (kind, code): (fn(Details) -> Self, _) = match failure.code {
            ErrorCode::Internal => (Self::Internal, "internal"),
            ErrorCode::InvalidRequest => (Self::InvalidRequest, "invalid_request"),
            ErrorCode::TooLarge => (Self::TooLarge, "too_large"),
            ErrorCode::TooManySiblings => (Self::TooManySiblings, "too_many_siblings"),
            ErrorCode::Unavailable => (Self::Unavailable, "unavailable"),
            ErrorCode::QuorumTimeout => (Self::QuorumTimeout, "quorum_timeout"),
            ErrorCode::Overloaded => (Self::Overloaded, "overloaded"),
            ErrorCode::Unsupported => (Self::InvalidRequest, "unsupported"),
            ErrorCode::Unauthenticated => (Self::Unauthenticated, "unauthenticated"),
            ErrorCode::Forbidden => (Self::Forbidden, "forbidden"),
            ErrorCode::Corrupt => (Self::Corrupt, "corrupt"),
            ErrorCode::StaleView => (Self::Unavailable, "stale_view"),
            ErrorCode::StorageFull => (Self::Unavailable, "storage_full"),
            ErrorCode::ShuttingDown => (Self::Unavailable, "shutting_down"),
            ErrorCode::WrongCluster => (Self::Connection, "wrong_cluster"),
            ErrorCode::Conflict => (Self::Conflict, "conflict"),
        };
        let mut details = Details::new(code, failure.retryable, failure.message);
        details.0.maybe_applied = failure.maybe_applied;
        (details.0.need, details.0.got) = (failure.need, failure.got);
        details.0.retry_after = Duration::from_millis(failure.retry_after_ms.into());
        kind(details)
    }

    /// Converts a node's error for an operation. The conflict of a commit names the action whose condition was false.
    pub(crate) fn of_operation(failure: Failure, operation: &Operation) -> Self {
        let parts = operation.action.parts();
        let Some(index) = failure.failed_part().filter(|index| *index < parts.len()) else {
            return Self::from_failure(failure);
        };
        let mut error = Self::from_failure(Failure { need: 0, got: 0, ..failure });
        error.details_mut().0.failed_action = Some(index);
        error.in_context(&Origin::of(&parts[index].address).to_string())
    }

    /// The error of a whole batch, if any of its operations failed: [`BatchError::error`](crate::BatchError::error).
    #[doc(hidden)]
    pub fn of_batch<T>(results: &[Result<T, Self>], writes: bool) -> Option<Self> {
        let failures = || results.iter().enumerate().filter_map(|(at, result)| Some((at, result.as_ref().err()?)));
        // Retrying the batch can succeed only if every failure is retryable.
        let (at, cause) = failures().min_by_key(|(_, error)| error.retryable())?;
        let (failed, count) = (failures().count(), results.len());
        let is_partial = writes && failed < count;
        let others = if is_partial { ", and the rest were applied" } else { "" };
        let mut error = cause.clone().in_context(&format!("{failed} of {count} entries failed{others}; entry {at}"));
        error.details_mut().0.maybe_applied = is_partial || failures().any(|(_, error)| error.maybe_applied());
        Some(error)
    }

    /// The backoff that the node requested before another attempt, or zero if it requested none.
    pub(crate) fn retry_after(&self) -> Duration {
        self.fields().retry_after
    }

    /// Adds the operation's details: whether it may have been applied, its last node, attempts and elapsed time.
    pub(crate) fn with_story(
        mut self,
        maybe_applied: bool,
        node: Option<String>,
        attempts: u32,
        elapsed: Duration,
    ) -> Self {
        if maybe_applied {
            self = self.with_something_applied();
        }
        let fields = &mut *self.details_mut().0;
        fields.maybe_applied = maybe_applied;
        fields.node = node.or(fields.node.take());
        fields.attempts = attempts;
        fields.elapsed = elapsed;
        self
    }

    /// Prefixes the message with `context`.
    pub(crate) fn in_context(mut self, context: &str) -> Self {
        self.details_mut().0.message.insert_str(0, &format!("{context}: "));
        self
    }

    /// Adds the nodes that were tried without success.
    pub(crate) fn with_asked(mut self, nodes: Vec<String>) -> Self {
        self.details_mut().0.asked = nodes;
        self
    }

    /// If `writes`, the operation in flight may have been applied.
    pub(crate) fn with_doubt(self, writes: bool) -> Self {
        if writes { self.with_something_applied() } else { self }
    }

    /// Marks that another attempt may have stored something, even if this error's own attempt changed nothing.
    pub(crate) fn with_something_applied(mut self) -> Self {
        let fields = &mut *self.details_mut().0;
        if !std::mem::replace(&mut fields.maybe_applied, true) {
            fields.message = describe_uncertainty(&fields.message);
        }
        self
    }

    fn fields(&self) -> &Fields {
        &self.parts().1.0
    }

    /// The name of the kind, and the details.
    fn parts(&self) -> (&'static str, &Details) {
        match self {
            Self::Timeout(details) => ("Timeout", details),
            Self::Unavailable(details) => ("Unavailable", details),
            Self::QuorumTimeout(details) => ("QuorumTimeout", details),
            Self::Overloaded(details) => ("Overloaded", details),
            Self::TooManySiblings(details) => ("TooManySiblings", details),
            Self::Conflict(details) => ("Conflict", details),
            Self::Siblings(details) => ("Siblings", details),
            Self::TooLarge(details) => ("TooLarge", details),
            Self::InvalidRequest(details) => ("InvalidRequest", details),
            Self::Unauthenticated(details) => ("Unauthenticated", details),
            Self::Forbidden(details) => ("Forbidden", details),
            Self::Connection(details) => ("Connection", details),
            Self::ClientClosed(details) => ("ClientClosed", details),
            Self::Corrupt(details) => ("Corrupt", details),
            Self::Internal(details) => ("Internal", details),
            Self::Decode(details) => ("Decode", details),
        }
    }

    fn details_mut(&mut self) -> &mut Details {
        match self {
            Self::Timeout(details)
            | Self::Unavailable(details)
            | Self::QuorumTimeout(details)
            | Self::Overloaded(details)
            | Self::TooManySiblings(details)
            | Self::Conflict(details)
            | Self::Siblings(details)
            | Self::TooLarge(details)
            | Self::InvalidRequest(details)
            | Self::Unauthenticated(details)
            | Self::Forbidden(details)
            | Self::Connection(details)
            | Self::ClientClosed(details)
            | Self::Corrupt(details)
            | Self::Internal(details)
            | Self::Decode(details) => details,
        }
    }
}

impl Details {
    fn new(code: &'static str, retryable: bool, message: impl Into<String>) -> Self {
        Self(Box::new(Fields {
            code,
            message: message.into(),
            retryable,
            maybe_applied: false,
            node: None,
            asked: Vec::new(),
            attempts: 0,
            elapsed: Duration::ZERO,
            need: 0,
            got: 0,
            failed_action: None,
            retry_after: Duration::ZERO,
        }))
    }
}

impl fmt::Debug for Details {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = &self.0;
        formatter
            .debug_struct("Details")
            .field("code", &fields.code)
            .field("message", &fields.message)
            .field("retryable", &fields.retryable)
            .field("maybe_applied", &fields.maybe_applied)
            .field("node", &fields.node)
            .field("attempts", &fields.attempts)
            .field("elapsed", &fields.elapsed)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = self.fields();
        write!(formatter, "{}: {}", fields.code, fields.message)?;
        if fields.maybe_applied {
            formatter.write_str("; the write may have been applied")?;
        }
        if fields.attempts > 0 {
            let times = if fields.attempts == 1 { "attempt" } else { "attempts" };
            write!(formatter, " ({} {times} in {:?}", fields.attempts, fields.elapsed)?;
            if let [first @ .., last] = &fields.asked[..]
                && !first.is_empty()
            {
                write!(formatter, " at {} and {last}", first.join(", "))?;
            }
            if let Some(node) = &fields.node {
                write!(formatter, ", last at {node}")?;
            }
            formatter.write_str(")")?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}
