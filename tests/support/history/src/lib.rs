//! A JSON Lines format for histories of client operations and their results, and a checker that decides whether the
//! store kept its guarantees. Real processes, the simulator and clients in any language share the format: this crate
//! does not know how a history was recorded, and does not talk to a store.
//!
//! Every write has a unique *id*, which is also part of the written value. So a value identifies its write, and the
//! checker needs no model of the store: an acknowledged write must either be found at the end, or have been replaced by
//! a later write that had seen it.

mod checker;

use serde::{Deserialize, Serialize};

pub use checker::{Report, Resolution, Rules, Violation, ViolationKind, check, check_hot_keys};

/// One line of a history: an operation starts or ends, or a replica is read at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Microseconds since the history began, on one clock for all processes.
    pub time_us: u64,
    /// The process, which does one operation at a time. In the lines of [`Stage::Final`], the number of a replica.
    pub process: u32,
    pub op: Kind,
    pub key: String,
    pub stage: Stage,
    /// Whether a read at this level returns every write that was acknowledged before it started: `quorum` or `all`.
    #[serde(default, skip_serializing_if = "is_false")]
    pub strict: bool,
    /// For writes, including deletes: an id that is unique in the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// For writes: the versions that they replace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<Basis>,
    /// For successful reads and final replica states: the ids of the values, in ascending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<u64>,
    /// For responses: a hash of the causal context, which a later write of the same process uses to name what it
    /// replaces. For final replica states: a hash of the stored bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Get,
    Put,
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    Invoke,
    /// The operation succeeded; a write is acknowledged.
    Ok,
    /// The operation failed, and will never be applied.
    Fail,
    /// The operation failed, but a write may have been applied, or still may be.
    Unclear,
    /// Not an operation: the record of a replica at the end, without faults.
    Final,
}

/// The versions that a write replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Basis {
    /// The write replaces nothing, and adds a sibling.
    Beside,
    /// Those of its coordinator, which the client does not know.
    Local,
    /// Those that the same process received with this context.
    Context(String),
}

impl Event {
    pub fn new(time_us: u64, process: u32, op: Kind, key: impl Into<String>, stage: Stage) -> Self {
        let key = key.into();
        Self {
            time_us,
            process,
            op,
            key,
            stage,
            strict: false,
            id: None,
            basis: None,
            values: Vec::new(),
            context: None,
        }
    }
}

fn is_false(value: &bool) -> bool {
    !value
}

#[derive(Debug)]
pub struct ParseError {
    /// The number of the line, from 1 on.
    pub line: usize,
    pub problem: serde_json::Error,
}

impl std::fmt::Display for ParseError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "line {}: {}", self.line, self.problem)
    }
}

impl std::error::Error for ParseError {}

/// Reads a history. Empty lines are skipped.
pub fn parse(text: &str) -> Result<Vec<Event>, ParseError> {
    let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    lines.map(|(at, line)| serde_json::from_str(line).map_err(|problem| ParseError { line: at + 1, problem })).collect()
}

pub fn print(history: &[Event]) -> String {
    let mut text = String::new();
    for event in history {
        text += &serde_json::to_string(event).expect("an event has no map with odd keys and no float");
        text.push('\n');
    }
    text
}
