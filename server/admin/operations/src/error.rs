//! The error of an administrative operation: its kind, what happened, and what to try next.

use std::fmt;

/// What a caller can conclude from an error. The command maps it to an exit code, HTTP to a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// A failure of a disk or the system, or a bug.
    Failed,
    /// The request is wrong; nothing was changed.
    Invalid,
    /// Too few nodes answered and nothing was changed; a retry may succeed.
    Unavailable,
    /// The request failed and may have been applied.
    MaybeApplied,
    /// The cluster refused the request; repeating it unchanged does not help.
    Refused,
}

#[derive(Debug)]
pub struct AdminError {
    pub kind: ErrorKind,
    pub message: String,
    /// The error code that clients use, such as `forbidden`; empty if the kind says enough.
    pub code: &'static str,
    /// The next command or step to try.
    pub next: Option<String>,
}

impl AdminError {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), code: "", next: None }
    }

    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Failed, message)
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn unknown_node(name: &str) -> Self {
        let error = Self::invalid(format!("the ring has no node {name}")).next("quorate ring show");
        Self { code: "not_found", ..error }
    }

    #[must_use]
    pub fn next(mut self, next: impl Into<String>) -> Self {
        self.next = Some(next.into());
        self
    }
}

impl fmt::Display for AdminError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for AdminError {}
