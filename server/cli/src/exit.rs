//! The exit codes of all commands, and the error type that reports what happened and what to try next.
//!
//! Scripts rely on the codes, whose meanings never change; the messages are for people. There are few codes, because
//! scripts need few answers: whether the command succeeded, the key exists, a retry can help, or the write may have
//! been applied.

use std::{fmt, io, process::ExitCode};

use admin::{
    AdminError, ErrorKind,
    client::{Error, RingRequestError},
};

/// What the exit code of every `quorate` command means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Done = 0,
    Failed = 1,
    Usage = 2,
    NotFound = 3,
    Siblings = 4,
    Different = 5,
    Unavailable = 6,
    MaybeApplied = 7,
    Refused = 8,
    Outage = 12,
    Interrupted = 130,
}

const MEANINGS: [(Exit, &str); 11] = [
    (Exit::Done, "success"),
    (Exit::Failed, "other failure, such as an I/O error or a bug"),
    (Exit::Usage, "invalid command line or configuration"),
    (Exit::NotFound, "the key has no value"),
    (Exit::Siblings, "the key has siblings (concurrent values)"),
    (Exit::Different, "differences were found, records were refused, or the input is incomplete"),
    (Exit::Unavailable, "too few nodes responded and nothing was written; safe to retry"),
    (Exit::MaybeApplied, "a write failed but may have been applied; read before retrying"),
    (Exit::Refused, "the cluster refused the request; do not retry it unchanged"),
    (Exit::Outage, "(status only) operations on some keys are failing"),
    (Exit::Interrupted, "interrupted; progress was saved for --resume"),
];

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// The part of `quorate help` that lists the exit codes.
pub fn help() -> String {
    let codes = MEANINGS.map(|(exit, meaning)| format!("  {:>3}  {meaning}", exit as u8));
    format!("Exit codes:\n{}", codes.join("\n"))
}

#[derive(Debug)]
pub struct CommandError {
    pub exit: Exit,
    pub message: String,
    /// A machine-readable error code that is more specific than the exit code; empty if the exit code is enough.
    pub code: &'static str,
    /// The next command or step to try.
    pub next: Option<String>,
}

impl CommandError {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), code: "", next: None }
    }

    /// Something went wrong with a file, a process or a reply.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Exit::Failed, message)
    }

    /// The command line asks for something impossible.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub fn file(what: &str, path: &std::path::Path, error: &io::Error) -> Self {
        Self::failed(format!("can't {what} {}: {error}", path.display()))
    }

    #[must_use]
    pub fn next(mut self, next: impl Into<String>) -> Self {
        self.next = Some(next.into());
        self
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.message)?;
        match &self.next {
            Some(next) => write!(formatter, "\n  next: {next}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for CommandError {}

impl From<AdminError> for CommandError {
    fn from(AdminError { kind, message, code, next }: AdminError) -> Self {
        let exit = match kind {
            ErrorKind::Failed => Exit::Failed,
            ErrorKind::Invalid => Exit::Usage,
            ErrorKind::Unavailable => Exit::Unavailable,
            ErrorKind::MaybeApplied => Exit::MaybeApplied,
            ErrorKind::Refused => Exit::Refused,
        };
        Self { exit, message, code, next }
    }
}

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        AdminError::from(error).into()
    }
}

impl From<RingRequestError> for CommandError {
    fn from(error: RingRequestError) -> Self {
        AdminError::from(error).into()
    }
}

/// A closed pipe is the normal end of `quorate … | head`, and no error.
impl From<io::Error> for CommandError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::new(Exit::Done, ""),
            _ => Self::failed(format!("I/O error: {error}")),
        }
    }
}

/// Ends a command: prints its error on standard error, and returns the exit code of the process.
pub fn conclude(result: Result<Exit, CommandError>) -> ExitCode {
    match result {
        Ok(exit) => exit.into(),
        Err(error) => {
            if !error.message.is_empty() {
                // It may quote a file, a key or a server.
                let is_safe = |character: char| !character.is_control() || matches!(character, '\n' | '\t');
                eprintln!("quorate: {}", error.to_string().replace(|character| !is_safe(character), "\u{fffd}"));
            }
            error.exit.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::{AdminError, CommandError, ErrorKind, Exit, MEANINGS};

    #[test]
    fn each_kind_of_error_has_its_exit_code() {
        let kinds = [
            ErrorKind::Failed,
            ErrorKind::Invalid,
            ErrorKind::Unavailable,
            ErrorKind::MaybeApplied,
            ErrorKind::Refused,
        ];
        assert_eq!(kinds.map(|kind| CommandError::from(AdminError::new(kind, "")).exit as u8), [1, 2, 6, 7, 8]);
    }

    #[test]
    fn exit_codes_are_distinct_and_keep_their_numbers() {
        let codes = MEANINGS.map(|(exit, _)| exit as u8);
        assert_eq!(codes, [0, 1, 2, 3, 4, 5, 6, 7, 8, 12, 130]);
    }

    #[test]
    fn a_closed_pipe_is_a_quiet_end() {
        let error = CommandError::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!((error.exit, error.message.as_str()), (Exit::Done, ""));
    }

    #[test]
    fn an_error_names_the_next_step() {
        let error = CommandError::usage("no such node").next("quorate ring show");
        assert_eq!(error.to_string(), "no such node\n  next: quorate ring show");
    }
}
